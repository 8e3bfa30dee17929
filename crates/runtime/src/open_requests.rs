//! The unfinished requests, with their timers and their share of memory.

mod budget;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_common::http::confirm::Confirmation;
use dayfly_common::http::origin::cors_headers;
use dayfly_common::http::wait::{WaitOptions, is_not_yet, is_read};
use dayfly_common::watches::{ReadId, is_poll};
use dayfly_driver::Disclosure;

use self::budget::{Charge, RequestBudget};
use crate::context::Context;
use crate::event::Event;
use crate::message::{PlainResponse, header};
use crate::output::Output;
use crate::paths::is_host_route;
use crate::replica::Request;
use crate::wit::Command;

/// The minimum interval between attempts of a write that needs data from another replica.
const WRITE_RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// Many such writes lengthen the interval to this much for each, to leave time for reads.
const WRITE_RETRY_SHARE: Duration = Duration::from_millis(1);

/// How a request is served.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// As the HTTP API specifies, with the host's routes, long polls and streams.
    Http,
    /// With the replica's first response, once its confirmation allows that.
    Direct,
    /// With each new response of a read, until the replica freezes or discards its state.
    Subscription,
    /// With a save of the replica's state, even while it is bootstrapping.
    Save,
}

pub struct OpenRequest {
    pub kind: RequestKind,
    pub request: Arc<Request>,
    pub waits: WaitOptions,
    pub confirmation: Confirmation,
    pub progress: RequestProgress,
    /// The origin that may read the response.
    origin: Option<String>,
    /// The time from which the durations in `waits` count.
    pub arrived: Duration,
    /// The shared read that this request is subscribed to.
    pub read: Option<ReadId>,
    timer: Option<Duration>,
    /// The number of the first delta that was taken after the request ran.
    pub next_delta: Option<u64>,
    charge: Charge,
}

pub enum RequestProgress {
    /// The request has changed nothing so far.
    Queued,
    /// A long poll, with the response to send if it times out.
    Polling(PlainResponse),
    Streaming {
        is_paused: bool,
    },
    /// A stream of status lines that keeps the instance alive.
    Waking {
        until: Duration,
    },
    Subscribed,
    /// The request has run, and its response waits for the broker or the checkpoint store. With a
    /// disclosure, it fails unless the store has its state in time.
    Applied(Option<Disclosure>),
}

impl OpenRequest {
    pub fn new(cx: &Context, request: Request, waits: WaitOptions, origin: Option<String>) -> Self {
        Self {
            kind: RequestKind::Http,
            request: Arc::new(request),
            waits,
            confirmation: cx.settings.confirm_rules.default,
            progress: RequestProgress::Queued,
            origin,
            arrived: cx.clock.steady(),
            read: None,
            timer: None,
            next_delta: None,
            charge: Charge::default(),
        }
    }

    pub fn with_cors(&self, response: PlainResponse) -> PlainResponse {
        response.with(self.origin.as_deref().map(cors_headers).unwrap_or_default())
    }

    pub fn is_applied(&self) -> bool {
        matches!(self.progress, RequestProgress::Applied(_))
    }

    pub fn is_for_host_route(&self) -> bool {
        self.kind == RequestKind::Http && is_host_route(&self.request.path)
    }

    pub fn is_write(&self) -> bool {
        !is_read(&self.request.method, &self.request.path)
    }

    pub fn is_watch(&self) -> bool {
        let Request { path, headers, .. } = &*self.request;
        self.waits.stream
            || self.kind == RequestKind::Subscription
            || self.waits.timeout.is_some() && (is_poll(path) || header(headers, "if-none-match").is_some())
    }
}

/// Other parts may keep the ids of finished requests, which every method ignores.
pub struct OpenRequests {
    by_id: BTreeMap<u32, OpenRequest>,
    budget: RequestBudget,
    timers: BTreeSet<(Duration, u32)>,
    /// Writes that wait for data from another replica, and the time of their next attempt.
    pub blocked_writes: BTreeSet<u32>,
    pub retry_at: Option<Duration>,
}

impl OpenRequests {
    pub fn new(cx: &Context) -> Self {
        let limits = &cx.settings.config;
        let budget = RequestBudget::new(limits.store_bytes as usize, limits.frame_bytes as usize);
        Self {
            by_id: BTreeMap::new(),
            // A native host bounds the bodies of all its replicas together.
            budget: if cx.settings.native.is_some() { budget.without_body_limit() } else { budget },
            timers: BTreeSet::new(),
            blocked_writes: BTreeSet::new(),
            retry_at: None,
        }
    }

    /// Adds a request, or returns the response if there is no room for it.
    pub fn insert(&mut self, cx: &Context, id: u32, mut open: OpenRequest) -> Result<(), PlainResponse> {
        let charge = self.budget.admit(&open.request, open.is_watch());
        open.charge = charge.map_err(|error| open.with_cors(as_replica(cx, error)))?;
        self.by_id.insert(id, open);
        Ok(())
    }

    pub fn get(&self, id: u32) -> Option<&OpenRequest> {
        self.by_id.get(&id)
    }

    pub fn get_mut(&mut self, id: u32) -> Option<&mut OpenRequest> {
        self.by_id.get_mut(&id)
    }

    pub fn ids(&self) -> Vec<u32> {
        self.by_id.keys().copied().collect()
    }

    pub fn is_empty(&self) -> bool {
        self.by_id.is_empty()
    }

    /// Returns whether the responses that wait are so large that no further one may be made.
    pub fn holds_too_much(&self) -> bool {
        self.budget.holds_too_much()
    }

    pub fn retry_blocked_writes(&mut self, cx: &Context) {
        if let count @ 1.. = u32::try_from(self.blocked_writes.len()).unwrap_or(u32::MAX) {
            let interval = WRITE_RETRY_INTERVAL.max(WRITE_RETRY_SHARE * count);
            self.retry_at.get_or_insert_with(|| cx.clock.steady() + interval);
        }
    }

    pub fn set_timer(&mut self, id: u32, at: Option<Duration>) {
        let Some(open) = self.by_id.get_mut(&id) else { return };
        if let Some(previous) = std::mem::replace(&mut open.timer, at) {
            self.timers.remove(&(previous, id));
        }
        self.timers.extend(at.zip(Some(id)));
    }

    pub fn next_timer(&self) -> Option<Duration> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Clears the next timer that is due, and returns the id of its request.
    pub fn pop_due_timer(&mut self, now: Duration) -> Option<u32> {
        self.next_timer().filter(|at| *at <= now)?;
        self.timers.pop_first().map(|(_, id)| id)
    }

    pub fn mark_applied(&mut self, cx: &mut Context, id: u32, disclosure: Option<Disclosure>, response_bytes: usize) {
        self.stop_waiting(cx, id);
        let Some(open) = self.by_id.get_mut(&id) else { return };
        open.progress = RequestProgress::Applied(disclosure);
        self.budget.hold_response(&mut open.charge, response_bytes);
    }

    /// Releases a request's timer and subscription.
    fn stop_waiting(&mut self, cx: &mut Context, id: u32) {
        self.set_timer(id, None);
        self.blocked_writes.remove(&id);
        if let Some(read) = self.by_id.get_mut(&id).and_then(|open| open.read.take()) {
            cx.events.push_back(Event::Unsubscribed(id, read));
        }
    }

    pub fn remove(&mut self, cx: &mut Context, id: u32) -> Option<OpenRequest> {
        self.stop_waiting(cx, id);
        let removed = self.by_id.remove(&id);
        removed.iter().for_each(|open| self.budget.release(open.charge));
        cx.events.push_back(Event::Finished { was_last: removed.is_some() && self.is_empty() });
        removed
    }

    pub fn respond(&mut self, cx: &mut Context, id: u32, response: impl Into<PlainResponse>) {
        if let Some(open) = self.remove(cx, id) {
            let response = explain_stalled_bootstrap(cx, response.into());
            cx.commands.push(Output::Response(id, open.with_cors(response)));
        }
    }

    pub fn close_stream(&mut self, cx: &mut Context, id: u32) {
        if self.remove(cx, id).is_some() {
            cx.commands.push(Command::CloseStream(id));
        }
    }

    /// Finishes a request that the replica will not serve.
    pub fn fail(&mut self, cx: &mut Context, id: u32, reason: &str) {
        if let Some(open) = self.remove(cx, id) {
            let error = if open.is_applied() { HostError::in_doubt() } else { HostError::no_replica(reason) };
            cx.commands.push(Output::Dropped(id, open.with_cors(error.into()), open.is_applied()));
        }
    }

    /// Finishes all requests, because the replica has stopped or could not start.
    pub fn fail_all(&mut self, cx: &mut Context, reason: &str) {
        self.ids().into_iter().for_each(|id| self.fail(cx, id, reason));
    }
}

/// Returns an error that names this replica.
pub fn as_replica(cx: &Context, error: HostError) -> PlainResponse {
    PlainResponse::from(error).with([("dayfly-replica", &cx.name)])
}

/// The replica cannot see why its bootstrap makes no progress. If the broker is the cause, its
/// error replaces the replica's message.
fn explain_stalled_bootstrap(cx: &Context, response: PlainResponse) -> PlainResponse {
    let Some(reason) = cx.link_error.as_ref().filter(|_| !cx.driver.is_complete()) else { return response };
    if !is_not_yet(response.status, &response.body) {
        return response;
    }
    let message = format!("the broker cannot be reached ({reason}), so the replica cannot bootstrap: try again");
    PlainResponse { body: Arc::new(HostError::retryable("not_yet", message).body().into()), ..response }
}
