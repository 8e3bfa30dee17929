//! Rust bindings for the interfaces in `wit/`, generated from the same files that the component is
//! built against.
//!
//! [`crate::world`] provides the imports, `wasi:clocks` and `wasi:random`.

// The macro copies doc comments from `wit/`, but also generates undocumented items.
#![allow(missing_docs)]

wasmtime::component::bindgen!({
    path: "../../wit",
    world: "replica",
    additional_derives: [PartialEq],
});

pub use exports::dayfly::replica::access::Pass;
pub use exports::dayfly::replica::api::{Request, Response};
pub use exports::dayfly::replica::bucket::LogEnd;
pub use exports::dayfly::replica::calls::{Call, Reply as CallReply};
pub use exports::dayfly::replica::checkpoint::{Part, Saved};
pub use exports::dayfly::replica::lifecycle::{Config, Started};
pub use exports::dayfly::replica::outbox::{Receipt, Verdict};
pub use exports::dayfly::replica::types::{Effects, Frame, FrameId, Route, Timestamp};
