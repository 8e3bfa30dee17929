//! Parses the URLs that triggers call, and checks them against the `trigger-hosts` allowlist.
//!
//! The HTTP client that sends the request parses each URL again. If the two parsers disagreed, a
//! URL could bypass the allowlist, so only a simple subset of RFC 3986 is accepted.

use std::fmt;
use std::net::Ipv6Addr;

use crate::error::quoted;

const URL_MAX_BYTES: usize = 2_048;

/// A validated `http` or `https` URL.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    is_secure: bool,
    /// The host name or IP address, in lowercase.
    host: String,
    /// The port, or `None` for the scheme's default port.
    port: Option<u16>,
    /// The path and query string.
    target: String,
}

impl Url {
    /// Parses an absolute URL. Error messages do not quote the URL, because it may contain a
    /// secret.
    pub fn parse(text: &str) -> Result<Self, String> {
        if text.len() > URL_MAX_BYTES {
            return Err(format!("the URL is longer than {URL_MAX_BYTES} bytes"));
        }
        if !text.bytes().all(|byte| byte.is_ascii_graphic() && !b"\"<>\\^`{|}".contains(&byte)) {
            return Err("the URL has a character that must be percent-encoded".into());
        }
        let (is_secure, rest) = match text.split_once("://") {
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("http") => (false, rest),
            Some((scheme, rest)) if scheme.eq_ignore_ascii_case("https") => (true, rest),
            _ => return Err("the URL must begin with http:// or https://".into()),
        };
        let rest = rest.split('#').next().unwrap_or_default();
        let (authority, target) = rest.split_at(rest.find(['/', '?']).unwrap_or(rest.len()));
        let (host, port) =
            host_and_port(authority).ok_or("the URL must have a host, an optional port, and no user or password")?;
        let port = port.filter(|port| *port != default_port(is_secure));
        Ok(Self {
            is_secure,
            host,
            port,
            target: format!("{}{target}", if target.starts_with('/') { "" } else { "/" }),
        })
    }

    /// Resolves a redirect's `Location` header against this URL. Rejects a downgrade from `https`
    /// to `http`.
    pub fn follow(&self, location: &str) -> Result<Self, String> {
        let has_scheme = location.split(['/', '?', '#']).next().is_some_and(|first| first.contains(':'));
        let path = self.path();
        let next = Self::parse(&match location.as_bytes() {
            _ if has_scheme => location.to_owned(),
            [b'/', b'/', ..] => format!("{}:{location}", self.scheme()),
            [b'/', ..] => format!("{}{location}", self.origin()),
            [b'?', ..] => format!("{}{path}{location}", self.origin()),
            _ => format!("{}{}{location}", self.origin(), path.trim_end_matches(|letter| letter != '/')),
        })?;
        if self.is_secure && !next.is_secure {
            Err("the redirect would downgrade from https to http".into())
        } else {
            Ok(next)
        }
    }

    /// Returns the path without the query string.
    pub fn path(&self) -> &str {
        self.target.split('?').next().unwrap_or_default()
    }

    fn scheme(&self) -> &'static str {
        if self.is_secure { "https" } else { "http" }
    }

    /// Returns the host, followed by the port unless it is the scheme's default.
    pub fn authority(&self) -> String {
        self.port.map_or_else(|| self.host.clone(), |port| format!("{}:{port}", self.host))
    }

    /// Returns the scheme and authority, such as `https://example.com:8443`.
    pub fn origin(&self) -> String {
        format!("{}://{}", self.scheme(), self.authority())
    }
}

impl fmt::Display for Url {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}", self.origin(), self.target)
    }
}

fn default_port(is_secure: bool) -> u16 {
    if is_secure { 443 } else { 80 }
}

fn host_and_port(authority: &str) -> Option<(String, Option<u16>)> {
    let (host, port) = match authority.rsplit_once(':').filter(|(_, port)| !port.ends_with(']')) {
        Some((host, port)) if port.bytes().all(|byte| byte.is_ascii_digit()) => {
            (host, Some(port.parse().ok().filter(|port| *port > 0)?))
        }
        Some(_) => return None,
        None => (authority, None),
    };
    let is_valid = match host.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')) {
        Some(address) => address.parse::<Ipv6Addr>().is_ok(),
        None => !host.is_empty() && host.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-_".contains(&byte)),
    };
    is_valid.then(|| (host.to_ascii_lowercase(), port))
}

/// The allowlist of hosts and ports that triggers may call.
#[derive(Clone, Debug, Default)]
pub struct TriggerHosts(Vec<(String, Option<u16>)>);

impl TriggerHosts {
    /// Parses a comma-separated list of `HOST` or `HOST:PORT` entries.
    pub fn parse(list: &str) -> Result<Self, String> {
        let entries = list.split(',').map(str::trim).filter(|entry| !entry.is_empty());
        let host = |entry| {
            host_and_port(entry)
                .ok_or_else(|| format!("each entry of trigger-hosts must be HOST or HOST:PORT, not {}", quoted(entry)))
        };
        entries.map(host).collect::<Result<_, _>>().map(Self)
    }

    /// Returns an error unless the URL's host and port are on the allowlist.
    pub fn check(&self, url: &Url) -> Result<(), String> {
        let has_port =
            |port: Option<u16>| port == url.port || port == Some(url.port.unwrap_or(default_port(url.is_secure)));
        match self.0.iter().any(|(host, port)| *host == url.host && has_port(*port)) {
            true => Ok(()),
            false => Err(format!("the setting trigger-hosts does not list {}", url.authority())),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    #[test]
    fn only_listed_hosts_and_ports_pass() {
        let hosts = TriggerHosts::parse("Hooks.example, 127.0.0.1:9000,[::1]:443,").unwrap();
        let passes = |text| Url::parse(text).and_then(|url| hosts.check(&url)).is_ok();
        for text in
            ["http://hooks.example", "HTTPS://HOOKS.example:443?a#b", "http://127.0.0.1:9000/a@b", "https://[::1]/"]
        {
            assert!(passes(text), "{text}");
        }
        let others = [
            "http://hooks.example:81/",
            "http://127.0.0.1/",
            "http://[::1]/",
            "http://hooks.example.other.example/",
            "http://hooks.example@other.example/",
            "http://other.example#@hooks.example/",
            "http://hooks.example\\@other.example/",
            "http://hooks.example:80:80/",
            "http://hooks.example/a b",
            "ftp://hooks.example/",
        ];
        others.into_iter().for_each(|text| assert!(!passes(text), "{text}"));
        assert_eq!(
            TriggerHosts::parse("a,https://b").unwrap_err(),
            r#"each entry of trigger-hosts must be HOST or HOST:PORT, not "https://b""#
        );
    }

    #[test]
    fn redirects_are_resolved() {
        let from = Url::parse("https://a.example:8/x/y?q=/1").unwrap();
        let cases = [("z", "/x/z"), ("/z?u=http://b", "/z?u=http://b"), ("?r", "/x/y?r")];
        for (location, target) in cases {
            assert_eq!(from.follow(location).unwrap().to_string(), format!("https://a.example:8{target}"));
        }
        assert_eq!(from.follow("//b.example").unwrap().to_string(), "https://b.example/");
        assert!(from.follow("http://a.example:8/").is_err() && from.follow("file:/x").is_err());
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 4_000, rng_seed: RngSeed::Fixed(26), ..ProptestConfig::default() })]

        #[test]
        fn accepted_urls_round_trip(text in r"https?://[aB1.:@\[\]/?#%\\ é]{0,10}") {
            if let Ok(url) = Url::parse(&text) {
                prop_assert_eq!(Url::parse(&url.to_string()), Ok(url.clone()));
                prop_assert!(!url.authority().contains(['@', '/', '?', '#', '%']));
                prop_assert!(TriggerHosts::parse(&url.authority()).unwrap().check(&url).is_ok());
            }
        }
    }
}
