//! Parses the pagination parameters of the list endpoints, and encodes the cursor of the key
//! listing.

use std::ops::RangeInclusive;

use crate::api::summary::RankingQuery;
use crate::api::{hex, query};
use crate::config::is_name;
use crate::error::{RequestError, quoted};
use crate::types::operation::{check_name, type_of_name};
use crate::values::cell::{Cell, DataType};

/// Valid range of the `top` parameter.
pub const TOP: RangeInclusive<usize> = 1..=1000;

/// The query parameters of `GET /v1/keys`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeysPage {
    /// Only keys that start with this prefix are listed. May be empty.
    pub prefix: String,
    /// If set, only keys of this type are listed.
    pub data_type: Option<DataType>,
    /// The page starts after this key, which does not have to exist.
    pub after: Option<KeyCursor>,
    /// Maximum number of keys on the page, from 1 to 1,000.
    pub limit: usize,
    /// Whether to add each key's memory, size, deadline and, if it is small, its value.
    pub details: bool,
}

/// The query parameters of `GET /v1/members`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembersPage {
    /// The page starts after this member name, which does not have to exist.
    pub after: Option<String>,
    /// Maximum number of members on the page, from 1 to 10,000.
    pub limit: usize,
}

impl KeysPage {
    pub const QUERY: [&str; 5] = ["prefix", "after", "limit", "type", "details"];

    /// Parses a query string. An empty `prefix` or `after` is treated as absent.
    pub fn parse(query: &str) -> Result<Self, RequestError> {
        let [prefix, after, limit, data_type, details] = query::parameters(query, Self::QUERY)?;
        let page = Self::from_parameters(prefix, after, limit, data_type)?;
        Ok(Self { details: parse_boolean("details", details)?, ..page })
    }

    fn from_parameters(
        prefix: Option<String>,
        after: Option<String>,
        limit: Option<String>,
        data_type: Option<String>,
    ) -> Result<Self, RequestError> {
        let after = after.filter(|text| !text.is_empty());
        Ok(Self {
            prefix: prefix.unwrap_or_default(),
            after: after.map(|text| KeyCursor::from_text(&text)).transpose()?,
            limit: parse_integer("limit", limit, 1..=1000, 100)?,
            data_type: data_type.map(|name| type_of_name(&name)).transpose()?,
            details: false,
        })
    }

    pub fn has_type_of(&self, key: &Cell) -> bool {
        self.data_type.is_none_or(|data_type| key.key_type == data_type)
    }

    /// Returns the store position at which the scan for this page starts.
    pub fn first_cell(&self) -> Cell {
        let first = Cell::of_key(&self.prefix, DataType::ALL[0]);
        match &self.after {
            Some(cursor) => first.max(cursor.next_cell()),
            None => first,
        }
    }
}

/// The query parameters of `GET /v1/data`, which lists keys with their values.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ValuesPage {
    pub keys: KeysPage,
    /// If set, ranks the keys by their numeric values instead of returning a page.
    pub ranking: Option<RankingQuery>,
    /// Whether to return only the number of matching keys.
    pub count_only: bool,
}

impl ValuesPage {
    pub const QUERY: [&str; 8] = ["prefix", "after", "limit", "type", "top", "rank", "order", "count"];

    /// Parses a query string. `count`, `top`, `rank` and pagination are mutually exclusive.
    pub fn parse(query: &str) -> Result<Self, RequestError> {
        let [prefix, after, limit, data_type, top, rank, order, count] = query::parameters(query, Self::QUERY)?;
        let (count_only, ranking) = (parse_boolean("count", count)?, RankingQuery::parse(top, rank, order)?);
        if (count_only || ranking.is_some()) && (after.is_some() || limit.is_some()) || count_only && ranking.is_some()
        {
            return Err(RequestError::BadRequest(
                "use only one of `count`, `top`, `rank` and pagination (`after`, `limit`)".into(),
            ));
        }
        Ok(Self { keys: KeysPage::from_parameters(prefix, after, limit, data_type)?, ranking, count_only })
    }
}

/// The query parameters of `GET /v1/views` and `GET /v1/triggers`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamesPage {
    /// The page starts after this name. Empty for the first page.
    pub after: String,
    pub limit: usize,
}

impl NamesPage {
    pub const QUERY: [&str; 2] = ["after", "limit"];

    pub fn parse(query: &str) -> Result<Self, RequestError> {
        let [after, limit] = query::parameters(query, Self::QUERY)?;
        Ok(Self { after: after.unwrap_or_default(), limit: parse_integer("limit", limit, 1..=1000, 100)? })
    }
}

impl MembersPage {
    pub const QUERY: [&str; 2] = ["after", "limit"];

    /// Parses a query string. An empty `after` is treated as absent.
    pub fn parse(query: &str) -> Result<Self, RequestError> {
        let [after, limit] = query::parameters(query, Self::QUERY)?;
        let after = after.filter(|text| !text.is_empty());
        if let Some(name) = after.as_deref().filter(|name| !is_name(name)) {
            return Err(RequestError::BadRequest(format!(
                "`after` must be the `next` cursor of an earlier response, not {}",
                quoted(name)
            )));
        }
        Ok(Self { after, limit: parse_integer("limit", limit, 1..=10_000, 1000)? })
    }
}

/// Parses the boolean parameter `name`, which is false if it is missing.
pub fn parse_boolean(name: &str, text: Option<String>) -> Result<bool, RequestError> {
    match text.as_deref() {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(other) => Err(RequestError::BadRequest(format!("`{name}` must be true or false, not {}", quoted(other)))),
    }
}

/// Parses the integer parameter `name` and checks it against `bounds`. Returns `default` if the
/// parameter is missing.
pub fn parse_integer(
    name: &str,
    text: Option<String>,
    bounds: RangeInclusive<usize>,
    default: usize,
) -> Result<usize, RequestError> {
    let Some(text) = text else { return Ok(default) };
    // Check the digits explicitly, because `str::parse` accepts a leading `+`.
    let number = text.parse().ok().filter(|_| text.bytes().all(|byte| byte.is_ascii_digit()));
    number.filter(|number| bounds.contains(number)).ok_or_else(|| {
        let (low, high) = (bounds.start(), bounds.end());
        RequestError::BadRequest(format!("{name} must be an integer from {low} to {high}, not {}", quoted(&text)))
    })
}

/// A position in the key listing. It stays valid when keys are written or deleted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyCursor {
    /// Name of the last key returned, 1 to 1,024 bytes long.
    pub name: String,
    pub data_type: DataType,
}

const VERSION: u8 = 1;

impl KeyCursor {
    /// Encodes the cursor as an opaque lowercase hexadecimal string.
    pub fn to_text(&self) -> String {
        hex::encode(&[&[VERSION, self.data_type as u8], self.name.as_bytes()].concat())
    }

    pub fn from_text(text: &str) -> Result<Self, RequestError> {
        let invalid =
            || RequestError::BadRequest("`after` must be the unchanged `next` cursor of an earlier response".into());
        let bytes = hex::decode(text).ok_or_else(invalid)?;
        let [VERSION, number, name @ ..] = &bytes[..] else { return Err(invalid()) };
        let data_type = DataType::ALL.into_iter().find(|data_type| *data_type as u8 == *number).ok_or_else(invalid)?;
        let name = str::from_utf8(name).map_err(|_| invalid())?;
        check_name(name).map_err(|_| invalid())?;
        Ok(Self { name: name.to_owned(), data_type })
    }

    /// Returns the store position at which the keys after this cursor begin. Seeking to it skips
    /// all fields of a map in one step.
    pub fn next_cell(&self) -> Cell {
        match DataType::ALL.into_iter().find(|data_type| *data_type > self.data_type) {
            Some(next) => Cell::of_key(&self.name, next),
            // No data type sorts after the cursor's, so continue at the next possible key name:
            // this name plus a zero byte.
            None => Cell::of_key(&format!("{}\0", self.name), DataType::ALL[0]),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn is_bad_request<T: std::fmt::Debug>(result: Result<T, RequestError>) -> bool {
        matches!(result, Err(RequestError::BadRequest(_)))
    }

    #[test]
    fn missing_or_empty_parameters_use_defaults() {
        let all = KeysPage { prefix: String::new(), after: None, limit: 100, data_type: None, details: false };
        assert_eq!(KeysPage::parse(""), Ok(all.clone()));
        assert_eq!(KeysPage::parse("prefix=&after="), Ok(all));
        let all = MembersPage { after: None, limit: 1000 };
        assert_eq!(MembersPage::parse(""), Ok(all.clone()));
        assert_eq!(MembersPage::parse("after="), Ok(all));
    }

    #[test]
    fn limits_are_bounded() {
        for (text, limit) in [("1", 1), ("1000", 1000), ("007", 7)] {
            assert_eq!(KeysPage::parse(&format!("limit={text}")).map(|page| page.limit), Ok(limit));
        }
        assert_eq!(MembersPage::parse("limit=10000").map(|page| page.limit), Ok(10_000));
        assert!(is_bad_request(MembersPage::parse("limit=10001")));
        for text in ["", "0", "1001", "-1", "%2B1", "1.0", "1e2", "ten", "99999999999999999999999", "%20 1", "١"] {
            assert!(is_bad_request(KeysPage::parse(&format!("limit={text}"))), "{text:?}");
            assert!(text == "1001" || is_bad_request(MembersPage::parse(&format!("limit={text}"))), "{text:?}");
        }
    }

    #[test]
    fn only_valid_key_cursors_are_accepted() {
        let cursor = KeyCursor { name: "a/b é".into(), data_type: DataType::OrSet };
        let page = KeysPage::parse(&format!("prefix=a%2F&after={}&limit=2", cursor.to_text()));
        assert_eq!(
            page,
            Ok(KeysPage { prefix: "a/".into(), after: Some(cursor), limit: 2, data_type: None, details: false })
        );
        let longest = KeyCursor { name: "x".repeat(1024), data_type: DataType::Map };
        assert_eq!(KeyCursor::from_text(&longest.to_text()), Ok(longest.clone()));
        for bad in [
            "x".into(),
            "0".into(),
            "01".into(),
            // In order: empty name, two unknown types, wrong version, invalid UTF-8, uppercase
            // digit, name too long.
            "0104".into(),
            "010061".into(),
            "010e61".into(),
            "020461".into(),
            "0104ff".into(),
            "01046A".into(),
            format!("{}61", longest.to_text()),
        ] {
            let bad: String = bad;
            assert!(is_bad_request(KeysPage::parse(&format!("after={bad}"))), "{bad}");
        }
        assert!(KeysPage::parse("after=010461").is_ok());
    }

    #[test]
    fn member_cursor_must_be_a_valid_name() {
        assert_eq!(
            MembersPage::parse("after=eu-1.b_2&limit=3"),
            Ok(MembersPage { after: Some("eu-1.b_2".into()), limit: 3 })
        );
        for bad in ["a%20b", "A", "%00", &"x".repeat(65)] {
            assert!(is_bad_request(MembersPage::parse(&format!("after={bad}"))), "{bad:?}");
        }
        assert!(is_bad_request(MembersPage::parse("prefix=a")));
    }

    #[test]
    fn page_starts_at_prefix_or_after_cursor() {
        let first = |prefix: &str, after: Option<(&str, DataType)>| {
            let after = after.map(|(name, data_type)| KeyCursor { name: name.into(), data_type });
            KeysPage { prefix: prefix.into(), after, limit: 1, data_type: None, details: false }.first_cell()
        };
        assert_eq!(first("p", None), Cell::of_key("p", DataType::GCounter));
        assert_eq!(first("p", Some(("a", DataType::GSet))), Cell::of_key("p", DataType::GCounter));
        assert_eq!(first("p", Some(("pq", DataType::GSet))), Cell::of_key("pq", DataType::OrSet));
        assert_eq!(first("p", Some(("z", DataType::Pair))), Cell::of_key("z\0", DataType::GCounter));
    }

    proptest! {
        #[test]
        fn cursor_round_trips(name in "\\PC{1,20}", number in 1..=13_u8) {
            let cursor = KeyCursor { name, data_type: DataType::from_number(number).unwrap() };
            prop_assert_eq!(KeyCursor::from_text(&cursor.to_text()), Ok(cursor));
        }

        #[test]
        fn only_canonical_cursors_are_accepted(bytes in any::<Vec<u8>>(), text in any::<String>()) {
            for text in [hex::encode(&bytes), hex::encode(&[&[VERSION], &bytes[..]].concat()), text] {
                if let Ok(cursor) = KeyCursor::from_text(&text) {
                    prop_assert_eq!(cursor.to_text(), text);
                }
            }
        }

        /// `next_cell` returns a store position after all positions of the cursor's key, and at or
        /// before all positions of later keys.
        #[test]
        fn next_cell_separates_key_from_later_keys(
            here in ("[\0ab]{1,3}", 1..=13_u8),
            there in ("[\0ab]{1,3}", 1..=13_u8),
            field in "[\0ab\u{10ffff}]{1,3}",
        ) {
            let cell = |(name, number): &(String, u8)| {
                let mut cell = Cell::of_key(name, DataType::from_number(*number).unwrap());
                if cell.key_type == DataType::Map {
                    cell.path = vec![field.as_str().into()];
                    cell.leaf = DataType::MinRegister;
                }
                cell
            };
            let cursor = KeyCursor { name: here.0.clone(), data_type: DataType::from_number(here.1).unwrap() };
            prop_assert!(cell(&here) < cursor.next_cell());
            prop_assert_eq!(cell(&there) >= cursor.next_cell(), there > here);
        }
    }
}
