//! Makes the webhook calls of triggers (`wit/calls.wit`) with Spin's HTTP client, which does not
//! follow redirects.

use std::rc::Rc;

use bytes::Bytes;
use dayfly_amqp::Secret;
use dayfly_common::aws::sigv4::{KeyPair, sign};
use spin_sdk::http::{FullBody, Request, Uri, send};
use spin_sdk::wasip3::http::types::ErrorCode;
use spin_sdk::wit_bindgen::spawn;

use super::bindings::dayfly::replica::calls::{self, Call, Reply};
use super::clock::{now_ms, timeout_ms};
use super::host::SpinHost;
use super::log::log_line;
use crate::settings::SpinSettings;

/// Timeout of a webhook call, in milliseconds.
const CALL_MS: u64 = 10_000;
const MALFORMED: &str = "the URL or a header is malformed";

impl SpinHost {
    /// Spawns a task for each webhook call that the component has queued.
    pub fn spawn_calls(self: &Rc<Self>) {
        let may_call = self.settings.get().is_some_and(|settings| settings.trigger_hosts.is_some());
        let mut state = self.state.borrow_mut();
        if !may_call || !state.is_ready() || state.driver.is_quiet() {
            return;
        }
        for call in calls::take() {
            state.calls += 1;
            spawn(run_call(CallGuard(Rc::clone(self)), state.driver.wakes(), call));
        }
    }

    /// Returns whether a webhook call is in progress or a trigger is due.
    pub fn has_trigger_work(&self) -> bool {
        let (calls, is_busy) = {
            let state = self.state.borrow();
            (state.calls, state.is_ready() && !state.driver.is_quiet())
        };
        calls > 0 || is_busy && self.status()["triggers"]["due"].as_u64() > Some(0)
    }
}

/// Guard for a webhook call in progress. Decrements the count of active calls when dropped.
struct CallGuard(Rc<SpinHost>);

impl Drop for CallGuard {
    fn drop(&mut self) {
        self.0.state.borrow_mut().calls -= 1;
    }
}

async fn run_call(guard: CallGuard, wakes: u64, call: Call) {
    let (host, id) = (&guard.0, call.id);
    let replica = host.replica();
    // A webhook call shows its receiver that the triggering write happened. If the `confirm`
    // setting requires writes to be stored before they are visible, save the state first.
    let stored = if replica.settings.confirm.requires_store() { host.persist().await } else { Ok(()) };
    let outcome = match stored {
        Ok(()) => timeout_ms(CALL_MS, post(call, &replica.settings)).await,
        Err(reason) => Some(Err(reason)),
    };
    let outcome = outcome.unwrap_or_else(|| Err(format!("no response within {} s", CALL_MS / 1_000)));
    if let Err(reason) = &outcome {
        log_line(&format!("trigger call failed: {reason}"));
    }
    // Discard the result if the replica has shut down since the webhook call began, even if the
    // replica has been started again.
    let is_wanted = Some(host.state.borrow()).is_some_and(|it| it.driver.is_awake() && it.driver.wakes() == wakes);
    if is_wanted {
        host.apply_effects(calls::settle(id, outcome.as_ref().map_err(String::as_str)));
        host.run_tasks();
    }
}

/// Sends the webhook request without reading the response body. Error messages omit the path, query
/// and headers, which may be secret.
async fn post(call: Call, settings: &SpinSettings) -> Result<Reply, String> {
    let uri: Uri = call.url.parse().map_err(|_| MALFORMED)?;
    let host = uri.authority().ok_or(MALFORMED)?.as_str();
    let mut request = Request::builder().method("POST").uri(&uri).header("content-length", call.body.len());
    for (name, value) in &call.headers {
        request = request.header(name, value);
    }
    if let Some(region) = &call.aws_region {
        let (path, query, now_s) = (uri.path(), uri.query().unwrap_or_default(), now_ms() / 1_000);
        let (method, body, service) = ("POST", &call.body, "lambda");
        let signed =
            dayfly_common::aws::sigv4::SignableRequest { method, host, path, query, body, region, service, now_s };
        for (name, value) in sign(signed, key_pair(settings)?) {
            request = request.header(name, value);
        }
    }
    let request = request.body(FullBody::new(Bytes::from(call.body))).map_err(|_| MALFORMED)?;
    let response = send(request).await.map_err(|error| match error {
        ErrorCode::HttpRequestDenied => {
            format!(
                "Spin does not allow requests to {host}: add it to the variable trigger_address, or to \
                 allowed_outbound_hosts"
            )
        }
        // Omit the error's text, which may quote secrets from the request.
        ErrorCode::InternalError(_) => format!("no response from {host}: internal error in Spin's HTTP client"),
        error => format!("no response from {host}: {error:?}"),
    })?;
    let location = response.headers().get("location").and_then(|location| location.to_str().ok());
    Ok(Reply { status: response.status().as_u16(), location: location.map(str::to_owned) })
}

fn key_pair(settings: &SpinSettings) -> Result<KeyPair<'_>, &'static str> {
    let (Some(access_key_id), Some(secret)) = (&settings.aws_access_key_id, &settings.aws_secret_access_key) else {
        return Err("no AWS credentials found: set the variables aws_access_key_id and aws_secret_access_key");
    };
    let session_token = settings.aws_session_token.as_ref().map(Secret::expose);
    Ok(KeyPair { access_key_id, secret_access_key: secret.expose(), session_token })
}
