//! Checks the origin and the access token of requests that arrive over HTTP.

use std::rc::Rc;

use dayfly_amqp::Secret;
use dayfly_common::http::origin::{OriginPolicy, OriginRejection, cors_headers, preflight_headers};
use dayfly_common::jwks::{
    FETCH_TIMEOUT_MS, JWKS_BYTES_MAX, JwksCache, JwksStep, check_status, decode_body, load_error,
};
use dayfly_common::settings::{JwksSource, table};

use crate::clock::{steady, wall_ms};
use crate::message::{PlainResponse, header};
use crate::replica::api::{Request, Response};
use crate::replica::{access, identity};
use crate::runtime::{HostRuntime, PendingOperation};
use crate::settings::ComponentSettings;
use crate::wit::{Caller, Command, Fetch, Outcome};

pub struct AccessControl {
    policy: OriginPolicy,
    needs_token: bool,
    /// The identity provider's keys, unless the setting itself contains them.
    cache: Option<JwksCache>,
    /// Requests that wait for the provider's keys.
    waiting: Vec<u32>,
    /// Whether the start waits for the file with the provider's keys.
    delays_start: bool,
}

impl AccessControl {
    /// Passes the keys and the identity provider to the replica.
    pub fn new(ComponentSettings { values, shared, provider, .. }: &ComponentSettings) -> Result<Self, String> {
        let keys = |setting| values.secret_given(setting).map(Secret::expose);
        access::set_keys(&shared.cluster, keys(&table::TOKEN_KEYS), keys(&table::CLUSTER_KEYS))?;
        let mut cache = None;
        if let Some(provider) = provider {
            identity::set_provider(&provider.issuer, &provider.audiences, &provider.rules, provider.claim.as_deref())?;
            match &provider.jwks {
                JwksSource::Inline(json) => identity::set_jwks(json).map_err(|reason| load_error(&reason))?,
                JwksSource::Url(_) | JwksSource::File(_) => cache = Some(JwksCache::new(provider.refresh_ms)),
            }
        }
        let list = |setting| values.list_given(setting).unwrap_or_default().to_vec();
        let (origins, hosts) = (list(&table::ALLOW_ORIGIN), list(&table::ALLOW_HOST));
        Ok(Self {
            policy: OriginPolicy { origins, hosts, check_host: true },
            needs_token: provider.is_some() || values.is_given(&table::TOKEN_KEYS),
            cache,
            waiting: Vec::new(),
            delays_start: provider.as_ref().is_some_and(|provider| matches!(provider.jwks, JwksSource::File(_))),
        })
    }

    /// Returns the request's allowed origin, or else a rejection or the response to a preflight.
    pub fn admit_origin(&mut self, caller: Caller, request: &Request) -> Result<Option<String>, PlainResponse> {
        self.policy.check_host = match caller {
            Caller::Trusted => return Ok(None),
            Caller::Loopback => true,
            Caller::Network => !self.policy.hosts.is_empty(),
        };
        let header = |name: &str| header(&request.headers, name);
        self.policy.admit(header("host"), header("origin")).map_err(|rejection| {
            let (kind, value) = match rejection {
                OriginRejection::Origin(origin) => ("origin", origin),
                OriginRejection::Host(host) => ("host", host),
            };
            let text = format!("the {kind} {value} is not allowed; add it to the setting allow-{kind}");
            PlainResponse::error(403, &format!("foreign_{kind}"), &text)
        })?;
        match header("origin").zip(preflight_headers(&request.method, header)) {
            Some((origin, headers)) => Err(PlainResponse::new(204, "").with(headers).with(cors_headers(origin))),
            None => Ok(header("origin").map(str::to_owned)),
        }
    }
}

impl HostRuntime {
    /// Connects to the broker. A key file is read first, so that a bad one fails the start.
    pub fn connect_after_local_keys(&mut self) {
        if self.access.delays_start { self.fetch_jwks() } else { self.link.connect() }
    }

    /// Queues a request if its access token permits it.
    pub fn authorize(&mut self, id: u32) {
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

    pub fn finish_jwks_fetch(&mut self, outcome: Outcome) {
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
