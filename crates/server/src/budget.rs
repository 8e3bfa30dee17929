//! The memory budget for request bodies and responses that are buffered for clients.
//!
//! Small bodies do not count against it, since the connection limit already bounds their total. A
//! reservation of any size succeeds while some budget is left, so a response that is larger than
//! the whole budget can still be sent.

use std::collections::HashMap;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use dayfly_engine::PlainResponse;
use hyper::body::Bytes;

use super::HttpServerError;

/// A body up to this size does not count against the memory budget.
pub const FREE_BYTES: usize = 16 * 1024;

pub struct Budget {
    limit: usize,
    used: AtomicUsize,
    /// The watch responses that currently count against the budget, keyed by memory address so that
    /// a response shared by many watchers counts once.
    shared: Mutex<HashMap<usize, Weak<SharedResponse>>>,
}

/// A reservation of buffer memory, which is returned to the budget on drop.
pub struct Charge {
    budget: Arc<Budget>,
    bytes: usize,
}

/// A response shared by many watchers. It is charged once, for as long as any of them holds it.
pub struct SharedResponse {
    response: Arc<PlainResponse>,
    charge: Charge,
}

struct ChargedBody {
    body: Vec<u8>,
    _charge: Charge,
}

struct SharedBody(Arc<SharedResponse>);

impl Budget {
    pub fn new(limit: usize) -> Arc<Self> {
        Arc::new(Self { limit, used: AtomicUsize::new(0), shared: Mutex::default() })
    }

    /// Fails if the budget is exhausted.
    pub fn check(&self) -> Result<(), HttpServerError> {
        if self.used.load(Ordering::Relaxed) < self.limit { Ok(()) } else { Err(HttpServerError::BuffersFull) }
    }

    /// Charges `bytes` unconditionally, even if the budget is exhausted.
    pub fn charge(self: &Arc<Self>, bytes: usize) -> Charge {
        self.used.fetch_add(bytes, Ordering::Relaxed);
        Charge { budget: Arc::clone(self), bytes }
    }

    /// Wraps a response body so that its size counts against the budget until the returned `Bytes`
    /// is dropped.
    pub fn hold(self: &Arc<Self>, body: Vec<u8>) -> Bytes {
        if body.len() <= FREE_BYTES {
            return body.into();
        }
        Bytes::from_owner(ChargedBody { _charge: self.charge(body.len()), body })
    }

    /// Returns the body of a response that many subscribed clients share, without copying it. The
    /// body counts against the budget only once.
    pub fn share(self: &Arc<Self>, response: &Arc<PlainResponse>) -> Result<Bytes, HttpServerError> {
        let mut all = self.lock();
        let shared = match all.get(&address(response)).and_then(Weak::upgrade) {
            Some(shared) => shared,
            None => {
                self.check()?;
                let charge = self.charge(response.body.len());
                let shared = Arc::new(SharedResponse { response: Arc::clone(response), charge });
                all.insert(address(response), Arc::downgrade(&shared));
                shared
            }
        };
        Ok(Bytes::from_owner(SharedBody(shared)))
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<usize, Weak<SharedResponse>>> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn address(response: &Arc<PlainResponse>) -> usize {
    Arc::as_ptr(response).addr()
}

impl Charge {
    /// Grows the reservation to `bytes`. Fails if the budget is exhausted.
    pub fn grow_to(&mut self, bytes: usize) -> Result<(), HttpServerError> {
        if bytes > self.bytes.max(FREE_BYTES) {
            self.budget.check()?;
            self.budget.used.fetch_add(bytes - self.bytes, Ordering::Relaxed);
            self.bytes = bytes;
        }
        Ok(())
    }
}

impl Drop for Charge {
    fn drop(&mut self) {
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

impl Drop for SharedResponse {
    fn drop(&mut self) {
        let (mut all, address) = (self.charge.budget.lock(), address(&self.response));
        // Remove the map entry only if its `Weak` has no strong references. Another client may have
        // registered the same response again before the lock was taken.
        if all.get(&address).is_some_and(|shared| shared.strong_count() == 0) {
            all.remove(&address);
        }
    }
}

impl AsRef<[u8]> for ChargedBody {
    fn as_ref(&self) -> &[u8] {
        &self.body
    }
}

impl AsRef<[u8]> for SharedBody {
    fn as_ref(&self) -> &[u8] {
        &self.0.response.body
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LARGE: usize = 2 * FREE_BYTES;

    fn response() -> Arc<PlainResponse> {
        Arc::new(PlainResponse { status: 200, headers: Vec::new(), body: vec![b'1'; LARGE].into() })
    }

    #[test]
    fn watchers_share_one_body_and_one_charge() {
        let (budget, first, second) = (Budget::new(LARGE), response(), response());
        let bodies: Vec<Bytes> = (0..100).map(|_| budget.share(&first).unwrap()).collect();
        assert!(bodies.iter().all(|body| body.as_ptr() == first.body.as_ptr()));
        assert_eq!(budget.share(&second), Err(HttpServerError::BuffersFull));
        drop(bodies);
        assert!(budget.lock().is_empty());
        assert!(budget.share(&second).is_ok());
    }

    #[test]
    fn exhausted_budget_rejects_only_large_bodies() {
        let budget = Budget::new(LARGE);
        let (held, mut charge) = (budget.hold(vec![0; 3 * LARGE]), budget.charge(0));
        assert_eq!(charge.grow_to(FREE_BYTES), Ok(()));
        assert_eq!(charge.grow_to(FREE_BYTES + 1), Err(HttpServerError::BuffersFull));
        drop(held);
        assert_eq!(charge.grow_to(LARGE), Ok(()));
        drop(charge);
        assert_eq!(budget.used.load(Ordering::Relaxed), 0);
    }
}
