//! Converts requests for objects to signed S3 requests, and their responses to outcomes.

use std::collections::BTreeMap;
use std::time::Duration;

use dayfly_common::aws::sigv4::{SignableRequest, sign};
use dayfly_common::aws::{Credentials, describe_store_error, xml_texts};
use dayfly_common::settings::{BucketAddress, StoreSettings, split_bucket_url};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc2822;

use crate::format;
use crate::object::{Condition, ObjectOutcome, ObjectReply, ObjectRequest};

const IN_QUERIES: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
const IN_PATHS: &AsciiSet = &IN_QUERIES.remove(b'/');
/// The time limit of a request, which grows by a millisecond for every `BYTES_PER_MS_MIN` bytes.
const REQUEST_MS: u64 = 4_000;
const BYTES_PER_MS_MIN: u64 = 256;
/// The size limit of a head or a listing.
const UNKNOWN_BYTES_MAX: u64 = 16 << 20;
/// The longest `retry-after` that is honoured.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(60);

/// The place of a cluster's objects.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct S3Location {
    /// `s3://BUCKET/PREFIX/CLUSTER`, for messages.
    pub name: String,
    address: BucketAddress,
    /// The start of every key, up to and including the last slash.
    prefix: String,
}

/// An HTTP request. The client adds `host` and `content-length`, and must not follow redirects.
pub struct S3Request {
    /// The HTTP method.
    pub method: &'static str,
    /// The URL.
    pub url: String,
    /// The headers, with the signature.
    pub headers: Vec<(String, String)>,
    /// The body.
    pub body: Vec<u8>,
    /// The time limit for the whole exchange.
    pub timeout_ms: u32,
    /// The size limit of the response's body.
    pub read_bytes: u32,
}

/// The parts of an HTTP response that the protocol uses.
pub struct S3Response<'r> {
    /// The HTTP status.
    pub status: u16,
    /// The header `etag`.
    pub etag: Option<&'r str>,
    /// The header `date`.
    pub date: Option<&'r str>,
    /// The header `retry-after`.
    pub retry_after: Option<&'r str>,
    /// The body.
    pub body: Vec<u8>,
}

struct Unsigned {
    method: &'static str,
    path: String,
    /// With its question mark, unless it is empty.
    query: String,
    body: Vec<u8>,
    /// The expected size of the response, or 0 if it is unknown.
    bytes: u64,
}

/// One page of a listing.
#[derive(Debug, PartialEq, Eq)]
pub struct ListedPage {
    /// The size of each object, by its key within the location.
    pub sizes: BTreeMap<String, usize>,
    /// The token of the next page, if there is one.
    pub next: Option<String>,
}

impl ListedPage {
    /// Reads the body of a response. Returns `None` unless it is a whole page.
    pub fn parse(body: &[u8]) -> Option<Self> {
        let xml = str::from_utf8(body).ok().filter(|xml| xml.trim_end().ends_with("</ListBucketResult>"))?;
        let names: Vec<String> = xml_texts(xml, "Key").map(object_name).collect();
        let sizes: Vec<usize> = xml_texts(xml, "Size").map(|size| size.parse().ok()).collect::<Option<_>>()?;
        let is_truncated = xml_texts(xml, "IsTruncated").any(|it| it == "true");
        let next = if is_truncated { Some(xml_texts(xml, "NextContinuationToken").next()?) } else { None };
        (names.len() == sizes.len()).then(|| Self { sizes: names.into_iter().zip(sizes).collect(), next })
    }
}

fn object_name(key: String) -> String {
    key.rsplit('/').next().unwrap_or_default().to_owned()
}

impl S3Location {
    /// Locates a cluster in its bucket. `variable` looks up an AWS environment variable.
    pub fn new(
        url: &str,
        store: &StoreSettings,
        cluster: &str,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Self, String> {
        let (bucket, prefix) = split_bucket_url(url).ok_or("a bucket must be named as s3://BUCKET/PREFIX")?;
        let address = store.address(bucket, variable)?;
        let directory = if prefix.is_empty() { cluster.to_owned() } else { format!("{prefix}/{cluster}") };
        Ok(Self { name: format!("s3://{bucket}/{directory}"), address, prefix: directory + "/" })
    }

    /// Builds and signs the HTTP request.
    pub fn request(&self, request: ObjectRequest, credentials: &Credentials, now_ms: u64) -> S3Request {
        let (method, key, body, condition, bytes) = match request {
            ObjectRequest::Get { key, known, bytes } => {
                ("GET", key, Vec::new(), known.map(|etag| ("if-none-match", etag)), bytes)
            }
            ObjectRequest::Put(key, body, condition) => {
                let condition = match condition {
                    Condition::Always => None,
                    Condition::Absent => Some(("if-none-match", "*".to_owned())),
                    Condition::Matches(etag) => Some(("if-match", etag)),
                };
                ("PUT", key, body, condition, 0)
            }
            ObjectRequest::Delete(key) => ("DELETE", key, Vec::new(), None, 0),
            ObjectRequest::List => return self.listing(None, credentials, now_ms),
        };
        let path = format!("{}/{}", self.address.root, utf8_percent_encode(&format!("{}{key}", self.prefix), IN_PATHS));
        let mut signed = self.sign(Unsigned { method, path, query: String::new(), body, bytes }, credentials, now_ms);
        signed.headers.extend(condition.map(|(name, value)| (name.to_owned(), value)));
        signed
    }

    /// Builds the request for a page of keys. `token` is the [`ListedPage::next`] of the page
    /// before.
    pub fn listing(&self, token: Option<&str>, credentials: &Credentials, now_ms: u64) -> S3Request {
        let token = token.map(|token| format!("continuation-token={}&", utf8_percent_encode(token, IN_QUERIES)));
        let prefix = utf8_percent_encode(&self.prefix, IN_QUERIES);
        let query = format!("?{}delimiter=%2F&list-type=2&prefix={prefix}", token.unwrap_or_default());
        let path = format!("{}/", self.address.root);
        self.sign(Unsigned { method: "GET", path, query, body: Vec::new(), bytes: 0 }, credentials, now_ms)
    }

    fn sign(&self, unsigned: Unsigned, credentials: &Credentials, now_ms: u64) -> S3Request {
        let (Unsigned { method, path, query, body, bytes }, BucketAddress { scheme, host, region, .. }) =
            (unsigned, &self.address);
        let url = format!("{scheme}://{host}{path}{query}");
        let keys = credentials.key_pair();
        let (path, query, now_s) = (&*path, query.trim_start_matches('?'), now_ms / 1_000);
        let signed =
            sign(SignableRequest { method, host, path, query, body: &body, region, service: "s3", now_s }, keys);
        let limited = |number: u64| u32::try_from(number).unwrap_or(u32::MAX);
        S3Request {
            method,
            url,
            headers: signed.into_iter().map(|(name, value)| (name.to_owned(), value)).collect(),
            timeout_ms: limited(REQUEST_MS + (bytes + body.len() as u64) / BYTES_PER_MS_MIN),
            read_bytes: limited(bytes + UNKNOWN_BYTES_MAX),
            body,
        }
    }
}

impl From<S3Response<'_>> for ObjectReply {
    fn from(S3Response { status, etag, date, retry_after, body }: S3Response<'_>) -> Self {
        let date = date.and_then(unix_seconds);
        let delay = |text: &str| text.trim().parse().ok().or_else(|| unix_seconds(text)?.checked_sub(date?));
        let retry_after = Duration::from_secs(retry_after.and_then(delay).unwrap_or(0)).min(RETRY_AFTER_MAX);
        // No object of the log starts like this.
        let xml = body.trim_ascii_start().starts_with(b"<").then(|| str::from_utf8(&body).ok()).flatten().unwrap_or("");
        let code = xml_texts(xml, "Code").next().unwrap_or_default();
        let outcome = match (status, &*code) {
            (200, "") if xml.contains("<ListBucketResult") => {
                ObjectOutcome::Listed(xml_texts(xml, "Key").map(object_name).collect())
            }
            (200..300, "") => ObjectOutcome::Done(etag.unwrap_or_default().to_owned(), body),
            (304, _) => ObjectOutcome::Unchanged,
            (404, "NoSuchKey") => ObjectOutcome::Missing,
            (412, _) if body.starts_with(format::NAME) => {
                ObjectOutcome::Overtaken(etag.unwrap_or_default().to_owned(), body)
            }
            (412, _) => ObjectOutcome::Mismatch,
            (409, _) => ObjectOutcome::Busy,
            (429, _) | (_, "SlowDown") => ObjectOutcome::Throttled(describe(status, xml)),
            (_, code) if code.contains("Throttl") => ObjectOutcome::Throttled(describe(status, xml)),
            (408, _) | (_, "RequestTimeout") => ObjectOutcome::Failed(describe(status, xml)),
            (300..=499 | 501, _) => ObjectOutcome::Rejected(describe(status, xml)),
            _ => ObjectOutcome::Failed(describe(status, xml)),
        };
        Self { outcome, date_ms: date.map(|seconds| 1_000 * seconds), retry_after }
    }
}

fn unix_seconds(date: &str) -> Option<u64> {
    OffsetDateTime::parse(date, &Rfc2822).ok()?.unix_timestamp().try_into().ok()
}

fn describe(status: u16, xml: &str) -> String {
    let details = describe_store_error(xml).map(|text| format!(" {text}")).unwrap_or_default();
    let advice = if status == 501 { "; the store must support conditional writes" } else { "" };
    format!("HTTP status {status}{details}{advice}")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn location(url: &str) -> S3Location {
        S3Location::new(url, &StoreSettings::default(), "c", |_| None).unwrap()
    }

    #[test]
    fn a_listing_continues_with_its_token_and_is_never_taken_for_shorter() {
        let page = "<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>a+/=</NextContinuationToken>\
            <Contents><Key>p/c/x</Key><Size>7</Size></Contents></ListBucketResult>";
        let ListedPage { sizes, next } = ListedPage::parse(page.as_bytes()).unwrap();
        assert_eq!(sizes, [("x".to_owned(), 7)].into());
        let url = location("s3://b/p").listing(next.as_deref(), &Credentials::for_emulator(), 0).url;
        assert!(url.ends_with("/?continuation-token=a%2B%2F%3D&delimiter=%2F&list-type=2&prefix=p%2Fc%2F"), "{url}");
        for length in 0..page.len() {
            assert_eq!(ListedPage::parse(&page.as_bytes()[..length]), None, "{length}");
        }
        for element in ["NextContinuationToken", "Size"] {
            assert_eq!(ListedPage::parse(page.replace(element, "Other").as_bytes()), None, "{element}");
        }
    }

    fn signed(url: &str, request: ObjectRequest) -> S3Request {
        location(url).request(request, &Credentials::for_emulator(), 0)
    }

    fn reply(status: u16, code: &str, retry_after: Option<&str>) -> ObjectReply {
        let body =
            format!("<Error><Code>{code}</Code><Message>No.</Message><Token>secret</Token></Error>").into_bytes();
        S3Response { status, etag: None, date: Some("Thu, 01 Jan 1970 00:00:07 GMT"), retry_after, body }.into()
    }

    #[test]
    fn keys_are_encoded_and_uploads_have_a_signed_checksum() {
        let S3Request { url, headers, .. } =
            signed("s3://b/é +", ObjectRequest::Put("head".into(), vec![], Condition::Always));
        assert_eq!(url, "https://b.s3.us-east-1.amazonaws.com/%C3%A9%20%2B/c/head");
        assert!(headers.contains(&("content-md5".into(), "1B2M2Y8AsgTpgAmY7PhCfg==".into())));
        assert!(headers.iter().any(|(_, value)| value.contains("SignedHeaders=content-md5;host;")));
    }

    #[test]
    fn only_a_missing_key_counts_as_missing() {
        let outcome = |status, code| reply(status, code, None).outcome;
        assert_eq!((outcome(404, "NoSuchKey"), reply(404, "", None).date_ms), (ObjectOutcome::Missing, Some(7_000)));
        assert!(matches!(outcome(404, ""), ObjectOutcome::Rejected(_)));
        assert!(matches!(outcome(404, "NoSuchBucket"), ObjectOutcome::Rejected(it) if it.contains("create")));
        assert_eq!(outcome(200, "InternalError"), ObjectOutcome::Failed("HTTP status 200 InternalError (No.)".into()));
        assert_eq!(outcome(409, "ConditionalRequestConflict"), ObjectOutcome::Busy);
    }

    #[test]
    fn rate_limits_carry_their_delay() {
        for (header, seconds) in [("3", 3), ("Thu, 01 Jan 1970 00:00:09 GMT", 2), ("86400", 60), ("soon", 0), ("-1", 0)]
        {
            for (status, code) in [(503, "SlowDown"), (429, ""), (400, "KMS.ThrottlingException")] {
                let ObjectReply { outcome, retry_after, .. } = reply(status, code, Some(header));
                assert!(matches!(outcome, ObjectOutcome::Throttled(_)));
                assert_eq!(retry_after.as_secs(), seconds);
            }
        }
    }
}
