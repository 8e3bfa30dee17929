//! Distinguishes transient object store failures, which are worth retrying, from permanent ones.

use std::io;

use ureq::http::StatusCode;

/// S3 error codes that are transient although their HTTP status can be 200, 400 or 409.
const CODES: [&str; 5] = ["InternalError", "OperationAborted", "RequestTimeout", "ServiceUnavailable", "SlowDown"];

/// The root cause of a failed request that is worth retrying.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Transient(pub(crate) String);

impl Transient {
    /// Returns the failure if this response reports a transient one.
    pub(crate) fn of_response(status: StatusCode, body: &[u8]) -> Option<Self> {
        let document = error_document(body);
        let has_code = |code: &&str| document.is_some_and(|text| text.contains(&format!("<Code>{code}</Code>")));
        let is_transient = match status {
            StatusCode::NOT_IMPLEMENTED => false,
            StatusCode::REQUEST_TIMEOUT | StatusCode::TOO_MANY_REQUESTS => true,
            _ => status.is_server_error() || CODES.iter().any(has_code),
        };
        is_transient.then(|| Self(format!("HTTP status {status}\n{}", document.unwrap_or_default())))
    }
}

/// Returns whether a request that got no complete response may succeed later. Timeouts, connection
/// errors and DNS failures are transient; TLS errors and oversized responses are not.
pub(crate) fn is_transient(error: &ureq::Error) -> bool {
    match error {
        // rustls reports a rejected certificate as `InvalidData`.
        ureq::Error::Io(error) => error.kind() != io::ErrorKind::InvalidData,
        ureq::Error::Tls(_) | ureq::Error::Rustls(_) | ureq::Error::BodyExceedsLimit(_) => false,
        _ => true,
    }
}

/// Returns the body if it is an XML document with the root element `Error`. A checkpoint object is
/// never mistaken for one, since it starts with Dayfly's magic bytes.
fn error_document(body: &[u8]) -> Option<&str> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body).trim_ascii_start();
    let text = body.starts_with(b"<").then(|| str::from_utf8(body).ok())??;
    let root = if text.starts_with("<?xml") { text.split_once("?>")?.1.trim_start() } else { text };
    root.starts_with("<Error").then_some(root)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_retried(status: u16, body: &str) -> bool {
        Transient::of_response(StatusCode::from_u16(status).expect("the status is valid"), body.as_bytes()).is_some()
    }

    fn error(code: &str) -> String {
        format!("<?xml version=\"1.0\"?>\n<Error><Code>{code}</Code></Error>")
    }

    #[test]
    fn responses_are_classified_by_status_and_error_code() {
        for status in [408, 429, 500, 502, 503, 504] {
            assert!(is_retried(status, ""), "{status}");
        }
        for (status, code) in [(200, "InternalError"), (400, "RequestTimeout"), (409, "OperationAborted")] {
            assert!(is_retried(status, &error(code)), "{code}");
        }
        for (status, code) in [(301, "PermanentRedirect"), (403, "AccessDenied"), (404, "NoSuchKey"), (501, "Other")] {
            assert!(!is_retried(status, &error(code)), "{code}");
        }
    }

    #[test]
    fn embedded_error_document_is_not_an_error() {
        assert!(!is_retried(200, &format!("dayfly-object-1\n{}", error("SlowDown"))));
    }
}
