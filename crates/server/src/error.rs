//! Errors that the server itself returns instead of a replica's response, in the API's error format
//! (`docs/reference/http-api.md`).

use hyper::http::{Response, StatusCode, header};

use super::ServerBody;

/// An error that the HTTP server reports to a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HttpServerError {
    /// No replica accepted the request. Nothing was applied, so a retry is safe.
    NoReplica(String),
    /// The limit on long polls and event streams is reached.
    TooManyWatches,
    /// The budget for buffered bodies and responses is used up.
    BuffersFull,
    /// The replica stopped while handling the request, so a write may or may not have been applied.
    InDoubt,
    /// The request body exceeds the size limit.
    BodyTooLarge,
    /// Reading the request body timed out.
    BodyTooSlow,
    /// The request body was truncated.
    BodyBroken,
    /// No route matches the path.
    NoSuchPath,
    /// The path accepts only GET and HEAD.
    OnlyGet,
    /// The path accepts only POST.
    OnlyPost,
    /// The request's `Origin` is not allowed.
    ForeignOrigin(String),
    /// The request's `Host` is not a known name of this server.
    ForeignHost(String),
    /// The body of a `/v1/wake` request has no valid duration.
    BadWake,
    /// A save was requested, but the server has no directory or bucket.
    NoStorage,
    /// The `/readyz` check failed, or a save cannot be completed at the moment.
    NotReady {
        /// A machine-readable error code.
        code: &'static str,
        /// A human-readable explanation.
        message: String,
    },
}

impl HttpServerError {
    fn parts(&self) -> (StatusCode, &'static str, String) {
        match self {
            Self::NoReplica(reason) => (
                StatusCode::SERVICE_UNAVAILABLE,
                "no_replica",
                format!("{reason}; nothing was applied: retry the request"),
            ),
            Self::TooManyWatches => (
                StatusCode::SERVICE_UNAVAILABLE,
                "too_many_waits",
                "too many clients are waiting for changes (--watches): read without waiting, or use another server"
                    .to_owned(),
            ),
            Self::BuffersFull => (
                StatusCode::SERVICE_UNAVAILABLE,
                "busy",
                "the memory for request bodies and responses is used up (--buffer-mib); nothing was applied: try again"
                    .to_owned(),
            ),
            Self::InDoubt => (
                StatusCode::SERVICE_UNAVAILABLE,
                "no_replica",
                "the replica stopped while handling the request: a write may or may not have been applied".to_owned(),
            ),
            Self::BodyTooLarge => (
                StatusCode::PAYLOAD_TOO_LARGE,
                "body_too_large",
                format!(
                    "the request body exceeds the limit of {} bytes: send less data per request",
                    super::body::BODY_BYTES_MAX
                ),
            ),
            Self::BodyTooSlow => (
                StatusCode::REQUEST_TIMEOUT,
                "bad_request",
                "timed out reading the request body; nothing was applied".to_owned(),
            ),
            Self::BodyBroken => (
                StatusCode::BAD_REQUEST,
                "bad_request",
                "the request body was truncated; nothing was applied".to_owned(),
            ),
            Self::NoSuchPath => (
                StatusCode::NOT_FOUND,
                "no_such_path",
                "no such path; the available paths are /, /v1/…, /replicas/NAME/v1/…, /healthz, /readyz and /metrics"
                    .to_owned(),
            ),
            Self::OnlyGet => {
                (StatusCode::METHOD_NOT_ALLOWED, "bad_method", "this path only accepts GET and HEAD".to_owned())
            }
            Self::OnlyPost => (StatusCode::METHOD_NOT_ALLOWED, "bad_method", "this path only accepts POST".to_owned()),
            Self::ForeignOrigin(origin) => (
                StatusCode::FORBIDDEN,
                "foreign_origin",
                format!(
                    "requests from the origin {origin} are not allowed; allow it with --allow-origin \
                     (DAYFLY_ALLOW_ORIGIN)"
                ),
            ),
            Self::ForeignHost(host) => (
                StatusCode::FORBIDDEN,
                "foreign_host",
                format!(
                    "the Host header {host} is not a known name of this machine; allow it with --allow-host \
                     (DAYFLY_ALLOW_HOST)"
                ),
            ),
            Self::NoStorage => (
                StatusCode::CONFLICT,
                "no_storage",
                "this server cannot save, because it was started without --data: back it up with `dayfly export`"
                    .to_owned(),
            ),
            Self::BadWake => (
                StatusCode::BAD_REQUEST,
                "bad_request",
                "a wake request needs a body such as {\"seconds\":30}, with a number from 1 to 840; no replica was \
                 woken"
                    .to_owned(),
            ),
            Self::NotReady { code, message } => (StatusCode::SERVICE_UNAVAILABLE, code, message.clone()),
        }
    }

    /// Converts the error to an HTTP response with a JSON body.
    pub fn into_response(self) -> Response<ServerBody> {
        let (status, code, message) = self.parts();
        let body = dayfly_common::http::error_body(code, &message).to_string();
        let mut response = Response::new(ServerBody::from(body));
        *response.status_mut() = status;
        let headers = response.headers_mut();
        headers.insert(header::CONTENT_TYPE, header::HeaderValue::from_static("application/json"));
        match self {
            Self::NoReplica(_) | Self::TooManyWatches => {
                headers.insert(header::RETRY_AFTER, header::HeaderValue::from_static("1"));
            }
            Self::BuffersFull => {
                headers.insert(header::RETRY_AFTER, header::HeaderValue::from_static("1"));
                headers.insert(header::CONNECTION, header::HeaderValue::from_static("close"));
            }
            // No `Retry-After`: a retry would fail again or, for `InDoubt`, might apply a write
            // twice.
            Self::InDoubt
            | Self::NoSuchPath
            | Self::NoStorage
            | Self::BadWake
            | Self::ForeignOrigin(_)
            | Self::ForeignHost(_) => {}
            Self::OnlyGet => {
                headers.insert(header::ALLOW, header::HeaderValue::from_static("GET, HEAD"));
            }
            Self::OnlyPost => {
                headers.insert(header::ALLOW, header::HeaderValue::from_static("POST"));
            }
            Self::NotReady { .. } => {
                headers.insert(header::RETRY_AFTER, header::HeaderValue::from_static("1"));
            }
            // Close the connection instead of reading the rest of the body.
            Self::BodyTooLarge | Self::BodyTooSlow | Self::BodyBroken => {
                headers.insert(header::CONNECTION, header::HeaderValue::from_static("close"));
            }
        }
        response
    }
}
