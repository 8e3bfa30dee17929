//! Tests the host runtime in virtual time, with the replica component on wasmtime.

mod stored_writes;
mod support;
mod waits;
