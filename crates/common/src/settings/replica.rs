//! The settings that every host passes to the component and the broker, converted to bytes and
//! milliseconds.

use dayfly_amqp::{QueueType, split_urls};

use super::{BucketOnlySettings, Durability, SettingError, SettingValues, table};

/// The settings common to replicas on all hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the settings table documents them")]
pub struct ReplicaSettings {
    pub cluster: String,
    pub retention_ms: u64,
    pub hold_folding: bool,
    pub frame_bytes: u32,
    pub repair_bytes: u32,
    pub burst_ms: u32,
    pub combine_above: u32,
    pub combine_ms: u32,
    pub store_bytes: u64,
    pub idempotency_ms: u64,
    pub idempotency_bytes: Option<u64>,
    pub durability: Durability,
    pub inbox_bytes: u64,
    pub queue_type: QueueType,
    pub strict_confirm: bool,
    pub bucket_only: Option<BucketOnlySettings>,
}

impl ReplicaSettings {
    /// Converts the parsed values, and checks the constraints between settings.
    pub fn new(values: &SettingValues) -> Result<Self, SettingError> {
        let small = |setting| u32::try_from(values.number(setting)).expect("the table bounds it");
        if small(&table::REPAIR_KIB) < small(&table::FRAME_KIB) {
            let reason = format!(
                "must be at least {}: an anti-entropy response must have room for one frame",
                values.name(&table::FRAME_KIB)
            );
            return Err(values.reject(&table::REPAIR_KIB, &reason));
        }
        Ok(Self {
            cluster: values.text(&table::CLUSTER).to_owned(),
            retention_ms: 1_000 * values.number_given(&table::RETENTION).unwrap_or(table::RETENTION_SECONDS),
            hold_folding: values.switch(&table::HOLD_FOLDING),
            frame_bytes: small(&table::FRAME_KIB) << 10,
            repair_bytes: small(&table::REPAIR_KIB) << 10,
            burst_ms: small(&table::BURST_MS),
            combine_above: small(&table::COMBINE_ABOVE),
            combine_ms: small(&table::COMBINE_MS),
            store_bytes: values.number(&table::STORE_MIB) << 20,
            idempotency_ms: 1_000 * values.number(&table::IDEMPOTENCY_SECONDS),
            idempotency_bytes: values.number_given(&table::IDEMPOTENCY_MIB).map(|mib| mib << 20),
            durability: Durability::new(values)?,
            inbox_bytes: values.number(&table::INBOX_MIB) << 20,
            queue_type: queue_type(values),
            strict_confirm: values.switch(&table::STRICT_CONFIRM),
            bucket_only: BucketOnlySettings::new(values)?,
        })
    }
}

/// Returns the type of new queues. With classic queues, the loss of any broker node can stop all
/// writes, so they are the default only for a broker with one address.
pub fn queue_type(values: &SettingValues) -> QueueType {
    let has_several_nodes = values.text_given(&table::BROKER).is_some_and(|urls| split_urls(urls).len() > 1);
    let default = if has_several_nodes { QueueType::Quorum } else { QueueType::Classic };
    values.text_given(&table::QUEUE_TYPE).and_then(QueueType::of_word).unwrap_or(default)
}
