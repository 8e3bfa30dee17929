//! The engine's implementation of the driver's `Host` trait, and conversions between driver types
//! and WIT bindings.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use dayfly_amqp::Route;
use dayfly_driver::{Effects, FrameId, Host, Now, Receipt, Verdict};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::subscription::Watched;
use crate::contract::{self, Frame, Request, Response};
use crate::world::system_now;

/// The `Host` implementation for the tokio-based engine.
pub(super) struct Native;

/// A client request that is waiting to be passed to the component.
pub(super) struct Asked {
    pub(super) request: Request,
    pub(super) reply: Reply,
    /// Set to `true` when the component receives the request. `None` for peeks and watches, which
    /// never wait for a confirm.
    pub(super) taken: Option<Arc<AtomicBool>>,
}

/// The channel on which the result of a request is sent.
pub(super) enum Reply {
    /// A single response to an ordinary request.
    Once(oneshot::Sender<Response>),
    /// A subscription to the responses of a watched read.
    Changes(oneshot::Sender<Watched>),
}

/// A caller that is waiting for a broker confirm.
pub(super) enum Waiting {
    /// A client whose response is held until its write is confirmed.
    Client { answer: oneshot::Sender<Response>, response: Response },
    /// A caller of `Replica::deliver`, waiting for its messages to be processed.
    Bringer(oneshot::Sender<()>),
}

impl Waiting {
    pub(super) fn is_there(&self) -> bool {
        match self {
            Self::Client { answer, .. } => !answer.is_closed(),
            Self::Bringer(done) => !done.is_closed(),
        }
    }
}

impl Host for Native {
    type Frame = Frame;
    type Body = Bytes;
    type Request = Asked;
    type Answer = Waiting;

    fn frame_id(frame: &Frame) -> FrameId {
        frame.id
    }

    fn body_bytes(body: &Bytes) -> usize {
        body.len()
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

impl From<contract::Verdict> for Verdict {
    fn from(verdict: contract::Verdict) -> Self {
        match verdict {
            contract::Verdict::Confirmed => Self::Confirmed,
            contract::Verdict::Unroutable => Self::Unroutable,
            contract::Verdict::Failed => Self::Failed,
        }
    }
}

impl From<Verdict> for contract::Verdict {
    fn from(verdict: Verdict) -> Self {
        match verdict {
            Verdict::Confirmed => Self::Confirmed,
            Verdict::Unroutable => Self::Unroutable,
            Verdict::Failed => Self::Failed,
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
pub(super) struct Clock(Instant);

impl Clock {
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
