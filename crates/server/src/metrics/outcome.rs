//! Separates failed requests from the 5xx responses that a healthy server sends too.

use hyper::http::request::Parts;

/// The values of the label `code`. Each is always exported, so that its first failure shows as an
/// increase. The last one stands for all remaining codes.
pub const FAILURE_CODES: [&str; 10] = [
    "busy",
    "no_replica",
    "not_stored",
    "not_yet",
    "store_full",
    "too_many_waits",
    "unconfirmed",
    "view_too_large",
    "wrong_key",
    "other",
];

/// What a response says about the server's health.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResponseOutcome {
    /// A status below 500.
    Served(u16),
    /// A 5xx status that is part of the protocol, such as the end of a wait.
    Expected,
    /// Any other 5xx status. Holds an index into [`FAILURE_CODES`].
    Failed(usize),
}

impl ResponseOutcome {
    /// Classifies a response. `error_code` is only called for a 5xx status.
    pub fn of(request: &Parts, status: u16, error_code: impl FnOnce() -> Option<String>) -> Self {
        if status < 500 {
            return Self::Served(status);
        }
        let code = error_code().unwrap_or_default();
        if is_expected(request, &code) {
            return Self::Expected;
        }
        Self::Failed(FAILURE_CODES.iter().position(|known| *known == code).unwrap_or(FAILURE_CODES.len() - 1))
    }
}

fn is_expected(request: &Parts, code: &str) -> bool {
    match code {
        // The probe has worked. Each reason for not being ready has its own metric.
        _ if request.uri.path() == "/readyz" => true,
        // Without a threshold, a fresh read waits only for the broker and the combiner.
        "not_yet" => has_threshold(request) || !has_header(request, "dayfly-fresh", "true"),
        "no_rights" | "not_grouped" => true,
        // A cache learns in this way that it must evict.
        "store_full" => has_header(request, "prefer", "store-percent="),
        _ => false,
    }
}

/// Returns whether the request has the parameter `until`.
pub fn has_threshold(request: &Parts) -> bool {
    request.uri.query().unwrap_or_default().split('&').any(|parameter| parameter.starts_with("until="))
}

fn has_header(request: &Parts, name: &str, part: &str) -> bool {
    request.headers.get_all(name).iter().any(|value| value.to_str().is_ok_and(|value| value.contains(part)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &str = "/v1/data/gcounter/n";
    const FRESH: (&str, &str) = ("dayfly-fresh", "true");
    const WAIT: (&str, &str) = ("prefer", "wait=1");

    fn failure_code(uri: &str, (name, value): (&str, &str), code: &str) -> Option<&'static str> {
        let (request, ()) = hyper::Request::builder().uri(uri).header(name, value).body(()).unwrap().into_parts();
        match ResponseOutcome::of(&request, 503, || Some(code.to_owned())) {
            ResponseOutcome::Failed(index) => Some(FAILURE_CODES[index]),
            ResponseOutcome::Expected | ResponseOutcome::Served(_) => None,
        }
    }

    #[test]
    fn waits_and_hints_are_not_failures() {
        for code in ["not_yet", "no_rights", "not_grouped"] {
            assert_eq!(failure_code(KEY, WAIT, code), None, "{code}");
        }
        assert_eq!(failure_code("/v1/data/gcounter/n?until=3", FRESH, "not_yet"), None);
        assert_eq!(failure_code(KEY, ("prefer", "wait=1, store-percent=80"), "store_full"), None);
        assert_eq!(failure_code("/readyz", WAIT, "bootstrapping"), None);
    }

    #[test]
    fn failures_keep_their_code() {
        for code in ["busy", "no_replica", "not_stored", "store_full", "too_many_waits", "unconfirmed"] {
            assert_eq!(failure_code("/v1/data/gcounter/n?until=3", WAIT, code), Some(code));
        }
        assert_eq!(failure_code(KEY, FRESH, "not_yet"), Some("not_yet"));
        assert_eq!(failure_code("/healthz", WAIT, ""), Some("other"));
    }
}
