//! The parts of the runtime's state. None of them knows the runtime.

pub mod access;
pub mod compaction;
pub mod lifecycle;
pub mod requests;
pub mod siblings;
pub mod storage;
pub mod turns;
pub mod watches;
