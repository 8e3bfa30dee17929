//! Produces the host's tasks. A *turn* is one pass over all work that is currently possible, in the
//! order of [`Driver::STEPS`].

use std::time::Duration;

use super::{BROKER_WAIT, Driver, LinkState, Phase, millis};
use crate::host::{Host, Now, Verdict};
use crate::policy::Lease;
use crate::task::{Action, Task};

/// Maximum length of an awake period. The component applies the same cap to its announcements.
const AWAKE_MAX: Duration = Duration::from_secs(3_600);

/// The result of one step of a turn.
enum Outcome<H: Host> {
    /// Proceed to the next step.
    Next,
    /// Run the task, then repeat this step.
    More(Task<H>),
    /// Run the task, then proceed to the next step.
    Once(Task<H>),
    /// Run the task, then end the turn.
    Last(Task<H>),
    /// End the turn.
    Over,
    /// Restart the turn from the first step.
    Anew,
}

use Outcome::{Anew, Last, More, Next, Once, Over};

type Step<H> = fn(&mut Driver<H>, Now) -> Outcome<H>;

impl<H: Host> Driver<H> {
    const STEPS: [Step<H>; 22] = [
        Self::disconnect,
        Self::thaw,
        Self::connect,
        Self::wake_up,
        Self::start_anew,
        Self::announce,
        Self::report_reconnection,
        Self::report_lost_log,
        Self::settle,
        Self::suspend_or_leave,
        Self::receive,
        Self::replay,
        Self::ask_parked,
        Self::answer,
        Self::tick,
        Self::ask_parked,
        Self::give_up_waiting,
        Self::show,
        Self::send_burst,
        Self::read_log,
        Self::save,
        Self::renew_or_end,
    ];

    /// Returns the next task, or `None` when the turn is over. The host then waits for an event or
    /// until [`Driver::due`].
    pub fn next(&mut self, now: Now) -> Option<Task<H>> {
        while let Some(step) = Self::STEPS.get(self.step) {
            match step(self, now) {
                Next => self.step += 1,
                More(task) => return Some(task),
                Once(task) => {
                    self.step += 1;
                    return Some(task);
                }
                Last(task) => {
                    self.step = Self::STEPS.len();
                    return Some(task);
                }
                Over => break,
                Anew => self.step = 0,
            }
        }
        self.step = 0;
        None
    }

    /// Closes the broker connection of a replica that has frozen or left.
    fn disconnect(&mut self, now: Now) -> Outcome<H> {
        if !self.is_frozen() || !std::mem::take(&mut self.is_attached) {
            return Next;
        }
        self.forget_link(now.steady);
        self.stop_reading();
        Last(if matches!(self.phase, Phase::Gone) { Task::Retire } else { Task::Disconnect })
    }

    /// Wakes a frozen replica if a request is queued.
    fn thaw(&mut self, now: Now) -> Outcome<H> {
        if self.is_frozen() && !self.requests.is_empty() {
            self.wake(None, now);
        }
        if self.is_frozen() { Over } else { Next }
    }

    fn connect(&mut self, now: Now) -> Outcome<H> {
        let wants_link = !self.is_anew;
        match self.link {
            LinkState::Down(retry_at) if retry_at <= now.steady && wants_link => {
                (self.link, self.is_attached) = (LinkState::Asked, true);
                Once(Task::Connect)
            }
            LinkState::Down(_) | LinkState::Asked | LinkState::Up => Next,
        }
    }

    /// Starts an awake period once the broker is connected or the wait for it has timed out.
    fn wake_up(&mut self, now: Now) -> Outcome<H> {
        let Phase::Waking { until, patience } = self.phase else { return Next };
        if !self.is_linked() && now.steady < patience {
            return Over;
        }
        self.phase = Phase::Awake;
        self.wakes += 1;
        self.idle_since = now.steady;
        let span = self.policy.lease.span().unwrap_or_default();
        Once(self.awake_until(until.unwrap_or(now.wall + span), now))
    }

    /// Returns the task that announces a new or extended awake period.
    fn awake_until(&mut self, until: Duration, now: Now) -> Task<H> {
        self.is_unannounced = !self.is_linked();
        // Apply the component's cap, so that the host freezes by the time that peers were promised.
        self.awake_until = Some(until.min(now.wall + AWAKE_MAX));
        Task::Wake(millis(until))
    }

    /// Reconnects and reloads the checkpoint after the component has restarted with empty state.
    /// This happens after a freeze longer than the retention, when the inbox may have expired too.
    fn start_anew(&mut self, now: Now) -> Outcome<H> {
        if std::mem::take(&mut self.is_anew) {
            self.renewing = Some(now.steady + BROKER_WAIT);
            self.forget_link(now.steady);
            self.stop_reading();
            // The replica is a new incarnation, which peers may not know about yet.
            self.is_unannounced = true;
            return Last(Task::Disconnect);
        }
        let Some(patience) = self.renewing else { return Next };
        if !self.is_linked() && now.steady < patience {
            return Over;
        }
        self.renewing = None;
        Once(Task::Load)
    }

    /// Announces the awake period if the host extended it, or if it began while disconnected.
    fn announce(&mut self, now: Now) -> Outcome<H> {
        if !self.is_awake() {
            return Next;
        }
        let span = self.policy.lease.span().map(|span| now.wall + span);
        let unheard = span.or(self.awake_until).filter(|_| self.is_unannounced && self.is_linked());
        match self.prolonged.take().or(unheard) {
            Some(until) => Once(self.awake_until(until, now)),
            None => Next,
        }
    }

    /// Notifies the component of a reconnection. Runs before any message from the new connection is
    /// delivered.
    fn report_reconnection(&mut self, _: Now) -> Outcome<H> {
        if self.is_linked() && std::mem::take(&mut self.has_lost_link) { Once(Task::Reconnected) } else { Next }
    }

    fn report_lost_log(&mut self, _: Now) -> Outcome<H> {
        let can_check = self.is_awake() && self.is_linked();
        if can_check && std::mem::take(&mut self.doubts_log) { Once(Task::DoubtLog) } else { Next }
    }

    fn settle(&mut self, now: Now) -> Outcome<H> {
        if self.is_linked() {
            self.receipts.extend(self.frames.fail_stale());
        }
        if self.receipts.is_empty() {
            return Next;
        }
        let receipts = std::mem::take(&mut self.receipts);
        for receipt in &receipts {
            match receipt.verdict {
                Verdict::Confirmed => {
                    let answers = self.answers.take(receipt.id);
                    self.gathering.note_answered(answers.len(), self.answers.len(), &self.frames, now.steady);
                    self.actions.extend(answers.map(Action::Answer));
                }
                Verdict::Failed | Verdict::Unroutable => {
                    self.actions.extend(self.answers.take(receipt.id).map(Action::Unconfirmed));
                }
            }
        }
        self.parked.note_change();
        Once(Task::Settle(receipts))
    }

    fn suspend_or_leave(&mut self, _: Now) -> Outcome<H> {
        let Phase::Parting(parting) = &mut self.phase else { return Next };
        match std::mem::replace(&mut parting.is_told, true) {
            true => Next,
            false if parting.leaves => Once(Task::Leave),
            false => Once(Task::Suspend),
        }
    }

    fn receive(&mut self, _: Now) -> Outcome<H> {
        if !self.is_awake() || !self.messages.have_arrived() {
            return Next;
        }
        let (bodies, from_inbox) = self.messages.batch();
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.left = catch_up.left.saturating_sub(from_inbox);
        }
        self.parked.note_change();
        More(Task::Receive(bodies))
    }

    fn replay(&mut self, _: Now) -> Outcome<H> {
        let is_awake = self.is_awake();
        let Some((bodies, end)) = self.log.pop_front_if(|_| is_awake) else { return Next };
        self.is_reading_log = !end;
        More(Task::Replay(bodies, end))
    }

    fn ask_parked(&mut self, now: Now) -> Outcome<H> {
        let Some(request) = self.parked.take(now.steady) else { return Next };
        self.idle_since = now.steady;
        More(Task::Invoke(request))
    }

    fn answer(&mut self, now: Now) -> Outcome<H> {
        if !self.is_awake() || !self.has_caught_up(now) {
            return Next;
        }
        if self.catch_up.take().is_some() {
            // The request that woke the replica is only served now, so restart the idle timer.
            self.idle_since = now.steady;
        }
        if self.requests.is_empty() {
            return Next;
        }
        // Every extension is broadcast, so extend only when less than half of the period remains.
        if let Lease::Invoked { awake_ms, .. } = self.policy.lease {
            let span = Duration::from_millis(awake_ms);
            if self.awake_until.is_none_or(|until| until < now.wall + span / 2) {
                return More(self.awake_until(now.wall + span, now));
            }
        }
        self.idle_since = now.steady;
        self.requests.pop_front().map_or(Next, |request| More(Task::Invoke(request)))
    }

    fn tick(&mut self, now: Now) -> Outcome<H> {
        let is_due = self.next_tick.is_some_and(|at| at <= now.wall) && self.tick_after <= now.steady;
        if !is_due {
            return Next;
        }
        // Clear the tick request, since this tick fulfils it.
        (self.next_tick, self.is_ticking) = (None, true);
        self.parked.note_change();
        Once(Task::Tick)
    }

    fn give_up_waiting(&mut self, now: Now) -> Outcome<H> {
        self.actions.extend(self.answers.take_late(now.steady).into_iter().map(Action::Unconfirmed));
        Next
    }

    fn show(&mut self, _: Now) -> Outcome<H> {
        self.looks.pop_front().map_or(Next, |request| More(Task::Invoke(request)))
    }

    fn send_burst(&mut self, now: Now) -> Outcome<H> {
        let is_due = self.policy.prompt && self.gathering.is_due(&self.answers, &self.frames, now.steady);
        if is_due && !self.is_parting() { Once(Task::SendBurst) } else { Next }
    }

    fn read_log(&mut self, _: Now) -> Outcome<H> {
        if !self.wants_log {
            // The component no longer needs the log, for example because a peer has bootstrapped
            // it.
            self.is_reading_log = false;
        }
        let can_read = self.is_linked() || !self.policy.log_over_link;
        if !self.wants_log || self.is_reading_log || !can_read || self.is_parting() {
            return Next;
        }
        self.is_reading_log = true;
        Once(Task::ReadLog)
    }

    fn save(&mut self, now: Now) -> Outcome<H> {
        if self.is_parting() || self.saves.next().is_none_or(|at| at > now.steady) {
            return Next;
        }
        self.saves.begin(now.steady);
        Once(Task::Save)
    }

    /// Renews or ends the awake period when it is due, and advances a suspension in progress.
    fn renew_or_end(&mut self, now: Now) -> Outcome<H> {
        match &mut self.phase {
            Phase::Frozen | Phase::Gone | Phase::Waking { .. } => Next,
            Phase::Awake => {
                if self.period_end(now).is_none_or(|at| at > now.steady) {
                    return Next;
                }
                if let Lease::Standing { lease_ms } = self.policy.lease {
                    return Last(self.awake_until(now.wall + Duration::from_millis(lease_ms), now));
                }
                if let Lease::Invoked { awake_ms, .. } = self.policy.lease
                    && (self.parked.len() > 0 || self.is_calling)
                {
                    return Last(self.awake_until(now.wall + Duration::from_millis(awake_ms), now));
                }
                self.part(false, self.policy.lease.freeze_patience(), now);
                if let Phase::Parting(parting) = &mut self.phase {
                    parting.is_told = true;
                }
                Last(Task::Suspend)
            }
            Phase::Parting(parting) => {
                if !std::mem::replace(&mut parting.is_counted, true) {
                    return More(Task::CountUnsent);
                }
                if !parting.is_secured && parting.unsent.is_some_and(|unsent| unsent > 0) {
                    parting.is_secured = true;
                    return More(Task::SaveAll);
                }
                parting.stuck_since.get_or_insert(now.steady);
                if !parting.is_over(self.link == LinkState::Up, self.frames.are_settled(), now.steady) {
                    // The next event may change the number of unconfirmed writes, so count again
                    // next turn.
                    parting.is_counted = false;
                    return Over;
                }
                if !std::mem::replace(&mut parting.is_stored, true) {
                    return More(Task::SaveAll);
                }
                self.phase = if parting.leaves { Phase::Gone } else { Phase::Frozen };
                self.let_go();
                Anew
            }
        }
    }

    /// Resets the state that belongs to the awake period that has just ended.
    fn let_go(&mut self) {
        self.awake_until = None;
        self.held_until = Duration::ZERO;
        self.prolonged = None;
        self.next_tick = None;
        let unanswered = self.answers.take_all();
        // A replica that has left never resends its writes. Dropping their responses signals to the
        // clients that the outcome is unknown.
        if matches!(self.phase, Phase::Frozen) {
            self.actions.extend(unanswered.map(Action::Unconfirmed));
        }
        self.messages.clear();
        self.looks.clear();
        if self.policy.lease.span().is_none() {
            self.requests.clear();
        }
        self.serves_anyone = false;
        self.wants_log = false;
    }
}
