//! Tests of whole deployments. xtask runs each module as a separate job with its own broker, since
//! some modules stop the broker.

#[cfg(feature = "all-hosts")]
mod bucket;
#[cfg(feature = "all-hosts")]
mod deployments;
#[cfg(feature = "all-hosts")]
mod hosted;
#[cfg(feature = "all-hosts")]
mod keeper;
#[cfg(feature = "all-hosts")]
mod lambda;
#[cfg(feature = "all-hosts")]
mod mixed;
mod rabbitmq;
#[cfg(feature = "all-hosts")]
mod restart;
#[cfg(feature = "all-hosts")]
mod security;
mod sizes;
#[cfg(feature = "all-hosts")]
mod spin;
#[cfg(feature = "all-hosts")]
mod spin_emulator;
#[cfg(feature = "all-hosts")]
mod spin_restart;
