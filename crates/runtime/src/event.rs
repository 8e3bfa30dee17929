//! The news that a part has for the parts that it cannot borrow.

use dayfly_common::http::HostError;
use dayfly_common::storage::LoadedValues;
use dayfly_common::watches::ReadId;
use dayfly_driver::Disclosure;

use crate::message::PlainResponse;
use crate::output::SharedEvent;
use crate::replica::Call;

/// The numbers are request ids.
pub enum Event {
    /// The link is established. `servers` peers can serve a bootstrap.
    Linked {
        backlog: u32,
        servers: u32,
    },
    Unlinked {
        reason: String,
        is_transient: bool,
    },
    /// A bucket's log has brought new writes.
    MergedLog,
    /// The broker has confirmed the write of this response.
    Confirmed(u32, PlainResponse),
    Unconfirmed(u32, PlainResponse),
    /// The whole store has been read.
    Loaded(Result<LoadedValues, String>),
    /// The save for this output has ended, with an error if it has failed.
    Saved(HeldOutput, Option<String>),
    /// The store has been read for these requests, which may run now.
    CaughtUp(Vec<u32>),
    Rejected(u32, HostError),
    Unsubscribed(u32, ReadId),
    /// A request has finished.
    Finished {
        was_last: bool,
    },
    /// The replica has discarded its state.
    Reset,
    /// The replica must not be called again.
    Stopped,
}

/// Output that waits for a save.
pub enum HeldOutput {
    /// Without a disclosure, the response is sent even if the save fails.
    Response(u32, Option<Disclosure>, PlainResponse),
    Event(u32, SharedEvent),
    /// The new response of a read, for its subscriptions.
    Update(ReadId, PlainResponse),
    /// The response to `/v1/save`.
    ForcedSave(u32),
    Call(Call),
}
