//! The replica with its store and its open requests. Sends each response once its confirmation
//! allows that.

use dayfly_common::driving::bucket_error;
use dayfly_common::http::HostError;
use dayfly_common::http::confirm::{self, BrokerWait};
use dayfly_driver::Disclosure;
use serde_json::json;

use crate::context::{Context, Waiter};
use crate::event::HeldOutput;
use crate::message::PlainResponse;
use crate::open_requests::{OpenRequest, OpenRequests, as_replica};
use crate::output::{Output, SharedEvent};
use crate::storage::{NOT_LOADED, STATE_DROPPED, Storage};

pub struct Host {
    pub cx: Context,
    pub storage: Storage,
    pub open: OpenRequests,
}

impl Host {
    pub fn new(mut cx: Context) -> Result<Self, String> {
        Ok(Self { storage: Storage::new(&mut cx)?, open: OpenRequests::new(&cx), cx })
    }

    pub fn can_run_tasks(&self) -> bool {
        self.storage.can_run_tasks(&self.cx)
    }

    pub fn is_serving(&self) -> bool {
        self.storage.is_serving(&self.cx)
    }

    pub fn respond(&mut self, id: u32, response: impl Into<PlainResponse>) {
        self.open.respond(&mut self.cx, id, response);
    }

    /// Responds with an error that names this replica.
    pub fn respond_as_replica(&mut self, id: u32, error: HostError) {
        self.respond(id, as_replica(&self.cx, error));
    }

    pub fn close_stream(&mut self, id: u32) {
        self.open.close_stream(&mut self.cx, id);
    }

    /// Finishes all requests, because the replica has stopped or is still trying to start.
    pub fn fail_open_requests(&mut self) {
        let reason = self.cx.stop_message();
        self.open.fail_all(&mut self.cx, &reason);
    }

    /// Sends a response of the replica, after saving the state if its confirmation requires that.
    pub fn respond_once_stored(&mut self, id: u32, response: PlainResponse) {
        let Some(open @ OpenRequest { request, confirmation, next_delta, .. }) = self.open.get(id) else { return };
        // The state of this response may have been stored while it waited for the broker.
        let is_stored = open.is_applied() && next_delta.is_some_and(|delta| self.cx.deltas.has_stored(delta));
        let disclosure = Disclosure::of(&request.method, &request.path, response.status);
        let tries_to_save = self.storage.stores_every_write()
            && confirmation.broker != BrokerWait::Never
            && disclosure == Some(Disclosure::Acknowledgement);
        let disclosure = disclosure.filter(|_| confirmation.is_stored);
        if is_stored || disclosure.is_none() && !tries_to_save {
            return self.respond(id, response);
        }
        self.open.mark_applied(&mut self.cx, id, disclosure, response.body.len());
        // An instance that runs on demand must not respond first, since it may then be dropped.
        if disclosure.is_some() && !self.cx.settings.is_on_demand() {
            self.open.set_timer(id, Some(self.cx.clock.steady() + self.cx.settings.policy.confirm));
        }
        self.send_after_save(HeldOutput::Response(id, disclosure, response));
    }

    /// Finishes a request whose write the broker did not confirm in time.
    pub fn respond_unconfirmed(&mut self, id: u32, mut response: PlainResponse) {
        let Context { driver, link, link_error, clock, .. } = &self.cx;
        let has_outage = driver.has_outage(clock.now());
        if self.open.get(id).is_some_and(|open| open.confirmation.broker.succeeds_unconfirmed(has_outage)) {
            confirm::drop_session_token(&mut response.headers);
            return self.respond_once_stored(id, response);
        }
        let error = match link_error {
            Some(reason) => HostError::applied(&format!("the broker cannot be reached ({reason})")),
            None => bucket_error(driver, clock.now())
                .unwrap_or_else(|| HostError::unconfirmed(driver.is_linked().then(|| link.blocked()))),
        };
        if !self.storage.stores_every_write() {
            return self.respond_as_replica(id, error);
        }
        // Only the store can keep the write until the broker is back.
        self.send_after_save(HeldOutput::Response(id, None, as_replica(&self.cx, error)));
    }

    /// Sends an event now or, with `confirm=stored`, after the next save.
    pub fn send_event(&mut self, id: u32, event: SharedEvent) {
        if self.cx.settings.confirms_stored() {
            self.send_after_save(HeldOutput::Event(id, event));
        } else {
            self.cx.commands.push(Output::Event(id, event));
        }
    }

    fn send_after_save(&mut self, output: HeldOutput) {
        if let Some(output) = self.storage.hold(&mut self.cx, output) {
            self.send(output, Some(NOT_LOADED));
        }
    }

    /// Sends output, or reports the `error` that kept its state from being saved.
    pub fn send(&mut self, output: HeldOutput, error: Option<&str>) {
        match (output, error) {
            (HeldOutput::Response(id, Some(disclosure), _), Some(reason)) => {
                self.respond_as_replica(id, HostError::not_stored(disclosure, reason));
            }
            (HeldOutput::Response(id, _, response), _) => self.respond(id, response),
            (HeldOutput::Event(id, event), None) if self.open.get(id).is_some() => {
                self.cx.commands.push(Output::Event(id, event))
            }
            (HeldOutput::Event(id, _), _) => self.close_stream(id),
            (HeldOutput::ForcedSave(id), None) => {
                self.respond(id, PlainResponse::json(200, &json!({ "saved": [self.cx.name] })));
            }
            (HeldOutput::ForcedSave(id), Some(reason)) => {
                self.respond(id, HostError::retryable("not_stored", format!("the save failed: {reason}")));
            }
            (HeldOutput::Call(_) | HeldOutput::Update(..), _) => unreachable!("other parts send these"),
        }
    }

    /// Fails the output that can no longer be saved, because the replica has discarded its state.
    pub fn note_reset(&mut self) {
        self.storage.check_reset(&mut self.cx);
        let mut unsaved = Vec::new();
        self.cx.driver.retain_responses(|waiter| {
            let Waiter::Response(id, _) = waiter else { return true };
            let needs_save = self.open.get(*id).is_some_and(|open| open.confirmation.is_stored);
            unsaved.extend(needs_save.then_some(*id));
            !needs_save
        });
        for id in unsaved {
            self.respond_as_replica(id, HostError::not_stored(Disclosure::Acknowledgement, STATE_DROPPED));
        }
    }

    /// Records a failed connection, and leaves it to the driver to connect again.
    pub fn note_unlinked(&mut self, reason: String) {
        self.cx.record_link_error(reason);
        self.storage.note_disconnected(&mut self.cx);
        self.cx.driver.unlinked(self.cx.clock.jitter(), self.cx.clock.now());
    }
}
