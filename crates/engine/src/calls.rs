//! Configures the webhook requests that triggers make (`wit/calls.wit`). The host chooses the HTTP
//! client; the `webhook` module provides one.

use crate::contract::{Call, CallReply};

/// The hosts that a replica's triggers may call, and the HTTP client to use.
#[derive(Clone, Debug)]
pub struct Calls {
    /// The value of the `trigger-hosts` setting, which the component parses.
    pub hosts: String,
    /// Sends one request without following redirects. It may block for up to 10 s.
    pub post: fn(&Call) -> Result<CallReply, String>,
}
