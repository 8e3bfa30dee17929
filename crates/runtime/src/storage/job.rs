//! Operations on a store that run across turns.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};

use dayfly_common::storage::{BundlePart, KeyValueCheckpoints, SavedParts};

use super::client::StoreClient;
use crate::replica::{Part, Saved};

pub type Checkpoints = Arc<KeyValueCheckpoints<StoreClient>>;
pub type Job<T> = Pin<Box<dyn Future<Output = T> + Send>>;

/// Creates a job that works on a `store`.
pub fn job<S, F: Future + Send + 'static>(store: &Arc<S>, work: impl FnOnce(Arc<S>) -> F) -> Job<F::Output> {
    Box::pin(work(Arc::clone(store)))
}

/// Polls a job, and removes it if it has finished.
pub fn poll_job<T>(job: &mut Option<Job<T>>) -> Option<T> {
    let Poll::Ready(result) = job.as_mut()?.as_mut().poll(&mut Context::from_waker(Waker::noop())) else {
        return None;
    };
    *job = None;
    Some(result)
}

pub fn bundle_parts(parts: Vec<Part>) -> Vec<BundlePart> {
    parts.into_iter().map(|Part { key, chunk }| BundlePart { key, chunk }).collect()
}

impl From<Saved> for SavedParts {
    fn from(Saved { version, parts }: Saved) -> Self {
        Self { version, parts: bundle_parts(parts) }
    }
}
