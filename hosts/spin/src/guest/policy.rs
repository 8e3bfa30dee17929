//! Configures `dayfly-driver` for the Spin host.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use dayfly_driver::{Driver, FrameId, Lease, Policy};

use super::bindings::dayfly::replica::api;
use super::bindings::dayfly::replica::types::Frame;
use super::clock::now;
use super::writes::FrameProgress;

/// How long a replica promises its peers to keep running, in milliseconds. A graceful shutdown may
/// stop it earlier.
pub const AWAKE_PERIOD_MS: u64 = 10_000;
/// How long a shutdown waits for the broker to confirm messages that carry no writes. The same
/// timeout then applies to closing the connection.
pub const SHUTDOWN_TIMEOUT: Duration = Duration::from_millis(500);
/// Interval between checkpoints while the replica is awake.
const SAVE_EVERY: Duration = Duration::from_secs(10);

/// The component's response and, for a write, the delivery status of the broker message that
/// carries the write.
pub type InvokeOutput = (api::Response, Option<Rc<FrameProgress>>);

/// A request that waits for the right to decrement a bounded counter. The request's task and the
/// driver each hold an `Rc` to it, so a count of one means that the other holder has dropped the
/// request.
pub struct SpinParkedRequest {
    pub request: RefCell<api::Request>,
    pub response: Cell<Option<InvokeOutput>>,
}

/// The types with which the Spin host instantiates `dayfly-driver`. Each request runs in its own
/// task, so the driver only handles requests that must wait for the right to decrement a bounded
/// counter.
pub struct SpinDriverTypes;

impl dayfly_driver::Host for SpinDriverTypes {
    type Frame = Frame;
    type Body = Vec<u8>;
    type Request = Rc<SpinParkedRequest>;
    type Answer = Infallible;

    fn frame_id(frame: &Frame) -> FrameId {
        frame.id
    }

    fn body_bytes(body: &Vec<u8>) -> usize {
        body.len()
    }
}

/// Creates the driver for a new replica.
pub fn driver() -> Driver<SpinDriverTypes> {
    let policy = Policy {
        lease: Lease::Standing { lease_ms: AWAKE_PERIOD_MS },
        confirm: Duration::ZERO,
        settle: SHUTDOWN_TIMEOUT,
        prompt: false,
        save_every: SAVE_EVERY,
        log_over_link: true,
        is_model: false,
    };
    Driver::new(policy, now())
}
