//! What a driver asks of its host.

use crate::host::{Host, Receipt, Timestamp};

/// The next thing to do. The effects of calls go to [`crate::Driver::take`].
pub enum Task<H: Host> {
    /// Call `lifecycle.tick`.
    Tick,
    /// Call `lifecycle.wake` with this time.
    Wake(Timestamp),
    /// Call `lifecycle.suspend`.
    Suspend,
    /// Call `lifecycle.leave`.
    Leave,
    /// Call `outbox.settle`.
    Settle(Vec<Receipt>),
    /// Call `inbox.receive`.
    Receive(Vec<H::Body>),
    /// Call `checkpoint.replay`; the second says whether these are the last ones.
    Replay(Vec<H::Body>, bool),
    /// Call `api.invoke`, and answer; if the answer is to wait for a frame, give it to [`crate::Driver::answer_after`]. If it
    /// [awaits a lease](crate::awaits_lease), give the request to [`crate::Driver::park`] instead.
    Invoke(H::Request),
    /// Call `leases.reconnected`, if the component has it.
    Reconnected,
    /// Call `log-check.doubt`, if the component has it.
    DoubtLog,
    /// Call `bursts.send`, if the component has it.
    SendBurst,
    /// Ask the component how many writes are not with the broker (`unsettled` in `GET /v1/status`), and give the number to
    /// [`crate::Driver::unsent`].
    CountUnsent,
    /// Begin to connect: declare the inbox, and consume it and the queue `combiner`. Then comes [`crate::Driver::linked`] or
    /// [`crate::Driver::unlinked`].
    Connect,
    /// End the connection, if there is one, and any attempt to make one. The inbox stays.
    Disconnect,
    /// The same, and delete the inbox: the replica is gone.
    Retire,
    /// Begin to read the log from its oldest message, and bring what it holds by [`crate::Driver::log`].
    ReadLog,
    /// Hand in the stored state.
    Load,
    /// Begin to store what has changed. When that is done comes [`crate::Driver::saved`].
    Save,
    /// Store all that has changed, and wait for it: it is the last time before a freeze or an end, or nobody else may have it.
    SaveAll,
}

/// What effects and events ask for beside that: things that take no time.
pub enum Action<H: Host> {
    /// Begin or cease to consume the queue `anyone`.
    ServeAnyone(bool),
    /// Publish these, in this order.
    Publish(Vec<H::Frame>),
    /// Acknowledge the messages that have these tags.
    Acknowledge(Vec<u64>),
    /// What was waited for has come.
    Answer(H::Answer),
    /// It has not, and will not: a write is applied here, and nobody knows whether others will have it.
    Unconfirmed(H::Answer),
}
