//! The keys of `wit/access.wit`.

use dayfly_amqp::Secret;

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
