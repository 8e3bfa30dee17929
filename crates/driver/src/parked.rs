//! Holds ("parks") requests that wait for a counter lease (`wit/leases.wit`), which is a replica's
//! exclusive claim on the amount left in a bounded counter. A parked request has not changed any
//! state yet, so it can be dropped at any time.

use std::collections::VecDeque;
use std::time::Duration;

/// In a response, this header means that the request must wait for a lease on a bounded counter and
/// then be retried. In the retried request, it identifies that lease.
const HEADER: &str = "dayfly-lease";
/// Maximum time that a request waits for a lease on a bounded counter: twice the component's own
/// timeout for acquiring one.
const PARKED_MAX: Duration = Duration::from_secs(10);
/// Retry interval for parked requests. The component considers a lease abandoned after one second
/// without a retry.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Returns whether a response with these headers must be withheld, because the request has to wait
/// for a lease (an exclusive claim) on a bounded counter.
///
/// If so, the lease header is copied into `request`, which the host then passes to
/// [`crate::Driver::park`].
pub fn awaits_lease(response: &[(String, String)], request: &mut Vec<(String, String)>) -> bool {
    let Some(lease) = response.iter().find(|(name, _)| name == HEADER) else { return false };
    forget_lease(request);
    request.push(lease.clone());
    true
}

/// Removes the lease header from a request. Clients must not set it, since it could refer to
/// another client's lease.
pub fn forget_lease(request: &mut Vec<(String, String)>) {
    request.retain(|(name, _)| !name.eq_ignore_ascii_case(HEADER));
}

/// Parked requests in arrival order, each with its deadline.
pub(crate) struct ParkedRequests<R> {
    requests: VecDeque<(Duration, R)>,
    /// Number of requests at the front of the queue that the current retry pass has yet to visit.
    round: usize,
    /// Time at which the next retry pass over all waiting requests starts.
    due: Duration,
    /// Deadline of the request currently being retried, kept in case it is parked again.
    retry_deadline: Option<Duration>,
}

impl<R> Default for ParkedRequests<R> {
    fn default() -> Self {
        Self { requests: VecDeque::new(), round: 0, due: Duration::ZERO, retry_deadline: None }
    }
}

impl<R> ParkedRequests<R> {
    pub(crate) fn add(&mut self, request: R, now: Duration) {
        if self.requests.is_empty() {
            self.due = now + RETRY_INTERVAL;
        }
        let until = self.retry_deadline.take().unwrap_or(now + PARKED_MAX);
        if now < until {
            self.requests.push_back((until, request));
        }
    }

    /// Schedules an immediate retry, because a component call may have acquired the counter lease
    /// that a request is waiting for.
    pub(crate) fn note_change(&mut self) {
        self.due = Duration::ZERO;
    }

    /// Returns the next request to retry. The host must park it again or respond to it before the
    /// next call.
    pub(crate) fn take(&mut self, now: Duration) -> Option<R> {
        self.retry_deadline = None;
        if self.round == 0 && self.due <= now {
            (self.round, self.due) = (self.requests.len(), now + RETRY_INTERVAL);
        }
        self.round = self.round.checked_sub(1)?;
        let (until, request) = self.requests.pop_front()?;
        self.retry_deadline = Some(until);
        Some(request)
    }

    /// Returns the time of the next retry, or `None` if no request is parked.
    pub(crate) fn next(&self) -> Option<Duration> {
        (!self.requests.is_empty()).then_some(self.due)
    }

    pub(crate) fn len(&self) -> usize {
        self.requests.len()
    }
}
