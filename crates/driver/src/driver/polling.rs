//! Holds requests until a replica that must fetch remote writes has done so recently enough.

use std::time::Duration;

use super::outage::AWAY_AFTER;
use super::{Driver, StoreCondition};
use crate::host::{BrokerOutcome, Host, Now};

/// The staleness bound if none is configured.
const DEFAULT_BOUND: Duration = Duration::from_secs(1);
/// How long a request waits for a poll before it is served from the local state, or rejected.
const WAIT_MAX: Duration = Duration::from_millis(1_500);
/// The same, for a request that needs the latest writes.
const LATEST_WAIT_MAX: Duration = Duration::from_secs(5);
/// The same, if the replica has discarded its state.
const RELOAD_MAX: Duration = Duration::from_secs(10);

/// Which remote writes a request must see.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recency {
    /// None in particular.
    Any,
    /// Those that are older than the staleness bound.
    Bounded,
    /// All that were confirmed before the request arrived.
    Latest,
}

pub(super) struct QueuedRequest<R> {
    pub(super) request: R,
    recency: Recency,
    is_write: bool,
    /// The first turn after the request's arrival.
    arrived: Option<Now>,
}

impl<R> QueuedRequest<R> {
    pub(super) fn new(request: R, recency: Recency, is_write: bool) -> Self {
        Self { request, recency, is_write, arrived: None }
    }
}

#[derive(Debug, Default)]
pub(super) struct PollingState {
    max_staleness: Option<Duration>,
    /// When the latest completed poll began, unless the replica has discarded its state since.
    polled: Option<Now>,
    has_reset: bool,
    /// Whether a request has waited in vain since that poll. Later ones that can fall back to the
    /// local copy then do not wait.
    is_overdue: bool,
    /// The arrival of the latest request that needs a poll, on the monotonic clock.
    wanted: Option<Duration>,
    /// The recency and the arrival of the request that is being served.
    serving: Option<(Recency, Now)>,
    /// The end of the period of [`Driver::keep_polling`], on the wall clock.
    polls_until: Duration,
    is_compacting: bool,
    overload: Option<&'static str>,
    contended_until: Duration,
    store: StoreCondition,
    /// Whether a write waits for a test of the store that the host has not begun.
    wants_check: bool,
}

impl PollingState {
    pub(super) fn note_reset(&mut self) {
        (self.polled, self.has_reset, self.is_overdue) = (None, true, false);
    }

    fn satisfies(&self, recency: Recency, arrived: Now) -> bool {
        let Some(polled) = self.polled else { return false };
        match recency {
            Recency::Any => true,
            Recency::Bounded => polled.steady >= arrived.steady || self.is_recent(arrived),
            Recency::Latest => polled.steady >= arrived.steady,
        }
    }

    fn is_ready<R>(&self, queued: &QueuedRequest<R>, now: Now) -> bool {
        queued.arrived.is_none_or(|arrived| {
            (self.satisfies(queued.recency, arrived) && !self.awaits_check(queued))
                || self.deadline(queued.recency, arrived) <= now.steady
        })
    }

    /// Returns when a request stops waiting for its poll. One that then fails waits longer than one
    /// that falls back to the local copy. The time for which the store has been silent counts.
    fn deadline(&self, recency: Recency, arrived: Now) -> Duration {
        let silent_for = |limit: Duration| self.store.silent_since.map_or(Duration::MAX, |since| since + limit);
        match recency {
            _ if self.polled.is_none() => arrived.steady + RELOAD_MAX,
            Recency::Latest => (arrived.steady + LATEST_WAIT_MAX).min(silent_for(LATEST_WAIT_MAX)),
            _ if self.max_staleness.is_some() => arrived.steady + WAIT_MAX,
            _ if self.is_overdue => arrived.steady,
            _ => (arrived.steady + WAIT_MAX).min(silent_for(AWAY_AFTER)),
        }
    }

    fn awaits_check<R>(&self, queued: &QueuedRequest<R>) -> bool {
        queued.is_write && self.store.check_after.zip(queued.arrived).is_some_and(|(after, at)| after <= at.steady)
    }

    /// Uses the wall clock, which keeps running in a freeze. After a step back, nothing is recent.
    fn is_recent(&self, now: Now) -> bool {
        let age = self.polled.and_then(|polled| now.wall.checked_sub(polled.wall));
        age.is_some_and(|age| age < self.max_staleness.unwrap_or(DEFAULT_BOUND))
    }

    pub(super) fn is_too_stale(&self, now: Now) -> bool {
        let (recency, arrived) = self.serving.unwrap_or((Recency::Bounded, now));
        self.max_staleness.is_some() && recency != Recency::Any && !self.satisfies(Recency::Bounded, arrived)
    }
}

impl<H: Host> Driver<H> {
    /// Makes requests wait until the host has fetched the remote writes. Call it right after
    /// [`Driver::new`]. Reads may be `max_staleness` old, and are rejected otherwise. With `None`,
    /// they may be a second old, or older if the poll fails.
    pub fn poll_remote_writes(&mut self, max_staleness: Option<Duration>) {
        self.polling = Some(PollingState { max_staleness, ..PollingState::default() });
    }

    /// Returns whether [`Driver::poll_remote_writes`] was called.
    pub fn is_polling(&self) -> bool {
        self.polling.is_some()
    }

    /// Makes a polling replica fetch remote writes for `period`, as it does for a watch, so that it
    /// can run the triggers of other replicas.
    pub fn keep_polling(&mut self, period: Duration, now: Now) {
        self.polling.iter_mut().for_each(|it| it.polls_until = it.polls_until.max(now.wall + period));
    }

    /// Returns whether the period of [`Driver::keep_polling`] is running.
    pub fn keeps_polling(&self, now: Now) -> bool {
        self.polling.as_ref().is_some_and(|it| now.wall < it.polls_until)
    }

    /// Returns the staleness bound of a polling replica.
    pub fn staleness_bound(&self) -> Duration {
        self.polling.as_ref().and_then(|it| it.max_staleness).unwrap_or(DEFAULT_BOUND)
    }

    /// Returns whether a read needs no poll.
    pub fn is_recent(&self, now: Now) -> bool {
        self.polling.as_ref().is_none_or(|it| it.is_recent(now))
    }

    /// Returns whether a polling replica has yet to load the database.
    pub fn is_unloaded(&self) -> bool {
        self.polling.as_ref().is_some_and(|it| it.polled.is_none())
    }

    /// Returns whether the request of the current `Task::Invoke` has skipped a poll that could
    /// have brought the writes that it waits for.
    pub fn has_skipped_poll(&self) -> bool {
        self.polling.as_ref().is_some_and(|it| {
            it.serving.is_some_and(|(recency, at)| recency == Recency::Bounded && !it.satisfies(Recency::Latest, at))
        })
    }

    /// Returns whether the request of the current `Task::Invoke` has waited for a poll in vain.
    pub fn has_missed_poll(&self) -> bool {
        self.polling.as_ref().is_some_and(|it| it.serving.is_some_and(|(recency, at)| !it.satisfies(recency, at)))
    }

    /// Returns whether there are frames whose failure has not been reported to the component.
    pub fn has_unpublished(&self) -> bool {
        self.frames.has_stale() || self.receipts.iter().any(|it| it.verdict != BrokerOutcome::Confirmed)
    }

    /// Takes the time, on the monotonic clock, at or after which a poll must begin.
    pub fn take_wanted_poll(&mut self) -> Option<Duration> {
        self.polling.as_mut()?.wanted.take()
    }

    /// Returns whether the replica has discarded its state since the last call.
    pub fn take_reset(&mut self) -> bool {
        self.polling.as_mut().is_some_and(|it| std::mem::take(&mut it.has_reset))
    }

    /// Reports that the replica has every write that was confirmed before `began`.
    pub fn polled(&mut self, began: Now) {
        if let Some(polling) = &mut self.polling {
            (polling.polled, polling.is_overdue) = (Some(began), false);
            self.parked.note_change();
        }
        if self.is_linked() && self.frames.are_settled() {
            self.backoff.reset();
        }
    }

    /// Sets whether the host is compacting the log, which keeps the replica from freezing early,
    /// why the log cannot take more writes, and until when other replicas' commits explain a late
    /// write, on the monotonic clock.
    pub fn describe_log(&mut self, is_compacting: bool, overload: Option<&'static str>, contended_until: Duration) {
        if let Some(it) = &mut self.polling {
            (it.is_compacting, it.overload, it.contended_until) = (is_compacting, overload, contended_until);
        }
    }

    /// Reports how the store has responded lately.
    pub fn describe_store(&mut self, store: StoreCondition) {
        if let Some(polling) = &mut self.polling {
            self.frames.lengthy.clone_from(&store.snapshot_requests);
            polling.store = store;
        }
    }

    /// Returns the latest report about the store of a polling replica.
    pub fn store(&self) -> Option<&StoreCondition> {
        self.polling.as_ref().map(|it| &it.store)
    }

    /// Returns whether the host must begin to test that the store accepts this replica's writes.
    pub fn take_wanted_check(&mut self) -> bool {
        self.polling.as_mut().is_some_and(|it| std::mem::take(&mut it.wants_check))
    }

    /// Returns why the log cannot take more writes.
    pub fn overload(&self) -> Option<&'static str> {
        self.polling.as_ref()?.overload.filter(|_| self.is_linked())
    }

    /// Returns whether writes have recently had to wait for those of other replicas.
    pub fn is_contended(&self, now: Now) -> bool {
        self.polling.as_ref().is_some_and(|it| now.steady < it.contended_until)
    }

    /// Returns whether the host is compacting the log.
    pub fn is_compacting(&self) -> bool {
        self.polling.as_ref().is_some_and(|it| it.is_compacting)
    }

    /// Records the arrival of new requests, and asks for the poll that they need.
    pub(super) fn date_requests(&mut self, now: Now) {
        let Some(polling) = &mut self.polling else { return };
        for queued in self.requests.iter_mut().rev().take_while(|it| it.arrived.is_none()) {
            queued.arrived = Some(now);
            polling.wants_check |= polling.awaits_check(queued);
            if !polling.satisfies(queued.recency, now) {
                polling.wanted = Some(now.steady);
            }
        }
    }

    /// Asks again for the poll of the queued requests, which a freeze has dropped.
    pub(super) fn renew_wanted_poll(&mut self) {
        let Some(polling) = &mut self.polling else { return };
        let waiting = self.requests.iter().filter_map(|it| it.arrived.filter(|at| !polling.satisfies(it.recency, *at)));
        polling.wanted = waiting.map(|at| at.steady).max();
        polling.wants_check = self.requests.iter().any(|it| polling.awaits_check(it));
    }

    /// Returns when a request next stops waiting for a poll.
    pub(super) fn poll_deadline(&self) -> Option<Duration> {
        let polling = self.polling.as_ref()?;
        self.requests.iter().filter_map(|it| Some(polling.deadline(it.recency, it.arrived?))).min()
    }

    /// Returns the position of the first request that needs a turn now. One that waits for a poll
    /// does not hold up those behind it.
    pub(super) fn next_request(&self, now: Now) -> Option<usize> {
        let Some(polling) = &self.polling else { return (!self.requests.is_empty()).then_some(0) };
        let has_failed = !self.is_linked() && polling.polled.is_some();
        self.requests.iter().position(|it| has_failed || polling.is_ready(it, now))
    }

    pub(super) fn take_request(&mut self, position: usize) -> Option<H::Request> {
        let QueuedRequest { request, recency, arrived, .. } = self.requests.remove(position)?;
        if let Some((polling, arrived)) = self.polling.as_mut().zip(arrived) {
            polling.serving = Some((recency, arrived));
            polling.is_overdue |= !polling.satisfies(recency, arrived);
        }
        Some(request)
    }

    /// Notes that the next request to be served is not one that waited for a poll.
    pub(super) fn note_repeated_request(&mut self, now: Now) {
        self.polling.iter_mut().for_each(|it| it.serving = Some((Recency::Any, now)));
    }
}
