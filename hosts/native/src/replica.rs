//! Builds the replica, runtime and broker configuration from the settings. Shared by `dayfly up`
//! and `dayfly node`.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use dayfly_cli::Failure;
use dayfly_common::http::origin::OriginPolicy;
use dayfly_common::settings::{
    BucketOnlySettings, Durability, ReplicaSettings, StoreSettings, access, bucket_url, durability, queue_type,
};
use dayfly_engine::bucket::Bucket;
use dayfly_engine::contract::Config;
use dayfly_engine::{
    AmqpBroker, AmqpConfig, Broker, BrokerError, BucketBroker, Bus, BusConfig, Confirm, KeyLimits, Keys, Limits,
    Objects, ReplicaOptions, Runtime, StartError, archive,
};
use tokio::net::TcpListener;
use tokio::runtime::Handle;

use crate::COMPONENT;
use crate::settings::table::{
    ALLOW_HOST, ALLOW_ORIGIN, AWAKE_SECONDS, BROKER, BURST_MS, CA_FILE, CLUSTER, CLUSTER_KEYS, DATA, HOLD_FOLDING,
    IDEMPOTENCY_MIB, IDEMPOTENCY_SECONDS, INBOX_MIB, LISTEN, SAVE_SECONDS, STORE_MIB, STRICT_CONFIRM, TOKEN_KEYS,
    TRIGGER_HOSTS,
};
use crate::settings::{SettingError, SettingValues};

/// Default write batching delay when responses do not wait for the broker (`confirm=local`).
/// Batching pays off because publishing one message to the broker costs as much as dozens of HTTP
/// responses.
const LOCAL_CONFIRM_BATCH_MS: u32 = 20;
pub const COMPILING: &str =
    "compiling the replica for this machine, which can take half a minute; later starts use the cached code";
const AWAKE_SECONDS_MIN: f64 = 1.0;
/// How long remaining tasks get to finish when a tokio runtime shuts down.
const SHUTDOWN_MAX: Duration = Duration::from_secs(1);

pub fn limits(values: &SettingValues, instances: u32) -> Limits {
    Limits::for_store(instances, values.number(&STORE_MIB) << 20, key_limits(values))
}

fn key_limits(values: &SettingValues) -> KeyLimits {
    let budget_bytes = values.number_given(&IDEMPOTENCY_MIB).map(|mib| mib << 20);
    KeyLimits { window_ms: 1_000 * values.number(&IDEMPOTENCY_SECONDS), budget_bytes }
}

/// Compiles the component, and configures it with the keys for access tokens and for encryption.
/// Reserves one WebAssembly instance beyond `limits` for checking access tokens.
pub fn runtime(values: &SettingValues, limits: Limits) -> anyhow::Result<Runtime> {
    let [token_keys, cluster_keys] = [&TOKEN_KEYS, &CLUSTER_KEYS].map(|keys| values.secret_given(keys).cloned());
    let keys = Keys { cluster: values.text(&CLUSTER).to_owned(), token_keys, cluster_keys };
    let limits = Limits { instances: limits.instances + 1, ..limits };
    let runtime = Runtime::with_compile_notice(COMPONENT, limits, || crate::logging::notice(values, COMPILING));
    let runtime = runtime.context("cannot load the replica component")?.with_key_limits(key_limits(values));
    runtime.with_strict_confirm(values.switch(&STRICT_CONFIRM)).with_keys(keys).map_err(anyhow::Error::msg)
}

/// Builds the options for an always-awake replica, without a name, region, zone or checkpoint
/// store.
pub fn options(values: &SettingValues) -> Result<ReplicaOptions, SettingError> {
    let settings = ReplicaSettings::new(values)?;
    let mut options = ReplicaOptions::standing(Config::from(&settings)).with_durability(&settings.durability);
    options.hold_folding = values.switch(&HOLD_FOLDING);
    options.calls = values.list_given(&TRIGGER_HOSTS).map(|hosts| dayfly_engine::webhook::calls(hosts.join(",")));
    options.prompt = uses_adaptive_batching(values);
    options.save_every_ms = (values.seconds(&SAVE_SECONDS) * 1_000.0) as u64;
    if options.prompt && options.confirm == Confirm::Local {
        options.config.burst_ms = LOCAL_CONFIRM_BATCH_MS;
    }
    Ok(options)
}

/// Returns the value of `--data` if it is a directory rather than a bucket URL.
pub fn directory(values: &SettingValues) -> Option<&str> {
    durability::data(values).filter(|data| !Bucket::is_url(data))
}

/// Returns where the database is stored, or `None` if it is only in memory.
pub fn storage(values: &SettingValues) -> Result<Option<String>, SettingError> {
    let Durability { data, log_bytes, .. } = Durability::new(values)?;
    let log = (log_bytes > 0 && values.is_given(&BROKER)).then_some("the broker log");
    Ok(data.or(bucket_url(values).or(log).map(str::to_owned)))
}

/// Opens the bucket if `--data` is a bucket URL, and verifies access to it. Blocks during the
/// check.
pub fn bucket(values: &SettingValues) -> anyhow::Result<Option<Arc<dyn Objects>>> {
    let Some(url) = durability::data(values).filter(|data| Bucket::is_url(data)) else { return Ok(None) };
    let bucket = Bucket::open_with(url, values.text(&CLUSTER), &StoreSettings::new(values)?)
        .map_err(|reason| values.reject(&DATA, &reason))?;
    let bucket: Arc<dyn Objects> = Arc::new(bucket);
    run_on_this_thread(|_| async { Ok(archive::probe(&*bucket).await?) })?;
    Ok(Some(bucket))
}

/// Binds the HTTP listener, and returns it together with its URL.
pub async fn listen(values: &SettingValues) -> anyhow::Result<(TcpListener, String)> {
    let address = values.address(&LISTEN);
    access::check_listener(values, address)?;
    let listener = TcpListener::bind(address).await;
    let listener =
        listener.with_context(|| format!("cannot listen on {address} (use --listen to choose another address)"))?;
    let url = format!("http://{}", listener.local_addr()?);
    Ok((listener, url))
}

/// Runs `run` on a tokio runtime for HTTP, and passes it the handle of a second runtime for
/// replicas. The separation keeps a long replica call from stalling connections. Each thread count
/// defaults to the number of CPUs.
pub fn run_on_threads<F: Future<Output = anyhow::Result<()>>>(
    replicas: Option<usize>,
    sockets: Option<usize>,
    run: impl FnOnce(Handle) -> F,
) -> anyhow::Result<()> {
    let threads = |name, number: Option<usize>| {
        let mut builder = tokio::runtime::Builder::new_multi_thread();
        number.map(|number| builder.worker_threads(number));
        builder.thread_name(name).enable_all().build().context("cannot start worker threads")
    };
    let (replica_runtime, http_runtime) = (threads("replica", replicas)?, threads("http", sockets)?);
    let ended = http_runtime.block_on(run(replica_runtime.handle().clone()));
    replica_runtime.shutdown_timeout(SHUTDOWN_MAX);
    http_runtime.shutdown_timeout(SHUTDOWN_MAX);
    ended
}

/// Runs `run` on one single-threaded runtime for both the HTTP server and the replicas. This avoids
/// passing requests between threads, which would take a quarter of each request's CPU time.
pub fn run_on_this_thread<F: Future<Output = anyhow::Result<()>>>(run: impl FnOnce(Handle) -> F) -> anyhow::Result<()> {
    let both = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let ended = both.block_on(run(both.handle().clone()));
    both.shutdown_timeout(SHUTDOWN_MAX);
    ended
}

pub fn origin_policy(values: &SettingValues, listener: &TcpListener) -> io::Result<OriginPolicy> {
    let list = |setting| values.list_given(setting).unwrap_or_default().to_vec();
    // Only local clients can reach a loopback address, so an unknown `Host` header indicates DNS
    // rebinding.
    let only_by_own_names = listener.local_addr()?.ip().is_loopback();
    Ok(OriginPolicy { origins: list(&ALLOW_ORIGIN), hosts: list(&ALLOW_HOST), check_host: only_by_own_names })
}

/// Returns whether write batching is adaptive, delaying a write only while others are in flight.
/// Setting `--burst-ms` selects a fixed delay instead, for fewer messages.
fn uses_adaptive_batching(values: &SettingValues) -> bool {
    !values.is_given(&BURST_MS)
}

pub fn awake_period(values: &SettingValues) -> Result<Option<Duration>, SettingError> {
    match values.seconds_given(&AWAKE_SECONDS) {
        Some(seconds) if seconds < AWAKE_SECONDS_MIN => {
            Err(values.reject(&AWAKE_SECONDS, "must be at least 1 for replicas that are always awake"))
        }
        seconds => Ok(seconds.map(Duration::from_secs_f64)),
    }
}

pub enum BrokerChoice {
    Bus(BusConfig),
    Amqp(AmqpConfig),
    Bucket(BucketBroker),
}

impl BrokerChoice {
    /// Selects what `--broker` names, or else the in-process broker.
    pub fn of(values: &SettingValues) -> Result<Self, SettingError> {
        if let Some(bucket) = bucket_broker(values)? {
            return Ok(Self::Bucket(bucket));
        }
        let (inbox_bytes, durability) = (values.number(&INBOX_MIB) << 20, Durability::new(values)?);
        Ok(match amqp(values) {
            Some(config) => Self::Amqp(AmqpConfig { inbox_bytes, ..with_queue_settings(values, &durability, config) }),
            None => {
                let (inbox_bytes, log_bytes) = (inbox_bytes as usize, durability.log_bytes as usize);
                Self::Bus(BusConfig { inbox_bytes, log_bytes, ..BusConfig::default() })
            }
        })
    }

    /// Creates the broker handle. No connection is opened until a replica starts.
    pub fn connect(self) -> Result<Arc<dyn Broker>, BrokerError> {
        match self {
            Self::Bus(config) => Ok(Arc::new(Bus::new(config))),
            Self::Amqp(config) => Ok(Arc::new(AmqpBroker::new(config)?)),
            Self::Bucket(bucket) => Ok(Arc::new(bucket)),
        }
    }

    /// Returns whether the broker is in-process, so that no other process can join the cluster.
    pub fn is_in_process(&self) -> bool {
        matches!(self, Self::Bus(_))
    }
}

/// Opens the bucket if `--broker` names one.
pub fn bucket_broker(values: &SettingValues) -> Result<Option<BucketBroker>, SettingError> {
    let opened = BucketOnlySettings::new(values)?.map(|settings| BucketBroker::open(&settings, values.text(&CLUSTER)));
    opened.transpose().map_err(|reason| values.reject(&BROKER, &format!("cannot be used: {reason}")))
}

/// Returns the RabbitMQ connection settings with default limits, or `None` if `--broker` is not
/// set.
pub fn amqp(values: &SettingValues) -> Option<AmqpConfig> {
    let url = values.text_given(&BROKER)?;
    let ca_file = values.text_given(&CA_FILE).map(PathBuf::from);
    Some(AmqpConfig { ca_file, ..AmqpConfig::new(url, values.text(&CLUSTER)) })
}

/// Applies the configured broker log size and queue type to `config`.
pub fn with_queue_settings(values: &SettingValues, durability: &Durability, config: AmqpConfig) -> AmqpConfig {
    AmqpConfig { log_bytes: durability.log_bytes, queue_type: queue_type(values), ..config }
}

/// Like [`amqp`], but returns a usage error unless RabbitMQ is configured.
pub fn require_amqp(values: &SettingValues) -> Result<AmqpConfig, Failure> {
    if let Some(url) = bucket_url(values) {
        return Err(Failure::Usage(format!("{url} is a bucket, which has no queues")));
    }
    let missing = "no broker is configured: pass --broker amqp://USER:PASSWORD@HOST, or set DAYFLY_BROKER or \
        `broker` in dayfly.toml";
    amqp(values).ok_or_else(|| Failure::Usage(missing.to_owned()))
}

/// Chooses the exit code for a broker error.
pub fn broker_failure(error: &BrokerError) -> Failure {
    let text = error.to_string();
    match error {
        BrokerError::Unreachable(_) => Failure::NoBroker(text),
        BrokerError::Refused(_) => Failure::BrokerRejected(text),
        BrokerError::TakenOver => Failure::TakenOver(text),
    }
}

pub fn start_failure(error: StartError) -> anyhow::Error {
    match error {
        StartError::Broker(error) => broker_failure(&error).into(),
        StartError::Config(reason) => Failure::Usage(reason).into(),
        StartError::Instance(lost) => anyhow::anyhow!("the replica could not be started: {lost}"),
    }
}
