//! The settings and HTTP rules of short invocations (`linger=confirmed`). `dayfly-driver` decides
//! when such a replica wakes and suspends.

use std::time::Duration;

use dayfly_driver::{Driver, Host, Now, ShortPolicy};
use serde_json::Value;

use crate::http::wait::{WaitOptions, is_read};
use crate::settings::{Durability, LAMBDA, ReplicaSettings, SettingError, SettingValues, bucket_url, table};

/// The value of the setting `linger` that selects short invocations.
pub const LINGER_CONFIRMED: &str = "confirmed";

/// Returns the setting `linger`, or its default on Lambda.
///
/// A replica that suspends at once serves no bootstrap, so that is the default only if new replicas
/// can load the database from storage.
///
/// # Errors
/// Fails if the storage settings are invalid.
pub fn linger(values: &SettingValues) -> Result<&str, SettingError> {
    if let Some(given) = values.text_given(&table::LINGER) {
        return Ok(given);
    }
    let Durability { data, log_bytes, confirm_without_log, .. } = Durability::new(values)?;
    let is_log_certain = log_bytes > 0 && confirm_without_log.is_none();
    let is_stored = is_log_certain || data.is_some() || bucket_url(values).is_some();
    Ok(if values.host == LAMBDA && is_stored { LINGER_CONFIRMED } else { "quiet" })
}

/// The validated settings of short invocations.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShortSettings {
    /// The staleness bound of reads, if there is one.
    pub max_staleness: Option<Duration>,
    /// The size of the inbox.
    pub inbox_bytes: u64,
    /// How long the broker keeps an unused inbox.
    pub retention: Duration,
}

impl ShortSettings {
    /// Returns the settings, or `None` if `linger` selects another mode.
    ///
    /// # Errors
    /// Fails if `max-staleness-ms` is set in another mode, or is too long for the retention.
    pub fn new(values: &SettingValues) -> Result<Option<Self>, SettingError> {
        let bound_ms = values.number_given(&table::MAX_STALENESS_MS).filter(|_| bucket_url(values).is_none());
        let reject = |reason: String| Err(values.reject(&table::MAX_STALENESS_MS, &reason));
        if linger(values)? != LINGER_CONFIRMED {
            return match bound_ms {
                Some(_) => reject(format!("needs {} to be `{LINGER_CONFIRMED}`", values.name(&table::LINGER))),
                None => Ok(None),
            };
        }
        let replica = ReplicaSettings::new(values)?;
        // The inbox must not expire while the replica serves reads without the broker.
        if bound_ms.is_some_and(|ms| ms > replica.retention_ms / 10) {
            return reject(format!("must be at most a tenth of {}", values.name(&table::RETENTION)));
        }
        Ok(Some(Self {
            max_staleness: bound_ms.map(Duration::from_millis),
            inbox_bytes: replica.inbox_bytes,
            retention: Duration::from_millis(replica.retention_ms),
        }))
    }

    /// Returns the argument of `Driver::shorten`.
    pub fn policy(&self) -> ShortPolicy {
        ShortPolicy { max_staleness: self.max_staleness, inbox_bytes: self.inbox_bytes, retention: self.retention }
    }
}

/// Returns whether a request reads the database, so that the staleness bound applies to it.
pub fn reads_data(method: &str, path: &str) -> bool {
    is_read(method, path) && !matches!(path, "/v1/status" | "/v1/members" | "/v1/openapi.json")
}

/// Returns whether a suspended replica can try to serve a request. If the response
/// [is not final](crate::http::wait::is_not_yet), the host must wake the replica and repeat the
/// request. Header names must be in lower case.
pub fn may_be_stale(method: &str, path: &str, headers: &[(String, String)]) -> bool {
    let waits = WaitOptions::of((method, path), headers.iter().map(|(name, value)| (&**name, &**value)));
    reads_data(method, path) && path != "/v1/watch" && !waits.stream && !waits.is_fresh
}

/// Ends a short invocation, given the `/v1/status` of a replica that is awake.
pub fn finish_invocation<H: Host>(driver: &mut Driver<H>, status: Option<&Value>, now: Now) {
    driver.sharing(status.is_some_and(is_sharing), now);
    driver.finish_invocation(status.is_some_and(|status| has_due_triggers(status) || is_log_half_full(status)), now);
}

/// Returns whether a `/v1/status` document shows work that no other replica may do.
pub fn has_urgent_work(status: &Value) -> bool {
    has_due_triggers(status) || is_sharing(status)
}

pub(crate) fn is_sharing(status: &Value) -> bool {
    status["repair"]["sharing"] == true
}

/// Writes are rejected when the log is three quarters full, so a snapshot can no longer be spread
/// over invocations.
fn is_log_half_full(status: &Value) -> bool {
    let bytes = |field: &str| status["log"][field].as_u64().unwrap_or(0);
    bytes("new_bytes") > bytes("bound_bytes") / 2
}

pub(crate) fn has_due_triggers(status: &Value) -> bool {
    ["due", "unchecked"].iter().any(|count| status["triggers"][count].as_u64() > Some(0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{SettingOrigin, environment_variable};

    fn read(given: &[(&str, &str)]) -> Result<Option<ShortSettings>, SettingError> {
        ShortSettings::new(&SettingValues::read(LAMBDA, |name| {
            let (_, value) = given.iter().find(|(key, _)| *key == name)?;
            Some(((*value).to_owned(), SettingOrigin::Variable(environment_variable(name))))
        })?)
    }

    #[test]
    fn bound_needs_the_mode_and_a_longer_retention() {
        let (mode, bound) = (("linger", "confirmed"), ("max-staleness-ms", "7000"));
        assert_eq!(read(&[]).unwrap(), None);
        assert_eq!(read(&[mode, bound]).unwrap().unwrap().max_staleness, Some(Duration::from_secs(7)));
        assert!(read(&[bound]).unwrap_err().to_string().contains("DAYFLY_LINGER"));
        assert!(read(&[mode, bound, ("retention", "60")]).unwrap_err().to_string().contains("DAYFLY_RETENTION"));
    }

    #[test]
    fn only_plain_reads_may_be_stale() {
        let path = "/v1/data/gcounter/n";
        assert!(may_be_stale("GET", path, &[]) && may_be_stale("POST", "/v1/read", &[]));
        assert!(!may_be_stale("POST", path, &[]) && !may_be_stale("POST", "/v1/watch", &[]));
        let with = |name: &str, value: &str| may_be_stale("GET", path, &[(name.to_owned(), value.to_owned())]);
        assert!(!with("accept", "text/event-stream"));
        // The client libraries send these with every read.
        assert!(with("dayfly-after", "x") && with("prefer", "wait=1"));
    }
}
