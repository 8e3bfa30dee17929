//! Decodes a JSON Web Token and its claims, with errors that name the faulty part.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use crate::{AccessClaims, AccessGrant};

/// Maximum number of characters of untrusted text that an error message repeats.
const EXCERPT_CHARS_MAX: usize = 120;

/// The header fields that Dayfly uses. Others may have any value.
#[derive(Deserialize)]
struct JwtHeader {
    alg: String,
    kid: Option<String>,
    #[serde(flatten)]
    others: Map<String, Value>,
}

/// A decoded token whose signature has not been checked.
pub struct UnverifiedJwt<'a> {
    header: JwtHeader,
    signature: Vec<u8>,
    /// The encoded header and claims, which the signature covers.
    pub(crate) message: &'a [u8],
    /// A JSON object.
    claims: Value,
}

impl<'a> UnverifiedJwt<'a> {
    /// Decodes a token. Fails if it has a `crit` header, because Dayfly implements no extensions
    /// (RFC 7515, section 4.1.11).
    pub fn parse(text: &'a str) -> Result<Self, String> {
        const NOT_JWT: &str = "the token is not a JSON Web Token";
        if text.split('.').count() == 5 {
            return Err("the token is encrypted (JWE): request a signed token for your API's audience".to_owned());
        }
        let (message, signature) = text.rsplit_once('.').ok_or(NOT_JWT)?;
        let (header, payload) = message.split_once('.').ok_or(NOT_JWT)?;
        let [header, payload, signature] =
            [header, payload, signature].map(|it| URL_SAFE_NO_PAD.decode(it).map_err(|_| NOT_JWT));
        let header: JwtHeader = serde_json::from_slice(&header?).map_err(|_| NOT_JWT)?;
        if let Some(extensions) = header.others.get("crit") {
            return Err(format!(
                "its crit header requires unsupported extensions: {}",
                excerpt(&extensions.to_string())
            ));
        }
        let claims = serde_json::from_slice(&payload?).ok().filter(Value::is_object);
        Ok(Self {
            header,
            signature: signature?,
            message: message.as_bytes(),
            claims: claims.ok_or("its claims are not a JSON object")?,
        })
    }

    /// Returns whether the token's algorithm is one that is verified with an identity provider's
    /// keys, rather than with `token-keys`.
    pub fn is_from_provider(&self) -> bool {
        matches!(self.algorithm(), "RS256" | "ES256")
    }

    /// Returns the error message for a token whose algorithm has no configured keys.
    pub fn algorithm_error(&self) -> String {
        match self.algorithm() {
            name @ ("RS256" | "ES256") => format!("it is signed with {name}, which requires the setting token-jwks"),
            name @ ("HS256" | "EdDSA") => format!("it is signed with {name}, which requires the setting token-keys"),
            name => format!("its alg {:?} is not supported: use RS256, ES256, HS256 or EdDSA", excerpt(name)),
        }
    }

    /// Returns the `kid` header.
    pub fn key_id(&self) -> Option<&str> {
        self.header.kid.as_deref()
    }

    pub(crate) fn algorithm(&self) -> &str {
        &self.header.alg
    }

    pub(crate) fn signature(&self) -> &[u8] {
        &self.signature
    }

    /// Returns a claim, or `None` if it is missing or null. A name that starts with `/` is a JSON
    /// Pointer (RFC 6901).
    pub(crate) fn claim<T: DeserializeOwned>(&self, name: &str) -> Result<Option<T>, String> {
        let value = if name.starts_with('/') { self.claims.pointer(name) } else { self.claims.get(name) };
        value.filter(|value| !value.is_null()).map(T::deserialize).transpose().map_err(|error| malformed(name, &error))
    }

    /// Returns the claims that Dayfly uses, taking the grants from the claim `grants_claim`.
    pub(crate) fn access_claims(&self, grants_claim: Option<&str>) -> Result<AccessClaims, String> {
        // Times may have fractions (RFC 7519, section 2). The cast rounds down and saturates.
        let seconds = |name| self.claim::<f64>(name).map(|time| time.map(|time| time as u64));
        Ok(AccessClaims {
            exp: seconds("exp")?.ok_or("the token has no exp claim")?,
            nbf: seconds("nbf")?,
            aud: match self.claims.get("aud") {
                None => None,
                Some(Value::String(one)) => Some(vec![one.clone()]),
                Some(_) => Some(self.claim("aud")?.unwrap_or_default()),
            },
            sub: self.claim("sub")?,
            origins: self.claim("origins")?,
            grants: grants_claim.map_or(Ok(Vec::new()), |name| self.grants(name))?,
        })
    }

    fn grants(&self, name: &str) -> Result<Vec<AccessGrant>, String> {
        let grants = match self.claim(name)? {
            None => Ok(Vec::new()),
            // Some providers allow only strings as custom claims.
            Some(Value::String(json)) => serde_json::from_str(&json),
            Some(list) => serde_json::from_value(list),
        };
        grants.map_err(|error| malformed(name, &error))
    }
}

fn malformed(name: &str, error: &serde_json::Error) -> String {
    format!("its {name} claim is malformed: {}", excerpt(&error.to_string()))
}

/// Truncates untrusted text for an error message.
pub(crate) fn excerpt(text: &str) -> &str {
    text.char_indices().nth(EXCERPT_CHARS_MAX).map_or(text, |(end, _)| &text[..end])
}
