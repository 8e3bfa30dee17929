//! Notices that the broker is away, and bounds what waits for it meanwhile.

use std::time::Duration;

use super::{ConnectionPhase, Driver};
use crate::frames::Fingerprint;
use crate::host::{BrokerOutcome, FrameId, Host, Now, Receipt};
use crate::responses::EarlyEnd;
use crate::task::Action;

/// A connected broker counts as away once it has reported no publish outcome for this long.
pub(super) const AWAY_AFTER: Duration = Duration::from_secs(2);
/// How long responses wait for the first attempt to replace a lost connection.
pub(super) const RECONNECT_WAIT: Duration = Duration::from_millis(500);
/// The longest pause between the attempts of a replica that reconnects eagerly.
pub(super) const EAGER_PAUSE: Duration = Duration::from_millis(250);
/// How long such a replica waits for a connection when it wakes. The clients' adapters allow 1.8 s
/// for a whole request.
pub const EAGER_WAIT: Duration = Duration::from_millis(1_200);
/// After this long without a publish outcome, the replica is not ready.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// How long a best-effort write waits for its confirm.
pub const BEST_EFFORT_WAIT: Duration = Duration::from_millis(250);
/// The id in a receipt that only reports an outage (`wit/outbox.wit`).
const NO_FRAME: FrameId = 0;
const BROKER_HEADER: &str = "dayfly-broker";
/// The default maximum number of responses that wait for a broker that is away.
pub(super) const WAITING_MAX: usize = 128;

impl<H: Host> Driver<H> {
    /// Returns whether the host must drop its broker connection and call [`Driver::unlinked`],
    /// because the broker has confirmed nothing for too long, or keeps rejecting frames. Call this
    /// at least every 2 s while the replica runs. `has_alarm` is whether the broker has announced
    /// that it blocks publishers.
    pub fn check_confirms(&mut self, has_alarm: bool, now: Now) -> bool {
        self.confirm_watch.check(self.frames.oldest(), has_alarm, now.steady) | self.rejection_watch.check()
    }

    /// Reports that a host that does its I/O between turns has just computed for this long. That
    /// time does not count as the broker's silence.
    pub fn note_busy(&mut self, busy: Duration, now: Now) {
        if let Some(oldest) = self.frames.oldest() {
            self.confirm_watch.skip(oldest, busy, now.steady);
        }
    }

    /// Returns for how long published frames have waited without any outcome, as of the last
    /// [check](Driver::check_confirms).
    pub fn confirm_wait(&self) -> Duration {
        self.confirm_watch.waited()
    }

    /// Returns why the replica is not ready, if the broker has stopped confirming its frames.
    pub fn stall(&self) -> Option<&'static str> {
        (self.confirm_wait() >= STALLED_AFTER).then_some("it has confirmed nothing for at least 10 s")
    }

    /// Returns whether the broker is disconnected, or has stopped confirming frames.
    pub fn is_broker_away(&self, now: Now) -> bool {
        let is_silent = |oldest| self.confirm_watch.silence(oldest, now.steady) >= AWAY_AFTER;
        !self.is_linked() || self.frames.oldest().is_some_and(is_silent)
    }

    /// Returns whether there is evidence that the broker or bucket is down, and not merely slow.
    pub fn has_outage(&self, now: Now) -> bool {
        self.outage_at(now).is_some_and(|at| at <= now.steady)
    }

    /// Returns whether the broker has an outage that a new connection has not ended at once.
    pub fn is_unreachable(&self, now: Now) -> bool {
        self.polling.is_none() && self.has_outage(now) && !self.is_reconnecting(now)
    }

    /// Returns whether a connection has just been lost, and the next may open at once.
    pub(super) fn is_reconnecting(&self, now: Now) -> bool {
        self.reconnect_deadline.is_some_and(|deadline| now.steady < deadline)
    }

    /// Keeps the pauses between connection attempts short, makes an attempt before a write succeeds
    /// without the broker, and lets a waking replica serve requests after the first failed attempt.
    /// This suits a replica whose clients may reach a connected peer with their next request.
    pub fn reconnect_eagerly(&mut self) {
        self.is_eager = true;
    }

    /// Reports an outage to a bootstrapping component, which then serves its checkpoint. Otherwise
    /// it would learn of the outage only after reconnecting, or after a longer silence.
    pub(super) fn report_outage(&mut self, now: Now) {
        let is_due = self.is_awake() && !self.is_complete() && self.is_unreachable(now);
        if !std::mem::replace(&mut self.has_reported_outage, is_due) && is_due {
            self.receipts.push(Receipt { id: NO_FRAME, verdict: BrokerOutcome::Failed, took: None });
        }
    }

    fn retry_link_for_write(&mut self, now: Now) {
        if self.is_eager && matches!(self.link, ConnectionPhase::Down(_)) {
            self.link = ConnectionPhase::Down(now.steady);
            self.reconnect_deadline = Some(now.steady + BEST_EFFORT_WAIT);
        }
    }

    /// Returns when an outage began, or will begin unless the broker responds.
    fn outage_at(&self, now: Now) -> Option<Duration> {
        if self.is_cut_off || self.was_rejected {
            return Some(now.steady);
        }
        if let Some(store) = self.store() {
            return store.silent_since.map(|since| since + AWAY_AFTER);
        }
        let silence = self.confirm_watch.silence(self.frames.oldest()?, now.steady);
        Some(now.steady + AWAY_AFTER.saturating_sub(silence))
    }

    /// Returns when the wait of a response next ends.
    pub(super) fn responses_due(&self, now: Now) -> Option<Duration> {
        let until = self.responses.next()?;
        let outage_at = self.outage_at(now).map(|at| at.max(self.reconnect_deadline.unwrap_or_default()));
        let outage_at = outage_at.filter(|at| *at < until && self.responses.depend_on_outage());
        Some(outage_at.unwrap_or(until))
    }

    /// Sets the header that decides whether the component may apply a write with an idempotency
    /// key while it is bootstrapping or cut off. `waits_for_broker` is whether the host
    /// acknowledges a write only once the broker has confirmed it.
    pub fn describe_broker(&self, headers: &mut Vec<(String, String)>, waits_for_broker: bool) {
        let state = if waits_for_broker { (!self.is_linked()).then_some("down") } else { Some("optional") };
        set_broker_header(headers, state);
    }

    /// Like [`Driver::describe_broker`], for a write that waits for the broker but may succeed
    /// without it. Outside an outage, a retry then first reads the inbox.
    pub fn describe_preferred_broker(&self, headers: &mut Vec<(String, String)>, now: Now) {
        let is_away = self.has_outage(now) || !self.is_linked();
        set_broker_header(headers, Some(if is_away { "optional" } else { "preferred" }));
    }

    /// Sets the header that decides whether a best-effort fresh read may return the local copy.
    pub fn describe_outage(&self, headers: &mut Vec<(String, String)>, now: Now) {
        set_broker_header(headers, Some(if self.has_outage(now) { "down" } else { "up" }));
    }

    /// Returns whether the host must reject a write that would wait for the broker.
    pub fn has_too_many_waiting(&self, now: Now) -> bool {
        self.is_broker_away(now) && !self.is_reconnecting(now) && self.responses.len() >= self.waiting_max
    }

    /// Sets how many responses may wait for a broker that is away.
    pub fn limit_waiting(&mut self, count: usize) {
        self.waiting_max = count;
    }

    /// Like [`Driver::respond_after`], but waits only briefly, and not at all in an outage. The
    /// host treats `Action::Unconfirmed` for this response as a success.
    pub fn respond_soon(&mut self, id: FrameId, response: H::Answer, now: Now) {
        self.retry_link_for_write(now);
        let wait =
            if self.is_broker_away(now) && !self.is_reconnecting(now) { Duration::ZERO } else { BEST_EFFORT_WAIT };
        self.responses.add(id, now.steady + wait, Some(EarlyEnd::OutageOrEcho), response);
        self.group_commit.note_write();
    }

    /// Responds to the best-effort writes of a frame that has returned in the replica's own inbox.
    /// The broker has then routed it, but may not have put it into the peers' inboxes yet.
    pub(super) fn note_echo(&mut self, body: &H::Body, now: Now) {
        let is_echo_of = |id: &FrameId| {
            self.frames.fingerprint(*id).is_some_and(|own| H::body_content(body).map(Fingerprint::of) == Some(own))
        };
        let Some(id) = self.responses.awaiting_echo().find(is_echo_of) else { return };
        let responses = self.responses.take_echoed(id);
        self.group_commit.note_acknowledged(responses.len(), self.responses.len(), &self.frames, now.steady);
        self.actions.extend(responses.into_iter().map(Action::Answer));
    }

    /// Like [`Driver::respond_after`], but stops waiting in an [outage](Driver::has_outage). A
    /// connection that is replaced at the first attempt does not end the wait.
    pub fn respond_unless_outage(&mut self, id: FrameId, response: H::Answer, now: Now) {
        self.retry_link_for_write(now);
        self.responses.add(id, now.steady + self.policy.confirm, Some(EarlyEnd::Outage), response);
        self.group_commit.note_write();
    }
}

fn set_broker_header(headers: &mut Vec<(String, String)>, state: Option<&str>) {
    headers.retain(|(name, _)| !name.eq_ignore_ascii_case(BROKER_HEADER));
    headers.extend(state.map(|state| (BROKER_HEADER.to_owned(), state.to_owned())));
}
