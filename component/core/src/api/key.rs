//! Decodes and validates the key names in request paths.

use crate::api::percent;
use crate::refusal::Refusal;
use crate::types::operation::{check_name, type_of_name};
use crate::values::cell::DataType;

/// Parses the `{type}` and `{key}` path segments into a key name and data type.
pub fn named(type_name: &str, segment: &str) -> Result<(String, DataType), Refusal> {
    let data_type = type_of_name(type_name)?;
    Ok((name(segment)?, data_type))
}

/// Percent-decodes and validates the path segment that names a key, view or trigger.
pub fn name(segment: &str) -> Result<String, Refusal> {
    let name = percent::decode(segment).map_err(|fault| Refusal::BadKey(format!("the key {fault}")))?;
    check_name(&name).map(|()| name)
}
