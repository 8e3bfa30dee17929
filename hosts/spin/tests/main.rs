//! Tests of the guest's platform-independent parts, run natively.

mod manifest;
mod session;
