//! Parses the query parameters of a single-key read.

use crate::api::summary::{RankingQuery, SummaryQuery};
use crate::api::{cursor, page, query};
use crate::error::RequestError;
use crate::types::collection::is_collection;
use crate::types::paging::PagePosition;
use crate::types::threshold::Threshold;
use crate::values::cell::DataType;
use crate::values::json::{self, Json};

/// The largest `limit` for a page of a set or map.
const LIMIT_MAX: usize = 10_000;

/// The options of a single-key read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// A threshold that the value must reach before the replica responds.
    pub until: Option<Threshold>,
    pub part: ReadSelection,
    pub extent: ReadExtent,
    /// Maximum number of elements or top-level fields on the page.
    pub limit: Option<usize>,
    /// Whether to list the TTLs of the returned items.
    pub has_ttls: bool,
    /// Whether to return the type's empty value instead of 404 if the key does not exist.
    pub or_empty: bool,
}

/// Selects the part of a value to return.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ReadSelection {
    #[default]
    All,
    /// Only the named fields of a map.
    Fields(Vec<String>),
    /// A fact about a collection, such as its size, instead of its value.
    Summary(SummaryQuery),
}

/// Selects between reading a value in full and reading one page of it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ReadExtent {
    /// The entire value. The read fails if the value exceeds the response size limit.
    #[default]
    Whole,
    FirstPage,
    PageFrom(PagePosition),
}

impl ReadOptions {
    pub const QUERY: [&str; 10] =
        ["until", "fields", "size", "contains", "top", "rank", "order", "limit", "after", "ttls"];

    pub fn parse(text: &str, data_type: DataType) -> Result<Self, RequestError> {
        let [until, fields, size, contains, top, rank, order, limit, after, ttls] =
            query::parameters(text, Self::QUERY)?;
        let until = until.map(|text| Threshold::parse(data_type, &text)).transpose()?;
        let size = page::parse_boolean("size", size)?;
        let has_ttls = page::parse_boolean("ttls", ttls)?;
        if (fields.is_some() || top.is_some() || rank.is_some()) && data_type != DataType::Map {
            return Err(RequestError::BadRequest(
                "`fields`, `top` and `rank` can only be used when reading a map".into(),
            ));
        }
        if (size || contains.is_some() || limit.is_some()) && !is_collection(data_type) {
            return Err(RequestError::BadRequest(
                "`size`, `contains` and `limit` can only be used when reading a set, map or pair".into(),
            ));
        }
        check_exclusive(
            &[("fields", fields.is_some()), ("after", after.is_some()), ("limit", limit.is_some()), ("ttls", has_ttls)],
            &[("size", size), ("contains", contains.is_some()), ("top", top.is_some()), ("rank", rank.is_some())],
        )?;
        let part = match (RankingQuery::parse(top, rank, order)?, contains, fields) {
            (Some(ranking), ..) => ReadSelection::Summary(SummaryQuery::Ranking(ranking)),
            (_, Some(text), _) => ReadSelection::Summary(SummaryQuery::contains(&text, data_type)?),
            (.., Some(text)) => ReadSelection::Fields(names(&text)?),
            _ if size => ReadSelection::Summary(SummaryQuery::Size),
            _ => ReadSelection::All,
        };
        let limit = limit.map(|text| page::parse_integer("limit", Some(text), 1..=LIMIT_MAX, LIMIT_MAX)).transpose()?;
        let extent = match after.as_deref() {
            None if limit.is_none() => ReadExtent::Whole,
            None | Some("") => ReadExtent::FirstPage,
            Some(text) => ReadExtent::PageFrom(cursor::from_text(text, data_type)?),
        };
        Ok(Self { until, part, extent, limit, has_ttls, or_empty: false })
    }
}

/// Rejects a summary that is combined with another one, or with a parameter that selects from the
/// value. Each item holds a parameter's name and whether it was given.
fn check_exclusive(of_value: &[(&str, bool)], summaries: &[(&str, bool)]) -> Result<(), RequestError> {
    let is_given = |(_, is_given): &&(&str, bool)| *is_given;
    let mut given = of_value.iter().find(is_given).into_iter().chain(summaries.iter().filter(is_given));
    match (given.next(), given.next()) {
        (Some((one, _)), Some((other, _))) => {
            Err(RequestError::BadRequest(format!("`{one}` and `{other}` cannot be used together")))
        }
        _ => Ok(()),
    }
}

/// Parses the `fields` parameter: comma-separated names, or a JSON array if a name contains a
/// comma.
fn names(text: &str) -> Result<Vec<String>, RequestError> {
    let mut names: Vec<String> = match text.starts_with('[') {
        false => text.split(',').map(str::to_owned).collect(),
        true => match json::read(text)? {
            Json::Array(values) => {
                let name = |value| if let Json::Text(name) = value { Some(name.into_owned()) } else { None };
                let names: Option<Vec<String>> = values.into_iter().map(name).collect();
                names.ok_or_else(|| RequestError::BadRequest("`fields` must be an array of field names".into()))?
            }
            _ => unreachable!("JSON text that starts with `[` must parse as an array"),
        },
    };
    // Fields are read in sorted order, and each should be looked up only once.
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::store::RankOrder;

    proptest! {
        #[test]
        fn contains_accepts_exactly_the_arrays_of_field_names(text in r#"\[?("[aé]?"|1|null|,|\[\]){0,5}\]?"#) {
            let parsed = ReadOptions::parse(&format!("contains={text}"), DataType::Map).map(|options| options.part);
            let expected = serde_json::from_str(&text).map(SummaryQuery::Contains).map(ReadSelection::Summary);
            prop_assert_eq!(parsed.ok(), expected.ok());
        }
    }

    #[test]
    fn fields_accepts_comma_list_or_json_array() {
        let fields = |query: &str| match ReadOptions::parse(query, DataType::Map).map(|options| options.part) {
            Ok(ReadSelection::Fields(names)) => names,
            other => panic!("{query}: {other:?}"),
        };
        assert_eq!(fields("fields=b,a,b"), ["a", "b"]);
        assert_eq!(fields("fields=%5B%22a%2Cb%22%2C%22%5Bc%22%5D"), ["[c", "a,b"]);
    }

    #[test]
    fn invalid_option_combinations_are_rejected() {
        for (query, data_type) in [
            ("fields=a&top=3", DataType::Map),
            ("fields=%5B1%5D", DataType::Map),
            ("fields=%5B", DataType::Map),
            ("top=0", DataType::Map),
            ("top=1001", DataType::Map),
            ("until=3", DataType::Map),
            ("top=3", DataType::OrSet),
            ("fields=a", DataType::GCounter),
            ("until=x", DataType::GCounter),
            ("limit=1", DataType::GCounter),
            ("after=&top=3", DataType::Map),
            ("after=x", DataType::OrSet),
        ] {
            assert!(ReadOptions::parse(query, data_type).is_err(), "{query}");
        }
        assert_eq!(ReadOptions::parse("", DataType::GSet), Ok(ReadOptions::default()));
        assert_eq!(
            ReadOptions::parse("top=3", DataType::Map).map(|options| options.part),
            Ok(ReadSelection::Summary(SummaryQuery::Ranking(RankingQuery::Top(3, RankOrder::Descending))))
        );
    }
}
