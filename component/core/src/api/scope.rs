//! Passes the scope of an idempotency key (a hash of the access token's subject) from the
//! authorization gate to the replica.
//!
//! Only the gate sees the access token. Hosts forward the query string that it returns, so the
//! scope is appended as the last parameter. The gate first removes any scope that the client sent.

use dayfly_crypto::{AccessClaims, fingerprint};

use super::{header, hex};
use crate::http::Request;

const PARAMETER: &str = "dayfly-scope=";
/// Length of the truncated subject hash. 128 bits make it infeasible to find another subject with
/// the same hash.
const HASH_BYTES: usize = 16;

/// Removes any client-supplied scope and, if the request has an idempotency key, appends the scope
/// of the token's subject.
pub fn attach(request: &mut Request, claims: &AccessClaims) {
    while let (query, Some(_)) = split(&request.query) {
        request.query.truncate(query.len());
    }
    if let Some(subject) = claims.sub.as_ref().filter(|_| matches!(header::idempotency_key(request), Ok(Some(_)))) {
        let separator = if request.query.is_empty() { "" } else { "&" };
        let scope = hex::encode(&fingerprint(&subject.to_string())[..HASH_BYTES]);
        request.query = format!("{}{separator}{PARAMETER}{scope}", request.query);
    }
}

/// Splits a query string into the client's parameters and the trailing scope, if any.
pub fn split(query: &str) -> (&str, Option<&str>) {
    let (rest, last) = query.rsplit_once('&').unwrap_or(("", query));
    match last.strip_prefix(PARAMETER).filter(|scope| scope.len() == 2 * HASH_BYTES) {
        Some(scope) => (rest, Some(scope)),
        None => (query, None),
    }
}
