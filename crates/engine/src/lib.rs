//! Runs Dayfly replicas on wasmtime and tokio. The engine loads the replica component and connects
//! it to a broker and to storage. It performs the I/O that `dayfly-runtime` asks for.
//!
//! The default cargo feature `compiler` includes wasmtime's compiler. Without it, only precompiled
//! components can be run ([`Runtime::map`]); such a build starts faster and is a third of the size.
//!
//! # Examples
//!
//! Start a replica on the in-process broker, send it a request, and shut it down:
//!
//! ```no_run
//! use std::sync::Arc;
//!
//! use dayfly_engine::contract::Request;
//! use dayfly_engine::{Bus, BusConfig, Limits, Replica, ReplicaOptions, Runtime, SystemWorld};
//!
//! # #[cfg(feature = "compiler")]
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! let component = std::fs::read("replica.wasm")?;
//! let runtime = Runtime::new(&component, Limits::default())?;
//! let broker = Arc::new(Bus::new(BusConfig::default()));
//! let options = ReplicaOptions::standing(dayfly_engine::default_config("demo"));
//! let replica = Replica::start(&runtime, broker, SystemWorld, options).await?;
//!
//! let request = Request {
//!     method: "GET".to_owned(),
//!     path: "/v1/status".to_owned(),
//!     query: String::new(),
//!     headers: Vec::new(),
//!     body: Vec::new(),
//! };
//! let response = replica.invoke(request).await?;
//! println!("{}", String::from_utf8_lossy(&response.body));
//!
//! replica.leave().await;
//! # Ok(())
//! # }
//! ```

pub mod access;
pub mod amqp;
pub mod archive;
pub mod artefact;
pub mod broker;
mod broker_error;
#[cfg(feature = "http-client")]
pub mod bucket;
mod bucket_broker;
mod bucket_counts;
#[cfg(feature = "compiler")]
pub mod bundled;
mod bus;
#[cfg(feature = "compiler")]
mod cache;
mod calls;
mod checkpoint;
pub mod contract;
mod event_loop;
mod guest;
mod imports;
mod instance;
#[cfg(feature = "http-client")]
pub mod jwks;
mod keys;
mod limits;
mod lost;
mod options;
mod replica;
mod report;
mod runtime;
mod runtime_error;
mod settings;
mod stopwatch;
#[cfg(feature = "compiler")]
mod target;
#[cfg(feature = "http-client")]
pub mod webhook;
pub mod world;

pub use access::{Gate, Keys};
pub use amqp::{AmqpBroker, AmqpConfig};
pub use archive::{ObjectFailure, Objects};
pub use artefact::Artefact;
pub use broker::{Attachment, Broker, BrokerError, Delivery, Link, LinkEvent, LogReader, Source};
pub use bucket_broker::BucketBroker;
pub use bucket_counts::BucketCounts;
pub use bus::{Bus, BusConfig, BusLink, BusStats, Faults};
pub use calls::Calls;
pub use checkpoint::{CheckpointError, DataDirectory};
pub use contract::error_response;
pub use dayfly_amqp::Secret;
pub use dayfly_common::metrics::{Latency, Traffic};
pub use dayfly_runtime::PlainResponse;
pub use event_loop::Watched;
pub use guest::InstanceData;
pub use instance::{Instance, default_config};
pub use limits::{KeyLimits, Limits};
pub use lost::{CallError, Cause, Lost};
pub use options::{Confirm, Grant, Lease, ReplicaOptions};
pub use replica::{ForcedSaveError, InvokeError, LEAVE_TIMEOUT, Replica, SERVED_MS, StartError};
pub use report::{Ended, Phase, Report};
pub use runtime::Runtime;
pub use runtime_error::RuntimeError;
#[cfg(feature = "compiler")]
pub use target::Target;
pub use world::{Rng, SystemWorld, VirtualClock, VirtualWorld, World};
