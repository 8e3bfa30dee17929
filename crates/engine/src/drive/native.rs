//! What the driver passes on for this host, and its words in those of the contract.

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

/// A host with tokio.
pub(super) struct Native;

/// A request that was not given to the component.
pub(super) struct Asked {
    pub(super) request: Request,
    pub(super) reply: Reply,
    /// To be told when it is given; none: whoever asks only looks, and waits for no frame.
    pub(super) taken: Option<Arc<AtomicBool>>,
}

/// Whom the answer goes to.
pub(super) enum Reply {
    /// A client that wants one.
    Once(oneshot::Sender<Response>),
    /// One that wants each.
    Changes(oneshot::Sender<Watched>),
}

/// Whoever waits for the broker.
pub(super) enum Waiting {
    /// A client, for its write.
    Client { answer: oneshot::Sender<Response>, response: Response },
    /// A host that brought messages.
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

/// The driver's clocks.
#[derive(Clone, Copy, Debug)]
pub(super) struct Clock(Instant);

impl Clock {
    pub(super) fn new() -> Self {
        Self(Instant::now())
    }

    pub(super) fn now(self) -> Now {
        Now { wall: system_now(), steady: self.0.elapsed() }
    }

    /// When the steady clock shows this.
    pub(super) fn at(self, steady: Duration) -> Instant {
        self.0 + steady
    }
}
