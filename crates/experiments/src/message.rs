//! What travels between replicas, broker, platform and clients.

use std::sync::Arc;

use dayfly_engine::Source;
use dayfly_engine::contract::{FrameId, Receipt, Request, Route};

use super::moment::Moment;

/// Names a replica of a run: its number in the order of starts. Never used twice.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NodeId(pub u32);

impl NodeId {
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

/// A kind of route. Frames are opaque; that they go to somebody by name, or to anyone, is what repair looks like from
/// outside.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Way {
    Everyone,
    /// To one by name: answers to requests for repair, and questions to a certain peer.
    One,
    /// To some one: requests for repair.
    Anyone,
    /// To the combiner: what it is to send to everyone.
    Combiner,
    /// To the log: snapshots.
    Log,
}

impl Way {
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

/// What a frame holds. All copies share it.
#[derive(Debug)]
pub struct Body {
    pub bytes: Vec<u8>,
    /// The bytes as one number, for traces.
    pub digest: u64,
    pub elements: u64,
}

/// A frame as a replica publishes it.
#[derive(Debug)]
pub struct Frame {
    /// The sender's number for it.
    pub id: FrameId,
    pub route: Route,
    pub body: Arc<Body>,
    pub ttl_ms: Option<u32>,
}

/// A frame in the broker.
#[derive(Clone, Debug)]
pub struct Message {
    pub body: Arc<Body>,
    pub from: NodeId,
    pub way: Way,
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.body.bytes
    }
}

#[derive(Clone, Debug)]
pub struct Invocation {
    pub id: u64,
    /// The request; none: it is only to be awake.
    pub request: Option<Box<Request>>,
    pub wants_body: bool,
    /// Whether it is to be followed who sees the write.
    pub follow: bool,
}

/// What reaches a replica's host from outside.
#[derive(Debug)]
pub enum Input {
    /// It is to be born.
    Start,
    /// The link stands; so many messages wait.
    Attached { link: u32, backlog: usize },
    /// A message, over this link.
    Deliver { link: u32, source: Source, tag: u64, body: Arc<Body> },
    /// A publish's outcome, over this link.
    Settled { link: u32, receipt: Receipt },
    /// What comes next in the log.
    Log { link: u32, bodies: Vec<Arc<Body>>, end: bool },
    /// The link is broken.
    Cut,
    /// Somebody asks for something.
    Invoke(Box<Invocation>),
    /// To follow: whether it has seen what this token names.
    Watch { write: u64, token: Arc<str> },
    /// It ends at once.
    Kill,
}

/// What is to reach a replica, and when.
pub type Reach = (Moment, NodeId, Input);

/// What a replica's host does, and when. Times of one host ascend.
#[derive(Debug)]
pub struct Output {
    pub at: Moment,
    pub what: Deed,
}

#[derive(Debug)]
pub enum Deed {
    /// Asks for a link.
    Attach { link: u32 },
    /// Gives up its link, or has lost it with its life.
    Detach,
    /// Hands the broker a frame.
    Publish { link: u32, frame: Frame },
    /// Takes messages of `anyone` from now on, or no more.
    Serve(bool),
    /// Acknowledges the messages that have these tags.
    Acknowledge(Vec<u64>),
    /// Asks for the log.
    ReadLog { link: u32 },
    /// Answers an invocation.
    Answer(Box<Answer>),
    /// Has the whole database, for the first time; so many awake periods were begun by then.
    Complete { periods: u32 },
    /// Is frozen from now on.
    Frozen,
    /// Is no more.
    Ended(End),
    /// Has seen a write that is followed.
    Seen { write: u64 },
    /// Will not see it: it was frozen or ended before.
    Gone { write: u64 },
}

#[derive(Debug)]
pub struct Answer {
    pub id: u64,
    /// The HTTP status; 0, if there was no request. 503 stands for a write that was not confirmed in time, too.
    pub status: u16,
    pub body: Vec<u8>,
    /// When the replica had applied it.
    pub applied: Moment,
    /// What names the write, if it is to be followed.
    pub token: Option<Arc<str>>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    Killed,
    Lost(String),
}
