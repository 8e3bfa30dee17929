//! What a host does for its replica, as a state machine without I/O: what happens goes in, what is to be done comes out, and time and
//! chance are arguments.
//!
//! **A host** starts an instance of the component, makes a [`Driver`], gives it the effects of the start by [`Driver::take`], hands in
//! stored state if there is some, and calls [`Driver::begin`]. Then, over and over:
//!
//! 1. It carries out each [`Task`] of [`Driver::next`] until there is none. Most are calls of the component, whose effects go to
//!    [`Driver::take`] at once.
//! 2. Before each task and after each [`Driver::take`] it carries out every [`Action`] of [`Driver::next_action`].
//! 3. It waits until something happens or [`Driver::due`] is over, and reports what happened: [`Driver::linked`],
//!    [`Driver::unlinked`], [`Driver::settled`], [`Driver::delivered`], [`Driver::log`], [`Driver::saved`], [`Driver::ask`], ….
//!
//! Where hosts differ, they say so by their [`Policy`].

mod answers;
mod backoff;
mod driver;
mod durability;
mod frames;
mod gathering;
mod host;
mod messages;
mod parked;
mod parting;
mod policy;
mod saves;
mod task;
mod watch;

#[cfg(test)]
mod tests;

pub use backoff::Backoff;
pub use driver::Driver;
pub use durability::Disclosure;
pub use host::{Effects, FrameId, Host, Now, Receipt, Timestamp, Verdict};
pub use messages::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX};
pub use parked::{awaits_lease, forget_lease};
pub use policy::{Grant, Lease, Policy};
pub use task::{Action, Task};
pub use watch::Watch;
