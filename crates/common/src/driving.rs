//! The steps between the replica's HTTP API and `dayfly-driver` that all hosts take alike.

use dayfly_driver::{Driver, Host, Now, PeerStatus};
use serde_json::Value;

use crate::http::HostError;
use crate::http::confirm::{BrokerWait, ConfirmRules, Confirmation};
use crate::http::wait::is_read;
use crate::short::reads_data;

const TOO_STALE: &str = "the replica's data may be older than max-staleness-ms allows, because the broker is \
    unreachable or the replica is still catching up: retry the request";
const TOO_MANY_WAITING: &str = "the broker is not confirming writes, and too many are waiting for it; nothing was \
    applied: try again later, or send `prefer: confirm=best-effort`";

/// Returns what the response to a request waits for. Call this right before the replica gets the
/// request. It adds the state of the broker to the `headers` of a write.
///
/// # Errors
/// Fails if a read would be too stale, if the host does not offer a write's confirmation, or if
/// too many writes wait for a broker that is away.
pub fn admit<H: Host>(
    driver: &Driver<H>,
    rules: &ConfirmRules,
    (method, path): (&str, &str),
    headers: &mut Vec<(String, String)>,
    now: impl FnOnce() -> Now,
) -> Result<Confirmation, HostError> {
    if is_read(method, path) {
        let is_too_stale = driver.is_short() && reads_data(method, path) && driver.is_too_stale(now());
        return if is_too_stale { Err(HostError::retryable("no_replica", TOO_STALE)) } else { Ok(rules.default) };
    }
    let confirmation = rules.for_write(headers)?;
    let needs_broker = confirmation.broker == BrokerWait::Fully;
    if needs_broker && driver.has_too_many_waiting(now()) {
        return Err(HostError::retryable("busy", TOO_MANY_WAITING));
    }
    driver.describe_broker(headers, needs_broker);
    Ok(confirmation)
}

/// Completes `Task::CountUnsent`, given the replica's `/v1/status`.
pub fn report_unsent<H: Host>(driver: &mut Driver<H>, status: &Value, now: Now) {
    driver.peers(PeerStatus::from_fields(|at| status.pointer(at)?.as_u64(), |at| status.pointer(at)?.as_bool()), now);
    driver.unsent(usize::try_from(status["unsettled"].as_u64().unwrap_or(0)).unwrap_or(usize::MAX), now);
}
