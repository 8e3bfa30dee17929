//! The names of keys in requests.

use crate::api::percent;
use crate::refusal::Refusal;
use crate::types::operation::{check_name, type_of_name};
use crate::values::cell::DataType;

/// The key that a path names.
pub fn named(type_name: &str, segment: &str) -> Result<(String, DataType), Refusal> {
    let data_type = type_of_name(type_name)?;
    Ok((name(segment)?, data_type))
}

/// The name of a key, view or trigger in a path.
pub fn name(segment: &str) -> Result<String, Refusal> {
    let name = percent::decode(segment).map_err(|fault| Refusal::BadKey(format!("the key {fault}")))?;
    check_name(&name).map(|()| name)
}
