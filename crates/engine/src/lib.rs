//! Loads the replica component and drives it. No protocol logic stands here: what a replica says is opaque.
//!
//! The cargo feature `compiler` (on unless turned off) brings wasmtime's compiler. Without it a component is run only as
//! machine code that was made elsewhere ([`Runtime::map`]), which starts sooner and is a third of the size.

pub mod access;
pub mod amqp;
pub mod archive;
pub mod artefact;
pub mod broker;
#[cfg(feature = "http-client")]
pub mod bucket;
pub mod bus;
#[cfg(feature = "compiler")]
mod cache;
pub mod calls;
pub mod checkpoint;
pub mod contract;
mod drive;
mod guest;
mod imports;
pub mod instance;
mod keys;
pub mod limits;
pub mod lost;
pub mod options;
pub mod replica;
pub mod report;
pub mod runtime;
pub mod runtime_error;
mod settings;
mod stopwatch;
#[cfg(feature = "compiler")]
pub mod target;
#[cfg(feature = "http-client")]
pub mod webhook;
pub mod world;

pub use access::{Gate, Keys, Pass};
pub use amqp::{AmqpBroker, AmqpConfig};
pub use archive::Objects;
pub use artefact::Artefact;
pub use broker::{Attachment, Broker, BrokerError, Delivery, Link, LinkEvent, LogReader, Source};
pub use bus::{Bus, BusConfig, BusLink, BusStats, Faults};
pub use calls::{Call, CallReply, Calls};
pub use checkpoint::{DirectoryVault, FolderLock, Loaded, MemoryVault, Vault, VaultError, first_name};
pub use dayfly_amqp::Secret;
pub use drive::{Latency, Received, Sent, Traffic, Volume, Watched};
pub use instance::{Instance, usual_config};
pub use limits::{KeyLimits, Limits};
pub use lost::{CallError, Cause, Lost};
pub use options::{Confirm, Grant, Lease, ReplicaOptions};
pub use replica::{InvokeError, LEAVE_PATIENCE, Replica, SERVED_MS, StartError};
pub use report::{Ended, Phase, Report};
pub use runtime::Runtime;
pub use runtime_error::RuntimeError;
#[cfg(feature = "compiler")]
pub use target::Target;
pub use world::{Chance, SystemWorld, VirtualClock, VirtualWorld, World};
