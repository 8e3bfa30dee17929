//! Types for the webhook requests that triggers make (`wit/calls.wit`). The host chooses the HTTP
//! client; the `webhook` module provides one.

use wasmtime::component::{ComponentType, Lift, Lower};

/// An HTTP `POST` request of a trigger (`calls.call`). It does not implement `Debug`, since its URL
/// and headers may contain secrets.
#[derive(Clone, ComponentType, Lift)]
#[component(record)]
#[allow(missing_docs, reason = "documented in wit/")]
pub struct Call {
    pub id: u64,
    pub url: String,
    pub headers: Vec<(String, String)>,
    pub body: Vec<u8>,
    #[component(name = "aws-region")]
    pub aws_region: Option<String>,
}

/// The status and `Location` header of a webhook response (`calls.reply`).
#[derive(Clone, Debug, PartialEq, Eq, ComponentType, Lower)]
#[component(record)]
#[allow(missing_docs, reason = "documented in wit/")]
pub struct CallReply {
    pub status: u16,
    pub location: Option<String>,
}

/// The hosts that a replica's triggers may call, and the HTTP client to use.
#[derive(Clone, Debug)]
pub struct Calls {
    /// The value of the `trigger-hosts` setting, which the component parses.
    pub hosts: String,
    /// Sends one request without following redirects. It may block for up to 10 s.
    pub post: fn(&Call) -> Result<CallReply, String>,
}
