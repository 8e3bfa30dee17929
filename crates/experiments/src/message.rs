//! Messages exchanged between the simulated hosts, broker, platform and clients.

use std::sync::Arc;

use dayfly_engine::Source;
use dayfly_engine::contract::{FrameId, Receipt, Request, Route};

use super::virtual_time::VirtualMicros;

/// Identifies a replica within a run. Ids are assigned in start order and never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ModelNodeId(pub u32);

impl ModelNodeId {
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// The kind of destination of a frame. Hosts cannot decode frames, so the metrics classify them by
/// destination: every frame for a single replica (`One` or `Anyone`) counts as repair traffic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ModelRouteKind {
    Everyone,
    /// To one named replica: repair responses, and requests to a specific peer.
    One,
    /// To any one replica: repair requests.
    Anyone,
    /// To the combiner.
    Combiner,
    /// To the broker log only. This route carries full snapshots of the state.
    Log,
}

impl ModelRouteKind {
    pub const ALL: [Self; 5] = [Self::Everyone, Self::One, Self::Anyone, Self::Combiner, Self::Log];

    pub fn name(self) -> &'static str {
        match self {
            Self::Everyone => "everyone",
            Self::One => "one",
            Self::Anyone => "anyone",
            Self::Combiner => "combiner",
            Self::Log => "log",
        }
    }

    pub fn of(route: &Route) -> Self {
        match route {
            Route::Everyone => Self::Everyone,
            Route::One(_) => Self::One,
            Route::Anyone => Self::Anyone,
            Route::Combiner => Self::Combiner,
            Route::Log => Self::Log,
        }
    }
}

/// The contents of a frame, shared by all of its queued copies.
#[derive(Debug)]
pub struct ModelFrameBody {
    pub bytes: Vec<u8>,
    /// Hash of `bytes`, which is mixed into the hash that checks a run for determinism.
    pub digest: u64,
    pub elements: u64,
}

/// A frame that a replica publishes to the broker.
#[derive(Debug)]
pub struct ModelFrame {
    /// The id assigned by the sender, which the broker's receipt refers to.
    pub id: FrameId,
    pub route: Route,
    pub body: Arc<ModelFrameBody>,
    pub ttl_ms: Option<u32>,
}

/// A frame in a broker queue, with its sender and route kind.
#[derive(Clone, Debug)]
pub struct ModelMessage {
    pub body: Arc<ModelFrameBody>,
    pub from: ModelNodeId,
    pub route_kind: ModelRouteKind,
}

impl AsRef<[u8]> for ModelMessage {
    fn as_ref(&self) -> &[u8] {
        &self.body.bytes
    }
}

#[derive(Clone, Debug)]
pub struct ModelInvocation {
    pub id: u64,
    /// The HTTP request, or `None` if the invocation only wakes the replica.
    pub request: Option<Box<Request>>,
    pub wants_body: bool,
    /// Whether to measure when other replicas see this request's write.
    pub track: bool,
}

/// An event that a replica's host receives from the broker, platform or coordinator.
#[derive(Debug)]
pub enum ModelHostInput {
    /// Starts the replica.
    Start,
    /// Connection `link` is established, and the inbox holds `backlog` messages.
    Attached { link: u32, backlog: usize },
    /// The broker delivers a message on connection `link`.
    Deliver { link: u32, source: Source, tag: u64, body: Arc<ModelFrameBody> },
    /// The broker reports the outcome of a publish on connection `link`.
    Settled { link: u32, receipt: Receipt },
    /// The next batch of the broker log. `end` marks the last batch.
    Log { link: u32, bodies: Vec<Arc<ModelFrameBody>>, end: bool },
    /// The broker connection was lost.
    Cut,
    /// The platform invokes the replica.
    Invoke(Box<ModelInvocation>),
    /// Makes the host report when the replica has seen the write identified by the session `token`.
    Watch { write: u64, token: Arc<str> },
    /// Kills the replica without a graceful shutdown.
    Kill,
}

/// An input for a host, with its arrival time and recipient.
pub type ScheduledInput = (VirtualMicros, ModelNodeId, ModelHostInput);

/// An action of a replica's host and its time. The times of one host's outputs never decrease.
#[derive(Debug)]
pub struct ModelHostOutput {
    pub at: VirtualMicros,
    pub action: ModelHostAction,
}

#[derive(Debug)]
pub enum ModelHostAction {
    /// Opens a broker connection with the id `link`.
    Attach { link: u32 },
    /// Closes the broker connection, or loses it because the replica stopped.
    Detach,
    /// Publishes a frame on connection `link`.
    Publish { link: u32, frame: ModelFrame },
    /// Starts (`true`) or stops (`false`) consuming the shared `anyone` queue, which carries
    /// requests that any one replica may serve.
    Serve(bool),
    /// Acknowledges the messages with these delivery tags.
    Acknowledge(Vec<u64>),
    /// Requests the contents of the broker log.
    ReadLog { link: u32 },
    /// Responds to an invocation.
    ModelResponse(Box<ModelResponse>),
    /// The replica finished bootstrapping for the first time. `periods` is the number of times it
    /// had been woken by then.
    Complete { periods: u32 },
    /// The replica is now frozen.
    Frozen,
    /// The replica has stopped permanently.
    Ended(ModelExitReason),
    /// The replica has received a write whose propagation time is being measured.
    Seen { write: u64 },
    /// The replica was frozen or stopped before it received a write whose propagation time is being
    /// measured.
    Gone { write: u64 },
}

#[derive(Debug)]
pub struct ModelResponse {
    pub id: u64,
    /// The HTTP status, or 0 if the invocation had no request. A write that the broker did not
    /// confirm in time has status 503.
    pub status: u16,
    pub body: Vec<u8>,
    /// The time at which the replica applied the request.
    pub applied: VirtualMicros,
    /// The write's session token, if the write's propagation time is being measured.
    pub token: Option<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ModelExitReason {
    Killed,
    Lost(String),
}
