//! The time for which a replica keeps running, because a peer may need data that only it has.

use crate::time::Timestamp;

/// How long the replica waits for a peer's next request.
const SHARING_MS: u64 = 500;

/// A repair request that shows a new peer what it lacks.
#[derive(Debug)]
pub struct PlannedRequest {
    pub peer: String,
    pub at: Timestamp,
}

#[derive(Debug, Default)]
pub struct Sharing {
    until: Option<Timestamp>,
    pub request: Option<PlannedRequest>,
}

impl Sharing {
    pub fn is_active(&self) -> bool {
        self.until.is_some()
    }

    pub fn begin(&mut self, now: Timestamp) {
        self.until = Some(now.plus_ms(SHARING_MS));
    }

    /// Restarts the wait, if there is one.
    pub fn extend(&mut self, now: Timestamp) {
        if self.is_active() {
            self.begin(now);
        }
    }

    /// Ends the wait, because a running peer has the same state.
    pub fn end(&mut self) {
        *self = Self::default();
    }

    pub fn due(&self) -> Option<Timestamp> {
        self.request.as_ref().map(|planned| planned.at).or(self.until)
    }

    /// Ends a wait that is over. Returns the peer to which a request is due.
    pub fn take_due(&mut self, now: Timestamp) -> Option<String> {
        let planned = self.request.take_if(|planned| planned.at <= now);
        if planned.is_some() {
            self.begin(now);
        }
        self.until.take_if(|at| *at <= now);
        planned.map(|planned| planned.peer)
    }
}
