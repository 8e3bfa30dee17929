//! End-to-end tests of `dayfly keep` against a mock Lambda Invoke API, a mock Spin server,
//! and real replicas. They wait for events and assume nothing about the machine's speed. The timing
//! of the event loop is tested in virtual time, in `crates/cli/src/keep/keeper/tests.rs`.

mod functions;
mod invoke_api;
mod process;
mod schedule;
mod server;
mod urls;
