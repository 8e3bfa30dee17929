//! The replica component, built from the current sources by `build.rs`.

/// The compiled WebAssembly component of the replica.
pub static COMPONENT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/dayfly-replica.wasm"));
