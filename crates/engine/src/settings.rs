//! Converts the shared settings to the engine's types.

use dayfly_common::settings::{Durability, ReplicaSettings};

use crate::contract::Config;
use crate::{Confirm, KeyLimits, ReplicaOptions, default_config};

impl From<&ReplicaSettings> for Config {
    fn from(settings: &ReplicaSettings) -> Self {
        Self {
            retention_ms: settings.retention_ms,
            frame_bytes: settings.frame_bytes,
            repair_bytes: settings.repair_bytes,
            burst_ms: settings.burst_ms,
            combine_above: settings.combine_above,
            combine_ms: settings.combine_ms,
            store_bytes: settings.store_bytes,
            log_bytes: settings.durability.log_bytes,
            ..default_config(&settings.cluster)
        }
    }
}

impl From<&ReplicaSettings> for KeyLimits {
    fn from(settings: &ReplicaSettings) -> Self {
        Self { window_ms: settings.idempotency_ms, budget_bytes: settings.idempotency_bytes }
    }
}

impl ReplicaOptions {
    /// Sets when writes are acknowledged.
    #[must_use]
    pub fn with_durability(self, durability: &Durability) -> Self {
        let confirm = |word: &str| Confirm::of_word(word).expect("the settings table allows only these words");
        Self {
            confirm: confirm(&durability.confirm),
            confirm_without_log: durability.confirm_without_log.as_deref().map(confirm),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use dayfly_common::settings::{NATIVE, SettingKind, SettingValues, table};

    use super::*;

    #[test]
    fn settings_table_defaults_match_library_defaults() {
        let settings = ReplicaSettings::new(&SettingValues::read(NATIVE, |_| None).unwrap()).unwrap();
        assert_eq!(Config::from(&settings), default_config("local"));
        assert_eq!(settings.idempotency_ms, KeyLimits::default().window_ms);
        assert_eq!(table::CONFIRM.kind, SettingKind::Choice(&crate::Confirm::WORDS));
    }
}
