//! Decides which callers and web pages may use the API.

use dayfly_common::http::HostError;
use dayfly_common::http::origin::{OriginPolicy, cors_headers, preflight_headers};
use dayfly_common::settings::access::{self, is_behind_proxy};
use dayfly_common::settings::table;

use crate::message::{PlainResponse, header};
use crate::mode;
use crate::replica::Request;
use crate::settings::RuntimeSettings;
use crate::wit::Caller;

pub struct Origins {
    policy: OriginPolicy,
    /// Whether the platform passes on only requests for the application's own host names.
    pub trusts_host: bool,
}

impl Origins {
    pub fn new(settings: &RuntimeSettings) -> Self {
        let list = |setting| settings.values.list_given(setting).unwrap_or_default().to_vec();
        let (origins, hosts) = (list(&table::ALLOW_ORIGIN), list(&table::ALLOW_HOST));
        Self { policy: OriginPolicy { origins, hosts, check_host: true }, trusts_host: false }
    }

    /// Returns the request's allowed origin, or else a rejection or the response to a preflight.
    pub fn admit(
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
        let Some(policy) = mode::origin_policy(settings, &self.policy, header("host")) else { return Ok(None) };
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

/// Returns the response to `caller` if the API is closed to it.
pub fn closed_error(settings: &RuntimeSettings, caller: Caller) -> Option<HostError> {
    match caller {
        Caller::Trusted | Caller::Internal => None,
        Caller::Loopback if !is_behind_proxy(&settings.values) => None,
        Caller::Loopback | Caller::Mounted | Caller::Network => access::closed_error(&settings.values),
    }
}
