//! Connections, each shared by many links.

use std::pin::Pin;
use std::str::FromStr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use dayfly_amqp::{DeliveryLimit, Names, Refusal, has_bare_separator, masked};
use futures_util::{FutureExt, Stream, StreamExt};
use lapin::tcp::OwnedTLSConfig;
use lapin::uri::{AMQPScheme, AMQPUri};
use lapin::{Channel, Connection, ConnectionProperties};
use tokio::sync::{Mutex, OnceCell};
use tokio::time::{Instant, sleep, timeout};

use super::refusal::{self, Refused};
use super::{AmqpConfig, LINKS_MAX, greeting};
use crate::broker::{BrokerError, PROBE_MAX};

/// Connections to a broker that are used alike.
pub(super) struct Pool {
    endpoint: Arc<Endpoint>,
    /// Held while a connection is made, so that those who need one at once share it.
    connections: Mutex<Connections>,
}

#[derive(Default)]
struct Connections {
    live: Vec<Arc<Shared>>,
    /// The last attempt that failed. Who was waiting for it has the same answer.
    failed: Option<(Instant, BrokerError)>,
}

struct Shared {
    connection: Connection,
    /// What the cluster shares has been declared over it, and has not been seen to be missing since.
    declared: AtomicBool,
    /// It did not answer when it should have.
    distrusted: AtomicBool,
    alarm: std::sync::Mutex<Alarm>,
    /// Cached per connection, because the broker may be upgraded between two connections.
    unlimited: OnceCell<DeliveryLimit>,
}

/// Why the broker takes no messages over a connection, while it does not.
pub(super) struct Alarm {
    events: Pin<Box<dyn Stream<Item = lapin::Event> + Send>>,
    reason: String,
}

impl Alarm {
    pub(super) fn of(connection: &Connection) -> Self {
        Self { events: Box::pin(connection.events_listener()), reason: String::new() }
    }

    /// The broker's reason; none while it takes messages.
    pub(super) fn reason(&mut self, connection: &Connection) -> Option<String> {
        if !connection.status().blocked() {
            return None;
        }
        while let Some(Some(event)) = self.events.next().now_or_never() {
            if let lapin::Event::ConnectionBlocked(reason) = event {
                self.reason = reason;
            }
        }
        Some(self.reason.clone())
    }
}

/// A link's place on a connection.
#[derive(Clone)]
pub(super) struct Seat {
    shared: Arc<Shared>,
}

/// How often it is looked whether the broker has begun to take no messages.
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Waits until there is a reason why the broker takes no messages.
pub(super) async fn until_blocked(mut reason: impl FnMut() -> Option<String>) -> String {
    loop {
        if let Some(reason) = reason() {
            return reason;
        }
        sleep(LOOK_EVERY).await;
    }
}

/// Each link has one channel on a connection; a second one is there for a moment while the connection is probed.
const CHANNELS_PER_LINK: usize = 2;

impl Pool {
    pub(super) fn new(endpoint: Arc<Endpoint>) -> Self {
        Self { endpoint, connections: Mutex::default() }
    }

    /// Why the broker takes no messages over one of the connections, if it does not.
    pub(super) async fn blocked(&self) -> Option<String> {
        self.connections.lock().await.live.iter().find_map(|shared| shared.blocked())
    }

    /// A place on a connection that has just shown that it lives. One that was made earlier may have died unnoticed, in a
    /// freeze; then a new one takes its place.
    pub(super) async fn take(&self) -> Result<Seat, BrokerError> {
        loop {
            let (seat, fresh) = self.take_any().await?;
            if fresh || matches!(timeout(PROBE_MAX, seat.probe()).await, Ok(Ok(()))) {
                return Ok(seat);
            }
            if seat.blocked().is_none() {
                seat.distrust();
            }
        }
    }

    /// A place on a connection, and whether that was made just now. While the broker takes no messages over a connection
    /// nothing at all can be asked over it, so that has no room.
    async fn take_any(&self) -> Result<(Seat, bool), BrokerError> {
        let asked = Instant::now();
        let mut connections = self.connections.lock().await;
        // One that is blocked and that nobody uses closes once it can: else each attempt would leave another.
        let is_used = |shared: &Arc<Shared>| Arc::strong_count(shared) > 1;
        connections.live.retain(|shared| shared.is_trusted() && (shared.blocked().is_none() || is_used(shared)));
        // Each seat holds its connection once, and this list does.
        let has_room = |shared: &&Arc<Shared>| {
            shared.blocked().is_none() && Arc::strong_count(shared) <= links_max(&shared.connection)
        };
        if let Some(shared) = connections.live.iter().find(has_room) {
            return Ok((Seat { shared: Arc::clone(shared) }, false));
        }
        if let Some((at, error)) = &connections.failed
            && *at > asked
        {
            return Err(error.clone());
        }
        match self.endpoint.connect().await {
            Ok(connection) => {
                let (declared, distrusted) = (AtomicBool::new(false), AtomicBool::new(false));
                let (alarm, unlimited) = (Alarm::of(&connection).into(), OnceCell::new());
                let shared = Arc::new(Shared { connection, declared, distrusted, alarm, unlimited });
                connections.live.push(Arc::clone(&shared));
                connections.failed = None;
                Ok((Seat { shared }, true))
            }
            Err(error) => {
                connections.failed = Some((Instant::now(), error.clone()));
                Err(error)
            }
        }
    }
}

fn links_max(connection: &Connection) -> usize {
    // 0: the broker sets no bound.
    match usize::from(connection.configuration().channel_max()) {
        0 => LINKS_MAX,
        channels => (channels.saturating_sub(2) / CHANNELS_PER_LINK).clamp(1, LINKS_MAX),
    }
}

impl Shared {
    fn is_trusted(&self) -> bool {
        self.connection.status().connected() && !self.distrusted.load(Ordering::Relaxed)
    }

    fn blocked(&self) -> Option<String> {
        self.alarm.lock().unwrap_or_else(PoisonError::into_inner).reason(&self.connection)
    }
}

impl Seat {
    pub(super) async fn channel(&self) -> Result<Channel, BrokerError> {
        self.shared.connection.create_channel().await.refused(|| "opening a channel".to_owned())
    }

    /// Returns the delivery limit that means "unlimited" on this broker. The first call opens a
    /// second socket to read the broker's version, which lapin does not expose.
    pub(super) async fn unlimited(&self, endpoint: &Endpoint) -> Result<DeliveryLimit, BrokerError> {
        let read = async || greeting::read(endpoint).await.map(|greeting| greeting.unlimited());
        self.shared.unlimited.get_or_try_init(read).await.copied()
    }

    /// Makes the broker answer.
    pub(super) async fn probe(&self) -> Result<(), BrokerError> {
        let round_trip = async {
            let channel = self.channel().await?;
            let _ = channel.close(lapin::protocol::constants::REPLY_SUCCESS, "done".into()).await;
            Ok(())
        };
        // A request that is made while lapin closes a broken connection may never complete.
        let closed = async {
            while self.shared.connection.status().connected() {
                sleep(LOOK_EVERY).await;
            }
            Err(BrokerError::Unreachable("the connection was closed".to_owned()))
        };
        tokio::select! {
            biased;
            outcome = round_trip => outcome,
            error = closed => error,
        }
    }

    /// Why the broker takes no messages over the connection, if it does not. Nothing can be asked over it meanwhile, not even
    /// a sign of life, which is for the heartbeats to miss.
    pub(super) fn blocked(&self) -> Option<String> {
        self.shared.blocked()
    }

    /// Waits until that is so.
    pub(super) async fn until_blocked(&self) -> String {
        until_blocked(|| self.blocked()).await
    }

    /// Takes the connection for dead: nobody is given a place on it from now on.
    pub(super) fn distrust(&self) {
        self.shared.distrusted.store(true, Ordering::Relaxed);
    }

    /// Whether what the cluster shares has still to be declared.
    pub(super) fn needs_declaring(&self) -> bool {
        !self.shared.declared.load(Ordering::Relaxed)
    }

    pub(super) fn note_declared(&self, declared: bool) {
        self.shared.declared.store(declared, Ordering::Relaxed);
    }
}

/// Where the broker is, and who asks.
pub(super) struct Endpoint {
    uri: AMQPUri,
    /// Host and port.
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
            true => Err("the password seems to have a /, ? or # as it is".to_owned()),
            false => AMQPUri::from_str(&config.url),
        };
        let mut uri = read.map_err(|reason| {
            let shown = masked(&config.url);
            // Some reasons repeat it.
            let reason = reason.replace(&config.url, &shown);
            refuse(format!(
                "{shown} is no URL of a broker, as amqp://user:password@host:5672/vhost: {reason}. In user, password and vhost some \
                 characters are percent-encoded: / is %2F, @ %40, : %3A, # %23, ? %3F, % %25 and a space %20"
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
                    .map_err(|error| refuse(format!("the CA file {}: {error}", file.display())))?;
                if !text.contains("-----BEGIN CERTIFICATE-----") {
                    return Err(refuse(format!("the CA file {} holds no certificate in PEM", file.display())));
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

    pub(super) fn too_slow(&self) -> BrokerError {
        let ms = self.limit.as_millis();
        Refusal::too_slow(&self.address, ms).into()
    }

    pub(super) async fn connect(&self) -> Result<Connection, BrokerError> {
        let properties = ConnectionProperties::default()
            .with_client_property("product".into(), "Dayfly".into())
            .with_client_property("version".into(), env!("CARGO_PKG_VERSION").into())
            .with_connection_name(format!("dayfly {}", self.cluster).into());
        let runtime = lapin::runtime::default_runtime()
            .map_err(|error| BrokerError::Refused(format!("there is no runtime: {}", refusal::plain(&error))))?;
        let attempt = Connection::connect_uri_with_config(self.uri.clone(), properties, self.tls(), runtime);
        match timeout(self.limit, attempt).await {
            Ok(Ok(connection)) => Ok(connection),
            Ok(Err(error)) => {
                let user = &self.uri.authority.userinfo.username;
                Err(refusal::of_connecting(&error, &self.address, user, &self.uri.vhost, self.is_tls()))
            }
            Err(_) => Err(self.too_slow()),
        }
    }
}

/// The IPv6 address in brackets after the user, which the parser of AMQP's URLs passes over.
fn literal_v6(url: &str) -> Option<String> {
    let authority = url.split_once("://")?.1.split('/').next()?;
    let host = authority.rsplit_once('@').map_or(authority, |(_, host)| host);
    let literal = host.strip_prefix('[')?.split_once(']')?.0;
    Some(literal.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::Chance;

    #[test]
    fn a_configuration_is_shown_without_its_password() {
        let config = AmqpConfig::new("amqp://u:secret@h:1/v", "c");
        assert!(!format!("{config:?}").contains("secret"));
    }

    /// Passwords of all kinds of characters, by the reader that connections are made with.
    #[test]
    fn of_a_url_all_but_the_password_is_shown() {
        let mut chance = Chance::new(19);
        for _ in 0..2_000 {
            let password: String = (0..1 + chance.below(12))
                .map(|_| char::from_u32(1 + chance.below(0x2ff) as u32).expect("no surrogate is so low"))
                .collect();
            let encoded: String = password.bytes().map(|byte| format!("%{byte:02X}")).collect();
            let url = format!("amqp://me:{encoded}@h:1/v");
            assert_eq!(AMQPUri::from_str(&url).map(|uri| uri.authority.userinfo.password), Ok(password.clone()));
            let shown = masked(&url);
            let read = AMQPUri::from_str(&shown).expect("it can still be read");
            assert_eq!((read.authority.userinfo.password.as_str(), read.authority.port), ("***", 1), "{shown}");
            // As it should not be written.
            assert_eq!(masked(&format!("amqp://me:{password}@h:1/v")), shown, "{password:?}");
        }
    }

    #[test]
    fn an_address_is_what_the_url_says() {
        let endpoint = |url: &str| Endpoint::new(&AmqpConfig::new(url, "c")).expect("it is one");
        assert_eq!(endpoint("amqp://[::1]:1234/%2f").uri.authority.host, "::1");
        assert_eq!(endpoint("amqp://u:p@127.0.0.1").address, "127.0.0.1:5672");
        assert_eq!(endpoint("amqps://h").address, "h:5671");
        assert_eq!(endpoint("amqp://h/").uri.vhost, "/");
        assert_eq!(endpoint("amqp://h/v%2fw").uri.vhost, "v/w");
    }

    #[test]
    fn a_bad_configuration_is_refused_without_telling_the_password() {
        let refused = |config: AmqpConfig| match Endpoint::new(&config) {
            Err(BrokerError::Refused(reason)) => reason,
            Err(other) => panic!("{other}"),
            Ok(_) => panic!("{config:?} is taken"),
        };
        for url in ["http://u:secret@h", "amqp://u:secret@h:99999", "u:secret@h", "h"] {
            let reason = refused(AmqpConfig::new(url, "c"));
            assert!(reason.contains("is no URL") && !reason.contains("secret"), "{reason}");
        }
        assert!(refused(AmqpConfig::new("amqp://h", "C")).contains("is no name of a cluster"));
        let ca_file = Some("no-such-file.pem".into());
        assert!(refused(AmqpConfig { ca_file, ..AmqpConfig::new("amqps://h", "c") }).contains("no-such-file.pem"));
    }
}
