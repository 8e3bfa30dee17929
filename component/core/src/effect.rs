//! The effects that a call on a replica returns for the host to carry out. These types mirror
//! `wit/types.wit` and `wit/outbox.wit`, which document them in full.

use crate::time::Timestamp;

/// The destination of a frame.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Route {
    /// The inbox of every replica of the cluster.
    Everyone,
    /// The inbox of the named replica.
    One(String),
    /// The shared queue `anyone`, from which the broker delivers each frame to one replica that has
    /// finished bootstrapping.
    Anyone,
    /// The queue `combiner`. One replica at a time consumes it and merges its deltas into one
    /// broadcast.
    Combiner,
    /// The broker log.
    Log,
}

/// Identifies a frame within one incarnation; never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FrameId(pub u64);

/// A message for the host to publish to the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Frame {
    /// The id under which the host reports the publish outcome in a [`Receipt`].
    pub id: FrameId,
    /// The destination of the frame.
    pub route: Route,
    /// The encoded frame.
    pub body: Vec<u8>,
    /// The time to live in the broker, in milliseconds. If `None`, the frame never expires.
    pub ttl_ms: Option<u32>,
}

/// The actions that the host must take after a call on the replica.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Effects {
    /// Frames to publish, in this order.
    pub frames: Vec<Frame>,
    /// The deadline for the next call of `tick`, or `None` if no timer is pending.
    pub next_tick: Option<Timestamp>,
    /// Whether the host should let this replica consume the queue that all bootstrapped replicas
    /// share, which carries bootstrap requests.
    pub serve_anyone: bool,
    /// Whether the replica has no unfinished work.
    pub quiet: bool,
    /// Whether the replica reset itself because it was frozen for longer than `retention_ms`. If
    /// so, the host must load the checkpoint again.
    pub started_anew: bool,
    /// Whether the host should replay the broker log to the replica.
    pub replay: bool,
    /// The number of received messages, counted from the first, that the host may acknowledge to
    /// the broker.
    pub done_with: u64,
}

/// The outcome of publishing a frame to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublishOutcome {
    /// The broker confirmed the frame and is now responsible for delivering it.
    Confirmed,
    /// The destination queue does not exist.
    Unroutable,
    /// The broker rejected the frame, or the outcome is unknown because the connection was lost.
    Failed,
}

/// The host's report of the publish outcome of one frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The id of the published frame.
    pub id: FrameId,
    /// The outcome of the publish.
    pub verdict: PublishOutcome,
}

/// A part of a checkpoint, which the host stores under its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Part {
    /// The storage key: at most 64 characters of `a-z`, `0-9` and `-`.
    pub key: String,
    /// The encoded delta that holds this part of the state.
    pub chunk: Vec<u8>,
}

/// An incremental checkpoint: the parts of the state that changed since an earlier version.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Saved {
    /// The version to pass as `since` to the next call of `save`.
    pub version: u64,
    /// The parts that changed.
    pub parts: Vec<Part>,
}
