//! Memory stays bounded under load, and the cost of a change does not grow with what is beside it.

mod cluster;
mod deletion;
mod expiry;
mod keys;
#[expect(dead_code, reason = "shared with tests that use all of it")]
#[path = "../life/mod.rs"]
mod life;
mod paging;
mod triggers;
mod views;
mod watches;
