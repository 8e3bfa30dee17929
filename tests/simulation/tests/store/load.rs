//! Load tests on a virtual clock. They check that memory stays bounded, and that the cost of a
//! change does not depend on the amount of unrelated data.

mod cluster;
mod collections;
mod deletion;
mod expiry;
mod full;
mod keys;
mod large_keys;
mod paging;
#[expect(dead_code, reason = "shared with tests that use all of it")]
#[path = "../stepped/mod.rs"]
mod stepped;
mod triggers;
mod views;
mod watches;
mod work;
