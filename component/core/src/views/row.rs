//! Rows, and the steps that need only one at a time.

use std::cmp::Ordering;
use std::rc::Rc;

use crate::values::json;
use crate::values::number::Decimal;

/// A JSON value.
pub type Row = Rc<str>;

/// A JSON Pointer (RFC 6901).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Pointer(Vec<String>);

impl Pointer {
    pub fn parse(text: &str) -> Option<Self> {
        let mut names = text.split('/');
        let is_valid = names.next() == Some("") && text.split('~').skip(1).all(|rest| rest.starts_with(['0', '1']));
        is_valid.then(|| Self(names.map(|name| name.replace("~1", "/").replace("~0", "~")).collect()))
    }

    /// The names of the members on its way.
    pub fn names(&self) -> &[String] {
        &self.0
    }

    pub fn find<'r>(&self, row: &'r str) -> Option<&'r str> {
        self.0.iter().try_fold(row, |value, name| json::member(value, name))
    }
}

/// What a filter asks of a member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Test {
    /// Its order to this value is one of these.
    Is(&'static [Ordering], String),
    IsNot(String),
    Contains(String),
    SameAs(Pointer),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RowStep {
    Filter(Vec<(Pointer, Test)>),
    Map(Pointer),
    /// To an array of these members: the input of an aggregate.
    Pick(Vec<Pointer>),
}

impl RowStep {
    /// The members of a row that it looks at.
    pub fn pointers(&self) -> Vec<&Pointer> {
        match self {
            Self::Filter(tests) => {
                tests.iter().flat_map(|(pointer, test)| test.other().into_iter().chain([pointer])).collect()
            }
            Self::Map(pointer) => vec![pointer],
            Self::Pick(pointers) => pointers.iter().collect(),
        }
    }

    /// A row that lacks a member which the step names is left out.
    pub fn apply(&self, row: Row) -> Option<Row> {
        match self {
            Self::Filter(tests) => {
                let holds = |(pointer, test): &(Pointer, Test)| {
                    pointer.find(&row).is_some_and(|member| test.holds(member, &row))
                };
                tests.iter().all(holds).then_some(row)
            }
            Self::Map(pointer) => pointer.find(&row).map(Row::from),
            Self::Pick(pointers) => {
                let members: Vec<&str> = pointers.iter().map(|pointer| pointer.find(&row)).collect::<Option<_>>()?;
                Some(format!("[{}]", members.join(",")).into())
            }
        }
    }
}

impl Test {
    /// The second member that it looks at.
    pub fn other(&self) -> Option<&Pointer> {
        if let Self::SameAs(pointer) = self { Some(pointer) } else { None }
    }

    fn holds(&self, member: &str, row: &str) -> bool {
        let equals = |one: &str, other: &str| compare(one, other) == Some(Ordering::Equal);
        match self {
            Self::Is(orders, value) => compare(member, value).is_some_and(|order| orders.contains(&order)),
            Self::IsNot(value) => !equals(member, value),
            Self::Contains(value) => elements(member).any(|element| equals(element, value)),
            Self::SameAs(pointer) => pointer.find(row).is_some_and(|other| equals(member, other)),
        }
    }
}

/// None, if it is no array.
pub fn elements(value: &str) -> impl Iterator<Item = &str> {
    json::check(value).ok().and_then(json::elements).into_iter().flatten().map(|element| element.get())
}

/// Numbers are ordered by value and texts by code point. Other values are equal or have no order.
fn compare(one: &str, other: &str) -> Option<Ordering> {
    if let (Some(one), Some(other)) = (Decimal::of_json(one), Decimal::of_json(other)) {
        return Some(one.cmp(&other));
    }
    if one.starts_with('"') && other.starts_with('"') {
        return Some(json::unescaped(one).ok()?.cmp(&json::unescaped(other).ok()?));
    }
    (one == other).then_some(Ordering::Equal)
}
