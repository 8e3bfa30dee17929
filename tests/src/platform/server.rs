//! The HTTP server of the emulated Lambda platform: the Invoke API, the function URL, and usage
//! statistics.

use std::net::SocketAddr;
use std::sync::Arc;

use anyhow::Result;
use axum::Router;
use axum::body::to_bytes;
use axum::extract::{Path, Request, State};
use axum::http::HeaderMap;
use axum::response::Response;
use axum::routing::{get, post};
use serde_json::{Value, json};

use super::{LambdaInvokeError, LambdaPlatform, LambdaPlatformShared};
use crate::function::{InvocationResult, read_response, url_event};
use crate::gateway::{self, BODY_BYTES_MAX, Gateway, respond};

/// The response header that names the executed function version, which is always `$LATEST`.
const VERSION: (&str, &str) = ("x-amz-executed-version", "$LATEST");

/// The platform's HTTP server. Dropping it stops the server but not the platform.
pub struct LambdaPlatformServer(Gateway);

impl LambdaPlatformServer {
    /// Serves `platform` on `address`. Port 0 picks a free port.
    ///
    /// # Errors
    /// Fails if the address cannot be bound.
    pub fn listen(platform: &LambdaPlatform, address: SocketAddr) -> Result<Self> {
        let router = Router::new()
            .route("/2015-03-31/functions/{name}/invocations", post(invoke))
            .route("/platform", get(stats))
            .fallback(function_url)
            .with_state(Arc::clone(&platform.shared));
        Ok(Self(Gateway::listen(router, address)?))
    }

    /// Returns the server's base URL, `http://HOST:PORT`.
    pub fn url(&self) -> String {
        self.0.url()
    }
}

/// Implements Lambda's Invoke API: <https://docs.aws.amazon.com/lambda/latest/api/API_Invoke.html>.
async fn invoke(
    State(shared): State<Arc<LambdaPlatformShared>>,
    Path(name): Path<String>,
    request: Request,
) -> Response {
    if !refers_to(&name, &shared.settings.function) {
        let message = format!("Function not found: {name}");
        return error(404, "ResourceNotFoundException", &json!({"Type": "User", "Message": message}));
    }
    let kind = header(request.headers(), "x-amz-invocation-type").unwrap_or("RequestResponse").to_owned();
    let Ok(body) = to_bytes(request.into_body(), BODY_BYTES_MAX).await else { return too_large() };
    let event: Value = match serde_json::from_slice(if body.is_empty() { b"{}" } else { &body }) {
        Ok(event) => event,
        Err(reason) => {
            let message = format!("Could not parse request body into json: {reason}");
            return error(400, "InvalidRequestContentException", &json!({"Type": "User", "Message": message}));
        }
    };
    match kind.as_str() {
        "RequestResponse" => match blocking(move || shared.invoke(event)).await {
            Ok(InvocationResult::Success(response)) => respond(200, &[VERSION], response.to_string()),
            Ok(InvocationResult::Error(kind, message)) => failed(&kind, &message),
            Err(LambdaInvokeError::Throttled) => throttled(),
            Err(failure @ (LambdaInvokeError::NotStarted(_) | LambdaInvokeError::Died(_))) => {
                failed("Runtime.ExitError", &failure.to_string())
            }
            Err(LambdaInvokeError::Closed) => closed(),
        },
        "Event" => {
            shared.invoke_async(event);
            respond(202, &[], String::new())
        }
        "DryRun" => respond(204, &[], String::new()),
        other => {
            let message = format!("{other}: expected RequestResponse, Event or DryRun");
            error(400, "InvalidParameterValueException", &json!({"Type": "User", "Message": message}))
        }
    }
}

/// Returns whether `given` is the function's name or ARN, optionally followed by `:$LATEST`.
fn refers_to(given: &str, function: &str) -> bool {
    let given = given.strip_suffix(":$LATEST").unwrap_or(given);
    let of_arn = given.starts_with("arn:").then(|| given.rsplit_once(":function:")).flatten();
    of_arn.map_or(given, |(_, name)| name) == function
}

/// Handles all other paths as requests to the function URL.
async fn function_url(State(shared): State<Arc<LambdaPlatformShared>>, request: Request) -> Response {
    // Headers that are not text are dropped, since a JSON event cannot represent them.
    let Some(request) = gateway::read(request).await else { return too_large() };
    let invoked = blocking(move || shared.invoke(url_event(&request))).await;
    match invoked {
        Ok(InvocationResult::Success(response)) => match read_response(&response) {
            Ok(response) => gateway::write(response),
            Err(reason) => respond(502, &[], json!({"Message": format!("{reason:#}")}).to_string()),
        },
        Ok(InvocationResult::Error(_, _)) | Err(LambdaInvokeError::NotStarted(_) | LambdaInvokeError::Died(_)) => {
            respond(502, &[], json!({"Message": "Internal Server Error"}).to_string())
        }
        Err(LambdaInvokeError::Throttled) => throttled(),
        Err(LambdaInvokeError::Closed) => closed(),
    }
}

/// Responds with the platform's environments and usage counters.
async fn stats(State(shared): State<Arc<LambdaPlatformShared>>) -> Response {
    respond(200, &[], json!(shared.stats()).to_string())
}

/// Runs an invocation on the blocking thread pool.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, LambdaInvokeError> + Send + 'static,
) -> Result<T, LambdaInvokeError> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|panic| Err(LambdaInvokeError::Died(panic.to_string())))
}

fn failed(kind: &str, message: &str) -> Response {
    let body = json!({"errorMessage": message, "errorType": kind});
    respond(200, &[VERSION, ("x-amz-function-error", "Unhandled")], body.to_string())
}

fn throttled() -> Response {
    let reason = "ReservedFunctionConcurrentInvocationLimitExceeded";
    let body = json!({"Reason": reason, "Type": "User", "message": "Rate Exceeded."});
    let headers = [("x-amzn-errortype", "TooManyRequestsException"), ("retry-after", "1")];
    respond(429, &headers, body.to_string())
}

fn closed() -> Response {
    error(503, "ServiceException", &json!({"Type": "Service", "Message": "the platform is shutting down"}))
}

fn too_large() -> Response {
    let message = format!("a request has at most {BODY_BYTES_MAX} bytes");
    error(413, "RequestTooLargeException", &json!({"Type": "User", "Message": message}))
}

fn error(status: u16, kind: &str, body: &Value) -> Response {
    respond(status, &[("x-amzn-errortype", kind)], body.to_string())
}

fn header<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name)?.to_str().ok()
}

#[cfg(test)]
mod tests {
    use super::refers_to;

    #[test]
    fn function_is_matched_by_name_or_arn() {
        for given in ["f", "f:$LATEST", "arn:aws:lambda:eu-north-1:123456789012:function:f"] {
            assert!(refers_to(given, "f"), "{given}");
        }
        assert!(!refers_to("g", "f") && !refers_to("f:1", "f"));
    }
}
