//! How to declare a quorum queue that never drops a message for being redelivered.
//!
//! A message is redelivered whenever its consumer is killed or frozen before it acknowledges, which
//! is routine for replicas. The argument that disables the limit depends on the broker's version:
//!
//! | `x-delivery-limit` | RabbitMQ 3.x | RabbitMQ 4.0 and later |
//! |---|---|---|
//! | not set | unlimited | 20 redeliveries, unless a policy sets another limit |
//! | -1 | drops a message instead of redelivering it | unlimited |
//!
//! A large positive limit would work on both. However, the broker rejects a redeclaration with
//! different arguments, and released versions of Dayfly try only the two forms above, so their
//! replicas could not join a cluster whose queues use a third.

/// The `x-delivery-limit` argument of a quorum queue.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DeliveryLimit {
    /// The argument is omitted. This is the safer choice when the broker's version is unknown.
    #[default]
    Unset,
    /// The argument is -1.
    MinusOne,
}

impl DeliveryLimit {
    /// Returns the form of `x-delivery-limit` that allows unlimited redeliveries on a broker with
    /// this product name and version.
    pub fn unlimited_on(product: &str, version: &str) -> Self {
        let major = version.split('.').next().and_then(|major| major.parse::<u32>().ok());
        if product.eq_ignore_ascii_case("rabbitmq") && major >= Some(4) { Self::MinusOne } else { Self::Unset }
    }

    /// Returns the opposite variant, to try when a queue already exists with the other delivery
    /// limit.
    pub fn other(self) -> Self {
        match self {
            Self::Unset => Self::MinusOne,
            Self::MinusOne => Self::Unset,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::DeliveryLimit;

    #[test]
    fn minus_one_is_used_only_on_rabbitmq_4_and_later() {
        for version in ["4.0.0-rc.1", "4.2.5", "10.0.0"] {
            assert_eq!(DeliveryLimit::unlimited_on("RabbitMQ", version), DeliveryLimit::MinusOne, "{version}");
        }
        for (product, version) in [("RabbitMQ", "3.10.8"), ("RabbitMQ", "3.13.7"), ("RabbitMQ", ""), ("Other", "4.0")] {
            assert_eq!(DeliveryLimit::unlimited_on(product, version), DeliveryLimit::Unset, "{product} {version}");
        }
    }
}
