//! Rust types for the keys and authorization results of `wit/access.wit`.

use dayfly_amqp::Secret;
use wasmtime::component::{ComponentType, Lift};

/// The values of the `token-keys` and `cluster-keys` settings, which the component parses.
#[derive(Clone, Debug, Default)]
pub struct Keys {
    /// The cluster name. An access token may name it in its audience claim.
    pub cluster: String,
    /// Keys that verify access tokens, or `None` if requests need no token.
    pub token_keys: Option<Secret>,
    /// Keys that encrypt frames and checkpoints, or `None` to disable encryption.
    pub cluster_keys: Option<Secret>,
}

/// The result of successfully authorizing a request (`access.pass`).
#[derive(Clone, Debug, ComponentType, Lift)]
#[component(record)]
pub struct Pass {
    /// The request's query string, without the access ticket if it had one.
    pub query: String,
    /// Expiry of the access token in milliseconds since the Unix epoch, if it has one.
    pub until: Option<u64>,
}
