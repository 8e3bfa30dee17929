//! An instance together with what it takes to carry out the effects of its calls.

use dayfly_driver::{Disclosure, Driver};
use serde_json::Value;

use super::End;
use super::connection::Connection;
use super::native::{Clock, Native};
use super::responses::nothing;
use crate::contract::{Effects, Request, Response};
use crate::instance::Instance;
use crate::options::{Confirm, ReplicaOptions};

pub(super) struct Component {
    pub(super) instance: Instance,
    pub(super) driver: Driver<Native>,
    pub(super) connection: Connection,
    pub(super) options: ReplicaOptions,
    pub(super) clock: Clock,
    /// How often the replica has dropped its state, after a freeze beyond the retention.
    pub(super) epoch: u64,
}

impl Component {
    /// Carries out the effects of a call.
    pub(super) fn take(&mut self, effects: Effects) {
        self.take_after(effects, |_| {});
    }

    /// Like [`Self::take`], but first runs `prepare`, already in the epoch that the call ran in.
    pub(super) fn take_after(&mut self, effects: Effects, prepare: impl FnOnce(&mut Self)) {
        self.epoch += u64::from(effects.started_anew);
        prepare(self);
        self.driver.take(effects.into(), self.clock.now());
        self.act();
    }

    pub(super) fn act(&mut self) -> bool {
        self.connection.act(&mut self.driver)
    }

    /// Makes a read on the host's behalf.
    pub(super) fn query(&mut self, request: &Request) -> Result<Response, End> {
        let mut response = self.instance.invoke(request)?;
        let effects = std::mem::replace(&mut response.effects, nothing());
        self.take(effects);
        Ok(response)
    }

    /// What the component tells of itself.
    pub(super) fn status(&mut self) -> Result<Value, End> {
        let request = Request {
            method: "GET".to_owned(),
            path: "/v1/status".to_owned(),
            query: String::new(),
            headers: Vec::new(),
            body: Vec::new(),
        };
        Ok(serde_json::from_slice(&self.query(&request)?.body).unwrap_or_default())
    }

    /// Why a response must wait for the next save, if it must.
    pub(super) fn disclosure(&self, request: &Request, response: &Response) -> Option<Disclosure> {
        if self.options.confirm != Confirm::Stored {
            return None;
        }
        Disclosure::of(&request.method, &request.path, response.status)
    }
}

/// A value that is reset when the replica drops its state. Any call of the component can cause
/// that, so the value is only reachable by naming the present [`Component::epoch`].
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
