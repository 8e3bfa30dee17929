//! Reads that return a fact about a collection instead of its value: `size`, `contains`, `top` and
//! `rank`.

use crate::api::page::{TOP, parse_integer};
use crate::api::response::{ApiResponse, item};
use crate::error::RequestError;
use crate::store::{RankOrder, Scored, Standing, Store};
use crate::types::{check_work, collection, ranking};
use crate::values::cell::DataType;
use crate::values::json::{self, Json, NESTING_MAX};
use crate::values::number;

/// Maximum number of elements or field names in `contains`.
const CONTAINS_MAX: usize = 1_000;

/// The fact that a read requests about a set, map or pair.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SummaryQuery {
    Size,
    /// Whether each of these is present: set elements in canonical JSON, or field names.
    Contains(Vec<String>),
    Ranking(RankingQuery),
}

/// A request about a leaderboard, which is a map or the keys under a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RankingQuery {
    /// This many items from the start of the ranking.
    Top(usize, RankOrder),
    /// The position of the item with this name.
    Rank(String, RankOrder),
}

impl SummaryQuery {
    /// Parses the `contains` parameter.
    pub fn contains(text: &str, key_type: DataType) -> Result<Self, RequestError> {
        let invalid = || {
            let what = if key_type.is_set() { "elements" } else { "field names" };
            RequestError::BadRequest(format!(
                "`contains` must be a JSON array of at most {CONTAINS_MAX} {what}, such as [\"anna\"]"
            ))
        };
        let item = |value: Json<'_>| match value {
            element if key_type.is_set() => Ok(element.canonical(number::canonical)),
            Json::Text(name) => Ok(name.into_owned()),
            _ => Err(invalid()),
        };
        match Json::read(json::check(text).map_err(|_| invalid())?, NESTING_MAX, 1 << 20)? {
            Json::Array(values) if values.len() <= CONTAINS_MAX => {
                values.into_iter().map(item).collect::<Result<_, _>>().map(Self::Contains)
            }
            _ => Err(invalid()),
        }
    }
}

impl RankingQuery {
    /// Parses the parameters `top`, `rank` and `order`. Returns `None` if all are absent.
    pub fn parse(
        top: Option<String>,
        rank: Option<String>,
        order: Option<String>,
    ) -> Result<Option<Self>, RequestError> {
        let order = order.as_deref().map(RankOrder::parse).transpose()?;
        match (top, rank) {
            (Some(_), Some(_)) => Err(RequestError::BadRequest("`top` and `rank` cannot be used together".into())),
            (top @ Some(_), None) => {
                Ok(Some(Self::Top(parse_integer("top", top, TOP, 10)?, order.unwrap_or_default())))
            }
            (None, Some(name)) => Ok(Some(Self::Rank(name, order.unwrap_or_default()))),
            (None, None) if order.is_some() => Err(RequestError::BadRequest("`order` needs `top` or `rank`".into())),
            (None, None) => Ok(None),
        }
    }
}

impl ApiResponse {
    /// Builds the response to `query`. A missing key counts as empty, except that `top` fails
    /// unless `or_empty` is set.
    pub(super) fn summary(
        store: &Store,
        name: &str,
        key_type: DataType,
        query: &SummaryQuery,
        or_empty: bool,
    ) -> Result<Self, RequestError> {
        let members = match query {
            SummaryQuery::Size => format!(r#""size":{}"#, collection::size(store, name, key_type)),
            SummaryQuery::Contains(items) => {
                let contains = |item| check_work(store).map(|()| collection::contains(store, name, key_type, item));
                let found: Result<serde_json::Value, _> = items.iter().map(String::as_str).map(contains).collect();
                format!(r#""contains":{}"#, found?)
            }
            SummaryQuery::Ranking(RankingQuery::Top(count, order)) => {
                if !or_empty && !store.has_visible_key(name, key_type) {
                    return Err(RequestError::NoSuchKey);
                }
                let top = ranking::of_fields(store, name, |ranking| ranking.top(*count, *order));
                let top: Vec<String> = top.iter().map(top_field).collect();
                format!(r#""top":[{}]"#, top.join(","))
            }
            SummaryQuery::Ranking(RankingQuery::Rank(field, order)) => {
                standing_members(&ranking::of_fields(store, name, |ranking| ranking.standing(field, *order)))
            }
        };
        let mut body = item(name, key_type, None, None);
        body.insert_str(body.len() - 1, &format!(",{members}"));
        Ok(Self::json(200, body.into_bytes()))
    }
}

fn top_field(Scored { name, data_type, score, .. }: &Scored) -> String {
    format!(r#"{{"field":{},"type":"{}","value":{score}}}"#, json::text(name), data_type.name())
}

/// Renders the JSON members of the response to `rank`, without braces.
pub(super) fn standing_members(Standing { place, total }: &Standing) -> String {
    match place {
        Some((rank, score)) => format!(r#""rank":{rank},"score":{score},"of":{total}"#),
        None => format!(r#""rank":null,"score":null,"of":{total}"#),
    }
}
