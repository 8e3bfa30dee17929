//! Makes the calls of triggers for the engine (`wit/calls.wit`), and signs requests to AWS Lambda.

use std::net::IpAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dayfly_bucket::Credentials;
use dayfly_engine::{Call, CallReply, Calls};
use dayfly_signature::{KeyPair, Request, sign};
use ureq::Agent;
use ureq::http::Uri;
use ureq::http::request::Builder;

/// How long a call may take, from looking up the name to the head of the answer.
const CALL_MAX: Duration = Duration::from_secs(10);
/// How long that head may be. The body is never read.
const HEAD_BYTES_MAX: usize = 64 << 10;
const MALFORMED: &str = "the URL or a header is malformed";

/// What lets a replica call the hosts of the setting `trigger-hosts`.
pub fn calls(hosts: String) -> Calls {
    Calls { hosts, post }
}

fn post(call: &Call) -> Result<CallReply, String> {
    let uri: Uri = call.url.parse().map_err(|_| MALFORMED)?;
    let outcome = send(call, &uri);
    // Path, query and headers may be secret.
    let host = uri.host().unwrap_or_default();
    match &outcome {
        Ok(reply) if reply.status < 400 => tracing::debug!(host, status = reply.status, "call of a trigger"),
        Ok(reply) => tracing::info!(host, status = reply.status, "call of a trigger"),
        Err(reason) => tracing::info!(host, "call of a trigger: {reason}"),
    }
    outcome
}

fn send(call: &Call, uri: &Uri) -> Result<CallReply, String> {
    let mut request = Builder::new().method("POST").uri(uri);
    for (name, value) in &call.headers {
        request = request.header(name, value);
    }
    if let Some(region) = &call.aws_region {
        request = sign_for_lambda(request, &call.body, region, &Credentials::find()?);
    }
    let request = request.body(&call.body[..]).map_err(|_| MALFORMED)?;
    let response = agent(uri).run(request).map_err(|error| match error {
        ureq::Error::Timeout(_) => format!("no answer within {} s", CALL_MAX.as_secs()),
        // Their texts may quote the URL.
        ureq::Error::BadUri(_) | ureq::Error::Http(_) => MALFORMED.to_owned(),
        error => format!("no answer: {error}"),
    })?;
    let location = response.headers().get("location").and_then(|location| location.to_str().ok());
    Ok(CallReply { status: response.status().as_u16(), location: location.map(str::to_owned) })
}

/// A client for one call: they are seldom, and a connection that is kept would not outlast a freeze.
fn agent(uri: &Uri) -> Agent {
    let config = Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .max_response_header_size(HEAD_BYTES_MAX)
        .timeout_global(Some(CALL_MAX))
        .user_agent("dayfly");
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_local = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    // Others go by the proxy of the environment, as requests to an object store do.
    if is_local { config.proxy(None) } else { config }.build().into()
}

/// Signs a request to the Invoke API or to a function URL. One that is malformed stays so, and fails when it is built.
pub fn sign_for_lambda(request: Builder, body: &[u8], region: &str, credentials: &Credentials) -> Builder {
    let (Some(method), Some(uri)) = (request.method_ref(), request.uri_ref()) else { return request };
    let name = uri.host().unwrap_or_default();
    let host = uri.port().map_or_else(|| name.to_owned(), |port| format!("{name}:{port}"));
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
    let (method, path, query) = (method.as_str(), uri.path(), uri.query().unwrap_or_default());
    let Credentials { access_key_id, secret_access_key, session_token } = credentials;
    let keys = KeyPair { access_key_id, secret_access_key, session_token: session_token.as_deref() };
    let headers = sign(Request { method, host: &host, path, query, body, region, service: "lambda", now_s }, keys);
    // The HTTP client would leave out a default port, and so send another host than was signed.
    headers.into_iter().fold(request.header("host", host), |request, (name, value)| request.header(name, value))
}
