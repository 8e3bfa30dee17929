//! The runtime's settings, and what it must know about its platform.

use std::collections::BTreeMap;
use std::time::Duration;

use dayfly_amqp::session::{BrokerAddress, BrokerAddresses, LinkSettings};
use dayfly_amqp::{Bounds, Hints, Names};
use dayfly_bucket_log::{LogIdentity, S3Location};
use dayfly_common::http::confirm::{ConfirmRules, Confirmation};
use dayfly_common::settings::{NATIVE, ProviderSettings, ReplicaSettings, SettingValues, StoreSettings, table};
use dayfly_common::short::ShortSettings;
use dayfly_driver::{
    BOOTSTRAP_MS, BootstrapFallback, CONFIRM_MAX, GRANT_MARGIN_MS, Grant, Lease, Policy, SETTLE_MAX, SKEW_MS,
};

use crate::clock::{Clock, millis};
use crate::credentials::CredentialSource;
use crate::replica::{Config, Replica};
use crate::wit::Transport;

/// How long the replica may run for its start, or for a request outside an invocation.
const IMPLICIT_GRANT_MS: u64 = 10_000;
const RESIDENT_AWAKE_SECONDS: f64 = 60.0;
/// Peers count a dropped instance as awake until this period ends.
const ON_DEMAND_AWAKE_SECONDS: f64 = 3.0;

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

/// Where checkpoints are stored, unless the platform has a key-value store for them.
#[derive(Clone, Debug)]
pub enum DataLocation {
    /// The directory with this path.
    Directory(String),
    /// The bucket with this URL.
    Bucket(String),
}

/// What the runtime must know about the clients of a [native](crate::native) host.
#[derive(Clone, Debug, Default)]
pub struct NativeClients {
    /// The link to RabbitMQ, in which the runtime sets the name. Without it or a bucket, the broker
    /// is in the host's process.
    pub link: Option<LinkSettings>,
    /// The URL of the bucket that takes the place of the broker.
    pub bucket: Option<String>,
    /// The latest head of that bucket's log that the process has read. The replica accepts no older
    /// or other one.
    pub identity: Option<LogIdentity>,
}

/// The validated settings of a runtime.
pub struct RuntimeSettings {
    /// The value of each setting. A native host applies those that have no field here itself.
    pub values: SettingValues,
    /// The replica's configuration. Without a name, it gets a random one. `bootstrap_ms` is the
    /// wait for a peer that is not connected yet, or 0 if the replica founds the cluster.
    pub config: Config,
    /// When the replica is awake, and how long it waits for the broker.
    pub policy: Policy,
    /// The confirmations that a write may ask for.
    pub confirm_rules: ConfirmRules,
    /// Present if the replica suspends after each invocation.
    pub short: Option<ShortSettings>,
    /// Where checkpoints are stored.
    pub data: Option<DataLocation>,
    /// The staleness bound of a bucket-only replica.
    pub max_staleness: Option<Duration>,
    /// Whether to keep the cluster from folding.
    pub hold_folding: bool,
    /// The hosts that triggers may call, separated by commas.
    pub trigger_hosts: Option<String>,
    /// The identity provider, if there is one.
    pub provider: Option<ProviderSettings>,
    /// Present if the host has clients for the broker, buckets and webhooks.
    pub(crate) native: Option<NativeClients>,
    pub(crate) platform: HostPlatform,
}

impl RuntimeSettings {
    /// Checks the constraints between the settings that any platform has.
    pub fn new(values: SettingValues, platform: HostPlatform) -> Result<Self, String> {
        let shared = ReplicaSettings::new(&values)?;
        let confirm_rules = confirm_rules(&shared, platform.process);
        let is_short = platform.process == ProcessModel::Invocations && values.is_given(&table::BROKER);
        let short = ShortSettings::new(&values)?.filter(|_| is_short);
        let locate = |data: String| {
            if data.contains("://") { DataLocation::Bucket(data) } else { DataLocation::Directory(data) }
        };
        Ok(Self {
            config: config(&values, &shared, &platform),
            policy: policy(&values, platform.process, short.is_some(), confirm_rules.can_store),
            confirm_rules,
            short,
            data: shared.durability.data.map(locate),
            max_staleness: shared.bucket_only.and_then(|bucket| bucket.max_staleness),
            hold_folding: shared.hold_folding,
            trigger_hosts: values.list_given(&table::TRIGGER_HOSTS).map(|hosts| hosts.join(",")),
            provider: ProviderSettings::new(&values)?,
            native: None,
            values,
            platform,
        })
    }

    /// Returns the settings of a native host, without storage and the other optional features.
    pub fn native(config: Config, policy: Policy, confirm_rules: ConfirmRules, clients: NativeClients) -> Self {
        let platform = HostPlatform {
            host: config.host.clone(),
            component_hash: config.component_hash.clone(),
            process: ProcessModel::Continuous,
            transport: Transport::Library,
            region: None,
            credentials: CredentialSource::find(|_| None),
            bucket_variables: BTreeMap::new(),
        };
        let (short, data, max_staleness, hold_folding, trigger_hosts, provider) = Default::default();
        let (values, native) = (SettingValues::none(NATIVE), Some(clients));
        Self {
            values,
            config,
            policy,
            confirm_rules,
            short,
            data,
            max_staleness,
            hold_folding,
            trigger_hosts,
            provider,
            native,
            platform,
        }
    }

    /// Makes the calls that must precede the start of a new instance.
    pub fn prepare(&self, replica: &mut dyn Replica) -> Result<(), String> {
        if let Some(hosts) = &self.trigger_hosts {
            let invalid = |reason| self.values.reject(&table::TRIGGER_HOSTS, &format!("is invalid: {reason}"));
            replica.allow_calls(hosts).map_err(invalid)?;
        }
        if let Some(seconds) = self.values.number_given(&table::IDEMPOTENCY_SECONDS) {
            let budget_bytes = self.values.number_given(&table::IDEMPOTENCY_MIB).map(|mib| mib << 20);
            replica.limit_keys(1_000 * seconds, budget_bytes)?;
        }
        if self.hold_folding {
            replica.hold_folding();
        }
        if self.confirm_rules.is_bucket_only {
            replica.enable_bucket();
        }
        Ok(())
    }

    /// Returns the path of the data directory, if there is one.
    pub(crate) fn directory(&self) -> Option<&str> {
        if let Some(DataLocation::Directory(path)) = &self.data { Some(path) } else { None }
    }

    /// Returns how long a request waits for the bootstrap. A native host makes it wait itself,
    /// since it may find another replica for it.
    pub(crate) fn bootstrap_wait(&self) -> Duration {
        Duration::from_millis(self.values.number_given(&table::FILL_MS).unwrap_or(0))
    }

    pub(crate) fn has_log(&self) -> bool {
        self.config.log_bytes > 0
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
        Ok((S3Location::new(url, &store, &self.config.cluster, variable)?, credentials))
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
        // A native host filters the log itself, and so does a platform that runs instances on
        // demand.
        let default = if self.is_on_demand() || self.native.is_some() { "info" } else { "warn" };
        let rank = |level| ["off", "error", "warn"].iter().position(|it| *it == level).unwrap_or(usize::MAX);
        rank(level) <= rank(self.values.text_given(&table::LOG_LEVEL).unwrap_or(default))
    }

    /// Returns `config.bootstrap-ms`, given the number of peers that can serve the bootstrap and
    /// where the database is if there is no broker log.
    pub(crate) fn bootstrap_ms(&self, servers: u32, without_log: BootstrapFallback) -> u32 {
        if self.config.bootstrap_ms == 0 {
            return 0;
        }
        // A server has time to wait for a peer that is starting too.
        let is_server = self.native.is_some() && self.short.is_none();
        let fallback = if self.has_log() && !is_server { BootstrapFallback::Log } else { without_log };
        fallback.bootstrap_ms(Some(servers), self.config.bootstrap_ms)
    }

    pub(crate) fn link(&self, url: &str, read: AddressReader, name: String, seed: u64) -> Result<LinkSettings, String> {
        let ReplicaSettings { inbox_bytes, queue_type, .. } = ReplicaSettings::new(&self.values)?;
        let log_bytes = self.config.log_bytes;
        Ok(LinkSettings {
            addresses: BrokerAddresses::read(url, seed, read)?,
            ca: self.values.text_given(&table::CA_FILE).map(str::to_owned),
            names: Names::new(&self.config.cluster)?,
            bounds: Bounds { inbox_bytes, log_bytes, queue_type, ..Bounds::default() },
            name,
            inbox_expires_ms: self.config.retention_ms,
            has_exclusive_inbox: false,
            hints: Hints::GENERAL,
            setup_ms: None,
        })
    }
}

fn confirm_rules(shared: &ReplicaSettings, process: ProcessModel) -> ConfirmRules {
    let is_bucket_only = shared.bucket_only.is_some();
    let confirm = match shared.durability.confirm.as_str() {
        "stored" | "store" if is_bucket_only => "broker",
        confirm => confirm,
    };
    ConfirmRules {
        default: Confirmation::new(!matches!(confirm, "local" | "store"), !matches!(confirm, "local" | "broker")),
        can_store: shared.durability.data.is_some() || (process == ProcessModel::OnDemand && !is_bucket_only),
        is_strict: shared.strict_confirm,
        is_bucket_only,
    }
}

fn policy(values: &SettingValues, process: ProcessModel, is_short: bool, can_store: bool) -> Policy {
    let seconds = |setting, default| Duration::from_secs_f64(values.seconds_given(setting).unwrap_or(default));
    let is_resident = process != ProcessModel::OnDemand;
    let awake_seconds = if is_resident { RESIDENT_AWAKE_SECONDS } else { ON_DEMAND_AWAKE_SECONDS };
    Policy {
        lease: match is_short {
            // The invocation supplies the first grant.
            true => Lease::Granted { first: Grant { until_ms: 0, quiet_ms: None }, margin_ms: GRANT_MARGIN_MS },
            false => Lease::Standing { lease_ms: millis(seconds(&table::AWAKE_SECONDS, awake_seconds)) },
        },
        confirm: CONFIRM_MAX,
        // An instance has little time to leave, and its write batches end with its deltas.
        settle: if is_resident { SETTLE_MAX } else { SETTLE_MAX / 4 },
        prompt: is_resident && !values.is_given(&table::BURST_MS),
        save_every: if can_store { seconds(&table::SAVE_SECONDS, 10.0) } else { Duration::ZERO },
    }
}

fn config(values: &SettingValues, shared: &ReplicaSettings, platform: &HostPlatform) -> Config {
    let region = platform.region.as_deref().filter(|_| !values.is_given(&table::REGION));
    Config {
        cluster: shared.cluster.clone(),
        name: values.text_given(&table::NAME).map(str::to_owned),
        host: platform.host.clone(),
        region: region.unwrap_or(values.text(&table::REGION)).to_owned(),
        zone: values.text(&table::ZONE).to_owned(),
        component_hash: platform.component_hash.clone(),
        frame_bytes: shared.frame_bytes,
        retention_ms: shared.retention_ms,
        skew_ms: SKEW_MS,
        burst_ms: shared.burst_ms,
        repair_bytes: shared.repair_bytes,
        bootstrap_ms: BOOTSTRAP_MS,
        store_bytes: shared.store_bytes,
        combine_above: shared.combine_above,
        combine_ms: shared.combine_ms,
        log_bytes: shared.durability.log_bytes,
    }
}

/// Returns the grant for an invocation that ends at `until_ms`, or for work outside one.
pub fn grant(until_ms: Option<u64>, clock: &Clock) -> Grant {
    Grant { until_ms: until_ms.unwrap_or_else(|| clock.wall_ms() + IMPLICIT_GRANT_MS), quiet_ms: Some(0) }
}
