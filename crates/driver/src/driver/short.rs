//! Short invocations: the replica suspends as soon as an invocation's writes are confirmed, and may
//! serve reads without waking while its state is recent enough.
//!
//! The replica stays awake for *urgent work*, such as a bootstrap or a trigger, until that is done.
//! That includes a read of the broker log, whose opening alone can outlast a slice. Other work is
//! [`Maintenance`], on which an invocation spends only a short slice.

use std::time::Duration;

use super::maintenance::Maintenance;
use super::{Driver, DriverPhase, Recency};
use crate::host::{Host, Now};
use crate::task::Action;

/// Maximum time that requests wait for the inbox backlog.
const BACKLOG_MAX: Duration = Duration::from_secs(5);
/// The broker's count of the backlog includes expired messages. The backlog therefore also ends
/// when a broker that confirms frames has delivered nothing for this long.
const BACKLOG_PAUSE: Duration = Duration::from_millis(250);
/// The replica sends its state digest 250 ms after it wakes, and peers get as long to react.
const SETTLED_AFTER: Duration = Duration::from_millis(500);
/// Time limit for urgent work after one invocation. It is enough for a webhook call.
const URGENT_MAX: Duration = Duration::from_secs(15);
/// How often a replica that stays awake to share its data checks whether it still must.
const SHARING_CHECK: Duration = Duration::from_millis(50);
/// How long the suspend waits for a broker that makes no progress.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The configuration of short invocations. See [`Driver::shorten`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShortPolicy {
    /// How long after draining its inbox the replica may serve reads without the broker. With
    /// `None`, every invocation drains the inbox, and reads are served even if that fails.
    pub max_staleness: Option<Duration>,
    /// The size at which the inbox drops its oldest messages.
    pub inbox_bytes: u64,
    /// The time after which the broker deletes an unused inbox.
    pub retention: Duration,
}

/// The state of short invocations. Times are on the wall clock, which keeps running in a freeze.
#[derive(Debug)]
pub(super) struct ShortState {
    policy: ShortPolicy,
    /// The end of the time granted for the latest invocation.
    deadline: Duration,
    /// When the latest invocation finished, or `None` while it runs.
    finished_at: Option<Duration>,
    /// When the latest connection attempt began.
    connecting_at: Duration,
    /// When the replica last connected.
    linked_at: Duration,
    /// The part of the inbox backlog that the component has yet to receive.
    backlog: Option<InboxBacklog>,
    /// Whether the inbox may have dropped messages that repair has not had time to recover.
    may_have_gap: bool,
    /// The replica has every message that reached its inbox before this time.
    synced_at: Option<Duration>,
    maintenance: Maintenance,
    /// Whether the current suspend follows a slice of maintenance. The component then shows at the
    /// freeze whether work is left.
    may_finish_maintenance: bool,
    /// When the replica was last reading the broker log. The slice begins after that.
    reading_at: Duration,
    /// Whether there is work that cannot be spread over several invocations.
    has_urgent_work: bool,
    /// When to read the status again, while a peer fetches data that only this replica has.
    sharing_check_at: Option<Duration>,
    /// Whether the replica may have made writes that are not in a checkpoint.
    needs_save: bool,
    /// Whether the current connection consumes the shared `anyone` queue.
    consumes_anyone: bool,
}

#[derive(Debug)]
struct InboxBacklog {
    remaining: usize,
    received_bytes: u64,
    progress_at: Duration,
}

impl ShortState {
    pub(super) fn note_connecting(&mut self, now: Now) {
        self.connecting_at = now.wall;
    }

    /// `backlog` is `None` for a replica without an inbox, which needs no maintenance.
    pub(super) fn note_linked(&mut self, backlog: Option<usize>, now: Now) {
        let Some(remaining) = backlog else {
            (self.linked_at, self.maintenance) = (now.wall, Maintenance::finished(now.wall));
            return;
        };
        self.may_have_gap |= now.wall.saturating_sub(self.linked_at) >= self.policy.retention;
        (self.linked_at, self.consumes_anyone) = (now.wall, false);
        self.maintenance.note_wake();
        self.backlog = Some(InboxBacklog { remaining, received_bytes: 0, progress_at: now.wall });
    }

    pub(super) fn note_received(&mut self, from_inbox: usize, bytes: usize, now: Now) {
        let Some(backlog) = self.backlog.as_mut().filter(|_| from_inbox > 0) else { return };
        backlog.remaining = backlog.remaining.saturating_sub(from_inbox);
        backlog.received_bytes += bytes as u64;
        backlog.progress_at = now.wall;
        // An inbox that has dropped a large message is no longer full.
        self.may_have_gap |= backlog.received_bytes >= self.policy.inbox_bytes / 2;
    }

    pub(super) fn note_effects(&mut self, has_restarted: bool, now: Now) {
        if has_restarted {
            self.synced_at = None;
        }
        // Time spent in the component is not a pause of the broker.
        if let Some(backlog) = &mut self.backlog
            && now.wall < self.linked_at + BACKLOG_MAX
        {
            backlog.progress_at = backlog.progress_at.max(now.wall.saturating_sub(BACKLOG_PAUSE / 2));
        }
    }

    pub(super) fn note_write(&mut self) {
        self.needs_save = true;
    }

    pub(super) fn note_urgent_work(&mut self) {
        self.has_urgent_work = true;
    }

    pub(super) fn take_sharing_check(&mut self, now: Now) -> bool {
        self.sharing_check_at.take_if(|at| *at <= now.wall).is_some()
    }

    pub(super) fn note_final_save(&mut self, is_stored: bool) {
        self.needs_save = !is_stored;
    }

    pub(super) fn open(&mut self, deadline: Duration) {
        (self.deadline, self.finished_at) = (deadline, None);
    }

    pub(super) fn close(&mut self, now: Now) {
        self.finished_at.get_or_insert(now.wall);
    }

    /// Returns when requests stop waiting for the backlog, leaving time to serve them.
    fn backlog_deadline(&self) -> Duration {
        self.linked_at + BACKLOG_MAX.min(self.deadline.saturating_sub(self.linked_at) / 2)
    }

    /// Ends the time after an invocation.
    fn end_stay(&mut self, finished_at: Duration, now: Now) {
        if now.wall >= finished_at + SETTLED_AFTER {
            // The work ran out of time. Do not repeat it after every invocation.
            (self.has_urgent_work, self.may_have_gap) = (false, false);
        }
        if now.wall >= finished_at.max(self.reading_at) + SETTLED_AFTER {
            self.maintenance = Maintenance::finished(now.wall);
        }
        if self.maintenance.slice(finished_at).is_some() {
            self.maintenance.note_slice(now.wall);
            self.may_finish_maintenance = true;
        }
    }

    /// `is_quiet` is whether the suspended component has no unfinished work.
    pub(super) fn note_frozen(&mut self, is_quiet: bool, now: Now) {
        if std::mem::take(&mut self.may_finish_maintenance) && is_quiet {
            (self.maintenance, self.needs_save) = (Maintenance::finished(now.wall), true);
        }
    }
}

impl<H: Host> Driver<H> {
    /// Enables short invocations. Call it right after [`Driver::new`], with `Lease::Granted`.
    ///
    /// [`Driver::grant`] then begins an invocation, during which requests wake the replica as
    /// needed, and [`Driver::finish_invocation`] ends it. A grant's idle timeout is not used, but a
    /// grant without one still keeps the replica awake for its whole period.
    pub fn shorten(&mut self, policy: ShortPolicy, now: Now) {
        self.short = Some(Box::new(ShortState {
            policy,
            deadline: now.wall,
            finished_at: Some(now.wall),
            connecting_at: now.wall,
            linked_at: now.wall,
            backlog: None,
            may_have_gap: false,
            synced_at: None,
            maintenance: Maintenance::finished(now.wall),
            may_finish_maintenance: false,
            reading_at: Duration::ZERO,
            has_urgent_work: false,
            sharing_check_at: None,
            needs_save: true,
            consumes_anyone: false,
        }));
    }

    /// Returns whether short invocations are enabled.
    pub fn is_short(&self) -> bool {
        self.short.is_some()
    }

    /// Ends a short invocation. The replica suspends now, or after urgent work or maintenance.
    /// The host may let the process freeze once the replica is frozen and disconnected.
    pub fn finish_invocation(&mut self, has_urgent_work: bool, now: Now) {
        let can_write = self.is_awake() && self.store().is_none_or(|store| store.write_rejection.is_none());
        let Some(short) = &mut self.short else { return };
        short.close(now);
        short.has_urgent_work |= has_urgent_work && can_write;
    }

    /// Reports `repair.sharing` of the replica's status, which postpones the suspend. Call this
    /// before [`Driver::finish_invocation`], and for each [`crate::Task::CountUnsent`].
    pub fn sharing(&mut self, is_sharing: bool, now: Now) {
        let is_awake = self.is_awake();
        if let Some(short) = &mut self.short {
            short.sharing_check_at = (is_sharing && is_awake).then(|| now.wall + SHARING_CHECK);
        }
    }

    /// Queues a request that writes nothing. If it `may_be_stale` and the replica
    /// [is fresh](Driver::is_fresh), it is served without waking the replica. Otherwise this is the
    /// same as [`Driver::ask`].
    pub fn ask_read(&mut self, request: H::Request, may_be_stale: bool, now: Now) {
        if may_be_stale && self.is_short() && self.is_frozen() && self.requests.is_empty() && self.is_fresh(now) {
            self.passive_requests.push_back(request);
        } else {
            self.ask_with(request, if may_be_stale { Recency::Bounded } else { Recency::Latest });
        }
    }

    /// Returns whether the replica drained its inbox within [`ShortPolicy::max_staleness`].
    pub fn is_fresh(&self, now: Now) -> bool {
        let Some(short) = self.short.as_ref().filter(|_| !matches!(self.phase, DriverPhase::Gone)) else {
            return false;
        };
        if self.is_polling() {
            return self.is_recent(now);
        }
        // The age is unknown if the clock was set back.
        let age = short.synced_at.and_then(|at| now.wall.checked_sub(at));
        age.zip(short.policy.max_staleness).is_some_and(|(age, bound)| age < bound)
    }

    /// Returns whether the host must reject the read of the current `Task::Invoke`, because the
    /// replica could not meet [`ShortPolicy::max_staleness`].
    pub fn is_too_stale(&self, now: Now) -> bool {
        if let Some(polling) = &self.polling {
            return !self.is_frozen() && polling.is_too_stale(now);
        }
        let is_bounded = self.short.as_ref().is_some_and(|short| short.policy.max_staleness.is_some());
        // A frozen replica only serves reads that arrived while it was fresh.
        is_bounded && !self.is_frozen() && !self.is_current() && !self.is_fresh(now)
    }

    /// Returns whether the replica has the whole database and receives writes as they happen.
    fn is_current(&self) -> bool {
        self.is_linked() && self.serves_anyone && !self.is_behind()
    }

    fn is_behind(&self) -> bool {
        self.short.as_ref().is_some_and(|short| short.backlog.is_some() || short.may_have_gap)
    }

    /// Returns whether requests must still wait for the inbox backlog, or for repair after it.
    pub(super) fn awaits_backlog(&self, now: Now) -> bool {
        self.is_behind() && self.is_linked() && self.short.as_ref().is_some_and(|it| now.wall < it.backlog_deadline())
    }

    pub(super) fn invocation_deadline(&self) -> Option<Duration> {
        self.short.as_ref().map(|short| short.deadline)
    }

    /// Returns whether a short invocation is in progress, so that a request may wake the replica.
    pub(super) fn is_invoked(&self) -> bool {
        self.short.as_ref().is_some_and(|short| short.finished_at.is_none()) && !matches!(self.phase, DriverPhase::Gone)
    }

    /// Returns whether a suspend can skip the checkpoint. Peers save their own writes, so an
    /// invocation that only read leaves those to the periodic save.
    pub(super) fn may_skip_save(&self) -> bool {
        self.short.as_ref().is_some_and(|short| !short.needs_save) && !self.is_leaving() && !self.saves.is_running()
    }

    /// Records the progress of the backlog and of maintenance, and decides whether to serve peers.
    pub(super) fn track_short(&mut self, now: Now) {
        let (is_awake, is_linked) = (self.is_awake(), self.is_linked());
        let Some(short) = self.short.as_mut().filter(|_| is_linked) else { return };
        // Accepting a bootstrap request just before a freeze would stall the new replica.
        let stays = short.consumes_anyone || self.held_until > now.wall || now.wall >= short.linked_at + SETTLED_AFTER;
        let consumes = is_awake && self.serves_anyone && stays;
        if std::mem::replace(&mut short.consumes_anyone, consumes) != consumes {
            self.actions.push_back(Action::ServeAnyone(consumes));
        }
        if !is_awake {
            return;
        }
        let is_confirmed = self.frames.are_settled();
        short.backlog.take_if(|it| it.remaining == 0 || (is_confirmed && now.wall >= it.progress_at + BACKLOG_PAUSE));
        short.has_urgent_work |= self.is_calling;
        if self.wants_log && self.serves_anyone {
            short.maintenance.begin_round();
            short.reading_at = now.wall;
        }
        // A trigger's action is a write that no request made.
        short.needs_save |= short.has_urgent_work;
        if short.backlog.is_some() {
            return;
        }
        if self.is_quiet && !self.is_calling && !self.wants_log && now.wall >= short.linked_at + SETTLED_AFTER {
            (short.maintenance, short.needs_save) = (Maintenance::finished(now.wall), true);
            (short.has_urgent_work, short.may_have_gap) = (false, false);
        }
        if self.serves_anyone && !short.may_have_gap {
            short.synced_at = Some(short.connecting_at);
        }
    }

    /// Begins to suspend a replica whose invocation has finished. Returns whether it did.
    pub(super) fn advance_short(&mut self, now: Now) -> bool {
        self.track_short(now);
        let is_over = self.is_awake() && self.suspend_at().is_some_and(|at| at <= now.wall);
        let is_linked = self.is_linked();
        let Some(short) = self.short.as_mut().filter(|_| is_over) else { return false };
        if let Some(finished_at) = short.finished_at.filter(|_| is_linked) {
            short.end_stay(finished_at, now);
        }
        let left = short.deadline.saturating_sub(now.wall);
        self.begin_drain(false, FLUSH_TIMEOUT.min(left), now);
        true
    }

    /// Returns when to suspend, or `None` while the invocation or one of its requests is running.
    fn suspend_at(&self) -> Option<Duration> {
        let short = self.short.as_ref()?;
        let finished_at = short.finished_at.filter(|_| self.requests.is_empty() && self.parked.len() == 0)?;
        let is_urgent =
            short.has_urgent_work || short.sharing_check_at.is_some() || self.wants_log || self.is_compacting();
        let at = if !self.is_linked() {
            Duration::ZERO
        } else if !self.is_current() || is_urgent {
            finished_at + URGENT_MAX
        } else {
            short
                .maintenance
                .slice(finished_at)
                .map_or(Duration::ZERO, |slice| finished_at.max(short.reading_at) + slice)
        };
        Some(at.min(short.deadline.saturating_sub(self.policy.lease.freeze_margin())).max(self.held_until))
    }

    /// Returns the next timer of an awake replica, on the monotonic clock.
    pub(super) fn short_due(&self, now: Now) -> Option<Duration> {
        let short = self.short.as_ref()?;
        let pause = short.backlog.as_ref().filter(|_| self.is_linked() && self.frames.are_settled());
        let times = [
            self.suspend_at(),
            short.sharing_check_at,
            pause.map(|backlog| backlog.progress_at + BACKLOG_PAUSE),
            self.awaits_backlog(now).then(|| short.backlog_deadline()),
            Some(short.linked_at + SETTLED_AFTER).filter(|at| *at > now.wall),
        ];
        times.into_iter().flatten().min().map(|at| now.steady + at.saturating_sub(now.wall))
    }
}
