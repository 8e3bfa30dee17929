//! Wakes a replica through the AWS Lambda Invoke API, and classifies the errors that AWS returns.

use dayfly_common::aws::Credentials;
use dayfly_common::aws::sign_for_lambda;
use serde_json::{Value, json};
use ureq::Agent;
use ureq::http::Request;

use super::response::{WakeFailure, WakeFailureKind, WakeResult, header, read_body, retry_after};
use crate::client::text::excerpt;

const EXCERPT_CHARS: usize = 300;

pub fn invoke(
    agent: &Agent,
    endpoint: Option<&str>,
    function: &str,
    region: &str,
    seconds: u64,
) -> Result<WakeResult, WakeFailure> {
    let credentials = match Credentials::find() {
        Ok(credentials) => credentials,
        // Emulators do not verify signatures, so placeholder credentials suffice.
        Err(_) if endpoint.is_some() => Credentials::for_emulator(),
        Err(reason) => return Err(WakeFailure::new(WakeFailureKind::Rejected, reason)),
    };
    let base = endpoint.map_or_else(|| aws_endpoint(region), str::to_owned);
    let body = json!({ "wake": { "seconds": seconds } }).to_string();
    let invalid_request =
        |what: &dyn std::fmt::Display| WakeFailure::new(WakeFailureKind::Rejected, format!("{base}: {what}"));
    // Percent-encode the `:` in qualified names and ARNs, and the `$` in `$LATEST`.
    let path = format!("/2015-03-31/functions/{}/invocations", function.replace(':', "%3A").replace('$', "%24"));
    let request = Request::post(format!("{base}{path}")).header("content-type", "application/json");
    let request = sign_for_lambda(request, body.as_bytes(), region, &credentials);
    let request = request.body(body).map_err(|error| invalid_request(&error))?;
    let mut response = agent.run(request).map_err(|error| WakeFailure::from_transport(&error))?;
    let (failed, error_type) = (header(&response, "x-amz-function-error"), header(&response, "x-amzn-errortype"));
    let (status, retry_after) = (response.status().as_u16(), retry_after(&response));
    let body = read_body(&mut response)?;
    match (status, failed) {
        (200, None) => serde_json::from_str(&body).map_err(|_| {
            let detail = excerpt(body.trim(), EXCERPT_CHARS);
            WakeFailure::new(
                WakeFailureKind::InvalidResponse,
                format!("{function} did not return a valid Dayfly wake response: {detail}"),
            )
        }),
        (200, Some(_)) => {
            Err(WakeFailure::new(WakeFailureKind::Function, format!("{function} failed: {}", function_error(&body))))
        }
        _ => Err(WakeFailure { retry_after, ..classify_error(function, region, status, error_type.as_deref(), &body) }),
    }
}

fn aws_endpoint(region: &str) -> String {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    format!("https://lambda.{region}.{domain}")
}

fn function_error(body: &str) -> String {
    let parsed: Value = serde_json::from_str(body).unwrap_or_default();
    let field = |name: &str| parsed[name].as_str().map(|text| excerpt(text, EXCERPT_CHARS));
    match (field("errorType"), field("errorMessage")) {
        (Some(kind), Some(message)) => format!("{kind}: {message}"),
        (_, Some(message)) => message,
        (_, None) => excerpt(body.trim(), EXCERPT_CHARS),
    }
}

fn classify_error(function: &str, region: &str, status: u16, error_type: Option<&str>, body: &str) -> WakeFailure {
    let parsed: Value = serde_json::from_str(body).unwrap_or_default();
    let detail = ["message", "Message"].iter().find_map(|name| parsed[*name].as_str());
    let detail = excerpt(detail.unwrap_or(body.trim()), EXCERPT_CHARS);
    // The error type may have a `:URL` suffix or a `namespace#` prefix. Strip both.
    let name = error_type.or(parsed["__type"].as_str()).unwrap_or_default();
    let name = name.split(':').next().unwrap_or_default().rsplit('#').next().unwrap_or_default();
    let (kind, message) = match (status, name) {
        (429, _) => {
            let reason = parsed["Reason"].as_str().map(|reason| format!(" ({})", excerpt(reason, 100)));
            (WakeFailureKind::Throttled, format!("throttled{}: {detail}", reason.unwrap_or_default()))
        }
        (404, _) => (WakeFailureKind::Rejected, format!("there is no function {function} in {region}: {detail}")),
        (_, "AccessDeniedException") => {
            let needed = "they need the IAM action lambda:InvokeFunction";
            (WakeFailureKind::Rejected, format!("these credentials may not invoke {function}: {needed}: {detail}"))
        }
        (_, "ExpiredTokenException" | "UnrecognizedClientException" | "InvalidSignatureException")
        | (_, "MissingAuthenticationTokenException" | "InvalidClientTokenId" | "IncompleteSignatureException") => {
            (WakeFailureKind::Rejected, format!("AWS rejected these credentials: {name}: {detail}"))
        }
        (400 | 401 | 403 | 413 | 415, _) => {
            (WakeFailureKind::Rejected, format!("AWS rejected the request with {status} {name}: {detail}"))
        }
        // For 5xx and 409 (the function is being updated), assume that the function did not run.
        _ => (WakeFailureKind::Unreachable, format!("AWS returned {status} {name}: {detail}")),
    };
    WakeFailure::new(kind, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn aws_errors_are_classified() {
        let classify = |status, name, body: &str| classify_error("f", "eu-west-1", status, name, body);
        let throttled =
            classify(429, None, r#"{"Reason":"ReservedFunctionConcurrentInvocationLimitExceeded","message":"Rate"}"#);
        assert_eq!(throttled.kind, WakeFailureKind::Throttled);
        assert_eq!(throttled.message, "throttled (ReservedFunctionConcurrentInvocationLimitExceeded): Rate");
        let unknown = classify(404, Some("ResourceNotFoundException:http://x"), r#"{"Message":"Function not found"}"#);
        assert_eq!(unknown.message, "there is no function f in eu-west-1: Function not found");
        let denied = classify(403, Some("AccessDeniedException"), r#"{"Message":"not authorized"}"#);
        assert!(
            denied.kind == WakeFailureKind::Rejected && denied.message.contains("lambda:InvokeFunction"),
            "{denied:?}"
        );
        let expired = classify(403, Some("ExpiredTokenException"), r#"{"message":"expired"}"#);
        assert!(expired.message.contains("rejected these credentials: ExpiredTokenException"), "{expired:?}");
        assert_eq!(classify(502, Some("EFSIOException"), "").kind, WakeFailureKind::Unreachable);
        assert_eq!(
            function_error(r#"{"errorMessage":"Task timed out after 3.00 seconds"}"#),
            "Task timed out after 3.00 seconds"
        );
    }

    #[test]
    fn endpoint_depends_on_region() {
        assert_eq!(aws_endpoint("eu-west-1"), "https://lambda.eu-west-1.amazonaws.com");
        assert_eq!(aws_endpoint("cn-north-1"), "https://lambda.cn-north-1.amazonaws.com.cn");
    }
}
