//! Decides when a host fetches an identity provider's JSON Web Key Set (JWKS), without doing I/O.
//!
//! Only requests start a fetch, and ages are measured on the wall clock. The policy therefore needs
//! no timer, and also works in a process that is frozen between requests.

mod stored;
#[cfg(test)]
mod tests;

pub use stored::JwksStoreEntry;

/// Maximum size of a JWKS.
pub const JWKS_BYTES_MAX: usize = 256 << 10;
/// Timeout of a fetch, including its response body.
pub const FETCH_TIMEOUT_MS: u64 = 5_000;
/// How long a request sleeps after [`JwksStep::Wait`].
pub const WAIT_MS: u64 = 10;
/// Minimum pause between fetches, unless the refresh interval is shorter.
const REFETCH_MS: u64 = 10_000;
/// A fetch that has not finished after this time is assumed to have died with its instance.
const ABANDONED_MS: u64 = 2 * FETCH_TIMEOUT_MS;
/// How long keys remain usable after their refresh became due, to bridge a provider outage.
const GRACE_MS: u64 = 3_600_000;

/// The latest JWKS, and the state of fetching it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JwksCache {
    refresh_ms: u64,
    /// Counts the changes, so that instances that share a store can recognize the newer state.
    revision: u64,
    /// The latest valid JWKS, and when it was fetched.
    keys: Option<(String, u64)>,
    /// When the latest fetch finished, or when it began if it is still in progress.
    attempted_ms: Option<u64>,
    is_fetching: bool,
    /// The error of the latest finished fetch.
    error: Option<String>,
}

/// The host's next action for a request whose token depends on the provider's keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JwksStep {
    /// Use the result of `access.check`.
    Proceed,
    /// Call [`JwksCache::begin_fetch`], fetch the keys, pass them to the component, call
    /// [`JwksCache::finish_fetch`], and check the token again.
    Fetch,
    /// Another request is fetching the keys. Check the token again after [`WAIT_MS`].
    Wait,
    /// Respond with 503 and this reason, even if `access.check` accepted the token.
    Unavailable(String),
}

impl JwksCache {
    /// Creates an empty cache whose keys are refreshed once they are `refresh_ms` old.
    pub fn new(refresh_ms: u64) -> Self {
        Self { refresh_ms, revision: 0, keys: None, attempted_ms: None, is_fetching: false, error: None }
    }

    /// Returns the latest valid JWKS.
    pub fn jwks(&self) -> Option<&str> {
        self.keys.as_ref().map(|(json, _)| json.as_str())
    }

    /// Returns the next action, given whether the cached keys verified the token's signature.
    pub fn step(&self, is_verified: bool, now_ms: u64) -> JwksStep {
        // Use the absolute difference, so that setting the clock back cannot suspend refreshing.
        let age = |at_ms: Option<u64>| at_ms.map_or(u64::MAX, |at_ms| at_ms.abs_diff(now_ms));
        let keys_age = age(self.keys.as_ref().map(|(_, at_ms)| *at_ms));
        let pause_ms = if self.is_fetching { ABANDONED_MS } else { REFETCH_MS.min(self.refresh_ms) };
        if is_verified && keys_age < self.refresh_ms {
            return JwksStep::Proceed;
        }
        if age(self.attempted_ms) >= pause_ms {
            return JwksStep::Fetch;
        }
        match &self.error {
            // Overdue keys are used only after a refresh has failed.
            Some(_) if is_verified && keys_age < self.refresh_ms + GRACE_MS => JwksStep::Proceed,
            _ if self.is_fetching => JwksStep::Wait,
            Some(error) => JwksStep::Unavailable(load_error(error)),
            None => JwksStep::Proceed,
        }
    }

    /// Records that a fetch has begun, which keeps other requests from starting one.
    pub fn begin_fetch(&mut self, now_ms: u64) {
        self.revision += 1;
        (self.attempted_ms, self.is_fetching) = (Some(now_ms), true);
    }

    /// Records a JWKS that the component has accepted, or the reason why there is none.
    pub fn finish_fetch(&mut self, result: Result<String, String>, now_ms: u64) {
        self.revision += 1;
        (self.attempted_ms, self.is_fetching) = (Some(now_ms), false);
        match result {
            Ok(json) => (self.keys, self.error) = (Some((json, now_ms)), None),
            Err(error) => self.error = Some(error),
        }
    }
}

/// Formats the reason for a failed fetch as a complete message.
pub fn load_error(reason: &str) -> String {
    format!("cannot load the identity provider's keys from token-jwks: {reason}")
}

/// Checks the HTTP status of a JWKS response. A redirect is an error, since it could leave HTTPS.
pub fn check_status(status: u16) -> Result<(), String> {
    match status {
        200 => Ok(()),
        300..400 => Err(format!("the server responded with a redirect ({status}): configure the final URL")),
        _ => Err(format!("the server responded with status {status}")),
    }
}

/// Converts a JWKS to text. The caller can stop reading once it has more than [`JWKS_BYTES_MAX`].
pub fn decode_body(bytes: Vec<u8>) -> Result<String, String> {
    if bytes.len() > JWKS_BYTES_MAX {
        return Err(format!("the JWKS is larger than {} KiB", JWKS_BYTES_MAX >> 10));
    }
    String::from_utf8(bytes).map_err(|_| "the JWKS is not UTF-8".to_owned())
}
