//! Spin-specific advice for broker error messages.

use std::net::SocketAddr;

use crate::{Hints, Refusal};

/// Error advice that refers to the Spin application's variables.
pub const HINTS: Hints = Hints {
    other_settings: "set the variables `retention`, `inbox_mib` and `broker_log_mib` to the values that \
                     the cluster's other replicas use",
    credentials: "check the user and password in the variable `broker`",
    vhost: "check the path of the URL in the variable `broker`",
    perhaps_tls: "use amqps:// in the variable `broker`",
};

/// Builds the error for a connection that Spin's outbound host policy denied.
pub fn outbound_denied(address: SocketAddr) -> Refusal {
    Refusal::Refused(format!(
        "Spin does not allow this component to connect to {address}; set the variable `broker_address` to that \
         address (IP:PORT), which spin.toml uses in `allowed_outbound_hosts`"
    ))
}
