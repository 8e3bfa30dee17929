//! Errors that the server itself returns instead of a replica's response, in the API's error format
//! (`docs/reference/http-api.md`).

use dayfly_common::http::HostError;
use dayfly_common::http::origin::OriginRejection;
use dayfly_common::settings::environment_variable;
use hyper::http::{HeaderValue, Response, StatusCode};

use super::ServerBody;
use super::body::BODY_BYTES_MAX;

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
    /// The origin policy rejects the request.
    Foreign(OriginRejection),
    /// A save was requested, but the server has no directory or bucket.
    NoStorage,
    /// The `/readyz` check failed, or a save cannot be completed at the moment.
    NotReady {
        /// A machine-readable error code.
        code: &'static str,
        /// A human-readable explanation.
        message: String,
    },
    /// An error that callers need not distinguish.
    Other(HostError),
}

impl From<HttpServerError> for HostError {
    fn from(error: HttpServerError) -> Self {
        let flag = |name: &str| format!("--{name} ({})", environment_variable(name));
        match error {
            HttpServerError::NoReplica(reason) => Self::no_replica(&reason),
            HttpServerError::TooManyWatches => Self::too_many_watches("--watches"),
            HttpServerError::BuffersFull => Self::retryable(
                "busy",
                "the memory for request bodies and responses is used up (--buffer-mib); nothing was applied: try again",
            ),
            HttpServerError::InDoubt => Self::in_doubt(),
            HttpServerError::BodyTooLarge => Self::new(
                413,
                "body_too_large",
                format!("the request body exceeds the limit of {BODY_BYTES_MAX} bytes: send less data per request"),
            ),
            HttpServerError::BodyTooSlow => {
                Self::new(408, "bad_request", "timed out reading the request body; nothing was applied")
            }
            HttpServerError::BodyBroken => Self::truncated_body(),
            HttpServerError::NoSuchPath => {
                Self::no_such_path("/, /v1/…, /replicas/NAME/v1/…, /healthz, /readyz and /metrics")
            }
            HttpServerError::OnlyGet => Self::bad_method("GET, HEAD"),
            HttpServerError::OnlyPost => Self::bad_method("POST"),
            HttpServerError::Foreign(rejection) => Self::foreign(&rejection, flag),
            HttpServerError::NoStorage => Self::no_storage("--data"),
            HttpServerError::NotReady { code, message } => Self::retryable(code, message),
            HttpServerError::Other(error) => error,
        }
    }
}

impl HttpServerError {
    /// Converts the error to an HTTP response with a JSON body.
    pub fn into_response(self) -> Response<ServerBody> {
        let has_unread_body =
            matches!(self, Self::BuffersFull | Self::BodyTooLarge | Self::BodyTooSlow | Self::BodyBroken);
        let error = HostError::from(self);
        let mut response = Response::new(ServerBody::from(error.body()));
        *response.status_mut() = StatusCode::from_u16(error.status).expect("a host's errors have valid statuses");
        for (name, value) in error.headers().chain(has_unread_body.then_some(("connection", "close"))) {
            response.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        response
    }
}
