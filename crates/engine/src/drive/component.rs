//! Bundles a component instance with the driver and broker connection that apply the effects of its
//! calls.

use dayfly_driver::{Disclosure, Driver};
use serde_json::Value;

use super::LoopExit;
use super::connection::ConnectionManager;
use super::native::{DriverClock, Native};
use super::responses::no_effects;
use crate::contract::{Effects, Request, Response};
use crate::instance::Instance;
use crate::options::{Confirm, ReplicaOptions};

pub(super) struct DrivenInstance {
    pub(super) instance: Instance,
    pub(super) driver: Driver<Native>,
    pub(super) connection: ConnectionManager,
    pub(super) options: ReplicaOptions,
    pub(super) clock: DriverClock,
    /// Number of times that the replica has discarded its state and restarted empty. It does so
    /// after being frozen for longer than the cluster waits for an absent replica.
    pub(super) epoch: u64,
}

impl DrivenInstance {
    /// Applies the effects of a component call.
    pub(super) fn take(&mut self, effects: Effects) {
        self.take_after(effects, |_| {});
    }

    /// Like [`Self::take`], but runs `prepare` before applying the effects. If they report that the
    /// replica discarded its state, `epoch` has already been incremented when `prepare` runs.
    pub(super) fn take_after(&mut self, effects: Effects, prepare: impl FnOnce(&mut Self)) {
        self.epoch += u64::from(effects.started_anew);
        prepare(self);
        self.driver.take(effects.into(), self.clock.now());
        self.run_actions();
    }

    pub(super) fn run_actions(&mut self) -> bool {
        self.connection.run_actions(&mut self.driver)
    }

    /// Runs a read request on behalf of the host and applies its effects.
    pub(super) fn query(&mut self, request: &Request) -> Result<Response, LoopExit> {
        let mut response = self.instance.invoke(request)?;
        let effects = std::mem::replace(&mut response.effects, no_effects());
        self.take(effects);
        Ok(response)
    }

    /// Returns the component's `/v1/status` response as JSON.
    pub(super) fn status(&mut self) -> Result<Value, LoopExit> {
        let request = Request {
            method: "GET".to_owned(),
            path: "/v1/status".to_owned(),
            query: String::new(),
            headers: Vec::new(),
            body: Vec::new(),
        };
        Ok(serde_json::from_slice(&self.query(&request)?.body).unwrap_or_default())
    }

    /// Returns the reason why a response must wait for the next save, or `None` if it can be sent
    /// now.
    pub(super) fn disclosure(&self, request: &Request, response: &Response) -> Option<Disclosure> {
        if self.options.confirm != Confirm::Stored {
            return None;
        }
        Disclosure::of(&request.method, &request.path, response.status)
    }
}

/// A value that is reset whenever the replica discards its state. Any component call can cause
/// that, so every access must pass the current [`DrivenInstance::epoch`].
#[derive(Default)]
pub(super) struct PerEpoch<T> {
    epoch: u64,
    value: T,
}

impl<T: Default> PerEpoch<T> {
    pub(super) fn get(&mut self, epoch: u64) -> &mut T {
        if self.epoch != epoch {
            *self = Self { epoch, value: T::default() };
        }
        &mut self.value
    }
}
