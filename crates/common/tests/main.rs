//! Integration tests of the code that the hosts share.

mod settings;
mod storage;
