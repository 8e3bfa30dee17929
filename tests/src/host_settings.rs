//! Converts a scenario's settings to the names and units that all hosts accept.

use dayfly_conformance::control::ScenarioSettings;

/// A host setting: the name of its `dayfly node` flag, and its value.
pub type HostSettingPair = (&'static str, String);

/// Returns the host settings for a replica. Values in `overrides` take precedence over `defaults`.
///
/// # Errors
/// Fails if hosts do not expose a setting, or if a value is not a whole multiple of the host's
/// unit.
pub fn host_settings(
    defaults: &ScenarioSettings,
    overrides: &ScenarioSettings,
) -> Result<Vec<HostSettingPair>, &'static str> {
    const KIB: u64 = 1 << 10;
    const MIB: u64 = 1 << 20;
    let given = [
        ("frame-kib", overrides.frame_bytes.or(defaults.frame_bytes).map(u64::from), KIB),
        ("repair-kib", overrides.repair_bytes.or(defaults.repair_bytes).map(u64::from), KIB),
        ("store-mib", overrides.store_bytes.or(defaults.store_bytes), MIB),
        ("inbox-mib", overrides.inbox_bytes.or(defaults.inbox_bytes).map(|bytes| bytes as u64), MIB),
        ("retention", overrides.retention_ms.or(defaults.retention_ms), 1_000),
        ("burst-ms", overrides.burst_ms.or(defaults.burst_ms).map(u64::from), 1),
        ("combine-above", overrides.combine_above.or(defaults.combine_above).map(u64::from), 1),
        ("combine-ms", overrides.combine_ms.or(defaults.combine_ms).map(u64::from), 1),
        ("broker-log-mib", overrides.log_bytes.or(defaults.log_bytes), MIB),
    ];
    let has_unsupported = [overrides, defaults].into_iter().any(|settings| {
        settings.host.is_some()
            || settings.component_hash.is_some()
            || settings.skew_ms.is_some()
            || settings.bootstrap_ms.is_some()
    });
    let is_whole = |(_, value, unit): &(&str, Option<u64>, u64)| value.is_none_or(|value| value % unit == 0);
    if has_unsupported || !given.iter().all(is_whole) {
        return Err("the host has no such setting");
    }
    let written = |(name, value, unit): (&'static str, Option<u64>, u64)| Some((name, (value? / unit).to_string()));
    // A scenario has a broker log only if it gives the size.
    let has_log = overrides.log_bytes.or(defaults.log_bytes).is_some();
    Ok(given.into_iter().filter_map(written).chain([("broker-log", has_log.to_string())]).collect())
}
