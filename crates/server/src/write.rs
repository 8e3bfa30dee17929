//! Sends a write to a replica, and repeats it while the replica cannot apply it yet.

use std::sync::Arc;
use std::time::Duration;

use dayfly_common::http::wait::is_not_yet;
use dayfly_engine::contract::{Request, Response};
use tokio::time::{Instant, sleep_until};

use super::connection::ConnectionSlot;
use super::{HttpServerError, ReplicaBackend};

/// The range of the interval between attempts. A write waits for data from another replica, for the
/// bootstrap or for the broker, and not all of these cause a change notification.
const RETRY_INTERVAL: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(200));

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
    let (_permit, mut interval) = (slot.wait()?, RETRY_INTERVAL.0);
    while is_not_yet(response.status, &response.body) && Instant::now() < until && !slot.is_shutting_down() {
        sleep_until(until.min(Instant::now() + interval)).await;
        interval = (interval * 3 / 2).min(RETRY_INTERVAL.1);
        response = Box::pin(backend.invoke(name, request.clone())).await?;
    }
    Ok(response)
}
