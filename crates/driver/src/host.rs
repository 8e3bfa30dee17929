//! What a driver has to know of its host: the words of `wit/`, and which types the host has for the rest.

use std::time::Duration;

pub use dayfly_amqp::Verdict;

/// Identifies a frame within one incarnation.
pub type FrameId = u64;

/// Wall-clock time in milliseconds since 1970, as the component has it.
pub type Timestamp = u64;

/// The types of a host's client of the broker, and of its binding of the component. A driver only passes them on.
pub trait Host {
    /// A frame that the component made.
    type Frame;
    /// The body of a message.
    type Body;
    /// A request, with whoever asked.
    type Request;
    /// Whoever waits for something, with what they get.
    type Answer;

    /// The frame's id.
    fn frame_id(frame: &Self::Frame) -> FrameId;

    /// How many bytes a body has.
    fn body_bytes(body: &Self::Body) -> usize;
}

/// What the clocks show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// The time since 1970, which the component's times refer to. It may jump.
    pub wall: Duration,
    /// The time since any fixed point. It only goes on.
    pub steady: Duration,
}

/// What a call of the component asks for: `effects` of `wit/types.wit`, which says what each field means.
#[derive(Clone, Debug)]
#[allow(missing_docs, reason = "documented in wit/")]
pub struct Effects<Frame> {
    pub frames: Vec<Frame>,
    pub next_tick: Option<Timestamp>,
    pub serve_anyone: bool,
    pub quiet: bool,
    pub started_anew: bool,
    pub replay: bool,
    pub done_with: u64,
}

/// A frame's outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// Which frame.
    pub id: FrameId,
    /// What became of it.
    pub verdict: Verdict,
    /// How long that took from its publishing on; none: it was published over no link, or over one that broke.
    pub took: Option<Duration>,
}
