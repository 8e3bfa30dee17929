//! Reads the application's settings from Spin variables, which `spin.toml` declares.

use std::net::SocketAddr;
use std::time::Duration;

use dayfly_amqp::Secret;
use dayfly_common::http::confirm::{ConfirmRules, Confirmation};
use dayfly_common::http::origin::{OriginPolicy, host_of, is_loopback};
use dayfly_common::settings::{
    ProviderSettings, ReplicaSettings, SPIN, SettingOrigin, SettingValues, spin_variable, table,
};

/// The point at which a write is acknowledged. With `Both` and `Store`, reads also do not reveal a
/// write until it is in the key-value store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpinConfirm {
    /// Acknowledge once the write is in the key-value store and confirmed by the broker.
    Both,
    /// Acknowledge once the write is in the key-value store. The write survives the loss of all
    /// Spin instances, but reaches other replicas only while an instance is running.
    Store,
    /// Acknowledge once the broker has confirmed the write. The write is saved to the key-value
    /// store shortly afterwards.
    Broker,
    /// Acknowledge once this replica has applied the write. It is lost if the instance dies within
    /// the next few milliseconds.
    Local,
}

impl SpinConfirm {
    /// Returns whether a write must be in the key-value store before it is acknowledged.
    pub fn requires_store(self) -> bool {
        matches!(self, Self::Both | Self::Store)
    }

    /// Returns whether the broker must confirm a write before it is acknowledged.
    pub fn requires_broker(self) -> bool {
        matches!(self, Self::Both | Self::Broker)
    }
}

/// The settings of the Spin host. Times are in milliseconds and sizes in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the other fields are documented in wit/lifecycle.wit")]
pub struct SpinSettings {
    pub shared: ReplicaSettings,
    /// The broker URL, `amqp://USER:PASSWORD@HOST:PORT/VHOST`, or a list of them.
    pub broker: String,
    /// The addresses at which Spin allows connections to the broker, in the syntax of
    /// `allowed_outbound_hosts`.
    pub broker_address: String,
    /// The DNS server that resolves the broker's host name.
    pub dns_address: Option<SocketAddr>,
    /// PEM certificates of CAs to trust for `amqps://`, in addition to the public roots.
    pub broker_ca: Option<String>,
    pub token_keys: Option<Secret>,
    pub provider: Option<ProviderSettings>,
    pub cluster_keys: Option<Secret>,
    pub region: String,
    pub zone: String,
    pub component_hash: String,
    pub confirm: SpinConfirm,
    /// How long a new Spin instance waits to bootstrap from its peers before it serves requests
    /// from partial state.
    pub bootstrap_wait_ms: u64,
    /// Time without a request after which an instance disconnects from the broker, because Spin is
    /// about to drop the idle instance.
    pub idle_ms: u64,
    /// The longest time for which a long poll is held.
    pub max_wait: Duration,
    /// Origins that may make cross-origin requests.
    pub allow_origin: Vec<String>,
    /// Accepted values of the `Host` header. An empty list accepts any value.
    pub allow_host: Vec<String>,
    /// Comma-separated hosts that triggers may call. The component enforces the list.
    pub trigger_hosts: Option<String>,
    /// Key id of the AWS credentials with which triggers sign their Lambda invocations.
    pub aws_access_key_id: Option<String>,
    pub aws_secret_access_key: Option<Secret>,
    pub aws_session_token: Option<Secret>,
}

/// Name of the Spin variable that holds the replica component's hash. Packaging sets its value.
const COMPONENT_HASH: &str = "component_hash";

/// Returns the names of all variables that [`SpinSettings::read`] may look up.
pub fn variables() -> impl Iterator<Item = String> {
    table::used_by(SPIN).flat_map(|setting| setting.names).copied().chain([COMPONENT_HASH]).map(spin_variable)
}

impl SpinSettings {
    /// Reads the settings, looking up each variable with `variable`. An empty value counts as
    /// unset.
    ///
    /// # Errors
    /// Fails if a variable is missing or invalid. The message names it and its allowed values.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let values = SettingValues::read(SPIN, |name| {
            let name = spin_variable(name);
            let mut value = variable(&name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())?;
            // Earlier releases treated the URL scheme as case-insensitive, so keep accepting that.
            if let Some(end) = value.find("://").filter(|_| name == table::BROKER.key) {
                value[..end].make_ascii_lowercase();
            }
            Some((value, SettingOrigin::Variable(name)))
        })?;
        let text = |setting| values.text_given(setting).map(str::to_owned);
        let secret = |setting| values.secret_given(setting).cloned();
        let list = |setting| values.list_given(setting).unwrap_or_default().to_vec();
        // The default is a placeholder, because Spin rejects a rule without an address.
        let dns_address = Some(values.text(&table::DNS_ADDRESS)).filter(|it| *it != table::DNS_ADDRESS.default.text());
        let dns_address = dns_address.map(|address| {
            address.parse().map_err(|_| values.reject(&table::DNS_ADDRESS, "must be IP:PORT, such as 10.96.0.10:53"))
        });
        Ok(Self {
            shared: ReplicaSettings::new(&values)?,
            broker: values.required_text(&table::BROKER)?.to_owned(),
            broker_address: values.text(&table::BROKER_ADDRESS).to_owned(),
            dns_address: dns_address.transpose()?,
            broker_ca: text(&table::BROKER_CA),
            token_keys: secret(&table::TOKEN_KEYS),
            provider: ProviderSettings::new(&values)?,
            cluster_keys: secret(&table::CLUSTER_KEYS),
            region: values.text(&table::REGION).to_owned(),
            zone: values.text(&table::ZONE).to_owned(),
            component_hash: variable(COMPONENT_HASH).unwrap_or_default(),
            confirm: match values.text(&table::CONFIRM) {
                "stored" | "both" => SpinConfirm::Both,
                "store" => SpinConfirm::Store,
                "broker" => SpinConfirm::Broker,
                "local" => SpinConfirm::Local,
                other => unreachable!("{other} is not one of the choices in the settings table"),
            },
            bootstrap_wait_ms: values.bootstrap_wait_ms(),
            idle_ms: values.number(&table::IDLE_MS),
            max_wait: Duration::from_secs(values.number(&table::MAX_WAIT_SECONDS)),
            allow_origin: list(&table::ALLOW_ORIGIN),
            allow_host: list(&table::ALLOW_HOST),
            trigger_hosts: values.list_given(&table::TRIGGER_HOSTS).map(|hosts| hosts.join(",")),
            aws_access_key_id: text(&table::AWS_ACCESS_KEY_ID),
            aws_secret_access_key: secret(&table::AWS_SECRET_ACCESS_KEY),
            aws_session_token: secret(&table::AWS_SESSION_TOKEN),
        })
    }

    /// Returns the confirmations that a write may ask for.
    pub fn confirm_rules(&self) -> ConfirmRules {
        let default = Confirmation::new(self.confirm.requires_broker(), self.confirm.requires_store());
        ConfirmRules { default, can_store: true, is_strict: self.shared.strict_confirm }
    }

    /// Returns the origin policy for a request to the given host, or `None` if all origins are
    /// allowed.
    ///
    /// An application on `localhost` is private and must be protected from arbitrary web pages. A
    /// deployed application relies on its operator's access control, unless `allow_origin` or
    /// `allow_host` is set.
    pub fn origin_policy(&self, request_host: Option<&str>) -> Option<OriginPolicy> {
        let (origins, hosts) = (self.allow_origin.clone(), self.allow_host.clone());
        let only_by_own_names = !hosts.is_empty();
        if origins.is_empty() && !only_by_own_names && !request_host.is_some_and(is_loopback) {
            return None;
        }
        // If `allow_host` is empty, assume that the request's `Host` header names this application.
        let request_host =
            request_host.filter(|_| !only_by_own_names).map(|request_host| host_of(request_host).to_owned());
        Some(OriginPolicy {
            origins,
            hosts: hosts.into_iter().chain(request_host).collect(),
            check_host: only_by_own_names,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(given: &[(&str, &str)]) -> Result<SpinSettings, String> {
        SpinSettings::read(|name| given.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn only_the_broker_is_required() {
        let settings = read(&[("broker", "amqp://h")]).expect("default settings");
        assert_eq!((settings.shared.cluster.as_str(), settings.confirm), ("local", SpinConfirm::Both));
        assert_eq!(
            (settings.shared.frame_bytes, settings.shared.retention_ms, settings.shared.log_bytes),
            (65_536, 7_200_000, 0)
        );
        let given = [("broker", " AMQP://h "), ("confirm", "store"), ("repair_kib", "16384"), ("zone", "")];
        let settings = read(&given).expect("settings");
        assert_eq!((settings.broker.as_str(), settings.shared.repair_bytes), ("amqp://h", 16 << 20));
    }

    #[test]
    fn origins_are_restricted_on_localhost_or_by_settings() {
        let is_allowed = |given: &[(&str, &str)], request_host: &str, origin: &str| {
            let settings = read(&[&[("broker", "amqp://h")], given].concat()).expect("settings");
            settings
                .origin_policy(Some(request_host))
                .is_none_or(|policy| policy.admit(Some(request_host), Some(origin)).is_ok())
        };
        let shop = &[("allow_origin", "https://a.example, https://shop.example")][..];
        let named = &[("allow_host", "db.example")][..];
        for (given, request_host, origin, expected) in [
            (&[][..], "127.0.0.1:3000", "https://evil.example", false),
            (&[], "localhost:3000", "http://localhost:5173", true),
            (&[], "db.example", "https://shop.example", true),
            (shop, "localhost:3000", "https://shop.example", true),
            (shop, "db.example", "https://shop.example", true),
            (shop, "db.example", "https://db.example", true),
            (shop, "db.example", "https://evil.example", false),
            (named, "db.example", "https://db.example", true),
            (named, "evil.example:3000", "http://evil.example:3000", false),
        ] {
            assert_eq!(is_allowed(given, request_host, origin), expected, "{given:?} {request_host} {origin}");
        }
    }

    #[test]
    fn errors_name_the_invalid_variable() {
        let cases = [
            (&[][..], "broker is missing"),
            (&[("broker", "")], "broker is missing"),
            (&[("broker", "amqp://h"), ("confirm", "never")], "confirm must be one of"),
            (&[("broker", "amqp://h"), ("queue_type", "stream")], "queue_type must be one of"),
            (&[("broker", "amqp://h"), ("frame_kib", "3")], "frame_kib must be a number from 4 to 1024"),
            (&[("broker", "amqp://h"), ("retention", "-1")], "retention must be a number from 1"),
            (&[("broker", "amqp://h"), ("dns_address", "dns.test:53")], "dns_address must be IP:PORT"),
            (&[("broker", "amqp://h"), ("log_mib", "many")], "log_mib must be a number"),
        ];
        for (given, part) in cases {
            let error = read(given).expect_err(part);
            assert!(error.contains(part), "{error}");
        }
    }
}
