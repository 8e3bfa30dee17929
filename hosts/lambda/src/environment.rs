//! Reads the function's settings from environment variables.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use dayfly_common::settings::{
    Durability, LAMBDA, ProviderSettings, ReplicaSettings, SettingError, SettingOrigin, SettingValues, StoreSettings,
    environment_variable, table,
};
use dayfly_common::short::{LINGER_CONFIRMED, ShortSettings};
use dayfly_engine::bucket::Bucket;
use dayfly_engine::contract::Config;
use dayfly_engine::{AmqpConfig, BucketBroker, KeyLimits, Keys};

/// Allowed range, in seconds, of how long the replica stays awake after a response. A Lambda
/// invocation lasts 900 s at most.
const LINGER_SECONDS: (f64, f64) = (0.0, 900.0);
const QUIET_SECONDS: (f64, f64) = (0.05, 60.0);
/// Default idle time before the replica is frozen. It is counted from when the replica broadcasts
/// its state digest, so that a peer whose digest differs has time to request missing data. Within a
/// continent, that request takes less than this time.
const QUIET_DEFAULT: Duration = Duration::from_millis(250);
/// Timeout for connecting to the broker. It is short because a client is waiting.
const CONNECT_MS: u64 = 5_000;

#[derive(Clone, Debug)]
pub struct LambdaSettings {
    pub broker: AmqpConfig,
    /// Replaces `broker` in a bucket-only cluster.
    pub bucket_broker: Option<BucketBroker>,
    pub config: Config,
    pub keys: Keys,
    pub provider: Option<ProviderSettings>,
    pub key_limits: KeyLimits,
    pub durability: Durability,
    pub strict_confirm: bool,
    /// The bucket for checkpoints, if any. It is not accessed before the first event.
    pub bucket: Option<Arc<Bucket>>,
    pub save_every: Duration,
    pub hold_folding: bool,
    /// Comma-separated host names to which triggers may send webhook requests. The WebAssembly
    /// component enforces the list.
    pub trigger_hosts: Option<String>,
    /// Whether writes are published immediately when no earlier message is in flight to the broker.
    /// False if a fixed batching delay is configured.
    pub adaptive_batching: bool,
    /// How long a request waits for the bootstrap to finish.
    pub bootstrap_wait: Duration,
    pub linger: Linger,
    /// Set if `linger` is [`Linger::Confirmed`].
    pub short: Option<ShortSettings>,
    pub metrics_namespace: Option<String>,
    /// Directory of the precompiled component. `None` means the directory of the executable.
    pub component_dir: Option<PathBuf>,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Linger {
    /// Stay awake for this long after a response, but not past the invocation's deadline.
    For(Duration),
    /// Stay awake until the replica has been idle for this long, or a little longer if its peers
    /// keep it busy.
    Quiet(Duration),
    /// Suspend as soon as the invocation's writes are confirmed.
    Confirmed,
}

impl LambdaSettings {
    pub fn read(get: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let values = values(&get)?;
        // Without a log or a bucket, the data lasts only while a replica is awake. Ignoring the
        // variable could shorten that time.
        if !values.is_given(&table::LINGER) && get("LINGER").is_some_and(|value| !value.is_empty()) {
            return Err("LINGER is not a setting: rename it to DAYFLY_LINGER".to_owned());
        }
        dayfly_common::http::outbound::trust_ca_file(&values);
        let settings = ReplicaSettings::new(&values)?;
        let config = Config {
            host: LAMBDA.to_owned(),
            region: values.text_given(&table::REGION).unwrap_or_default().to_owned(),
            zone: values.text(&table::ZONE).to_owned(),
            ..Config::from(&settings)
        };
        let broker = AmqpConfig {
            inbox_bytes: settings.inbox_bytes,
            queue_type: settings.queue_type,
            log_bytes: settings.durability.log_bytes,
            ca_file: values.text_given(&table::CA_FILE).map(PathBuf::from),
            connect_ms: CONNECT_MS,
            ..AmqpConfig::new(values.required_text(&table::BROKER)?, &settings.cluster)
        };
        let store = StoreSettings::new(&values)?;
        let bucket = settings
            .durability
            .data
            .as_deref()
            .map(|url| Bucket::open_with(url, &settings.cluster, &store))
            .transpose();
        let bucket = bucket.map_err(|reason| values.reject(&table::DATA, &reason))?.map(Arc::new);
        let bucket_broker =
            settings.bucket_only.as_ref().map(|it| BucketBroker::open(it, &settings.cluster)).transpose()?;
        let [token_keys, cluster_keys] =
            [&table::TOKEN_KEYS, &table::CLUSTER_KEYS].map(|it| values.secret_given(it).cloned());
        Ok(Self {
            broker,
            bucket_broker,
            config,
            key_limits: KeyLimits::from(&settings),
            keys: Keys { cluster: settings.cluster, token_keys, cluster_keys },
            provider: ProviderSettings::new(&values)?,
            durability: settings.durability,
            strict_confirm: settings.strict_confirm,
            bucket,
            save_every: Duration::from_secs_f64(values.seconds(&table::SAVE_SECONDS)),
            hold_folding: settings.hold_folding,
            trigger_hosts: values.list_given(&table::TRIGGER_HOSTS).map(|hosts| hosts.join(",")),
            adaptive_batching: !values.is_given(&table::BURST_MS),
            bootstrap_wait: Duration::from_millis(values.number(&table::FILL_MS)),
            linger: linger(&values)?,
            short: ShortSettings::new(&values)?,
            metrics_namespace: values.text_given(&table::METRICS_NAMESPACE).map(str::to_owned),
            component_dir: values.text_given(&table::COMPONENT_DIR).map(PathBuf::from),
        })
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Logging {
    pub level: String,
    pub json: bool,
}

impl Default for Logging {
    fn default() -> Self {
        Self { level: "info".to_owned(), json: false }
    }
}

impl Logging {
    /// Reads the logging settings through `get`. The format falls back to `AWS_LAMBDA_LOG_FORMAT`.
    pub fn read(get: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let values = values(&get)?;
        let level = values.text_given(&table::LOG_LEVEL).map_or(Self::default().level, str::to_owned);
        let format = values.text_given(&table::LOG_FORMAT).map(str::to_owned).or_else(|| get("AWS_LAMBDA_LOG_FORMAT"));
        Ok(Self { level, json: format.is_some_and(|format| format.eq_ignore_ascii_case("json")) })
    }
}

/// Parses all settings. An empty variable counts as unset, since the deployment templates leave
/// optional variables empty.
pub fn values(get: impl Fn(&str) -> Option<String>) -> Result<SettingValues, SettingError> {
    let lookup =
        |name: &str| Some((get(name).filter(|value| !value.is_empty())?, SettingOrigin::Variable(name.to_owned())));
    SettingValues::read(LAMBDA, |name| {
        lookup(&environment_variable(name)).or_else(|| lookup("AWS_REGION").filter(|_| name == table::REGION.key))
    })
}

fn linger(values: &SettingValues) -> Result<Linger, SettingError> {
    let text = dayfly_common::short::linger(values)?;
    let parsed = match text.strip_prefix("quiet:") {
        Some(rest) => seconds(rest, QUIET_SECONDS).map(Linger::Quiet),
        None if text == LINGER_CONFIRMED => Some(Linger::Confirmed),
        None if text == "quiet" => Some(Linger::Quiet(QUIET_DEFAULT)),
        None => seconds(text, LINGER_SECONDS).map(Linger::For),
    };
    let bound = format!(
        "must be a number of seconds from {} to {}, confirmed, quiet, or quiet:SECONDS with SECONDS from {} to {}",
        LINGER_SECONDS.0, LINGER_SECONDS.1, QUIET_SECONDS.0, QUIET_SECONDS.1
    );
    parsed.ok_or_else(|| values.reject(&table::LINGER, &bound))
}

fn seconds(text: &str, (min, max): (f64, f64)) -> Option<Duration> {
    text.parse().ok().filter(|seconds| (min..=max).contains(seconds)).map(Duration::from_secs_f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(variables: &[(&str, &str)]) -> Result<LambdaSettings, String> {
        LambdaSettings::read(|name| {
            variables.iter().find(|(other, _)| *other == name).map(|(_, value)| (*value).to_owned())
        })
    }

    const BROKER: (&str, &str) = ("DAYFLY_BROKER", "amqp://u:secret@h");

    #[test]
    fn only_the_broker_is_required() {
        let environment = read(&[BROKER, ("AWS_REGION", "eu-north-1"), ("DAYFLY_ZONE", "")]).expect("valid settings");
        assert_eq!((environment.config.host.as_str(), environment.config.region.as_str()), ("lambda", "eu-north-1"));
        assert_eq!((environment.config.zone.as_str(), environment.config.name), ("", None));
        assert_eq!((environment.broker.cluster.as_str(), environment.broker.log_bytes), ("local", 512 << 20));
        assert_eq!(environment.durability.confirm, "broker");
    }

    #[test]
    fn replica_lingers_by_default_only_if_nothing_else_keeps_the_data() {
        let settings = read(&[BROKER]).expect("valid settings");
        assert!(settings.linger == Linger::Confirmed && settings.short.is_some());
        for in_memory in [("DAYFLY_BROKER_LOG", "false"), ("DAYFLY_DATA", ":memory:")] {
            let settings = read(&[BROKER, in_memory]).expect("valid settings");
            assert_eq!((settings.linger, settings.short), (Linger::Quiet(QUIET_DEFAULT), None));
        }
    }

    #[test]
    fn variables_override_defaults() {
        let environment = read(&[
            BROKER,
            ("DAYFLY_CLUSTER", "c-1"),
            ("DAYFLY_REGION", "mine"),
            ("AWS_REGION", "eu-north-1"),
            ("DAYFLY_STORE_MIB", "128"),
            ("DAYFLY_BROKER_LOG", "true"),
            ("DAYFLY_RETENTION", "60"),
            ("DAYFLY_CONFIRM", "local"),
            ("DAYFLY_LINGER", "30"),
        ]);
        let environment = environment.expect("valid settings");
        assert_eq!((environment.config.region.as_str(), environment.config.retention_ms), ("mine", 60_000));
        assert_eq!((environment.broker.cluster.as_str(), environment.config.cluster.as_str()), ("c-1", "c-1"));
        assert_eq!((environment.config.log_bytes, environment.broker.log_bytes), (1 << 30, 1 << 30));
        assert_eq!(environment.durability.confirm, "local");
        assert_eq!(environment.linger, Linger::For(Duration::from_secs(30)));
        let linger = |value| read(&[BROKER, ("DAYFLY_LINGER", value), ("LINGER", "1")]).expect("valid settings").linger;
        assert_eq!(linger("quiet:0.5"), Linger::Quiet(Duration::from_millis(500)));
        assert_eq!(linger("0"), Linger::For(Duration::ZERO));
    }

    #[test]
    fn errors_name_the_variable_and_its_range() {
        let reason = |variables: &[(&str, &str)]| read(variables).expect_err("invalid settings");
        assert!(reason(&[]).starts_with("DAYFLY_BROKER is missing"));
        for (name, value, bound) in [
            ("DAYFLY_STORE_MIB", "4000", "a number from 1 to 1024"),
            ("DAYFLY_CLUSTER", "No", "1 to 64 characters"),
            ("DAYFLY_BROKER_LOG", "maybe", "true or false"),
            ("DAYFLY_LINGER", "quiet:NaN", "quiet:SECONDS"),
            ("DAYFLY_LINGER", "901", "0 to 900"),
            ("LINGER", "30", "rename it to DAYFLY_LINGER"),
            ("DAYFLY_CONFIRM", "never", "broker, local"),
            ("DAYFLY_CONFIRM", "stored", "only with DAYFLY_DATA"),
            ("DAYFLY_DATA", "/tmp/state", "s3://BUCKET/PREFIX"),
            ("DAYFLY_REPAIR_KIB", "32", "at least DAYFLY_FRAME_KIB"),
        ] {
            let reason = reason(&[BROKER, (name, value)]);
            assert!(reason.starts_with(name) && reason.contains(bound), "{reason}");
        }
        let reason = reason(&[("DAYFLY_BROKER", "http://u:secret@h")]);
        assert!(reason.starts_with("DAYFLY_BROKER must be amqp://") && !reason.contains("secret"), "{reason}");
        assert!(Logging::read(|_| Some("loud".to_owned())).is_err());
    }
}
