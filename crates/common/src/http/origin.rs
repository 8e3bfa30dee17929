//! The origin policy: which web pages may send requests to a replica.
//!
//! A browser names the requesting page in the `Origin` header, and shows the response to the page
//! only if the CORS headers permit it. With DNS rebinding, a page makes its own host name resolve
//! to this machine, so the request looks same-origin but has an unknown `Host` header. Clients
//! other than browsers send no `Origin` header.

use std::net::IpAddr;

/// The `Origin` and `Host` header values that a server accepts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct OriginPolicy {
    /// The allowed origin patterns. `*` allows all origins.
    pub origins: Vec<String>,
    /// Additional host names under which this server may be addressed.
    pub hosts: Vec<String>,
    /// Whether to reject unknown `Host` values, which indicate a DNS rebinding attack. Enabled, for
    /// example, when the server listens on a loopback address.
    pub check_host: bool,
}

/// The header value for which the origin policy rejected a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum OriginRejection {
    /// The `Origin` is not allowed.
    Origin(String),
    /// The `Host` is not a known name of this server.
    Host(String),
}

/// A list of HTTP header names and values.
pub type Headers = Vec<(&'static str, String)>;

impl OriginPolicy {
    /// Checks a request against the policy. `host_header` is the requested host, including its
    /// port.
    ///
    /// # Errors
    /// Returns the host or origin that is not allowed.
    pub fn admit(&self, host_header: Option<&str>, origin: Option<&str>) -> Result<(), OriginRejection> {
        if let Some(host_header) = host_header.filter(|host_header| self.check_host && !self.is_own(host_header)) {
            return Err(OriginRejection::Host(host_of(host_header).to_owned()));
        }
        let Some(origin) = origin else { return Ok(()) };
        let authority = origin.split_once("://").map(|(_, authority)| authority);
        let is_allowed = self.origins.iter().any(|known| matches_origin(known, origin))
            || authority.is_some_and(is_loopback)
            // A same-origin request is allowed if the host name is known to be ours.
            || authority.is_some_and(|authority| Some(authority) == host_header && self.is_own(authority));
        if is_allowed { Ok(()) } else { Err(OriginRejection::Origin(origin.to_owned())) }
    }

    /// Returns the policy for a request to `host_header`, on a platform that does not reveal where
    /// it listens, or `None` if all origins are allowed.
    ///
    /// An application on `localhost` is private and must be protected from arbitrary web pages. A
    /// deployed one relies on its operator's access control, unless origins or hosts are listed.
    pub fn for_application(&self, host_header: Option<&str>) -> Option<Self> {
        let check_host = !self.hosts.is_empty();
        if self.origins.is_empty() && !check_host && !host_header.is_some_and(is_loopback) {
            return None;
        }
        // Without a list of hosts, assume that the request names this application.
        let own = host_header.filter(|_| !check_host).map(|host| host_of(host).to_owned());
        Some(Self { origins: self.origins.clone(), hosts: self.hosts.iter().cloned().chain(own).collect(), check_host })
    }

    /// Returns whether `authority` is an IP address, which cannot be rebound, or a known name of
    /// this server.
    fn is_own(&self, authority: &str) -> bool {
        let host = host_of(authority);
        address(host).is_some()
            || is_loopback(authority)
            || self.hosts.iter().any(|known| known.eq_ignore_ascii_case(host))
    }
}

/// Returns whether `origin` matches an allowed pattern. `*` matches any origin,
/// `https://*.shop.example` any subdomain, and `http://10.0.0.5:*` any port.
fn matches_origin(known: &str, origin: &str) -> bool {
    let (known, origin) = (known.to_ascii_lowercase(), origin.to_ascii_lowercase());
    let (Some((scheme, known_authority)), Some((other, authority))) =
        (known.split_once("://"), origin.split_once("://"))
    else {
        return known == "*" || known == origin;
    };
    // Browsers omit the scheme's default port.
    let default_port = if scheme == "https" { ":443" } else { ":80" };
    let known_authority = known_authority.strip_suffix(default_port).unwrap_or(known_authority);
    let (host, authority) = match known_authority.strip_suffix(":*") {
        Some(host) => (host, host_of(authority)),
        None => (known_authority, authority),
    };
    let is_host = match host.strip_prefix('*') {
        Some("") => true,
        Some(parent) if parent.starts_with('.') => authority.ends_with(parent),
        _ => authority == host,
    };
    scheme == other && is_host
}

/// Strips the port from an authority.
pub fn host_of(authority: &str) -> &str {
    match authority.rsplit_once(':') {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => host,
        _ => authority,
    }
}

fn address(host: &str) -> Option<IpAddr> {
    host.trim_start_matches('[').trim_end_matches(']').parse().ok()
}

/// Returns whether the authority's host is `localhost`, a subdomain of it, or a loopback address.
pub fn is_loopback(authority: &str) -> bool {
    let host = host_of(authority).trim_end_matches('.').to_ascii_lowercase();
    host == "localhost" || host.ends_with(".localhost") || address(&host).is_some_and(|address| address.is_loopback())
}

/// Returns the headers of the 204 response to a CORS preflight from an allowed origin, or `None` if
/// the request is not a preflight. `header` looks up a request header by name.
pub fn preflight_headers<'a>(method: &str, header: impl Fn(&str) -> Option<&'a str>) -> Option<Headers> {
    header("access-control-request-method").filter(|_| method == "OPTIONS")?;
    let methods = ("access-control-allow-methods", "GET, HEAD, POST, PUT, DELETE".to_owned());
    // Let the browser cache the preflight for two hours, the longest that Chromium allows.
    let age = ("access-control-max-age", "7200".to_owned());
    let names = header("access-control-request-headers");
    let names = names.map(|names| ("access-control-allow-headers", names.to_owned()));
    Some([methods, age].into_iter().chain(names).collect())
}

/// Returns the CORS headers that let a page from this allowed origin read a response.
pub fn cors_headers(origin: &str) -> Headers {
    vec![
        ("access-control-allow-origin", origin.to_owned()),
        ("access-control-expose-headers", "*".to_owned()),
        ("vary", "origin".to_owned()),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(check_host: bool) -> OriginPolicy {
        let own = |text: &str| vec![text.to_owned()];
        OriginPolicy { origins: own("https://shop.example"), hosts: own("box.lan"), check_host }
    }

    #[test]
    fn unknown_hosts_are_rejected_on_loopback() {
        let names = [
            "localhost:8080",
            "LOCALHOST",
            "app.localhost:1",
            "127.0.0.1:8080",
            "[::1]:8080",
            "0.0.0.0:1",
            "Box.lan:8",
        ];
        for host in names {
            assert_eq!(policy(true).admit(Some(host), None), Ok(()), "{host}");
        }
        for host in ["evil.example:8080", "localhost.evil.example", "127.0.0.1.evil.example", "x"] {
            let rejected = policy(true).admit(Some(host), None);
            assert_eq!(rejected, Err(OriginRejection::Host(host_of(host).to_owned())));
            assert_eq!(policy(false).admit(Some(host), None), Ok(()), "nodes are reached by their names");
        }
    }

    #[test]
    fn an_application_restricts_origins_on_localhost_or_by_its_settings() {
        let open = OriginPolicy::default();
        let shop = OriginPolicy { hosts: Vec::new(), ..policy(false) };
        let named = OriginPolicy { hosts: vec!["db.example".to_owned()], ..OriginPolicy::default() };
        for (settings, host, origin, expected) in [
            (&open, "127.0.0.1:3000", "https://evil.example", false),
            (&open, "localhost:3000", "http://localhost:5173", true),
            (&open, "db.example", "https://shop.example", true),
            (&shop, "localhost:3000", "https://shop.example", true),
            (&shop, "db.example", "https://shop.example", true),
            (&shop, "db.example", "https://db.example", true),
            (&shop, "db.example", "https://evil.example", false),
            (&named, "db.example", "https://db.example", true),
            (&named, "evil.example:3000", "http://evil.example:3000", false),
        ] {
            let policy = settings.for_application(Some(host));
            let is_allowed = policy.is_none_or(|policy| policy.admit(Some(host), Some(origin)).is_ok());
            assert_eq!(is_allowed, expected, "{settings:?} {host} {origin}");
        }
    }

    #[test]
    fn local_and_listed_origins_are_allowed() {
        for check_host in [true, false] {
            let admit = |origin| policy(check_host).admit(Some("10.0.0.5:8080"), Some(origin));
            for origin in [
                "http://localhost:5173",
                "http://127.0.0.1",
                "http://[::1]:3000",
                "https://shop.example",
                "http://10.0.0.5:8080",
            ] {
                assert_eq!(admit(origin), Ok(()), "{origin}");
            }
            for origin in [
                "https://evil.example",
                "http://shop.example",
                "null",
                "",
                "http://localhost.evil.example",
                "http://10.0.0.5",
            ] {
                assert_eq!(admit(origin), Err(OriginRejection::Origin(origin.to_owned())));
            }
        }
        let rebound = policy(false).admit(Some("evil.example:8080"), Some("http://evil.example:8080"));
        assert!(rebound.is_err(), "DNS rebinding must be rejected");
        for (known, good, bad) in [
            ("https://*.shop.example", "https://www.shop.example", "https://shop.example.evil"),
            ("https://shop.example:443", "https://shop.example", "https://shop.example:8443"),
            ("http://192.168.1.5:*", "http://192.168.1.5:3000", "http://192.168.1.55"),
            ("https://*", "https://a.b", "http://a.b"),
            ("null", "null", "http://null"),
        ] {
            assert!(matches_origin(known, good) && !matches_origin(known, bad), "{known}");
        }
        let all = OriginPolicy { origins: vec!["*".to_owned()], ..OriginPolicy::default() };
        assert_eq!(all.admit(Some("h"), Some("null")), Ok(()));
    }
}
