//! Recognizes messages that were forwarded from another broker or virtual host.
//!
//! Federation forwards broadcasts, but not the frames that are addressed to one queue. It also
//! delivers broadcasts in a different order on each side, and counter leases rely on that order.

/// The message headers that RabbitMQ's federation and shovel plugins add.
pub const FORWARDING_HEADERS: [&str; 2] = ["x-received-from", "x-shovelled"];

/// The warning that a host logs when it receives a forwarded message.
pub const FEDERATION_WARNING: &str = "this cluster receives messages from another broker through federation or a \
    shovel. This is unsafe: confirmed writes can be lost for good if the link is down for hours, replicas can report \
    complete while they lack data, and bounded counters can be oversold. \
    A cluster needs one logical broker: connect all replicas to the same virtual host of one RabbitMQ cluster";
