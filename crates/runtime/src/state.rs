//! The parts of the runtime's state. None of them knows the runtime.

pub mod access;
pub mod lifecycle;
pub mod requests;
pub mod storage;
pub mod watches;
