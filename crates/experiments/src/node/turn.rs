//! One turn of a simulated host: it passes inputs to the driver, then executes the driver's tasks.

use std::sync::Arc;

use dayfly_driver::{Task, awaits_lease};
use dayfly_engine::contract::Receipt;
use dayfly_engine::{CallError, Cause, Instance, Lost, VirtualWorld};

use super::effects::Call;
use super::model::{Asked, Model};
use super::{Counter, Life, Neighbours, Node, get};
use crate::agenda::Agenda;
use crate::message::{Answer, Body, Deed, End, Input, Invocation};
use crate::moment::Moment;
use crate::trace::digest;

impl Node {
    pub(super) fn absorb(&mut self, input: Input, now: Moment) {
        if self.life == Life::Dead {
            return;
        }
        let is_of_link = |link| self.link == Some(link) && self.driver.is_linked();
        match input {
            Input::Start => {
                self.life = Life::Begun;
                self.driver.wake(None, now.into());
            }
            Input::Attached { link, backlog } => {
                if self.link == Some(link) && !self.driver.is_linked() {
                    self.driver.linked(backlog, now.into());
                }
            }
            // Ignore deliveries from an earlier connection, because the broker has requeued them.
            Input::Deliver { link, source, tag, body } if is_of_link(link) => {
                self.driver.delivered(source, tag, body, now.into());
            }
            Input::Settled { link, receipt } if is_of_link(link) => {
                self.driver.settled([(receipt.id, receipt.verdict.into())], now.into());
            }
            Input::Log { link, bodies, end } if is_of_link(link) => self.driver.log(bodies, end),
            Input::Deliver { .. } | Input::Settled { .. } | Input::Log { .. } => {}
            Input::Cut => {
                (self.link, self.serves_anyone) = (None, false);
                // Real hosts draw a random backoff jitter. Use its mean here.
                self.driver.unlinked(0.5, now.into());
            }
            Input::Invoke(invocation) => self.driver.ask(Asked::Invocation(invocation)),
            Input::Watch { write, token } => {
                if self.is_awake() {
                    self.watches.push((write, token));
                    self.look_later();
                } else {
                    self.put(now, Deed::Gone { write });
                }
            }
            Input::Kill => self.end(now, End::Killed),
        }
    }

    pub(super) fn turn(&mut self, now: Moment, counter: &Counter) {
        self.busy_until = now;
        if let Err(lost) = self.try_turn(counter) {
            self.end(self.busy_until, End::Lost(format!("lost: {lost}")));
        }
    }

    fn try_turn(&mut self, counter: &Counter) -> Result<(), Lost> {
        if self.life != Life::Begun {
            return Ok(());
        }
        if self.instance.is_none() {
            self.be_born(counter)?;
        }
        if self.driver.is_frozen() && self.driver.due(self.busy_until.into()).is_some() {
            self.busy_until = self.busy_until + self.habits.thaw;
        }
        while let Some(task) = self.driver.next(self.busy_until.into()) {
            self.carry_out(task, counter)?;
        }
        self.act(self.busy_until);
        Ok(())
    }

    fn be_born(&mut self, counter: &Counter) -> Result<(), Lost> {
        self.clock.set_ms(self.busy_until.wall_ms());
        let mut instance = self.runtime.instantiate(VirtualWorld::new(self.clock.clone(), self.seed))?;
        let started = instance
            .start(&self.config)
            .map_err(|error| Lost { cause: Cause::NotStarted, detail: error.to_string() })?;
        self.instance = Some(instance);
        self.trace.number(digest(started.name.as_bytes()));
        self.note(Call::Start, 0);
        self.take(started.effects, counter)?;
        let Some(overlay) = self.overlay.clone() else { return Ok(()) };
        let Neighbours { names, interval_ms } = &*overlay;
        let refused = |error: CallError| match error {
            CallError::Refused(detail) => Lost { cause: Cause::NotStarted, detail },
            CallError::Lost(lost) => lost,
        };
        let effects = self.call(Call::SetNeighbours, names.len() as u64, |instance| {
            instance.set_neighbours(names, *interval_ms).map_err(refused)
        })?;
        self.take(effects, counter)
    }

    fn carry_out(&mut self, task: Task<Model>, counter: &Counter) -> Result<(), Lost> {
        let effects = match task {
            Task::Wake(until_ms) => self.call(Call::Wake, until_ms, |instance| instance.wake(until_ms))?,
            Task::Tick => self.call(Call::Tick, 0, Instance::tick)?,
            Task::Suspend => self.call(Call::Suspend, 0, Instance::suspend)?,
            Task::Settle(receipts) => {
                let receipts: Vec<Receipt> = receipts.into_iter().map(Receipt::from).collect();
                for receipt in &receipts {
                    self.trace.number(receipt.id << 2 | receipt.verdict as u64);
                }
                self.call(Call::Settle, receipts.len() as u64, |instance| instance.settle(&receipts))?
            }
            Task::Receive(bodies) => {
                let bodies = self.taken_in(&bodies);
                self.call(Call::Receive, bodies.len() as u64, |instance| instance.receive(&bodies))?
            }
            Task::Replay(bodies, end) => {
                let bodies = self.taken_in(&bodies);
                self.call(Call::Replay, end.into(), |instance| instance.replay(&bodies, end))?
            }
            Task::Invoke(Asked::Invocation(invocation)) => return self.answer(*invocation, counter),
            Task::Invoke(Asked::Look) => return self.look(counter),
            // This notification takes no virtual time and is not traced.
            Task::Reconnected => return self.instance.as_mut().map_or(Ok(()), Instance::reconnected),
            // The simulated broker never loses its log.
            Task::DoubtLog => return Ok(()),
            Task::Connect => {
                self.links += 1;
                self.link = Some(self.links);
                self.put(self.busy_until, Deed::Attach { link: self.links });
                return Ok(());
            }
            Task::Disconnect => {
                (self.link, self.serves_anyone) = (None, false);
                self.put(self.busy_until, Deed::Detach);
                if self.driver.is_frozen() {
                    self.leave_watches();
                    self.act(self.busy_until);
                    self.put(self.busy_until, Deed::Frozen);
                }
                return Ok(());
            }
            Task::ReadLog => {
                if let Some(link) = self.link {
                    self.put(self.busy_until, Deed::ReadLog { link });
                }
                return Ok(());
            }
            Task::CountUnsent => {
                let response = self.call(Call::Invoke, 0, |instance| instance.invoke(&get("/v1/status")))?;
                let status: serde_json::Value = serde_json::from_slice(&response.body).unwrap_or_default();
                self.take(response.effects, counter)?;
                self.driver.unsent(status["unsettled"].as_u64().unwrap_or(0) as usize, self.busy_until.into());
                return Ok(());
            }
            // Simulated hosts have no checkpoints or graceful shutdown, and leave the timing of
            // write batches to the component.
            Task::Load | Task::Save | Task::SaveAll | Task::Leave | Task::Retire | Task::SendBurst => {
                return Ok(());
            }
        };
        self.take(effects, counter)
    }

    fn taken_in<'a>(&mut self, bodies: &'a [Arc<Body>]) -> Vec<&'a [u8]> {
        bodies.iter().for_each(|body| self.trace.number(body.digest));
        self.spend_on(bodies.iter().map(|body| body.bytes.len()).sum());
        self.look_later();
        bodies.iter().map(|body| body.bytes.as_slice()).collect()
    }

    fn answer(&mut self, invocation: Invocation, counter: &Counter) -> Result<(), Lost> {
        let Invocation { id, request, wants_body, follow } = invocation;
        let Some(mut request) = request else {
            let answer = Answer { id, status: 0, body: Vec::new(), applied: self.busy_until, token: None };
            self.put(self.busy_until, Deed::Answer(Box::new(answer)));
            return Ok(());
        };
        self.trace.number(digest(request.path.as_bytes()) ^ digest(&request.body));
        let mut response = self.call(Call::Invoke, id, |instance| instance.invoke(&request))?;
        if awaits_lease(&response.headers, &mut request.headers) {
            let invocation = Invocation { id, request: Some(request), wants_body, follow };
            self.driver.park(Asked::Invocation(Box::new(invocation)), self.busy_until.into());
            return self.take(response.effects, counter);
        }
        let is_token = |(name, _): &&(String, String)| name == "dayfly-context";
        let token = response
            .headers
            .iter()
            .find(is_token)
            .filter(|_| follow && request.method != "GET" && response.status < 300);
        let answer = Answer {
            id,
            status: response.status,
            token: token.map(|(_, token)| token.as_str().into()),
            body: if wants_body { std::mem::take(&mut response.body) } else { Vec::new() },
            applied: self.busy_until,
        };
        match response.after {
            Some(frame) => self.driver.answer_after(frame, answer, self.busy_until.into()),
            None => self.put(self.busy_until, Deed::Answer(Box::new(answer))),
        }
        self.take(response.effects, counter)
    }

    /// Queues a check of the tracked writes, unless there are none or a check is already queued.
    /// The check runs in this turn or the next.
    fn look_later(&mut self) {
        if !self.watches.is_empty() && !std::mem::replace(&mut self.is_looking, true) {
            self.driver.look(Asked::Look);
        }
    }

    /// Reports the tracked writes that the replica has seen. A write counts as seen once a read
    /// with its session token in `dayfly-after` no longer returns 503.
    fn look(&mut self, counter: &Counter) -> Result<(), Lost> {
        self.is_looking = false;
        for (write, token) in std::mem::take(&mut self.watches) {
            let mut request = get("/v1/data/gset/-");
            request.headers.push(("dayfly-after".to_owned(), token.to_string()));
            // This read is only a measurement, so it must not consume virtual time.
            let before = self.busy_until;
            let response = self.call(Call::Invoke, write, |instance| instance.invoke(&request))?;
            self.busy_until = before;
            if response.status == 503 {
                self.watches.push((write, token));
            } else {
                self.put(self.busy_until, Deed::Seen { write });
            }
            self.take(response.effects, counter)?;
        }
        Ok(())
    }

    pub(super) fn end(&mut self, now: Moment, end: End) {
        self.leave_watches();
        self.put(now, Deed::Detach);
        self.put(now, Deed::Ended(end));
        self.life = Life::Dead;
        self.link = None;
        self.instance = None;
        // Resetting the driver drops pending requests. The platform reports them as lost.
        self.driver = Self::driver(&self.habits);
        self.inputs = Agenda::default();
    }

    fn leave_watches(&mut self) {
        let now = self.busy_until;
        for (write, _) in std::mem::take(&mut self.watches) {
            self.put(now, Deed::Gone { write });
        }
        self.is_looking = false;
    }
}
