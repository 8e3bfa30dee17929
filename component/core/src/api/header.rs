//! Parses request headers. Header names are case-insensitive.

use crate::api::observed;
use crate::api::token::SessionToken;
use crate::error::RequestError;
use crate::http::Request;
use crate::ids::digest::hash;
use crate::ids::observed::ObservedContext;
use crate::types::ceiling::Ceiling;
use crate::types::idempotency::IdempotencyKey;

type Headers = [(String, String)];

/// Returns the trimmed values of all headers called `name`.
fn all<'h>(headers: &'h Headers, name: &'h str) -> impl Iterator<Item = &'h str> {
    headers.iter().filter(move |(other, _)| other.eq_ignore_ascii_case(name)).map(|(_, value)| trimmed(value))
}

/// Returns the first of `names` that is among the headers.
pub fn find_any<'n>(headers: &Headers, names: &[&'n str]) -> Option<&'n str> {
    names.iter().copied().find(|name| all(headers, name).next().is_some())
}

/// Returns the name of a header that is not among `names`.
pub fn find_other<'h>(headers: &'h Headers, names: &[&str]) -> Option<&'h str> {
    headers.iter().map(|(name, _)| &**name).find(|name| !names.iter().any(|it| it.eq_ignore_ascii_case(name)))
}

/// Returns whether `prefer` has a preference that only a host can honour.
pub fn has_host_preference(headers: &Headers) -> bool {
    preferences(headers).any(|(name, _)| ["confirm", "outage", "wait"].iter().any(|it| name.eq_ignore_ascii_case(it)))
}

/// Strips the spaces and tabs that HTTP allows around header values.
fn trimmed(text: &str) -> &str {
    text.trim_matches([' ', '\t'])
}

/// Parses the session token in the header `name`, if present. Fails if the header is malformed or
/// repeated.
pub fn token(headers: &Headers, name: &str) -> Result<Option<(SessionToken, Option<ObservedContext>)>, RequestError> {
    let mut values = all(headers, name);
    let Some(text) = values.next() else { return Ok(None) };
    if values.next().is_some() {
        return Err(RequestError::BadContext(format!("the header {name} appears twice")));
    }
    let unusable = || {
        RequestError::BadContext(format!("{name} must be the unchanged dayfly-context header of an earlier response"))
    };
    observed::parse(text).map(Some).ok_or_else(unusable)
}

/// What the host knows about the broker, for a write with an idempotency key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BrokerNeed {
    /// The host acknowledges a write only once the broker has confirmed it.
    #[default]
    Required,
    /// Like `Required`, but the host is disconnected.
    Down,
    /// Like `Required`, and the host has no evidence of an outage.
    Up,
    /// The host acknowledges writes without the broker.
    Optional,
    /// Like `Optional`, but the host has no evidence of an outage, so a retry can catch up first.
    Preferred,
}

impl BrokerNeed {
    /// Returns whether the host may acknowledge a write that the broker has not confirmed.
    pub fn is_optional(self) -> bool {
        matches!(self, Self::Optional | Self::Preferred)
    }
}

/// Parses `dayfly-broker`, which a host appends to the client's headers.
pub fn broker_need(headers: &Headers) -> BrokerNeed {
    match all(headers, "dayfly-broker").last() {
        Some("down") => BrokerNeed::Down,
        Some("up") => BrokerNeed::Up,
        Some("optional") => BrokerNeed::Optional,
        Some("preferred") => BrokerNeed::Preferred,
        _ => BrokerNeed::Required,
    }
}

/// Parses `dayfly-response-max`, which a host sets if its platform limits the size of a response.
pub fn response_max_bytes(headers: &Headers) -> Option<usize> {
    all(headers, "dayfly-response-max").filter_map(|text| text.parse().ok()).min()
}

/// Parses `dayfly-observed`, if present. Fails if its token came from a write rather than a read.
pub fn observed(headers: &Headers) -> Result<Option<ObservedContext>, RequestError> {
    let not_from_read =
        || RequestError::BadContext("dayfly-observed must be the dayfly-context of a read, not of a write".into());
    token(headers, "dayfly-observed")?.map(|(_, read)| read.ok_or_else(not_from_read)).transpose()
}

/// Returns the bearer token (RFC 6750). `dayfly-authorization` takes precedence, for platforms that
/// reserve `authorization` for their own use.
pub fn bearer(headers: &Headers) -> Option<&str> {
    let values = all(headers, "dayfly-authorization").chain(all(headers, "authorization"));
    let mut pairs = values.filter_map(|value| value.split_once(' '));
    pairs.find(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer")).map(|(_, token)| trimmed(token))
}

/// Returns the `Origin` header, which browsers set to the origin of the calling page.
pub fn origin(headers: &Headers) -> Option<&str> {
    all(headers, "origin").next()
}

/// Maximum length of an idempotency key, in bytes.
const IDEMPOTENCY_KEY_BYTES_MAX: usize = 255;

/// Parses a write's `idempotency-key` header and hashes the request. The key may be quoted, as in
/// the IETF draft.
pub fn idempotency_key(request: &Request) -> Result<Option<IdempotencyKey>, RequestError> {
    let is_retry = is_retry(&request.headers)?;
    let mut values = all(&request.headers, "idempotency-key");
    let Some(text) = values.next() else { return Ok(None) };
    let key = text.strip_prefix('"').and_then(|text| text.strip_suffix('"')).unwrap_or(text);
    if values.next().is_some() || !(1..=IDEMPOTENCY_KEY_BYTES_MAX).contains(&key.len()) {
        let wanted = format!("idempotency-key must be a single value of 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes");
        return Err(RequestError::BadRequest(wanted));
    }
    let head = [&request.method, &request.path, &request.query].map(|part| part.as_bytes());
    let digest = hash(head.into_iter().chain([&request.body[..]]));
    Ok(Some(IdempotencyKey::new(key.to_owned(), digest, is_retry)))
}

fn is_retry(headers: &Headers) -> Result<bool, RequestError> {
    all(headers, "dayfly-retry").try_fold(false, |_, value| match value {
        "true" => Ok(true),
        _ => Err(RequestError::BadRequest("dayfly-retry must be true; omit it for a first attempt".into())),
    })
}

/// Header that identifies a pending request for bounded-counter rights. The host copies it from the
/// response when it retries the write.
pub const LEASE: &str = "dayfly-lease";

pub fn claim(headers: &Headers) -> Option<u64> {
    all(headers, LEASE).last()?.parse().ok()
}

/// What a fresh read does if the replica cannot confirm that it has all acknowledged writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    /// It fails.
    Required,
    /// It returns the local copy.
    BestEffort,
}

pub fn freshness(headers: &Headers) -> Result<Option<Freshness>, RequestError> {
    all(headers, "dayfly-fresh").try_fold(None, |earlier: Option<Freshness>, value| match value {
        "true" => Ok(Some(Freshness::Required)),
        "best-effort" => Ok(earlier.or(Some(Freshness::BestEffort))),
        _ => Err(RequestError::BadRequest("dayfly-fresh must be true or best-effort; omit it for a local read".into())),
    })
}

/// The `ETag` of a missing key, which lets a client wait for the key to be created.
pub const ABSENT: &str = "\"absent\"";

/// Returns whether `If-None-Match` matches `etag`, using weak comparison (RFC 9110, section
/// 13.1.2).
pub fn if_none_match(headers: &Headers, etag: &str) -> bool {
    let opaque = |tag: &str| trimmed(tag).trim_start_matches("W/").to_owned();
    let mut known = all(headers, "if-none-match").flat_map(|value| value.split(','));
    known.any(|tag| trimmed(tag) == "*" && etag != ABSENT || opaque(tag) == opaque(etag))
}

/// Returns whether the client requests server-sent events. Such a stream stays open even while the
/// key does not exist.
pub fn accepts_events(headers: &Headers) -> bool {
    all(headers, "accept").any(|value| value.contains("text/event-stream"))
}

/// Content types that are treated as JSON. By default `curl -d` labels its body as a form, and
/// `navigator.sendBeacon` labels a string as plain text.
const MEDIA_TYPES: [&str; 3] = ["application/json", "application/x-www-form-urlencoded", "text/plain"];

/// Rejects content types that are not treated as JSON. Parameters are ignored: `charset` has no
/// meaning for JSON (RFC 8259, section 11), and invalid UTF-8 is rejected separately.
pub fn check_content_type(headers: &Headers) -> Result<(), RequestError> {
    let media_type = |value: &str| trimmed(value.split(';').next().unwrap_or_default()).to_ascii_lowercase();
    if all(headers, "content-type").all(|value| MEDIA_TYPES.contains(&&*media_type(value))) {
        return Ok(());
    }
    Err(RequestError::BadContentType)
}

/// The value of the `return` preference in a `Prefer` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReturnPreference {
    Minimal,
    Representation,
    /// The new value of each key of a batch.
    Values,
    /// Whether the key of a single operation exists afterwards.
    Exists,
}

/// Returns the name and value of each preference (RFC 7240, section 2).
fn preferences(headers: &Headers) -> impl Iterator<Item = (&str, &str)> {
    let pairs = all(headers, "prefer").flat_map(|value| value.split(','));
    pairs.filter_map(|it| it.split(';').next()?.split_once('=')).map(|(name, value)| (trimmed(name), trimmed(value)))
}

/// Returns the first value of a preference.
fn preference<'a>(headers: &'a Headers, wanted: &str) -> Option<&'a str> {
    let (_, value) = preferences(headers).find(|(name, _)| name.eq_ignore_ascii_case(wanted))?;
    Some(value.strip_prefix('"').and_then(|value| value.strip_suffix('"')).unwrap_or(value))
}

/// Returns the preference `store-percent`, if it is below 100.
pub fn store_percent(headers: &Headers) -> Option<u8> {
    preference(headers, "store-percent")?.parse().ok().filter(|percent| *percent < 100)
}

/// Returns the preferences `if-at-most` and `count-fields`.
pub fn ceiling(headers: &Headers) -> Result<Option<Ceiling>, RequestError> {
    let Some(at_most) = preference(headers, "if-at-most") else { return Ok(None) };
    let invalid =
        || RequestError::BadRequest("if-at-most needs a whole number, and count-fields two, as in 5-9".into());
    let number = |text: &str| text.parse::<u64>().map_err(|_| invalid());
    let range = |text: &str| {
        let (first, last) = text.split_once('-').ok_or_else(invalid)?;
        Ok::<_, RequestError>(number(first)?..=number(last)?)
    };
    let fields = preference(headers, "count-fields").map(range).transpose()?;
    Ok(Some(Ceiling { at_most: number(at_most)?, fields }))
}

/// Returns whether the client accepts the partial data of a bootstrapping replica.
pub fn accepts_incomplete(headers: &Headers) -> bool {
    preference(headers, "incomplete") == Some("accept")
}

/// Returns the preference `return` (RFC 7240, section 4.2).
pub fn preferred_return(headers: &Headers) -> Option<ReturnPreference> {
    match &*preference(headers, "return")?.to_ascii_lowercase() {
        "minimal" => Some(ReturnPreference::Minimal),
        "representation" => Some(ReturnPreference::Representation),
        "values" => Some(ReturnPreference::Values),
        "exists" => Some(ReturnPreference::Exists),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::dot::{Seq, WriterId};

    fn headers(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
        pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn only_json_content_types_are_accepted() {
        for value in [
            "application/json",
            "APPLICATION/Json",
            " application/json\t",
            "application/json;charset=utf-8",
            "application/json ; charset=UTF-8; x=\"y\"",
            "application/x-www-form-urlencoded",
            "text/plain;charset=UTF-8",
        ] {
            assert_eq!(check_content_type(&headers(&[("Content-Type", value)])), Ok(()), "{value:?}");
        }
        assert_eq!(check_content_type(&[]), Ok(()));
        for value in ["", "text/csv", "text/json", "application/jsonl", "multipart/form-data; boundary=x", ";", "json"]
        {
            let result = check_content_type(&headers(&[("content-type", value)]));
            assert_eq!(result, Err(RequestError::BadContentType), "{value:?}");
        }
        let both = headers(&[("content-type", "application/json"), ("content-type", "text/csv")]);
        assert_eq!(check_content_type(&both), Err(RequestError::BadContentType));
    }

    #[test]
    fn return_preference_is_found_among_others() {
        for value in [
            "return=minimal",
            "Return=Minimal",
            "return = minimal",
            "return=\"minimal\"",
            "return=minimal; x=1",
            "respond-async, return=minimal, wait=10",
            "return=minimal, return=representation",
        ] {
            assert_eq!(preferred_return(&headers(&[("Prefer", value)])), Some(ReturnPreference::Minimal), "{value:?}");
        }
        let both = headers(&[("prefer", "wait=10"), ("prefer", "return=minimal")]);
        assert_eq!(preferred_return(&both), Some(ReturnPreference::Minimal));
        for value in ["return=representation", "return=\"Representation\", return=minimal"] {
            assert_eq!(
                preferred_return(&headers(&[("prefer", value)])),
                Some(ReturnPreference::Representation),
                "{value:?}"
            );
        }
        for value in
            ["", "return", "return=", "x=\"a, return=minimal\"", "x; return=minimal", "returns=minimal", "minimal"]
        {
            assert_eq!(preferred_return(&headers(&[("prefer", value)])), None, "{value:?}");
        }
        assert_eq!(preferred_return(&[]), None);
    }

    #[test]
    fn if_none_match_uses_weak_comparison() {
        for value in ["\"a\"", "W/\"a\"", "\"b\", \"a\"", " W/\"b\" ,W/\"a\"", "*"] {
            assert!(if_none_match(&headers(&[("If-None-Match", value)]), "\"a\""), "{value}");
            assert!(if_none_match(&headers(&[("if-none-match", value)]), "W/\"a\""), "{value}");
        }
        for value in ["", "a", "\"b\"", "\"A\"", "\"aa\""] {
            assert!(!if_none_match(&headers(&[("if-none-match", value)]), "\"a\""), "{value}");
        }
        assert!(!if_none_match(&[], "\"a\""));
    }

    #[test]
    fn malformed_or_repeated_token_header_is_rejected() {
        let mut written = SessionToken::default();
        written.insert(WriterId(7), Seq(3));
        let text = written.to_text();
        assert_eq!(token(&[], "dayfly-after"), Ok(None));
        assert_eq!(token(&headers(&[("dayfly-context", &text)]), "dayfly-after"), Ok(None));
        let padded = format!(" {text} ");
        assert_eq!(token(&headers(&[("Dayfly-After", &padded)]), "dayfly-after"), Ok(Some((written, None))));
        for bad in ["", "x", &text[1..], &text.to_uppercase().replace("01", "0A"), &format!("{text},{text}")] {
            let result = token(&headers(&[("dayfly-after", bad)]), "dayfly-after");
            assert!(matches!(result, Err(RequestError::BadContext(_))), "{bad:?}");
        }
        let twice = headers(&[("dayfly-after", &text), ("Dayfly-After", &text)]);
        assert!(matches!(token(&twice, "dayfly-after"), Err(RequestError::BadContext(_))));
    }
}
