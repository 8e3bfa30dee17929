//! Checks the access token of requests that arrive over HTTP.

use std::rc::Rc;

use dayfly_common::jwks::{FETCH_TIMEOUT_MS, JWKS_BYTES_MAX, JwksStep, check_status, decode_body, load_error};
use dayfly_common::settings::JwksSource;

use crate::clock::{steady, wall_ms};
use crate::message::PlainResponse;
use crate::replica::api::Response;
use crate::replica::{access, identity};
use crate::runtime::{HostRuntime, PendingOperation};
use crate::wit::{Command, Fetch, Outcome};

impl HostRuntime {
    /// Connects to the broker. A key file is read first, so that a bad one fails the start.
    pub(crate) fn connect_after_local_keys(&mut self) {
        if self.access.delays_start { self.fetch_jwks() } else { self.link.connect() }
    }

    /// Queues a request if its access token permits it.
    pub(crate) fn authorize(&mut self, id: u32) {
        if !self.access.needs_token {
            return self.requests.enqueue(id);
        }
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        let checked = access::check(&open.request);
        let step = self.access.cache.as_ref().and_then(|cache| Some(cache.step(identity::verified()?, wall_ms())));
        match (step.unwrap_or(JwksStep::Proceed), checked) {
            (JwksStep::Proceed, Ok(pass)) => {
                Rc::make_mut(&mut open.request).query = pass.query;
                (open.waits, open.arrived) = (std::mem::take(&mut open.waits).until(pass.until, wall_ms), steady());
                self.requests.enqueue(id);
            }
            (JwksStep::Proceed, Err(Response { status, headers, body, .. })) => {
                self.respond(id, PlainResponse { status, headers, body });
            }
            (JwksStep::Unavailable(reason), _) => {
                self.respond(id, PlainResponse::no_replica(&format!("the token could not be checked: {reason}")));
            }
            (JwksStep::Wait, _) => self.access.waiting.push(id),
            (JwksStep::Fetch, _) => {
                self.access.waiting.push(id);
                self.fetch_jwks();
            }
        }
    }

    fn fetch_jwks(&mut self) {
        let (Some(cache), Some(provider)) = (&mut self.access.cache, &self.settings.provider) else { return };
        cache.begin_fetch(wall_ms());
        let source = provider.jwks.clone();
        self.begin_operation(PendingOperation::Jwks, |id| match source {
            JwksSource::File(path) => Command::ReadFile((id, path.display().to_string())),
            JwksSource::Url(url) => Command::Fetch(Fetch {
                id,
                method: "GET".to_owned(),
                url: url.to_string(),
                headers: vec![("accept".to_owned(), "application/json".to_owned())],
                body: Vec::new(),
                timeout_ms: FETCH_TIMEOUT_MS as u32,
                read_bytes: JWKS_BYTES_MAX as u32 + 1,
            }),
            JwksSource::Inline(_) => unreachable!("inline keys have no cache"),
        });
    }

    pub(crate) fn finish_jwks_fetch(&mut self, outcome: Outcome) {
        let body = match outcome {
            Outcome::Value(body) => Ok(body),
            Outcome::Fetched((status, _, body)) => check_status(status).map(|()| body),
            other => Err(other.into_error()),
        };
        let result = body.and_then(decode_body).and_then(|json| identity::set_jwks(&json).map(|()| json));
        match (&result, std::mem::take(&mut self.access.delays_start)) {
            (Ok(_), true) => self.link.connect(),
            (Ok(_), false) => {}
            (Err(reason), true) => self.stop(Some(load_error(reason))),
            (Err(reason), false) => self.log("warn", load_error(reason)),
        }
        if let Some(cache) = &mut self.access.cache {
            cache.finish_fetch(result, wall_ms());
        }
        for id in std::mem::take(&mut self.access.waiting) {
            if self.lifecycle.is_leaving {
                self.respond(id, PlainResponse::no_replica(&self.stop_message()));
            } else {
                self.authorize(id);
            }
        }
    }
}
