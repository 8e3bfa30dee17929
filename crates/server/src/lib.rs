//! The HTTP server of `dayfly node`, `dayfly up` and the Lambda layer.
//!
//! [`HttpServer`] routes requests to a [`ReplicaBackend`], which owns the replicas. [`connection`]
//! accepts connections and enforces their limits. [`metrics`] and [`lifecycle`] monitor the
//! replicas.

mod body;
mod budget;
pub mod connection;
mod console;
mod cors;
mod error;
mod files;
pub mod lifecycle;
pub mod metrics;
mod request_id;
mod save;
mod sender;
mod server;
pub mod signals;
mod socket;
mod wake;
mod watch;
mod write;

pub use body::ServerBody;
pub use connection::ConnectionLimits;
pub use error::HttpServerError;
pub use sender::ResponseSender;
pub use server::{HttpServer, Readiness, ReplicaBackend};
pub use wake::Woken;
