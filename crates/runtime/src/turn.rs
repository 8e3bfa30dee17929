//! Runs the driver's tasks and gives each module its turn.

use std::time::Duration;

use dayfly_amqp::session::SessionEvent;
use dayfly_common::driving::report_unsent;
use dayfly_driver::{BrokerOutcome, SLEEP_MAX, Task};

use crate::clock::{self, HeldClocks, jitter, millis, now, random, steady, steady_ms};
use crate::replica::outbox::{self, Receipt, Verdict};
use crate::replica::{bursts, checkpoint, inbox, leases, lifecycle, log_check, resends};
use crate::runtime::{HostRuntime, RuntimeDriverTypes};
use crate::state::lifecycle::RuntimePhase;
use crate::state::saves::SaveRequest;
use crate::wit::{Command, Turn};

/// Maximum number of passes per `poll`, so that the host can do its I/O in between.
const PASSES_MAX: usize = 16;
/// A shorter `poll` still counts as the broker's time, so that timeouts expire under steady load.
const LONG_WORK: Duration = Duration::from_millis(100);

impl HostRuntime {
    /// Does the work that is due, and returns the commands to perform.
    pub fn poll(&mut self) -> Turn {
        let _clocks = HeldClocks::new();
        let began = now();
        let pause = self.stall_detector.gap(began);
        let was_paused = pause.is_some();
        pause.filter(|_| self.driver.is_awake()).into_iter().for_each(|length| self.counters.note_pause(length));
        self.stall_detector.expect(Duration::ZERO, began);
        if let Some(link) = self.link.remote() {
            if self.driver.is_linked() && was_paused {
                link.probe(millis(began.steady));
            }
            link.tick(millis(began.steady));
            if self.driver.check_confirms(link.blocked().is_some(), began) {
                link.fail_unconfirmed(millis(began.steady));
            }
        }
        self.handle_link_events();
        if was_paused && self.is_serving() {
            // The first call after a long pause resets the replica. If that call were a client's
            // request, it would run on the empty state instead of waiting for the bootstrap.
            self.status();
        }
        let is_finished = (0..PASSES_MAX).any(|_| !self.commands.is_full() && !self.run_pass());
        // These come first, because the host releases its sockets on `stopped`.
        let for_broker = self.link.remote().map(|link| link.take_commands()).unwrap_or_default();
        let mut commands = Vec::from_iter(for_broker.into_iter().map(Command::Broker));
        let is_finished = is_finished && !self.commands.is_full();
        self.commands.take_turn(&mut commands);
        self.discount_own_work(began.steady);
        let timeout = if is_finished { self.timeout() } else { Some(Duration::ZERO) };
        self.has_new_effects = false;
        let timeout_ms = timeout.map(|time| u32::try_from(time.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX));
        Turn { commands, timeout_ms }
    }

    /// Keeps a long `poll`, such as one that merges the database, from counting against the broker.
    fn discount_own_work(&mut self, began: Duration) {
        let busy = steady() - began;
        if let Some(link) = self.link.remote().filter(|_| busy >= LONG_WORK) {
            link.note_busy(millis(busy));
            self.driver.note_busy(busy, now());
        }
    }

    /// Gives each module a turn. Returns whether that has created more work.
    fn run_pass(&mut self) -> bool {
        self.admit_requests();
        self.run_tasks();
        if self.commands.is_full() {
            return true;
        }
        if self.is_serving() {
            self.serve_deferred_requests();
            self.notify_watchers();
            self.run_webhooks();
            self.log_status_warnings();
        }
        self.expire_requests();
        if self.access.reread_at.take_if(|at| *at <= steady()).is_some() {
            self.read_stored_jwks();
        }
        let has_worked = self.advance_bucket() | self.advance_storage();
        if has_worked {
            clock::advance();
        }
        has_worked | self.advance_mode() | self.advance_lifecycle() | self.handle_link_events() | self.admit_requests()
    }

    fn timeout(&mut self) -> Option<Duration> {
        let (now, is_serving) = (now(), self.is_serving());
        let times = [
            self.driver.due(now).filter(|_| self.can_run_tasks()).map(|due| due.min(now.steady + SLEEP_MAX)),
            self.link.remote().and_then(|link| link.next_tick_ms()).map(Duration::from_millis),
            self.link.bucket().and_then(|access| access.link.due(&self.driver)),
            self.requests.next_timer(),
            self.deferred_requests_due().filter(|_| is_serving),
            self.watches.due().filter(|_| is_serving),
            self.storage.due(is_serving),
            self.compaction_due(),
            self.mode_due(),
            self.access.reread_at,
        ];
        let due = times.into_iter().flatten().min().filter(|_| self.lifecycle.phase != RuntimePhase::Stopped)?;
        let timeout = due.saturating_sub(now.steady);
        self.stall_detector.expect(timeout, now);
        Some(timeout)
    }

    pub(crate) fn can_run_tasks(&self) -> bool {
        self.lifecycle.phase == RuntimePhase::Running && !self.storage.blocks_driver() && !self.is_recovery_due()
    }

    /// Returns whether the replica is awake and has caught up with its inbox.
    pub(crate) fn is_serving(&self) -> bool {
        self.can_run_tasks() && self.driver.is_awake() && !self.driver.is_waking()
    }

    fn run_tasks(&mut self) {
        while self.can_run_tasks() && !self.commands.is_full() {
            let task = self.driver.next(now());
            self.perform_actions();
            let Some(task) = task else {
                if let Some(link) = self.link.remote().filter(|_| !self.driver.is_reading_log()) {
                    link.stop_reading_log();
                }
                return;
            };
            if matches!(task, Task::Receive(_) | Task::Replay(..) | Task::Settle(_) | Task::Tick) {
                self.requests.retry_blocked_writes();
            }
            self.run_task(task);
            clock::advance();
        }
    }

    fn run_task(&mut self, task: Task<RuntimeDriverTypes>) {
        match task {
            Task::Tick => self.take(lifecycle::tick()),
            Task::Wake(until_ms) => self.take(lifecycle::wake(until_ms)),
            Task::Suspend => self.take(lifecycle::suspend()),
            Task::Leave => self.take(lifecycle::leave()),
            Task::Settle(receipts) => {
                self.counters.traffic.note_settled(&receipts);
                self.take(outbox::settle(&Vec::from_iter(receipts.iter().map(wit_receipt))));
                if self.driver.awaits_resends() {
                    self.driver.follow_resends(resends::latest());
                }
            }
            Task::Receive(bodies) => self.take(inbox::receive(&bodies)),
            Task::Replay(bodies, end) => {
                bodies.iter().for_each(|body| self.counters.traffic.replayed.add(body));
                let effects = checkpoint::replay(&bodies, end);
                match crate::replica::access::needs_resealing() {
                    Ok(_) => self.take(effects),
                    Err(reason) => self.stop(Some(reason)),
                }
            }
            Task::Invoke(ticket) => self.serve(ticket.redeem()),
            Task::Reconnected => leases::reconnected(),
            Task::DoubtLog => self.take(log_check::doubt()),
            Task::SendBurst => self.take(bursts::send()),
            Task::CountUnsent => {
                let status = self.status();
                report_unsent(&mut self.driver, &status, now());
            }
            Task::Connect => self.link.connect(),
            Task::Disconnect => self.link.disconnect(),
            Task::Retire => {
                self.storage.note_disconnected();
                self.note_left();
                self.link.bucket().into_iter().for_each(|access| access.link.disconnect());
                self.link.remote().into_iter().for_each(|link| link.retire(steady_ms()));
            }
            Task::ReadLog => {
                self.link.remote().into_iter().for_each(|link| link.read_log(self.driver.log_cursor(), random()));
            }
            Task::Load => self.storage.request_load(),
            Task::Save => self.storage.request_save(SaveRequest::Periodic),
            Task::SaveAll => self.storage.request_save(SaveRequest::Final),
        }
    }

    /// Passes the broker's events to the driver, and returns whether there were any.
    fn handle_link_events(&mut self) -> bool {
        if self.link.remote().is_some_and(|link| link.take_abandoned()) {
            self.driver.abandoned_link();
        }
        let (now, mut has_events) = (now(), false);
        // Events wait during the first load, because the driver would still drop deliveries.
        while matches!(self.lifecycle.phase, RuntimePhase::Connecting | RuntimePhase::Running)
            && let Some(event) = self.link.next_event(now.steady)
        {
            has_events = true;
            match event {
                SessionEvent::Ready { backlog, servers } => self.note_linked(backlog, servers),
                SessionEvent::Servers(count) => self.note_servers(count),
                SessionEvent::Settled(outcomes) => self.driver.settled(outcomes, now),
                SessionEvent::Delivered(it) => {
                    self.counters.traffic.note_received(it.source, &it.body, it.redelivered);
                    it.stored_with.into_iter().for_each(|label| self.note_stored_frame(&label, &it.body));
                    self.driver.delivered(it.source, it.tag, it.body, now);
                }
                SessionEvent::LogBatch(bodies, cursor) => self.driver.log_at(bodies, false, cursor),
                SessionEvent::LogEnd(cursor) => self.driver.log_at(Vec::new(), true, cursor),
                SessionEvent::Refused(reason) => self.note_unlinked(reason, false),
                SessionEvent::Broken(reason) => self.note_unlinked(reason, true),
                SessionEvent::TakenOver => {
                    self.stop(Some(format!("a newer replica named {} has taken over the inbox", self.name)));
                }
                SessionEvent::Closed => {}
            }
        }
        self.log_link_warnings();
        has_events
    }

    fn log_status_warnings(&mut self) {
        if self.warnings.is_due(steady()) && self.driver.is_complete() && self.settings.logs("warn") {
            let status = self.status();
            self.warnings.run(status, steady()).into_iter().for_each(|warning| self.log("warn", warning));
        }
    }

    fn log_link_warnings(&mut self) {
        if let Some(warning) = self.link.remote().and_then(|link| link.take_federation_warning()) {
            self.log("warn", warning);
        }
        let was_blocked = std::mem::replace(&mut self.is_blocked, self.link.blocked().is_some());
        if was_blocked && !self.is_blocked && self.driver.is_linked() {
            self.log("info", "the broker is accepting messages again");
        }
        if let Some(reason) = self.link.blocked().filter(|_| !was_blocked) {
            self.log("warn", format!("the broker is not accepting messages, so writes cannot be confirmed: {reason}"));
        }
    }

    pub(crate) fn note_linked(&mut self, backlog: u32, servers: u32) {
        if self.link.remote().is_some_and(|link| link.take_log_doubt()) {
            self.driver.doubt_log();
        }
        self.counters.traffic.note_connected(backlog as usize, self.link_error.is_some());
        if self.link_error.take().is_some() {
            self.log("info", "reconnected to the broker");
        }
        self.requests.has_caught_up = false;
        // A replica that merely reconnected has been serving all along, and need not catch up.
        let catches_up = !self.driver.is_awake() || self.driver.is_waking() || self.driver.is_short();
        self.driver.linked(if catches_up { backlog as usize } else { 0 }, now());
        if self.lifecycle.phase == RuntimePhase::Connecting {
            self.begin_loading(servers);
        } else if self.driver.is_awake() && !self.driver.is_complete() {
            self.await_bootstrap(steady());
        }
    }

    pub(crate) fn note_unlinked(&mut self, reason: String, is_transient: bool) {
        if self.lifecycle.phase == RuntimePhase::Connecting {
            self.fail_first_connection(reason, is_transient);
        } else {
            self.record_unlinked(reason);
        }
    }

    /// Leaves it to the driver to connect again.
    pub(crate) fn record_unlinked(&mut self, reason: String) {
        self.record_link_error(reason);
        self.storage.note_disconnected();
        self.driver.unlinked(jitter(), now());
    }

    pub(crate) fn record_link_error(&mut self, reason: String) {
        if self.link_error.as_ref() != Some(&reason) {
            self.log("warn", format!("not connected to the broker, retrying: {reason}"));
        }
        self.link_error = Some(reason);
    }
}

fn wit_receipt(receipt: &dayfly_driver::Receipt) -> Receipt {
    let verdict = match receipt.verdict {
        BrokerOutcome::Confirmed => Verdict::Confirmed,
        BrokerOutcome::Unroutable => Verdict::Unroutable,
        BrokerOutcome::Failed => Verdict::Failed,
    };
    Receipt { id: receipt.id, verdict }
}
