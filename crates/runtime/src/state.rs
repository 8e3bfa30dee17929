//! The parts of the runtime's state. None of them knows the runtime.

pub mod access;
pub mod budget;
pub mod compaction;
pub mod lifecycle;
pub mod output;
pub mod requests;
pub mod saves;
pub mod shared;
pub mod storage;
pub mod watches;
