//! Requests that wait for a lease of rights (`wit/leases.wit`). They have applied nothing, so they may be dropped at any time.

use std::collections::VecDeque;
use std::time::Duration;

/// The header by which an answer says that its request is to be parked, and by which the request names its lease.
const HEADER: &str = "dayfly-lease";
/// How long a request is parked at most: twice the time within which the component answers.
const PARKED_MAX: Duration = Duration::from_secs(10);
/// How often parked requests are asked again if nothing happens. After a second the component takes their leases for abandoned.
const ASK_EVERY: Duration = Duration::from_millis(250);

/// Whether an answer with these headers is to be kept from the client. If so, the request's headers name the lease afterwards, and the
/// request goes to [`crate::Driver::park`].
pub fn awaits_lease(answer: &[(String, String)], request: &mut Vec<(String, String)>) -> bool {
    let Some(lease) = answer.iter().find(|(name, _)| name == HEADER) else { return false };
    forget_lease(request);
    request.push(lease.clone());
    true
}

/// Removes the lease from a request's headers. A client must not name one: it could be another client's.
pub fn forget_lease(request: &mut Vec<(String, String)>) {
    request.retain(|(name, _)| !name.eq_ignore_ascii_case(HEADER));
}

/// The parked requests in the order of their arrival, each with the end of its time.
pub(crate) struct Parked<R> {
    requests: VecDeque<(Duration, R)>,
    /// So many from the first on are still to be asked in this round.
    round: usize,
    /// When the next round is due.
    due: Duration,
    /// The end of the time of the request that is being asked again.
    asked_until: Option<Duration>,
}

impl<R> Default for Parked<R> {
    fn default() -> Self {
        Self { requests: VecDeque::new(), round: 0, due: Duration::ZERO, asked_until: None }
    }
}

impl<R> Parked<R> {
    pub(crate) fn add(&mut self, request: R, now: Duration) {
        if self.requests.is_empty() {
            self.due = now + ASK_EVERY;
        }
        let until = self.asked_until.take().unwrap_or(now + PARKED_MAX);
        if now < until {
            self.requests.push_back((until, request));
        }
    }

    /// The component was called, so each request may have its answer now.
    pub(crate) fn note_change(&mut self) {
        self.due = Duration::ZERO;
    }

    /// The next request to ask again. The host parks or answers it before this is called again.
    pub(crate) fn take(&mut self, now: Duration) -> Option<R> {
        self.asked_until = None;
        if self.round == 0 && self.due <= now {
            (self.round, self.due) = (self.requests.len(), now + ASK_EVERY);
        }
        self.round = self.round.checked_sub(1)?;
        let (until, request) = self.requests.pop_front()?;
        self.asked_until = Some(until);
        Some(request)
    }

    /// When some are to be asked again.
    pub(crate) fn next(&self) -> Option<Duration> {
        (!self.requests.is_empty()).then_some(self.due)
    }

    pub(crate) fn len(&self) -> usize {
        self.requests.len()
    }
}
