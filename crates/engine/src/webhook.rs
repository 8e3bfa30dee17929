//! A blocking HTTP client for the webhook calls of triggers (`wit/calls.wit`).

use std::time::Duration;

use crate::Calls;
use crate::contract::{Call, CallReply};
use dayfly_common::aws::{Credentials, sign_for_lambda};
use dayfly_common::http::outbound;
use ureq::Agent;
use ureq::http::Uri;
use ureq::http::request::Builder;

/// Timeout of a call, from the DNS lookup to the end of the response headers.
const CALL_MAX: Duration = Duration::from_secs(10);
/// Maximum size of the response headers. The body is never read.
const HEAD_BYTES_MAX: usize = 64 << 10;
const MALFORMED: &str = "the URL or a header is malformed";

/// Returns the webhook configuration that lets a replica call `hosts`, the value of the
/// `trigger-hosts` setting.
pub fn calls(hosts: String) -> Calls {
    Calls { hosts, post }
}

fn post(call: &Call) -> Result<CallReply, String> {
    let uri: Uri = call.url.parse().map_err(|_| MALFORMED)?;
    let reply = send(call, &uri)?;
    // Log only the host, because the path, query and headers may contain secrets.
    let host = uri.host().unwrap_or_default();
    match reply.status {
        status @ ..400 => tracing::debug!(host, status, "trigger call"),
        status => tracing::info!(host, status, "trigger call"),
    }
    Ok(reply)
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
    let response = agent(uri, CALL_MAX)?.run(request).map_err(|error| match error {
        ureq::Error::Timeout(_) => format!("no response within {} s", CALL_MAX.as_secs()),
        // Replace these messages, because they may quote a URL that contains secrets.
        ureq::Error::BadUri(_) | ureq::Error::Http(_) => MALFORMED.to_owned(),
        error => format!("no response: {error}"),
    })?;
    let location = response.headers().get("location").and_then(|location| location.to_str().ok());
    Ok(CallReply { status: response.status().as_u16(), location: location.map(str::to_owned) })
}

/// Creates a client for a single call. Calls are rare, and a pooled connection would not survive a
/// freeze.
pub(crate) fn agent(uri: &Uri, timeout: Duration) -> Result<Agent, String> {
    let config = Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .max_response_header_size(HEAD_BYTES_MAX)
        .timeout_global(Some(timeout))
        .user_agent("dayfly");
    Ok(config.proxy(outbound::proxy_for(uri)).tls_config(outbound::tls(None)?).build().into())
}
