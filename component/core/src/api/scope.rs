//! Passes the scope of a request from the authorization gate to the replica: the namespace of its
//! idempotency key (a hash of the access token's subject), and its grants.
//!
//! Only the gate sees the access token. Hosts forward the query string that it returns, so the
//! scope is appended as the last parameter. The gate first removes any scope that the client sent.
//!
//! A read has no idempotency key. It gets a fixed scope if its access token is limited to some
//! types, so that a 404 response does not mention keys of the other types.

use std::collections::BTreeMap;

use dayfly_crypto::{AccessClaims, AccessGrant, Right, fingerprint};

use super::group::GroupKind;
use super::routes::GRANTS_PATH;
use super::{ApiResponse, CallKind, header, hex, parse};
use crate::http::Request;

const PARAMETER: &str = "dayfly-scope=";
/// Length of the truncated subject hash. 128 bits make it infeasible to find another subject with
/// the same hash.
const HASH_BYTES: usize = 16;
/// Separates the hash from the grants, which are hex-encoded JSON.
const SEPARATOR: char = '.';

/// What the replica must know about a request's access token.
#[derive(Debug, Default)]
pub struct Scope {
    /// See [`super::ApiCall::scope`].
    pub namespace: Option<String>,
    /// See [`super::ApiCall::grants`].
    pub grants: Vec<AccessGrant>,
}

impl Scope {
    fn decode(text: &str) -> Option<Self> {
        let (hash, grants) = match text.split_once(SEPARATOR) {
            Some((hash, grants)) => (hash, serde_json::from_slice(&hex::decode(grants)?).ok()?),
            None => (text, Vec::new()),
        };
        let namespace = (hash.len() == 2 * HASH_BYTES).then(|| hash.to_owned());
        (namespace.is_some() || hash.is_empty() && !grants.is_empty()).then_some(Self { namespace, grants })
    }
}

impl ApiResponse {
    /// Builds the response to `GET /v1/grants`. A request that needs no token has all rights.
    pub fn grants(mut grants: Vec<AccessGrant>) -> Self {
        if grants.is_empty() {
            grants.push(AccessGrant { may: Right::ALL.into(), ..AccessGrant::default() });
        }
        Self::serialize(200, &BTreeMap::from([("grants", grants)]))
    }
}

/// Removes any client-supplied scope and, if the request needs one, appends the scope of its access
/// token.
pub fn attach(request: &mut Request, claims: &AccessClaims) {
    while let (query, Some(_)) = split(&request.query) {
        request.query.truncate(query.len());
    }
    let may_have_key = || {
        GroupKind::of(request).is_some_and(GroupKind::has_writes)
            || matches!(header::idempotency_key(request), Ok(Some(_)))
    };
    let subject = claims.sub.as_ref().filter(|_| may_have_key());
    let mut scope = match subject {
        Some(subject) => hex::encode(&fingerprint(&subject.to_string())[..HASH_BYTES]),
        None if must_hide_other_types(request, claims) => hex::encode(&[0; HASH_BYTES]),
        None => String::new(),
    };
    let grants = needed_grants(request, claims);
    if !grants.is_empty() {
        scope.push(SEPARATOR);
        scope += &hex::encode(&serde_json::to_vec(&grants).expect("grants are plain data"));
    }
    if scope.is_empty() {
        return;
    }
    let separator = if request.query.is_empty() { "" } else { "&" };
    request.query = format!("{}{separator}{PARAMETER}{scope}", request.query);
}

/// Returns the value of [`super::ApiCall::grants`].
fn needed_grants(request: &Request, claims: &AccessClaims) -> Vec<AccessGrant> {
    let with_quota = |grant: &AccessGrant| AccessGrant { quota: claims.quota_of(grant), ..grant.clone() };
    if request.path == GRANTS_PATH {
        claims.grants.iter().map(with_quota).collect()
    } else if request.method == "POST" && claims.grants.iter().any(|grant| claims.quota_of(grant).is_some()) {
        claims.grants_of(Right::Write).map(with_quota).collect()
    } else {
        Vec::new()
    }
}

/// Returns whether the request reads a name that the token may not read with every type. Event
/// streams are exempt, because they never mention other types.
fn must_hide_other_types(request: &Request, claims: &AccessClaims) -> bool {
    if claims.grants.iter().all(|grant| grant.types.is_none()) {
        return false;
    }
    if !matches!(&*request.method, "GET" | "HEAD") {
        return GroupKind::of(request).is_some_and(GroupKind::has_reads);
    }
    let Ok(CallKind::Read { name, options, .. }) = parse(request).map(|call| call.kind) else { return false };
    !options.or_empty && !claims.permit(Right::Read, &name, None)
}

/// Splits a query string into the client's parameters and the trailing scope, if any.
pub fn split(query: &str) -> (&str, Option<Scope>) {
    let (rest, last) = query.rsplit_once('&').unwrap_or(("", query));
    match last.strip_prefix(PARAMETER).and_then(Scope::decode) {
        Some(scope) => (rest, Some(scope)),
        None => (query, None),
    }
}
