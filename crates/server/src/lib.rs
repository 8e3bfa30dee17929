//! The HTTP server of `dayfly node` and `dayfly up`.
//!
//! [`Server`] routes requests to a [`House`], which owns the replicas. [`connection`] accepts
//! connections and enforces their limits. [`metrics`], [`life`] and [`clocks`] monitor the
//! replicas.

mod body;
mod budget;
pub mod clocks;
pub mod connection;
mod files;
mod fullness;
pub mod life;
pub mod metrics;
mod page;
mod refusal;
mod request_id;
mod sender;
mod server;
pub mod signals;
mod socket;
mod strangers;
mod waiting;
mod wake;

pub use body::Body;
pub use connection::Connections;
pub use refusal::Refusal;
pub use sender::Sender;
pub use server::{House, Readiness, Server};
pub use wake::Woken;
