//! Parses a broker's URL and TLS settings, and opens connections to it.

use std::str::FromStr;
use std::time::Duration;

use dayfly_amqp::{Names, Refusal, has_bare_separator, masked};
use lapin::tcp::OwnedTLSConfig;
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{Connection, ConnectionProperties};
use tokio::time::timeout;

use super::AmqpConfig;
use super::error;
use crate::broker::BrokerError;

/// A validated broker address with its credentials and TLS settings.
pub(super) struct Endpoint {
    uri: AMQPUri,
    /// The broker's `host:port`, for error messages.
    pub(super) address: String,
    certificates: Option<String>,
    cluster: String,
    names: Names,
    limit: Duration,
}

impl Endpoint {
    pub(super) fn new(config: &AmqpConfig) -> Result<Self, BrokerError> {
        let refuse = |reason: String| BrokerError::Refused(reason);
        let read = match has_bare_separator(&config.url) {
            true => Err("the password seems to contain an unescaped /, ? or #".to_owned()),
            false => AMQPUri::from_str(&config.url),
        };
        let mut uri = read.map_err(|reason| {
            let shown = masked(&config.url);
            // Some parse errors quote the URL, so mask its password there too.
            let reason = reason.replace(&config.url, &shown);
            refuse(format!(
                "{shown} is not a valid broker URL such as amqp://user:password@host:5672/vhost: {reason}. \
                 Percent-encode special characters in the user, password and vhost: / is %2F, @ %40, : %3A, # %23, ? \
                 %3F, % %25 and a space %20"
            ))
        })?;
        if let Some(host) = literal_v6(&config.url) {
            uri.authority.host = host;
        }
        if uri.vhost.is_empty() {
            "/".clone_into(&mut uri.vhost);
        }
        if uri.query.heartbeat.is_none() {
            uri.query.heartbeat = Some(config.heartbeat_s);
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
        let address = format!("{}:{}", uri.authority.host, uri.authority.port);
        let limit = Duration::from_millis(config.connect_ms);
        Ok(Self { uri, address, certificates, cluster: config.cluster.clone(), names, limit })
    }

    pub(super) fn names(&self) -> &Names {
        &self.names
    }

    pub(super) fn is_tls(&self) -> bool {
        self.uri.scheme == AMQPScheme::AMQPS
    }

    pub(super) fn uri(&self) -> &AMQPUri {
        &self.uri
    }

    pub(super) fn limit(&self) -> Duration {
        self.limit
    }

    pub(super) fn tls(&self) -> OwnedTLSConfig {
        OwnedTLSConfig { identity: None, cert_chain: self.certificates.clone() }
    }

    pub(super) fn timeout_error(&self) -> BrokerError {
        let ms = self.limit.as_millis();
        Refusal::too_slow(&self.address, ms).into()
    }

    pub(super) async fn connect(&self) -> Result<Connection, BrokerError> {
        let properties = ConnectionProperties::default()
            .with_client_property("product".into(), "Dayfly".into())
            .with_client_property("version".into(), env!("CARGO_PKG_VERSION").into())
            .with_connection_name(format!("dayfly {}", self.cluster).into());
        let runtime = lapin::runtime::default_runtime().map_err(|error| {
            BrokerError::Refused(format!("no async runtime is available: {}", error::describe(&error)))
        })?;
        let attempt = Connection::connect_uri_with_config(self.uri.clone(), properties, self.tls(), runtime);
        match timeout(self.limit, attempt).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(error)) => {
                let user = &self.uri.authority.userinfo.username;
                Err(error::connect_error(&error, &self.address, user, &self.uri.vhost, self.is_tls()))
            }
            Err(_) => Err(self.timeout_error()),
        }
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
        let endpoint = |url: &str| Endpoint::new(&AmqpConfig::new(url, "c")).expect("the URL is valid");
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
        assert!(refused(AmqpConfig::new("amqp://h", "C")).contains("is not a valid cluster name"));
        let ca_file = Some("no-such-file.pem".into());
        assert!(refused(AmqpConfig { ca_file, ..AmqpConfig::new("amqps://h", "c") }).contains("no-such-file.pem"));
    }
}
