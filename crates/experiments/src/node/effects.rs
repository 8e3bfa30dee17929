//! Calls the component on behalf of a simulated host, and turns the returned effects into host
//! outputs.

use std::sync::Arc;

use dayfly_driver::Action;
use dayfly_engine::contract::Effects;
use dayfly_engine::{Cause, Instance, Lost};

use super::model::to_driver_effects;
use super::{FrameElementCounter, ModelNode};
use crate::message::{ModelFrame, ModelFrameBody, ModelHostAction, ModelHostOutput, ModelResponse};
use crate::trace::digest;
use crate::virtual_time::VirtualMicros;

/// The kind of a component call, as mixed into the hash that checks a run for determinism.
#[derive(Clone, Copy)]
pub(super) enum TracedCall {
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

impl ModelNode {
    pub(super) fn call<T>(
        &mut self,
        call: TracedCall,
        argument: u64,
        with: impl FnOnce(&mut Instance) -> Result<T, Lost>,
    ) -> Result<T, Lost> {
        self.clock.set_ms(self.busy_until.wall_ms());
        self.trace_call(call, argument);
        let instance = self.instance.as_mut().expect("only running replicas take turns");
        let outcome = with(instance);
        self.busy_until = self.busy_until + self.settings.call;
        outcome
    }

    pub(super) fn trace_call(&mut self, call: TracedCall, argument: u64) {
        self.calls += 1;
        self.trace.add(self.busy_until.0);
        self.trace.add((call as u64) << 56 ^ argument);
    }

    /// Advances the host's time by the cost of processing `bytes` bytes of frames.
    pub(super) fn spend_on(&mut self, bytes: usize) {
        self.busy_until = self.busy_until + VirtualMicros(bytes as u64 * self.settings.kib_us / 1_024);
    }

    pub(super) fn apply_effects(&mut self, mut effects: Effects, counter: &FrameElementCounter) -> Result<(), Lost> {
        let called = self.busy_until;
        self.spend_on(effects.frames.iter().map(|frame| frame.body.len()).sum());
        let mut frames = Vec::with_capacity(effects.frames.len());
        for frame in std::mem::take(&mut effects.frames) {
            let elements = match self.settings.counts_elements {
                true => counter.count(&frame.body).map_err(|detail| Lost { cause: Cause::NotStarted, detail })?,
                false => 0,
            };
            let body = Arc::new(ModelFrameBody { digest: digest(&frame.body), elements, bytes: frame.body });
            self.trace.add(body.digest);
            frames.push(ModelFrame { id: frame.id, route: frame.route, body, ttl_ms: frame.ttl_ms });
        }
        self.driver.take(to_driver_effects(effects, frames), self.busy_until.into());
        self.emit_actions(called);
        Ok(())
    }

    /// Emits the driver's pending actions. A publish is timestamped after the simulated time needed
    /// to process its frames. All other actions are timestamped `called`.
    pub(super) fn emit_actions(&mut self, called: VirtualMicros) {
        let mut actions: Vec<_> = std::iter::from_fn(|| self.driver.next_action()).collect();
        actions.sort_by_key(|action| matches!(action, Action::ServeAnyone(_) | Action::Publish(_)));
        for action in actions {
            match action {
                Action::Acknowledge(tags) => self.emit(called, ModelHostAction::Acknowledge(tags)),
                Action::ServeAnyone(serve) => {
                    self.serves_anyone = serve;
                    self.emit(called, ModelHostAction::Serve(serve));
                    if serve && !std::mem::replace(&mut self.has_been_complete, true) {
                        let periods = u32::try_from(self.driver.wakes()).unwrap_or(u32::MAX);
                        self.emit(called, ModelHostAction::Complete { periods });
                    }
                }
                Action::Publish(frames) => {
                    let Some(link) = self.link else { continue };
                    frames
                        .into_iter()
                        .for_each(|frame| self.emit(self.busy_until, ModelHostAction::Publish { link, frame }));
                }
                Action::Answer(response) => self.emit(called, ModelHostAction::ModelResponse(Box::new(response))),
                Action::Unconfirmed(response) => {
                    self.emit(
                        called,
                        ModelHostAction::ModelResponse(Box::new(ModelResponse { status: 503, ..response })),
                    );
                }
            }
        }
    }

    pub(super) fn emit(&mut self, at: VirtualMicros, action: ModelHostAction) {
        self.outputs.push(ModelHostOutput { at, action });
    }
}
