//! The types shared between the driver and its host: mirrors of the types in `wit/`, and a trait
//! for the host's own types.

use std::time::Duration;

pub use dayfly_amqp::BrokerOutcome;

/// Identifies an outgoing frame. Ids are unique until the replica restarts.
pub type FrameId = u64;

/// Wall-clock time in milliseconds since the Unix epoch, as used by the component.
pub type Timestamp = u64;

/// The types that a host uses for its broker client and component bindings. The driver treats them
/// as opaque.
pub trait Host {
    /// An outgoing frame produced by the component.
    type Frame;
    /// The body of an incoming broker message.
    type Body;
    /// A client request, together with the means to respond to it.
    type Request;
    /// A pending response, together with its recipient.
    type Answer;

    /// Returns the id of a frame.
    fn frame_id(frame: &Self::Frame) -> FrameId;

    /// Returns the size of a message body in bytes.
    fn body_bytes(body: &Self::Body) -> usize;

    /// Returns the bytes of a frame. With this and [`Host::body_content`], the driver recognizes a
    /// frame that returns in the replica's own inbox, which ends the wait of a best-effort write.
    fn frame_content(_frame: &Self::Frame) -> Option<&[u8]> {
        None
    }

    /// Returns the bytes of a message body.
    fn body_content(_body: &Self::Body) -> Option<&[u8]> {
        None
    }
}

/// The current time on the wall clock and the monotonic clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Now {
    /// Time since the Unix epoch, which the component's timestamps use. It may jump.
    pub wall: Duration,
    /// Monotonic time since an arbitrary fixed point.
    pub steady: Duration,
}

/// The work that a component call requests from the host. The fields are documented under `effects`
/// in `wit/types.wit`.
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

/// The result of publishing a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The id of the published frame.
    pub id: FrameId,
    /// Whether the broker confirmed, rejected or returned the frame.
    pub verdict: BrokerOutcome,
    /// Time from publishing to the outcome, or `None` if the connection was down or broke.
    pub took: Option<Duration>,
}
