//! Operations on a store that run across turns.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use dayfly_common::storage::{BundlePart, KeyValueCheckpoints};

use super::client::StoreClient;
use crate::replica::Part;

pub type Checkpoints = Rc<KeyValueCheckpoints<StoreClient>>;
pub type Job<T> = Pin<Box<dyn Future<Output = T>>>;

/// Creates a job that works on a `store`.
pub fn job<S: 'static, T: 'static>(store: &Rc<S>, work: impl AsyncFnOnce(&S) -> T + 'static) -> Job<T> {
    let store = Rc::clone(store);
    Box::pin(async move { work(&store).await })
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
