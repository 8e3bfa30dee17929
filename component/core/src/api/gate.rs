//! Authorization: checks that a request's access token permits the requested action. The check
//! needs no replica, so a host runs it before it wakes or starts one.

use std::rc::Rc;

use dayfly_crypto::{Claims, Right, TokenKeys, fingerprint};

use super::{Answer, Kind, WriteAnswer, header, parse, scope};
use crate::effect::Effects;
use crate::http::{Request, Response};
use crate::refusal::{Refusal, quoted};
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
pub struct Gate {
    cluster: String,
    keys: TokenKeys,
    verified: Recent<[u8; 32], Rc<Claims>>,
}

/// The result of a successful authorization.
#[derive(Debug, PartialEq, Eq)]
pub struct Pass {
    /// The query string to forward, with the ticket removed and the idempotency scope appended.
    pub query: String,
    /// Expiry time of the access token, or `None` if the request needs no token.
    pub until: Option<Timestamp>,
}

impl Gate {
    /// Creates a gate that accepts tokens signed by one of `keys`.
    pub fn new(cluster: String, keys: TokenKeys) -> Self {
        Self { cluster, keys, verified: Recent::keeping(CACHED_BYTES) }
    }

    /// Authorizes a request, or returns the error response to send to the client.
    pub fn check(&mut self, mut request: Request, now: Timestamp) -> Result<Pass, Box<Response>> {
        match self.admit(&mut request, now) {
            Ok(until) => Ok(Pass { query: request.query, until }),
            Err(refusal) => {
                let Answer { status, headers, body, .. } = Answer::refusal(&refusal);
                let body = if request.is_head() { Vec::new() } else { body };
                Err(Box::new(Response { status, headers, body, after: None, effects: Effects::default() }))
            }
        }
    }

    fn admit(&mut self, request: &mut Request, now: Timestamp) -> Result<Option<Timestamp>, Refusal> {
        let ticket = take_ticket(&mut request.query);
        // Browsers send CORS preflights without a token, and `OPTIONS` has no effect on any path.
        if request.method == "OPTIONS" {
            return Ok(None);
        }
        let token = ticket.as_deref().or_else(|| header::bearer(&request.headers)).ok_or(Refusal::NoToken)?;
        let claims = self.verify(token).map_err(Refusal::BadToken)?;
        self.check_validity(&claims, ticket.is_some(), now.0 / 1_000)?;
        if let (Some(origins), Some(origin)) = (&claims.origins, header::origin(&request.headers))
            && !origins.iter().any(|named| named.eq_ignore_ascii_case(origin))
        {
            return Err(Refusal::Forbidden(format!(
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

    fn verify(&mut self, token: &str) -> Result<Rc<Claims>, String> {
        let fingerprint = fingerprint(token);
        let claims = match self.verified.remove(&fingerprint) {
            Some((_, claims)) => claims,
            None => Rc::new(self.keys.verify(token)?),
        };
        self.verified.insert(fingerprint, Rc::clone(&claims), token.len() as u64);
        Ok(claims)
    }

    fn check_validity(&self, claims: &Claims, is_ticket: bool, now_s: u64) -> Result<(), Refusal> {
        let fault = if claims.exp <= now_s {
            format!("it expired {} s ago", now_s - claims.exp)
        } else if let Some(from) = claims.nbf.filter(|from| *from > now_s) {
            format!("it is not valid for another {} s", from - now_s)
        } else if claims.aud.as_ref().is_some_and(|clusters| !clusters.contains(&self.cluster)) {
            format!("its aud claim does not include the cluster {}", self.cluster)
        } else if is_ticket
            && (claims.exp > now_s + TICKET_MAX_S || claims.grants.iter().any(|grant| grant.may != [Right::Watch]))
        {
            "a ticket must expire within ten minutes and grant only the watch right".to_owned()
        } else {
            return Ok(());
        };
        Err(Refusal::BadToken(fault))
    }
}

fn take_ticket(query: &mut String) -> Option<String> {
    let ticket = query.split('&').find_map(|part| part.strip_prefix("ticket="))?.to_owned();
    *query = query.split('&').filter(|part| !part.starts_with("ticket=")).collect::<Vec<_>>().join("&");
    Some(ticket)
}

fn check_rights(claims: &Claims, request: &Request) -> Result<(), Refusal> {
    let lacks = |right: Right, what: String| Refusal::Forbidden(format!("the token lacks the right {right}{what}"));
    let on_key = |right, name: &str, data_type: DataType, hint: &str| {
        let refusal = || lacks(right, format!(" for the {} {}{hint}", data_type.name(), quoted(name)));
        claims.permit(right, name, Some(data_type.name())).then_some(()).ok_or_else(refusal)
    };
    let is_stream = request.method == "GET" && header::accepts_events(&request.headers);
    let reading = if is_stream { Right::Watch } else { Right::Read };
    let on_prefix = |prefix: &str, data_type: Option<DataType>| {
        let refusal = || {
            lacks(
                reading,
                format!(
                    " for all keys that begin with {}: request only a prefix and type that the token grants",
                    quoted(prefix)
                ),
            )
        };
        claims.permit(reading, prefix, data_type.map(DataType::name)).then_some(()).ok_or_else(refusal)
    };
    let as_admin = || {
        let is_admin = claims.grants.iter().any(|grant| grant.may.contains(&Right::Admin));
        is_admin.then_some(()).ok_or_else(|| lacks(Right::Admin, format!(" for {}", quoted(&request.path))))
    };
    match parse(request).map(|call| call.kind) {
        Ok(Kind::View { name, .. }) => claims
            .permit(reading, &name, Some("view"))
            .then_some(())
            .ok_or_else(|| lacks(reading, format!(" for the view {}", quoted(&name)))),
        Ok(Kind::Write { operations, .. }) if matches!(operations[..], [(.., Operation::Record(..))]) => as_admin(),
        Ok(Kind::Read { name, data_type, .. }) => on_key(reading, &name, data_type, ""),
        Ok(Kind::ReadEach(keys)) => keys.iter().try_for_each(|(name, data_type)| on_key(reading, name, *data_type, "")),
        Ok(Kind::Values(page)) => on_prefix(&page.keys.prefix, page.data_type),
        Ok(Kind::Keys(page)) => on_prefix(&page.prefix, None),
        Ok(Kind::Usage(query)) => on_prefix(&query.prefix, None),
        Ok(Kind::Write { operations, answer }) => operations.iter().try_for_each(|(name, data_type, operation)| {
            on_key(if *operation == Operation::Delete { Right::Delete } else { Right::Write }, name, *data_type, "")?;
            if sets_ivar(*data_type, operation) {
                on_key(Right::Read, name, *data_type, ": an already_set error would reveal the value of the ivar")?;
            }
            if matches!(answer, WriteAnswer::Value | WriteAnswer::Batch { changes: true }) {
                on_key(
                    Right::Read,
                    name,
                    *data_type,
                    ", whose value the response would reveal: send prefer: return=minimal",
                )?;
            }
            Ok(())
        }),
        Ok(Kind::OpenApi) => Ok(()),
        // An unknown path may be one of the host's own routes, so it requires the admin right.
        Ok(Kind::Members(_) | Kind::Status | Kind::Snapshot | Kind::Trigger(_) | Kind::Definitions(..))
        | Err(Refusal::NoSuchPath) => as_admin(),
        Err(refusal) => Err(refusal),
    }
}

fn sets_ivar(data_type: DataType, operation: &Operation) -> bool {
    match operation.parts().0 {
        Operation::Update(fields) => fields.iter().any(|(_, data_type, inner)| sets_ivar(*data_type, inner)),
        operation => data_type == DataType::IVar && *operation != Operation::Delete,
    }
}
