//! The messages from a replica's handles to its event loop.

use std::time::Duration;

use tokio::sync::oneshot;

use super::clients::Watched;
use crate::contract::{Request, Response, Timestamp};
use crate::options::Grant;
use crate::replica::InvokeError;

/// Receives a response. It is dropped if the replica has not accepted the request.
pub(crate) type Responder = oneshot::Sender<Result<Response, InvokeError>>;

pub(crate) enum LoopCommand {
    Request(ClientRequest),
    /// Serves a read without waking the replica. A frozen replica drops it.
    Peek(Request, oneshot::Sender<Response>),
    /// Runs after all earlier requests. The channel is signalled once it has taken effect.
    Control(Control, oneshot::Sender<()>),
}

pub(crate) enum ClientRequest {
    Invoke(Request, Responder),
    Watch(Request, oneshot::Sender<Watched>),
    Save(Responder),
}

/// [`crate::Replica`] documents each of these at the method of the same name.
pub(crate) enum Control {
    Wake(Timestamp),
    Grant(Grant),
    KeepPolling(Duration),
    Finish,
    Deliver(Vec<Vec<u8>>),
    Suspend(Duration),
    Leave(Duration),
}

impl LoopCommand {
    /// Returns whether the command must wait for the end of a freeze that has begun.
    pub(super) fn needs_awake_replica(&self) -> bool {
        !matches!(self, Self::Control(Control::Suspend(_) | Control::Finish, _))
    }
}
