//! The origin policy and the identity provider's keys.

use dayfly_amqp::Secret;
use dayfly_common::http::origin::{OriginPolicy, OriginRejection, cors_headers, preflight_headers};
use dayfly_common::jwks::{JwksCache, load_error};
use dayfly_common::settings::{JwksSource, table};

use crate::message::{PlainResponse, header};
use crate::replica::api::Request;
use crate::replica::{access, identity};
use crate::settings::ComponentSettings;
use crate::wit::Caller;

pub struct AccessControl {
    pub policy: OriginPolicy,
    pub needs_token: bool,
    /// The identity provider's keys, unless the setting itself contains them.
    pub cache: Option<JwksCache>,
    /// Requests that wait for the provider's keys.
    pub waiting: Vec<u32>,
    /// Whether the start waits for the file with the provider's keys.
    pub delays_start: bool,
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
