//! The settings of a bucket-only cluster, whose `broker` is `s3://BUCKET/PREFIX`.

use std::time::Duration;

use super::durability::IN_MEMORY;
use super::{NATIVE, SPIN, Setting, SettingError, SettingOrigin, SettingValues, StoreSettings, table};

/// The settings that have no meaning in such a cluster, each group with the reason.
static MEANINGLESS: [(&[&Setting], &str); 3] = [
    (&[&table::DATA, &table::SAVE_SECONDS, &table::LOG, &table::LOG_MIB], "which already stores every write"),
    (
        &[&table::QUEUE_TYPE, &table::INBOX_MIB, &table::BROKER_CA, &table::BROKER_ADDRESS, &table::DNS_ADDRESS],
        "since it is a setting for RabbitMQ",
    ),
    (
        &[&table::COMBINE_ABOVE, &table::COMBINE_MS, &table::REPAIR_KIB, &table::HOLD_FOLDING, &table::KEEP],
        "since replicas then send each other no messages",
    ),
];

/// The settings of a replica whose broker is a bucket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BucketOnlySettings {
    /// `s3://BUCKET/PREFIX`.
    pub url: String,
    /// The staleness bound of reads, if one is configured.
    pub max_staleness: Option<Duration>,
    /// How to reach the bucket.
    pub store: StoreSettings,
}

impl BucketOnlySettings {
    /// Returns the settings, or `None` if `broker` is not a bucket.
    ///
    /// # Errors
    /// Fails if a setting does not apply to the kind of broker.
    pub fn new(values: &SettingValues) -> Result<Option<Self>, SettingError> {
        let (bound, broker) = (&table::MAX_STALENESS_MS, values.name(&table::BROKER));
        let Some(url) = bucket_url(values) else {
            // A variable in the environment may be meant for a function.
            let is_set = values.get(bound).is_some_and(|(_, origin)| !matches!(origin, SettingOrigin::Environment(_)));
            return match is_set && [NATIVE, SPIN].contains(&values.host) {
                true => Err(values.reject(bound, &format!("applies here only if {broker} is a bucket"))),
                false => Ok(None),
            };
        };
        // Manifests and templates pass the defaults as values, or turn a feature off.
        let is_changed = |setting: &&&Setting| {
            let (kind, default) = setting.on(values.host);
            let has_no_effect = |value| {
                [default.text(), "false", IN_MEMORY].iter().any(|text| kind.read(text).ok().as_ref() == Some(value))
            };
            values.get(setting).is_some_and(|(value, _)| !has_no_effect(value))
        };
        for (settings, reason) in MEANINGLESS {
            if let Some(setting) = settings.iter().find(is_changed) {
                return Err(values.reject(setting, &format!("cannot be used if {broker} is a bucket, {reason}")));
            }
        }
        if is_changed(&&&table::CONFIRM) && values.text(&table::CONFIRM) == "stored" {
            let reason = format!("cannot be `stored` if {broker} is a bucket; `broker` waits for the bucket");
            return Err(values.reject(&table::CONFIRM, &reason));
        }
        let max_staleness = values.number_given(bound).map(Duration::from_millis);
        Ok(Some(Self { url: url.to_owned(), max_staleness, store: StoreSettings::new(values)? }))
    }
}

/// Returns the setting `broker` if it names a bucket.
pub fn bucket_url(values: &SettingValues) -> Option<&str> {
    values.text_given(&table::BROKER).filter(|url| url.starts_with("s3://"))
}

/// Splits `s3://BUCKET/PREFIX` into the bucket and the prefix, which may be empty.
pub fn split_bucket_url(url: &str) -> Option<(&str, &str)> {
    let rest = url.strip_prefix("s3://")?.trim_end_matches('/');
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    // HTTP clients would normalize these segments after the request is signed.
    let is_path = rest.split('/').all(|it| !matches!(it, "" | "." | ".."));
    let is_name = bucket.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._".contains(&byte));
    (is_path && is_name && !prefix.contains(|it: char| it.is_control() || "?#".contains(it)))
        .then_some((bucket, prefix))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(given: &[(&'static str, &str)]) -> Result<Option<BucketOnlySettings>, SettingError> {
        BucketOnlySettings::new(&SettingValues::read(NATIVE, |name| {
            given.iter().find(|it| it.0 == name).map(|it| (it.1.to_owned(), SettingOrigin::Flag(it.0)))
        })?)
    }

    #[test]
    fn settings_of_the_other_mode_are_rejected() {
        let bucket = ("broker", "s3://b/p");
        assert!(read(&[bucket, ("broker-log", "false"), ("max-staleness-ms", "5")]).unwrap().is_some());
        for other in [
            ("data", "state"),
            ("broker-log", "true"),
            ("queue-type", "quorum"),
            ("combine-ms", "5"),
            ("confirm", "stored"),
        ] {
            let SettingError(message) = read(&[bucket, other]).unwrap_err();
            assert!(message.starts_with(other.0) && message.contains("is a bucket"), "{message}");
        }
        assert!(read(&[("broker", "amqp://h"), ("max-staleness-ms", "5")]).is_err());
    }

    #[test]
    fn malformed_urls_are_rejected() {
        for url in ["s3://", "s3:///p", "s3://id:key@b/p", "s3://b/../p", "s3://b//p", "s3://b/p?x", "s3://a/p,s3://b"]
        {
            assert!(read(&[("broker", url)]).is_err(), "{url}");
        }
    }
}
