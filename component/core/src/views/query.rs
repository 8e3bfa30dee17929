//! Parses view definitions into queries. The format is described in `docs/guides/views.md`.

use std::cmp::Ordering::{Equal, Greater, Less};

use super::row::{Pointer, RowStep, Test};
use crate::refusal::{Refusal, quoted};
use crate::types::bound::Bound;
use crate::types::operation::{take_key, take_text, take_type};
use crate::values::cell::DataType;
use crate::values::json::{self, Json, Members, NESTING_MAX};
use crate::values::number;

/// Maximum number of sources and steps in a view, including those of the views that it references.
/// This limit also catches reference cycles.
const PARTS_MAX: usize = 64;
const TOP_MAX: u64 = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    pub input: Input,
    pub steps: Vec<Step>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// All keys with a prefix, optionally restricted to one data type.
    Keys(String, Option<DataType>),
    Key(String, DataType),
    /// A reference to another view. [`Query::of_view`] replaces it with that view's query.
    View(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Row(RowStep),
    Distinct,
    Top(i64, Pointer),
    /// Aggregates rows of the form `[group, number]`. `group` is omitted without grouping, and
    /// `number` is omitted for a count.
    Aggregate {
        function: Function,
        has_groups: bool,
    },
    Combine(Combination, Query),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Function {
    Count,
    Sum,
    Min,
    Max,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Combination {
    Union,
    Intersection,
    Product,
}

/// Looks up a view's JSON definition by name.
type Definitions<'a, 'd> = &'a dyn Fn(&str) -> Option<&'d str>;

impl Query {
    pub fn parse(definition: &str) -> Result<Self, Refusal> {
        query(read(definition)?)
    }

    /// Returns the query of the view `name`, with all references to other views inlined.
    pub fn of_view(name: &str, definitions: Definitions<'_, '_>) -> Result<Self, Refusal> {
        Self { input: Input::View(name.to_owned()), steps: Vec::new() }.resolve(definitions, &mut (PARTS_MAX + 1))
    }

    fn resolve(self, definitions: Definitions<'_, '_>, parts: &mut usize) -> Result<Self, Refusal> {
        let too_many = || {
            Refusal::BrokenView(format!("the view refers to itself, or has more than {PARTS_MAX} sources and steps"))
        };
        let written = self.steps.iter().filter(|step| !matches!(step, Step::Row(RowStep::Pick(_))));
        *parts = parts.checked_sub(1 + written.count()).ok_or_else(too_many)?;
        let mut resolved = match self.input {
            Input::View(name) => {
                let missing =
                    || Refusal::BrokenView(format!("the view {} does not exist on this replica", quoted(&name)));
                Self::parse(definitions(&name).ok_or_else(missing)?)?.resolve(definitions, parts)?
            }
            input => Self { input, steps: Vec::new() },
        };
        for step in self.steps {
            resolved.steps.push(match step {
                Step::Combine(how, other) => Step::Combine(how, other.resolve(definitions, parts)?),
                step => step,
            });
        }
        Ok(resolved)
    }

    /// Returns the final aggregate function if the result is a single number, or `None` if it is an
    /// array.
    pub fn function(&self) -> Option<Function> {
        match self.steps.last()? {
            Step::Aggregate { function, has_groups: false } => Some(*function),
            _ => None,
        }
    }

    /// Parses an `until` threshold and checks that it matches the query's result type.
    pub fn bound(&self, until: &str) -> Result<Bound, Refusal> {
        match (read(until), self.function()) {
            (Ok(Json::Number(number)), Some(_)) => Ok(Bound::Number(number.to_owned())),
            (Ok(Json::Array(rows)), None) => {
                Ok(Bound::Elements(rows.iter().map(|row| row.canonical(number::written)).collect()))
            }
            (_, Some(_)) => Err(wrong("for this view, `until` must be a number")),
            (_, None) => Err(wrong("for this view, `until` must be an array of rows")),
        }
    }
}

/// Parses a definition as JSON. Limits are enforced again because it may have come from a peer.
pub fn read(text: &str) -> Result<Json<'_>, Refusal> {
    Json::read(json::check(text)?, NESTING_MAX, 1 << 20)
}

pub fn wrong(reason: &str) -> Refusal {
    Refusal::BadRequest(reason.to_owned())
}

/// Returns the members of `value`, or an error that names `what` if it is not an object.
pub fn object<'j>(value: Option<Json<'j>>, what: &str) -> Result<Members<'j>, Refusal> {
    if let Some(Json::Object(members)) = value { Ok(members) } else { Err(wrong(&format!("{what} must be an object"))) }
}

pub fn take<'j>(members: &mut Members<'j>, name: &str) -> Option<Json<'j>> {
    members.iter().position(|(member, _)| member == name).map(|at| members.remove(at).1)
}

/// Rejects any members that remain unparsed, since ignoring a misspelled one would silently change
/// the query.
pub fn end(members: &Members<'_>, what: &str) -> Result<(), Refusal> {
    members.first().map_or(Ok(()), |(name, _)| Err(wrong(&format!("{} is not allowed in {what}", quoted(name)))))
}

fn query(value: Json<'_>) -> Result<Query, Refusal> {
    let mut members = object(Some(value), "a query")?;
    let (from, given) = (take(&mut members, "from"), take(&mut members, "steps"));
    end(&members, "a query, which has only `from` and `steps`")?;
    let mut query = Query { input: input(object(from, "from")?, "from")?, steps: Vec::new() };
    let Json::Array(given) = given.unwrap_or(Json::Array(Vec::new())) else {
        return Err(wrong("steps must be an array"));
    };
    for (index, value) in given.into_iter().enumerate() {
        query.steps.extend(steps(value).map_err(|why| wrong(&format!("step {index}: {}", why.message())))?);
    }
    Ok(query)
}

pub fn input(mut members: Members<'_>, what: &str) -> Result<Input, Refusal> {
    let [has_view, has_prefix, has_type] =
        ["view", "prefix", "type"].map(|name| members.iter().any(|(member, _)| member == name));
    let input = if has_view {
        Input::View(take_text(&mut members, "view")?.into_owned())
    } else if has_prefix {
        Input::Keys(
            take_text(&mut members, "prefix")?.into_owned(),
            has_type.then(|| take_type(&mut members)).transpose()?,
        )
    } else {
        take_key(&mut members).map(|(name, data_type)| Input::Key(name, data_type))?
    };
    end(&members, what).map(|()| input)
}

/// Parses one step of a definition. An aggregate expands to a `Pick` and an `Aggregate` step, so
/// that the source keeps only the members that are needed.
fn steps(value: Json<'_>) -> Result<Vec<Step>, Refusal> {
    let members = object(Some(value), "a step")?;
    let (mut options, operations): (Members<'_>, Members<'_>) =
        members.into_iter().partition(|(name, _)| name == "by" || name == "group_by");
    let known = "filter, map, distinct, top, count, sum, min, max, union, intersection, product";
    let [(name, argument)] =
        operations.try_into().map_err(|_| wrong(&format!("a step needs exactly one of {known}")))?;
    let mut aggregate = |function, of: Option<Json<'_>>| {
        let group = take(&mut options, "group_by");
        let aggregate = Step::Aggregate { function, has_groups: group.is_some() };
        let members = group.iter().map(pointer).chain(of.iter().map(pointer)).collect::<Result<_, _>>()?;
        Ok::<_, Refusal>(vec![Step::Row(RowStep::Pick(members)), aggregate])
    };
    let steps = match &*name {
        "count" | "distinct" if argument != Json::Bool(true) => {
            return Err(wrong(&format!("the value of {name} must be true")));
        }
        "count" => aggregate(Function::Count, None)?,
        "sum" => aggregate(Function::Sum, Some(argument))?,
        "min" => aggregate(Function::Min, Some(argument))?,
        "max" => aggregate(Function::Max, Some(argument))?,
        "filter" => vec![Step::Row(filter(argument)?)],
        "map" => vec![Step::Row(RowStep::Map(pointer(&argument)?))],
        "distinct" => vec![Step::Distinct],
        "top" => vec![top(&argument, take(&mut options, "by"))?],
        "union" => vec![Step::Combine(Combination::Union, query(argument)?)],
        "intersection" => vec![Step::Combine(Combination::Intersection, query(argument)?)],
        "product" => vec![Step::Combine(Combination::Product, query(argument)?)],
        _ => return Err(wrong(&format!("{} is not one of {known}", quoted(&name)))),
    };
    end(&options, &name).map(|()| steps)
}

fn top(count: &Json<'_>, by: Option<Json<'_>>) -> Result<Step, Refusal> {
    let count = if let Json::Number(count) = count { number::whole(count) } else { None };
    match (count, by) {
        (Some(count @ 1..=TOP_MAX), Some(by)) => Ok(Step::Top(count.cast_signed(), pointer(&by)?)),
        _ => Err(wrong(&format!(
            "`top` must be an integer from 1 to {TOP_MAX}, and `by` must name the property to rank by"
        ))),
    }
}

fn pointer(value: &Json<'_>) -> Result<Pointer, Refusal> {
    let pointer = if let Json::Text(text) = value { Pointer::parse(text) } else { None };
    pointer.ok_or_else(|| wrong(r#"expected a JSON Pointer such as "/value", or "" for the whole row"#))
}

fn filter(value: Json<'_>) -> Result<RowStep, Refusal> {
    let mut tests = Vec::new();
    for (member, asked) in object(Some(value), "filter")? {
        let member = pointer(&Json::Text(member))?;
        for (name, argument) in object(Some(asked), r#"a test, such as {"gte": 1},"#)? {
            let value = argument.canonical(number::written);
            let test = match &*name {
                "eq" => Test::Is(&[Equal], value),
                "ne" => Test::IsNot(value),
                "lt" => Test::Is(&[Less], value),
                "lte" => Test::Is(&[Less, Equal], value),
                "gt" => Test::Is(&[Greater], value),
                "gte" => Test::Is(&[Greater, Equal], value),
                "contains" => Test::Contains(value),
                "same_as" => Test::SameAs(pointer(&argument)?),
                _ => {
                    return Err(wrong(&format!(
                        "{} is not one of eq, ne, lt, lte, gt, gte, contains, same_as",
                        quoted(&name)
                    )));
                }
            };
            tests.push((member.clone(), test));
        }
    }
    Ok(RowStep::Filter(tests))
}
