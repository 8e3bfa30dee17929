//! The unfinished requests and their queues.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;
use std::time::Duration;

use dayfly_common::http::confirm::Confirmation;
use dayfly_common::http::origin::cors_headers;
use dayfly_common::http::wait::{WaitOptions, is_read};
use dayfly_common::http::{is_api_header, wake};
use dayfly_common::watches::{PollQueue, ReadId, is_poll};

use crate::clock::steady;
use crate::message::{PlainResponse, header};
use crate::replica::api::Request;
use crate::state::budget::{Charge, RequestBudget};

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
    pub timer: Option<Duration>,
    /// The number of the first delta that was taken after the request ran.
    pub next_delta: Option<u64>,
    pub charge: Charge,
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
    pub budget: RequestBudget,
    /// The time until which requests wait for the bootstrap, or `None` once that wait is over.
    pub bootstrap_deadline: Option<Duration>,
    /// Whether the driver has released a request since connecting, and so is done with the backlog.
    pub has_caught_up: bool,
    /// Authorized requests that have not been passed to the driver.
    pub arrived: VecDeque<u32>,
    /// Writes that wait for further ones or for memory, and watches that arrived between
    /// invocations, which must not wake the replica.
    pub postponed: BTreeSet<u32>,
    pub bootstrapping: Vec<u32>,
    pub polls: PollQueue<u32, Duration>,
    /// Writes that wait for data from another replica, and the time of their next attempt.
    pub blocked_writes: BTreeSet<u32>,
    pub retry_at: Option<Duration>,
    pub timers: BTreeSet<(Duration, u32)>,
    pub dropped: Rc<RefCell<Vec<u32>>>,
}

impl OpenRequests {
    pub fn new(budget: RequestBudget) -> Self {
        Self {
            open: BTreeMap::new(),
            budget,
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
        if open.request.path != wake::PATH {
            Rc::make_mut(&mut open.request).headers.retain(|(name, value)| is_api_header(name, value.as_bytes()));
        }
        self.arrived.push_back(id);
    }

    pub fn ticket(&self, id: u32) -> RequestTicket {
        RequestTicket { id, dropped: Some(Rc::clone(&self.dropped)) }
    }

    /// Returns whether a request waits for its turn, the bootstrap or a counter lease.
    pub fn has_unserved(&self) -> bool {
        !self.arrived.is_empty() || !self.bootstrapping.is_empty() || Rc::strong_count(&self.dropped) > 1
    }

    pub fn has_new_write(&self) -> bool {
        self.arrived.iter().filter_map(|id| self.open.get(id)).any(OpenRequest::is_write)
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

    pub fn is_write(&self) -> bool {
        !is_read(&self.request.method, &self.request.path)
    }

    pub fn is_watch(&self) -> bool {
        let Request { path, headers, .. } = &*self.request;
        self.waits.stream
            || self.waits.timeout.is_some() && (is_poll(path) || header(headers, "if-none-match").is_some())
    }
}
