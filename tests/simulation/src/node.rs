//! A simulated node: one replica and the state that its host keeps for it.

use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;
use std::rc::Rc;

use dayfly_common::memory_broker::MemoryDelivery;
use dayfly_core::config::Config;
use dayfly_core::effect::{Frame, FrameId, Receipt};
use dayfly_core::time::Timestamp;

use crate::contract::ContractChecker;
use crate::instance::SimInstance;

/// Index of a node in the cluster. A restarted replica gets a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimNodeId(pub usize);

/// The lifecycle phase of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SimNodePhase {
    /// The node is running and receives calls from its host.
    Awake,
    /// The node is suspending or shutting down, and is publishing its last frames.
    Ending,
    /// The node is paused and receives no calls. The replica is not notified.
    Frozen,
    /// The node has terminated and is never called again.
    Dead,
}

/// A replica together with the state of its simulated host.
pub struct SimNode {
    /// The replica's name.
    pub name: String,
    /// The instance that runs the replica.
    pub instance: Box<dyn SimInstance>,
    /// The configuration that the replica was started with.
    pub config: Config,
    /// The node's current lifecycle phase.
    pub phase: SimNodePhase,
    /// Whether the node has begun a graceful shutdown.
    pub is_leaving: bool,
    /// Offset of the node's clock from simulation time, in milliseconds.
    pub offset_ms: i64,
    /// Incremented whenever the node is woken or stops being awake, so that events scheduled
    /// earlier can be ignored.
    pub period: u64,
    /// The local time at which the replica requested its next tick, if any.
    pub tick_at: Option<Timestamp>,
    /// Incremented whenever the tick is rescheduled, so that stale tick events can be ignored.
    pub timer_generation: u64,
    /// Whether the replica wants to consume the `anyone` queue. Tests take this as the sign that
    /// the replica is complete.
    pub serve_anyone: bool,
    /// Whether the replica reported in its latest call that it has no pending work.
    pub quiet: bool,
    /// Frames that the host has not published yet.
    pub outgoing: VecDeque<Frame>,
    /// Whether an event is scheduled to publish the next outgoing frame.
    pub is_publishing: bool,
    /// Whether an event is scheduled to poll the inbox.
    pub is_polling: bool,
    /// Published frames for which the replica has not yet been notified of success or failure.
    pub outstanding: BTreeSet<FrameId>,
    /// Publish confirmations and failures that arrived while the node was frozen.
    pub late_receipts: Vec<Receipt>,
    /// Number of frames passed to `receive` since the node started.
    pub received: u64,
    /// Shares that this node has consumed but not yet acknowledged. Each is paired with its
    /// position in the sequence of all frames that the node has received.
    pub unacked_shares: VecDeque<(u64, MemoryDelivery<Rc<[u8]>>)>,
    /// Whether the node has lost its broker connection and not reconnected yet.
    pub is_detached: bool,
    /// Whether the replica has requested a replay of the broker log.
    pub wants_replay: bool,
    /// The log positions that remain to be replayed, or `None` if no replay is in progress.
    pub replaying: Option<Range<usize>>,
    /// The version of the node's last saved checkpoint.
    pub saved: u64,
    /// The names of the peers to which this node sends deltas directly instead of broadcasting.
    pub neighbours: Vec<String>,
    /// Tracks the replica's frames if the plan has `checks_contract`.
    pub contract: ContractChecker,
}

impl SimNode {
    /// Converts the simulation time `now` to the node's local time.
    pub fn clock(&self, now: u64) -> Timestamp {
        Timestamp(now.saturating_add_signed(self.offset_ms))
    }

    /// Converts the node's local time `at` to simulation time.
    pub fn to_simulation_time(&self, at: Timestamp) -> u64 {
        at.0.saturating_add_signed(-self.offset_ms)
    }

    /// Returns whether the node is alive, even if frozen.
    pub fn is_alive(&self) -> bool {
        self.phase != SimNodePhase::Dead
    }
}
