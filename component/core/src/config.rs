//! A replica's identity and limits. The fields mirror the `config` record in `wit/lifecycle.wit`.

/// A replica's configuration. The documented ranges are enforced only by [`Config::check`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The cluster's name, 1 to 64 characters of `a-z`, `0-9`, `-`, `_`, `.`.
    pub cluster: String,
    /// The replica's name, with the same syntax as `cluster`. If `None`, a random name is
    /// generated.
    pub name: Option<String>,
    /// The kind of host that runs the replica, such as `native`. At most 32 bytes.
    pub host: String,
    /// The region in which the replica runs. At most 32 bytes.
    pub region: String,
    /// The availability zone in which the replica runs. At most 32 bytes.
    pub zone: String,
    /// Hash of the component's bytes, at most 64 bytes; shown in the status.
    pub component_hash: String,
    /// The target size of a frame, from 4 KiB to 1 MiB. An entry is never split, so a frame with
    /// one large entry may exceed this by [`FRAME_SLACK_BYTES`].
    pub frame_bytes: u32,
    /// How long a frozen or dead replica stays a member of the cluster, from 1 s to 7 days. Must be
    /// the same on all replicas.
    pub retention_ms: u64,
    /// The tolerated clock skew between replicas, up to 1 min.
    pub skew_ms: u64,
    /// The window in which writes are batched into one frame, up to 1 s. A longer window sends
    /// fewer frames but delays acknowledgements.
    pub burst_ms: u32,
    /// The maximum size of the response to one repair request, from one frame to 16 MiB. A larger
    /// limit saves round trips. Data that has not arrived when the requester is frozen is requested
    /// again.
    pub repair_bytes: u32,
    /// How long a new replica waits for a peer to bootstrap from. With 0 it starts a new database.
    /// Must exceed a round trip through the broker, or the replica serves an empty database until
    /// the next repair.
    pub bootstrap_ms: u32,
    /// The store size at which writes are rejected, from 1 MiB to 2 GiB.
    pub store_bytes: u64,
    /// The number of awake replicas above which writes go through the combiner. With 0 they always
    /// do.
    pub combine_above: u32,
    /// How long the combiner collects deltas before it sends them, from 1 ms to 1 min.
    pub combine_ms: u32,
    /// The capacity of the broker log, from 16 MiB to 1 TiB. 0 disables the log.
    pub log_bytes: u64,
}

/// By how much a frame may exceed [`Config::frame_bytes`], so that the largest permitted entry (a
/// 64 KiB payload, a 1 KiB key, a 2 KiB path) fits a frame of 64 KiB.
pub const FRAME_SLACK_BYTES: u32 = 8 * 1024;

/// Limits on client-supplied idempotency keys, as defined in `wit/idempotency.wit`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLimits {
    /// How long an idempotency key is remembered, from 1 min to 7 days.
    pub window_ms: u64,
    /// The memory limit for idempotency keys, from 1 MiB to 2 GiB. If `None`, it equals the store's
    /// size limit.
    pub budget_bytes: Option<u64>,
}

impl Default for KeyLimits {
    fn default() -> Self {
        Self { window_ms: 24 * 3_600_000, budget_bytes: None }
    }
}

impl KeyLimits {
    /// Validates the limits. The error names the field that is out of range.
    pub fn check(self) -> Result<Self, ConfigError> {
        if !(60_000..=604_800_000).contains(&self.window_ms) {
            return Err(ConfigError { field: "window-ms", bound: "60000 to 604800000" });
        }
        if self.budget_bytes.is_some_and(|bytes| !(1 << 20..=2 << 30).contains(&bytes)) {
            return Err(ConfigError { field: "budget-bytes", bound: "1048576 to 2147483648" });
        }
        Ok(self)
    }
}

/// The error for an invalid configuration.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{field} must be {bound}")]
pub struct ConfigError {
    /// The name of the invalid field, as spelled in `wit/lifecycle.wit`.
    pub field: &'static str,
    /// A description of the allowed values.
    pub bound: &'static str,
}

/// Returns whether `text` is a valid cluster or replica name.
pub fn is_name(text: impl AsRef<[u8]>) -> bool {
    let bytes = text.as_ref();
    (1..=64).contains(&bytes.len())
        && bytes.iter().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_' | b'.'))
}

impl Config {
    /// Validates the configuration. The error names the first field that is out of range.
    pub fn check(&self) -> Result<(), ConfigError> {
        let name_form = "1 to 64 characters of a-z, 0-9, '-', '_', '.'";
        let checks = [
            ("cluster", name_form, is_name(&self.cluster)),
            ("name", name_form, self.name.as_deref().is_none_or(is_name)),
            ("host", "at most 32 bytes", self.host.len() <= 32),
            ("region", "at most 32 bytes", self.region.len() <= 32),
            ("zone", "at most 32 bytes", self.zone.len() <= 32),
            ("component-hash", "at most 64 bytes", self.component_hash.len() <= 64),
            ("frame-bytes", "4096 to 1048576", (4096..=1 << 20).contains(&self.frame_bytes)),
            ("retention-ms", "1000 to 604800000", (1000..=604_800_000).contains(&self.retention_ms)),
            ("skew-ms", "0 to 60000", self.skew_ms <= 60_000),
            ("burst-ms", "0 to 1000", self.burst_ms <= 1000),
            ("repair-bytes", "frame-bytes to 16777216", (self.frame_bytes..=16 << 20).contains(&self.repair_bytes)),
            ("bootstrap-ms", "0 to 3600000", self.bootstrap_ms <= 3_600_000),
            ("store-bytes", "1048576 to 2147483648", (1 << 20..=2 << 30).contains(&self.store_bytes)),
            ("combine-ms", "1 to 60000", (1..=60_000).contains(&self.combine_ms)),
            (
                "log-bytes",
                "0, or 16777216 to 1099511627776",
                self.log_bytes == 0 || (16 << 20..=1 << 40).contains(&self.log_bytes),
            ),
        ];
        match checks.into_iter().find(|(_, _, holds)| !holds) {
            Some((field, bound, _)) => Err(ConfigError { field, bound }),
            None => Ok(()),
        }
    }

    /// Returns the default configuration for the given cluster name. Hosts take their defaults from
    /// the settings table instead, and a test checks that the two agree.
    pub fn with_defaults(cluster: &str) -> Self {
        Self {
            cluster: cluster.to_owned(),
            name: None,
            host: "native".to_owned(),
            region: String::new(),
            zone: String::new(),
            component_hash: String::new(),
            frame_bytes: 64 * 1024,
            retention_ms: 2 * 3600 * 1000,
            skew_ms: 2000,
            burst_ms: 5,
            repair_bytes: 256 * 1024,
            bootstrap_ms: 1000,
            store_bytes: 64 << 20,
            combine_above: 32,
            combine_ms: 100,
            log_bytes: 0,
        }
    }
}

/// The maximum time for which a replica writes under one writer id.
pub(crate) const WRITER_MAX_MS: u64 = 3_600_000;

/// The time intervals of folding, in milliseconds.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FoldTiming {
    /// How long a folding proposal must go unopposed before it is executed.
    pub wait_ms: u64,
    /// The interval between two folding proposals.
    pub round_ms: u64,
    /// How long a replica writes under one writer id.
    pub writer_ms: u64,
    /// The minimum age of a writer id before it may be folded, so that its last writes have
    /// replicated.
    pub age_ms: u64,
    /// A period without new writer ids that may hide writers. It is shorter than any absence that
    /// costs a replica its inbox, on any clock.
    pub idle_ms: u64,
}

impl FoldTiming {
    pub fn of(config: &Config) -> Self {
        // A writer id records its creation time only to the second. Wait at least 4 s, so that the
        // intervals derived below are at least a second long.
        let wait_ms = config.retention_ms.max(4_000) + config.skew_ms;
        let writer_ms = WRITER_MAX_MS.min(wait_ms / 4);
        let age_ms = writer_ms + wait_ms / 8 + config.skew_ms;
        let idle_ms = config.retention_ms.saturating_sub(config.skew_ms).max(wait_ms / 2);
        Self { wait_ms, round_ms: wait_ms.div_ceil(4), writer_ms, age_ms, idle_ms }
    }
}

#[cfg(test)]
mod tests {
    use dayfly_common::settings::{NATIVE, ReplicaSettings, SettingValues};

    use super::*;

    #[test]
    fn defaults_match_the_settings_table() {
        let table = ReplicaSettings::new(&SettingValues::read(NATIVE, |_| None).unwrap()).unwrap();
        let expected = Config {
            frame_bytes: table.frame_bytes,
            retention_ms: table.retention_ms,
            burst_ms: table.burst_ms,
            repair_bytes: table.repair_bytes,
            store_bytes: table.store_bytes,
            combine_above: table.combine_above,
            combine_ms: table.combine_ms,
            log_bytes: table.durability.log_bytes,
            ..Config::with_defaults("test")
        };
        assert_eq!(Config::with_defaults("test"), expected);
        let key_limits = KeyLimits { window_ms: table.idempotency_ms, budget_bytes: table.idempotency_bytes };
        assert_eq!(KeyLimits::default(), key_limits);
    }
}
