//! A bucket that takes the place of the broker.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dayfly_bucket_log::{LogIdentity, ObjectOutcome, ObjectReply, ObjectRequest};

/// The delays before a check repeats a request. They outlast a limit of one write a second.
const CHECK_DELAYS_MS: [u64; 4] = [100, 400, 1_000, 2_000];

/// The bucket of a bucket-only cluster, shared by all replicas in a process.
#[derive(Clone)]
pub struct BucketBroker {
    name: String,
    pub(crate) max_staleness: Option<Duration>,
    /// Sends a request, and blocks until its reply.
    pub(crate) send: Arc<dyn Fn(ObjectRequest) -> ObjectReply + Send + Sync>,
    /// The latest head that a replica has read. New replicas accept no older or other one.
    identity: Arc<Mutex<Option<LogIdentity>>>,
}

impl BucketBroker {
    /// Creates a broker that passes its requests to `send`, which blocks. `name` is for messages.
    pub fn new(
        name: String,
        max_staleness: Option<Duration>,
        send: impl Fn(ObjectRequest) -> ObjectReply + Send + Sync + 'static,
    ) -> Self {
        Self { name, max_staleness, send: Arc::new(send), identity: Arc::default() }
    }

    /// Tests that a write can commit, and only if its condition holds. Blocks meanwhile.
    ///
    /// # Errors
    /// Fails if the store ignores a condition, or cannot be written to.
    pub fn check_conditions(&self) -> Result<(), String> {
        dayfly_bucket_log::check_conditions(|request| self.send_with_retries(request))?;
        dayfly_bucket_log::check_commits(|request| self.send_with_retries(request))
    }

    /// Returns whether the bucket has a database, without changing it. Blocks meanwhile.
    ///
    /// # Errors
    /// Fails if a replica could not start from the objects.
    pub fn check_database(&self) -> Result<bool, String> {
        dayfly_bucket_log::inspect(|request| self.send_with_retries(request))
    }

    fn send_with_retries(&self, request: ObjectRequest) -> ObjectOutcome {
        for delay_ms in CHECK_DELAYS_MS {
            let ObjectReply { outcome, retry_after, .. } = (self.send)(request.clone());
            if !matches!(outcome, ObjectOutcome::Busy | ObjectOutcome::Throttled(_) | ObjectOutcome::Failed(_)) {
                return outcome;
            }
            std::thread::sleep(retry_after.max(Duration::from_millis(delay_ms)));
        }
        (self.send)(request).outcome
    }

    /// Notes the head that a replica has read, and returns the latest one that any has.
    pub(crate) fn note_read(&self, read: Option<LogIdentity>) -> Option<LogIdentity> {
        let mut identity = self.identity.lock().unwrap_or_else(PoisonError::into_inner);
        *identity = identity.max(read);
        *identity
    }
}

impl fmt::Display for BucketBroker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl fmt::Debug for BucketBroker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("BucketBroker").field("name", &self.name).finish_non_exhaustive()
    }
}
