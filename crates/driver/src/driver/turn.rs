//! Produces the host's tasks. A *turn* is one pass over all work that is currently possible, in the
//! order of [`Driver::STEPS`].

use std::time::Duration;

use super::{BROKER_WAIT, CATCH_UP_MAX, CatchUp, ConnectionPhase, Driver, DriverPhase, millis};
use crate::host::{BrokerOutcome, Host, Now};
use crate::policy::Lease;
use crate::task::{Action, Task};

/// Maximum time ahead that a replica may announce it will be awake. The component applies the same
/// cap.
const AWAKE_MAX: Duration = Duration::from_secs(3_600);

/// The result of one step of a turn.
enum StepOutcome<H: Host> {
    /// Proceed to the next step.
    Next,
    /// Run the task, then repeat this step.
    More(Task<H>),
    /// Run the task, then proceed to the next step.
    Once(Task<H>),
    /// Run the task, then end the turn.
    Last(Task<H>),
    /// End the turn.
    EndTurn,
    /// Restart the turn from the first step.
    Restart,
}

use StepOutcome::{EndTurn, Last, More, Next, Once, Restart};

/// A function is usually frozen long before its deadline, and cannot take an announcement back.
/// It therefore announces only this far ahead that it is awake.
const ANNOUNCED: Duration = Duration::from_secs(5);

type Step<H> = fn(&mut Driver<H>, Now) -> StepOutcome<H>;

impl<H: Host> Driver<H> {
    const STEPS: [Step<H>; 24] = [
        Self::disconnect,
        Self::thaw,
        Self::connect,
        Self::wake_up,
        Self::reload_after_restart,
        Self::report_reconnection,
        Self::settle,
        Self::give_up_resends,
        Self::announce,
        Self::report_lost_log,
        Self::suspend_or_leave,
        Self::receive,
        Self::replay,
        Self::retry_parked,
        Self::serve_requests,
        Self::tick,
        Self::retry_parked,
        Self::expire_responses,
        Self::serve_passive_requests,
        Self::send_write_batch,
        Self::count_servers,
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
                EndTurn => break,
                Restart => self.step = 0,
            }
        }
        self.step = 0;
        None
    }

    /// Closes the broker connection of a replica that has frozen or left.
    fn disconnect(&mut self, now: Now) -> StepOutcome<H> {
        if !self.is_frozen() || !std::mem::take(&mut self.is_attached) {
            return Next;
        }
        self.forget_link(now.steady);
        self.log.stop();
        Last(if matches!(self.phase, DriverPhase::Gone) { Task::Retire } else { Task::Disconnect })
    }

    /// Wakes a frozen replica if a request is queued, except for reads that may be stale.
    fn thaw(&mut self, now: Now) -> StepOutcome<H> {
        if self.is_frozen()
            && let Some(read) = self.passive_requests.pop_front()
        {
            return More(Task::Invoke(read));
        }
        if self.is_frozen() && !self.requests.is_empty() {
            self.wake(self.invocation_deadline().map(millis), now);
        }
        if self.is_frozen() { EndTurn } else { Next }
    }

    fn connect(&mut self, now: Now) -> StepOutcome<H> {
        let wants_link = !self.has_restarted;
        match self.link {
            ConnectionPhase::Down(retry_at) if retry_at <= now.steady && wants_link => {
                (self.link, self.is_attached) = (ConnectionPhase::Connecting, true);
                if let Some(short) = &mut self.short {
                    short.note_connecting(now);
                }
                Once(Task::Connect)
            }
            ConnectionPhase::Down(_) | ConnectionPhase::Connecting | ConnectionPhase::Up => Next,
        }
    }

    /// Wakes the replica once the broker is connected or the wait for it has timed out.
    fn wake_up(&mut self, now: Now) -> StepOutcome<H> {
        let DriverPhase::Waking { until, timeout } = self.phase else { return Next };
        if !self.is_linked() && now.steady < timeout {
            return EndTurn;
        }
        (self.phase, self.is_cut_off) = (DriverPhase::Awake, !self.is_linked());
        self.wakes += 1;
        self.idle_since = now.steady;
        let span = self.policy.lease.span().unwrap_or_default();
        Once(self.awake_until(until.unwrap_or(now.wall + span), now))
    }

    /// Returns the task that announces to peers that the replica is awake until `until`.
    fn awake_until(&mut self, until: Duration, now: Now) -> Task<H> {
        self.is_unannounced = !self.is_linked();
        // The component never announces that it will be awake for more than `AWAKE_MAX`. Apply the
        // same cap here, so that the replica freezes by the time that its peers expect.
        self.awake_until = Some(until.min(now.wall + AWAKE_MAX));
        self.granted_until = Duration::ZERO;
        let may_end_early = self.is_short() || self.idle_timeout.is_some();
        let announced = if may_end_early { until.min(self.held_until.max(now.wall + ANNOUNCED)) } else { until };
        self.renew_at = (announced < until).then(|| announced - ANNOUNCED / 2);
        Task::Wake(millis(announced))
    }

    /// Reconnects and reloads the checkpoint after the component has restarted with empty state.
    /// The component does so after being frozen for longer than the cluster waits for an absent
    /// replica. The broker may have deleted its inbox by then.
    fn reload_after_restart(&mut self, now: Now) -> StepOutcome<H> {
        if std::mem::take(&mut self.has_restarted) {
            self.reload_deadline = Some(now.steady + BROKER_WAIT);
            self.forget_link(now.steady);
            self.log.stop();
            // Peers may not know about the restarted replica yet, so announce it again after
            // reconnecting.
            self.is_unannounced = true;
            return Last(Task::Disconnect);
        }
        let Some(timeout) = self.reload_deadline else { return Next };
        if !self.is_linked() && now.steady < timeout {
            return EndTurn;
        }
        (self.reload_deadline, self.is_cut_off) = (None, !self.is_linked());
        self.is_reloading = true;
        Once(Task::Load)
    }

    /// Announces to peers how long the replica will be awake. This is needed if the host has
    /// extended that time, or if the previous announcement was made while disconnected and so
    /// reached no peer.
    fn announce(&mut self, now: Now) -> StepOutcome<H> {
        if !self.is_awake() {
            return Next;
        }
        let span = self.policy.lease.span().map(|span| now.wall + span);
        let unannounced_until = span.or(self.awake_until).filter(|_| self.is_unannounced && self.is_linked());
        match self.extend_until.take().or(unannounced_until) {
            Some(until) => Once(self.awake_until(until, now)),
            None => Next,
        }
    }

    /// Notifies the component of a reconnection. Runs before any message from the new connection is
    /// delivered, and before failed frames are reported, so that they are resent at once.
    fn report_reconnection(&mut self, now: Now) -> StepOutcome<H> {
        self.has_lost_link |= self.frames.has_stale();
        if !(self.is_linked() && std::mem::take(&mut self.has_lost_link)) {
            return Next;
        }
        if std::mem::take(&mut self.wants_log) {
            // The read may have ended the last connection. The tick shows whether it is still
            // needed.
            self.log.stop();
            self.next_tick = Some(now.wall);
        }
        Once(Task::Reconnected)
    }

    fn report_lost_log(&mut self, _: Now) -> StepOutcome<H> {
        let can_check = self.is_awake() && self.is_linked();
        if !(can_check && std::mem::take(&mut self.log_may_be_lost)) {
            return Next;
        }
        self.log.is_check_due = true;
        Once(Task::DoubtLog)
    }

    fn settle(&mut self, now: Now) -> StepOutcome<H> {
        self.report_outage(now);
        if std::mem::take(&mut self.is_reloading) && self.is_linked() && self.frames.has_stale() && !self.is_polling() {
            // The frames that were in flight at the reconnect fail now. Until the broker confirms
            // another, the replica would take that for an outage and serve its checkpoint.
            let (remaining, until) = (self.catch_up.take().map_or(0, |it| it.remaining), now.steady + CATCH_UP_MAX);
            self.catch_up = Some(CatchUp { remaining, until, idle_deadline: until, awaits_outcome: true });
        }
        if self.is_linked() {
            self.receipts.extend(self.frames.fail_stale());
        }
        if self.receipts.is_empty() {
            return Next;
        }
        let receipts = std::mem::take(&mut self.receipts);
        for receipt in &receipts {
            match receipt.verdict {
                BrokerOutcome::Confirmed => {
                    let responses = self.responses.take(receipt.id);
                    self.group_commit.note_acknowledged(
                        responses.len(),
                        self.responses.len(),
                        &self.frames,
                        now.steady,
                    );
                    self.actions.extend(responses.map(Action::Answer));
                }
                BrokerOutcome::Failed | BrokerOutcome::Unroutable => self.note_failed(receipt),
            }
        }
        self.parked.note_change();
        Once(Task::Settle(receipts))
    }

    fn give_up_resends(&mut self, _: Now) -> StepOutcome<H> {
        self.fail_lost_frames();
        Next
    }

    fn suspend_or_leave(&mut self, _: Now) -> StepOutcome<H> {
        let DriverPhase::Draining(drain) = &mut self.phase else { return Next };
        match std::mem::replace(&mut drain.is_notified, true) {
            true => Next,
            false if drain.leaves => Once(Task::Leave),
            false => Once(Task::Suspend),
        }
    }

    fn receive(&mut self, now: Now) -> StepOutcome<H> {
        if !self.is_awake() || !self.messages.have_arrived() {
            return Next;
        }
        let (bodies, from_inbox) = self.messages.batch();
        if let Some(short) = &mut self.short {
            short.note_received(from_inbox, bodies.iter().map(H::body_bytes).sum(), now);
        }
        if let Some(catch_up) = &mut self.catch_up {
            catch_up.remaining = catch_up.remaining.saturating_sub(from_inbox);
        }
        self.parked.note_change();
        More(Task::Receive(bodies))
    }

    fn replay(&mut self, _: Now) -> StepOutcome<H> {
        let batch = if self.is_awake() { self.log.pop() } else { None };
        batch.map_or(Next, |(bodies, end)| More(Task::Replay(bodies, end)))
    }

    fn retry_parked(&mut self, now: Now) -> StepOutcome<H> {
        let Some(request) = self.parked.take(now.steady) else { return Next };
        self.note_repeated_request(now);
        self.idle_since = now.steady;
        More(Task::Invoke(request))
    }

    fn serve_requests(&mut self, now: Now) -> StepOutcome<H> {
        self.track_short(now);
        if !self.is_awake() || !self.has_caught_up(now) {
            return Next;
        }
        if self.catch_up.take().is_some() {
            // The replica has just finished processing the messages that were waiting in its inbox.
            // Restart the idle timer, so that this work does not count as idle time.
            self.idle_since = now.steady;
        }
        self.date_requests(now);
        let Some(position) = self.next_request(now) else { return Next };
        // A request extends the time for which the replica stays awake. Each extension must be
        // broadcast to the peers, so extend only when less than half of `awake_ms` remains.
        if let Lease::Invoked { awake_ms, .. } = self.policy.lease {
            let span = Duration::from_millis(awake_ms);
            if self.awake_until.is_none_or(|until| until < now.wall + span / 2) {
                return More(self.awake_until(now.wall + span, now));
            }
        }
        self.idle_since = now.steady;
        self.take_request(position).map_or(Next, |request| More(Task::Invoke(request)))
    }

    fn tick(&mut self, now: Now) -> StepOutcome<H> {
        let is_due = self.next_tick.is_some_and(|at| at <= now.wall) && self.tick_after <= now.steady;
        if !is_due {
            return Next;
        }
        // Clear the tick request, since this tick fulfils it.
        (self.next_tick, self.is_ticking) = (None, true);
        self.parked.note_change();
        Once(Task::Tick)
    }

    fn expire_responses(&mut self, now: Now) -> StepOutcome<H> {
        for id in &self.frames.lengthy {
            self.responses.postpone(*id, now.steady + self.policy.confirm);
        }
        let expired = self.responses.take_expired(now.steady, self.has_outage(now) && !self.is_reconnecting(now));
        self.actions.extend(expired.into_iter().map(Action::Unconfirmed));
        Next
    }

    fn serve_passive_requests(&mut self, now: Now) -> StepOutcome<H> {
        let Some(request) = self.passive_requests.pop_front() else { return Next };
        self.note_repeated_request(now);
        More(Task::Invoke(request))
    }

    fn send_write_batch(&mut self, now: Now) -> StepOutcome<H> {
        let is_due = match self.polling {
            // The host collects frames until it can store them.
            Some(_) => self.responses.awaited().next_back().is_some_and(|(id, _)| !self.frames.has(id)),
            None => self.policy.prompt && self.group_commit.is_due(&self.responses, &self.frames, now.steady),
        };
        if is_due && !self.is_draining() { Once(Task::SendBurst) } else { Next }
    }

    fn count_servers(&mut self, now: Now) -> StepOutcome<H> {
        if self.take_recount(now) { Once(Task::CountServers) } else { Next }
    }

    fn read_log(&mut self, _: Now) -> StepOutcome<H> {
        if !self.wants_log {
            // Stop reading the broker log once the component no longer needs it, for example
            // because a peer has supplied the data.
            self.log.stop();
        }
        if !self.wants_log || self.log.is_reading || !self.is_linked() || self.is_draining() {
            return Next;
        }
        self.log.begin(self.serves_anyone);
        Once(Task::ReadLog)
    }

    fn save(&mut self, now: Now) -> StepOutcome<H> {
        if self.is_draining() || self.saves.next().is_none_or(|at| at > now.steady) {
            return Next;
        }
        self.saves.begin(now.steady);
        Once(Task::Save)
    }

    /// Shortly before the replica is due to freeze, either extends its running time or starts to
    /// suspend it. Also advances a suspension in progress.
    fn renew_or_end(&mut self, now: Now) -> StepOutcome<H> {
        if let Some(handover) = &mut self.handover {
            if !std::mem::replace(&mut handover.is_counted, true) {
                return More(Task::CountUnsent);
            }
            return if self.finish_handover(now) { Restart } else { EndTurn };
        }
        if self.short.as_mut().is_some_and(|short| short.take_sharing_check(now)) {
            return More(Task::CountUnsent);
        }
        if self.is_short() && self.advance_short(now) {
            return Restart;
        }
        if self.is_awake() && self.renew_at.take_if(|at| *at <= now.wall).is_some() {
            self.extend_until = self.extend_until.or(self.awake_until);
            return Restart;
        }
        let may_skip_save = self.may_skip_save();
        match &mut self.phase {
            DriverPhase::Frozen | DriverPhase::Gone | DriverPhase::Waking { .. } => Next,
            DriverPhase::Awake => {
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
                self.finish_invocation(false, now);
                self.granted_until = self.awake_until.unwrap_or_default();
                self.begin_drain(false, self.freeze_timeout(now), now);
                if let DriverPhase::Draining(drain) = &mut self.phase {
                    drain.is_notified = true;
                }
                Last(Task::Suspend)
            }
            DriverPhase::Draining(drain) => {
                if !std::mem::replace(&mut drain.is_counted, true) {
                    return More(Task::CountUnsent);
                }
                if !drain.has_early_checkpoint && drain.unsent.is_some_and(|unsent| unsent > 0) {
                    drain.has_early_checkpoint = true;
                    return More(Task::SaveAll);
                }
                drain.stuck_since.get_or_insert(now.steady);
                if !drain.is_over(self.link == ConnectionPhase::Up, self.frames.are_settled(), now.steady) {
                    // The next event may change the number of unconfirmed writes, so count again
                    // next turn.
                    drain.is_counted = false;
                    return EndTurn;
                }
                if !std::mem::replace(&mut drain.has_final_checkpoint, true) && !may_skip_save {
                    return More(Task::SaveAll);
                }
                self.phase = if drain.leaves { DriverPhase::Gone } else { DriverPhase::Frozen };
                if let Some(short) = &mut self.short {
                    short.note_frozen(self.is_quiet, now);
                }
                self.end_awake_period();
                Restart
            }
        }
    }

    /// Resets the state that applies only while the replica is awake.
    fn end_awake_period(&mut self) {
        self.awake_until = None;
        self.held_until = Duration::ZERO;
        self.extend_until = None;
        self.next_tick = None;
        let pending = self.responses.take_all();
        // Some clients may still be waiting for the broker to confirm their writes. A frozen
        // replica resends the writes after waking, so report them as "unconfirmed". A replica that
        // has left never resends them, so drop the responses, which signals an unknown outcome.
        if matches!(self.phase, DriverPhase::Frozen) {
            self.actions.extend(pending.map(Action::Unconfirmed));
        }
        self.messages.clear();
        self.passive_requests.clear();
        if self.policy.lease.span().is_none() && !self.is_invoked() {
            self.requests.clear();
        }
        self.serves_anyone = false;
        self.wants_log = false;
    }
}
