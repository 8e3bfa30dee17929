//! HTTP in front of replicas: `server` gives requests to whoever has the replicas, `connection` bounds the sockets,
//! `strangers` keeps out pages of the web, `refusal` is what the host answers by itself, `wake` its answer to keepers,
//! `request_id` tells requests apart in the logs, `waiting` holds answers back until there is something to say.

mod body;
mod budget;
pub mod connection;
mod files;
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
