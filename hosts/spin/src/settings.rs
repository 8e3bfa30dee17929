//! The settings of the application, as Spin's variables give them (`spin.toml`).

use dayfly_amqp::Secret;
use dayfly_host::http::origin::{Strangers, host_of, is_loopback};
use dayfly_host::settings::{Origin, ReplicaSettings, SPIN, Values, spin_variable, table};

/// When a write is acknowledged. With `Both` and `Store`, no other response reveals a write before
/// the key-value store has it either.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirm {
    /// When both have it: the key-value store and the broker.
    Both,
    /// When the key-value store has it. It outlives all replicas of Spin, and comes to the others when one is awake.
    Store,
    /// When the broker has confirmed it. It is stored soon after.
    Broker,
    /// When this replica has applied it. Lost if the instance dies within milliseconds.
    Local,
}

impl Confirm {
    /// Whether the key-value store has to have it.
    pub fn by_store(self) -> bool {
        matches!(self, Self::Both | Self::Store)
    }

    /// Whether the broker has to have it.
    pub fn by_broker(self) -> bool {
        matches!(self, Self::Both | Self::Broker)
    }
}

/// All settings. Times are in milliseconds, sizes in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "those that are not explained are as in wit/lifecycle.wit")]
pub struct Settings {
    pub shared: ReplicaSettings,
    /// `amqp://USER:PASSWORD@HOST:PORT/VHOST`.
    pub broker: String,
    /// Certificates (PEM) of authorities to trust for `amqps://`, besides the usual ones.
    pub broker_ca: Option<String>,
    pub token_keys: Option<Secret>,
    pub cluster_keys: Option<Secret>,
    pub region: String,
    pub zone: String,
    pub component_hash: String,
    pub confirm: Confirm,
    /// How long a new instance waits to be filled by peers before its first answer.
    pub fill_ms: u64,
    /// After so long without a request an instance gives up its link to the broker, since Spin is about to drop it.
    pub idle_ms: u64,
    /// Origins whose pages may ask.
    pub allow_origin: Vec<String>,
    /// Names by which the application may be asked; none: by all.
    pub allow_host: Vec<String>,
    /// The hosts that triggers may call, which the component checks.
    pub trigger_hosts: Option<String>,
    /// With the two below: what triggers sign their invocations of AWS Lambda with.
    pub aws_access_key_id: Option<String>,
    pub aws_secret_access_key: Option<Secret>,
    pub aws_session_token: Option<Secret>,
}

/// Set by the packaging, not by users.
const COMPONENT_HASH: &str = "component_hash";

/// The names of all variables that [`Settings::read`] may look up.
pub fn variables() -> impl Iterator<Item = String> {
    table::used_by(SPIN).flat_map(|setting| setting.names).copied().chain([COMPONENT_HASH]).map(spin_variable)
}

impl Settings {
    /// Reads them; `variable` gives the value of a variable, if it is set. An empty value is none.
    ///
    /// # Errors
    /// Names the variable and what it must be.
    pub fn read(variable: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let values = Values::read(SPIN, |name| {
            let name = spin_variable(name);
            let mut value = variable(&name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())?;
            // Released applications accept the URL scheme in any case.
            if let Some(end) = value.find("://").filter(|_| name == table::BROKER.key) {
                value[..end].make_ascii_lowercase();
            }
            Some((value, Origin::Variable(name)))
        })?;
        let text = |setting| values.text_given(setting).map(str::to_owned);
        let secret = |setting| values.secret_given(setting).cloned();
        let list = |setting| values.list_given(setting).unwrap_or_default().to_vec();
        Ok(Self {
            shared: ReplicaSettings::new(&values)?,
            broker: values.required_text(&table::BROKER)?.to_owned(),
            broker_ca: text(&table::BROKER_CA),
            token_keys: secret(&table::TOKEN_KEYS),
            cluster_keys: secret(&table::CLUSTER_KEYS),
            region: values.text(&table::REGION).to_owned(),
            zone: values.text(&table::ZONE).to_owned(),
            component_hash: variable(COMPONENT_HASH).unwrap_or_default(),
            confirm: match values.text(&table::CONFIRM) {
                "stored" | "both" => Confirm::Both,
                "store" => Confirm::Store,
                "broker" => Confirm::Broker,
                "local" => Confirm::Local,
                other => unreachable!("the table has no choice {other}"),
            },
            fill_ms: values.fill_ms(),
            idle_ms: values.number(&table::IDLE_MS),
            allow_origin: list(&table::ALLOW_ORIGIN),
            allow_host: list(&table::ALLOW_HOST),
            trigger_hosts: values.list_given(&table::TRIGGER_HOSTS).map(|hosts| hosts.join(",")),
            aws_access_key_id: text(&table::AWS_ACCESS_KEY_ID),
            aws_secret_access_key: secret(&table::AWS_SECRET_ACCESS_KEY),
            aws_session_token: secret(&table::AWS_SESSION_TOKEN),
        })
    }

    /// Who may ask for what this host names; none: everybody. An application that is asked as `localhost` is somebody's own, and a
    /// page on the web has no business there. What is deployed stands behind whatever its operator put there, unless a setting
    /// says who may ask.
    pub fn strangers(&self, asked: Option<&str>) -> Option<Strangers> {
        let (origins, hosts) = (self.allow_origin.clone(), self.allow_host.clone());
        let only_by_own_names = !hosts.is_empty();
        if origins.is_empty() && !only_by_own_names && !asked.is_some_and(is_loopback) {
            return None;
        }
        // Without a list of names, the one that it is asked by is its own.
        let asked = asked.filter(|_| !only_by_own_names).map(|asked| host_of(asked).to_owned());
        Some(Strangers { origins, hosts: hosts.into_iter().chain(asked).collect(), only_by_own_names })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(given: &[(&str, &str)]) -> Result<Settings, String> {
        Settings::read(|name| given.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn only_the_broker_has_to_be_given() {
        let settings = read(&[("broker", "amqp://h")]).expect("the usual settings");
        assert_eq!((settings.shared.cluster.as_str(), settings.confirm), ("local", Confirm::Both));
        assert_eq!(
            (settings.shared.frame_bytes, settings.shared.retention_ms, settings.shared.log_bytes),
            (65_536, 7_200_000, 0)
        );
        let given = [("broker", " AMQP://h "), ("confirm", "store"), ("repair_kib", "16384"), ("zone", "")];
        let settings = read(&given).expect("settings");
        assert_eq!((settings.broker.as_str(), settings.shared.repair_bytes), ("amqp://h", 16 << 20));
    }

    #[test]
    fn pages_are_kept_from_what_is_local_and_from_what_a_setting_keeps_them() {
        let may = |given: &[(&str, &str)], asked: &str, origin: &str| {
            let settings = read(&[&[("broker", "amqp://h")], given].concat()).expect("settings");
            settings.strangers(Some(asked)).is_none_or(|strangers| strangers.admit(Some(asked), Some(origin)).is_ok())
        };
        let shop = &[("allow_origin", "https://a.example, https://shop.example")][..];
        let named = &[("allow_host", "db.example")][..];
        for (given, asked, origin, expected) in [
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
            assert_eq!(may(given, asked, origin), expected, "{given:?} {asked} {origin}");
        }
    }

    #[test]
    fn what_is_wrong_is_told_by_the_name_of_its_variable() {
        let cases = [
            (&[][..], "broker is missing"),
            (&[("broker", "")], "broker is missing"),
            (&[("broker", "amqp://h"), ("confirm", "never")], "confirm must be one of"),
            (&[("broker", "amqp://h"), ("queue_type", "stream")], "queue_type must be one of"),
            (&[("broker", "amqp://h"), ("frame_kib", "3")], "frame_kib must be a number from 4 to 1024"),
            (&[("broker", "amqp://h"), ("retention", "-1")], "retention must be a number from 1"),
            (&[("broker", "amqp://h"), ("log_mib", "many")], "log_mib must be a number"),
        ];
        for (given, part) in cases {
            let error = read(given).expect_err(part);
            assert!(error.contains(part), "{error}");
        }
    }
}
