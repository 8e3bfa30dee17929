//! One turn of a simulated host: it passes inputs to the driver, then executes the driver's tasks.

use std::sync::Arc;

use dayfly_driver::{Task, awaits_lease};
use dayfly_engine::contract::{Receipt, Request};
use dayfly_engine::{CallError, Cause, Instance, Lost, VirtualWorld};

use super::effects::TracedCall;
use super::model::{ModelHostTypes, ModelRequest};
use super::{FrameElementCounter, ModelNode, ModelNodeState, Neighbours, get};
use crate::message::{
    ModelExitReason, ModelFrameBody, ModelHostAction, ModelHostInput, ModelInvocation, ModelResponse,
};
use crate::timed_queue::TimedQueue;
use crate::trace::digest;
use crate::virtual_time::VirtualMicros;

impl ModelNode {
    pub(super) fn handle_input(&mut self, input: ModelHostInput, now: VirtualMicros) {
        if self.state == ModelNodeState::Dead {
            return;
        }
        let is_current_link = |link| self.link == Some(link) && self.driver.is_linked();
        match input {
            ModelHostInput::Start => {
                self.state = ModelNodeState::Running;
                self.driver.wake(None, now.into());
            }
            ModelHostInput::Attached { link, backlog } => {
                if self.link == Some(link) && !self.driver.is_linked() {
                    self.driver.linked(backlog, now.into());
                }
            }
            // Accept deliveries only on the current connection. The broker has requeued those of an
            // earlier connection and will deliver them again.
            ModelHostInput::Deliver { link, source, tag, body } if is_current_link(link) => {
                self.driver.delivered(source, tag, body, now.into());
            }
            ModelHostInput::Settled { link, receipt } if is_current_link(link) => {
                self.driver.settled([(receipt.id, receipt.verdict.into())], now.into());
            }
            ModelHostInput::Log { link, bodies, end } if is_current_link(link) => self.driver.log(bodies, end),
            ModelHostInput::Deliver { .. } | ModelHostInput::Settled { .. } | ModelHostInput::Log { .. } => {}
            ModelHostInput::Cut => {
                (self.link, self.serves_anyone) = (None, false);
                // A real host passes a random number from 0 to 1 as jitter for the reconnect
                // backoff. The simulation uses the mean, 0.5.
                self.driver.unlinked(0.5, now.into());
            }
            ModelHostInput::Invoke(invocation) => self.driver.ask(ModelRequest::Invocation(invocation)),
            ModelHostInput::Watch { write, token } => {
                if self.is_awake() {
                    self.watches.push((write, token));
                    self.queue_watch_check();
                } else {
                    self.emit(now, ModelHostAction::Gone { write });
                }
            }
            ModelHostInput::Kill => self.end(now, ModelExitReason::Killed),
        }
    }

    pub(super) fn turn(&mut self, now: VirtualMicros, counter: &FrameElementCounter) {
        self.busy_until = now;
        if let Err(lost) = self.try_turn(counter) {
            self.end(self.busy_until, ModelExitReason::Lost(format!("lost: {lost}")));
        }
    }

    fn try_turn(&mut self, counter: &FrameElementCounter) -> Result<(), Lost> {
        if self.state != ModelNodeState::Running {
            return Ok(());
        }
        if self.instance.is_none() {
            self.start_instance(counter)?;
        }
        if self.driver.is_frozen() && self.driver.due(self.busy_until.into()).is_some() {
            self.busy_until = self.busy_until + self.settings.thaw;
        }
        while let Some(task) = self.driver.next(self.busy_until.into()) {
            self.execute_task(task, counter)?;
        }
        self.emit_actions(self.busy_until);
        Ok(())
    }

    fn start_instance(&mut self, counter: &FrameElementCounter) -> Result<(), Lost> {
        self.clock.set_ms(self.busy_until.wall_ms());
        let mut instance = self.runtime.instantiate(VirtualWorld::new(self.clock.clone(), self.seed))?;
        let started = instance
            .start(&self.config)
            .map_err(|error| Lost { cause: Cause::NotStarted, detail: error.to_string() })?;
        self.instance = Some(instance);
        self.trace.add(digest(started.name.as_bytes()));
        self.trace_call(TracedCall::Start, 0);
        self.apply_effects(started.effects, counter)?;
        let Some(overlay) = self.overlay.clone() else { return Ok(()) };
        let Neighbours { names, interval_ms } = &*overlay;
        let to_lost = |error: CallError| match error {
            CallError::Refused(detail) => Lost { cause: Cause::NotStarted, detail },
            CallError::Lost(lost) => lost,
        };
        let effects = self.call(TracedCall::SetNeighbours, names.len() as u64, |instance| {
            instance.set_neighbours(names, *interval_ms).map_err(to_lost)
        })?;
        self.apply_effects(effects, counter)
    }

    fn execute_task(&mut self, task: Task<ModelHostTypes>, counter: &FrameElementCounter) -> Result<(), Lost> {
        let effects = match task {
            Task::Wake(until_ms) => self.call(TracedCall::Wake, until_ms, |instance| instance.wake(until_ms))?,
            Task::Tick => self.call(TracedCall::Tick, 0, Instance::tick)?,
            Task::Suspend => self.call(TracedCall::Suspend, 0, Instance::suspend)?,
            Task::Settle(receipts) => {
                let receipts: Vec<Receipt> = receipts.into_iter().map(Receipt::from).collect();
                for receipt in &receipts {
                    self.trace.add(receipt.id << 2 | receipt.verdict as u64);
                }
                self.call(TracedCall::Settle, receipts.len() as u64, |instance| instance.settle(&receipts))?
            }
            Task::Receive(bodies) => {
                let bodies = self.account_received(&bodies);
                self.call(TracedCall::Receive, bodies.len() as u64, |instance| instance.receive(&bodies))?
            }
            Task::Replay(bodies, end) => {
                let bodies = self.account_received(&bodies);
                self.call(TracedCall::Replay, end.into(), |instance| instance.replay(&bodies, end))?
            }
            Task::Invoke(ModelRequest::Invocation(invocation)) => return self.handle_invocation(*invocation, counter),
            Task::Invoke(ModelRequest::CheckWatches) => return self.check_watches(counter),
            // Notify the replica of the new connection directly instead of through `self.call`. The
            // call then takes no virtual time, and does not affect the hash that checks a run for
            // determinism.
            Task::Reconnected => return self.instance.as_mut().map_or(Ok(()), Instance::reconnected),
            // The simulated broker never loses its log, and reports no peers to a new replica.
            Task::DoubtLog | Task::CountServers => return Ok(()),
            Task::Connect => {
                self.links += 1;
                self.link = Some(self.links);
                self.emit(self.busy_until, ModelHostAction::Attach { link: self.links });
                return Ok(());
            }
            Task::Disconnect => {
                (self.link, self.serves_anyone) = (None, false);
                self.emit(self.busy_until, ModelHostAction::Detach);
                if self.driver.is_frozen() {
                    self.abandon_watches();
                    self.emit_actions(self.busy_until);
                    self.emit(self.busy_until, ModelHostAction::Frozen);
                }
                return Ok(());
            }
            Task::ReadLog => {
                if let Some(link) = self.link {
                    self.emit(self.busy_until, ModelHostAction::ReadLog { link });
                }
                return Ok(());
            }
            Task::CountUnsent => {
                let response = self.call(TracedCall::Invoke, 0, |instance| instance.invoke(&get("/v1/status")))?;
                let status: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
                self.apply_effects(response.effects, counter)?;
                self.driver.unsent(status["unsettled"].as_u64().unwrap_or(0) as usize, self.busy_until.into());
                return Ok(());
            }
            // These tasks do not apply: simulated hosts have no checkpoints or graceful shutdown,
            // and let the component's own timer flush batched writes.
            Task::Load | Task::Save | Task::SaveAll | Task::Leave | Task::Retire | Task::SendBurst => {
                return Ok(());
            }
        };
        self.apply_effects(effects, counter)
    }

    fn account_received<'a>(&mut self, bodies: &'a [Arc<ModelFrameBody>]) -> Vec<&'a [u8]> {
        bodies.iter().for_each(|body| self.trace.add(body.digest));
        self.spend_on(bodies.iter().map(|body| body.bytes.len()).sum());
        self.checked_watches = 0;
        self.queue_watch_check();
        bodies.iter().map(|body| body.bytes.as_slice()).collect()
    }

    fn handle_invocation(&mut self, invocation: ModelInvocation, counter: &FrameElementCounter) -> Result<(), Lost> {
        let ModelInvocation { id, request, wants_body, track } = invocation;
        let Some(mut request) = request else {
            let reply = ModelResponse { id, status: 0, body: Vec::new(), applied: self.busy_until, token: None };
            self.emit(self.busy_until, ModelHostAction::ModelResponse(Box::new(reply)));
            return Ok(());
        };
        self.trace.add(digest(request.path.as_bytes()) ^ digest(&request.body));
        accept_incomplete(&mut request);
        let mut response = self.call(TracedCall::Invoke, id, |instance| instance.invoke(&request))?;
        if awaits_lease(&response.headers, &mut request.headers) {
            let invocation = ModelInvocation { id, request: Some(request), wants_body, track };
            self.driver.park(ModelRequest::Invocation(Box::new(invocation)), self.busy_until.into());
            return self.apply_effects(response.effects, counter);
        }
        let is_token = |(name, _): &&(String, String)| name == "dayfly-context";
        let token = response
            .headers
            .iter()
            .find(is_token)
            .filter(|_| track && request.method != "GET" && response.status < 300);
        let reply = ModelResponse {
            id,
            status: response.status,
            token: token.map(|(_, token)| token.as_str().into()),
            body: if wants_body { std::mem::take(&mut response.body) } else { Vec::new() },
            applied: self.busy_until,
        };
        match response.after {
            Some(frame) => self.driver.respond_after(frame, reply, self.busy_until.into()),
            None => self.emit(self.busy_until, ModelHostAction::ModelResponse(Box::new(reply))),
        }
        self.apply_effects(response.effects, counter)
    }

    /// Queues a check of which writes in `watches` have reached the replica, unless there are none
    /// or a check is already queued.
    fn queue_watch_check(&mut self) {
        if !self.watches.is_empty() && !std::mem::replace(&mut self.is_check_queued, true) {
            self.driver.look(ModelRequest::CheckWatches);
        }
    }

    /// Reports the tracked writes that the replica has seen. A write counts as seen once a read
    /// with its session token in `dayfly-after` no longer returns 503.
    fn check_watches(&mut self, counter: &FrameElementCounter) -> Result<(), Lost> {
        self.is_check_queued = false;
        for (write, token) in self.watches.split_off(self.checked_watches) {
            let mut request = get("/v1/data/gset/-");
            request.headers.push(("dayfly-after".to_owned(), token.to_string()));
            accept_incomplete(&mut request);
            // This read is only a measurement, so it must not consume virtual time.
            let before = self.busy_until;
            let response = self.call(TracedCall::Invoke, write, |instance| instance.invoke(&request))?;
            self.busy_until = before;
            if response.status == 503 {
                self.watches.push((write, token));
            } else {
                self.emit(self.busy_until, ModelHostAction::Seen { write });
            }
            self.apply_effects(response.effects, counter)?;
        }
        self.checked_watches = self.watches.len();
        Ok(())
    }

    pub(super) fn end(&mut self, now: VirtualMicros, end: ModelExitReason) {
        self.abandon_watches();
        self.emit(now, ModelHostAction::Detach);
        self.emit(now, ModelHostAction::Ended(end));
        self.state = ModelNodeState::Dead;
        self.link = None;
        self.instance = None;
        // Resetting the driver drops pending requests. The platform reports them as lost.
        self.driver = Self::driver(&self.settings);
        self.inputs = TimedQueue::default();
    }

    fn abandon_watches(&mut self) {
        let now = self.busy_until;
        for (write, _) in std::mem::take(&mut self.watches) {
            self.emit(now, ModelHostAction::Gone { write });
        }
        (self.checked_watches, self.is_check_queued) = (0, false);
    }
}

/// Lets a bootstrapping replica serve the request. The model's clients do not wait for a bootstrap.
fn accept_incomplete(request: &mut Request) {
    let preference = ("prefer".to_owned(), "incomplete=accept".to_owned());
    if !request.headers.contains(&preference) {
        request.headers.push(preference);
    }
}
