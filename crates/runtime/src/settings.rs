//! The runtime's settings, and what it must know about its platform.

use std::collections::BTreeMap;
use std::time::Duration;

use dayfly_amqp::session::{BrokerAddress, BrokerAddresses, LinkSettings};
use dayfly_amqp::{Bounds, Hints, Names};
use dayfly_bucket_log::S3Location;
use dayfly_common::http::confirm::{ConfirmRules, Confirmation};
use dayfly_common::settings::{ProviderSettings, ReplicaSettings, SettingValues, StoreSettings, table};
use dayfly_common::short::ShortSettings;
use dayfly_driver::{
    BOOTSTRAP_MS, BootstrapFallback, CONFIRM_MAX, GRANT_MARGIN_MS, Grant, Lease, Policy, SETTLE_MAX, SKEW_MS,
};

use crate::clock::{Clock, millis};
use crate::credentials::CredentialSource;
use crate::replica::Config;
use crate::wit::Transport;

/// How long the replica may run for its start, or for a request outside an invocation.
const IMPLICIT_GRANT_MS: u64 = 10_000;

type AddressReader = fn(&str) -> Result<BrokerAddress, String>;

/// How the platform runs the process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProcessModel {
    /// It keeps running until the replica leaves.
    Continuous,
    /// It may be frozen between invocations.
    Invocations,
    /// It is one of several instances that share a key-value store, as on Spin, and may be dropped
    /// right after any response.
    ///
    /// A request starts the replica, with or without a broker, and it leaves the cluster when idle.
    /// It stores each write at once.
    OnDemand,
}

/// What the runtime must know about its platform.
pub struct HostPlatform {
    /// The kind of host, which is announced to other members.
    pub host: String,
    /// The hash of the replica component.
    pub component_hash: String,
    /// How the platform runs the process.
    pub process: ProcessModel,
    /// How the host reaches the broker.
    pub transport: Transport,
    /// The region, unless the setting `region` names one.
    pub region: Option<String>,
    /// The credentials for a bucket, and for triggers that invoke Lambda functions.
    pub credentials: CredentialSource,
    /// The AWS variables that name a bucket's region and endpoint.
    pub bucket_variables: BTreeMap<String, String>,
}

/// The validated settings of a runtime.
pub struct RuntimeSettings {
    /// The value of each setting.
    pub values: SettingValues,
    /// The settings that all hosts have.
    pub shared: ReplicaSettings,
    /// The confirmations that a write may ask for.
    pub confirm_rules: ConfirmRules,
    /// The identity provider, if there is one.
    pub provider: Option<ProviderSettings>,
    pub(crate) platform: HostPlatform,
    /// Present if the replica suspends after each invocation.
    pub(crate) short: Option<ShortSettings>,
}

impl RuntimeSettings {
    /// Checks the constraints between the settings that any platform has.
    pub fn new(values: SettingValues, platform: HostPlatform) -> Result<Self, String> {
        let shared = ReplicaSettings::new(&values)?;
        let is_bucket_only = shared.bucket_only.is_some();
        let confirm = match shared.durability.confirm.as_str() {
            "stored" | "store" if is_bucket_only => "broker",
            confirm => confirm,
        };
        let confirm_rules = ConfirmRules {
            default: Confirmation::new(!matches!(confirm, "local" | "store"), !matches!(confirm, "local" | "broker")),
            can_store: shared.durability.data.is_some()
                || (platform.process == ProcessModel::OnDemand && !is_bucket_only),
            is_strict: shared.strict_confirm,
            is_bucket_only,
        };
        let is_short = platform.process == ProcessModel::Invocations && values.is_given(&table::BROKER);
        let short = ShortSettings::new(&values)?.filter(|_| is_short);
        Ok(Self { provider: ProviderSettings::new(&values)?, values, shared, confirm_rules, platform, short })
    }

    /// Returns the setting `data` if it is the URL of a bucket.
    pub(crate) fn data_bucket(&self) -> Option<&str> {
        self.shared.durability.data.as_deref().filter(|data| data.contains("://"))
    }

    /// Returns the place of this cluster in the bucket at `url`, and the credentials for it.
    pub(crate) fn locate_bucket(&self, url: &str) -> Result<(S3Location, CredentialSource), String> {
        let store = StoreSettings::new(&self.values)?;
        let credentials = match (&store.credentials, &self.platform.credentials) {
            (Some(own), _) => CredentialSource::Fixed(Ok(own.clone())),
            (None, CredentialSource::Fixed(Err(reason))) => return Err(reason.clone()),
            (None, source) => source.clone(),
        };
        let variable = |name: &str| self.platform.bucket_variables.get(name).cloned();
        Ok((S3Location::new(url, &store, &self.shared.cluster, variable)?, credentials))
    }

    pub(crate) fn is_on_demand(&self) -> bool {
        self.platform.process == ProcessModel::OnDemand
    }

    /// Returns whether instances keep each write in a key-value store that they share.
    pub fn shares_store(&self) -> bool {
        self.is_on_demand() && self.confirm_rules.can_store
    }

    /// Returns whether, by default, a response is sent only after the state that it shows is
    /// stored.
    pub(crate) fn confirms_stored(&self) -> bool {
        self.confirm_rules.default.is_stored
    }

    /// Returns whether `log-level` includes messages of this level.
    pub(crate) fn logs(&self, level: &str) -> bool {
        // A platform that runs instances on demand filters the log itself.
        let default = if self.is_on_demand() { "info" } else { "warn" };
        let rank = |level| ["off", "error", "warn"].iter().position(|it| *it == level).unwrap_or(usize::MAX);
        rank(level) <= rank(self.values.text_given(&table::LOG_LEVEL).unwrap_or(default))
    }

    /// Returns `config.bootstrap-ms`, given the number of peers that can serve the bootstrap and
    /// where the database is if there is no broker log.
    pub(crate) fn bootstrap_ms(&self, servers: u32, without_log: BootstrapFallback) -> u32 {
        let fallback = if self.shared.durability.log_bytes > 0 { BootstrapFallback::Log } else { without_log };
        fallback.bootstrap_ms(Some(servers), BOOTSTRAP_MS)
    }

    pub(crate) fn link(&self, url: &str, read: AddressReader, name: String, seed: u64) -> Result<LinkSettings, String> {
        let ReplicaSettings { inbox_bytes, queue_type, .. } = self.shared;
        let log_bytes = self.shared.durability.log_bytes;
        Ok(LinkSettings {
            addresses: BrokerAddresses::read(url, seed, read)?,
            ca: self.values.text_given(&table::CA_FILE).map(str::to_owned),
            names: Names::new(&self.shared.cluster)?,
            bounds: Bounds { inbox_bytes, log_bytes, queue_type, ..Bounds::default() },
            name,
            inbox_expires_ms: self.shared.retention_ms,
            has_exclusive_inbox: false,
            hints: Hints::GENERAL,
            setup_ms: None,
        })
    }

    /// `awake_seconds` is the default of that setting.
    pub(crate) fn policy(&self, awake_seconds: f64, clock: &Clock) -> Policy {
        let seconds = |setting, default| Duration::from_secs_f64(self.values.seconds_given(setting).unwrap_or(default));
        Policy {
            lease: match self.short {
                Some(_) => Lease::Granted { first: grant(None, clock), margin_ms: GRANT_MARGIN_MS },
                None => Lease::Standing { lease_ms: millis(seconds(&table::AWAKE_SECONDS, awake_seconds)) },
            },
            confirm: CONFIRM_MAX,
            settle: SETTLE_MAX,
            prompt: !self.values.is_given(&table::BURST_MS),
            save_every: if self.confirm_rules.can_store { seconds(&table::SAVE_SECONDS, 10.0) } else { Duration::ZERO },
            log_over_link: true,
        }
    }

    pub(crate) fn config(&self, name: &str, bootstrap_ms: u32) -> Config {
        let region = self.platform.region.as_deref().filter(|_| !self.values.is_given(&table::REGION));
        Config {
            cluster: self.shared.cluster.clone(),
            name: Some(name.to_owned()),
            host: self.platform.host.clone(),
            region: region.unwrap_or(self.values.text(&table::REGION)).to_owned(),
            zone: self.values.text(&table::ZONE).to_owned(),
            component_hash: self.platform.component_hash.clone(),
            frame_bytes: self.shared.frame_bytes,
            retention_ms: self.shared.retention_ms,
            skew_ms: SKEW_MS,
            burst_ms: self.shared.burst_ms,
            repair_bytes: self.shared.repair_bytes,
            bootstrap_ms,
            store_bytes: self.shared.store_bytes,
            combine_above: self.shared.combine_above,
            combine_ms: self.shared.combine_ms,
            log_bytes: self.shared.durability.log_bytes,
        }
    }
}

/// Returns the grant for an invocation that ends at `until_ms`, or for work outside one.
pub fn grant(until_ms: Option<u64>, clock: &Clock) -> Grant {
    Grant { until_ms: until_ms.unwrap_or_else(|| clock.wall_ms() + IMPLICIT_GRANT_MS), quiet_ms: Some(0) }
}
