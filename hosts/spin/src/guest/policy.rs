//! How this host configures `dayfly-driver`.

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::rc::Rc;
use std::time::Duration;

use dayfly_driver::{Driver, FrameId, Lease, Policy};

use super::bindings::dayfly::replica::api;
use super::bindings::dayfly::replica::types::Frame;
use super::clock::now;
use super::writes::Write;

/// For how long a replica says that it is awake, in milliseconds. It takes that back when it ends in good order.
pub const LEASE_MS: u64 = 10_000;
/// How long the end waits for frames without writes to be settled, and then for the end of the connection.
pub const END: Duration = Duration::from_millis(500);
/// How often state is stored in a long awake period.
const SAVE_EVERY: Duration = Duration::from_secs(10);

/// The component's answer, with the frame of its write if it has one.
pub type Invoked = (api::Response, Option<Rc<Write>>);

/// A parked request, which its task and the driver share. If only one of them has it, the other has given it up.
pub struct Parked {
    pub request: RefCell<api::Request>,
    pub answer: Cell<Option<Invoked>>,
}

/// A host within a guest. Requests are answered by tasks of their own, so the driver has only those that wait for leases.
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

/// A driver for a replica that is about to start.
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
