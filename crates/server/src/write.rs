//! Sends a write to a replica, and repeats it while the replica cannot apply it yet.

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
    let Some(timeout) = timeout.filter(|timeout| !timeout.is_zero()) else {
        return slot.await_write(backend.invoke(name, request)).await;
    };
    let until = Instant::now() + timeout;
    let mut response = slot.await_write(backend.invoke(name, request.clone())).await?;
    if !is_not_yet(response.status, &response.body) {
        return Ok(response);
    }
    let Ok(_held) = slot.held_writes.try_acquire() else { return Ok(response) };
    let (_permit, mut pauses) = (slot.wait()?, write_retry_pauses());
    while is_not_yet(response.status, &response.body) && Instant::now() < until && !slot.is_shutting_down() {
        sleep_until(until.min(Instant::now() + pauses.next().unwrap_or_default())).await;
        response = Box::pin(backend.invoke(name, request.clone())).await?;
    }
    Ok(response)
}
