//! Configures `dayfly-driver` for the Spin host.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use dayfly_driver::{Driver, FrameId, Lease, Policy};

use super::bindings::dayfly::replica::api;
use super::bindings::dayfly::replica::types::Frame;
use super::clock::now;
use super::writes::Write;

/// Length of the awake period that a replica announces, in milliseconds. A graceful shutdown ends
/// it early.
pub const LEASE_MS: u64 = 10_000;
/// How long a shutdown waits for frames without writes to be confirmed, and again for the
/// connection to close.
pub const END: Duration = Duration::from_millis(500);
/// Interval between checkpoints while the replica is awake.
const SAVE_EVERY: Duration = Duration::from_secs(10);

/// The component's response and, for a write, the progress of the frame that carries it.
pub type Invoked = (api::Response, Option<Rc<Write>>);

/// A request that waits for a counter lease, shared by its task and the driver. A reference count
/// of one means that the other side has dropped it.
pub struct Parked {
    pub request: RefCell<api::Request>,
    pub answer: Cell<Option<Invoked>>,
}

/// The driver's host types for Spin. Each request is handled by its own task, so the driver only
/// sees requests that wait for a counter lease.
pub struct Guest;

impl dayfly_driver::Host for Guest {
    type Frame = Frame;
    type Body = Vec<u8>;
    type Request = Rc<Parked>;
    type Answer = Infallible;

    fn frame_id(frame: &Frame) -> FrameId {
        frame.id
    }

    fn body_bytes(body: &Vec<u8>) -> usize {
        body.len()
    }
}

/// Creates the driver for a new replica.
pub fn driver() -> Driver<Guest> {
    let policy = Policy {
        lease: Lease::Standing { lease_ms: LEASE_MS },
        confirm: Duration::ZERO,
        settle: END,
        prompt: false,
        save_every: SAVE_EVERY,
        log_over_link: true,
        is_model: false,
    };
    Driver::new(policy, now())
}
