//! The origin policy and the identity provider's keys.

use std::time::Duration;

use dayfly_amqp::Secret;
use dayfly_common::http::HostError;
use dayfly_common::http::origin::{OriginPolicy, cors_headers, preflight_headers};
use dayfly_common::jwks::{JwksCache, JwksStoreEntry, load_error};
use dayfly_common::settings::{JwksSource, table};

use crate::message::{PlainResponse, header};
use crate::replica::api::Request;
use crate::replica::{access, identity};
use crate::settings::RuntimeSettings;
use crate::wit::Caller;

/// A step of obtaining the identity provider's keys.
pub enum JwksOperation {
    Read,
    StoreAttempt,
    Fetch,
    StoreResult,
}

pub struct AccessControl {
    policy: OriginPolicy,
    /// Whether the platform passes on only requests for the application's own host names.
    pub trusts_host: bool,
    pub needs_token: bool,
    /// The identity provider's keys, unless the setting itself contains them.
    pub cache: Option<JwksCache>,
    /// Where instances share the cache, if they do.
    pub entry: Option<JwksStoreEntry>,
    /// When to read the shared cache again, because another instance is fetching the keys.
    pub reread_at: Option<Duration>,
    /// Requests that wait for the provider's keys.
    pub waiting: Vec<u32>,
    /// Whether the start waits for the file with the provider's keys.
    pub delays_start: bool,
}

impl AccessControl {
    /// Passes the keys and the identity provider to the replica.
    pub fn new(settings: &RuntimeSettings) -> Result<Self, String> {
        let RuntimeSettings { values, shared, provider, .. } = settings;
        let keys = |setting| values.secret_given(setting).map(Secret::expose);
        access::set_keys(&shared.cluster, keys(&table::TOKEN_KEYS), keys(&table::CLUSTER_KEYS))?;
        let (mut cache, mut entry) = (None, None);
        if let Some(provider) = provider {
            identity::set_provider(&provider.issuer, &provider.audiences, &provider.rules, provider.claim.as_deref())?;
            match &provider.jwks {
                JwksSource::Inline(json) => identity::set_jwks(json).map_err(|reason| load_error(&reason))?,
                JwksSource::Url(_) | JwksSource::File(_) => cache = Some(JwksCache::new(provider.refresh_ms)),
            }
            if let JwksSource::Url(url) = &provider.jwks {
                entry = settings.jwks_store_entry(&url.to_string());
            }
        }
        let list = |setting| values.list_given(setting).unwrap_or_default().to_vec();
        let (origins, hosts) = (list(&table::ALLOW_ORIGIN), list(&table::ALLOW_HOST));
        Ok(Self {
            policy: OriginPolicy { origins, hosts, check_host: true },
            trusts_host: false,
            needs_token: provider.is_some() || values.is_given(&table::TOKEN_KEYS),
            cache,
            entry,
            reread_at: None,
            waiting: Vec::new(),
            delays_start: provider.as_ref().is_some_and(|provider| matches!(provider.jwks, JwksSource::File(_))),
        })
    }

    /// Adopts the stored cache `value` if another instance has updated it.
    pub fn adopt(&mut self, value: &[u8]) {
        if let (Some(entry), Some(cache)) = (&self.entry, &mut self.cache)
            && let Some(stored) = entry.decode_newer(value, cache)
            && identity::set_jwks(stored.jwks().unwrap_or(r#"{"keys":[]}"#)).is_ok()
        {
            *cache = stored;
        }
    }

    /// Returns the request's allowed origin, or else a rejection or the response to a preflight.
    pub fn admit_origin(
        &mut self,
        caller: Caller,
        request: &Request,
        settings: &RuntimeSettings,
    ) -> Result<Option<String>, PlainResponse> {
        self.policy.check_host = match caller {
            Caller::Trusted => return Ok(None),
            Caller::Loopback | Caller::Mounted => true,
            Caller::Network | Caller::Internal => !self.policy.hosts.is_empty(),
        };
        let header = |name: &str| header(&request.headers, name);
        let Some(policy) = settings.origin_policy(&self.policy, header("host")) else { return Ok(None) };
        let is_own = |origin: &str| {
            self.trusts_host && origin.split_once("://").is_some_and(|(_, authority)| Some(authority) == header("host"))
        };
        let admitted = policy.admit(header("host"), header("origin").filter(|origin| !is_own(origin)));
        let setting = |name: &str| format!("the setting {}", settings.values.spelling(name));
        admitted.map_err(|rejection| HostError::foreign(&rejection, setting))?;
        match header("origin").zip(preflight_headers(&request.method, header)) {
            Some((origin, headers)) => Err(PlainResponse::new(204, "").with(headers).with(cors_headers(origin))),
            None => Ok(header("origin").map(str::to_owned)),
        }
    }
}
