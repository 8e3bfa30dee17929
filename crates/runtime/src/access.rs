//! Checks access tokens, and supplies the replica with the identity provider's keys.
//!
//! An instance that runs on demand may serve only one request, so the keys and the time of the
//! latest fetch are shared through the store. It has no compare-and-set, so instances that find a
//! fetch due at the same moment may each make one.

pub mod origins;

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use dayfly_amqp::Secret;
use dayfly_common::http::HostError;
use dayfly_common::jwks::{
    FETCH_TIMEOUT_MS, JWKS_BYTES_MAX, JwksCache, JwksStep, JwksStoreEntry, WAIT_MS, check_status, decode_body,
    load_error,
};
use dayfly_common::settings::{JwksSource, table};

use crate::context::Context;
use crate::failure::FailureKind;
use crate::host::Host;
use crate::message::PlainResponse;
use crate::mode;
use crate::output::{JwksOperation, PendingOperation};
use crate::replica::Response;
use crate::requests::RequestQueue;
use crate::settings::RuntimeSettings;
use crate::wit::{Command, Fetch, Outcome};

pub struct AccessControl {
    pub needs_token: bool,
    /// The identity provider's keys, unless the setting itself contains them.
    cache: Option<JwksCache>,
    /// Where instances share the cache, if they do.
    entry: Option<JwksStoreEntry>,
    /// When to read the shared cache again, because another instance is fetching the keys.
    reread_at: Option<Duration>,
    /// Requests that wait for the provider's keys.
    waiting: Vec<u32>,
    /// Whether the start waits for the file with the provider's keys.
    delays_start: bool,
}

impl AccessControl {
    /// Passes the keys and the identity provider to the replica.
    pub fn new(Context { settings, replica, .. }: &mut Context) -> Result<Self, String> {
        let RuntimeSettings { values, config, provider, native, .. } = &*settings;
        let keys = |setting| values.secret_given(setting).map(Secret::expose);
        // The instances of a native host have their keys already.
        if native.is_none() {
            replica.set_keys(&config.cluster, keys(&table::TOKEN_KEYS), keys(&table::CLUSTER_KEYS))?;
        }
        let (mut cache, mut entry) = (None, None);
        if let Some(provider) = provider {
            replica.set_provider(&provider.issuer, &provider.audiences, &provider.rules, provider.claim.as_deref())?;
            match &provider.jwks {
                JwksSource::Inline(json) => replica.set_jwks(json).map_err(|reason| load_error(&reason))?,
                JwksSource::Url(_) | JwksSource::File(_) => cache = Some(JwksCache::new(provider.refresh_ms)),
            }
            if let JwksSource::Url(url) = &provider.jwks {
                entry = mode::jwks_store_entry(settings, &url.to_string());
            }
        }
        Ok(Self {
            needs_token: provider.is_some() || values.is_given(&table::TOKEN_KEYS),
            cache,
            entry,
            reread_at: None,
            waiting: Vec::new(),
            delays_start: provider.as_ref().is_some_and(|provider| matches!(provider.jwks, JwksSource::File(_))),
        })
    }

    /// Connects to the broker. A key file is read first, so that a bad one fails the start.
    pub fn connect_after_local_keys(&mut self, cx: &mut Context) {
        if self.delays_start { self.refresh(cx) } else { cx.connect() }
    }

    /// Queues a request if its access token permits it.
    pub fn authorize(&mut self, host: &mut Host, queue: &mut RequestQueue, id: u32) {
        if self.needs_token { self.check_token(host, queue, id, false) } else { queue.enqueue(host, id) }
    }

    /// `has_read_store` is whether the keys that other instances share have just been read.
    fn check_token(&mut self, host: &mut Host, queue: &mut RequestQueue, id: u32, has_read_store: bool) {
        let (cx, Some(open)) = (&mut host.cx, host.open.get_mut(id)) else { return };
        let checked = cx.replica.check_access(&open.request);
        let verified = self.cache.as_ref().and_then(|cache| Some((cache, cx.replica.provider_verified()?)));
        let (step, is_verified) =
            verified.map_or((JwksStep::Proceed, true), |(cache, it)| (cache.step(it, cx.clock.wall_ms()), it));
        let may_be_outdated = self.entry.is_some() && !has_read_store;
        if may_be_outdated && !(is_verified && step == JwksStep::Proceed) {
            self.waiting.push(id);
            return self.read_stored(cx);
        }
        match (step, checked) {
            (JwksStep::Proceed, Ok(pass)) => {
                Arc::make_mut(&mut open.request).query = pass.query;
                open.waits = take(&mut open.waits).until(pass.until, || cx.clock.wall_ms());
                open.arrived = cx.clock.steady();
                queue.enqueue(host, id);
            }
            (JwksStep::Proceed, Err(Response { status, headers, body, .. })) => {
                host.respond(id, PlainResponse { status, headers, body: body.into() });
            }
            (JwksStep::Unavailable(reason), _) => host.respond(id, HostError::unchecked_token(&reason)),
            (JwksStep::Wait, _) => {
                self.waiting.push(id);
                // Another instance may be the one that fetches.
                self.reread_at = self.entry.as_ref().map(|_| cx.clock.steady() + Duration::from_millis(WAIT_MS));
            }
            (JwksStep::Fetch, _) => {
                self.waiting.push(id);
                self.refresh(cx);
            }
        }
    }

    pub fn due(&self) -> Option<Duration> {
        self.reread_at
    }

    pub fn advance(&mut self, cx: &mut Context) {
        if cx.clock.take_due(&mut self.reread_at) {
            self.read_stored(cx);
        }
    }

    /// Reads the shared keys, unless an operation is in progress that ends the requests' wait.
    fn read_stored(&self, cx: &mut Context) {
        let is_busy = cx.commands.operations.values().any(|it| matches!(it, PendingOperation::Jwks(_)));
        if let Some(key) = self.entry.as_ref().filter(|_| !is_busy).map(JwksStoreEntry::key) {
            cx.commands.begin(PendingOperation::Jwks(JwksOperation::Read), |id| Command::StoreGet((id, key)));
        }
    }

    fn refresh(&mut self, cx: &mut Context) {
        self.cache.iter_mut().for_each(|cache| cache.begin_fetch(cx.clock.wall_ms()));
        // Fetch only after the attempt is stored. Otherwise every new instance would fetch.
        if !self.store(cx, JwksOperation::StoreAttempt) {
            fetch(cx);
        }
    }

    /// Begins to store the cache. Returns `false` if it is not shared.
    fn store(&self, cx: &mut Context, operation: JwksOperation) -> bool {
        let (Some(entry), Some(cache)) = (&self.entry, &self.cache) else { return false };
        let (key, value) = (entry.key(), entry.encode(cache));
        cx.commands.begin(PendingOperation::Jwks(operation), |id| Command::StorePut((id, key, value)));
        true
    }

    pub fn complete(&mut self, host: &mut Host, queue: &mut RequestQueue, operation: JwksOperation, outcome: Outcome) {
        match (operation, outcome) {
            (JwksOperation::Read, Outcome::Failed(reason)) => {
                take(&mut self.waiting)
                    .into_iter()
                    .for_each(|id| host.respond(id, HostError::unchecked_token(&reason)));
            }
            (JwksOperation::Read, Outcome::Value(value)) => self.adopt(&mut host.cx, &value),
            (JwksOperation::StoreAttempt, Outcome::Done) => return fetch(&mut host.cx),
            (JwksOperation::StoreAttempt | JwksOperation::Fetch, outcome) => {
                self.finish_fetch(&mut host.cx, outcome);
                if self.store(&mut host.cx, JwksOperation::StoreResult) {
                    return;
                }
            }
            (JwksOperation::StoreResult, Outcome::Failed(reason)) => host.cx.log("warn", reason),
            (JwksOperation::Read | JwksOperation::StoreResult, _) => {}
        }
        for id in take(&mut self.waiting) {
            if host.cx.state.is_leaving || host.cx.has_stopped() {
                host.respond(id, HostError::no_replica(&host.cx.stop_message()));
            } else {
                self.check_token(host, queue, id, true);
            }
        }
    }

    /// Adopts the stored cache `value` if another instance has updated it.
    fn adopt(&mut self, cx: &mut Context, value: &[u8]) {
        if let (Some(entry), Some(cache)) = (&self.entry, &mut self.cache)
            && let Some(stored) = entry.decode_newer(value, cache)
            && cx.replica.set_jwks(stored.jwks().unwrap_or(r#"{"keys":[]}"#)).is_ok()
        {
            *cache = stored;
        }
    }

    fn finish_fetch(&mut self, cx: &mut Context, outcome: Outcome) {
        let body = match outcome {
            Outcome::Value(body) => Ok(body),
            Outcome::Fetched((status, _, body)) => check_status(status).map(|()| body),
            other => Err(other.into_error()),
        };
        let result = body.and_then(decode_body).and_then(|json| cx.replica.set_jwks(&json).map(|()| json));
        match (&result, take(&mut self.delays_start)) {
            (Ok(_), true) => cx.connect(),
            (Ok(_), false) => {}
            (Err(reason), true) => cx.fail(FailureKind::Config, load_error(reason)),
            (Err(reason), false) => cx.log("warn", load_error(reason)),
        }
        if let Some(cache) = &mut self.cache {
            cache.finish_fetch(result, cx.clock.wall_ms());
        }
    }
}

fn fetch(cx: &mut Context) {
    let Some(provider) = &cx.settings.provider else { return };
    cx.commands.begin(PendingOperation::Jwks(JwksOperation::Fetch), |id| match &provider.jwks {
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
