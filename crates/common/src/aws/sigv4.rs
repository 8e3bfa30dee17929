//! Signs HTTP requests with AWS Signature Version 4. The body must be in memory.
//!
//! Follows "Signature Version 4 signing process" in the AWS general reference.

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use hmac::{Hmac, KeyInit, Mac};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode, utf8_percent_encode};
use sha2::digest::Output;
use sha2::{Digest, Sha256};
use time::UtcDateTime;

/// The characters to percent-encode: all except the unreserved ones of RFC 3986.
const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

/// Borrowed AWS credentials. `Debug` is not implemented, to avoid leaking the secret.
#[derive(Clone, Copy)]
pub struct KeyPair<'a> {
    /// The public identifier of the key.
    pub access_key_id: &'a str,
    /// The secret that signs requests.
    pub secret_access_key: &'a str,
    /// The session token, present only for temporary credentials.
    pub session_token: Option<&'a str>,
}

/// The parts of an HTTP request that the signature covers.
#[derive(Clone, Copy)]
pub struct SignableRequest<'a> {
    /// The HTTP method, in upper case.
    pub method: &'a str,
    /// The `Host` header exactly as sent.
    pub host: &'a str,
    /// The percent-encoded path exactly as sent, without the query.
    pub path: &'a str,
    /// The query string exactly as sent, without the leading `?`.
    pub query: &'a str,
    /// The complete request body.
    pub body: &'a [u8],
    /// The AWS region, such as `eu-west-1`.
    pub region: &'a str,
    /// The AWS service name, such as `lambda`.
    pub service: &'a str,
    /// The current Unix time in seconds. AWS allows a clock skew of five minutes.
    pub now_s: u64,
}

/// Returns the headers that sign a request: `x-amz-date`, `authorization` and, for temporary
/// credentials, `x-amz-security-token`. S3 also gets `x-amz-content-sha256`, and for an upload
/// `content-md5`, which Object Lock requires.
pub fn sign(request: SignableRequest<'_>, credentials: KeyPair<'_>) -> Vec<(&'static str, String)> {
    let stamp = stamp(request.now_s);
    let date = &stamp[..8];
    let mut headers = vec![("host", request.host.to_owned()), ("x-amz-date", stamp.clone())];
    if let Some(token) = credentials.session_token {
        headers.push(("x-amz-security-token", token.to_owned()));
    }
    let (is_s3, body_hash) = (request.service == "s3", hex::encode(Sha256::digest(request.body)));
    headers.extend(is_s3.then(|| ("x-amz-content-sha256", body_hash.clone())));
    if is_s3 && request.method == "PUT" {
        headers.push(("content-md5", BASE64_STANDARD.encode(<md5::Md5 as md5::Digest>::digest(request.body))));
    }
    headers.sort();
    let names = headers.iter().map(|(name, _)| *name).collect::<Vec<_>>().join(";");
    let lines: String = headers.iter().map(|(name, value)| format!("{name}:{}\n", value.trim())).collect();
    let canonical = format!(
        "{}\n{}\n{}\n{lines}\n{names}\n{body_hash}",
        request.method,
        if is_s3 { request.path.to_owned() } else { encoded(request.path) },
        canonical_query(request.query),
    );
    let scope = format!("{date}/{}/{}/aws4_request", request.region, request.service);
    let to_sign = format!("AWS4-HMAC-SHA256\n{stamp}\n{scope}\n{}", hex::encode(Sha256::digest(canonical)));
    let mut key = format!("AWS4{}", credentials.secret_access_key).into_bytes();
    for part in [date, request.region, request.service, "aws4_request"] {
        key = hmac_sha256(&key, part).to_vec();
    }
    let signature = hmac_sha256(&key, &to_sign);
    headers.retain(|(name, _)| *name != "host");
    let id = credentials.access_key_id;
    let authorization = format!(
        "AWS4-HMAC-SHA256 Credential={id}/{scope}, SignedHeaders={names}, Signature={}",
        hex::encode(signature)
    );
    headers.push(("authorization", authorization));
    headers
}

fn hmac_sha256(key: &[u8], text: &str) -> Output<Sha256> {
    let mut mac = Hmac::<Sha256>::new_from_slice(key).expect("a key may have any length");
    mac.update(text.as_bytes());
    mac.finalize().into_bytes()
}

/// Percent-encodes an already encoded path a second time, as the canonical request requires.
fn encoded(path: &str) -> String {
    const NOT_IN_PATHS: &AsciiSet = &RESERVED.remove(b'/');
    utf8_percent_encode(path, NOT_IN_PATHS).to_string()
}

/// Returns the canonical query string: parameters with normalized encoding, in sorted order.
fn canonical_query(query: &str) -> String {
    let normal = |text| percent_encode(&percent_decode_str(text).collect::<Vec<_>>(), RESERVED).to_string();
    let pairs = query.split('&').filter(|part| !part.is_empty()).map(|part| part.split_once('=').unwrap_or((part, "")));
    let mut pairs: Vec<_> = pairs.map(|(name, value)| [normal(name), normal(value)]).collect();
    pairs.sort();
    pairs.iter().map(|pair| pair.join("=")).collect::<Vec<_>>().join("&")
}

fn stamp(now_s: u64) -> String {
    let now = UtcDateTime::from_unix_timestamp(now_s as i64).expect("no clock is ten thousand years ahead");
    let (date, (hour, minute, second)) = (now.date(), now.time().as_hms());
    let (year, month, day) = (date.year(), u8::from(date.month()), date.day());
    format!("{year:04}{month:02}{day:02}T{hour:02}{minute:02}{second:02}Z")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Signs a request with the credentials and time of AWS's published test suite, and returns the
    /// `authorization` header.
    fn suite(method: &str, path: &str) -> String {
        let credentials = KeyPair {
            access_key_id: "AKIDEXAMPLE",
            secret_access_key: "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY",
            session_token: None,
        };
        let request = SignableRequest {
            method,
            host: "example.amazonaws.com",
            path,
            query: "",
            body: b"",
            region: "us-east-1",
            service: "service",
            now_s: 1_440_938_160,
        };
        let headers = sign(request, credentials);
        assert_eq!(headers[0], ("x-amz-date", "20150830T123600Z".to_owned()));
        headers[1].1.clone()
    }

    #[test]
    fn signatures_match_aws_test_suite() {
        let expected = |signature: &str| {
            format!(
                "AWS4-HMAC-SHA256 Credential=AKIDEXAMPLE/20150830/us-east-1/service/aws4_request, \
                 SignedHeaders=host;x-amz-date, Signature={signature}"
            )
        };
        let get = "5fa00fa31553b73ebf1942676e86291e8372ff2a2260956d9b8aae1d763fbf31";
        assert_eq!(suite("GET", "/"), expected(get));
        let post = "5da7c1a2acd57cee7505fc6676e4e544621c30862966e37dddb68e92efbe5d6b";
        assert_eq!(suite("POST", "/"), expected(post));
    }

    #[test]
    fn invoke_signature_matches_botocore() {
        // The expected signatures were computed with botocore.
        let cases = [
            (None, "host;x-amz-date", "d466e09bb5ab46fe84a59a1e2213e075f10f4ab84c39fdc6143c1aeb61e76220"),
            (
                Some("token+/="),
                "host;x-amz-date;x-amz-security-token",
                "5cb621342896590128ac570180b802613b3ddacf3cb8a5c282f0e92f7356e30e",
            ),
        ];
        for (token, names, signature) in cases {
            let credentials = KeyPair { access_key_id: "AKID", secret_access_key: "secret/key", session_token: token };
            let request = SignableRequest {
                method: "POST",
                host: "lambda.eu-west-1.amazonaws.com",
                path: "/2015-03-31/functions/f%3Alive/invocations",
                query: "",
                body: br#"{"wake":{"seconds":30}}"#,
                region: "eu-west-1",
                service: "lambda",
                now_s: 1_795_525_200,
            };
            let headers = sign(request, credentials);
            let authorization = headers.last().expect("it signs").1.clone();
            let scope = "AWS4-HMAC-SHA256 Credential=AKID/20261124/eu-west-1/lambda/aws4_request";
            assert_eq!(authorization, format!("{scope}, SignedHeaders={names}, Signature={signature}"));
        }
    }

    #[test]
    fn timestamps_are_formatted_as_utc_dates() {
        let cases = [
            (0, "19700101T000000Z"),
            (951_782_399, "20000228T235959Z"),
            (951_782_400, "20000229T000000Z"),
            (1_709_164_800, "20240229T000000Z"),
            (1_798_761_599, "20261231T235959Z"),
            (4_107_542_400, "21000301T000000Z"),
        ];
        for (seconds, text) in cases {
            assert_eq!(stamp(seconds), text);
        }
    }
}
