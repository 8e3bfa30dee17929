//! Sends a write to a replica, and repeats it while the replica cannot apply it yet.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dayfly_common::http::wait::{is_not_yet, write_retry_pauses};
use dayfly_engine::contract::{Request, Response};
use tokio::time::{Instant, sleep_until};

use super::connection::ConnectionSlot;
use super::{HttpServerError, ReplicaBackend};

/// Sends a write, and repeats it after `not_yet` until `timeout` has passed.
pub async fn send<H: ReplicaBackend>(
    backend: &H,
    name: Option<&str>,
    request: Request,
    timeout: Option<Duration>,
    slot: &Arc<ConnectionSlot>,
) -> Result<Response, HttpServerError> {
    let retry = timeout.filter(|it| !it.is_zero()).map(|timeout| (request.clone(), Instant::now() + timeout));
    let response = slot.await_write(pin!(backend.invoke(name, request))).await?;
    match retry.filter(|_| is_not_yet(response.status, &response.body)) {
        None => Ok(response),
        // Boxing the rare case keeps this future, which every write allocates and copies, small.
        Some(retry) => Box::pin(repeat(backend, name, retry, response, slot)).await,
    }
}

async fn repeat<H: ReplicaBackend>(
    backend: &H,
    name: Option<&str>,
    (request, until): (Request, Instant),
    mut response: Response,
    slot: &Arc<ConnectionSlot>,
) -> Result<Response, HttpServerError> {
    let Ok(_held) = slot.held_writes.try_acquire() else { return Ok(response) };
    let (_permit, mut pauses) = (slot.wait()?, write_retry_pauses());
    while is_not_yet(response.status, &response.body) && Instant::now() < until && !slot.is_shutting_down() {
        sleep_until(until.min(Instant::now() + pauses.next().unwrap_or_default())).await;
        response = backend.invoke(name, request.clone()).await?;
    }
    Ok(response)
}
