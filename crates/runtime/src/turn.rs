//! Gives each part its turn, runs the driver's tasks, and passes events between the parts.

use std::time::Duration;

use dayfly_amqp::session::SessionEvent;
use dayfly_common::driving::report_unsent;
use dayfly_common::http::HostError;
use dayfly_driver::{BrokerOutcome, SLEEP_MAX, Task, Watch};

use crate::access::AccessControl;
use crate::clock::millis;
use crate::context::{Context, DriverTypes, Phase};
use crate::event::{Event, HeldOutput};
use crate::failure::FailureKind;
use crate::host::Host;
use crate::lifecycle::Lifecycle;
use crate::lifecycle::on_demand::{self, OnDemandInstance};
use crate::lifecycle::startup::Startup;
use crate::link::ClusterLink;
use crate::open_requests::RequestProgress;
use crate::output::Output;
use crate::replica::{Receipt, Verdict};
use crate::requests::RequestQueue;
use crate::storage::{SaveRequest, Storage};
use crate::warnings::Warnings;
use crate::watches::{self, Watches};
use crate::webhooks::Webhooks;
use crate::{bucket, routes};

/// Maximum number of passes per `poll`, so that the host can do its I/O in between.
const PASSES_MAX: usize = 16;
/// A `poll` begins no further pass after this time. A shorter one still counts as the broker's
/// time, so that timeouts expire under steady load.
const LONG_WORK: Duration = Duration::from_millis(100);

pub struct Parts {
    pub host: Host,
    pub queue: RequestQueue,
    pub watches: Watches,
    pub webhooks: Webhooks,
    pub access: AccessControl,
    pub startup: Startup,
    pub lifecycle: Lifecycle,
    /// Present if the process runs on demand.
    instance: Option<OnDemandInstance>,
    warnings: Warnings,
    stall_detector: Watch,
}

impl Parts {
    pub fn new(mut cx: Context) -> Result<Self, String> {
        let (mut access, now) = (AccessControl::new(&mut cx)?, cx.clock.now());
        let instance = cx.settings.is_on_demand().then(OnDemandInstance::default);
        if instance.is_some() {
            cx.state.phase = Phase::Idle
        } else {
            access.connect_after_local_keys(&mut cx)
        }
        Ok(Self {
            host: Host::new(cx)?,
            queue: RequestQueue::new(now.steady),
            watches: Watches::new(now.steady),
            webhooks: Webhooks::default(),
            access,
            startup: Startup::new(now.steady),
            lifecycle: Lifecycle::default(),
            instance,
            warnings: Warnings::default(),
            stall_detector: Watch::new(now),
        })
    }

    /// Does the work that is due. Returns the output, and the time until the next `poll`.
    pub fn poll(&mut self) -> (Vec<Output>, Option<Duration>) {
        self.host.cx.clock.hold();
        let began = self.host.cx.clock.steady();
        let was_paused = self.check_link();
        self.handle_link_events();
        if was_paused && self.host.is_serving() {
            // The first call after a long pause resets the replica. If that call were a client's
            // request, it would run on the empty state instead of waiting for the bootstrap.
            self.step(|it| it.host.cx.status());
        }
        let has_time = |cx: &Context| !cx.commands.is_full() && cx.clock.steady() - began < LONG_WORK;
        let is_finished = (0..PASSES_MAX).any(|_| has_time(&self.host.cx) && !self.run_pass());
        let cx = &mut self.host.cx;
        let is_finished = is_finished && !cx.commands.is_full();
        let outputs = cx.commands.take_turn();
        discount_own_work(cx, began);
        let timeout = if is_finished { self.timeout() } else { Some(Duration::ZERO) };
        self.host.cx.has_new_effects = false;
        self.host.cx.clock.release();
        (outputs, timeout)
    }

    /// Runs the link's timers, and probes it after a pause of the process. Returns whether there
    /// was one.
    fn check_link(&mut self) -> bool {
        let now = self.host.cx.clock.now();
        let pause = self.stall_detector.gap(now);
        self.stall_detector.expect(Duration::ZERO, now);
        let cx = &mut self.host.cx;
        if let Some(length) = pause.filter(|_| cx.driver.is_awake()) {
            cx.counters.note_pause(length);
            cx.log("info", format!("the process was paused for {:.1} s", length.as_secs_f64()));
        }
        if cx.driver.is_linked() && pause.is_some() {
            cx.link.probe(&cx.clock);
        }
        // During the first load, the broker's confirms wait with its other events.
        let sees_confirms = cx.state.phase != Phase::Loading;
        cx.link.tick(|has_alarm| sees_confirms && cx.driver.check_confirms(has_alarm, now), &cx.clock);
        pause.is_some()
    }

    /// Runs a part's work, and handles its events before any other work.
    fn step<T>(&mut self, work: impl FnOnce(&mut Self) -> T) -> T {
        let result = work(self);
        self.dispatch();
        result
    }

    /// Gives each part a turn. Returns whether that has created more work.
    fn run_pass(&mut self) -> bool {
        self.queue.admit(&mut self.host);
        self.run_tasks();
        if self.host.cx.commands.is_full() {
            return true;
        }
        if self.host.is_serving() {
            self.serve();
        }
        self.expire_requests();
        self.access.advance(&mut self.host.cx);
        let has_worked = self.advance_bucket() | self.advance_storage();
        if has_worked {
            self.host.cx.clock.advance();
        }
        has_worked | self.advance_lifecycle() | self.handle_link_events() | self.queue.admit(&mut self.host)
    }

    /// Does the work that needs a replica that is awake and up to date.
    fn serve(&mut self) {
        self.queue.resume_waiting(&mut self.host);
        if self.queue.has_polls() {
            while self.step(|it| it.queue.run_poll(&mut it.host, &mut it.watches)) {}
        }
        if !self.watches.is_empty() {
            // After a pause of the process, a client whose token has expired must not get an
            // update.
            self.expire_requests();
            self.step(|it| it.watches.notify(&mut it.host));
        }
        self.step(|it| it.webhooks.run(&mut it.host.cx, &mut it.host.storage));
        self.step(|it| it.warnings.check_status(&mut it.host.cx));
    }

    /// Finishes the requests that have timed out, or that the replica has abandoned.
    fn expire_requests(&mut self) {
        self.step(|it| it.queue.fail_abandoned(&mut it.host));
        while let Some(id) = self.host.open.pop_due_timer(self.host.cx.clock.steady()) {
            self.step(|it| match it.host.open.get(id).map(|open| &open.progress) {
                Some(&RequestProgress::Waking { until }) => routes::wake::continue_stream(&mut it.host, id, until),
                Some(&RequestProgress::Applied(Some(disclosure))) => {
                    it.host
                        .respond_as_replica(id, HostError::not_stored(disclosure, "the store did not respond in time"));
                }
                _ => watches::handle_timer(&mut it.host, id),
            });
        }
    }

    fn advance_bucket(&mut self) -> bool {
        let mut has_run = false;
        while self.step(|it| bucket::run_next_task(&mut it.host.cx, it.watches.has_subscribers())) {
            has_run = true;
        }
        has_run
    }

    fn advance_storage(&mut self) -> bool {
        let mut has_finished = false;
        for advance in [Storage::advance_saves, Storage::advance_shared, Storage::advance_compaction] {
            has_finished |= self.step(|it| advance(&mut it.host.storage, &mut it.host.cx));
        }
        self.host.storage.send_commands(&mut self.host.cx);
        has_finished
    }

    fn advance_lifecycle(&mut self) -> bool {
        let is_unused = self.is_unused();
        let has_left = self.step(|it| it.instance.as_mut().is_some_and(|own| own.advance(&mut it.host, is_unused)));
        has_left
            | self.startup.advance(&mut self.host, |host| self.queue.has_arrivals(host))
            | self.step(|it| it.lifecycle.advance(&mut it.host, it.startup.began, it.queue.has_unserved()))
    }

    /// Returns whether the replica is running without a request.
    fn is_unused(&self) -> bool {
        self.host.open.is_empty() && !self.queue.has_unserved() && self.host.is_serving()
    }

    fn timeout(&mut self) -> Option<Duration> {
        let (now, is_serving) = (self.host.cx.clock.now(), self.host.is_serving());
        let of_link = match &mut self.host.cx.link {
            ClusterLink::Remote(link) => link.next_tick_ms().map(Duration::from_millis),
            ClusterLink::Bucket(access) => access.link.due(&self.host.cx.driver),
            ClusterLink::Native(_) | ClusterLink::Solo(_) => None,
        };
        let Host { cx, storage, open } = &self.host;
        let times = [
            cx.driver.due(now).filter(|_| self.host.can_run_tasks()).map(|due| due.min(now.steady + SLEEP_MAX)),
            of_link,
            open.next_timer(),
            self.queue.due(&self.host).filter(|_| is_serving),
            self.watches.due().filter(|_| is_serving),
            storage.due(cx),
            self.startup.due(cx),
            self.instance.as_ref().and_then(|instance| instance.due(self.is_unused())),
            self.access.due(),
        ];
        let due = times.into_iter().flatten().min().filter(|_| cx.state.phase != Phase::Stopped)?;
        let timeout = due.saturating_sub(now.steady);
        self.stall_detector.expect(timeout, now);
        Some(timeout)
    }

    fn run_tasks(&mut self) {
        while self.host.can_run_tasks() && !self.host.cx.commands.is_full() {
            let task = self.host.cx.driver.next(self.host.cx.clock.now());
            self.step(|it| it.host.cx.perform_actions());
            let Host { cx, open, .. } = &mut self.host;
            let Some(task) = task else {
                if !cx.driver.is_reading_log() {
                    cx.link.read_log(None, &mut cx.clock);
                }
                return;
            };
            if matches!(task, Task::Receive(_) | Task::Replay(..) | Task::Settle(_) | Task::Tick) {
                open.retry_blocked_writes(cx);
            }
            self.step(|it| it.run_task(task));
            self.host.cx.clock.advance();
        }
    }

    fn run_task(&mut self, task: Task<DriverTypes>) {
        let Host { cx, storage, .. } = &mut self.host;
        match task {
            Task::Tick => cx.call(|replica| replica.tick()),
            Task::Wake(until_ms) => cx.call(|replica| replica.wake(until_ms)),
            Task::Suspend | Task::Leave => self.begin_drain(matches!(task, Task::Leave)),
            Task::Settle(receipts) => settle(cx, &receipts),
            Task::Receive(bodies) => cx.call(|replica| replica.receive(&bodies)),
            Task::Replay(bodies, is_end) => replay(cx, &bodies, is_end),
            Task::Invoke(ticket) => self.queue.serve(&mut self.host, &mut self.watches, ticket.redeem()),
            Task::Reconnected => cx.replica.reconnected(),
            Task::DoubtLog => cx.call(|replica| replica.doubt_log()),
            Task::SendBurst => cx.call(|replica| replica.send_burst()),
            Task::CountUnsent => {
                let status = cx.status();
                report_unsent(&mut cx.driver, &status, cx.clock.now());
            }
            Task::CountServers => cx.link.count_servers(),
            Task::Connect => cx.connect(),
            Task::Disconnect => cx.link.disconnect(cx.driver.freeze_timeout(cx.clock.now()), &cx.clock),
            Task::Retire => {
                storage.note_disconnected(cx);
                cx.link.retire(&cx.clock);
                if self.instance.is_some() {
                    on_demand::warn_of_unsent_writes(&mut self.host);
                }
            }
            Task::ReadLog => cx.link.read_log(Some(cx.driver.log_cursor()), &mut cx.clock),
            Task::Load => storage.request_load(cx.clock.steady()),
            Task::Save => storage.request_save(SaveRequest::Periodic),
            Task::SaveAll => storage.request_save(SaveRequest::Final),
        }
    }

    fn begin_drain(&mut self, leaves: bool) {
        // A native host continues its clients' watches itself, possibly on another replica.
        if self.host.cx.settings.native.is_some() {
            watches::end_all(&mut self.host);
            if !leaves {
                self.queue.requeue_polls();
            }
        }
        self.host.cx.deltas.has_stored_all = false;
        self.host.cx.call(|replica| if leaves { replica.leave() } else { replica.suspend() });
    }

    /// Passes the broker's events to the driver, and returns whether there were any.
    fn handle_link_events(&mut self) -> bool {
        if self.host.cx.link.take_abandoned() {
            self.host.cx.driver.abandoned_link();
        }
        let mut has_events = false;
        // Events wait during the first load, because the driver would still drop deliveries.
        while matches!(self.host.cx.state.phase, Phase::Connecting | Phase::Running)
            && let Some(event) = self.host.cx.link.next_event(self.host.cx.clock.steady())
        {
            has_events = true;
            self.step(|it| handle_link_event(&mut it.host, event));
        }
        self.warnings.check_link(&mut self.host.cx);
        has_events
    }

    /// Handles the events that the parts have queued, and those that follow from them.
    pub fn dispatch(&mut self) {
        while let Some(event) = self.host.cx.events.pop_front() {
            self.handle(event);
        }
    }

    fn handle(&mut self, event: Event) {
        let host = &mut self.host;
        match event {
            Event::Linked { backlog, servers } => self.note_linked(backlog, servers),
            Event::Unlinked { reason, is_transient } if host.cx.state.phase == Phase::Connecting => {
                self.startup.fail_connection(host, reason, is_transient);
            }
            Event::Unlinked { reason, .. } => host.note_unlinked(reason),
            Event::MergedLog => host.open.retry_blocked_writes(&host.cx),
            Event::Confirmed(id, response) => host.respond_once_stored(id, response),
            Event::Unconfirmed(id, response) => host.respond_unconfirmed(id, response),
            Event::Loaded(loaded) => self.startup.finish_load(host, loaded),
            // The replica dropped its state during the save, and may reuse the call's id.
            Event::Saved(HeldOutput::Call(_), _) if !host.storage.is_loaded() => {}
            Event::Saved(HeldOutput::Call(call), error) => {
                self.webhooks.note_saved(&mut host.cx, call, error.as_deref())
            }
            Event::Saved(HeldOutput::Update(read, response), error) => {
                self.watches.publish(host, read, error.as_deref().map_or(Ok(response), Err));
            }
            Event::Saved(output, error) => host.send(output, error.as_deref()),
            Event::CaughtUp(ids) => self.queue.requeue(ids),
            Event::Rejected(id, error) => host.respond(id, error),
            Event::Unsubscribed(id, read) => self.watches.reads.unsubscribe(&mut host.cx, id, read),
            Event::Finished { was_last } => self.note_finished_request(was_last),
            Event::Reset => self.note_reset(),
            Event::Stopped => {
                host.storage = Storage::None;
                watches::end_all(host);
                host.fail_open_requests();
            }
        }
    }

    fn note_linked(&mut self, backlog: u32, servers: u32) {
        let cx = &mut self.host.cx;
        if cx.link.take_log_doubt() {
            cx.driver.doubt_log();
        }
        cx.counters.traffic.note_connected(backlog as usize, cx.link_error.is_some());
        if cx.link_error.take().is_some() {
            cx.log("info", "reconnected to the broker");
        }
        self.queue.has_caught_up = false;
        // A replica that merely reconnected has been serving all along, and need not catch up.
        let catches_up = !cx.driver.is_awake() || cx.driver.is_waking() || cx.driver.is_short();
        cx.driver.linked(if catches_up { backlog as usize } else { 0 }, cx.clock.now());
        if cx.state.phase == Phase::Connecting {
            self.startup.note_connected(&mut self.host, servers);
        } else if cx.driver.is_awake() && !cx.driver.is_complete() {
            cx.await_bootstrap(cx.clock.steady());
        }
    }

    fn note_finished_request(&mut self, was_last: bool) {
        if let Some(store) = self.host.storage.shared().filter(|_| was_last) {
            store.end_turn(self.host.cx.clock.steady());
        }
        if let Some(instance) = &mut self.instance {
            instance.restart_idle_timer(&self.host);
        }
    }

    /// Drops the work that depends on the state, which the replica has discarded.
    fn note_reset(&mut self) {
        let message = match self.host.cx.link {
            ClusterLink::Bucket(_) => "the replica has discarded its state, and is loading the database again",
            _ => "the replica was frozen for longer than the retention period, and is bootstrapping again",
        };
        self.host.cx.log("warn", message);
        self.host.note_reset();
        watches::end_all(&mut self.host);
        self.webhooks.note_reset(&mut self.host.cx);
        self.host.cx.await_bootstrap(self.host.cx.clock.steady());
    }
}

/// Keeps a long `poll`, such as one that merges the database, from counting against the broker.
fn discount_own_work(cx: &mut Context, began: Duration) {
    let busy = cx.clock.steady() - began;
    if let Some(link) = cx.link.remote().filter(|_| busy >= LONG_WORK) {
        link.note_busy(millis(busy));
        cx.driver.note_busy(busy, cx.clock.now());
    }
}

fn handle_link_event(host: &mut Host, event: SessionEvent) {
    let (is_serving, now, cx) = (host.is_serving(), host.cx.clock.now(), &mut host.cx);
    match event {
        SessionEvent::Ready { backlog, servers } => cx.events.push_back(Event::Linked { backlog, servers }),
        SessionEvent::Servers(0) if is_serving => cx.call(|replica| replica.end_search()),
        SessionEvent::Settled(outcomes) => cx.driver.settled(outcomes, now),
        SessionEvent::Delivered(it) => {
            cx.counters.traffic.note_received(it.source, &it.body, it.redelivered);
            if let Some((store, label)) = host.storage.shared().zip(it.stored_with) {
                store.note_stored_frame(cx, &label, &it.body);
            }
            cx.driver.delivered(it.source, it.tag, it.body, now);
        }
        SessionEvent::LogBatch(bodies, cursor) => cx.driver.log_at(bodies, false, cursor),
        SessionEvent::LogEnd(cursor) => cx.driver.log_at(Vec::new(), true, cursor),
        SessionEvent::Refused(reason) => cx.events.push_back(Event::Unlinked { reason, is_transient: false }),
        SessionEvent::Broken(reason) => cx.events.push_back(Event::Unlinked { reason, is_transient: true }),
        SessionEvent::TakenOver => {
            cx.fail(FailureKind::TakenOver, format!("a newer replica named {} has taken over the inbox", cx.name));
        }
        SessionEvent::Servers(_) | SessionEvent::Closed => {}
    }
}

fn settle(cx: &mut Context, receipts: &[dayfly_driver::Receipt]) {
    cx.counters.traffic.note_settled(receipts);
    cx.call(|replica| replica.settle(&Vec::from_iter(receipts.iter().map(wit_receipt))));
    if cx.driver.awaits_resends() {
        cx.driver.follow_resends(cx.replica.latest_resend());
    }
}

fn replay(cx: &mut Context, bodies: &[Vec<u8>], is_end: bool) {
    bodies.iter().for_each(|body| cx.counters.traffic.replayed.add(body));
    let effects = cx.replica.replay(bodies, is_end);
    match cx.replica.needs_resealing() {
        Ok(_) => cx.take(effects),
        Err(reason) => cx.fail(FailureKind::Data, reason),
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
