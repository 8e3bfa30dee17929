//! Counts the requests for the bucket log. The counts belong to the process, because a store bills
//! for the requests of replicas that have since stopped too.

use std::sync::atomic::{AtomicU64, Ordering};

use dayfly_bucket_log::{HEAD_KEY, ObjectOutcome, ObjectReply, ObjectRequest};

static GETS: AtomicU64 = AtomicU64::new(0);
static PUTS: AtomicU64 = AtomicU64::new(0);
static LISTS: AtomicU64 = AtomicU64::new(0);
static DELETES: AtomicU64 = AtomicU64::new(0);
static CONFLICTS: AtomicU64 = AtomicU64::new(0);
static THROTTLED: AtomicU64 = AtomicU64::new(0);
static ERRORS: AtomicU64 = AtomicU64::new(0);
static DENIED: AtomicU64 = AtomicU64::new(0);

/// The requests that this process has made for the log of a bucket-only cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BucketCounts {
    /// The number of requests of each method: `get`, `put`, `list` and `delete`.
    pub requests: [(&'static str, u64); 4],
    /// Commits that lost a race against another replica.
    pub conflicts: u64,
    /// Requests that exceeded the store's rate limit.
    pub throttled: u64,
    /// Requests that failed or were denied.
    pub errors: u64,
    /// Those of the errors that persist until the configuration is changed.
    pub denied: u64,
}

impl BucketCounts {
    /// Returns the counts so far.
    pub fn read() -> Self {
        let read = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        Self {
            requests: [("get", read(&GETS)), ("put", read(&PUTS)), ("list", read(&LISTS)), ("delete", read(&DELETES))],
            conflicts: read(&CONFLICTS),
            throttled: read(&THROTTLED),
            errors: read(&ERRORS),
            denied: read(&DENIED),
        }
    }
}

/// Sends a request, and counts it with its outcome.
pub(crate) fn counted(request: ObjectRequest, send: impl FnOnce(ObjectRequest) -> ObjectReply) -> ObjectReply {
    let is_commit = matches!(&request, ObjectRequest::Put(key, ..) if key == HEAD_KEY);
    let method = match request {
        ObjectRequest::Get { .. } => &GETS,
        ObjectRequest::Put(..) => &PUTS,
        ObjectRequest::List => &LISTS,
        ObjectRequest::Delete(_) => &DELETES,
    };
    method.fetch_add(1, Ordering::Relaxed);
    let reply = send(request);
    if matches!(reply.outcome, ObjectOutcome::Rejected(_)) {
        DENIED.fetch_add(1, Ordering::Relaxed);
    }
    let failure = match reply.outcome {
        ObjectOutcome::Mismatch | ObjectOutcome::Overtaken(..) | ObjectOutcome::Busy if is_commit => &CONFLICTS,
        ObjectOutcome::Throttled(_) => &THROTTLED,
        ObjectOutcome::Failed(_) | ObjectOutcome::Rejected(_) => &ERRORS,
        _ => return reply,
    };
    failure.fetch_add(1, Ordering::Relaxed);
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn denial_is_counted_apart_from_passing_errors() {
        let before = BucketCounts::read();
        for outcome in [ObjectOutcome::Rejected("403".to_owned()), ObjectOutcome::Failed("500".to_owned())] {
            counted(ObjectRequest::List, |_| outcome.into());
        }
        let after = BucketCounts::read();
        assert_eq!((after.denied - before.denied, after.errors - before.errors), (1, 2));
    }
}
