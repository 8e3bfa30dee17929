//! End-to-end tests of the client commands. Most run the `dayfly` binary against a mock cluster
//! that follows `docs/reference/http-api.md` and injects faults.

pub mod binary;
mod client;
mod cluster;
mod ephemeral;
mod load;
mod mark;
mod precompile;
