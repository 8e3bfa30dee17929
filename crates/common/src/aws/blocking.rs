//! Obtains credentials with blocking I/O, for native hosts and the command line.

use std::io::Read;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use http::Request;
use ureq::Agent;

use super::Credentials;
use super::role::{REQUEST_MS, RESPONSE_BYTES_MAX, RoleCache, RoleRequest, RoleSource, RoleStep, check_status};
use crate::clock::system_now;
use crate::http::outbound;

const NONE: &str = "no AWS credentials found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or set AWS_PROFILE to a \
    profile with a key pair in ~/.aws/credentials. For the role of an EC2 instance, set \
    AWS_EC2_METADATA_DISABLED=false. For single sign-on or credential_process, export a key pair with \
    eval \"$(aws configure export-credentials --format env)\"";

/// It is locked during a refresh, so that concurrent callers share one.
static CACHE: Mutex<RoleCache> = Mutex::new(RoleCache::new());

enum Configured {
    Keys(Credentials),
    Role(RoleSource),
}

impl Credentials {
    /// Returns the credentials in the environment or the shared credentials file, or else those of
    /// the [role](RoleSource::find). Only a role's are cached, so the file can change at any time.
    ///
    /// # Errors
    /// Fails if the credentials are missing or incomplete, or their service does not supply them.
    pub fn find() -> Result<Self, String> {
        let source = match configured()? {
            Configured::Keys(credentials) => return Ok(credentials),
            Configured::Role(source) => source,
        };
        let now_ms = || system_now().as_millis() as u64;
        let mut cache = CACHE.lock().unwrap_or_else(PoisonError::into_inner);
        match cache.current(now_ms()) {
            Some(credentials) => Ok(credentials.clone()),
            None => cache.refreshed(refresh(&source).map_err(|reason| source.failure(&reason)), now_ms()),
        }
    }

    /// Checks that a source of credentials is configured, without contacting it.
    ///
    /// # Errors
    /// Fails if there is none, or its settings are invalid.
    pub fn check_configured() -> Result<(), String> {
        configured().map(drop)
    }
}

fn configured() -> Result<Configured, String> {
    let variable = |name: &str| std::env::var(name).ok().filter(|value| !value.is_empty());
    match Credentials::find_in(variable)? {
        Some(credentials) => Ok(Configured::Keys(credentials)),
        None => RoleSource::find(variable)?.map(Configured::Role).ok_or_else(|| NONE.to_owned()),
    }
}

fn refresh(source: &RoleSource) -> Result<(Credentials, u64), String> {
    let mut results = Vec::new();
    loop {
        results.push(match source.step(&results)? {
            RoleStep::ReadFile(path) => {
                std::fs::read_to_string(&path).map_err(|error| format!("cannot read {path}: {error}"))?
            }
            RoleStep::Fetch(request) => fetch(request)?,
            RoleStep::Done(credentials, expires_ms) => return Ok((credentials, expires_ms)),
        });
    }
}

fn fetch(RoleRequest { method, url, headers, body }: RoleRequest) -> Result<String, String> {
    let config = Agent::config_builder()
        .http_status_as_error(false)
        .max_redirects(0)
        .timeout_global(Some(Duration::from_millis(REQUEST_MS.into())));
    // Plain HTTP goes to a service on this machine, which a proxy cannot reach.
    let proxy = url.parse().ok().filter(|_| url.starts_with("https")).and_then(|uri| outbound::proxy_for(&uri));
    let agent: Agent = config.proxy(proxy).tls_config(outbound::tls(None)?).build().into();
    let request = Request::builder().method(method).uri(url);
    let request = headers.into_iter().fold(request, |request, (name, value)| request.header(name, value));
    let malformed = |_| "its URL or token is malformed";
    let sent = match method {
        "GET" => agent.run(request.body(()).map_err(malformed)?),
        _ => agent.run(request.body(body).map_err(malformed)?),
    };
    let (head, body) = sent.map_err(|error| format!("no response: {error}"))?.into_parts();
    let mut text = String::new();
    let read = body.into_reader().take(RESPONSE_BYTES_MAX.into()).read_to_string(&mut text);
    read.map_err(|error| format!("cannot read its response: {error}"))?;
    check_status(head.status.as_u16(), &text).map(|()| text)
}
