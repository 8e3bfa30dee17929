//! Queues each authorized request until its turn comes, and runs it.

use std::collections::{BTreeSet, VecDeque};
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use dayfly_common::driving::{Queueing, admit, catching_up, hold};
use dayfly_common::http::confirm::BrokerWait;
use dayfly_common::http::wait::{is_not_yet, is_read};
use dayfly_common::http::{is_api_header, wake};
use dayfly_common::short::may_be_stale;
use dayfly_common::watches::{PollQueue, is_poll};
use dayfly_driver::{FrameId, Lease, Recency, awaits_lease};

use crate::cell::Shared;
use crate::context::{Context, Phase, RequestTicket, Waiter};
use crate::host::Host;
use crate::message::{PlainResponse, header};
use crate::open_requests::{OpenRequest, RequestKind};
use crate::paths::{is_host_route, is_monitoring};
use crate::replica::Request;
use crate::storage::SaveRequest;
use crate::watches::Watches;
use crate::{mode, routes};

/// The queues may contain the ids of finished requests, which are skipped.
pub struct RequestQueue {
    /// Whether the driver has released a request since connecting, and so is done with the backlog.
    pub has_caught_up: bool,
    /// Requests that have not been passed to the driver.
    arrived: VecDeque<u32>,
    /// Writes that wait for further ones or for memory, and watches that arrived between
    /// invocations, which must not wake the replica.
    postponed: BTreeSet<u32>,
    bootstrapping: Vec<u32>,
    polls: PollQueue<u32, Duration>,
    /// The requests that the driver has abandoned.
    dropped: Shared<Vec<u32>>,
}

impl RequestQueue {
    pub fn new(now: Duration) -> Self {
        let (arrived, postponed, bootstrapping, dropped) = Default::default();
        Self { has_caught_up: false, arrived, postponed, bootstrapping, polls: PollQueue::new(now), dropped }
    }

    /// Queues an authorized request. Its credentials are removed, so that clients can share reads.
    pub fn enqueue(&mut self, host: &mut Host, id: u32) {
        let Some(open) = host.open.get_mut(id) else { return };
        if open.request.path != wake::PATH {
            Arc::make_mut(&mut open.request).headers.retain(|(name, value)| is_api_header(name, value.as_bytes()));
        }
        self.arrived.push_back(id);
    }

    pub fn requeue(&mut self, ids: impl IntoIterator<Item = u32>) {
        self.arrived.extend(ids);
    }

    /// Makes the polls that have not run yet wake the replica again.
    pub fn requeue_polls(&mut self) {
        self.arrived.extend(self.polls.waiting.drain(..));
    }

    pub fn forget(&mut self, id: u32) {
        self.postponed.remove(&id);
        self.bootstrapping.retain(|other| *other != id);
    }

    pub fn has_arrivals(&self, host: &Host) -> bool {
        self.arrived.iter().any(|id| host.open.get(*id).is_some())
    }

    /// Returns whether a request waits for its turn, the bootstrap or a counter lease.
    pub fn has_unserved(&self) -> bool {
        !self.arrived.is_empty() || !self.bootstrapping.is_empty() || self.dropped.has_clones()
    }

    fn ticket(&self, id: u32) -> RequestTicket {
        RequestTicket::new(id, &self.dropped)
    }

    /// Returns whether a request is a read that has nothing to wait for, and overtakes no write.
    pub fn can_read_now(&self, host: &Host, Request { method, path, headers, .. }: &Request) -> bool {
        let Context { driver, state, settings, clock, .. } = &host.cx;
        let is_plain = is_read(method, path) && !is_poll(path) && !is_host_route(path);
        let awaits_bootstrap = state.bootstrap_deadline.is_some() && !driver.is_frozen();
        let is_next = !awaits_bootstrap && !self.has_unserved();
        let is_current = || match (driver.is_short(), driver.is_frozen()) {
            // Other replicas freeze unless their driver sees requests.
            (false, _) => matches!(settings.policy.lease, Lease::Standing { .. }) && host.is_serving(),
            (true, false) => self.has_caught_up && host.is_serving() && !driver.is_too_stale(clock.now()),
            (true, true) => host.can_run_tasks() && may_be_stale(method, path, headers) && driver.is_fresh(clock.now()),
        };
        let needs_poll =
            || Queueing::of(&settings.confirm_rules, (method, path), headers) == Queueing::Polled(Recency::Latest);
        let is_recent = || !driver.is_polling() || (driver.is_recent(clock.now()) && !needs_poll());
        let awaits_save = settings.confirms_stored() || host.storage.stores_every_write();
        is_plain && is_next && !awaits_save && !state.is_leaving && is_current() && is_recent()
    }

    /// Passes the requests that have arrived to the driver. Returns whether there were any.
    pub fn admit(&mut self, host: &mut Host) -> bool {
        if host.cx.state.phase != Phase::Running {
            return false;
        }
        let holds_writes = self.collects_writes(host);
        let Host { cx, storage, open } = host;
        if !cx.is_between_invocations() && !cx.state.is_leaving && !holds_writes && !open.holds_too_much() {
            self.arrived.extend(take(&mut self.postponed));
        }
        let mut has_admitted = false;
        while let Some(id) = self.arrived.pop_front() {
            let Some(request) = open.get(id) else { continue };
            if holds_writes && request.is_write() || cx.is_between_invocations() && request.is_watch() {
                self.postponed.insert(id);
                continue;
            }
            if cx.driver.is_draining() {
                cx.driver.hurry(cx.clock.now());
                self.arrived.push_front(id);
                break;
            }
            self.ask(cx, id, request);
            storage.shared().filter(|_| request.is_write()).into_iter().for_each(|store| store.turns.count_write());
            has_admitted = true;
        }
        has_admitted
    }

    /// Returns whether writes wait for further ones, so that they share a delta.
    fn collects_writes(&self, Host { cx, storage, open }: &mut Host) -> bool {
        let Some(store) = storage.shared() else { return false };
        let has_new_write =
            self.postponed.is_empty() && self.arrived.iter().filter_map(|id| open.get(*id)).any(OpenRequest::is_write);
        store.collects_writes(has_new_write, cx.clock.steady()) && cx.driver.is_awake() && !cx.driver.is_draining()
    }

    fn ask(&self, cx: &mut Context, id: u32, open: &OpenRequest) {
        if cx.is_between_invocations() {
            cx.grant();
            cx.state.is_finishing = true;
        }
        let (Request { method, path, headers, .. }, rules) = (&*open.request, &cx.settings.confirm_rules);
        let queueing = match is_read(method, path) && (open.is_watch() || is_poll(path)) {
            true => Queueing::of_watch(rules),
            false => Queueing::of(rules, (method, path), headers),
        };
        queueing.ask(&mut cx.driver, self.ticket(id), || cx.clock.now());
    }

    /// Runs a request whose turn has come, unless it must wait for the bootstrap, the store or a
    /// poll round.
    pub fn serve(&mut self, host: &mut Host, watches: &mut Watches, id: u32) {
        let Host { cx, storage, open: all } = host;
        self.has_caught_up = cx.driver.is_awake();
        let Some(open) = all.get(id) else { return };
        let path = &open.request.path;
        if cx.state.bootstrap_deadline.is_some() && cx.driver.is_awake() && !mode::skips_bootstrap(&cx.settings, path) {
            return self.bootstrapping.push(id);
        }
        if all.holds_too_much() && (open.is_write() || cx.settings.confirms_stored()) {
            self.postponed.insert(id);
            return;
        }
        if let Some(store) = storage.shared() {
            store.check_broker(cx);
            if !is_host_route(path) && !is_monitoring(path) && store.postpones(cx, id, open.arrived) {
                return;
            }
        }
        if is_poll(path) { self.polls.waiting.push_back(id) } else { self.execute(host, watches, id) }
    }

    /// Queues the requests whose wait is over again. They pass through the driver, which then sends
    /// their write batch.
    pub fn resume_waiting(&mut self, Host { cx, storage, open }: &mut Host) {
        let now = cx.clock.now();
        let is_over = |at: &mut Duration| cx.driver.is_complete() || cx.driver.is_unreachable(now) || *at <= now.steady;
        if !storage.delays_first_requests() && cx.state.bootstrap_deadline.take_if(is_over).is_some() {
            self.arrived.extend(self.bootstrapping.drain(..));
        }
        if cx.clock.take_due(&mut open.retry_at) {
            self.arrived.extend(take(&mut open.blocked_writes));
        }
    }

    /// Runs the next poll of `/v1/watch` that is due. Returns whether its round continues.
    pub fn run_poll(&mut self, host: &mut Host, watches: &mut Watches) -> bool {
        let Some(id) = self.polls.pop(host.cx.clock.steady()) else { return false };
        self.execute(host, watches, id);
        host.cx.clock.advance();
        if host.cx.commands.is_full() {
            self.polls.end_round(host.cx.clock.steady());
        }
        !host.cx.commands.is_full()
    }

    pub fn has_polls(&self) -> bool {
        self.polls.due().is_some()
    }

    pub fn due(&self, host: &Host) -> Option<Duration> {
        let bootstrap_deadline = host.cx.state.bootstrap_deadline.filter(|_| !host.storage.delays_first_requests());
        [bootstrap_deadline, host.open.retry_at, self.polls.due()].into_iter().flatten().min()
    }

    fn execute(&mut self, host: &mut Host, watches: &mut Watches, id: u32) {
        let Some(open) = host.open.get_mut(id).filter(|open| !open.is_applied()) else { return };
        if open.kind == RequestKind::Save {
            return host.storage.request_save(SaveRequest::Forced(id));
        }
        if open.is_for_host_route() {
            let request = Arc::clone(&open.request);
            return routes::serve(host, id, &request);
        }
        let (cx, Request { method, path, headers, .. }) = (&mut host.cx, Arc::make_mut(&mut open.request));
        open.confirmation =
            match admit(&cx.driver, &cx.settings.confirm_rules, (method, path), headers, || cx.clock.now()) {
                Ok(confirmation) => confirmation,
                Err(error) => return host.respond_as_replica(id, error),
            };
        if open.kind == RequestKind::Subscription {
            return watches.subscribe(host, id);
        }
        let resets = cx.state.resets;
        let (response, after) = cx.invoke(&open.request);
        open.next_delta = Some(cx.deltas.next());
        host.storage.shared().filter(|_| after.is_some()).into_iter().for_each(|store| store.note_write(cx));
        if cx.state.resets != resets && is_not_yet(response.status, &response.body) {
            // The request must wait for the new bootstrap.
            self.arrived.push_back(id);
        } else if awaits_lease(&response.headers, &mut Arc::make_mut(&mut open.request).headers) {
            cx.driver.park(self.ticket(id), cx.clock.now());
        } else if let Some(queueing) = catching_up(&cx.driver, response.status, &response.body) {
            // The stale state is not good enough for this request.
            queueing.ask(&mut cx.driver, self.ticket(id), || cx.clock.now());
        } else {
            finish(host, watches, id, response, after);
        }
    }

    /// Finishes the requests that the replica has abandoned.
    pub fn fail_abandoned(&mut self, host: &mut Host) {
        let mut abandoned = self.dropped.take();
        if !host.cx.driver.is_awake() {
            abandoned.append(&mut self.bootstrapping);
        }
        for id in abandoned {
            host.open.fail(&mut host.cx, id, "the replica was suspended, or could not get a counter lease in time");
        }
    }
}

/// Sends the replica's response, or makes it wait for a change or for the frame `after`.
fn finish(host: &mut Host, watches: &mut Watches, id: u32, response: PlainResponse, after: Option<FrameId>) {
    let (cx, Some(open)) = (&mut host.cx, host.open.get(id)) else { return };
    if awaits_lost_writes(cx, &open.request, &response) {
        host.respond(id, response.with([("dayfly-final", "true")]));
    } else if open.waits.stream {
        watches.open_stream(host, id, response);
    } else if open.waits.awaits_better(response.status, &response.headers, &response.body) {
        // Without a broker, the bootstrap cannot finish.
        let wait = if cx.driver.is_unreachable(cx.clock.now()) { Duration::ZERO } else { cx.settings.bootstrap_wait() };
        let until = open.arrived + open.waits.limit(wait);
        watches.hold_long_poll(host, id, response, until);
    } else if let Some(frame) = after.filter(|_| open.confirmation.broker != BrokerWait::Never) {
        let bytes = response.body.len();
        hold(&mut cx.driver, open.confirmation.broker, frame, Waiter::Response(id, response), cx.clock.now());
        host.open.mark_applied(cx, id, None, bytes);
    } else {
        host.respond_once_stored(id, response);
    }
}

/// Returns whether a request waits for writes that can never arrive, because the log has no other
/// writer.
fn awaits_lost_writes(cx: &mut Context, request: &Request, response: &PlainResponse) -> bool {
    response.status == 503
        && is_not_yet(response.status, &response.body)
        && cx.link.is_only_writer()
        && cx.driver.is_complete()
        && header(&request.headers, "dayfly-after").is_some()
        && cx.check_session(request).is_some()
}
