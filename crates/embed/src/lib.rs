//! The replica component, built from the current sources by `build.rs`.

/// The component's bytes.
pub static COMPONENT: &[u8] = include_bytes!(concat!(env!("OUT_DIR"), "/dayfly-replica.wasm"));
