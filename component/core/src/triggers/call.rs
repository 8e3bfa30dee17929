//! The outgoing HTTP requests that triggers make, including redirect handling. The public types
//! mirror `wit/calls.wit`.

use super::url::{TriggerHosts, Url};

const REDIRECTS_MAX: u8 = 5;

/// An HTTP `POST` request for the host to send.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TriggerCall {
    /// Identifies the request when the host reports its outcome.
    pub id: u64,
    /// The absolute target URL.
    pub url: String,
    /// Header names and values. Names are lowercase.
    pub headers: Vec<(String, String)>,
    /// The request body, as JSON.
    pub body: Vec<u8>,
    /// If set, the program that runs the replica signs the request for AWS Lambda in this region.
    pub aws_region: Option<String>,
}

/// The parts of the HTTP response to a trigger call that the replica needs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TriggerCallReply {
    /// The HTTP status code.
    pub status: u16,
    /// The `Location` header, if present.
    pub location: Option<String>,
}

/// The HTTP action of a trigger, updated as redirects are followed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct HttpAction {
    pub url: Url,
    /// Extra headers from the trigger's definition.
    pub headers: Vec<(String, String)>,
    /// A custom body to send instead of the default event JSON.
    pub body: Option<String>,
    pub aws_region: Option<String>,
    pub redirects: u8,
}

impl HttpAction {
    pub fn new(url: Url) -> Self {
        Self { url, headers: Vec::new(), body: None, aws_region: None, redirects: 0 }
    }

    /// Builds the HTTP request for `event`. The trigger's id is sent as the idempotency key.
    pub fn call(&self, id: u64, trigger_id: &str, event: &str) -> TriggerCall {
        let mut headers = self.headers.clone();
        if headers.iter().all(|(name, _)| name != "content-type") {
            headers.push(("content-type".into(), "application/json".into()));
        }
        headers.push(("idempotency-key".into(), trigger_id.into()));
        let body = self.body.as_deref().unwrap_or(event).into();
        TriggerCall { id, url: self.url.to_string(), headers, body, aws_region: self.aws_region.clone() }
    }

    /// Handles the HTTP response. Returns `true` on success, or `false` after a redirect, in which
    /// case the request must be sent again to the updated URL.
    pub fn handle_reply(
        &mut self,
        TriggerCallReply { status, location }: TriggerCallReply,
        hosts: &TriggerHosts,
    ) -> Result<bool, String> {
        let from = self.url.authority();
        match (status, location) {
            // 303 See Other means that the request was processed, so treat it as success and do not
            // follow the redirect.
            (200..=299 | 303, _) => Ok(true),
            (301 | 302 | 307 | 308, Some(location)) if self.aws_region.is_none() => self
                .redirect(&location, hosts)
                .map(|()| false)
                .map_err(|why| format!("a redirect from {from} was not followed: {why}")),
            _ => Err(format!("{from} answered {status}")),
        }
    }

    fn redirect(&mut self, location: &str, hosts: &TriggerHosts) -> Result<(), String> {
        if self.redirects == REDIRECTS_MAX {
            return Err(format!("the limit of {REDIRECTS_MAX} redirects was reached"));
        }
        let next = self.url.follow(location)?;
        hosts.check(&next)?;
        if next.origin() != self.url.origin() {
            // Do not leak credentials in custom headers to a different origin.
            self.headers.clear();
        }
        (self.url, self.redirects) = (next, self.redirects + 1);
        Ok(())
    }
}
