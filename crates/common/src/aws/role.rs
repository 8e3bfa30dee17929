//! The temporary credentials of an IAM role. This module decides what to read and request, and the
//! host does the I/O.

use std::net::IpAddr;

use http::Uri;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::Value;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::Credentials;
use super::xml::xml_texts;

/// The time limit of one request for credentials.
pub const REQUEST_MS: u32 = 5_000;
/// The largest accepted response.
pub const RESPONSE_BYTES_MAX: u32 = 64 << 10;
/// How long before their expiry credentials are replaced.
const REFRESH_AHEAD_MS: u64 = 300_000;
/// The shortest time between two refreshes while the credentials are still valid.
const REFRESH_PAUSE_MS: u64 = 10_000;
const ECS_ADDRESS: &str = "169.254.170.2";
/// The addresses of ECS and EKS that may receive the authorization token without TLS.
const CONTAINER_ADDRESSES: [&str; 3] = [ECS_ADDRESS, "169.254.170.23", "fd00:ec2::23"];
const INSTANCE_ENDPOINT: &str = "http://169.254.169.254";

/// A service that issues the credentials of a role.
#[derive(Clone, PartialEq, Eq)]
pub struct RoleSource(Source);

#[derive(Clone, PartialEq, Eq)]
enum Source {
    WebIdentity { url: String, role: String, session: String, token_file: String },
    Container { url: String, token: Option<String>, token_file: Option<String> },
    Instance { endpoint: String },
}

/// An HTTP request to a credential service. The host must not follow redirects.
pub struct RoleRequest {
    /// The HTTP method.
    pub method: &'static str,
    /// The absolute URL.
    pub url: String,
    /// The headers, which may hold a secret.
    pub headers: Vec<(String, String)>,
    /// The body, which may hold a secret.
    pub body: String,
}

/// What the host must do next to obtain credentials.
pub enum RoleStep {
    /// Read the file at this path.
    ReadFile(String),
    /// Send this request, and check its status with [`check_status`].
    Fetch(RoleRequest),
    /// Use these credentials until this Unix time in milliseconds.
    Done(Credentials, u64),
}

impl RoleSource {
    /// Returns the source that the environment names, if any. The instance metadata service is used
    /// only on request, because probing it delays every other machine's error.
    ///
    /// # Errors
    /// Fails if the variables are incomplete or invalid.
    pub fn find(variable: impl Fn(&str) -> Option<String>) -> Result<Option<Self>, String> {
        let relative =
            variable("AWS_CONTAINER_CREDENTIALS_RELATIVE_URI").map(|path| format!("http://{ECS_ADDRESS}{path}"));
        let endpoint = variable("AWS_EC2_METADATA_SERVICE_ENDPOINT");
        let is_disabled = variable("AWS_EC2_METADATA_DISABLED").map(|value| value.eq_ignore_ascii_case("true"));
        let source = if let Some(token_file) = variable("AWS_WEB_IDENTITY_TOKEN_FILE") {
            let role = variable("AWS_ROLE_ARN").ok_or("AWS_WEB_IDENTITY_TOKEN_FILE is set, but AWS_ROLE_ARN is not")?;
            let session = variable("AWS_ROLE_SESSION_NAME").unwrap_or_else(|| "dayfly".to_owned());
            Source::WebIdentity { url: sts_url(&variable), role, session, token_file }
        } else if let Some(url) = relative.or_else(|| variable("AWS_CONTAINER_CREDENTIALS_FULL_URI")) {
            check_container_url(&url)?;
            let token_file = variable("AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE");
            Source::Container { url, token: variable("AWS_CONTAINER_AUTHORIZATION_TOKEN"), token_file }
        } else if is_disabled.map_or(endpoint.is_some(), |is_disabled| !is_disabled) {
            let endpoint = endpoint.as_deref().unwrap_or(INSTANCE_ENDPOINT).trim_end_matches('/').to_owned();
            Source::Instance { endpoint }
        } else {
            return Ok(None);
        };
        Ok(Some(Self(source)))
    }

    /// Returns the next step, given the contents that the earlier steps have read.
    ///
    /// # Errors
    /// Fails if the last response holds no credentials.
    pub fn step(&self, results: &[String]) -> Result<RoleStep, String> {
        let fetch = |method, url: String, header: Option<(&str, &str)>, body| {
            let headers = header.map(|(name, value)| (name.to_owned(), value.trim().to_owned())).into_iter().collect();
            Ok(RoleStep::Fetch(RoleRequest { method, url, headers, body }))
        };
        let get = |url: String, header| fetch("GET", url, header, String::new());
        match (&self.0, results) {
            (Source::WebIdentity { token_file, .. } | Source::Container { token_file: Some(token_file), .. }, []) => {
                Ok(RoleStep::ReadFile(token_file.clone()))
            }
            (Source::WebIdentity { url, role, session, .. }, [token]) => {
                let [role, session, token] =
                    [role, session, token].map(|text| utf8_percent_encode(text.trim(), NON_ALPHANUMERIC));
                let body = format!(
                    "Action=AssumeRoleWithWebIdentity&Version=2011-06-15&RoleArn={role}&RoleSessionName={session}\
                     &WebIdentityToken={token}"
                );
                fetch("POST", url.clone(), Some(("content-type", "application/x-www-form-urlencoded")), body)
            }
            (Source::Container { url, token, .. }, []) => {
                get(url.clone(), token.as_deref().map(|token| ("authorization", token)))
            }
            (Source::Container { url, token_file: Some(_), .. }, [token]) => {
                get(url.clone(), Some(("authorization", token)))
            }
            (Source::Instance { endpoint }, []) => {
                let header = ("x-aws-ec2-metadata-token-ttl-seconds", "60");
                fetch("PUT", format!("{endpoint}/latest/api/token"), Some(header), String::new())
            }
            (Source::Instance { endpoint }, [token] | [token, _]) => {
                let role = results.get(1).and_then(|roles| roles.lines().next()).unwrap_or_default();
                let url = format!("{endpoint}/latest/meta-data/iam/security-credentials/{role}");
                get(url, Some(("x-aws-ec2-metadata-token", token)))
            }
            (Source::WebIdentity { .. }, [.., xml]) => finish(|name| xml_text(xml, name), "SessionToken"),
            (_, [.., json]) => {
                let json: Value = serde_json::from_str(json).unwrap_or_default();
                finish(|name| json[name].as_str().map(str::to_owned), "Token")
            }
        }
    }

    /// Returns the message for a failure to obtain credentials.
    pub fn failure(&self, reason: &str) -> String {
        let service = match self.0 {
            Source::WebIdentity { .. } => "STS for the web identity token",
            Source::Container { .. } => "the container credentials endpoint",
            Source::Instance { .. } => "the instance metadata service",
        };
        format!("cannot get AWS credentials from {service}: {reason}")
    }
}

/// Checks the status of a response from a credential service.
///
/// # Errors
/// Fails unless the status is 200. The message includes the error code of STS, if any.
pub fn check_status(status: u16, body: &str) -> Result<(), String> {
    if status == 200 {
        return Ok(());
    }
    let code = xml_text(body, "Code").filter(|code| code.len() <= 64);
    Err(format!("it responded with {status} {}", code.unwrap_or_default().escape_debug()).trim_end().to_owned())
}

/// The latest credentials of a role.
#[derive(Clone, Debug, Default)]
pub struct RoleCache {
    credentials: Option<Credentials>,
    expires_ms: u64,
    refreshed_ms: u64,
}

impl RoleCache {
    /// Creates an empty cache.
    pub const fn new() -> Self {
        Self { credentials: None, expires_ms: 0, refreshed_ms: 0 }
    }

    /// Returns the credentials, unless it is time to refresh them.
    pub fn current(&self, now_ms: u64) -> Option<&Credentials> {
        let is_due =
            now_ms + REFRESH_AHEAD_MS >= self.expires_ms && now_ms.abs_diff(self.refreshed_ms) >= REFRESH_PAUSE_MS;
        self.credentials.as_ref().filter(|_| !is_due && now_ms < self.expires_ms)
    }

    /// Records the outcome of a refresh, and returns the credentials to use.
    ///
    /// # Errors
    /// Fails if the refresh has failed and the earlier credentials have expired.
    pub fn refreshed(
        &mut self,
        outcome: Result<(Credentials, u64), String>,
        now_ms: u64,
    ) -> Result<Credentials, String> {
        self.refreshed_ms = now_ms;
        match outcome {
            Ok((credentials, expires_ms)) => {
                self.expires_ms = expires_ms;
                Ok(self.credentials.insert(credentials).clone())
            }
            Err(reason) => self.current(now_ms).cloned().ok_or(reason),
        }
    }
}

fn sts_url(variable: impl Fn(&str) -> Option<String>) -> String {
    let regional = || match variable("AWS_REGION").or_else(|| variable("AWS_DEFAULT_REGION")) {
        Some(region) if region.starts_with("cn-") => format!("https://sts.{region}.amazonaws.com.cn/"),
        Some(region) => format!("https://sts.{region}.amazonaws.com/"),
        None => "https://sts.amazonaws.com/".to_owned(),
    };
    variable("AWS_ENDPOINT_URL_STS").or_else(|| variable("AWS_ENDPOINT_URL")).unwrap_or_else(regional)
}

/// Applies the rule of the AWS SDKs, which keeps the authorization token off the network.
fn check_container_url(url: &str) -> Result<(), String> {
    let uri: Uri = url.parse().unwrap_or_default();
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
    let is_loopback = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
    match uri.scheme_str() {
        Some("https") => Ok(()),
        Some("http") if is_loopback || CONTAINER_ADDRESSES.contains(&host) => Ok(()),
        _ => Err("the URL of the container credentials must use https, or a loopback, ECS or EKS address".to_owned()),
    }
}

fn finish(field: impl Fn(&str) -> Option<String>, token_name: &str) -> Result<RoleStep, String> {
    let required = |name| field(name).filter(|text| !text.is_empty()).ok_or(format!("its response has no {name}"));
    let (access_key_id, secret_access_key) = (required("AccessKeyId")?, required("SecretAccessKey")?);
    let expires_ms = match field("Expiration").map(|text| OffsetDateTime::parse(&text, &Rfc3339)) {
        Some(Ok(time)) => u64::try_from(time.unix_timestamp()).unwrap_or(0) * 1_000,
        Some(Err(_)) => return Err("its response has a malformed Expiration".to_owned()),
        None => u64::MAX,
    };
    let session_token = field(token_name).filter(|text| !text.is_empty());
    Ok(RoleStep::Done(Credentials { access_key_id, secret_access_key, session_token }, expires_ms))
}

/// Returns the text of the first element with this name.
fn xml_text(xml: &str, name: &str) -> Option<String> {
    xml_texts(xml, name).next()
}

#[cfg(test)]
mod tests;
