//! Decodes and validates the key names in request paths.

use crate::api::percent;
use crate::error::RequestError;
use crate::types::operation::{check_name, type_of_name};
use crate::values::cell::DataType;

/// Parses the `{type}` and `{key}` path segments into a key name and data type.
pub fn parse(type_name: &str, segment: &str) -> Result<(String, DataType), RequestError> {
    let data_type = type_of_name(type_name)?;
    Ok((parse_name(segment)?, data_type))
}

/// Percent-decodes and validates the path segment that names a key, view or trigger.
pub fn parse_name(segment: &str) -> Result<String, RequestError> {
    let decoded = percent::decode(segment).map_err(|fault| RequestError::BadKey(format!("the key {fault}")))?;
    check_name(&decoded).map(|()| decoded)
}
