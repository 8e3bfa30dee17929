//! The logic of a Dayfly host, as a state machine without I/O. Events go in and tasks come out. The
//! current time and random numbers are passed as arguments.
//!
//! A host starts an instance of the component, creates a [`Driver`], passes the effects of the
//! start to [`Driver::take`], loads any checkpoint, and calls [`Driver::begin`]. It then runs this
//! loop:
//!
//! 1. Run each [`Task`] from [`Driver::next`] until it returns `None`. Most tasks call the
//!    component; pass their effects to [`Driver::take`] immediately.
//! 2. Before each task and after each [`Driver::take`], perform every [`Action`] from
//!    [`Driver::next_action`].
//! 3. Wait for an event or until [`Driver::due`]. Report the event with [`Driver::linked`],
//!    [`Driver::unlinked`], [`Driver::settled`], [`Driver::delivered`], [`Driver::log`],
//!    [`Driver::saved`], [`Driver::ask`] or a similar method.
//!
//! Differences between platforms are expressed in the [`Policy`].

mod backoff;
mod confirm_watch;
mod drain;
mod driver;
mod durability;
mod frames;
mod group_commit;
mod host;
mod log_replay;
mod messages;
mod parked;
mod policy;
mod rejection_watch;
mod responses;
mod saves;
mod stall;
mod task;

#[cfg(test)]
mod tests;

pub use backoff::Backoff;
pub use driver::{BEST_EFFORT_WAIT, Driver, EAGER_WAIT, PeerStatus, Recency, ShortPolicy, StoreCondition, Throttling};
pub use durability::Disclosure;
pub use host::{BrokerOutcome, Effects, FrameId, Host, Now, Receipt, Timestamp};
pub use messages::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX};
pub use parked::{awaits_lease, forget_lease};
pub use policy::{
    BOOTSTRAP_MS, BootstrapFallback, CONFIRM_MAX, GRANT_MARGIN_MS, Grant, Lease, Policy, SERVED_MS, SETTLE_MAX,
    SKEW_MS, SLEEP_MAX,
};
pub use stall::Watch;
pub use task::{Action, Task};
