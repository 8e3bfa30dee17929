//! Obtains the AWS credentials with which triggers invoke Lambda functions.

use dayfly_common::aws::Credentials;
use dayfly_common::aws::role::{REQUEST_MS, RESPONSE_BYTES_MAX, RoleCache, RoleSource, RoleStep, check_status};

use crate::wit::{Command, Fetch, Outcome};

const NONE: &str = "no AWS credentials found: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or run with a role";

/// Where credentials come from.
#[derive(Clone)]
pub enum CredentialSource {
    /// The credentials in the environment, or why there are none.
    Fixed(Result<Credentials, String>),
    /// A role, whose credentials are fetched and refreshed.
    Role(RoleSource),
}

impl CredentialSource {
    /// Selects the source that the environment variables name.
    pub fn find(variable: impl Fn(&str) -> Option<String>) -> Self {
        if let Some((access_key_id, secret_access_key)) =
            variable("AWS_ACCESS_KEY_ID").zip(variable("AWS_SECRET_ACCESS_KEY"))
        {
            let session_token = variable("AWS_SESSION_TOKEN");
            return Self::Fixed(Ok(Credentials { access_key_id, secret_access_key, session_token }));
        }
        match RoleSource::find(variable) {
            Ok(Some(source)) => Self::Role(source),
            Ok(None) => Self::Fixed(Err(NONE.to_owned())),
            Err(reason) => Self::Fixed(Err(reason)),
        }
    }
}

/// The state of a lookup.
pub enum Lookup {
    Done(Result<Credentials, String>),
    /// The host must run this command, given its operation id, and pass on the outcome.
    Needs(Box<dyn FnOnce(u32) -> Command + Send>),
}

/// The credentials of a role, and the progress of their refresh.
#[derive(Clone, Default)]
pub struct RoleCredentials {
    cache: RoleCache,
    results: Vec<String>,
}

impl RoleCredentials {
    /// Starts a lookup, or with an `outcome` continues it.
    pub fn look_up(&mut self, source: &CredentialSource, outcome: Option<Outcome>, now_ms: u64) -> Lookup {
        let source = match source {
            CredentialSource::Fixed(credentials) => return Lookup::Done(credentials.clone()),
            CredentialSource::Role(source) => source,
        };
        let read = match (outcome, self.cache.current(now_ms)) {
            (Some(outcome), _) => text_of(outcome).map(|text| self.results.push(text)),
            (None, Some(credentials)) => return Lookup::Done(Ok(credentials.clone())),
            (None, None) => {
                self.results.clear();
                Ok(())
            }
        };
        let outcome = match read.and_then(|()| source.step(&self.results)) {
            Ok(RoleStep::ReadFile(path)) => return Lookup::Needs(Box::new(|id| Command::ReadFile((id, path)))),
            Ok(RoleStep::Fetch(request)) => {
                return Lookup::Needs(Box::new(|id| {
                    Command::Fetch(Fetch {
                        id,
                        method: request.method.to_owned(),
                        url: request.url,
                        headers: request.headers,
                        body: request.body.into_bytes(),
                        timeout_ms: REQUEST_MS,
                        read_bytes: RESPONSE_BYTES_MAX,
                    })
                }));
            }
            Ok(RoleStep::Done(credentials, expires_ms)) => Ok((credentials, expires_ms)),
            Err(reason) => Err(source.failure(&reason)),
        };
        Lookup::Done(self.cache.refreshed(outcome, now_ms))
    }
}

fn text_of(outcome: Outcome) -> Result<String, String> {
    let (status, body) = match outcome {
        Outcome::Value(body) => (200, body),
        Outcome::Fetched((status, _, body)) => (status, body),
        other => return Err(other.into_error()),
    };
    let text = String::from_utf8_lossy(&body).into_owned();
    check_status(status, &text).map(|()| text)
}
