//! The state of the runtime, and its calls into the replica.

use std::collections::BTreeMap;
use std::time::Duration;

use dayfly_amqp::Refusal;
use dayfly_bucket_log::ObjectOutcome;
use dayfly_common::settings::table;
use dayfly_driver::{Action, Driver, FrameId, Host, Watch};
use serde_json::Value;

use crate::clock::{millis, now, steady};
use crate::credentials::RoleCredentials;
use crate::link::{ClusterLink, broker_route};
use crate::message::{self, PlainResponse};
use crate::metrics::HostCounters;
use crate::mode::ProcessMode;
use crate::replica::calls::{Call, Reply};
use crate::replica::types::{Effects, Frame};
use crate::replica::{api, calls, folding, idempotency};
use crate::settings::RuntimeSettings;
use crate::state::access::{AccessControl, JwksOperation};
use crate::state::budget::RequestBudget;
use crate::state::lifecycle::LifecycleProgress;
use crate::state::output::CommandQueue;
use crate::state::requests::{OpenRequests, RequestTicket};
use crate::state::storage::Storage;
use crate::state::watches::SharedReads;
use crate::store_client::OutcomeSlot;
use crate::warnings::WarningCheck;
use crate::wit::{BrokerEvent, Command, Outcome};

pub struct RuntimeDriverTypes;

impl Host for RuntimeDriverTypes {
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

    fn frame_content(frame: &Frame) -> Option<&[u8]> {
        Some(&frame.body)
    }

    fn body_content(body: &Vec<u8>) -> Option<&[u8]> {
        Some(body)
    }
}

/// The purpose of a command whose outcome the host has yet to report.
pub enum PendingOperation {
    Store(OutcomeSlot),
    Jwks(JwksOperation),
    Webhook(u64),
    /// A step of obtaining AWS credentials.
    Credentials,
    /// A request to the bucket, with its id in the log.
    Bucket(u64),
    BucketCredentials,
}

impl PendingOperation {
    pub(crate) fn is_for_call(&self) -> bool {
        matches!(self, Self::Webhook(_) | Self::Credentials)
    }
}

/// Runs one replica. Call [`Self::poll`] after any other method.
pub struct HostRuntime {
    /// The replica's name.
    pub name: String,
    pub(crate) settings: RuntimeSettings,
    pub(crate) mode: ProcessMode,
    pub(crate) driver: Driver<RuntimeDriverTypes>,
    pub(crate) link: ClusterLink,
    /// The reason why the last connection failed, until the next one is established.
    pub(crate) link_error: Option<String>,
    pub(crate) lifecycle: LifecycleProgress,
    pub(crate) access: AccessControl,
    pub(crate) requests: OpenRequests,
    pub(crate) watches: SharedReads,
    pub(crate) storage: Storage,
    /// Outcomes of webhook calls, which are kept until the replica is awake.
    pub(crate) finished_calls: Vec<(u64, Result<Reply, String>)>,
    /// Webhook calls that wait for AWS credentials.
    pub(crate) unsigned_calls: Vec<Call>,
    pub(crate) role: RoleCredentials,
    pub(crate) operations: BTreeMap<u32, PendingOperation>,
    pub(crate) commands: CommandQueue,
    /// Whether the replica has returned new effects since the last `poll`.
    pub(crate) has_new_effects: bool,
    /// `next-tick`, `serve-anyone`, `quiet`, `replay` and `done-with` of the latest effects.
    last_effects: (Option<u64>, bool, bool, bool, u64),
    last_operation: u32,
    /// Whether the broker was blocking publishers at the last check.
    pub(crate) is_blocked: bool,
    pub(crate) stall_detector: Watch,
    pub(crate) warnings: WarningCheck,
    pub(crate) counters: HostCounters,
}

impl HostRuntime {
    /// Creates the runtime, and starts connecting to the broker unless it runs on demand.
    pub fn new(settings: RuntimeSettings) -> Result<Self, String> {
        let RuntimeSettings { values, shared, .. } = &settings;
        let name = settings.new_name();
        if let Some(hosts) = values.list_given(&table::TRIGGER_HOSTS) {
            let invalid = |reason| values.reject(&table::TRIGGER_HOSTS, &format!("is invalid: {reason}"));
            calls::allow(&hosts.join(",")).map_err(invalid)?;
        }
        idempotency::set_limits(shared.idempotency_ms, shared.idempotency_bytes)?;
        if shared.hold_folding {
            folding::hold();
        }
        let config = settings.config(&name, 0);
        let budget = RequestBudget::new(config.store_bytes as usize, config.frame_bytes as usize);
        let mut runtime = Self {
            mode: settings.new_mode(),
            driver: settings.new_driver(),
            link: ClusterLink::new(&settings, name.clone())?,
            link_error: None,
            lifecycle: LifecycleProgress::default(),
            access: AccessControl::new(&settings)?,
            requests: OpenRequests::new(budget),
            watches: SharedReads::new(),
            storage: settings.new_storage(),
            finished_calls: Vec::new(),
            unsigned_calls: Vec::new(),
            role: RoleCredentials::default(),
            operations: BTreeMap::new(),
            commands: CommandQueue::default(),
            has_new_effects: false,
            last_effects: Default::default(),
            last_operation: 0,
            is_blocked: false,
            stall_detector: Watch::new(now()),
            warnings: WarningCheck::default(),
            counters: HostCounters::default(),
            name,
            settings,
        };
        runtime.begin();
        Ok(runtime)
    }

    /// Applies the effects of a call into the replica.
    pub(crate) fn take(&mut self, effects: Effects) {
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
    pub(crate) fn invoke(&mut self, request: &api::Request) -> (PlainResponse, Option<FrameId>) {
        let api::Response { status, headers, body, after, effects } = api::invoke(request);
        // Most reads repeat the previous effects. Skipping those saves reading the clocks.
        if !effects.frames.is_empty() || effects.started_anew || lasting_effects(&effects) != self.last_effects {
            self.take(effects);
        }
        (PlainResponse { status, headers, body: body.into() }, after)
    }

    /// Returns when the replica wants its next tick, in Unix milliseconds.
    pub(crate) fn next_tick(&self) -> Option<u64> {
        self.last_effects.0
    }

    pub(crate) fn status(&mut self) -> Value {
        let (response, _) = self.invoke(&message::request("GET".to_owned(), "/v1/status".to_owned(), Vec::new()));
        serde_json::from_slice(&response.body).unwrap_or_default()
    }

    pub(crate) fn perform_actions(&mut self) {
        while let Some(action) = self.driver.next_action() {
            match action {
                Action::ServeAnyone(serves) => self.link.serve_anyone(serves),
                Action::Publish(frames) => {
                    self.link.remote().into_iter().for_each(|link| link.set_replayed(self.driver.replayed()));
                    frames
                        .iter()
                        .for_each(|it| self.counters.traffic.note_sent::<&str>(&broker_route(&it.route), &it.body));
                    self.publish(frames);
                }
                Action::Acknowledge(tags) => self.link.acknowledge(&tags),
                Action::Answer((id, response)) => self.respond_once_stored(id, response),
                Action::Unconfirmed((id, response)) => self.respond_unconfirmed(id, response),
            }
        }
    }

    /// Drops the work that depends on the state, which the replica has discarded.
    fn note_reset(&mut self) {
        let message = match self.link {
            ClusterLink::Bucket(_) => "the replica has discarded its state, and is loading the database again",
            _ => "the replica was frozen for longer than the retention period, and is bootstrapping again",
        };
        self.log("warn", message);
        self.fail_unstored_outputs();
        self.end_subscriptions();
        // The replica may reuse the ids of calls.
        self.operations.retain(|_, operation| !operation.is_for_call());
        self.unsigned_calls.clear();
        self.finished_calls.clear();
        self.await_bootstrap(steady());
    }

    /// Makes requests wait for the bootstrap, until `fill-ms` after `since`.
    pub(crate) fn await_bootstrap(&mut self, since: Duration) {
        let wait = Duration::from_millis(self.settings.values.number(&table::FILL_MS));
        self.requests.bootstrap_deadline = Some(since + wait);
    }

    /// Queues a command that takes an operation id.
    pub(crate) fn begin_operation(&mut self, operation: PendingOperation, command: impl FnOnce(u32) -> Command) {
        self.last_operation = self.last_operation.wrapping_add(1);
        self.operations.insert(self.last_operation, operation);
        self.commands.push(command(self.last_operation));
    }

    /// Reports the result of an operation. Unknown ids are ignored.
    pub fn complete(&mut self, id: u32, outcome: Outcome) {
        match self.operations.remove(&id) {
            Some(PendingOperation::Store(slot)) => slot.set(Some(outcome)),
            Some(PendingOperation::Jwks(operation)) => self.continue_jwks(operation, outcome),
            Some(PendingOperation::Webhook(call)) => self.finish_call(call, outcome),
            Some(PendingOperation::Credentials) => self.sign_calls(Some(outcome)),
            Some(PendingOperation::Bucket(number)) => {
                self.finish_bucket_request(number, ObjectOutcome::Failed(outcome.into_error()).into());
            }
            Some(PendingOperation::BucketCredentials) => self.sign_bucket_requests(Some(outcome)),
            None => {}
        }
    }

    /// Reports events of the broker connection, in order.
    pub fn report(&mut self, events: Vec<BrokerEvent>) {
        if !events.is_empty() {
            self.storage.note_broker_message();
        }
        if let Some(link) = self.link.remote() {
            link.handle(events, millis(steady()));
        }
    }

    /// Ends the broker connection, or the attempt to open it, for a reason that the host explains.
    pub fn fail_connection(&mut self, reason: Refusal) {
        if let Some(link) = self.link.remote() {
            link.fail(reason, millis(steady()));
        }
    }

    /// Returns the settings.
    pub fn settings(&self) -> &RuntimeSettings {
        &self.settings
    }

    /// Logs a message, if `log-level` includes its level.
    pub fn log(&mut self, level: &str, message: impl Into<String>) {
        if self.settings.logs(level) {
            self.commands.push(Command::Log((level.to_owned(), message.into())));
        }
    }
}

impl Outcome {
    /// Returns the error for an outcome other than the expected one.
    pub(crate) fn into_error(self) -> String {
        if let Self::Failed(reason) = self { reason } else { "the host reported the wrong kind of outcome".to_owned() }
    }
}

fn lasting_effects(effects: &Effects) -> (Option<u64>, bool, bool, bool, u64) {
    (effects.next_tick, effects.serve_anyone, effects.quiet, effects.replay, effects.done_with)
}
