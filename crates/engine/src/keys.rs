//! The types of `wit/access.wit`.

use dayfly_amqp::Secret;
use wasmtime::component::{ComponentType, Lift};

/// The settings `token-keys` and `cluster-keys`, which only the component reads.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// The cluster's name, which tokens may have as their audience.
    pub cluster: String,
    /// None: no request needs a token.
    pub token_keys: Option<Secret>,
    /// None: nothing is sealed.
    pub cluster_keys: Option<Secret>,
}

/// `access.pass`.
#[derive(Clone, Debug, ComponentType, Lift)]
#[component(record)]
pub struct Pass {
    /// The request's query without a ticket.
    pub query: String,
    /// When its token expires, in milliseconds since 1970.
    pub until: Option<u64>,
}
