//! Authorization: checks that a request's access token permits the requested action. The check
//! needs no replica, so a host runs it before it wakes or starts one.

use std::rc::Rc;

use dayfly_crypto::{AccessClaims, Right, TokenKeys, fingerprint};

use super::{ApiResponse, CallKind, WriteResponseKind, header, parse, scope};
use crate::effect::Effects;
use crate::error::{RequestError, quoted};
use crate::http::{Request, Response};
use crate::structures::recent::Recent;
use crate::time::Timestamp;
use crate::types::operation::Operation;
use crate::values::cell::DataType;

/// Capacity of the cache of verified tokens, as total token length in bytes (about 1,000 tokens).
const CACHED_BYTES: u64 = 256 << 10;
/// Maximum remaining lifetime of a ticket (an access token passed in the URL), in seconds. It is
/// short because proxies log URLs: ten minutes, plus one for clock skew.
const TICKET_MAX_S: u64 = 660;

/// Verifies access tokens and authorizes requests for one cluster.
pub struct AuthGate {
    cluster: String,
    keys: TokenKeys,
    verified: Recent<[u8; 32], Rc<AccessClaims>>,
}

/// The result of a successful authorization.
#[derive(Debug, PartialEq, Eq)]
pub struct Authorized {
    /// The query string to forward, without any access token. For a request with an idempotency
    /// key, a hash of the token's subject is appended as that key's namespace.
    pub query: String,
    /// Expiry time of the access token, or `None` if the request needs no token.
    pub until: Option<Timestamp>,
}

impl AuthGate {
    /// Creates a gate that accepts tokens signed by one of `keys`.
    pub fn new(cluster: String, keys: TokenKeys) -> Self {
        Self { cluster, keys, verified: Recent::with_weight(CACHED_BYTES) }
    }

    /// Authorizes a request, or returns the error response to send to the client.
    pub fn check(&mut self, mut request: Request, now: Timestamp) -> Result<Authorized, Box<Response>> {
        match self.authorize(&mut request, now) {
            Ok(until) => Ok(Authorized { query: request.query, until }),
            Err(error) => {
                let ApiResponse { status, headers, body, .. } = ApiResponse::error(&error);
                let body = if request.is_head() { Vec::new() } else { body };
                Err(Box::new(Response { status, headers, body, after: None, effects: Effects::default() }))
            }
        }
    }

    fn authorize(&mut self, request: &mut Request, now: Timestamp) -> Result<Option<Timestamp>, RequestError> {
        let ticket = take_ticket(&mut request.query);
        // Browsers send CORS preflights without a token, and `OPTIONS` has no effect on any path.
        if request.method == "OPTIONS" {
            return Ok(None);
        }
        let token = ticket.as_deref().or_else(|| header::bearer(&request.headers)).ok_or(RequestError::NoToken)?;
        let claims = self.verify(token).map_err(RequestError::BadToken)?;
        self.check_validity(&claims, ticket.is_some(), now.0 / 1_000)?;
        if let (Some(origins), Some(origin)) = (&claims.origins, header::origin(&request.headers))
            && !origins.iter().any(|named| named.eq_ignore_ascii_case(origin))
        {
            return Err(RequestError::Forbidden(format!(
                "the token does not allow requests from the origin {}",
                quoted(origin)
            )));
        }
        // Skip the check for a token with all rights, to avoid parsing a large batch twice.
        if !Right::ALL.into_iter().all(|right| claims.permit(right, "", None)) {
            check_rights(&claims, request)?;
        }
        scope::attach(request, &claims);
        Ok(Some(Timestamp(claims.exp.saturating_mul(1_000))))
    }

    fn verify(&mut self, token: &str) -> Result<Rc<AccessClaims>, String> {
        let fingerprint = fingerprint(token);
        let claims = match self.verified.remove(&fingerprint) {
            Some((_, claims)) => claims,
            None => Rc::new(self.keys.verify(token)?),
        };
        self.verified.insert(fingerprint, Rc::clone(&claims), token.len() as u64);
        Ok(claims)
    }

    fn check_validity(&self, claims: &AccessClaims, is_ticket: bool, now_s: u64) -> Result<(), RequestError> {
        let reason = if claims.exp <= now_s {
            format!("the token expired {} s ago", now_s - claims.exp)
        } else if let Some(from) = claims.nbf.filter(|from| *from > now_s) {
            format!("the token is not valid for another {} s", from - now_s)
        } else if claims.aud.as_ref().is_some_and(|clusters| !clusters.contains(&self.cluster)) {
            format!("the token's aud claim does not include the cluster {}", self.cluster)
        } else if is_ticket
            && (claims.exp > now_s + TICKET_MAX_S || claims.grants.iter().any(|grant| grant.may != [Right::Watch]))
        {
            "a ticket must expire within ten minutes and grant only the watch right".to_owned()
        } else {
            return Ok(());
        };
        Err(RequestError::BadToken(reason))
    }
}

fn take_ticket(query: &mut String) -> Option<String> {
    let ticket = query.split('&').find_map(|part| part.strip_prefix("ticket="))?.to_owned();
    *query = query.split('&').filter(|part| !part.starts_with("ticket=")).collect::<Vec<_>>().join("&");
    Some(ticket)
}

fn check_rights(claims: &AccessClaims, request: &Request) -> Result<(), RequestError> {
    let missing_right =
        |right: Right, what: String| RequestError::Forbidden(format!("the token lacks the right {right}{what}"));
    let on_key = |right, name: &str, data_type: DataType, hint: &str| {
        let error = || missing_right(right, format!(" for the {} {}{hint}", data_type.name(), quoted(name)));
        claims.permit(right, name, Some(data_type.name())).then_some(()).ok_or_else(error)
    };
    let is_stream = request.method == "GET" && header::accepts_events(&request.headers);
    let reading = if is_stream { Right::Watch } else { Right::Read };
    let on_prefix = |prefix: &str, data_type: Option<DataType>| {
        let error = || {
            missing_right(
                reading,
                format!(
                    " for all keys that begin with {}: request only a prefix and type that the token grants",
                    quoted(prefix)
                ),
            )
        };
        claims.permit(reading, prefix, data_type.map(DataType::name)).then_some(()).ok_or_else(error)
    };
    let as_admin = || {
        let is_admin = claims.grants.iter().any(|grant| grant.may.contains(&Right::Admin));
        is_admin.then_some(()).ok_or_else(|| missing_right(Right::Admin, format!(" for {}", quoted(&request.path))))
    };
    match parse(request).map(|call| call.kind) {
        Ok(CallKind::View { name, .. }) => claims
            .permit(reading, &name, Some("view"))
            .then_some(())
            .ok_or_else(|| missing_right(reading, format!(" for the view {}", quoted(&name)))),
        Ok(CallKind::Write { operations, .. }) if matches!(operations[..], [(.., Operation::Record(..))]) => as_admin(),
        Ok(CallKind::Read { name, data_type, .. }) => on_key(reading, &name, data_type, ""),
        Ok(CallKind::ReadMany(keys)) => {
            keys.iter().try_for_each(|(name, data_type)| on_key(reading, name, *data_type, ""))
        }
        Ok(CallKind::Values(page)) => on_prefix(&page.keys.prefix, page.data_type),
        Ok(CallKind::Keys(page)) => on_prefix(&page.prefix, None),
        Ok(CallKind::Usage(query)) => on_prefix(&query.prefix, None),
        Ok(CallKind::Write { operations, response }) => {
            operations.iter().try_for_each(|(name, data_type, operation)| {
                on_key(
                    if *operation == Operation::Delete { Right::Delete } else { Right::Write },
                    name,
                    *data_type,
                    "",
                )?;
                if sets_ivar(*data_type, operation) {
                    on_key(Right::Read, name, *data_type, ": an already_set error would reveal the value of the ivar")?;
                }
                if matches!(response, WriteResponseKind::Value | WriteResponseKind::Batch { changes: true }) {
                    on_key(
                        Right::Read,
                        name,
                        *data_type,
                        ", whose value the response would reveal: send prefer: return=minimal",
                    )?;
                }
                Ok(())
            })
        }
        Ok(CallKind::OpenApi) => Ok(()),
        // An unknown path may be one of the host's own routes, so it requires the admin right.
        Ok(
            CallKind::Members(_)
            | CallKind::Status
            | CallKind::Snapshot
            | CallKind::Trigger(_)
            | CallKind::Definitions(..),
        )
        | Err(RequestError::NoSuchPath) => as_admin(),
        Err(error) => Err(error),
    }
}

fn sets_ivar(data_type: DataType, operation: &Operation) -> bool {
    match operation.parts().0 {
        Operation::Update(fields) => fields.iter().any(|(_, data_type, inner)| sets_ivar(*data_type, inner)),
        operation => data_type == DataType::IVar && *operation != Operation::Delete,
    }
}
