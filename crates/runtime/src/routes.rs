//! The routes that the host serves itself: health checks, metrics, `/v1/wake` and `/v1/save`.

pub mod wake;

use dayfly_common::http::HostError;
use dayfly_common::metrics::{self, Exposition, HostMetrics, ObservedReplica};

use crate::clock::millis;
use crate::context::{Context, Phase, with_reason};
use crate::host::Host;
use crate::link::ClusterLink;
use crate::message::PlainResponse;
use crate::paths::{PATHS, SAVE_PATH, is_wake};
use crate::replica::Request;
use crate::storage::SaveRequest;

/// Returns the response to a request that needs neither an access token nor the replica.
pub fn immediate_response(host: &Host, request: &Request, needs_token: bool) -> Option<PlainResponse> {
    let cx = &host.cx;
    let has_stopped = cx.state.is_leaving || cx.has_stopped();
    let error = match &*request.path {
        "/healthz" | "/readyz" | metrics::PATH if !matches!(&*request.method, "GET" | "HEAD") => {
            HostError::bad_method("GET, HEAD")
        }
        "/healthz" if has_stopped => return Some(PlainResponse::new(503, "no replica\n")),
        "/healthz" => return Some(PlainResponse::new(200, "ok\n")),
        "/readyz" if has_stopped => HostError::retryable("ended", cx.stop_message()),
        "/readyz" => return Some(readiness(cx).map_or_else(Into::into, |()| PlainResponse::new(200, "ready\n"))),
        wake::PATH | SAVE_PATH if request.method != "POST" => HostError::bad_method("POST"),
        path if !path.starts_with("/v1/") && path != metrics::PATH && !needs_token => HostError::no_such_path(PATHS),
        _ if has_stopped || cx.is_retrying_start() => HostError::no_replica(&cx.stop_message()),
        _ => return None,
    };
    Some(error.into())
}

fn readiness(cx: &Context) -> Result<(), HostError> {
    // Such a replica is not running only because no request needs it.
    if cx.settings.is_on_demand() && cx.driver.is_frozen() {
        return Ok(());
    }
    let is_resting = is_resting(cx);
    let (code, text, reason) = if !cx.driver.is_linked() && !is_resting {
        ("not_connected", "not connected to the broker", cx.link_error.as_deref())
    } else if let Some(reason) = cx.link.blocked().or(cx.driver.stall()) {
        ("blocked", "the broker is not accepting messages", Some(reason))
    } else if !cx.driver.is_complete() && !is_resting {
        ("not_complete", "the replica is still bootstrapping", None)
    } else if let Some(reason) = cx.deltas.error() {
        ("not_stored", "the last save failed", Some(reason))
    } else {
        return Ok(());
    };
    Err(HostError::retryable(code, with_reason(text, reason)))
}

/// Returns whether a replica that has the database is between invocations, or just waking. It needs
/// no connection then.
fn is_resting(Context { driver, state, link, link_error, .. }: &Context) -> bool {
    // Connecting to a bucket loads the database.
    let has_loaded =
        state.bootstrap_time.is_some() || matches!(link, ClusterLink::Bucket(_)) && state.phase == Phase::Running;
    let is_serving = driver.is_awake() && !driver.is_waking() && driver.is_linked();
    driver.is_short() && has_loaded && !is_serving && link_error.is_none()
}

/// Serves an authorized request for `/metrics`, `/v1/wake`, `/v1/save` or a path outside the API.
pub fn serve(host: &mut Host, id: u32, request: &Request) {
    let response = match &*request.path {
        path if is_wake(path) => return wake::serve(host, id, request),
        metrics::PATH => metrics_page(&mut host.cx),
        SAVE_PATH => match reject_save(host, request) {
            Some(response) => response,
            None => return host.storage.request_save(SaveRequest::Forced(id)),
        },
        _ => HostError::no_such_path(PATHS).into(),
    };
    host.respond(id, response);
}

fn reject_save(Host { cx, storage, .. }: &mut Host, request: &Request) -> Option<PlainResponse> {
    if !storage.is_enabled() {
        return Some(HostError::no_storage("the setting data").into());
    }
    if !cx.driver.is_complete() {
        return Some(HostError::retryable("not_yet", "the replica is still bootstrapping: try again").into());
    }
    cx.check_session(request)
}

fn metrics_page(cx: &mut Context) -> PlainResponse {
    let Context { driver, counters, .. } = &*cx;
    let host = HostMetrics {
        is_complete: driver.is_complete(),
        is_connected: driver.is_linked(),
        is_blocked: cx.link.blocked().is_some() || driver.stall().is_some(),
        is_unstored: cx.deltas.error().is_some(),
        confirm_wait_s: driver.confirm_wait().as_secs(),
        unsettled_frames: driver.unsettled(),
        freeze_gaps: counters.pauses,
        freeze_gap_ms_max: millis(counters.pause_max),
        store_errors: counters.store_errors,
        wakes: driver.wakes(),
    };
    let status = serde_json::from_value(cx.status()).ok();
    let (name, traffic, mut page) = (cx.name.clone(), cx.counters.traffic, Exposition::default());
    metrics::write_replicas(&mut page, &[ObservedReplica { name, host, traffic, status }]);
    PlainResponse::new(200, page.into_text()).with([("content-type", metrics::CONTENT_TYPE)])
}
