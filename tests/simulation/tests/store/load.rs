//! Load tests on a virtual clock. They check that memory stays bounded, and that the cost of a
//! change does not depend on the amount of unrelated data.

mod collections;
mod deletion;
mod expiry;
mod full;
mod keys;
mod large_keys;
mod paging;
mod triggers;
mod views;
mod watches;
mod work;
