//! Parses view definitions into queries. The format is described in `docs/guides/views.md`.

use std::cmp::Ordering::{Equal, Greater, Less};

use super::row::{Pointer, Predicate, RowStep};
use crate::error::{RequestError, quoted};
use crate::store::RankOrder;
use crate::types::operation::{take_key, take_text, take_type};
use crate::types::threshold::Threshold;
use crate::values::cell::DataType;
use crate::values::json::{self, Json, JsonMembers, NESTING_MAX};
use crate::values::number;

/// Maximum number of sources and steps in a view, including those of the views that it references.
/// This limit also catches reference cycles.
const PARTS_MAX: usize = 64;
const TOP_MAX: u64 = 1_000;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Query {
    pub input: QueryInput,
    pub steps: Vec<QueryStep>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryInput {
    /// All keys with a prefix, optionally restricted to one data type.
    Keys(String, Option<DataType>),
    Key(String, DataType),
    /// A reference to another view. [`Query::of_view`] replaces it with that view's query.
    View(String),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum QueryStep {
    Row(RowStep),
    Distinct,
    Top(i64, Pointer, Option<RankOrder>),
    /// Aggregates rows of the form `[group, value]`. `group` is omitted without grouping, and
    /// `value` is omitted for a count.
    Aggregate {
        function: AggregateFunction,
        has_groups: bool,
    },
    Combine(Combination, Query),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AggregateFunction {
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
    pub fn parse(definition: &str) -> Result<Self, RequestError> {
        query(read(definition)?)
    }

    /// Returns the query of the view `name`, with all references to other views inlined.
    pub fn of_view(name: &str, definitions: Definitions<'_, '_>) -> Result<Self, RequestError> {
        Self { input: QueryInput::View(name.to_owned()), steps: Vec::new() }.resolve(definitions, &mut (PARTS_MAX + 1))
    }

    fn resolve(self, definitions: Definitions<'_, '_>, parts: &mut usize) -> Result<Self, RequestError> {
        let too_many = || {
            RequestError::BrokenView(format!(
                "the view refers to itself, or has more than {PARTS_MAX} sources and steps"
            ))
        };
        let written = self.steps.iter().filter(|step| !matches!(step, QueryStep::Row(RowStep::Pick(_))));
        *parts = parts.checked_sub(1 + written.count()).ok_or_else(too_many)?;
        let mut resolved = match self.input {
            QueryInput::View(name) => {
                let missing =
                    || RequestError::BrokenView(format!("the view {} does not exist on this replica", quoted(&name)));
                Self::parse(definitions(&name).ok_or_else(missing)?)?.resolve(definitions, parts)?
            }
            input => Self { input, steps: Vec::new() },
        };
        for step in self.steps {
            resolved.steps.push(match step {
                QueryStep::Combine(how, other) => QueryStep::Combine(how, other.resolve(definitions, parts)?),
                step => step,
            });
        }
        Ok(resolved)
    }

    /// Returns the final aggregate function if the result is a single value, or `None` if it is an
    /// array.
    pub fn function(&self) -> Option<AggregateFunction> {
        match self.steps.last()? {
            QueryStep::Aggregate { function, has_groups: false } => Some(*function),
            _ => None,
        }
    }

    /// Parses an `until` threshold and checks that it matches the query's result type.
    pub fn threshold(&self, until: &str) -> Result<Threshold, RequestError> {
        match (read(until), self.function()) {
            (Ok(Json::Number(number)), Some(_)) => Ok(Threshold::Number(number.to_owned())),
            (Ok(Json::Text(text)), Some(AggregateFunction::Min | AggregateFunction::Max)) => {
                Ok(Threshold::Value(json::text(&text)))
            }
            (Ok(Json::Array(rows)), None) => {
                Ok(Threshold::Elements(rows.iter().map(|row| row.canonical(number::written)).collect()))
            }
            (_, Some(AggregateFunction::Min | AggregateFunction::Max)) => {
                Err(bad_request("for this view, `until` must be a number or a string in quotes"))
            }
            (_, Some(_)) => Err(bad_request("for this view, `until` must be a number")),
            (_, None) => Err(bad_request("for this view, `until` must be an array of rows")),
        }
    }
}

/// Parses a definition as JSON. Limits are enforced again because it may have come from a peer.
pub fn read(text: &str) -> Result<Json<'_>, RequestError> {
    Json::read(json::check(text)?, NESTING_MAX, 1 << 20)
}

pub fn bad_request(reason: &str) -> RequestError {
    RequestError::BadRequest(reason.to_owned())
}

/// Returns the members of `value`, or an error that names `what` if it is not an object.
pub fn object<'j>(value: Option<Json<'j>>, what: &str) -> Result<JsonMembers<'j>, RequestError> {
    if let Some(Json::Object(members)) = value {
        Ok(members)
    } else {
        Err(bad_request(&format!("{what} must be an object")))
    }
}

pub fn take<'j>(members: &mut JsonMembers<'j>, name: &str) -> Option<Json<'j>> {
    members.iter().position(|(member, _)| member == name).map(|at| members.remove(at).1)
}

/// Rejects any members that remain unparsed, since ignoring a misspelled one would silently change
/// the query.
pub fn reject_unknown_members(members: &JsonMembers<'_>, what: &str) -> Result<(), RequestError> {
    members.first().map_or(Ok(()), |(name, _)| Err(bad_request(&format!("{} is not allowed in {what}", quoted(name)))))
}

fn query(value: Json<'_>) -> Result<Query, RequestError> {
    let mut members = object(Some(value), "a query")?;
    let (from, step_values) = (take(&mut members, "from"), take(&mut members, "steps"));
    reject_unknown_members(&members, "a query, which has only `from` and `steps`")?;
    let mut query = Query { input: input(object(from, "from")?, "from")?, steps: Vec::new() };
    let Json::Array(step_values) = step_values.unwrap_or(Json::Array(Vec::new())) else {
        return Err(bad_request("steps must be an array"));
    };
    for (index, value) in step_values.into_iter().enumerate() {
        query.steps.extend(steps(value).map_err(|why| bad_request(&format!("step {index}: {}", why.message())))?);
    }
    Ok(query)
}

pub fn input(mut members: JsonMembers<'_>, what: &str) -> Result<QueryInput, RequestError> {
    let [has_view, has_prefix, has_type] =
        ["view", "prefix", "type"].map(|name| members.iter().any(|(member, _)| member == name));
    let input = if has_view {
        QueryInput::View(take_text(&mut members, "view")?.into_owned())
    } else if has_prefix {
        QueryInput::Keys(
            take_text(&mut members, "prefix")?.into_owned(),
            has_type.then(|| take_type(&mut members)).transpose()?,
        )
    } else {
        take_key(&mut members).map(|(name, data_type)| QueryInput::Key(name, data_type))?
    };
    reject_unknown_members(&members, what).map(|()| input)
}

/// Parses one step of a definition. An aggregate expands to a `Pick` and an `Aggregate` step, so
/// that the source keeps only the members that are needed.
fn steps(value: Json<'_>) -> Result<Vec<QueryStep>, RequestError> {
    let members = object(Some(value), "a step")?;
    let (mut options, operations): (JsonMembers<'_>, JsonMembers<'_>) =
        members.into_iter().partition(|(name, _)| matches!(&**name, "by" | "group_by" | "order"));
    let known = "filter, map, distinct, top, count, sum, min, max, union, intersection, product";
    let [(name, argument)] =
        operations.try_into().map_err(|_| bad_request(&format!("a query step needs exactly one of {known}")))?;
    let mut aggregate = |function, of: Option<Json<'_>>| {
        let group = take(&mut options, "group_by");
        let aggregate = QueryStep::Aggregate { function, has_groups: group.is_some() };
        let members = group.iter().map(pointer).chain(of.iter().map(pointer)).collect::<Result<_, _>>()?;
        Ok::<_, RequestError>(vec![QueryStep::Row(RowStep::Pick(members)), aggregate])
    };
    let steps = match &*name {
        "count" | "distinct" if argument != Json::Bool(true) => {
            return Err(bad_request(&format!("the value of {name} must be true")));
        }
        "count" => aggregate(AggregateFunction::Count, None)?,
        "sum" => aggregate(AggregateFunction::Sum, Some(argument))?,
        "min" => aggregate(AggregateFunction::Min, Some(argument))?,
        "max" => aggregate(AggregateFunction::Max, Some(argument))?,
        "filter" => vec![QueryStep::Row(filter(argument)?)],
        "map" => vec![QueryStep::Row(RowStep::Map(pointer(&argument)?))],
        "distinct" => vec![QueryStep::Distinct],
        "top" => vec![top(&argument, take(&mut options, "by"), take(&mut options, "order"))?],
        "union" => vec![QueryStep::Combine(Combination::Union, query(argument)?)],
        "intersection" => vec![QueryStep::Combine(Combination::Intersection, query(argument)?)],
        "product" => vec![QueryStep::Combine(Combination::Product, query(argument)?)],
        _ => return Err(bad_request(&format!("the query step {} is not one of {known}", quoted(&name)))),
    };
    reject_unknown_members(&options, &name).map(|()| steps)
}

fn top(count: &Json<'_>, by: Option<Json<'_>>, order: Option<Json<'_>>) -> Result<QueryStep, RequestError> {
    let order = match order {
        None => None,
        Some(Json::Text(text)) => Some(RankOrder::parse(&text)?),
        Some(_) => return Err(bad_request(r#"`order` must be "asc" or "desc""#)),
    };
    let count = if let Json::Number(count) = count { number::whole(count) } else { None };
    match (count, by) {
        (Some(count @ 1..=TOP_MAX), Some(by)) => Ok(QueryStep::Top(count.cast_signed(), pointer(&by)?, order)),
        _ => Err(bad_request(&format!(
            "`top` must be an integer from 1 to {TOP_MAX}, and `by` must name the property to rank by"
        ))),
    }
}

fn pointer(value: &Json<'_>) -> Result<Pointer, RequestError> {
    let pointer = if let Json::Text(text) = value { Pointer::parse(text) } else { None };
    pointer.ok_or_else(|| bad_request(r#"expected a JSON Pointer such as "/value", or "" for the whole row"#))
}

fn filter(value: Json<'_>) -> Result<RowStep, RequestError> {
    let mut tests = Vec::new();
    for (member, conditions) in object(Some(value), "filter")? {
        let member = pointer(&Json::Text(member))?;
        for (name, argument) in object(Some(conditions), r#"a test, such as {"gte": 1},"#)? {
            let value = argument.canonical(number::written);
            let test = match &*name {
                "eq" => Predicate::Is(&[Equal], value),
                "ne" => Predicate::IsNot(value),
                "lt" => Predicate::Is(&[Less], value),
                "lte" => Predicate::Is(&[Less, Equal], value),
                "gt" => Predicate::Is(&[Greater], value),
                "gte" => Predicate::Is(&[Greater, Equal], value),
                "contains" => Predicate::Contains(value),
                "same_as" => Predicate::SameAs(pointer(&argument)?),
                _ => {
                    return Err(bad_request(&format!(
                        "the filter operator {} is not one of eq, ne, lt, lte, gt, gte, contains, same_as",
                        quoted(&name)
                    )));
                }
            };
            tests.push((member.clone(), test));
        }
    }
    Ok(RowStep::Filter(tests))
}
