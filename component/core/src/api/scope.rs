//! The scope of an idempotency key, on its way from the gate to the replica.
//!
//! Only the gate sees the access token. Hosts pass on the query that it returns, so the scope
//! travels as a last parameter, which the gate also removes from what a client has sent.

use dayfly_crypto::{Claims, fingerprint};

use super::{header, hex};
use crate::http::Request;

const PARAMETER: &str = "dayfly-scope=";
/// The bytes of the subject's hash that are kept. Nobody can find a second subject with the same.
const HASH_BYTES: usize = 16;

/// Sets the scope of a request that has an idempotency key to the subject of its token.
pub fn attach(request: &mut Request, claims: &Claims) {
    while let (query, Some(_)) = split(&request.query) {
        request.query.truncate(query.len());
    }
    if let Some(subject) = claims.sub.as_ref().filter(|_| matches!(header::once(request), Ok(Some(_)))) {
        let separator = if request.query.is_empty() { "" } else { "&" };
        let scope = hex::encode(&fingerprint(&subject.to_string())[..HASH_BYTES]);
        request.query = format!("{}{separator}{PARAMETER}{scope}", request.query);
    }
}

/// Splits a query into that of the client and the scope.
pub fn split(query: &str) -> (&str, Option<&str>) {
    let (rest, last) = query.rsplit_once('&').unwrap_or(("", query));
    match last.strip_prefix(PARAMETER).filter(|scope| scope.len() == 2 * HASH_BYTES) {
        Some(scope) => (rest, Some(scope)),
        None => (query, None),
    }
}
