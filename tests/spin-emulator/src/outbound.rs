//! Implements `allowed_outbound_hosts`, the list of addresses to which a guest may connect.

use std::net::{IpAddr, SocketAddr};

use anyhow::{Context, Result};
use axum::http::Uri;

/// The parsed entries of `allowed_outbound_hosts`.
///
/// A `tcp://HOST:PORT` entry applies to sockets. As in Spin, it is compared with the IP address, so
/// a name such as `localhost` is accepted but never matches. `*` matches any host or port, and
/// `10.0.0.0/8` matches a network.
///
/// An `http://` or `https://` entry applies to the HTTP client. It also matches host names, and its
/// port defaults to that of the scheme. Spin's other clients are not supported.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AllowedHosts {
    hosts: Vec<(HostPattern, Option<u16>)>,
    /// The scheme, host and port of each HTTP entry. A port of `None` matches any port.
    origins: Vec<(String, String, Option<u16>)>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum HostPattern {
    Any,
    /// An IP network: a base address and a prefix length in bits.
    Network(IpAddr, u32),
    /// A host name, which never matches an IP address.
    Name,
}

impl HostPattern {
    fn parse(text: &str) -> Option<Self> {
        if text == "*" {
            return Some(Self::Any);
        }
        let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let address = address.strip_prefix('[').and_then(|rest| rest.strip_suffix(']')).unwrap_or(address);
        match (address.parse::<IpAddr>(), bits) {
            (Ok(address), None) => Some(Self::Network(address, width(address))),
            (Ok(address), Some(bits)) => {
                let bits = bits.parse().ok().filter(|bits| *bits <= width(address))?;
                Some(Self::Network(address, bits))
            }
            (Err(_), None) if !text.is_empty() && !text.contains(['@', '?', '#', ':']) => Some(Self::Name),
            (Err(_), _) => None,
        }
    }

    fn is(&self, address: IpAddr) -> bool {
        match self {
            Self::Any => true,
            Self::Network(network, bits) => {
                let below = width(*network) - bits;
                let first = |address| number(address).checked_shr(below).unwrap_or(0);
                network.is_ipv4() == address.is_ipv4() && first(*network) == first(address)
            }
            Self::Name => false,
        }
    }
}

/// Returns the length of an IP address in bits.
fn width(address: IpAddr) -> u32 {
    if address.is_ipv4() { 32 } else { 128 }
}

fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

fn default_port(scheme: &str) -> Option<u16> {
    [("http", 80), ("https", 443)].into_iter().find(|(known, _)| *known == scheme).map(|(_, port)| port)
}

fn origin(entry: &str) -> Option<(String, String, Option<u16>)> {
    let (scheme, authority) = entry.split_once("://")?;
    let scheme_port = default_port(scheme)?;
    let (host, port) = match authority.rsplit_once(':') {
        Some((host, "*")) => (host, None),
        Some((host, port)) => (host, Some(port.parse().ok()?)),
        None => (authority, Some(scheme_port)),
    };
    (!host.is_empty() && !host.contains('/')).then(|| (scheme.to_owned(), host.to_owned(), port))
}

impl AllowedHosts {
    /// Parses the entries of a manifest, whose variables must already be substituted.
    ///
    /// # Errors
    /// Fails if an entry is neither `tcp://HOST:PORT` nor `http(s)://HOST[:PORT]`.
    pub fn parse<'a>(entries: impl IntoIterator<Item = &'a str>) -> Result<Self> {
        let (origins, hosts): (Vec<_>, Vec<_>) = entries.into_iter().partition(|entry| entry.starts_with("http"));
        let origins = origins.into_iter().map(|entry| {
            origin(entry).with_context(|| format!("allowed_outbound_hosts: {entry:?}: expected http(s)://HOST[:PORT]"))
        });
        let hosts = hosts.into_iter().map(|entry| {
            let expected = || format!("allowed_outbound_hosts: {entry:?}: expected tcp://HOST:PORT");
            let (host, port) =
                entry.strip_prefix("tcp://").and_then(|rest| rest.rsplit_once(':')).with_context(expected)?;
            let host = HostPattern::parse(host).with_context(expected)?;
            let port = match port {
                "*" => None,
                number => Some(number.parse::<u16>().ok().with_context(expected)?),
            };
            Ok((host, port))
        });
        Ok(Self { hosts: hosts.collect::<Result<_>>()?, origins: origins.collect::<Result<_>>()? })
    }

    /// Returns whether a guest may send an HTTP request to `uri`.
    pub fn allow_request(&self, uri: &Uri) -> bool {
        let (Some(scheme), Some(host)) = (uri.scheme_str(), uri.host()) else { return false };
        let port = uri.port_u16().or(default_port(scheme));
        self.origins.iter().any(|(known_scheme, known_host, known_port)| {
            let is_host = known_host.strip_prefix('*').map_or(known_host == host, |parent| host.ends_with(parent));
            known_scheme == scheme && is_host && (known_port.is_none() || *known_port == port)
        })
    }

    /// Returns whether a guest may open a TCP connection to `address`.
    pub fn allow(&self, address: SocketAddr) -> bool {
        let is_port = |port: Option<u16>| port.is_none_or(|port| port == address.port());
        self.hosts.iter().any(|(host, port)| host.is(address.ip()) && is_port(*port))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allows(entry: &str, address: &str) -> bool {
        AllowedHosts::parse([entry]).unwrap().allow(address.parse().unwrap())
    }

    #[test]
    fn sockets_are_matched_by_address_and_port() {
        assert!(allows("tcp://127.0.0.1:5672", "127.0.0.1:5672"));
        assert!(allows("tcp://[::1]:5672", "[::1]:5672"));
        assert!(allows("tcp://*:5672", "10.0.0.1:5672"));
        assert!(allows("tcp://10.0.0.1:*", "10.0.0.1:1"));
        assert!(!allows("tcp://127.0.0.1:5672", "127.0.0.1:5671"));
        assert!(!allows("tcp://127.0.0.1:5672", "127.0.0.2:5672"));
        assert!(!allows("tcp://*:5672", "127.0.0.1:5671"));
        assert!(allows("tcp://10.0.0.0/8:5672", "10.9.8.7:5672"));
        assert!(!allows("tcp://10.0.0.0/8:5672", "11.0.0.1:5672"));
        assert!(allows("tcp://0.0.0.0/0:5672", "11.0.0.1:5672"));
        assert!(!allows("tcp://0.0.0.0/0:5672", "[::1]:5672"));
        assert!(allows("tcp://fd00::/8:5672", "[fd12::1]:5672"));
        // Sockets are checked by IP address, so a host name never matches.
        assert!(!allows("tcp://localhost:5672", "127.0.0.1:5672"));
        assert!(!AllowedHosts::default().allow("127.0.0.1:5672".parse().unwrap()));
    }

    #[test]
    fn requests_are_compared_by_scheme_name_and_port() {
        for (entry, good, bad) in [
            ("https://a.example", "https://a.example:443/x", "https://a.example:8443/"),
            ("https://a.example", "https://a.example/", "http://a.example:443/"),
            ("http://*.a.example:81", "http://b.a.example:81/", "http://ba.example:81/"),
            ("http://*:*", "http://127.0.0.1:1/", "https://127.0.0.1:1/"),
        ] {
            let allowed = AllowedHosts::parse([entry]).unwrap();
            assert!(allowed.allow_request(&good.parse().unwrap()), "{good}");
            assert!(!allowed.allow_request(&bad.parse().unwrap()), "{bad}");
            assert!(!allowed.allow("127.0.0.1:1".parse().unwrap()), "{entry} must not allow sockets");
        }
        assert!(AllowedHosts::parse(["http://"]).is_err());
    }

    #[test]
    fn malformed_entries_are_rejected() {
        for entry in [
            "amqp://127.0.0.1:5672",
            "127.0.0.1:5672",
            "tcp://127.0.0.1",
            "tcp://127.0.0.1:",
            "tcp://127.0.0.1:65536",
            "tcp://:5672",
            "tcp://10.0.0.0/33:5672",
            "tcp://name/8:5672",
            "tcp://guest@127.0.0.1:5672",
            "tcp://127.0.0.1:5672/vhost",
        ] {
            let message = AllowedHosts::parse([entry]).unwrap_err().to_string();
            assert!(message.contains("expected tcp://HOST:PORT") && message.contains(entry), "{message}");
        }
    }
}
