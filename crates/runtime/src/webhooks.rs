//! Turns the webhook calls of triggers (`wit/calls.wit`) into `fetch` commands.

use dayfly_common::aws::Credentials;
use dayfly_common::aws::sigv4::{KeyPair, SignableRequest, sign};
use http::Uri;

use crate::context::Context;
use crate::credentials::{Lookup, RoleCredentials};
use crate::event::HeldOutput;
use crate::output::{NativeCommand, PendingOperation};
use crate::replica::{Call, Reply};
use crate::storage::{NOT_LOADED, Storage};
use crate::wit::{Command, Fetch, Outcome};

const CALL_MS: u32 = 10_000;

#[derive(Default)]
pub struct Webhooks {
    /// Outcomes of calls, which are kept until the replica is awake.
    finished: Vec<(u64, Result<Reply, String>)>,
    /// Calls that wait for AWS credentials.
    unsigned: Vec<Call>,
    role: RoleCredentials,
}

impl Webhooks {
    /// Starts the calls that the replica has queued, and reports those that have finished.
    pub fn run(&mut self, cx: &mut Context, storage: &mut Storage) {
        if cx.settings.trigger_hosts.is_none() {
            return;
        }
        let resets = cx.state.resets;
        while let Some((id, outcome)) = self.finished.pop() {
            cx.call(|replica| replica.settle_call(id, outcome.as_ref().map_err(String::as_str)));
            if cx.state.resets != resets {
                return;
            }
        }
        for call in if cx.driver.is_quiet() { Vec::new() } else { cx.replica.take_calls() } {
            // A call reveals the write that fired its trigger.
            if !cx.settings.confirms_stored() {
                self.begin(cx, call);
            } else if let Some(HeldOutput::Call(call)) = storage.hold(cx, HeldOutput::Call(call)) {
                self.note_saved(cx, call, Some(NOT_LOADED));
            }
        }
        cx.driver.calling(is_calling(cx));
    }

    /// Begins a call that has waited for a save, unless that has failed.
    pub fn note_saved(&mut self, cx: &mut Context, call: Call, error: Option<&str>) {
        match error {
            None => self.begin(cx, call),
            Some(reason) => {
                self.finish(cx, call.id, Outcome::Failed(format!("the state could not be saved: {reason}")))
            }
        }
    }

    /// Drops all calls, since a replica that has discarded its state may reuse their ids.
    pub fn note_reset(&mut self, cx: &mut Context) {
        cx.commands.operations.retain(|_, operation| !operation.is_for_call());
        self.unsigned.clear();
        self.finished.clear();
    }

    fn begin(&mut self, cx: &mut Context, call: Call) {
        if cx.settings.native.is_some() {
            return cx.commands.begin(PendingOperation::Webhook(call.id), |id| NativeCommand::Call(id, call));
        }
        if call.aws_region.is_none() {
            return send(cx, call);
        }
        self.unsigned.push(call);
        if self.unsigned.len() == 1 {
            self.sign(cx, None);
        }
    }

    /// Looks up the AWS credentials, and then sends the calls that wait for them. `outcome` is that
    /// of the lookup's previous step.
    pub fn sign(&mut self, cx: &mut Context, outcome: Option<Outcome>) {
        let now_ms = cx.clock.wall_ms();
        let found = match self.role.look_up(&cx.settings.platform.credentials, outcome, now_ms) {
            Lookup::Needs(command) => return cx.commands.begin(PendingOperation::Credentials, command),
            Lookup::Done(found) => found,
        };
        for mut call in std::mem::take(&mut self.unsigned) {
            match found.as_ref().map_err(String::as_str).and_then(|found| sign_for_lambda(&mut call, found, now_ms)) {
                Ok(()) => send(cx, call),
                Err(reason) => self.finish(cx, call.id, Outcome::Failed(reason.to_owned())),
            }
        }
    }

    pub fn finish(&mut self, cx: &mut Context, id: u64, outcome: Outcome) {
        let outcome = match outcome {
            Outcome::Fetched((status, location, _)) => Ok(Reply { status, location }),
            other => Err(other.into_error()),
        };
        if let Err(reason) = &outcome {
            cx.log("info", format!("trigger call failed: {reason}"));
        }
        self.finished.push((id, outcome));
    }
}

pub fn is_calling(cx: &Context) -> bool {
    cx.commands.operations.values().any(PendingOperation::is_for_call)
}

fn send(cx: &mut Context, Call { id, url, headers, body, .. }: Call) {
    cx.commands.begin(PendingOperation::Webhook(id), |id| {
        Command::Fetch(Fetch { id, method: "POST".to_owned(), url, headers, body, timeout_ms: CALL_MS, read_bytes: 0 })
    });
}

/// Adds the signature headers if the call invokes a Lambda function.
fn sign_for_lambda(call: &mut Call, credentials: &Credentials, now_ms: u64) -> Result<(), &'static str> {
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
        now_s: now_ms / 1_000,
    };
    let headers = sign(request, KeyPair { access_key_id, secret_access_key, session_token: session_token.as_deref() });
    call.headers.extend(headers.into_iter().map(|(name, value)| (name.to_owned(), value)));
    Ok(())
}
