//! Wakes a replica through the AWS Lambda Invoke API, and classifies the errors that AWS returns.

use dayfly_host::aws::Credentials;
use dayfly_host::aws::sign_for_lambda;
use serde_json::{Value, json};
use ureq::Agent;
use ureq::http::Request;

use super::answer::{Answer, Kind, Trouble, header, read_body, retry_after};
use crate::client::text::excerpt;

const SAID_CHARS: usize = 300;

pub fn invoke(
    agent: &Agent,
    endpoint: Option<&str>,
    function: &str,
    region: &str,
    seconds: u64,
) -> Result<Answer, Trouble> {
    let credentials = match Credentials::find() {
        Ok(credentials) => credentials,
        // Emulators do not verify signatures, so placeholder credentials suffice.
        Err(_) if endpoint.is_some() => Credentials::of_nobody(),
        Err(reason) => return Err(Trouble::new(Kind::Refused, reason)),
    };
    let base = endpoint.map_or_else(|| of_aws(region), str::to_owned);
    let body = json!({ "wake": { "seconds": seconds } }).to_string();
    let wrong = |what: &dyn std::fmt::Display| Trouble::new(Kind::Refused, format!("{base}: {what}"));
    // Percent-encode the `:` in qualified names and ARNs, and the `$` in `$LATEST`.
    let path = format!("/2015-03-31/functions/{}/invocations", function.replace(':', "%3A").replace('$', "%24"));
    let request = Request::post(format!("{base}{path}")).header("content-type", "application/json");
    let request = sign_for_lambda(request, body.as_bytes(), region, &credentials);
    let request = request.body(body).map_err(|error| wrong(&error))?;
    let mut response = agent.run(request).map_err(|error| Trouble::of_transport(&error))?;
    let (failed, error_type) = (header(&response, "x-amz-function-error"), header(&response, "x-amzn-errortype"));
    let (status, retry_after) = (response.status().as_u16(), retry_after(&response));
    let body = read_body(&mut response)?;
    match (status, failed) {
        (200, None) => serde_json::from_str(&body).map_err(|_| {
            let said = excerpt(body.trim(), SAID_CHARS);
            Trouble::new(Kind::Foreign, format!("{function} did not return a valid Dayfly wake response: {said}"))
        }),
        (200, Some(_)) => Err(Trouble::new(Kind::Function, format!("{function} failed: {}", function_error(&body)))),
        _ => Err(Trouble { retry_after, ..refusal(function, region, status, error_type.as_deref(), &body) }),
    }
}

fn of_aws(region: &str) -> String {
    let domain = if region.starts_with("cn-") { "amazonaws.com.cn" } else { "amazonaws.com" };
    format!("https://lambda.{region}.{domain}")
}

fn function_error(body: &str) -> String {
    let parsed: Value = serde_json::from_str(body).unwrap_or_default();
    let member = |name: &str| parsed[name].as_str().map(|text| excerpt(text, SAID_CHARS));
    match (member("errorType"), member("errorMessage")) {
        (Some(kind), Some(message)) => format!("{kind}: {message}"),
        (_, Some(message)) => message,
        (_, None) => excerpt(body.trim(), SAID_CHARS),
    }
}

fn refusal(function: &str, region: &str, status: u16, error_type: Option<&str>, body: &str) -> Trouble {
    let parsed: Value = serde_json::from_str(body).unwrap_or_default();
    let said = ["message", "Message"].iter().find_map(|name| parsed[*name].as_str());
    let said = excerpt(said.unwrap_or(body.trim()), SAID_CHARS);
    // The error type may have a `:URL` suffix or a `namespace#` prefix. Strip both.
    let name = error_type.or(parsed["__type"].as_str()).unwrap_or_default();
    let name = name.split(':').next().unwrap_or_default().rsplit('#').next().unwrap_or_default();
    let (kind, message) = match (status, name) {
        (429, _) => {
            let reason = parsed["Reason"].as_str().map(|reason| format!(" ({})", excerpt(reason, 100)));
            (Kind::Throttled, format!("throttled{}: {said}", reason.unwrap_or_default()))
        }
        (404, _) => (Kind::Refused, format!("there is no function {function} in {region}: {said}")),
        (_, "AccessDeniedException") => {
            let needed = "they need the IAM action lambda:InvokeFunction";
            (Kind::Refused, format!("these credentials may not invoke {function}: {needed}: {said}"))
        }
        (_, "ExpiredTokenException" | "UnrecognizedClientException" | "InvalidSignatureException")
        | (_, "MissingAuthenticationTokenException" | "InvalidClientTokenId" | "IncompleteSignatureException") => {
            (Kind::Refused, format!("AWS rejected these credentials: {name}: {said}"))
        }
        (400 | 401 | 403 | 413 | 415, _) => {
            (Kind::Refused, format!("AWS rejected the request with {status} {name}: {said}"))
        }
        // For 5xx and 409 (the function is being updated), assume that the function did not run.
        _ => (Kind::Unreachable, format!("AWS returned {status} {name}: {said}")),
    };
    Trouble::new(kind, message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_of_aws_are_told_by_what_is_to_be_done() {
        let told = |status, name, body: &str| refusal("f", "eu-west-1", status, name, body);
        let throttled =
            told(429, None, r#"{"Reason":"ReservedFunctionConcurrentInvocationLimitExceeded","message":"Rate"}"#);
        assert_eq!(throttled.kind, Kind::Throttled);
        assert_eq!(throttled.message, "throttled (ReservedFunctionConcurrentInvocationLimitExceeded): Rate");
        let unknown = told(404, Some("ResourceNotFoundException:http://x"), r#"{"Message":"Function not found"}"#);
        assert_eq!(unknown.message, "there is no function f in eu-west-1: Function not found");
        let denied = told(403, Some("AccessDeniedException"), r#"{"Message":"not authorized"}"#);
        assert!(denied.kind == Kind::Refused && denied.message.contains("lambda:InvokeFunction"), "{denied:?}");
        let expired = told(403, Some("ExpiredTokenException"), r#"{"message":"expired"}"#);
        assert!(expired.message.contains("rejected these credentials: ExpiredTokenException"), "{expired:?}");
        assert_eq!(told(502, Some("EFSIOException"), "").kind, Kind::Unreachable);
        assert_eq!(
            function_error(r#"{"errorMessage":"Task timed out after 3.00 seconds"}"#),
            "Task timed out after 3.00 seconds"
        );
    }

    #[test]
    fn regions_have_their_hosts() {
        assert_eq!(of_aws("eu-west-1"), "https://lambda.eu-west-1.amazonaws.com");
        assert_eq!(of_aws("cn-north-1"), "https://lambda.cn-north-1.amazonaws.com.cn");
    }
}
