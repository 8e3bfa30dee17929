//! Encodes the cursor for paging through one large value. Responses return it as `next`, and
//! requests pass it as `after`.
//!
//! A cursor consists of hyphen-separated parts: the data type, the element's hash (or nothing), a
//! prefix of the element, and the fields of the path. All parts except the type are hexadecimal.

use crate::api::hex;
use crate::error::{RequestError, quoted};
use crate::types::paging::{ELEMENT_PREFIX_BYTES, PagePosition};
use crate::values::cell::{DataType, PATH_MAX_FIELDS};

pub fn to_text(position: &PagePosition) -> String {
    let digest = position.digest.map(|digest| hex::encode(&digest.to_be_bytes())).unwrap_or_default();
    let fields = position.path.iter().map(|field| hex::encode(field.as_bytes()));
    let parts = [position.leaf.name().to_owned(), digest, hex::encode(&position.element)];
    parts.into_iter().chain(fields).collect::<Vec<_>>().join("-")
}

/// Parses a cursor and checks that it is valid for a key of `key_type`.
pub fn from_text(text: &str, key_type: DataType) -> Result<PagePosition, RequestError> {
    let is_within = |position: &PagePosition| match key_type.has_fields() {
        true => (1..=PATH_MAX_FIELDS).contains(&position.path.len()),
        false => position.path.is_empty() && position.leaf == key_type,
    };
    parse(text).filter(is_within).ok_or_else(|| {
        RequestError::BadRequest(format!(
            "`after` must be the `next` cursor from the previous page of this key, not {}",
            quoted(text)
        ))
    })
}

fn parse(text: &str) -> Option<PagePosition> {
    let mut parts = text.split('-');
    let leaf = DataType::from_name(parts.next()?)?;
    let digest = match hex::decode(parts.next()?)? {
        bytes if bytes.is_empty() => None,
        bytes => Some(u64::from_be_bytes(bytes.try_into().ok()?)),
    };
    let element = hex::decode(parts.next()?).filter(|element| element.len() <= ELEMENT_PREFIX_BYTES)?;
    let field = |part| Some(String::from_utf8(hex::decode(part)?).ok()?.into());
    Some(PagePosition {
        path: parts.take(PATH_MAX_FIELDS + 1).map(field).collect::<Option<_>>()?,
        leaf,
        element,
        digest,
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn cursor_for_another_key_type_is_rejected() {
        assert!(from_text("orset--31", DataType::OrSet).is_ok());
        for (text, key_type) in [
            ("orset--31", DataType::GSet),
            ("orset--31", DataType::Map),
            ("orset--31-61", DataType::OrSet),
            ("orset-00-31", DataType::OrSet),
            ("orset--31-ff", DataType::Map),
            ("orset-", DataType::OrSet),
        ] {
            assert!(from_text(text, key_type).is_err(), "{text}");
        }
    }

    proptest! {
        #[test]
        fn cursor_round_trips(
            path in prop::collection::vec(any::<String>(), 1..4),
            element in prop::collection::vec(any::<u8>(), 0..ELEMENT_PREFIX_BYTES),
            digest in any::<Option<u64>>(),
        ) {
            let path = path.iter().map(|field| field.as_str().into()).collect();
            let position = PagePosition { path, leaf: DataType::RwSet, element, digest };
            prop_assert_eq!(from_text(&to_text(&position), DataType::Map), Ok(position));
        }

        #[test]
        fn only_canonical_cursors_are_accepted(text in "(orset|map|x)?(-([0-9a-g]{2}){0,8}){0,5}") {
            if let Ok(position) = from_text(&text, DataType::Map) {
                prop_assert_eq!(to_text(&position), text);
            }
        }
    }
}
