//! Tracks each request from its arrival to its response.

use std::rc::Rc;
use std::time::Duration;

use dayfly_common::driving::{Queueing, admit, bucket_error, catching_up, hold};
use dayfly_common::http::HostError;
use dayfly_common::http::confirm::{self, BrokerWait};
use dayfly_common::http::wait::{WaitOptions, is_not_yet, is_read};
use dayfly_common::settings::table;
use dayfly_common::short::may_be_stale;
use dayfly_common::watches::is_poll;
use dayfly_driver::{Disclosure, awaits_lease, forget_lease};

use crate::clock::{now, steady};
use crate::message::{PlainResponse, pairs};
use crate::replica::api::Request;
use crate::routes::{is_host_route, is_probe};
use crate::runtime::HostRuntime;
use crate::state::budget::Charge;
use crate::state::lifecycle::RuntimePhase;
use crate::state::requests::{OpenRequest, OpenRequests, RequestProgress};
use crate::state::saves::{HeldOutput, SaveQueue};
use crate::wit::{self, Caller};

impl HostRuntime {
    /// Handles a request. Returns its response, unless a command will carry it.
    pub fn request(&mut self, id: u32, caller: Caller, mut request: Request) -> Option<wit::Response> {
        forget_lease(&mut request.headers);
        let mut waits = WaitOptions::of((&request.method, &request.path), pairs(&request.headers));
        if caller == Caller::Trusted && !waits.stream && !waits.is_fresh && self.can_read_now(&request) {
            let (response, after) = self.invoke(&request);
            // Otherwise the read is repeated below, which is harmless.
            if !self.has_new_effects && after.is_none() && !is_not_yet(response.status, &response.body) {
                return Some(response.into_wit(id));
            }
        }
        if let Some(seconds) = self.settings.values.number_given(&table::MAX_WAIT_SECONDS) {
            waits.timeout = waits.timeout.map(|timeout| timeout.min(Duration::from_secs(seconds)));
        }
        let origin = match self.access.admit_origin(caller, &request, &self.settings) {
            Ok(origin) => origin,
            Err(response) => return Some(response.into_wit(id)),
        };
        let (request, progress) = (Rc::new(request), RequestProgress::Queued);
        let confirmation = self.settings.confirm_rules.default;
        let mut open = OpenRequest {
            request,
            waits,
            confirmation,
            progress,
            origin,
            arrived: steady(),
            read: None,
            timer: None,
            next_delta: None,
            charge: Charge::default(),
        };
        let closed = self.closed_error(caller).filter(|_| !is_probe(&open.request.path));
        if let Some(response) = closed.map(Into::into).or_else(|| self.route(&open.request)) {
            return Some(open.with_cors(response).into_wit(id));
        }
        open.charge = match self.requests.budget.admit(&open.request, open.is_watch()) {
            Ok(charge) => charge,
            Err(error) => return Some(open.with_cors(self.as_replica(error)).into_wit(id)),
        };
        self.requests.open.insert(id, open);
        if caller == Caller::Trusted {
            self.requests.enqueue(id)
        } else {
            self.authorize(id, false)
        }
        None
    }

    /// Returns whether a request is a read that has nothing to wait for, and overtakes no write.
    pub(crate) fn can_read_now(&self, request: &Request) -> bool {
        let Request { method, path, headers, .. } = request;
        let is_plain = is_read(method, path) && !is_poll(path) && !is_host_route(path);
        let awaits_bootstrap = self.requests.bootstrap_deadline.is_some() && !self.driver.is_frozen();
        let is_next = !awaits_bootstrap && !self.requests.has_unserved();
        let is_current = || match (self.driver.is_short(), self.driver.is_frozen()) {
            (false, _) => self.is_serving(),
            (true, false) => self.requests.has_caught_up && self.is_serving() && !self.driver.is_too_stale(now()),
            (true, true) => self.can_run_tasks() && may_be_stale(method, path, headers) && self.driver.is_fresh(now()),
        };
        let is_recent = || !self.driver.is_polling() || self.driver.is_recent(now());
        let awaits_save = self.settings.confirms_stored() || self.storage.stores_every_write();
        is_plain && is_next && !awaits_save && !self.lifecycle.is_leaving && is_current() && is_recent()
    }

    /// Passes the requests that have arrived to the driver. Returns whether there were any.
    pub(crate) fn admit_requests(&mut self) -> bool {
        if self.lifecycle.phase != RuntimePhase::Running {
            return false;
        }
        let must_wait =
            self.storage.collects_writes(|| self.requests.postponed.is_empty() && self.requests.has_new_write());
        let holds_writes = must_wait && self.driver.is_awake() && !self.driver.is_draining();
        let has_room = !self.requests.budget.holds_too_much();
        if !self.is_between_invocations() && !self.lifecycle.is_leaving && !holds_writes && has_room {
            self.requests.arrived.extend(std::mem::take(&mut self.requests.postponed));
        }
        let mut has_admitted = false;
        while let Some(id) = self.requests.arrived.pop_front() {
            let Some(open) = self.requests.open.get(&id) else { continue };
            let is_write = open.is_write();
            if holds_writes && is_write || self.is_between_invocations() && open.is_watch() {
                self.requests.postponed.insert(id);
                continue;
            }
            if self.driver.is_draining() {
                self.driver.hurry(now());
                self.requests.arrived.push_front(id);
                break;
            }
            let (is_watch, request) = (open.is_watch(), Rc::clone(&open.request));
            if self.is_between_invocations() {
                self.grant_implicitly();
            }
            let (Request { method, path, headers, .. }, ticket) = (&*request, self.requests.ticket(id));
            let rules = &self.settings.confirm_rules;
            let queueing = match is_read(method, path) && (is_watch || is_poll(path)) {
                true => Queueing::of_watch(rules),
                false => Queueing::of(rules, (method, path), headers),
            };
            queueing.ask(&mut self.driver, ticket, now);
            if is_write {
                self.storage.note_admitted_write();
            }
            has_admitted = true;
        }
        has_admitted
    }

    /// Runs a request whose turn has come, unless it must wait for the bootstrap, the store or a
    /// poll round.
    pub(crate) fn serve(&mut self, id: u32) {
        self.requests.has_caught_up = self.driver.is_awake();
        let Some(open) = self.requests.open.get(&id) else { return };
        let (skips_bootstrap, is_poll) = (self.skips_bootstrap(&open.request.path), is_poll(&open.request.path));
        if self.requests.bootstrap_deadline.is_some() && self.driver.is_awake() && !skips_bootstrap {
            return self.requests.bootstrapping.push(id);
        }
        if self.requests.budget.holds_too_much() && (open.is_write() || self.settings.confirms_stored()) {
            self.requests.postponed.insert(id);
            return;
        }
        if self.awaits_store(id) {
            return;
        }
        if is_poll { self.requests.polls.waiting.push_back(id) } else { self.execute(id) }
    }

    pub(crate) fn serve_deferred_requests(&mut self) {
        // Requeued requests pass through the driver, which then sends their write batch.
        let is_over =
            |at: &mut Duration| self.driver.is_complete() || self.driver.is_unreachable(now()) || *at <= steady();
        if !self.storage.delays_first_requests() && self.requests.bootstrap_deadline.take_if(is_over).is_some() {
            self.requests.arrived.extend(self.requests.bootstrapping.drain(..));
        }
        if self.requests.retry_at.take_if(|at| *at <= steady()).is_some() {
            self.requests.arrived.extend(std::mem::take(&mut self.requests.blocked_writes));
        }
        if self.requests.polls.due().is_some() {
            while let Some(id) = self.requests.polls.pop(steady()) {
                self.execute(id);
                if self.commands.is_full() {
                    return self.requests.polls.end_round(steady());
                }
            }
        }
    }

    pub(crate) fn deferred_requests_due(&self) -> Option<Duration> {
        let OpenRequests { bootstrap_deadline, retry_at, polls, .. } = &self.requests;
        [bootstrap_deadline.filter(|_| !self.storage.delays_first_requests()), *retry_at, polls.due()]
            .into_iter()
            .flatten()
            .min()
    }

    fn execute(&mut self, id: u32) {
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        if matches!(open.progress, RequestProgress::Applied) {
            return;
        }
        if is_host_route(&open.request.path) {
            let request = Rc::clone(&open.request);
            return self.serve_host_route(id, &request);
        }
        let Request { method, path, headers, .. } = Rc::make_mut(&mut open.request);
        open.confirmation = match admit(&self.driver, &self.settings.confirm_rules, (method, path), headers, now) {
            Ok(confirmation) => confirmation,
            Err(error) => return self.respond_as_replica(id, error),
        };
        let request = Rc::clone(&open.request);
        let (response, after) = self.invoke(&request);
        let is_lost = self.awaits_lost_writes(&request, &response);
        drop(request);
        if after.is_some() {
            self.storage.note_applied_write();
        }
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        open.next_delta = self.storage.saves().map(SaveQueue::next_delta);
        if awaits_lease(&response.headers, &mut Rc::make_mut(&mut open.request).headers) {
            self.driver.park(self.requests.ticket(id), now());
        } else if let Some(queueing) = catching_up(&self.driver, response.status, &response.body) {
            // The stale state is not good enough for this request.
            queueing.ask(&mut self.driver, self.requests.ticket(id), now);
        } else if is_lost {
            self.respond(id, response.with([("dayfly-final", "true")]));
        } else if open.waits.stream {
            self.open_stream(id, response);
        } else if open.waits.awaits_better(response.status, &response.headers, &response.body) {
            // Without a broker, the bootstrap cannot finish.
            let wait_ms =
                if self.driver.is_unreachable(now()) { 0 } else { self.settings.values.number(&table::FILL_MS) };
            let until = open.arrived + open.waits.limit(Duration::from_millis(wait_ms));
            self.hold_long_poll(id, response, until);
        } else if let Some(frame) = after.filter(|_| open.confirmation.broker != BrokerWait::Never) {
            let bytes = response.body.len();
            hold(&mut self.driver, open.confirmation.broker, frame, (id, response), now());
            self.mark_applied(id, bytes);
        } else {
            self.respond_once_stored(id, response);
        }
    }

    /// Finishes the requests that have timed out, or that the replica has abandoned.
    pub(crate) fn expire_requests(&mut self) {
        let mut abandoned = self.requests.dropped.take();
        if !self.driver.is_awake() {
            abandoned.append(&mut self.requests.bootstrapping);
        }
        for id in abandoned {
            let reason = "the replica was suspended, or could not get a counter lease in time";
            self.respond(id, HostError::no_replica(reason));
        }
        while let Some(&(_, id)) = self.requests.timers.first().filter(|(at, _)| *at <= steady()) {
            self.requests.timers.pop_first();
            self.handle_watch_timer(id);
        }
    }

    fn mark_applied(&mut self, id: u32, response_bytes: usize) {
        self.stop_waiting(id);
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        open.progress = RequestProgress::Applied;
        self.requests.budget.hold_response(&mut open.charge, response_bytes);
    }

    /// Sends a response of the replica, after saving the state if its confirmation requires that.
    pub(crate) fn respond_once_stored(&mut self, id: u32, response: PlainResponse) {
        let Some(OpenRequest { request, confirmation, progress, next_delta, .. }) = self.requests.open.get(&id) else {
            return;
        };
        // The state of this response may have been stored while it waited for the broker.
        let is_stored = matches!(progress, RequestProgress::Applied)
            && self.storage.saves().zip(*next_delta).is_some_and(|(saves, delta)| saves.has_stored(delta));
        let disclosure = Disclosure::of(&request.method, &request.path, response.status);
        let tries_to_save = self.storage.stores_every_write()
            && confirmation.broker != BrokerWait::Never
            && disclosure == Some(Disclosure::Acknowledgement);
        let disclosure = disclosure.filter(|_| confirmation.is_stored);
        if is_stored || disclosure.is_none() && !tries_to_save {
            return self.respond(id, response);
        }
        self.mark_applied(id, response.body.len());
        self.emit_after_save(HeldOutput::Response(id, disclosure, response));
    }

    /// Finishes a request whose write the broker did not confirm in time.
    pub(crate) fn respond_unconfirmed(&mut self, id: u32, mut response: PlainResponse) {
        let has_outage = self.driver.has_outage(now());
        if self.requests.open.get(&id).is_some_and(|open| open.confirmation.broker.succeeds_unconfirmed(has_outage)) {
            confirm::drop_session_token(&mut response.headers);
            return self.respond_once_stored(id, response);
        }
        let error = match &self.link_error {
            Some(reason) => HostError::applied(&format!("the broker cannot be reached ({reason})")),
            None => bucket_error(&self.driver, now())
                .unwrap_or_else(|| HostError::unconfirmed(self.driver.is_linked().then(|| self.link.blocked()))),
        };
        if !self.storage.stores_every_write() {
            return self.respond_as_replica(id, error);
        }
        // Only the store can keep the write until the broker is back.
        self.emit_after_save(HeldOutput::Response(id, None, self.as_replica(error)));
    }

    /// Responds with an error that names this replica.
    pub(crate) fn respond_as_replica(&mut self, id: u32, error: HostError) {
        self.respond(id, self.as_replica(error));
    }

    fn as_replica(&self, error: HostError) -> PlainResponse {
        PlainResponse::from(error).with([("dayfly-replica", &self.name)])
    }

    pub(crate) fn respond(&mut self, id: u32, response: impl Into<PlainResponse>) {
        if let Some(open) = self.remove_request(id) {
            let response = self.explain_stalled_bootstrap(response.into());
            self.commands.push_response(id, open.with_cors(response));
        }
    }

    /// The replica cannot see why its bootstrap makes no progress. If the broker is the cause, its
    /// error replaces the replica's message.
    fn explain_stalled_bootstrap(&self, response: PlainResponse) -> PlainResponse {
        let Some(reason) = self.link_error.as_ref().filter(|_| !self.driver.is_complete()) else { return response };
        if !is_not_yet(response.status, &response.body) {
            return response;
        }
        let message = format!("the broker cannot be reached ({reason}), so the replica cannot bootstrap: try again");
        PlainResponse { body: Rc::new(HostError::retryable("not_yet", message).body().into()), ..response }
    }

    /// Abandons a request or stream.
    pub fn cancel(&mut self, id: u32) {
        self.remove_request(id);
        self.requests.postponed.remove(&id);
        self.requests.bootstrapping.retain(|other| *other != id);
    }

    pub(crate) fn remove_request(&mut self, id: u32) -> Option<OpenRequest> {
        self.stop_waiting(id);
        let removed = self.requests.open.remove(&id);
        removed.iter().for_each(|open| self.requests.budget.release(open.charge));
        if removed.is_some() && self.requests.open.is_empty() {
            self.storage.note_last_response();
        }
        self.note_finished_request();
        removed
    }

    /// Finishes all requests, because the replica has stopped or could not start.
    pub(crate) fn fail_open_requests(&mut self) {
        while let Some((&id, open)) = self.requests.open.first_key_value() {
            let is_applied = matches!(open.progress, RequestProgress::Applied);
            self.respond(
                id,
                if is_applied { HostError::in_doubt() } else { HostError::no_replica(&self.stop_message()) },
            );
        }
    }
}
