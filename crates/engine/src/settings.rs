//! Converts the shared settings to the engine's types.

use dayfly_host::settings::ReplicaSettings;

use crate::contract::Config;
use crate::{KeyLimits, usual_config};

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
            log_bytes: settings.log_bytes,
            ..usual_config(&settings.cluster)
        }
    }
}

impl From<&ReplicaSettings> for KeyLimits {
    fn from(settings: &ReplicaSettings) -> Self {
        Self { window_ms: settings.idempotency_ms, budget_bytes: settings.idempotency_bytes }
    }
}

#[cfg(test)]
mod tests {
    use dayfly_host::settings::{Kind, NATIVE, Values, table};

    use super::*;

    #[test]
    fn the_table_agrees_with_the_defaults_of_the_library() {
        let settings = ReplicaSettings::new(&Values::read(NATIVE, |_| None).unwrap()).unwrap();
        assert_eq!(Config::from(&settings), usual_config("local"));
        assert_eq!(settings.idempotency_ms, KeyLimits::default().window_ms);
        assert_eq!(table::CONFIRM.kind, Kind::Choice(&crate::Confirm::WORDS));
    }
}
