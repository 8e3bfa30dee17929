//! Calls the component on behalf of a simulated host, and turns the returned effects into host
//! outputs.

use std::sync::Arc;

use dayfly_driver::Action;
use dayfly_engine::contract::Effects;
use dayfly_engine::{Cause, Instance, Lost};

use super::model::modelled;
use super::{Counter, Node};
use crate::message::{Answer, Body, Deed, Frame, Output};
use crate::moment::Moment;
use crate::trace::digest;

/// Identifies the kind of component call in the run's trace.
#[derive(Clone, Copy)]
pub(super) enum Call {
    Start = 1,
    Wake,
    Tick,
    Suspend,
    Receive,
    Settle,
    Invoke,
    Replay,
    SetNeighbours,
}

impl Node {
    pub(super) fn call<T>(
        &mut self,
        call: Call,
        argument: u64,
        with: impl FnOnce(&mut Instance) -> Result<T, Lost>,
    ) -> Result<T, Lost> {
        self.clock.set_ms(self.busy_until.wall_ms());
        self.note(call, argument);
        let instance = self.instance.as_mut().expect("only running replicas take turns");
        let outcome = with(instance);
        self.busy_until = self.busy_until + self.habits.call;
        outcome
    }

    pub(super) fn note(&mut self, call: Call, argument: u64) {
        self.calls += 1;
        self.trace.number(self.busy_until.0);
        self.trace.number((call as u64) << 56 ^ argument);
    }

    /// Advances the host's time by the cost of processing `bytes` bytes of frames.
    pub(super) fn spend_on(&mut self, bytes: usize) {
        self.busy_until = self.busy_until + Moment(bytes as u64 * self.habits.kib_us / 1_024);
    }

    pub(super) fn take(&mut self, mut effects: Effects, counter: &Counter) -> Result<(), Lost> {
        let called = self.busy_until;
        self.spend_on(effects.frames.iter().map(|frame| frame.body.len()).sum());
        let mut frames = Vec::with_capacity(effects.frames.len());
        for frame in std::mem::take(&mut effects.frames) {
            let elements = match self.habits.counts_elements {
                true => counter.count(&frame.body).map_err(|detail| Lost { cause: Cause::NotStarted, detail })?,
                false => 0,
            };
            let body = Arc::new(Body { digest: digest(&frame.body), elements, bytes: frame.body });
            self.trace.number(body.digest);
            frames.push(Frame { id: frame.id, route: frame.route, body, ttl_ms: frame.ttl_ms });
        }
        self.driver.take(modelled(effects, frames), self.busy_until.into());
        self.act(called);
        Ok(())
    }

    /// Emits the driver's pending actions. Publishes are timestamped after the time spent
    /// processing their frames, and all other actions at `called`.
    pub(super) fn act(&mut self, called: Moment) {
        let mut actions: Vec<_> = std::iter::from_fn(|| self.driver.next_action()).collect();
        actions.sort_by_key(|action| matches!(action, Action::ServeAnyone(_) | Action::Publish(_)));
        for action in actions {
            match action {
                Action::Acknowledge(tags) => self.put(called, Deed::Acknowledge(tags)),
                Action::ServeAnyone(serve) => {
                    self.serves_anyone = serve;
                    self.put(called, Deed::Serve(serve));
                    if serve && !std::mem::replace(&mut self.has_been_complete, true) {
                        let periods = u32::try_from(self.driver.wakes()).unwrap_or(u32::MAX);
                        self.put(called, Deed::Complete { periods });
                    }
                }
                Action::Publish(frames) => {
                    let Some(link) = self.link else { continue };
                    frames.into_iter().for_each(|frame| self.put(self.busy_until, Deed::Publish { link, frame }));
                }
                Action::Answer(answer) => self.put(called, Deed::Answer(Box::new(answer))),
                Action::Unconfirmed(answer) => {
                    self.put(called, Deed::Answer(Box::new(Answer { status: 503, ..answer })));
                }
            }
        }
    }

    pub(super) fn put(&mut self, at: Moment, what: Deed) {
        self.outputs.push(Output { at, what });
    }
}
