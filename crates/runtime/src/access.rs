//! Checks access tokens, and supplies the replica with the identity provider's keys.
//!
//! An instance that runs on demand may serve only one request, so the keys and the time of the
//! latest fetch are shared through the store. It has no compare-and-set, so instances that find a
//! fetch due at the same moment may each make one.

use std::mem::take;
use std::rc::Rc;
use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_common::jwks::{FETCH_TIMEOUT_MS, JWKS_BYTES_MAX, JwksStep, WAIT_MS, check_status, decode_body, load_error};
use dayfly_common::settings::JwksSource;
use dayfly_common::settings::access::{closed_error, is_behind_proxy};

use crate::clock::{steady, wall_ms};
use crate::message::PlainResponse;
use crate::replica::api::Response;
use crate::replica::{access, identity};
use crate::runtime::{HostRuntime, PendingOperation};
use crate::state::access::JwksOperation;
use crate::wit::{Caller, Command, Fetch, Outcome};

impl HostRuntime {
    /// Returns the response to `caller` if the API is closed to it.
    pub fn closed_error(&self, caller: Caller) -> Option<HostError> {
        match caller {
            Caller::Trusted | Caller::Internal => None,
            Caller::Loopback if !is_behind_proxy(&self.settings.values) => None,
            Caller::Loopback | Caller::Mounted | Caller::Network => closed_error(&self.settings.values),
        }
    }

    /// Connects to the broker. A key file is read first, so that a bad one fails the start.
    pub(crate) fn connect_after_local_keys(&mut self) {
        if self.access.delays_start { self.refresh_jwks() } else { self.link.connect() }
    }

    /// Queues a request if its access token permits it. `has_read_store` is whether the keys that
    /// other instances share have just been read.
    pub(crate) fn authorize(&mut self, id: u32, has_read_store: bool) {
        if !self.access.needs_token {
            return self.requests.enqueue(id);
        }
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        let checked = access::check(&open.request);
        let verified = self.access.cache.as_ref().and_then(|cache| Some((cache, identity::verified()?)));
        let (step, is_verified) =
            verified.map_or((JwksStep::Proceed, true), |(cache, it)| (cache.step(it, wall_ms()), it));
        let may_be_outdated = self.access.entry.is_some() && !has_read_store;
        if may_be_outdated && !(is_verified && step == JwksStep::Proceed) {
            self.access.waiting.push(id);
            return self.read_stored_jwks();
        }
        match (step, checked) {
            (JwksStep::Proceed, Ok(pass)) => {
                Rc::make_mut(&mut open.request).query = pass.query;
                (open.waits, open.arrived) = (take(&mut open.waits).until(pass.until, wall_ms), steady());
                self.requests.enqueue(id);
            }
            (JwksStep::Proceed, Err(Response { status, headers, body, .. })) => {
                self.respond(id, PlainResponse { status, headers, body: body.into() });
            }
            (JwksStep::Unavailable(reason), _) => self.respond(id, HostError::unchecked_token(&reason)),
            (JwksStep::Wait, _) => {
                self.access.waiting.push(id);
                // Another instance may be the one that fetches.
                self.access.reread_at = self.access.entry.as_ref().map(|_| steady() + Duration::from_millis(WAIT_MS));
            }
            (JwksStep::Fetch, _) => {
                self.access.waiting.push(id);
                self.refresh_jwks();
            }
        }
    }

    /// Reads the shared keys, unless an operation is in progress that ends the requests' wait.
    pub(crate) fn read_stored_jwks(&mut self) {
        let is_busy = self.operations.values().any(|it| matches!(it, PendingOperation::Jwks(_)));
        if let Some(key) = self.access.entry.as_ref().filter(|_| !is_busy).map(|entry| entry.key()) {
            self.begin_operation(PendingOperation::Jwks(JwksOperation::Read), |id| Command::StoreGet((id, key)));
        }
    }

    fn refresh_jwks(&mut self) {
        self.access.cache.iter_mut().for_each(|cache| cache.begin_fetch(wall_ms()));
        // Fetch only after the attempt is stored. Otherwise every new instance would fetch.
        if !self.store_jwks(JwksOperation::StoreAttempt) {
            self.fetch_jwks();
        }
    }

    /// Begins to store the cache. Returns `false` if it is not shared.
    fn store_jwks(&mut self, operation: JwksOperation) -> bool {
        let (Some(entry), Some(cache)) = (&self.access.entry, &self.access.cache) else { return false };
        let (key, value) = (entry.key(), entry.encode(cache));
        self.begin_operation(PendingOperation::Jwks(operation), |id| Command::StorePut((id, key, value)));
        true
    }

    fn fetch_jwks(&mut self) {
        let Some(source) = self.settings.provider.as_ref().map(|it| it.jwks.clone()) else { return };
        self.begin_operation(PendingOperation::Jwks(JwksOperation::Fetch), |id| match source {
            JwksSource::File(path) => Command::ReadFile((id, path.display().to_string())),
            JwksSource::Url(url) => Command::Fetch(Fetch {
                id,
                method: "GET".to_owned(),
                url: url.to_string(),
                headers: [("accept", "application/json"), ("user-agent", "dayfly")]
                    .map(|(name, value)| (name.to_owned(), value.to_owned()))
                    .into(),
                body: Vec::new(),
                timeout_ms: FETCH_TIMEOUT_MS as u32,
                read_bytes: JWKS_BYTES_MAX as u32 + 1,
            }),
            JwksSource::Inline(_) => unreachable!("inline keys have no cache"),
        });
    }

    pub(crate) fn continue_jwks(&mut self, operation: JwksOperation, outcome: Outcome) {
        match (operation, outcome) {
            (JwksOperation::Read, Outcome::Failed(reason)) => {
                let waiting = take(&mut self.access.waiting);
                waiting.into_iter().for_each(|id| self.respond(id, HostError::unchecked_token(&reason)));
            }
            (JwksOperation::Read, outcome) => {
                if let Outcome::Value(value) = outcome {
                    self.access.adopt(&value);
                }
                self.authorize_waiting();
            }
            (JwksOperation::StoreAttempt, Outcome::Done) => self.fetch_jwks(),
            (JwksOperation::StoreAttempt | JwksOperation::Fetch, outcome) => self.finish_jwks_fetch(outcome),
            (JwksOperation::StoreResult, outcome) => {
                if let Outcome::Failed(reason) = outcome {
                    self.log("warn", reason);
                }
                self.authorize_waiting();
            }
        }
    }

    fn finish_jwks_fetch(&mut self, outcome: Outcome) {
        let body = match outcome {
            Outcome::Value(body) => Ok(body),
            Outcome::Fetched((status, _, body)) => check_status(status).map(|()| body),
            other => Err(other.into_error()),
        };
        let result = body.and_then(decode_body).and_then(|json| identity::set_jwks(&json).map(|()| json));
        match (&result, take(&mut self.access.delays_start)) {
            (Ok(_), true) => self.link.connect(),
            (Ok(_), false) => {}
            (Err(reason), true) => self.stop(Some(load_error(reason))),
            (Err(reason), false) => self.log("warn", load_error(reason)),
        }
        if let Some(cache) = &mut self.access.cache {
            cache.finish_fetch(result, wall_ms());
        }
        if !self.store_jwks(JwksOperation::StoreResult) {
            self.authorize_waiting();
        }
    }

    fn authorize_waiting(&mut self) {
        for id in take(&mut self.access.waiting) {
            if self.lifecycle.is_leaving {
                self.respond(id, HostError::no_replica(&self.stop_message()));
            } else {
                self.authorize(id, true);
            }
        }
    }
}
