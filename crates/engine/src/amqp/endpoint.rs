//! Parses a broker's URLs and TLS settings, and opens connections to one of its nodes.

use std::str::FromStr;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use dayfly_amqp::session::BrokerAddress;
use dayfly_amqp::{DIFFERENT_VHOSTS, NODE_CONNECT_MS, Names, Refusal, has_bare_separator, masked, split_urls};
use lapin::tcp::OwnedTLSConfig;
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{Connection, ConnectionProperties};
use tokio::time::timeout;

use super::AmqpConfig;
use super::error;
use super::greeting::{self, Greeting};
use crate::broker::BrokerError;

/// lapin fills two buffers of 32 AMQP frames for each connection, or 8 MiB with RabbitMQ's default.
/// RabbitMQ 4.1 requires at least 8 KiB.
const AMQP_FRAME_BYTES: u32 = 16 << 10;

/// The validated addresses of a broker, with its TLS settings.
pub(super) struct Endpoint {
    pub(super) nodes: Vec<NodeAddress>,
    /// The index of the node that is tried first.
    current: AtomicUsize,
    certificates: Option<String>,
    cluster: String,
    names: Names,
    limit: Duration,
}

/// The address of one broker node, with the credentials.
pub(super) struct NodeAddress {
    pub(super) uri: AMQPUri,
    /// The node's `host:port`, for error messages.
    pub(super) address: String,
}

impl NodeAddress {
    fn parse(url: &str, heartbeat_s: u16) -> Result<Self, String> {
        let read = match has_bare_separator(url) {
            true => Err("the password seems to contain an unescaped /, ? or #".to_owned()),
            false => AMQPUri::from_str(url),
        };
        let mut uri = read.map_err(|reason| {
            let shown = masked(url);
            // Some parse errors quote the URL, so mask its password there too.
            let reason = reason.replace(url, &shown);
            format!(
                "{shown} is not a valid broker URL such as amqp://user:password@host:5672/vhost: {reason}. \
                 Percent-encode special characters in the user, password and vhost: / is %2F, @ %40, : %3A, # %23, ? \
                 %3F, % %25 and a space %20"
            )
        })?;
        if let Some(host) = literal_v6(url) {
            uri.authority.host = host;
        }
        if uri.vhost.is_empty() {
            "/".clone_into(&mut uri.vhost);
        }
        uri.query.heartbeat.get_or_insert(heartbeat_s);
        uri.query.frame_max.get_or_insert(AMQP_FRAME_BYTES);
        Ok(Self { address: format!("{}:{}", uri.authority.host, uri.authority.port), uri })
    }

    /// Returns the address for a session, which needs no credentials since lapin logs in.
    pub(super) fn describe(&self) -> BrokerAddress {
        let (AMQPUri { authority, query, .. }, (user, password, vhost)) = (&self.uri, Default::default());
        let (host, port) = (authority.host.clone(), authority.port);
        BrokerAddress { host, port, is_tls: self.is_tls(), user, password, vhost, heartbeat_s: query.heartbeat }
    }

    pub(super) fn is_tls(&self) -> bool {
        self.uri.scheme == AMQPScheme::AMQPS
    }
}

impl Endpoint {
    pub(super) fn new(config: &AmqpConfig) -> Result<Self, BrokerError> {
        let refuse = |reason: String| BrokerError::Refused(reason);
        let nodes = split_urls(&config.url).into_iter().map(|url| NodeAddress::parse(url, config.heartbeat_s));
        let nodes = nodes.collect::<Result<Vec<_>, _>>().map_err(refuse)?;
        if nodes.iter().any(|node| node.uri.vhost != nodes[0].uri.vhost) {
            return Err(refuse(DIFFERENT_VHOSTS.to_owned()));
        }
        let names = Names::new(&config.cluster).map_err(refuse)?;
        let certificates = match &config.ca_file {
            None => None,
            Some(file) => {
                let text = std::fs::read_to_string(file)
                    .map_err(|error| refuse(format!("cannot read the CA file {}: {error}", file.display())))?;
                if !text.contains("-----BEGIN CERTIFICATE-----") {
                    return Err(refuse(format!("the CA file {} contains no PEM certificate", file.display())));
                }
                Some(text)
            }
        };
        // A random first node spreads the processes over the broker.
        let current = AtomicUsize::new(getrandom::u32().unwrap_or(0) as usize % nodes.len());
        let limit = Duration::from_millis(config.connect_ms);
        Ok(Self { nodes, current, certificates, cluster: config.cluster.clone(), names, limit })
    }

    pub(super) fn names(&self) -> &Names {
        &self.names
    }

    pub(super) fn limit(&self) -> Duration {
        self.limit
    }

    pub(super) fn tls(&self) -> OwnedTLSConfig {
        OwnedTLSConfig { identity: None, cert_chain: self.certificates.clone() }
    }

    /// Returns the index of the node that new connections try first.
    pub(super) fn current(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    /// Makes new connections avoid a node that has failed, unless they already do.
    pub(super) fn leave_node(&self, index: usize) {
        let next = (index + 1) % self.nodes.len();
        let _ = self.current.compare_exchange(index, next, Ordering::Relaxed, Ordering::Relaxed);
    }

    pub(super) fn timeout_error(&self) -> BrokerError {
        Refusal::too_slow(&self.nodes[self.current()].address, self.limit.as_millis()).into()
    }

    pub(super) async fn connect(&self) -> Result<Connection, BrokerError> {
        self.on_any_node(|node| self.connect_to(node)).await.map(|(connection, _)| connection)
    }

    pub(super) async fn greeting(&self) -> Result<Greeting, BrokerError> {
        self.on_any_node(|node| greeting::read(&node.uri, &node.address, self.tls())).await.map(|(found, _)| found)
    }

    /// Runs `attempt` for one node after another until it succeeds, and returns that node's index
    /// too. If all fail, a rejection is reported in preference to an unreachable node.
    pub(super) async fn on_any_node<'a, T, F: Future<Output = Result<T, BrokerError>>>(
        &'a self,
        attempt: impl Fn(&'a NodeAddress) -> F,
    ) -> Result<(T, usize), BrokerError> {
        let (first, mut errors) = (self.current(), Vec::new());
        for index in (first..self.nodes.len()).chain(0..first) {
            match self.with_node_timeout(&self.nodes[index], attempt(&self.nodes[index])).await {
                Ok(value) => {
                    self.current.store(index, Ordering::Relaxed);
                    return Ok((value, index));
                }
                Err(error) => errors.push(error),
            }
            // The caller may give up before the next node responds.
            self.leave_node(index);
        }
        let rejection = errors.iter().position(|error| matches!(error, BrokerError::Refused(_)));
        Err(errors.swap_remove(rejection.unwrap_or(0)))
    }

    pub(super) async fn with_node_timeout<T>(
        &self,
        node: &NodeAddress,
        attempt: impl Future<Output = Result<T, BrokerError>>,
    ) -> Result<T, BrokerError> {
        let limit =
            if self.nodes.len() > 1 { self.limit.min(Duration::from_millis(NODE_CONNECT_MS)) } else { self.limit };
        timeout(limit, attempt)
            .await
            .unwrap_or_else(|_| Err(Refusal::too_slow(&node.address, limit.as_millis()).into()))
    }

    pub(super) async fn connect_to(&self, node: &NodeAddress) -> Result<Connection, BrokerError> {
        let properties = ConnectionProperties::default()
            .with_client_property("product".into(), "Dayfly".into())
            .with_client_property("version".into(), env!("CARGO_PKG_VERSION").into())
            .with_connection_name(format!("dayfly {}", self.cluster).into());
        let runtime = lapin::runtime::default_runtime().map_err(|error| {
            BrokerError::Refused(format!("no async runtime is available: {}", error::describe(&error)))
        })?;
        let NodeAddress { uri, address } = node;
        let error = match Connection::connect_uri_with_config(uri.clone(), properties, self.tls(), runtime).await {
            Ok(connection) => return Ok(connection),
            Err(error) => error,
        };
        // If lapin's I/O thread fails before the login has begun, lapin reports only that the
        // connection is closed. A second socket then shows the cause.
        if error::is_closed(&error) {
            greeting::read(uri, address, self.tls()).await?;
        }
        Err(error::connect_error(&error, address, &uri.authority.userinfo.username, &uri.vhost, node.is_tls()))
    }
}

/// Extracts a bracketed IPv6 host from the URL, which the AMQP URI parser ignores.
fn literal_v6(url: &str) -> Option<String> {
    let authority = url.split_once("://")?.1.split('/').next()?;
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let literal = host.strip_prefix('[')?.split_once(']')?.0;
    Some(literal.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::Rng;

    #[test]
    fn debug_output_hides_password() {
        let config = AmqpConfig::new("amqp://u:secret@h:1/v", "c");
        assert!(!format!("{config:?}").contains("secret"));
    }

    /// Checks masking with random passwords, using the same URL parser as real connections.
    #[test]
    fn masking_changes_only_the_password() {
        let mut rng = Rng::new(19);
        for _ in 0..2_000 {
            let password: String = (0..1 + rng.below(12))
                .map(|_| char::from_u32(1 + rng.below(0x2ff) as u32).expect("code point is below the surrogate range"))
                .collect();
            let encoded: String = password.bytes().map(|byte| format!("%{byte:02X}")).collect();
            let url = format!("amqp://me:{encoded}@h:1/v");
            assert_eq!(AMQPUri::from_str(&url).map(|uri| uri.authority.userinfo.password), Ok(password.clone()));
            let shown = masked(&url);
            let read = AMQPUri::from_str(&shown).expect("the masked URL still parses");
            assert_eq!((read.authority.userinfo.password.as_str(), read.authority.port), ("***", 1), "{shown}");
            // A password that is not percent-encoded must be masked too.
            assert_eq!(masked(&format!("amqp://me:{password}@h:1/v")), shown, "{password:?}");
        }
    }

    #[test]
    fn address_and_vhost_are_parsed_from_url() {
        let endpoint = |url: &str| NodeAddress::parse(url, 0).expect("the URL is valid");
        assert_eq!(endpoint("amqp://[::1]:1234/%2f").uri.authority.host, "::1");
        assert_eq!(endpoint("amqp://u:p@127.0.0.1").address, "127.0.0.1:5672");
        assert_eq!(endpoint("amqps://h").address, "h:5671");
        assert_eq!(endpoint("amqp://h/").uri.vhost, "/");
        assert_eq!(endpoint("amqp://h/v%2fw").uri.vhost, "v/w");
    }

    #[test]
    fn invalid_config_is_rejected_without_leaking_password() {
        let refused = |config: AmqpConfig| match Endpoint::new(&config) {
            Err(BrokerError::Refused(reason)) => reason,
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("{config:?} was accepted"),
        };
        for url in ["http://u:secret@h", "amqp://u:secret@h:99999", "u:secret@h", "h"] {
            let reason = refused(AmqpConfig::new(url, "c"));
            assert!(reason.contains("is not a valid broker URL") && !reason.contains("secret"), "{reason}");
        }
        assert!(refused(AmqpConfig::new("amqp://a/v,amqp://b/w", "c")).contains("different virtual hosts"));
        assert!(refused(AmqpConfig::new("amqp://h", "C")).contains("is not a valid cluster name"));
        let ca_file = Some("no-such-file.pem".into());
        assert!(refused(AmqpConfig { ca_file, ..AmqpConfig::new("amqps://h", "c") }).contains("no-such-file.pem"));
    }
}
