//! The engine's implementation of the driver's `Host` trait, and conversions between driver types
//! and WIT bindings.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use dayfly_amqp::Route;
use dayfly_common::http::confirm::BrokerWait;
use dayfly_driver::{BrokerOutcome, Effects, FrameId, Host, Now, Receipt};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::subscription::Watched;
use crate::checkpoint::CheckpointError;
use crate::contract::{self, Frame, Request, Response};
use crate::world::system_now;

/// Receives the result of a save. The channel closes if the replica stops or discards its state
/// first.
pub(crate) type SaveOutcome = oneshot::Receiver<Result<(), CheckpointError>>;

/// The `Host` implementation for the tokio-based engine.
pub(super) struct Native;

/// A client request that is waiting to be passed to the component.
pub(super) struct QueuedInvocation {
    pub(super) request: Request,
    pub(super) reply: ResponseChannel,
    /// Set to `true` when the component receives the request. `None` for read-only monitoring and
    /// watch requests, which never wait for the broker to confirm a write.
    pub(super) taken: Option<Arc<AtomicBool>>,
}

impl QueuedInvocation {
    /// Creates a forced save. Like a client request, it wakes the replica and runs after the
    /// requests before it.
    pub(super) fn save(outcome: oneshot::Sender<SaveOutcome>) -> Self {
        let (method, path, query, headers, body) = Default::default();
        Self {
            request: Request { method, path, query, headers, body },
            reply: ResponseChannel::Saved(outcome),
            taken: None,
        }
    }
}

/// The channel on which the result of a request is sent.
pub(super) enum ResponseChannel {
    /// A single response to an ordinary request.
    Once(oneshot::Sender<Response>),
    /// A subscription to the responses of a watched read.
    Changes(oneshot::Sender<Watched>),
    /// The outcome of a forced save. The component does not receive the request.
    Saved(oneshot::Sender<SaveOutcome>),
}

/// A caller that is waiting for a broker confirm.
pub(super) enum ConfirmWaiter {
    /// A client whose response is held until its write is confirmed.
    Client { reply: oneshot::Sender<Response>, response: Response, wait: BrokerWait },
    /// A caller of `Replica::deliver`, waiting for its messages to be processed.
    Delivery(oneshot::Sender<()>),
}

impl ConfirmWaiter {
    pub(super) fn is_connected(&self) -> bool {
        match self {
            Self::Client { reply, .. } => !reply.is_closed(),
            Self::Delivery(done) => !done.is_closed(),
        }
    }
}

impl Host for Native {
    type Frame = Frame;
    type Body = Bytes;
    type Request = QueuedInvocation;
    type Answer = ConfirmWaiter;

    fn frame_id(frame: &Frame) -> FrameId {
        frame.id
    }

    fn body_bytes(body: &Bytes) -> usize {
        body.len()
    }

    fn frame_content(frame: &Frame) -> Option<&[u8]> {
        Some(&frame.body)
    }

    fn body_content(body: &Bytes) -> Option<&[u8]> {
        Some(body)
    }
}

impl From<contract::Effects> for Effects<Frame> {
    fn from(effects: contract::Effects) -> Self {
        let contract::Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with } = effects;
        Self { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with }
    }
}

impl<'a> From<&'a contract::Route> for Route<&'a str> {
    fn from(route: &'a contract::Route) -> Self {
        match route {
            contract::Route::Everyone => Self::Everyone,
            contract::Route::One(name) => Self::One(name),
            contract::Route::Anyone => Self::Anyone,
            contract::Route::Combiner => Self::Combiner,
            contract::Route::Log => Self::Log,
        }
    }
}

impl From<contract::Verdict> for BrokerOutcome {
    fn from(outcome: contract::Verdict) -> Self {
        match outcome {
            contract::Verdict::Confirmed => Self::Confirmed,
            contract::Verdict::Unroutable => Self::Unroutable,
            contract::Verdict::Failed => Self::Failed,
        }
    }
}

impl From<BrokerOutcome> for contract::Verdict {
    fn from(outcome: BrokerOutcome) -> Self {
        match outcome {
            BrokerOutcome::Confirmed => Self::Confirmed,
            BrokerOutcome::Unroutable => Self::Unroutable,
            BrokerOutcome::Failed => Self::Failed,
        }
    }
}

impl From<Receipt> for contract::Receipt {
    fn from(receipt: Receipt) -> Self {
        Self { id: receipt.id, verdict: receipt.verdict.into() }
    }
}

/// Supplies the driver's time. Holds the instant at which its monotonic clock reads zero.
#[derive(Clone, Copy, Debug)]
pub(super) struct DriverClock(Instant);

impl DriverClock {
    pub(super) fn new() -> Self {
        Self(Instant::now())
    }

    pub(super) fn now(self) -> Now {
        Now { wall: system_now(), steady: self.0.elapsed() }
    }

    /// Converts a reading of the driver's monotonic clock to an `Instant`.
    pub(super) fn at(self, steady: Duration) -> Instant {
        self.0 + steady
    }
}
