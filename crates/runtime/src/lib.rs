//! The host runtime: every decision of a host, without I/O. Events go in and commands come out.
//!
//! It calls the replica through WIT imports, so it runs only as WebAssembly. The Spin guest links
//! it, and `component/runtime` exports it to other languages. `wit/runtime` describes its commands.
//!
//! [`HostRuntime`] owns the parts in `state`. Each of the other modules adds the methods for one
//! concern, and `turn` runs them.
//!
//! A process is either `resident`, as in Node.js, or runs `on_demand`, as on Spin. `mode` chooses
//! between the two, and `storage` between a directory and a `shared` key-value store.

mod access;
pub mod bindings {
    //! The bindings of `wit/runtime`.
    #![allow(missing_docs, reason = "documented in wit/")]
    wit_bindgen::generate!({
        path: ["../../wit", "../../wit/runtime"],
        world: "dayfly:host/host",
        pub_export_macro: true,
        generate_all,
    });
}
mod broker;
mod bucket;
mod cache;
pub mod clock;
mod compaction;
mod credentials;
mod header_block;
mod home;
mod lifecycle;
mod link;
mod message;
mod metrics;
mod mode;
mod on_demand;
mod recovery;
mod requests;
mod resident;
mod routes;
mod runtime;
mod settings;
mod shared;
mod state;
mod storage;
mod store_client;
mod turn;
mod warnings;
mod watches;
mod webhooks;

pub use bindings::dayfly::replica;
pub use bindings::exports::dayfly::host::runtime as wit;
pub use credentials::CredentialSource;
pub use header_block::parse_headers;
pub use message::{error_response, request};
pub use runtime::HostRuntime;
pub use settings::{HostPlatform, ProcessModel, RuntimeSettings};
