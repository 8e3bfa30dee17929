//! A replica under virtual-time simulation. An *actor* is one lifetime of a replica, from start to
//! stop, together with the state that its simulated host tracks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use dayfly_conformance::control::RouteKind;
use dayfly_core::config::Config;
use dayfly_core::effect::{FrameId, PublishOutcome};
use dayfly_core::time::Timestamp;

use crate::broker::VirtualBrokerMessage;
use crate::instance::SimInstance;

/// The default time for which a replica announces that it will run, in milliseconds. It is extended
/// when half has passed.
pub const AWAKE_PERIOD_MS: u64 = 3_600_000;

/// The lifecycle phase of an actor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ActorPhase {
    /// The actor receives frames, handles requests and is ticked.
    Awake,
    /// The replica is about to be frozen or stopped. It only receives the broker's confirmations or
    /// rejections of the frames that it has already published.
    Suspending,
    /// The actor is paused and receives no calls.
    Frozen,
    /// The actor has stopped permanently.
    Dead,
}

/// One incarnation of a replica, with the state that its simulated host tracks.
pub struct Actor {
    /// The label by which the scenario refers to the replica.
    pub label: String,
    /// The replica's name, as returned by `start`.
    pub name: String,
    /// The replica's configuration.
    pub config: Config,
    /// The capacity of the replica's inbox in bytes.
    pub inbox_bytes: usize,
    /// The current lifecycle phase.
    pub phase: ActorPhase,
    /// The offset of the replica's clock from the true time, in milliseconds. Positive is ahead.
    pub clock_ms: i64,
    /// How long the replica promises its peers that it will keep running, in milliseconds. `None`
    /// means [`AWAKE_PERIOD_MS`], renewed automatically.
    pub awake_period_ms: Option<u64>,
    /// The replica instance under test.
    pub(crate) instance: Box<dyn SimInstance>,
    /// The time of the next `wake` call, which extends the replica's announced running time.
    pub(crate) renew: Timestamp,
    /// The time of the tick that the replica requested, by the replica's clock.
    pub(crate) next_tick: Option<Timestamp>,
    /// The time of the replica's latest tick.
    pub(crate) ticked: Option<Timestamp>,
    /// Whether the replica consumes the shared queue that delivers each message to just one of its
    /// consumers.
    pub(crate) serves_anyone: bool,
    /// Whether the replica last reported that it has no pending work.
    pub(crate) quiet: bool,
    /// The number of frames passed to `receive` since the start.
    pub(crate) received: u64,
    /// Deltas that the replica took from the `combiner` queue for merging and has not acknowledged
    /// yet. Each is paired with the value of the `received` counter at its delivery.
    pub(crate) unacknowledged: VecDeque<(u64, VirtualBrokerMessage)>,
    /// The ids of all frames that the replica has emitted.
    pub(crate) ids: BTreeSet<FrameId>,
    /// Published frames whose outcome the broker has not reported yet.
    pub outstanding: BTreeSet<FrameId>,
    /// Frames that the replica has not emitted yet, and that the broker must confirm before a
    /// pending HTTP response can be sent.
    pub awaited: BTreeSet<FrameId>,
    /// Published frames that the broker must still confirm before a pending HTTP response can be
    /// sent.
    pub(crate) unconfirmed: BTreeSet<FrameId>,
    /// The publish outcomes received so far, by frame.
    pub outcomes: BTreeMap<FrameId, PublishOutcome>,
    /// The route and body of every frame that the replica has published, oldest first.
    pub published: Vec<(RouteKind, Vec<u8>)>,
}

impl Actor {
    /// Wraps a newly started instance. The actor begins frozen, with a correct clock.
    pub(crate) fn new(label: &str, instance: Box<dyn SimInstance>, config: Config, inbox_bytes: usize) -> Self {
        Self {
            label: label.to_owned(),
            name: instance.name(),
            config,
            inbox_bytes,
            phase: ActorPhase::Frozen,
            clock_ms: 0,
            awake_period_ms: None,
            instance,
            renew: Timestamp(u64::MAX),
            next_tick: None,
            ticked: None,
            serves_anyone: false,
            quiet: false,
            received: 0,
            unacknowledged: VecDeque::new(),
            ids: BTreeSet::new(),
            outstanding: BTreeSet::new(),
            awaited: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            outcomes: BTreeMap::new(),
            published: Vec::new(),
        }
    }
}
