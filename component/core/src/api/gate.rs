//! Authorization: checks that a request's access token permits the requested action. The check
//! needs no replica, so a host runs it before it wakes or starts one.

use std::rc::Rc;

use dayfly_crypto::{
    AccessClaims, GRANTS_CLAIM, IdentityProvider, JsonWebKeySet, ProviderTokenError, Right, TokenKeys, UnverifiedJwt,
    fingerprint,
};

use super::group::{Group, GroupKind};
use super::watch::{self, WatchList};
use super::{ApiResponse, CallKind, ExportLine, ValuesPage, header, parse, scope};
use crate::effect::Effects;
use crate::error::{RequestError, quoted};
use crate::http::{Request, Response};
use crate::structures::recent::Recent;
use crate::time::Timestamp;
use crate::types::collection::is_collection;
use crate::types::export::ExportPiece;
use crate::types::operation::Operation;
use crate::values::cell::DataType;

/// Capacity of the cache of verified tokens, as total token length in bytes (about 1,000 tokens).
const CACHED_BYTES: u64 = 256 << 10;
/// Maximum remaining lifetime of a ticket, in seconds. It is short because proxies log URLs: ten
/// minutes, plus one for clock skew.
const TICKET_MAX_S: u64 = 660;

/// Verifies access tokens and authorizes requests for one cluster.
pub struct AuthGate {
    cluster: String,
    keys: Option<TokenKeys>,
    provider: Option<IdentityProvider>,
    /// Cleared whenever the provider's keys change, so that a removed key stops working.
    verified: Recent<[u8; 32], VerifiedToken>,
    provider_verified: Option<bool>,
}

#[derive(Clone)]
struct VerifiedToken {
    claims: Rc<AccessClaims>,
    is_from_provider: bool,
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
        Self { keys: Some(keys), ..Self::without_keys(cluster) }
    }

    /// Creates a gate that rejects every token until it is given an identity provider.
    pub fn without_keys(cluster: String) -> Self {
        let verified = Recent::with_weight(CACHED_BYTES);
        Self { cluster, keys: None, provider: None, verified, provider_verified: None }
    }

    /// Accepts the tokens of `provider` as well.
    pub fn set_provider(&mut self, provider: IdentityProvider) {
        self.provider = Some(provider);
        self.verified.clear();
    }

    /// Returns whether an identity provider is set.
    pub fn has_provider(&self) -> bool {
        self.provider.is_some()
    }

    /// Replaces the identity provider's keys. On error, the previous keys stay in use.
    pub fn set_jwks(&mut self, json: &str) -> Result<(), String> {
        let provider = self.provider.as_mut().ok_or("no identity provider is set")?;
        if provider.set_keys(JsonWebKeySet::parse(json)?) {
            self.verified.clear();
        }
        Ok(())
    }

    /// Returns whether the provider's keys verified the token of the latest [`Self::check`], or
    /// `None` if its result did not depend on those keys.
    pub fn provider_verified(&self) -> Option<bool> {
        self.provider_verified
    }

    /// Authorizes a request, or returns the error response to send to the client.
    pub fn check(&mut self, mut request: Request, now: Timestamp) -> Result<Authorized, Box<Response>> {
        self.provider_verified = None;
        match self.authorize(&mut request, now) {
            Ok(until) => Ok(Authorized { query: request.query, until }),
            Err(ApiResponse { status, headers, body, .. }) => {
                let body = if request.is_head() { Vec::new() } else { body };
                Err(Box::new(Response { status, headers, body, after: None, effects: Effects::default() }))
            }
        }
    }

    fn authorize(&mut self, request: &mut Request, now: Timestamp) -> Result<Option<Timestamp>, ApiResponse> {
        let ticket = take_ticket(&mut request.query);
        // Browsers send CORS preflights without a token, and `OPTIONS` has no effect on any path.
        if request.method == "OPTIONS" {
            return Ok(None);
        }
        let token = ticket.as_deref().or_else(|| header::bearer(&request.headers)).ok_or(RequestError::NoToken)?;
        let VerifiedToken { claims, is_from_provider } = self.verify(token).map_err(RequestError::BadToken)?;
        self.check_validity(&claims, ticket.is_some(), now.0 / 1_000)?;
        if let (Some(origins), Some(origin)) = (&claims.origins, header::origin(&request.headers))
            && !origins.iter().any(|named| named.eq_ignore_ascii_case(origin))
        {
            return Err(RequestError::Forbidden(format!(
                "the token does not allow requests from the origin {}",
                quoted(origin)
            ))
            .into());
        }
        // Skip the check for a token with all rights, to avoid parsing a large batch twice.
        if !Right::ALL.into_iter().all(|right| claims.permit_prefix(right, "", None)) {
            let check = |request: &Request| {
                check_rights(&claims, request).map_err(|error| match error {
                    RequestError::Forbidden(reason) if claims.grants.is_empty() => {
                        let provider = self.provider.as_ref().filter(|_| is_from_provider);
                        let name = provider.and_then(IdentityProvider::grants_claim).unwrap_or(GRANTS_CLAIM);
                        RequestError::Forbidden(format!("{reason}; its {name} claim is missing or empty"))
                    }
                    error => error,
                })
            };
            if request.method == "POST" && request.path == watch::PATH {
                WatchList::parse(request)?.authorize(check)?;
            } else if GroupKind::of(request).is_some() {
                Group::parse(request)?.authorize(check)?;
            } else {
                check(request)?;
            }
        }
        scope::attach(request, &claims);
        Ok(Some(Timestamp(claims.exp.saturating_mul(1_000))))
    }

    fn verify(&mut self, token: &str) -> Result<VerifiedToken, String> {
        let fingerprint = fingerprint(token);
        let verified = match self.verified.remove(&fingerprint) {
            Some((_, verified)) => verified,
            None => self.verify_uncached(&UnverifiedJwt::parse(token)?)?,
        };
        self.verified.insert(fingerprint, verified.clone(), token.len() as u64);
        self.provider_verified = verified.is_from_provider.then_some(true);
        Ok(verified)
    }

    fn verify_uncached(&mut self, token: &UnverifiedJwt<'_>) -> Result<VerifiedToken, String> {
        let is_from_provider = token.is_from_provider();
        let claims = match (&self.provider, &self.keys) {
            (Some(provider), _) if is_from_provider => provider.verify(token).map_err(|error| match error {
                ProviderTokenError::Claims(reason) => reason,
                ProviderTokenError::Signature(reason) => {
                    self.provider_verified = Some(false);
                    reason
                }
            })?,
            (_, Some(keys)) => keys.verify_decoded(token)?,
            (_, None) => return Err(token.algorithm_error()),
        };
        Ok(VerifiedToken { claims: Rc::new(claims), is_from_provider })
    }

    fn check_validity(&self, claims: &AccessClaims, is_ticket: bool, now_s: u64) -> Result<(), RequestError> {
        claims.check_times(now_s).map_err(RequestError::BadToken)?;
        let reason = if claims.aud.as_ref().is_some_and(|clusters| !clusters.contains(&self.cluster)) {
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
    let kind = parse(request).map(|call| call.kind);
    // An export shows more than a watch does, such as removed elements.
    let reading = if is_stream && !matches!(kind, Ok(CallKind::Export(_))) { Right::Watch } else { Right::Read };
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
        claims.permit_prefix(reading, prefix, data_type.map(DataType::name)).then_some(()).ok_or_else(error)
    };
    let as_admin = || {
        let is_admin = claims.grants.iter().any(|grant| grant.may.contains(&Right::Admin));
        is_admin.then_some(()).ok_or_else(|| missing_right(Right::Admin, format!(" for {}", quoted(&request.path))))
    };
    match kind {
        Ok(CallKind::View { name, .. }) => claims
            .permit(reading, &name, Some("view"))
            .then_some(())
            .ok_or_else(|| missing_right(reading, format!(" for the view {}", quoted(&name)))),
        Ok(CallKind::Write { operations, .. }) if matches!(operations[..], [(.., Operation::Record(..))]) => as_admin(),
        Ok(CallKind::Read { name, data_type, .. }) => on_key(reading, &name, data_type, ""),
        Ok(CallKind::ReadMany(keys)) => {
            keys.iter().try_for_each(|(name, data_type)| on_key(reading, name, *data_type, ""))
        }
        Ok(CallKind::Keys(page) | CallKind::Values(ValuesPage { keys: page, .. })) => {
            on_prefix(&page.prefix, page.data_type)
        }
        Ok(CallKind::Export(query)) => {
            on_prefix(&query.prefix, None)?;
            let hint = " for views and triggers; to export only keys, set definitions=false";
            if query.definitions { as_admin().map_err(|_| missing_right(Right::Admin, hint.into())) } else { Ok(()) }
        }
        Ok(CallKind::Import(batch)) => {
            let check = |line: &ExportLine| match line {
                ExportLine::Header | ExportLine::End => Ok(()),
                ExportLine::View { .. } | ExportLine::Trigger { .. } => as_admin(),
                ExportLine::Piece(ExportPiece { cell, .. }) => {
                    on_key(Right::Write, &cell.name, cell.key_type, "")?;
                    on_key(Right::Delete, &cell.name, cell.key_type, ", whose value an import replaces")?;
                    // A counter beyond 64 bits creates writer ids, which every replica must keep.
                    let error = |_| missing_right(Right::Admin, " to import a counter beyond 64 bits".into());
                    if line.total_count() > 1 { as_admin().map_err(error) } else { Ok(()) }
                }
            };
            batch.lines.iter().try_for_each(|line| check(&line.content).map_err(|error| line.error(error)))
        }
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
                if expires_unseen_data(*data_type, operation)
                    && !claims.permit(Right::Read, name, Some(data_type.name()))
                {
                    on_key(Right::Delete, name, *data_type, ": expire would remove data that the token cannot read")?;
                }
                if response.reveals_values() {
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
        Ok(CallKind::Watch(_) | CallKind::Group(_)) => {
            Err(RequestError::Forbidden("each watch or call needs its own check".into()))
        }
        // The replica takes a request without grants for one that needs no token.
        Ok(CallKind::Grants) if claims.grants.is_empty() => {
            Err(RequestError::Forbidden("the token has no rights".into()))
        }
        Ok(CallKind::Grants | CallKind::OpenApi) => Ok(()),
        // An unknown path may be one of the host's own routes, so it requires the admin right.
        Ok(
            CallKind::Members(_)
            | CallKind::Status
            | CallKind::Snapshot
            | CallKind::Trigger(_)
            | CallKind::Definitions(..),
        )
        | Err(RequestError::NoSuchPath | RequestError::SaveUnsupported) => as_admin(),
        Err(error) => Err(error),
    }
}

/// Returns whether `operation` sets the TTL of data that no other write can remove without the
/// right to read: an ivar, or items that the client would have to name.
fn expires_unseen_data(data_type: DataType, operation: &Operation) -> bool {
    match data_type {
        // Unlike the fields of a map, the halves of a pair cannot be removed by name.
        DataType::Pair | DataType::IVar => operation.has_expire(),
        _ => is_collection(data_type) && *operation.parts().0 == Operation::Expire(None),
    }
}

fn sets_ivar(data_type: DataType, operation: &Operation) -> bool {
    match operation.parts().0 {
        Operation::Update(fields) => fields.iter().any(|(_, data_type, inner)| sets_ivar(*data_type, inner)),
        operation => data_type == DataType::IVar && !matches!(operation, Operation::Delete | Operation::Expire(_)),
    }
}
