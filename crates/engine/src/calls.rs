//! The HTTP requests of triggers (`wit/calls.wit`). The host chooses the HTTP client, and the
//! module `webhook` has one.

use wasmtime::component::{ComponentType, Lift, Lower};

/// `calls.call`: a `POST`. It has no `Debug`, since its URL and headers may be secret.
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

/// `calls.reply`: the head of an answer.
#[derive(Clone, Debug, PartialEq, Eq, ComponentType, Lower)]
#[component(record)]
#[allow(missing_docs, reason = "documented in wit/")]
pub struct CallReply {
    pub status: u16,
    pub location: Option<String>,
}

/// Where a replica's triggers may call, and how.
#[derive(Clone, Debug)]
pub struct Calls {
    /// The setting `trigger-hosts`, which only the component reads.
    pub hosts: String,
    /// Makes one request, and follows no redirect. It may block for 10 s.
    pub post: fn(&Call) -> Result<CallReply, String>,
}
