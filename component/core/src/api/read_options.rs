//! Parses the query parameters of a single-key read: `until`, `fields`, `top` and `after`.

use crate::api::{cursor, page, query};
use crate::error::RequestError;
use crate::types::paging::PagePosition;
use crate::types::threshold::Threshold;
use crate::values::cell::DataType;
use crate::values::json::{self, Json};

/// The options of a single-key read.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReadOptions {
    /// A threshold that the value must reach before the replica responds.
    pub until: Option<Threshold>,
    pub part: ReadSelection,
    pub extent: ReadExtent,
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
    /// The given number of map fields with the highest numeric values.
    Top(usize),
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
    pub const QUERY: [&str; 4] = ["until", "fields", "top", "after"];

    pub fn parse(text: &str, data_type: DataType) -> Result<Self, RequestError> {
        let [until, fields, top, after] = query::parameters(text, Self::QUERY)?;
        let until = until.map(|text| Threshold::parse(data_type, &text)).transpose()?;
        if (fields.is_some() || top.is_some()) && data_type != DataType::Map {
            return Err(RequestError::BadRequest("`fields` and `top` can only be used when reading a map".into()));
        }
        let part = match (fields, top) {
            (None, None) => ReadSelection::All,
            (Some(text), None) => ReadSelection::Fields(names(&text)?),
            (None, Some(text)) => ReadSelection::Top(page::parse_integer("top", Some(text), page::TOP, 10)?),
            (Some(_), Some(_)) => {
                return Err(RequestError::BadRequest("`fields` and `top` cannot be used together".into()));
            }
        };
        let extent = match after.as_deref() {
            None => ReadExtent::Whole,
            Some(_) if matches!(part, ReadSelection::Top(_)) => {
                return Err(RequestError::BadRequest("`after` and `top` cannot be used together".into()));
            }
            Some("") => ReadExtent::FirstPage,
            Some(text) => ReadExtent::PageFrom(cursor::from_text(text, data_type)?),
        };
        Ok(Self { until, part, extent, or_empty: false })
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
    use super::*;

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
        assert_eq!(ReadOptions::parse("top=3", DataType::Map).map(|options| options.part), Ok(ReadSelection::Top(3)));
    }
}
