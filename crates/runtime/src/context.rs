//! What every part works with: the replica, and the driver and link that apply its effects.

use std::collections::VecDeque;
use std::time::Duration;

use dayfly_driver::{Action, Driver, FrameId};
use serde_json::Value;

use crate::cell::Shared;
use crate::clock::Clock;
use crate::deltas::Deltas;
use crate::event::Event;
use crate::failure::{Failure, FailureKind};
use crate::link::{ClusterLink, broker_route};
use crate::message::{self, PlainResponse};
use crate::metrics::HostCounters;
use crate::mode;
use crate::output::CommandQueue;
use crate::replica::{Config, Effects, Frame, Replica, Request, Response};
use crate::settings::{RuntimeSettings, grant};
use crate::wit::Command;

const STATUS_PATH: &str = "/v1/status";

/// The types in the driver's queues.
pub struct DriverTypes;

impl dayfly_driver::Host for DriverTypes {
    type Frame = Frame;
    type Body = Vec<u8>;
    type Request = RequestTicket;
    type Answer = Waiter;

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

/// What waits in the driver for the broker's confirm.
pub enum Waiter {
    /// The response to the request with this id.
    Response(u32, PlainResponse),
    /// Is called once the replica is done with messages that the host has received.
    Delivered(Box<dyn FnOnce() + Send>),
}

/// A request in the driver's queues. The driver abandons a request by dropping its ticket.
pub struct RequestTicket {
    id: u32,
    dropped: Option<Shared<Vec<u32>>>,
}

impl RequestTicket {
    /// Creates a ticket that adds its id to `dropped` unless it is redeemed.
    pub fn new(id: u32, dropped: &Shared<Vec<u32>>) -> Self {
        Self { id, dropped: Some(dropped.clone()) }
    }

    pub fn redeem(mut self) -> u32 {
        self.dropped = None;
        self.id
    }
}

impl Drop for RequestTicket {
    fn drop(&mut self) {
        if let Some(dropped) = &self.dropped {
            dropped.lock().push(self.id);
        }
    }
}

#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// The replica will start with the next request.
    Idle,
    /// The first connection to the broker is being opened. The replica has not started yet.
    #[default]
    Connecting,
    /// The checkpoint is being loaded.
    Loading,
    /// The driver is in control.
    Running,
    /// The replica has stopped, and the connection is being closed.
    Closing,
    Stopped,
}

/// How far the replica has started or stopped.
#[derive(Default)]
pub struct RunState {
    pub phase: Phase,
    /// The result of `lifecycle.start`, once that has been called.
    pub incarnation: Option<u64>,
    /// Whether the host has called `leave`.
    pub is_leaving: bool,
    /// The reason why the replica has stopped, unless it left gracefully.
    pub failure: Option<Failure>,
    /// The deadline of the current invocation, in Unix milliseconds.
    pub invocation_until_ms: Option<u64>,
    /// Whether the driver has yet to learn that the invocation has ended.
    pub is_finishing: bool,
    /// The time until which requests wait for the bootstrap, or `None` once that wait is over.
    pub bootstrap_deadline: Option<Duration>,
    /// How long the replica took to start and bootstrap, once it has.
    pub bootstrap_time: Option<Duration>,
    /// How often the replica has discarded its state.
    pub resets: u64,
}

/// The effects that hold until the next call.
#[derive(Default, PartialEq, Eq)]
struct EffectsSummary {
    next_tick: Option<u64>,
    serve_anyone: bool,
    quiet: bool,
    replay: bool,
    done_with: u64,
}

impl From<&Effects> for EffectsSummary {
    fn from(&Effects { next_tick, serve_anyone, quiet, replay, done_with, .. }: &Effects) -> Self {
        Self { next_tick, serve_anyone, quiet, replay, done_with }
    }
}

pub struct Context {
    pub name: String,
    pub settings: RuntimeSettings,
    pub clock: Clock,
    pub replica: Box<dyn Replica>,
    pub driver: Driver<DriverTypes>,
    pub link: ClusterLink,
    /// The reason why the last connection failed, until the next one is established.
    pub link_error: Option<String>,
    pub state: RunState,
    pub deltas: Deltas,
    pub commands: CommandQueue,
    pub events: VecDeque<Event>,
    pub counters: HostCounters,
    /// Whether the replica has returned new effects since the last `poll`.
    pub has_new_effects: bool,
    last_effects: EffectsSummary,
}

impl Context {
    pub fn new(settings: RuntimeSettings, mut replica: Box<dyn Replica>, mut clock: Clock) -> Result<Self, String> {
        let name = mode::new_name(&settings, &mut clock);
        settings.prepare(&mut *replica)?;
        Ok(Self {
            driver: mode::new_driver(&settings, &clock),
            link: ClusterLink::new(&settings, name.clone(), &mut clock)?,
            link_error: None,
            state: RunState::default(),
            deltas: Deltas::default(),
            commands: CommandQueue::default(),
            events: VecDeque::new(),
            counters: HostCounters::default(),
            has_new_effects: false,
            last_effects: EffectsSummary::default(),
            name,
            settings,
            clock,
            replica,
        })
    }

    pub fn start_replica(&mut self, bootstrap_ms: u32) -> Result<(), String> {
        let config = Config { name: Some(self.name.clone()), bootstrap_ms, ..self.settings.config.clone() };
        let started = self.replica.start(&config)?;
        self.state.incarnation = Some(started.incarnation);
        self.take(started.effects);
        Ok(())
    }

    pub fn has_started(&self) -> bool {
        self.state.incarnation.is_some()
    }

    /// Makes a call into the replica, and applies its effects.
    pub fn call(&mut self, call: impl FnOnce(&mut dyn Replica) -> Effects) {
        let effects = call(&mut *self.replica);
        self.take(effects);
    }

    pub fn take(&mut self, effects: Effects) {
        (self.last_effects, self.has_new_effects) = (EffectsSummary::from(&effects), true);
        let Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with } = effects;
        let effects =
            dayfly_driver::Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with };
        self.driver.take(effects, self.clock.now());
        self.perform_actions();
        if started_anew {
            self.state.resets += 1;
            self.events.push_back(Event::Reset);
        }
    }

    /// Calls `api.invoke`, and returns the response with the frame that it must wait for.
    pub fn invoke(&mut self, request: &Request) -> (PlainResponse, Option<FrameId>) {
        let Response { status, headers, mut body, after, effects } = self.replica.invoke(request);
        // Most reads repeat the previous effects. Skipping those saves reading the clocks.
        if !effects.frames.is_empty() || effects.started_anew || EffectsSummary::from(&effects) != self.last_effects {
            self.take(effects);
        }
        // The replica cannot know that its host's saves fail.
        if let Some(Err(reason)) = &self.deltas.last_save
            && (&*request.path, status) == (STATUS_PATH, 200)
            && body.pop_if(|last| *last == b'}').is_some()
        {
            body.extend(format!(r#","unstored":{}}}"#, Value::from(reason.as_str())).into_bytes());
        }
        (PlainResponse { status, headers, body: body.into() }, after)
    }

    /// Returns when the replica wants its next tick, in Unix milliseconds.
    pub fn next_tick(&self) -> Option<u64> {
        self.last_effects.next_tick
    }

    pub fn status(&mut self) -> Value {
        serde_json::from_slice(&self.invoke(&status_request()).0.body).unwrap_or_default()
    }

    /// Returns an error unless the replica has the writes of a request's session.
    pub fn check_session(&mut self, request: &Request) -> Option<PlainResponse> {
        let mut status = status_request();
        status.headers.extend(request.headers.iter().filter(|(name, _)| name == "dayfly-after").cloned());
        Some(self.invoke(&status).0).filter(|response| response.status != 200)
    }

    pub fn perform_actions(&mut self) {
        while let Some(action) = self.driver.next_action() {
            match action {
                Action::ServeAnyone(serves) => self.link.serve_anyone(serves, &self.clock),
                Action::Publish(frames) => self.publish(frames),
                Action::Acknowledge(tags) => self.link.acknowledge(&tags, &self.clock),
                Action::Answer(Waiter::Response(id, response)) => self.events.push_back(Event::Confirmed(id, response)),
                Action::Answer(Waiter::Delivered(notify)) => notify(),
                Action::Unconfirmed(Waiter::Response(id, response)) => {
                    self.events.push_back(Event::Unconfirmed(id, response));
                }
                Action::Unconfirmed(Waiter::Delivered(_)) => {}
            }
        }
    }

    fn publish(&mut self, frames: Vec<Frame>) {
        self.link.set_replayed(self.driver.replayed());
        frames.iter().for_each(|it| self.counters.traffic.note_sent::<&str>(&broker_route(&it.route), &it.body));
        if self.settings.shares_store() && self.deltas.delays_frames(self.driver.unanswered() > 0) {
            self.deltas.hold_frames(frames, self.clock.steady());
        } else {
            frames.into_iter().for_each(|frame| self.link.publish(frame, None, &self.clock));
        }
    }

    pub fn connect(&mut self) {
        self.link.connect(&mut self.clock);
    }

    pub fn record_link_error(&mut self, reason: String) {
        if self.link_error.as_ref() != Some(&reason) {
            self.log("warn", format!("not connected to the broker, retrying: {reason}"));
        }
        self.link_error = Some(reason);
    }

    pub fn is_retrying_start(&self) -> bool {
        self.state.phase == Phase::Connecting && self.link_error.is_some()
    }

    /// Makes requests wait for the bootstrap, until `fill-ms` after `since`.
    pub fn await_bootstrap(&mut self, since: Duration) {
        self.state.bootstrap_deadline = Some(since + self.settings.bootstrap_wait());
    }

    /// Lets the replica run until the invocation ends, or for a while if there is none.
    pub fn grant(&mut self) {
        self.driver.grant(grant(self.state.invocation_until_ms, &self.clock), self.clock.now());
    }

    /// Returns whether the platform may freeze the process at any moment.
    pub fn is_between_invocations(&self) -> bool {
        self.driver.is_short() && self.state.invocation_until_ms.is_none() && !self.driver.is_awake()
    }

    pub fn fail(&mut self, kind: FailureKind, reason: String) {
        self.state.failure = Some(Failure { kind, reason });
        self.stop();
    }

    /// Stops the replica without calling it again.
    pub fn stop(&mut self) {
        if let Some(link) = self.link.remote() {
            if link.is_ready() || self.state.phase != Phase::Connecting {
                link.close(self.clock.steady_ms());
            } else {
                link.abort();
            }
        }
        self.state.phase = Phase::Closing;
        self.commands.operations.clear();
        self.events.push_back(Event::Stopped);
    }

    pub fn has_stopped(&self) -> bool {
        self.state.phase > Phase::Running
    }

    /// Returns why no replica serves requests.
    pub fn stop_message(&self) -> String {
        if self.is_retrying_start() {
            return with_reason("the replica is still trying to connect to the broker", self.link_error.as_deref());
        }
        with_reason("the replica has stopped", self.state.failure.as_ref().map(Failure::to_string).as_deref())
    }

    /// Logs a message, if `log-level` includes its level.
    pub fn log(&mut self, level: &str, message: impl Into<String>) {
        if self.settings.logs(level) {
            self.commands.push(Command::Log((level.to_owned(), message.into())));
        }
    }
}

pub fn with_reason(text: &str, reason: Option<&str>) -> String {
    reason.map_or_else(|| text.to_owned(), |reason| format!("{text}: {reason}"))
}

fn status_request() -> Request {
    message::request("GET".to_owned(), STATUS_PATH.to_owned(), Vec::new())
}
