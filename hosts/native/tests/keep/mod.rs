//! End-to-end tests of `dayfly keep` against a mock Lambda Invoke API, a mock `/v1/linger` server,
//! and real replicas.

mod functions;
mod invoke_api;
mod process;
mod schedule;
mod server;
mod urls;
