//! Holds ("parks") requests that wait for a counter lease (`wit/leases.wit`), which is a replica's
//! exclusive claim on the amount left in a bounded counter, for a large deletion, or for the probe
//! of a fresh read. The replica does not depend on a parked request, so it can be dropped any time.

use std::collections::VecDeque;
use std::time::Duration;

/// In a response, this header means that the request must be retried once the replica holds a lease
/// on a bounded counter. In the retried request, it identifies that lease.
const HEADER: &str = "dayfly-lease";
/// Maximum time that a request stays parked. The component ends a wait for a lease much sooner, but
/// a deletion takes as long as its key is large.
const PARKED_MAX: Duration = Duration::from_secs(300);
/// Interval between retries of a request that waits for exclusive access to a bounded counter. The
/// component assumes that the request was abandoned after one second without a retry.
const RETRY_INTERVAL: Duration = Duration::from_millis(250);

/// Returns whether a response with these headers must be withheld, because the request has to wait
/// for a lease on a bounded counter.
///
/// If so, the lease header is copied into `request`, which the host then passes to
/// [`crate::Driver::park`].
pub fn awaits_lease(response: &[(String, String)], request: &mut Vec<(String, String)>) -> bool {
    let Some(lease) = response.iter().find(|(name, _)| name == HEADER) else { return false };
    forget_lease(request);
    request.push(lease.clone());
    true
}

/// Removes the `dayfly-lease` header, which identifies an exclusive claim on a bounded counter,
/// from a request. Clients must not set it, since it could refer to another client's claim.
pub fn forget_lease(request: &mut Vec<(String, String)>) {
    request.retain(|(name, _)| !name.eq_ignore_ascii_case(HEADER));
}

/// Requests that wait for exclusive access to a bounded counter, in arrival order, each with its
/// deadline.
pub(crate) struct ParkedRequests<R> {
    requests: VecDeque<(Duration, R)>,
    /// Waiting requests are retried one by one. This many, at the front of the queue, have not been
    /// retried in the current pass.
    round: usize,
    /// Time at which the next retry pass over all waiting requests starts.
    due: Duration,
    /// Deadline of the request that is being retried, kept in case the request has to wait again.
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

    /// Schedules an immediate retry of the waiting requests, because a component call may have
    /// acquired the exclusive access to a bounded counter that they need.
    pub(crate) fn note_change(&mut self) {
        self.due = Duration::ZERO;
    }

    /// Returns the next request to retry. Before calling this again, the host must either respond
    /// to that request or put it back in the queue.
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
