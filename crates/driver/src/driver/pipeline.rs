//! Lets a host pass the requests that are already waiting to the component in one call.

use super::Driver;
use super::polling::{QueuedRequest, Recency};
use crate::host::{Host, Now};

impl<H: Host> Driver<H> {
    /// Takes the requests that are queued behind that of the current `Task::Invoke`, while
    /// `accepts` returns true. It takes none if each needs a separate decision: in an outage, in
    /// a short invocation, or at a polling replica.
    pub fn take_following(&mut self, mut accepts: impl FnMut(&H::Request) -> bool, now: Now) -> Vec<H::Request> {
        if !self.is_serving_queue || self.is_polling() || self.is_short() || self.is_broker_away(now) {
            return Vec::new();
        }
        let count = self.requests.iter().take_while(|queued| accepts(&queued.request)).count();
        self.requests.drain(..count).map(|queued| queued.request).collect()
    }

    /// Returns a request from [`Driver::take_following`] to the front of the queue.
    pub fn put_back(&mut self, request: H::Request) {
        self.requests.push_front(QueuedRequest::new(request, Recency::Any, false));
    }
}
