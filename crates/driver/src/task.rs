//! The tasks and actions that the driver hands to its host to perform.

use crate::host::{Host, Receipt, Timestamp};

/// An operation for the host to run. Pass the effects of component calls to
/// [`crate::Driver::take`].
pub enum Task<H: Host> {
    /// Call `lifecycle.tick`.
    Tick,
    /// Call `lifecycle.wake` to announce that the replica is awake until this time.
    Wake(Timestamp),
    /// Call `lifecycle.suspend`.
    Suspend,
    /// Call `lifecycle.leave`.
    Leave,
    /// Call `outbox.settle` with these publish outcomes.
    Settle(Vec<Receipt>),
    /// Call `inbox.receive` with these messages.
    Receive(Vec<H::Body>),
    /// Call `checkpoint.replay` with these broker log messages. The flag marks the last batch.
    Replay(Vec<H::Body>, bool),
    /// Call `api.invoke` and send the response. If the broker must first confirm a write, pass the
    /// response to [`crate::Driver::respond_after`]. If the request [needs exclusive access to a
    /// bounded counter](crate::awaits_lease), pass the request to [`crate::Driver::park`] instead.
    Invoke(H::Request),
    /// Call `leases.reconnected` to report that the broker connection is back.
    Reconnected,
    /// Call `log-check.doubt` to report that the broker log may be incomplete.
    DoubtLog,
    /// Call `bursts.send` to send the writes batched so far.
    SendBurst,
    /// Query the number of unconfirmed writes (`unsettled` in `GET /v1/status`) and pass it to
    /// [`crate::Driver::unsent`].
    CountUnsent,
    /// Count the consumers of the queue `anyone` in the background. If there are none, call
    /// `shared-store.end-search`. See [`crate::Driver::recount_servers`].
    CountServers,
    /// Start connecting to the broker. Declare the inbox, then consume it and the `combiner` queue,
    /// which holds deltas to merge and rebroadcast. Report the result with
    /// [`crate::Driver::linked`] or [`crate::Driver::unlinked`].
    Connect,
    /// Close the broker connection or cancel the connection attempt. Keep the inbox.
    Disconnect,
    /// Close the broker connection and delete the inbox, because the replica has left.
    Retire,
    /// Start reading the broker log at [`crate::Driver::log_cursor`], and pass the messages to
    /// [`crate::Driver::log_at`]. Or read it from its oldest message, for [`crate::Driver::log`].
    ReadLog,
    /// Load the checkpoint into the component.
    Load,
    /// Start saving a checkpoint in the background. Report the result with
    /// [`crate::Driver::saved`].
    Save,
    /// Save a checkpoint and wait for it to finish. The replica is about to freeze or leave, or may
    /// hold the only copy of some writes.
    SaveAll,
}

/// An operation that the host performs immediately, without blocking.
pub enum Action<H: Host> {
    /// Start or stop consuming the shared `anyone` queue, which holds requests that any replica may
    /// serve.
    ServeAnyone(bool),
    /// Publish these frames in order.
    Publish(Vec<H::Frame>),
    /// Acknowledge the messages with these delivery tags.
    Acknowledge(Vec<u64>),
    /// Send this response: its write was confirmed, or its messages were processed.
    Answer(H::Answer),
    /// Report to this client that its write was applied locally but not confirmed by the broker, so
    /// peers may never receive it.
    Unconfirmed(H::Answer),
}
