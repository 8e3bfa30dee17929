//! The HTTP requests of triggers. The counterpart of `wit/calls.wit`, where each item is explained.

use super::url::{Hosts, Url};

const REDIRECTS_MAX: u8 = 5;

/// A `POST` for the host to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Call {
    /// To be named with its outcome.
    pub id: u64,
    /// Where to.
    pub url: String,
    /// Names in lower case.
    pub headers: Vec<(String, String)>,
    /// JSON.
    pub body: Vec<u8>,
    /// The region of AWS Lambda for which it is to be signed.
    pub aws_region: Option<String>,
}

/// The head of the answer to a call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The HTTP status.
    pub status: u16,
    /// The header `location`.
    pub location: Option<String>,
}

/// What a trigger posts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Post {
    pub url: Url,
    /// Those of the definition.
    pub headers: Vec<(String, String)>,
    /// In place of the event.
    pub body: Option<String>,
    pub aws_region: Option<String>,
    pub redirects: u8,
}

impl Post {
    pub fn new(url: Url) -> Self {
        Self { url, headers: Vec::new(), body: None, aws_region: None, redirects: 0 }
    }

    /// The request for this event of the trigger with this id.
    pub fn call(&self, id: u64, trigger_id: &str, event: &str) -> Call {
        let mut headers = self.headers.clone();
        if headers.iter().all(|(name, _)| name != "content-type") {
            headers.push(("content-type".into(), "application/json".into()));
        }
        headers.push(("idempotency-key".into(), trigger_id.into()));
        let body = self.body.as_deref().unwrap_or(event).into();
        Call { id, url: self.url.to_string(), headers, body, aws_region: self.aws_region.clone() }
    }

    /// Gives whether it is done. If not, it leads to where it was redirected now.
    pub fn take_reply(&mut self, Reply { status, location }: Reply, hosts: &Hosts) -> Result<bool, String> {
        let from = self.url.authority();
        match (status, location) {
            // 303 says that the request was carried out, and where its result is.
            (200..=299 | 303, _) => Ok(true),
            (301 | 302 | 307 | 308, Some(location)) if self.aws_region.is_none() => self
                .redirect(&location, hosts)
                .map(|()| false)
                .map_err(|why| format!("a redirect from {from} is refused: {why}")),
            _ => Err(format!("{from} answered {status}")),
        }
    }

    fn redirect(&mut self, location: &str, hosts: &Hosts) -> Result<(), String> {
        if self.redirects == REDIRECTS_MAX {
            return Err(format!("{REDIRECTS_MAX} were followed already"));
        }
        let next = self.url.follow(location)?;
        hosts.check(&next)?;
        if next.origin() != self.url.origin() {
            // They may be credentials for the first.
            self.headers.clear();
        }
        (self.url, self.redirects) = (next, self.redirects + 1);
        Ok(())
    }
}
