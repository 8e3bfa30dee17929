//! The Spin host: a WebAssembly component that handles HTTP requests and runs the replica, which is
//! another component.

// Alias either SDK version to `spin_sdk`, the crate name that the SDK's macros expand to.
#[cfg(all(target_arch = "wasm32", feature = "sdk-6"))]
extern crate spin_sdk_6 as spin_sdk;
#[cfg(all(target_arch = "wasm32", feature = "sdk-7"))]
extern crate spin_sdk_7 as spin_sdk;

pub mod dns;
#[cfg(target_arch = "wasm32")]
mod guest;
pub mod location;
pub mod settings;
