//! The state of the host component, and the loop that runs the driver's tasks.

use std::collections::BTreeMap;
use std::time::Duration;

use dayfly_amqp::session::SessionEvent;
use dayfly_common::Rng;
use dayfly_common::settings::{table, unknown_variables};
use dayfly_driver::{Action, BrokerOutcome, Driver, FrameId, Host, PeerStatus, Task, Watch};
use serde_json::Value;

use crate::access::AccessControl;
use crate::clock::{millis, now, random, steady, steady_ms};
use crate::credentials::RoleCredentials;
use crate::lifecycle::{LifecycleProgress, RuntimePhase, new_driver};
use crate::link::ClusterLink;
use crate::message::{self, PlainResponse};
use crate::replica::calls::Call;
use crate::replica::outbox::{self, Receipt, Verdict};
use crate::replica::types::{Effects, Frame};
use crate::replica::{api, bursts, calls, checkpoint, folding, idempotency, inbox, leases, lifecycle, log_check};
use crate::requests::{OpenRequests, RequestTicket};
use crate::settings::ComponentSettings;
use crate::storage::CheckpointJobs;
use crate::watches::SharedReads;
use crate::webhooks::CallOutcome;
use crate::wit::{Command, Options, Outcome, Turn};

/// Maximum number of passes per `poll`, so that the host can do its I/O in between.
const PASSES_MAX: usize = 16;
/// The longest timer while the replica runs. Waking regularly reveals pauses and clock jumps.
const WAIT_MAX: Duration = Duration::from_secs(2);

pub struct ComponentDriverTypes;

impl Host for ComponentDriverTypes {
    type Frame = Frame;
    type Body = Vec<u8>;
    type Request = RequestTicket;
    type Answer = (u32, PlainResponse);

    fn frame_id(frame: &Frame) -> FrameId {
        frame.id
    }

    fn body_bytes(body: &Vec<u8>) -> usize {
        body.len()
    }
}

/// The purpose of a command whose outcome the host has yet to report.
pub enum PendingOperation {
    Store,
    Jwks,
    Webhook(u64),
    /// A step of obtaining AWS credentials.
    Credentials,
}

impl PendingOperation {
    pub fn is_for_call(&self) -> bool {
        matches!(self, Self::Webhook(_) | Self::Credentials)
    }
}

pub struct HostRuntime {
    pub name: String,
    pub settings: ComponentSettings,
    pub driver: Driver<ComponentDriverTypes>,
    pub link: ClusterLink,
    /// The reason why the last connection failed, until the next one is established.
    pub link_error: Option<String>,
    pub lifecycle: LifecycleProgress,
    pub access: AccessControl,
    pub requests: OpenRequests,
    pub watches: SharedReads,
    pub storage: CheckpointJobs,
    /// Outcomes of webhook calls, which are kept until the replica is awake.
    pub finished_calls: Vec<(u64, CallOutcome)>,
    /// Webhook calls that wait for AWS credentials.
    pub unsigned_calls: Vec<Call>,
    pub role: RoleCredentials,
    pub operations: BTreeMap<u32, PendingOperation>,
    pub commands: Vec<Command>,
    /// Whether the replica has returned new effects since the last `poll`.
    pub has_new_effects: bool,
    /// `next-tick`, `serve-anyone`, `quiet`, `replay` and `done-with` of the latest effects.
    last_effects: (Option<u64>, bool, bool, bool, u64),
    last_operation: u32,
    /// Whether the broker was blocking publishers at the last check.
    is_blocked: bool,
    stall_detector: Watch,
}

impl HostRuntime {
    pub fn new(options: Options) -> Result<Self, String> {
        let settings = ComponentSettings::read(&options)?;
        let ComponentSettings { values, shared, .. } = &settings;
        let name = values.text_given(&table::NAME).map_or_else(|| format!("{:016x}", random()), str::to_owned);
        if let Some(hosts) = values.list_given(&table::TRIGGER_HOSTS) {
            let invalid = |reason| values.reject(&table::TRIGGER_HOSTS, &format!("is invalid: {reason}"));
            calls::allow(&hosts.join(",")).map_err(invalid)?;
        }
        idempotency::set_limits(shared.idempotency_ms, shared.idempotency_bytes)?;
        if shared.hold_folding {
            folding::hold();
        }
        let mut runtime = Self {
            driver: new_driver(&settings),
            link: ClusterLink::new(&settings, name.clone(), options.transport)?,
            link_error: None,
            lifecycle: LifecycleProgress::default(),
            access: AccessControl::new(&settings)?,
            requests: OpenRequests::new(),
            watches: SharedReads::new(),
            storage: CheckpointJobs::new(&settings),
            finished_calls: Vec::new(),
            unsigned_calls: Vec::new(),
            role: RoleCredentials::default(),
            operations: BTreeMap::new(),
            commands: Vec::new(),
            has_new_effects: false,
            last_effects: Default::default(),
            last_operation: 0,
            is_blocked: false,
            stall_detector: Watch::new(now()),
            name,
            settings,
        };
        for warning in unknown_variables(options.environment.into_iter().map(|(name, _)| name)) {
            runtime.log("warn", warning);
        }
        runtime.connect_after_local_keys();
        Ok(runtime)
    }

    pub fn poll(&mut self) -> Turn {
        let began = now();
        let was_paused = self.stall_detector.gap(began).is_some();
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
        let is_finished = (0..PASSES_MAX).any(|_| !self.run_pass());
        if let Some(link) = self.link.remote() {
            // These come first, because the host releases its sockets on `stopped`.
            self.commands.splice(..0, link.take_commands().into_iter().map(Command::Broker));
        }
        let timeout = if is_finished { self.timeout() } else { Some(Duration::ZERO) };
        self.has_new_effects = false;
        let timeout_ms = timeout.map(|time| u32::try_from(time.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX));
        Turn { commands: std::mem::take(&mut self.commands), timeout_ms }
    }

    /// Gives each module a turn. Returns whether that has created more work.
    fn run_pass(&mut self) -> bool {
        self.admit_requests();
        self.run_tasks();
        if self.is_serving() {
            self.serve_deferred_requests();
            self.notify_watchers();
            self.run_webhooks();
        }
        self.expire_requests();
        self.advance_storage() | self.advance_lifecycle() | self.handle_link_events() | self.admit_requests()
    }

    fn timeout(&mut self) -> Option<Duration> {
        let (now, is_serving) = (now(), self.is_serving());
        let times = [
            self.driver.due(now).filter(|_| self.can_run_tasks()).map(|due| due.min(now.steady + WAIT_MAX)),
            self.link.remote().and_then(|link| link.next_tick_ms()).map(Duration::from_millis),
            self.requests.next_timer(),
            self.deferred_requests_due().filter(|_| is_serving),
            self.watches.due().filter(|_| is_serving),
            self.storage.announce_at,
            self.lifecycle.retry_at,
        ];
        let due = times.into_iter().flatten().min().filter(|_| self.lifecycle.phase != RuntimePhase::Stopped)?;
        let timeout = due.saturating_sub(now.steady);
        self.stall_detector.expect(timeout, now);
        Some(timeout)
    }

    pub fn can_run_tasks(&self) -> bool {
        self.lifecycle.phase == RuntimePhase::Running && !self.storage.blocks_driver()
    }

    /// Returns whether the replica is awake and has caught up with its inbox.
    pub fn is_serving(&self) -> bool {
        self.can_run_tasks() && self.driver.is_awake() && !self.driver.is_waking()
    }

    fn run_tasks(&mut self) {
        while self.can_run_tasks() {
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
        }
    }

    fn run_task(&mut self, task: Task<ComponentDriverTypes>) {
        match task {
            Task::Tick => self.take(lifecycle::tick()),
            Task::Wake(until_ms) => self.take(lifecycle::wake(until_ms)),
            Task::Suspend => self.take(lifecycle::suspend()),
            Task::Leave => self.take(lifecycle::leave()),
            Task::Settle(receipts) => self.take(outbox::settle(&Vec::from_iter(receipts.iter().map(wit_receipt)))),
            Task::Receive(bodies) => self.take(inbox::receive(&bodies)),
            Task::Replay(bodies, end) => {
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
                let peers =
                    PeerStatus::from_fields(|at| status.pointer(at)?.as_u64(), |at| status.pointer(at)?.as_bool());
                self.driver.peers(peers, now());
                let writes = status["unsettled"].as_u64().unwrap_or(0);
                self.driver.unsent(usize::try_from(writes).unwrap_or(usize::MAX), now());
            }
            Task::Connect => self.link.connect(),
            Task::Disconnect => self.link.disconnect(),
            Task::Retire => self.link.remote().into_iter().for_each(|link| link.retire(steady_ms())),
            Task::ReadLog => {
                self.link.remote().into_iter().for_each(|link| link.read_log(self.driver.log_cursor(), random()));
            }
            Task::Load => self.storage.request_load(),
            Task::Save => self.storage.request_checkpoint(),
            Task::SaveAll => self.storage.request_final_checkpoint(),
        }
    }

    /// Applies the effects of a call into the replica.
    pub fn take(&mut self, effects: Effects) {
        (self.last_effects, self.has_new_effects) = (lasting_effects(&effects), true);
        let Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with } = effects;
        let effects =
            dayfly_driver::Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with };
        self.driver.take(effects, now());
        self.perform_actions();
        if started_anew {
            self.note_reset();
        }
    }

    /// Calls `api.invoke`, and returns the response with the frame that it must wait for.
    pub fn invoke(&mut self, request: &api::Request) -> (PlainResponse, Option<FrameId>) {
        let api::Response { status, headers, body, after, effects } = api::invoke(request);
        // Most reads repeat the previous effects. Skipping those saves reading the clocks.
        if !effects.frames.is_empty() || effects.started_anew || lasting_effects(&effects) != self.last_effects {
            self.take(effects);
        }
        (PlainResponse { status, headers, body }, after)
    }

    pub fn status(&mut self) -> Value {
        let (response, _) = self.invoke(&message::request("GET".to_owned(), "/v1/status".to_owned(), Vec::new()));
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    fn perform_actions(&mut self) {
        while let Some(action) = self.driver.next_action() {
            match action {
                Action::ServeAnyone(serves) => self.link.serve_anyone(serves),
                Action::Publish(frames) => {
                    self.link.remote().into_iter().for_each(|link| link.set_replayed(self.driver.replayed()));
                    frames.into_iter().for_each(|frame| self.link.publish(frame));
                }
                Action::Acknowledge(tags) => self.link.acknowledge(&tags),
                Action::Answer((id, response)) => self.respond_once_stored(id, response),
                Action::Unconfirmed((id, response)) => self.respond_unconfirmed(id, response),
            }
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
                SessionEvent::Settled(outcomes) => self.driver.settled(outcomes, now),
                SessionEvent::Delivered(it) => self.driver.delivered(it.source, it.tag, it.body, now),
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

    fn log_link_warnings(&mut self) {
        if let Some(warning) = self.link.remote().and_then(|link| link.take_federation_warning()) {
            self.log("warn", warning);
        }
        let was_blocked = std::mem::replace(&mut self.is_blocked, self.link.blocked().is_some());
        if let Some(reason) = self.link.blocked().filter(|_| !was_blocked) {
            self.log("warn", format!("the broker is not accepting messages, so writes cannot be confirmed: {reason}"));
        }
    }

    fn note_linked(&mut self, backlog: u32, servers: u32) {
        if self.link.remote().is_some_and(|link| link.take_log_doubt()) {
            self.driver.doubt_log();
        }
        if self.link_error.take().is_some() {
            self.log("info", "reconnected to the broker");
        }
        self.requests.has_caught_up = false;
        // A replica that merely reconnected has been serving all along, and need not catch up.
        let catches_up = !self.driver.is_awake() || self.driver.is_waking() || self.driver.is_short();
        self.driver.linked(if catches_up { backlog as usize } else { 0 }, now());
        if self.lifecycle.phase == RuntimePhase::Connecting {
            self.start_replica(servers);
        }
    }

    fn note_unlinked(&mut self, reason: String, is_transient: bool) {
        let is_starting = self.lifecycle.phase == RuntimePhase::Connecting;
        if is_starting && !(is_transient && self.settings.retries_start && !self.lifecycle.is_leaving) {
            return self.stop(Some(format!("cannot connect to the broker: {reason}")));
        }
        if self.link_error.as_ref() != Some(&reason) {
            self.log("warn", format!("not connected to the broker, retrying: {reason}"));
        }
        self.link_error = Some(reason);
        let jitter = Rng::new(random()).next_f64();
        if is_starting { self.retry_start(jitter) } else { self.driver.unlinked(jitter, now()) }
    }

    /// Drops the work that depends on the state, which the replica has discarded after a freeze
    /// longer than `retention`.
    fn note_reset(&mut self) {
        self.log("warn", "the replica was frozen for longer than the retention period, and is bootstrapping again");
        self.fail_unstored_outputs();
        self.end_subscriptions();
        // The replica may reuse the ids of calls.
        self.operations.retain(|_, operation| !operation.is_for_call());
        self.unsigned_calls.clear();
        self.finished_calls.clear();
        self.await_bootstrap();
    }

    /// Makes requests wait for the bootstrap, for as long as `fill-ms` allows.
    pub fn await_bootstrap(&mut self) {
        let wait = Duration::from_millis(self.settings.values.bootstrap_wait_ms());
        self.requests.bootstrap_deadline = Some(steady() + wait);
    }

    /// Queues a command that takes an operation id.
    pub fn begin_operation(&mut self, operation: PendingOperation, command: impl FnOnce(u32) -> Command) {
        self.last_operation = self.last_operation.wrapping_add(1);
        self.operations.insert(self.last_operation, operation);
        self.commands.push(command(self.last_operation));
    }

    pub fn complete(&mut self, id: u32, outcome: Outcome) {
        match self.operations.remove(&id) {
            Some(PendingOperation::Store) => self.storage.client.complete(outcome),
            Some(PendingOperation::Jwks) => self.finish_jwks_fetch(outcome),
            Some(PendingOperation::Webhook(call)) => self.finish_call(call, outcome),
            Some(PendingOperation::Credentials) => self.sign_calls(Some(outcome)),
            None => {}
        }
    }

    pub fn log(&mut self, level: &str, message: impl Into<String>) {
        if self.settings.logs(level) {
            self.commands.push(Command::Log((level.to_owned(), message.into())));
        }
    }
}

impl Outcome {
    /// Returns the error for an outcome other than the expected one.
    pub fn into_error(self) -> String {
        if let Self::Failed(reason) = self { reason } else { "the host reported the wrong kind of outcome".to_owned() }
    }
}

fn lasting_effects(effects: &Effects) -> (Option<u64>, bool, bool, bool, u64) {
    (effects.next_tick, effects.serve_anyone, effects.quiet, effects.replay, effects.done_with)
}

fn wit_receipt(receipt: &dayfly_driver::Receipt) -> Receipt {
    let verdict = match receipt.verdict {
        BrokerOutcome::Confirmed => Verdict::Confirmed,
        BrokerOutcome::Unroutable => Verdict::Unroutable,
        BrokerOutcome::Failed => Verdict::Failed,
    };
    Receipt { id: receipt.id, verdict }
}
