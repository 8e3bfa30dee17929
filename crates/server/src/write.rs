//! Sends a write to a replica, and repeats it while the replica cannot apply it yet.

use std::pin::pin;
use std::sync::Arc;

use dayfly_common::http::wait::{WaitOptions, write_retry_pauses};
use dayfly_engine::contract::{Request, Response};
use tokio::time::{Instant, sleep_until};

use super::connection::ConnectionSlot;
use super::{HttpServerError, ReplicaBackend};

/// Sends a write, and repeats it after `not_yet` until the wait that `options` allow has passed.
pub async fn send<H: ReplicaBackend>(
    backend: &H,
    name: Option<&str>,
    request: Request,
    options: &WaitOptions,
    slot: &Arc<ConnectionSlot>,
) -> Result<Response, HttpServerError> {
    let timeout = options.limit(slot.bootstrap_wait);
    let retry = (!timeout.is_zero()).then(|| (request.clone(), Instant::now() + timeout));
    let response = slot.await_write(pin!(backend.invoke(name, request))).await?;
    match retry.filter(|_| options.awaits_better(response.status, &response.headers, &response.body)) {
        None => Ok(response),
        // Boxing the rare case keeps this future, which every write allocates and copies, small.
        Some(retry) => Box::pin(repeat(backend, name, retry, options, response, slot)).await,
    }
}

async fn repeat<H: ReplicaBackend>(
    backend: &H,
    name: Option<&str>,
    (request, until): (Request, Instant),
    options: &WaitOptions,
    mut response: Response,
    slot: &Arc<ConnectionSlot>,
) -> Result<Response, HttpServerError> {
    let Ok(_held) = slot.held_writes.try_acquire() else { return Ok(response) };
    let (_permit, mut pauses) = (slot.wait()?, write_retry_pauses());
    while options.awaits_better(response.status, &response.headers, &response.body)
        && Instant::now() < until
        && !slot.is_shutting_down()
    {
        sleep_until(until.min(Instant::now() + pauses.next().unwrap_or_default())).await;
        response = backend.invoke(name, request.clone()).await?;
    }
    Ok(response)
}
