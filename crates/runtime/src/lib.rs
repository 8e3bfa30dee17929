//! The host runtime: every decision of a host, without I/O. Events go in and commands come out.
//!
//! The engine and the Spin guest link it, and `component/runtime` exports it to other languages.
//! `wit/runtime` describes its commands, and [`native`] the further ones of the engine. It reaches
//! the outside only through a [`replica::Replica`] and a [`ClockSource`].
//!
//! Each part owns its state and its methods, and borrows only the parts in later rows:
//!
//! | parts | purpose |
//! |---|---|
//! | `runtime`, `native`, `turn` | the public methods, and the order of the work |
//! | `lifecycle`, `access` | starting and stopping; origins and access tokens |
//! | `requests`, `routes` | the queues of requests, and the routes that the host serves itself |
//! | `watches`, `webhooks` | long polls, event streams, and the calls of triggers |
//! | `host` | the open requests, and responses that wait for a save |
//! | `storage`, `bucket` | checkpoints, and the log of a bucket-only cluster |
//! | `context` | the replica with its driver, link, clock and output |
//!
//! A part that has news for an earlier row queues an `event`, which `turn` passes on. `mode` has
//! the settings in which a resident process, as in Node.js, differs from one on demand, as on Spin.

mod access;
pub mod bindings {
    //! The bindings of `wit/runtime`.
    #![allow(missing_docs, reason = "documented in wit/")]
    wit_bindgen::generate!({
        path: ["../../wit", "../../wit/runtime"],
        world: "dayfly:host/host",
        pub_export_macro: true,
        generate_all,
        additional_type_attributes: {
            "dayfly:replica/api@0.1.0/response": [#[derive(Default)]],
            "dayfly:replica/checkpoint@0.1.0/saved": [#[derive(Default)]],
            "dayfly:replica/shared-store@0.1.0/scanned": [#[derive(Default)]],
            "dayfly:replica/types@0.1.0/effects": [#[derive(Default)]],
        },
    });
}
mod bucket;
mod cell;
mod clock;
mod context;
mod credentials;
mod deltas;
mod event;
mod failure;
mod header_block;
mod host;
mod lifecycle;
mod link;
mod message;
mod metrics;
mod mode;
pub mod native;
mod open_requests;
mod output;
mod paths;
pub mod replica;
mod requests;
mod routes;
mod runtime;
mod settings;
mod storage;
mod turn;
mod warnings;
pub mod wasi;
mod watches;
mod webhooks;

pub use bindings::exports::dayfly::host::runtime as wit;
pub use clock::ClockSource;
pub use credentials::CredentialSource;
pub use header_block::parse_headers;
pub use message::{PlainResponse, error_response, request};
pub use runtime::HostRuntime;
pub use settings::{DataLocation, HostPlatform, ProcessModel, RuntimeSettings};
pub use storage::ReplicaSource;
