//! The steps between the replica's HTTP API and `dayfly-driver` that all hosts take alike.

use std::time::Duration;

use dayfly_driver::{Driver, FrameId, Host, Now, PeerStatus, Recency};
use serde_json::Value;

use crate::http::HostError;
use crate::http::confirm::{BrokerWait, ConfirmRules, Confirmation, fails_in_outage};
use crate::http::wait::{WaitOptions, is_not_yet, is_read};
use crate::short::{has_due_triggers, is_sharing, may_be_stale, reads_data};

/// Why a bucket that responds does not take a write in time.
pub const OVERLOADED: &str = "more replicas are writing than one bucket can serve; for this rate of writes, use a \
    RabbitMQ broker";
const TOO_STALE: &str = "the replica's data may be older than max-staleness-ms allows, because the broker is \
    unreachable or the replica is still catching up: retry the request";
const TOO_MANY_WAITING: &str = "the broker is not confirming writes, and too many are waiting for it; nothing was \
    applied: try again later, or send `prefer: confirm=best-effort`";
/// The clients recognise an outage by these words.
const BROKER_AWAY: &str = "the broker cannot be reached";
const UNREAD: &str = "the replica could not read its bucket in time";
/// A store that has throttled all writes for this long gets no new ones.
const THROTTLED_MAX: Duration = Duration::from_secs(5);
const EXPORT_PATH: &str = "/v1/export";

/// How a host passes a request to its driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Queueing {
    /// With `Driver::ask_write`.
    Write(Recency),
    /// With `Driver::ask_read`, and whether the read may be stale.
    Read(bool),
    /// With `Driver::ask_with`.
    Polled(Recency),
}

impl Queueing {
    /// Classifies a request that is not a watch.
    pub fn of(rules: &ConfirmRules, (method, path): (&str, &str), headers: &[(String, String)]) -> Self {
        if !is_read(method, path) {
            let waits = || rules.for_write(headers).is_ok_and(|it| it.broker == BrokerWait::Fully);
            return Self::Write(if rules.is_bucket_only && !waits() { Recency::Bounded } else { Recency::Latest });
        }
        if rules.is_bucket_only && path == EXPORT_PATH {
            return Self::Polled(Recency::Latest);
        }
        let may_be_stale = may_be_stale(method, path, headers);
        if may_be_stale || !rules.is_bucket_only {
            return Self::Read(may_be_stale);
        }
        // The replica makes its own poll for a fresh read.
        let is_fresh =
            WaitOptions::of((method, path), headers.iter().map(|(name, value)| (&**name, &**value))).is_fresh;
        Self::Polled(if is_fresh { Recency::Any } else { Recency::Bounded })
    }

    /// Classifies a watch, which needs a replica that is awake.
    pub fn of_watch(rules: &ConfirmRules) -> Self {
        if rules.is_bucket_only { Self::Polled(Recency::Bounded) } else { Self::Read(false) }
    }

    /// Queues the request.
    pub fn ask<H: Host>(self, driver: &mut Driver<H>, request: H::Request, now: impl FnOnce() -> Now) {
        match self {
            Self::Write(recency) => driver.ask_write(request, recency),
            Self::Read(may_be_stale) => driver.ask_read(request, may_be_stale, now()),
            Self::Polled(recency) => driver.ask_with(request, recency),
        }
    }
}

/// Returns how to repeat the request with this response, if it waits for writes that the replica
/// has not looked for.
pub fn catching_up<H: Host>(driver: &Driver<H>, status: u16, body: &[u8]) -> Option<Queueing> {
    let may_be_behind = driver.is_frozen() || (status == 503 && driver.has_skipped_poll());
    // An unchanged value needs no poll, but its request may have to wait for a change.
    let is_unchanged = status != 503 && driver.is_polling();
    let queueing = if is_unchanged { Queueing::Polled(Recency::Bounded) } else { Queueing::Read(false) };
    (may_be_behind && is_not_yet(status, body)).then_some(queueing)
}

/// Returns what the response to a request waits for. Call this right before the replica gets the
/// request. It adds the state of the broker to the `headers` of a write or a fresh read.
///
/// # Errors
/// Fails if a read would be too stale, if the host does not offer a write's confirmation, or if
/// the broker cannot take the write or serve the fresh read.
pub fn admit<H: Host>(
    driver: &Driver<H>,
    rules: &ConfirmRules,
    (method, path): (&str, &str),
    headers: &mut Vec<(String, String)>,
    now: impl Fn() -> Now,
) -> Result<Confirmation, HostError> {
    // An idle replica's copy can be of any age, so a backup must not fall back to it.
    if (driver.is_unloaded() && path != "/v1/status") || (path == EXPORT_PATH && driver.has_missed_poll()) {
        return Err(HostError::no_replica(UNREAD));
    }
    if is_read(method, path) {
        if headers.iter().any(|(name, _)| name.eq_ignore_ascii_case("dayfly-fresh")) {
            if fails_in_outage(headers) && driver.has_outage(now()) {
                return Err(HostError::no_replica(BROKER_AWAY));
            }
            driver.describe_outage(headers, now());
        }
        let is_bounded = driver.is_short() || driver.is_polling();
        let is_too_stale = is_bounded && reads_data(method, path) && driver.is_too_stale(now());
        return if is_too_stale { Err(HostError::retryable("no_replica", TOO_STALE)) } else { Ok(rules.default) };
    }
    let confirmation = rules.for_write(headers)?;
    if let Some(error) = rejection(driver, confirmation.broker, &now) {
        return Err(error);
    }
    match confirmation.broker {
        BrokerWait::Briefly | BrokerWait::AcceptingOutage => driver.describe_preferred_broker(headers, now()),
        wait => driver.describe_broker(headers, wait >= BrokerWait::Fully),
    }
    Ok(confirmation)
}

/// Holds a response until the broker has confirmed `frame`, or `wait` is over.
pub fn hold<H: Host>(driver: &mut Driver<H>, wait: BrokerWait, frame: FrameId, response: H::Answer, now: Now) {
    match wait {
        BrokerWait::Never | BrokerWait::Briefly => driver.respond_soon(frame, response, now),
        BrokerWait::AcceptingOutage | BrokerWait::FailingInOutage => driver.respond_unless_outage(frame, response, now),
        BrokerWait::Fully => driver.respond_after(frame, response, now),
    }
}

/// Returns why a write cannot be accepted.
fn rejection<H: Host>(driver: &Driver<H>, wait: BrokerWait, now: impl Fn() -> Now) -> Option<HostError> {
    if let Some(reason) = driver.store().and_then(|store| store.write_rejection.as_ref()) {
        let message = format!("the bucket rejects this replica's writes, so nothing was applied: {reason}");
        return Some(HostError::new(403, "forbidden", message));
    }
    let throttling = driver.store().and_then(|store| store.throttling.as_ref());
    match (wait, throttling.filter(|it| now().steady >= it.since + THROTTLED_MAX)) {
        (BrokerWait::Never | BrokerWait::Briefly, _) => None,
        (_, Some(it)) => Some(HostError::retryable("busy", format!("{}; nothing was applied", throttled(&it.reason)))),
        (BrokerWait::AcceptingOutage, None) => None,
        (BrokerWait::FailingInOutage, None) => driver.has_outage(now()).then(|| HostError::no_replica(BROKER_AWAY)),
        (BrokerWait::Fully, None) => congestion(driver, now()),
    }
}

fn throttled(reason: &str) -> String {
    format!("the store is limiting the rate of writes ({reason})")
}

/// Returns why a write that would wait for the broker's confirm is unlikely to get it.
fn congestion<H: Host>(driver: &Driver<H>, now: Now) -> Option<HostError> {
    let (is_unread, is_full) = (driver.has_missed_poll(), driver.has_too_many_waiting(now));
    if driver.overload().is_some() || ((is_unread || is_full) && driver.is_contended(now)) {
        Some(HostError::retryable("busy", format!("{OVERLOADED}; nothing was applied")))
    } else if is_unread {
        Some(HostError::no_replica(UNREAD))
    } else {
        is_full.then(|| HostError::retryable("busy", TOO_MANY_WAITING))
    }
}

/// Returns the error for `Action::Unconfirmed`, if a bucket that responds is its cause.
pub fn bucket_error<H: Host>(driver: &Driver<H>, now: Now) -> Option<HostError> {
    let store = driver.store()?;
    if let Some(reason) = &store.write_rejection {
        let message = format!("the bucket rejects this replica's writes, so it has discarded this one: {reason}");
        return Some(HostError::new(503, "unconfirmed", message));
    }
    match &store.throttling {
        _ if driver.is_contended(now) => Some(HostError::applied(OVERLOADED)),
        throttling => Some(HostError::applied(&throttled(&throttling.as_ref()?.reason))),
    }
}

/// Completes `Task::CountUnsent`, given the replica's `/v1/status`.
pub fn report_unsent<H: Host>(driver: &mut Driver<H>, status: &Value, now: Now) {
    driver.peers(PeerStatus::from_fields(|at| status.pointer(at)?.as_u64(), |at| status.pointer(at)?.as_bool()), now);
    driver.due_triggers(has_due_triggers(status));
    driver.sharing(is_sharing(status), now);
    driver.unsent(usize::try_from(status["unsettled"].as_u64().unwrap_or(0)).unwrap_or(usize::MAX), now);
}
