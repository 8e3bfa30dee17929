//! What a token permits.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The claims of a token (RFC 7519). Others are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Claims {
    /// When it expires, in seconds since 1970.
    pub exp: u64,
    /// When it becomes valid, in seconds since 1970.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nbf: Option<u64>,
    /// The clusters for which it is valid; none: all that have its key.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "one_or_many")]
    pub aud: Option<Vec<String>>,
    /// Whose token it is, which scopes idempotency keys. Some issuers write a number here.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sub: Option<serde_json::Value>,
    /// The origins of the pages that may use it; none: all that the host lets in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origins: Option<Vec<String>>,
    /// Its rights.
    #[serde(rename = "dayfly")]
    pub grants: Vec<Grant>,
}

/// Rights on some keys. Unknown members are refused, since a misspelt `prefix` would grant all keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Grant {
    /// What may be done.
    pub may: Vec<Right>,
    /// What the names of the keys begin with.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// The types of the keys; none: all.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub types: Option<Vec<String>>,
}

/// Something that a token may permit. None implies another.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// Read and list keys.
    Read,
    /// Apply the operations of a key's type.
    Write,
    /// Delete whole keys.
    Delete,
    /// Follow keys as an event stream.
    Watch,
    /// Status, members, metrics, wakes and snapshots.
    Admin,
}

impl Right {
    /// All of them.
    pub const ALL: [Self; 5] = [Self::Read, Self::Write, Self::Delete, Self::Watch, Self::Admin];
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl Claims {
    /// Whether it has this right on all keys that begin with `prefix` and have this type; without a type, on those of all types.
    pub fn permit(&self, right: Right, prefix: &str, data_type: Option<&str>) -> bool {
        let has_type = |types: &Vec<String>| types.iter().any(|granted| Some(&**granted) == data_type);
        self.grants.iter().any(|grant| {
            grant.may.contains(&right) && prefix.starts_with(&grant.prefix) && grant.types.as_ref().is_none_or(has_type)
        })
    }
}

/// RFC 7519, section 4.1.3, permits a single audience without a list.
fn one_or_many<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<Vec<String>>, D::Error> {
    #[derive(Deserialize)]
    #[serde(untagged)]
    enum Audience {
        One(String),
        Many(Vec<String>),
    }
    Ok(Some(match Audience::deserialize(from)? {
        Audience::One(one) => vec![one],
        Audience::Many(many) => many,
    }))
}
