//! Where a replica's writes are stored, and when they are acknowledged.
//!
//! The defaults follow one rule: a write is acknowledged only once it is stored where the next
//! replica will look. That is the broker log if there is one, and otherwise `data`.

use dayfly_amqp::is_amazon_mq;

use super::{EMBEDDED, SPIN, SettingError, SettingValues, bucket_url, table};

/// The value of `data` that keeps the database in memory.
pub const IN_MEMORY: &str = ":memory:";
/// The default of `data` for a server without a broker.
pub const DEFAULT_DIRECTORY: &str = "./dayfly-data";

/// The minimum default size of the broker log.
const LOG_MIB_MIN: u64 = 512;
/// The default size of the broker log, as a multiple of the store's limit (see
/// `wit/lifecycle.wit`).
const LOG_STORES: u64 = 8;

/// The storage settings of a replica, with their defaults applied.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Durability {
    /// The directory or the URL of the bucket for checkpoints.
    pub data: Option<String>,
    /// The size of the broker log, or 0 if there is none.
    pub log_bytes: u64,
    /// The value of `confirm`.
    pub confirm: String,
    /// The value of `confirm` on a broker that turns out to have no streams, or `None` if the
    /// replica must not start there.
    pub confirm_without_log: Option<String>,
}

impl Durability {
    /// Applies the defaults.
    ///
    /// # Errors
    /// Fails if a setting cannot take effect, or if writes would be lost although no setting
    /// chooses that.
    pub fn new(values: &SettingValues) -> Result<Self, SettingError> {
        check_data(values)?;
        let (data, log_bytes) = (data(values), log_bytes(values)?);
        let confirm = |has_log: bool| {
            let default = if data.is_some() && !has_log { "stored" } else { "broker" };
            values.text_given(&table::CONFIRM).unwrap_or(default).to_owned()
        };
        Ok(Self {
            data: data.map(str::to_owned),
            log_bytes,
            // The log of an in-process broker is in memory.
            confirm: confirm(log_bytes > 0 && rabbitmq_urls(values).is_some()),
            confirm_without_log: (log_bytes > 0 && can_do_without_log(values)).then(|| confirm(false)),
        })
    }
}

/// Returns the setting `data`, unless the database is in memory.
pub fn data(values: &SettingValues) -> Option<&str> {
    values.text_given(&table::DATA).filter(|data| *data != IN_MEMORY)
}

fn check_data(values: &SettingValues) -> Result<(), SettingError> {
    let (broker, name) = (values.name(&table::BROKER), values.name(&table::DATA));
    if values.host == EMBEDDED && !values.is_given(&table::BROKER) && !values.is_given(&table::DATA) {
        return Err(SettingError(format!(
            "the database has nowhere to keep its data: set {name} to a directory, or set {broker} (or DAYFLY_BROKER) \
             to share the database between processes, or set {name} to \"{IN_MEMORY}\" for a temporary one"
        )));
    }
    let can_store = data(values).is_some() || bucket_url(values).is_some() || values.host == SPIN;
    if values.text_given(&table::CONFIRM) == Some("stored") && !can_store {
        return Err(values.reject(&table::CONFIRM, &format!("can be `stored` only with {name}")));
    }
    Ok(())
}

fn log_bytes(values: &SettingValues) -> Result<u64, SettingError> {
    let urls = rabbitmq_urls(values);
    if !log_choice(values).unwrap_or(urls.is_some()) {
        return Ok(0);
    }
    if urls.is_some_and(is_amazon_mq) {
        return if can_do_without_log(values) { Ok(0) } else { Err(amazon_mq_error(values)) };
    }
    let default_mib = (LOG_STORES * values.number(&table::STORE_MIB)).max(LOG_MIB_MIN);
    Ok(log_mib(values).unwrap_or(default_mib) << 20)
}

/// Returns whether the user has turned the broker log on or off.
fn log_choice(values: &SettingValues) -> Option<bool> {
    let switch = values.is_given(&table::LOG).then(|| values.switch(&table::LOG));
    switch.or(log_mib(values).map(|_| true))
}

fn log_mib(values: &SettingValues) -> Option<u64> {
    values.number_given(&table::LOG_MIB).filter(|mib| *mib > 0)
}

/// Returns whether `data` can replace a log that is on only by default. A directory cannot, since
/// the replica with the older of two directories may start first.
fn can_do_without_log(values: &SettingValues) -> bool {
    let replaces_log = |data: &str| data.contains("://") || data == IN_MEMORY;
    log_choice(values).is_none() && values.text_given(&table::DATA).is_some_and(replaces_log)
}

fn rabbitmq_urls(values: &SettingValues) -> Option<&str> {
    values.text_given(&table::BROKER).filter(|_| bucket_url(values).is_none())
}

fn amazon_mq_error(values: &SettingValues) -> SettingError {
    let (log, data) = (values.spelling("broker-log"), values.name(&table::DATA));
    let choices = match values.host {
        SPIN => format!("use another broker, or set {log} to false if all instances share one key-value store"),
        _ => format!("set {data} to a bucket such as s3://BUCKET/PREFIX, and leave {log} unset"),
    };
    values.reject(&table::BROKER, &format!("is Amazon MQ, which has no streams for the broker log: {choices}"))
}
