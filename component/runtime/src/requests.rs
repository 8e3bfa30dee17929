//! Tracks each request from its arrival to its response.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use dayfly_common::http::confirm::{self, BrokerWait, ConfirmRejection, Confirmation};
use dayfly_common::http::origin::cors_headers;
use dayfly_common::http::wait::{WaitOptions, is_not_yet, is_read};
use dayfly_common::http::{durability, is_api_header};
use dayfly_common::short::{TOO_STALE, may_be_stale, reads_data};
use dayfly_common::watches::{PollQueue, ReadId, is_poll};
use dayfly_driver::{Disclosure, awaits_lease, forget_lease};

use crate::clock::{now, steady};
use crate::header_block::parse_headers;
use crate::lifecycle::RuntimePhase;
use crate::message::{PlainResponse, header, pairs};
use crate::replica::api::Request;
use crate::routes::{is_host_route, is_monitoring};
use crate::runtime::HostRuntime;
use crate::storage::HeldOutput;
use crate::wit::{self, Caller, Command};

/// The minimum interval between attempts of a write that needs data from another replica.
const WRITE_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Many such writes lengthen the interval to this much for each, to leave time for reads.
const WRITE_RETRY_SHARE: Duration = Duration::from_millis(1);

pub struct OpenRequest {
    pub request: Rc<Request>,
    pub waits: WaitOptions,
    pub confirmation: Confirmation,
    pub progress: RequestProgress,
    /// The origin that may read the response.
    pub origin: Option<String>,
    /// The time from which the durations in `waits` count.
    pub arrived: Duration,
    /// The shared read that this request is subscribed to.
    pub read: Option<ReadId>,
    timer: Option<Duration>,
}

pub enum RequestProgress {
    /// The request has changed nothing so far.
    Queued,
    /// A long poll, with the response to send if it times out.
    Polling(PlainResponse),
    Streaming {
        is_paused: bool,
    },
    /// The request has run, and its response waits for the broker or the checkpoint store.
    Applied,
}

/// A request in the driver's queues. The driver abandons a request by dropping its ticket.
pub struct RequestTicket {
    id: u32,
    dropped: Option<Rc<RefCell<Vec<u32>>>>,
}

impl RequestTicket {
    pub fn redeem(mut self) -> u32 {
        self.dropped = None;
        self.id
    }
}

impl Drop for RequestTicket {
    fn drop(&mut self) {
        if let Some(dropped) = &self.dropped {
            dropped.borrow_mut().push(self.id);
        }
    }
}

/// The unfinished requests. The queues may contain the ids of finished ones, which are skipped.
pub struct OpenRequests {
    pub open: BTreeMap<u32, OpenRequest>,
    /// The time until which requests wait for the bootstrap, or `None` once that wait is over.
    pub bootstrap_deadline: Option<Duration>,
    /// Whether the driver has released a request since connecting, and so is done with the backlog.
    pub has_caught_up: bool,
    /// Authorized requests that have not been passed to the driver.
    arrived: VecDeque<u32>,
    /// Watches that arrived between invocations. They must not wake the replica.
    postponed: BTreeSet<u32>,
    bootstrapping: Vec<u32>,
    polls: PollQueue<u32, Duration>,
    /// Writes that wait for data from another replica, and the time of their next attempt.
    pub blocked_writes: BTreeSet<u32>,
    retry_at: Option<Duration>,
    timers: BTreeSet<(Duration, u32)>,
    dropped: Rc<RefCell<Vec<u32>>>,
}

impl OpenRequests {
    pub fn new() -> Self {
        Self {
            open: BTreeMap::new(),
            bootstrap_deadline: None,
            has_caught_up: false,
            arrived: VecDeque::new(),
            postponed: BTreeSet::new(),
            bootstrapping: Vec::new(),
            polls: PollQueue::new(steady()),
            blocked_writes: BTreeSet::new(),
            retry_at: None,
            timers: BTreeSet::new(),
            dropped: Rc::default(),
        }
    }

    /// Queues an authorized request. Its credentials are removed, so that clients can share reads.
    pub fn enqueue(&mut self, id: u32) {
        let Some(open) = self.open.get_mut(&id) else { return };
        Rc::make_mut(&mut open.request).headers.retain(|(name, value)| is_api_header(name, value.as_bytes()));
        self.arrived.push_back(id);
    }

    fn ticket(&self, id: u32) -> RequestTicket {
        RequestTicket { id, dropped: Some(Rc::clone(&self.dropped)) }
    }

    /// Returns whether a request waits for its turn, the bootstrap or a counter lease.
    pub fn has_unserved(&self) -> bool {
        !self.arrived.is_empty() || !self.bootstrapping.is_empty() || Rc::strong_count(&self.dropped) > 1
    }

    pub fn retry_blocked_writes(&mut self) {
        if let count @ 1.. = u32::try_from(self.blocked_writes.len()).unwrap_or(u32::MAX) {
            self.retry_at.get_or_insert_with(|| steady() + WRITE_RETRY_INTERVAL.max(WRITE_RETRY_SHARE * count));
        }
    }

    pub fn set_timer(&mut self, id: u32, at: Option<Duration>) {
        let Some(open) = self.open.get_mut(&id) else { return };
        if let Some(previous) = std::mem::replace(&mut open.timer, at) {
            self.timers.remove(&(previous, id));
        }
        self.timers.extend(at.zip(Some(id)));
    }

    pub fn next_timer(&self) -> Option<Duration> {
        self.timers.first().map(|(at, _)| *at)
    }
}

impl OpenRequest {
    pub fn with_cors(&self, response: PlainResponse) -> PlainResponse {
        response.with(self.origin.as_deref().map(cors_headers).unwrap_or_default())
    }

    fn is_watch(&self) -> bool {
        let Request { path, headers, .. } = &*self.request;
        self.waits.is_stream(path)
            || self.waits.timeout.is_some() && (is_poll(path) || header(headers, "if-none-match").is_some())
    }
}

impl HostRuntime {
    pub fn request(&mut self, id: u32, caller: Caller, mut request: Request, headers: &str) -> Option<wit::Response> {
        let Some(headers) = parse_headers(headers) else {
            return Some(PlainResponse::error(400, "bad_request", "a header line has no colon").into_wit(id));
        };
        request.headers = headers;
        forget_lease(&mut request.headers);
        let waits = WaitOptions::of(&request.method, pairs(&request.headers));
        if caller == Caller::Trusted && !waits.stream && self.can_read_now(&request) {
            let (response, after) = self.invoke(&request);
            // Otherwise the read is repeated below, which is harmless.
            if !self.has_new_effects && after.is_none() && !is_not_yet(response.status, &response.body) {
                return Some(response.into_wit(id));
            }
        }
        let origin = match self.access.admit_origin(caller, &request) {
            Ok(origin) => origin,
            Err(response) => return Some(response.into_wit(id)),
        };
        let (request, progress) = (Rc::new(request), RequestProgress::Queued);
        let confirmation = self.settings.confirm_rules.default;
        let open =
            OpenRequest { request, waits, confirmation, progress, origin, arrived: steady(), read: None, timer: None };
        if let Some(response) = self.route(&open.request) {
            return Some(open.with_cors(response).into_wit(id));
        }
        self.requests.open.insert(id, open);
        if caller == Caller::Trusted {
            self.requests.enqueue(id)
        } else {
            self.authorize(id)
        }
        None
    }

    /// Returns whether a request is a read that has nothing to wait for, and overtakes no write.
    fn can_read_now(&self, request: &Request) -> bool {
        let Request { method, path, headers, .. } = request;
        let is_plain = is_read(method, path) && !is_poll(path) && !is_host_route(path);
        let is_next = self.requests.bootstrap_deadline.is_none() && !self.requests.has_unserved();
        let is_current = || match (self.driver.is_short(), self.driver.is_frozen()) {
            (false, _) => self.is_serving(),
            (true, false) => self.requests.has_caught_up && self.is_serving() && !self.driver.is_too_stale(now()),
            (true, true) => self.can_run_tasks() && may_be_stale(method, path, headers) && self.driver.is_fresh(now()),
        };
        is_plain && is_next && !self.settings.confirms_stored && !self.lifecycle.is_leaving && is_current()
    }

    /// Passes the requests that have arrived to the driver. Returns whether there were any.
    pub fn admit_requests(&mut self) -> bool {
        if self.lifecycle.phase != RuntimePhase::Running {
            return false;
        }
        if !self.is_between_invocations() && !self.lifecycle.is_leaving {
            self.requests.arrived.extend(std::mem::take(&mut self.requests.postponed));
        }
        let mut has_admitted = false;
        while let Some(id) = self.requests.arrived.pop_front() {
            let Some(open) = self.requests.open.get(&id) else { continue };
            if self.is_between_invocations() && open.is_watch() {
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
            if is_read(method, path) {
                self.driver.ask_read(ticket, !is_watch && !is_poll(path) && may_be_stale(method, path, headers), now());
            } else {
                self.driver.ask(ticket);
            }
            has_admitted = true;
        }
        has_admitted
    }

    /// Runs a request whose turn has come, unless it must wait for the bootstrap or a poll round.
    pub fn serve(&mut self, id: u32) {
        self.requests.has_caught_up = self.driver.is_awake();
        let Some(open) = self.requests.open.get(&id) else { return };
        if self.requests.bootstrap_deadline.is_some() && self.driver.is_awake() && !is_monitoring(&open.request.path) {
            self.requests.bootstrapping.push(id);
        } else if is_poll(&open.request.path) {
            self.requests.polls.waiting.push_back(id);
        } else {
            self.execute(id);
        }
    }

    pub fn serve_deferred_requests(&mut self) {
        // Requeued requests pass through the driver, which then sends their write batch.
        if self.requests.bootstrap_deadline.take_if(|at| self.driver.is_complete() || *at <= steady()).is_some() {
            self.requests.arrived.extend(self.requests.bootstrapping.drain(..));
        }
        if self.requests.retry_at.take_if(|at| *at <= steady()).is_some() {
            self.requests.arrived.extend(std::mem::take(&mut self.requests.blocked_writes));
        }
        if self.requests.polls.due().is_some() {
            while let Some(id) = self.requests.polls.pop(steady()) {
                self.execute(id);
            }
        }
    }

    pub fn deferred_requests_due(&self) -> Option<Duration> {
        let OpenRequests { bootstrap_deadline, retry_at, polls, .. } = &self.requests;
        [*bootstrap_deadline, *retry_at, polls.due()].into_iter().flatten().min()
    }

    fn execute(&mut self, id: u32) {
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        if matches!(open.progress, RequestProgress::Applied) {
            return;
        }
        if !is_read(&open.request.method, &open.request.path) {
            open.confirmation = match self.settings.confirm_rules.for_write(&open.request.headers) {
                Ok(confirmation) => confirmation,
                Err(ConfirmRejection { status, code, message }) => {
                    return self.respond(id, PlainResponse::error(status, code, &message));
                }
            };
            let needs_broker = open.confirmation.broker == BrokerWait::Fully;
            if needs_broker && !is_host_route(&open.request.path) && self.driver.has_too_many_waiting(now()) {
                return self.respond(id, PlainResponse::retryable("busy", confirm::TOO_MANY_WAITING));
            }
            self.driver.describe_broker(&mut Rc::make_mut(&mut open.request).headers, needs_broker);
        }
        let request = Rc::clone(&open.request);
        if self.driver.is_short() && self.driver.is_too_stale(now()) && reads_data(&request.method, &request.path) {
            return self.respond(id, PlainResponse::retryable("no_replica", TOO_STALE));
        }
        if is_host_route(&request.path) {
            return self.serve_host_route(id, &request);
        }
        let (response, after) = self.invoke(&request);
        drop(request);
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        if awaits_lease(&response.headers, &mut Rc::make_mut(&mut open.request).headers) {
            self.driver.park(self.requests.ticket(id), now());
        } else if self.driver.is_frozen() && is_not_yet(response.status, &response.body) {
            // The stale state is not good enough for this read, so wake the replica.
            self.driver.ask_read(self.requests.ticket(id), false, now());
        } else if open.waits.is_stream(&open.request.path) {
            self.open_stream(id, response);
        } else if let Some(timeout) = open.waits.timeout.filter(|_| is_not_yet(response.status, &response.body)) {
            let until = open.arrived + timeout;
            self.hold_long_poll(id, response, until);
        } else if let Some(frame) = after.filter(|_| open.confirmation.broker != BrokerWait::Never) {
            match open.confirmation.broker {
                BrokerWait::Briefly => self.driver.respond_soon(frame, (id, response), now()),
                BrokerWait::Never | BrokerWait::Fully => self.driver.respond_after(frame, (id, response), now()),
            }
            self.mark_applied(id);
        } else {
            self.respond_once_stored(id, response);
        }
    }

    /// Finishes the requests that have timed out, or that the replica has abandoned.
    pub fn expire_requests(&mut self) {
        let mut abandoned = self.requests.dropped.take();
        if !self.driver.is_awake() {
            abandoned.append(&mut self.requests.bootstrapping);
        }
        for id in abandoned {
            let reason = "the replica was suspended, or could not get a counter lease in time";
            self.respond(id, PlainResponse::no_replica(reason));
        }
        while let Some(&(_, id)) = self.requests.timers.first().filter(|(at, _)| *at <= steady()) {
            self.requests.timers.pop_first();
            self.handle_watch_timer(id);
        }
    }

    fn mark_applied(&mut self, id: u32) {
        self.stop_waiting(id);
        self.requests.open.entry(id).and_modify(|open| open.progress = RequestProgress::Applied);
    }

    /// Sends a response of the replica. With `confirm=stored`, the state is saved first.
    pub fn respond_once_stored(&mut self, id: u32, response: PlainResponse) {
        let open = self.requests.open.get(&id).filter(|open| open.confirmation.is_stored);
        match open.and_then(|open| Disclosure::of(&open.request.method, &open.request.path, response.status)) {
            Some(disclosure) => {
                self.mark_applied(id);
                self.emit_after_save(HeldOutput::Response(id, disclosure, response));
            }
            None => self.respond(id, response),
        }
    }

    /// Finishes a request whose write the broker did not confirm in time.
    pub fn respond_unconfirmed(&mut self, id: u32, mut response: PlainResponse) {
        if self.requests.open.get(&id).is_some_and(|open| open.confirmation.broker == BrokerWait::Briefly) {
            confirm::drop_session_token(&mut response.headers);
            return self.respond_once_stored(id, response);
        }
        let cause = durability::broker_cause(self.driver.is_linked().then(|| self.link.blocked()));
        self.respond(id, self.unconfirmed(&cause));
    }

    pub fn unconfirmed(&self, cause: &str) -> PlainResponse {
        PlainResponse::error(503, "unconfirmed", &durability::unconfirmed(cause)).with([("dayfly-replica", &self.name)])
    }

    pub fn respond(&mut self, id: u32, response: PlainResponse) {
        if let Some(open) = self.remove_request(id) {
            self.commands.push(Command::Respond(open.with_cors(response).into_wit(id)));
        }
    }

    pub fn cancel(&mut self, id: u32) {
        self.remove_request(id);
        self.requests.postponed.remove(&id);
        self.requests.bootstrapping.retain(|other| *other != id);
    }

    pub fn remove_request(&mut self, id: u32) -> Option<OpenRequest> {
        self.stop_waiting(id);
        self.requests.open.remove(&id)
    }

    /// Finishes all requests, because the replica has stopped or could not start.
    pub fn fail_open_requests(&mut self) {
        while let Some((&id, open)) = self.requests.open.first_key_value() {
            let response = if matches!(open.progress, RequestProgress::Applied) {
                let text = "the replica stopped while handling the request: a write may or may not have been applied";
                PlainResponse::error(503, "no_replica", text)
            } else {
                PlainResponse::no_replica(&self.stop_message())
            };
            self.respond(id, response);
        }
    }
}
