//! The claims of an access token, and the permissions that they grant.

use std::fmt;

use serde::{Deserialize, Serialize};

/// The claim that contains the grants of a token signed with one of the `token-keys`.
pub const GRANTS_CLAIM: &str = "dayfly";
/// The quota of a user's grant that names none, in bytes.
const DEFAULT_QUOTA_BYTES: u64 = 1 << 20;
/// How far the issuer's clock may be ahead when `nbf` is checked, in seconds. `exp` has no leeway.
const NBF_LEEWAY_S: u64 = 60;

/// The claims of a JSON Web Token (RFC 7519) that Dayfly uses. Other claims are ignored.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct AccessClaims {
    /// Expiry time, in Unix seconds.
    pub exp: u64,
    /// Time before which the token is not valid, in Unix seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nbf: Option<u64>,
    /// Names of the clusters that accept the token. If `None`, any cluster with the signing key
    /// does.
    #[serde(skip_serializing_if = "Option::is_none", deserialize_with = "one_or_many")]
    pub aud: Option<Vec<String>>,
    /// The token's subject, which scopes idempotency keys. It is any JSON value, because some
    /// issuers use a number.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sub: Option<serde_json::Value>,
    /// Web origins that may use the token. If `None`, any origin that the host allows may.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub origins: Option<Vec<String>>,
    /// The permissions that the token grants.
    #[serde(rename = "dayfly")]
    pub grants: Vec<AccessGrant>,
}

/// A set of rights on the keys that match a prefix and type. Unknown members are rejected, since
/// ignoring a misspelled `prefix` would grant access to all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct AccessGrant {
    /// The rights that are granted.
    pub may: Vec<Right>,
    /// The grant applies only to keys that start with this prefix.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub prefix: String,
    /// The grant applies only to the key or view with exactly this name.
    #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "not_null")]
    pub key: Option<String>,
    /// The data types that the grant applies to, or `None` for all types.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub types: Option<Vec<String>>,
    /// The bytes of memory up to which writes may fill the keys that the grant applies to. See
    /// [`AccessClaims::quota_of`] for the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub quota: Option<u64>,
}

impl AccessGrant {
    /// Returns whether the grant applies to a key. If `data_type` is `None`, it must apply to all
    /// types.
    pub fn covers(&self, name: &str, data_type: Option<&str>) -> bool {
        let has_type = |types: &Vec<String>| types.iter().any(|granted| Some(&**granted) == data_type);
        name.starts_with(&self.prefix)
            && self.key.as_ref().is_none_or(|key| key == name)
            && self.types.as_ref().is_none_or(has_type)
    }

    /// Returns the text with which all names start that the grant applies to.
    pub fn common_prefix(&self) -> &str {
        self.key.as_deref().unwrap_or(&self.prefix)
    }
}

/// A permission that a token can grant. No right implies any other.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Right {
    /// Permits reading and listing keys.
    Read,
    /// Permits applying operations to a key.
    Write,
    /// Permits deleting entire keys.
    Delete,
    /// Permits watching keys as an event stream.
    Watch,
    /// Permits administrative requests, such as status, members, metrics, wake-ups and snapshots.
    Admin,
}

impl Right {
    /// Every right, in declaration order.
    pub const ALL: [Self; 5] = [Self::Read, Self::Write, Self::Delete, Self::Watch, Self::Admin];
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.serialize(f)
    }
}

impl AccessClaims {
    /// Checks `exp` and `nbf` against the current Unix time in seconds.
    pub fn check_times(&self, now_s: u64) -> Result<(), String> {
        if self.exp <= now_s {
            return Err(format!("the token expired {} s ago", now_s - self.exp));
        }
        match self.nbf.unwrap_or(0).saturating_sub(now_s) {
            0..=NBF_LEEWAY_S => Ok(()),
            early_s => Err(format!(
                "the token is not valid for another {early_s} s (nbf), and clocks may differ by only {NBF_LEEWAY_S} s"
            )),
        }
    }

    /// Returns whether the token grants `right` on one key. If `data_type` is `None`, the grant
    /// must cover all types.
    pub fn permit(&self, right: Right, name: &str, data_type: Option<&str>) -> bool {
        self.grants_of(right).any(|grant| grant.covers(name, data_type))
    }

    /// Like [`Self::permit`], for all keys that start with `prefix`.
    pub fn permit_prefix(&self, right: Right, prefix: &str, data_type: Option<&str>) -> bool {
        self.grants_of(right).any(|grant| grant.key.is_none() && grant.covers(prefix, data_type))
    }

    /// Returns the grants that include `right`.
    pub fn grants_of(&self, right: Right) -> impl Iterator<Item = &AccessGrant> {
        self.grants.iter().filter(move |grant| grant.may.contains(&right))
    }

    /// Returns the quota of one of the token's grants, in bytes.
    ///
    /// A server's token has no subject, may write any key, or has the admin right. The grants of
    /// any other token have a quota by default.
    pub fn quota_of(&self, grant: &AccessGrant) -> Option<u64> {
        let is_for_user =
            self.sub.is_some() && !grant.common_prefix().is_empty() && self.grants_of(Right::Admin).next().is_none();
        grant.quota.or(is_for_user.then_some(DEFAULT_QUOTA_BYTES)).filter(|_| grant.may.contains(&Right::Write))
    }
}

/// Rejects a `key` that is null by mistake, which would grant access to all keys.
fn not_null<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Option<String>, D::Error> {
    String::deserialize(from).map(Some)
}

/// Deserializes `aud`, which may be a single string or a list (RFC 7519, section 4.1.3).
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn null_key_is_rejected() {
        assert!(serde_json::from_str::<AccessGrant>(r#"{"may":["read"],"key":null}"#).is_err());
    }

    /// Tokens are decoded by `UnverifiedJwt`, but `Deserialize` is part of the public API.
    #[test]
    fn claims_can_be_deserialized() {
        let expected = AccessClaims { exp: 7, aud: Some(vec!["shop".into()]), ..AccessClaims::default() };
        for json in [r#"{"exp":7,"aud":"shop","iss":"ignored"}"#, &serde_json::to_string(&expected).unwrap()] {
            assert_eq!(serde_json::from_str::<AccessClaims>(json).unwrap(), expected);
        }
    }
}
