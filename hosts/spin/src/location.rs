//! Decides where to connect for a broker URL. Spin permits sockets by IP address, and does not
//! resolve host names for them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

/// Returns the broker's addresses if they are known without a name lookup. `host` and `port` are
/// those of the broker's URL, and `allowed` is the variable `broker_address`.
pub fn known_addresses(host: &str, port: u16, allowed: &str) -> Option<Vec<SocketAddr>> {
    if let Some(ip) = ip_address(host) {
        return Some(vec![SocketAddr::new(ip, port)]);
    }
    if let Some((allowed_host, allowed_port)) = allowed.rsplit_once(':')
        && let Some(ip) = ip_address(allowed_host)
    {
        // The port may also be `*` or a range.
        return Some(vec![SocketAddr::new(ip, allowed_port.parse().unwrap_or(port))]);
    }
    let loopback = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];
    host.eq_ignore_ascii_case("localhost").then(|| loopback.map(|ip| SocketAddr::new(ip, port)).to_vec())
}

fn ip_address(host: &str) -> Option<IpAddr> {
    host.trim_matches(['[', ']']).parse().ok()
}

#[cfg(test)]
mod tests {
    use dayfly_common::settings::table::BROKER_ADDRESS;

    use super::*;

    #[test]
    fn a_name_is_replaced_only_by_a_single_allowed_address() {
        for (host, allowed, expected) in [
            ("10.0.0.5", "10.0.0.6:1", "10.0.0.5:5671"),
            ("fd00::5", "*:*", "[fd00::5]:5671"),
            ("mq.test", "10.0.0.6:1", "10.0.0.6:1"),
            ("mq.test", "[fd00::6]:1", "[fd00::6]:1"),
            ("mq.test", "10.0.0.6:*", "10.0.0.6:5671"),
            ("mq.test", "10.0.0.6:5000..6000", "10.0.0.6:5671"),
            ("localhost", "10.0.0.6:1", "10.0.0.6:1"),
            ("LocalHost", "*:*", "127.0.0.1:5671 [::1]:5671"),
            ("mq.test", "10.0.0.0/8:5671", ""),
            ("mq.test", "fd00::/8:5671", ""),
            ("mq.test", "*:5671", ""),
            ("mq.test", "mq.test:5671", ""),
            // The default must not send a remote broker's password to a local one.
            ("mq.test", BROKER_ADDRESS.default.text(), ""),
        ] {
            let found = known_addresses(host, 5671, allowed).unwrap_or_default();
            let found: Vec<String> = found.iter().map(SocketAddr::to_string).collect();
            assert_eq!(found.join(" "), expected, "{host} {allowed}");
        }
    }
}
