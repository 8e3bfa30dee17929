//! Turns the webhook calls of triggers (`wit/calls.wit`) into `fetch` commands.

use dayfly_common::aws::Credentials;
use dayfly_common::aws::sigv4::{KeyPair, SignableRequest, sign};
use dayfly_common::settings::table;
use http::Uri;

use crate::clock::wall_ms;
use crate::credentials::Lookup;
use crate::replica::calls::{self, Call, Reply};
use crate::runtime::{HostRuntime, PendingOperation};
use crate::state::saves::HeldOutput;
use crate::wit::{Command, Fetch, Outcome};

const CALL_MS: u32 = 10_000;

impl HostRuntime {
    /// Starts the calls that the replica has queued, and reports those that have finished.
    pub(crate) fn run_webhooks(&mut self) {
        if !self.settings.values.is_given(&table::TRIGGER_HOSTS) {
            return;
        }
        while let Some((id, outcome)) = self.finished_calls.pop() {
            self.take(calls::settle(id, outcome.as_ref().map_err(String::as_str)));
        }
        if !self.driver.is_quiet() {
            // A call reveals the write that fired its trigger.
            calls::take().into_iter().for_each(|call| self.emit_once_stored(HeldOutput::Call(call)));
        }
        self.driver.calling(self.operations.values().any(PendingOperation::is_for_call));
    }

    pub(crate) fn begin_call(&mut self, call: Call) {
        if call.aws_region.is_none() {
            return self.send_call(call);
        }
        self.unsigned_calls.push(call);
        if self.unsigned_calls.len() == 1 {
            self.sign_calls(None);
        }
    }

    /// Looks up the AWS credentials, and then sends the calls that wait for them. `outcome` is that
    /// of the lookup's previous step.
    pub(crate) fn sign_calls(&mut self, outcome: Option<Outcome>) {
        let found = match self.role.look_up(&self.settings.platform.credentials, outcome, wall_ms()) {
            Lookup::Needs(command) => return self.begin_operation(PendingOperation::Credentials, command),
            Lookup::Done(found) => found,
        };
        for mut call in std::mem::take(&mut self.unsigned_calls) {
            match found.as_ref().map_err(String::as_str).and_then(|found| sign_for_lambda(&mut call, found)) {
                Ok(()) => self.send_call(call),
                Err(reason) => self.finish_call(call.id, Outcome::Failed(reason.to_owned())),
            }
        }
    }

    fn send_call(&mut self, call: Call) {
        let (Call { id, url, headers, body, .. }, method) = (call, "POST".to_owned());
        self.begin_operation(PendingOperation::Webhook(id), |id| {
            Command::Fetch(Fetch { id, method, url, headers, body, timeout_ms: CALL_MS, read_bytes: 0 })
        });
    }

    pub(crate) fn finish_call(&mut self, id: u64, outcome: Outcome) {
        let outcome = match outcome {
            Outcome::Fetched((status, location, _)) => Ok(Reply { status, location }),
            other => Err(other.into_error()),
        };
        if let Err(reason) = &outcome {
            self.log("info", format!("trigger call failed: {reason}"));
        }
        self.finished_calls.push((id, outcome));
    }
}

/// Adds the signature headers if the call invokes a Lambda function.
fn sign_for_lambda(call: &mut Call, credentials: &Credentials) -> Result<(), &'static str> {
    let Some(region) = &call.aws_region else { return Ok(()) };
    let Credentials { access_key_id, secret_access_key, session_token } = credentials;
    let uri: Uri = call.url.parse().map_err(|_| "the URL is malformed")?;
    let authority = uri.authority().ok_or("the URL has no host")?.as_str();
    // HTTP clients omit the default port from the `host` header.
    let default_port = if uri.scheme_str() == Some("https") { ":443" } else { ":80" };
    let request = SignableRequest {
        method: "POST",
        host: authority.strip_suffix(default_port).unwrap_or(authority),
        path: uri.path(),
        query: uri.query().unwrap_or_default(),
        body: &call.body,
        region,
        service: "lambda",
        now_s: wall_ms() / 1_000,
    };
    let headers = sign(request, KeyPair { access_key_id, secret_access_key, session_token: session_token.as_deref() });
    call.headers.extend(headers.into_iter().map(|(name, value)| (name.to_owned(), value)));
    Ok(())
}
