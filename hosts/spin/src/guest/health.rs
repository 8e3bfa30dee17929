//! `GET /healthz`. Spin's own health route does not run the application, so it succeeds even if
//! every request hangs.

use std::rc::Rc;

use spin_sdk::http::Method;

use super::clock::timeout_ms;
use super::host::{HostState, SpinHost};
use super::log::log_line;
use super::response::{SpinResponse, error_response};
use super::values::SpinValues;

/// The path of the health route.
pub const PATH: &str = "/healthz";
/// Time limit for each of the two checks, in milliseconds. The probe timeout in `spinapp.yaml` is
/// longer than their sum.
const CHECK_MS: u64 = 4_000;

/// Responds to a health probe. The route needs no token, so the cause of a failure is only logged.
pub async fn handle(host: &Rc<SpinHost>, method: &Method) -> SpinResponse {
    if !matches!(*method, Method::GET | Method::HEAD) {
        return error_response(405, "bad_method", &format!("{PATH} only accepts GET and HEAD"))
            .with_header("allow", "GET, HEAD");
    }
    let (status, text) = match check(host).await {
        Ok(()) => (200, "ok\n"),
        Err(reason) => {
            log_line(&format!("the health check failed: {reason}"));
            (503, "no replica\n")
        }
    };
    SpinResponse { status, headers: Vec::new(), body: text.into() }.with_header("content-type", "text/plain")
}

/// Checks what a read waits for: the key-value store, and this instance's replica if it has one.
/// No replica is started, because that would load the whole database for every probe. The broker is
/// not checked, because reads are served without it.
async fn check(host: &Rc<SpinHost>) -> Result<(), String> {
    let too_slow = |what: &str| format!("{what} did not respond within {} s", CHECK_MS / 1_000);
    let ping = async { SpinValues::open().await?.ping().await };
    timeout_ms(CHECK_MS, ping).await.ok_or_else(|| too_slow("the key-value store"))??;
    host.wait_until_timeout(CHECK_MS, accepts_requests).await;
    if accepts_requests(&host.state.borrow()) { Ok(()) } else { Err(too_slow("the replica")) }
}

/// Returns `false` while a request would have to wait for the replica to start or reload. Waits for
/// the broker, when connecting or leaving, have their own timeouts and do not count.
fn accepts_requests(state: &HostState) -> bool {
    let is_stopped = state.driver.is_frozen() && !state.in_exclusive_task;
    let awaits_broker = state.is_connecting || state.driver.is_leaving();
    state.replica.is_none() || awaits_broker || !state.is_starting && (state.is_ready() || is_stopped)
}
