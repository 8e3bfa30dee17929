//! Reads the application's settings from Spin variables, which `spin.toml` declares.

use std::net::SocketAddr;

use dayfly_common::aws::Credentials;
use dayfly_common::settings::{JwksSource, SPIN, SettingOrigin, SettingValues, bucket_url, spin_variable, table};
use dayfly_runtime::wit::Transport;
use dayfly_runtime::{CredentialSource, HostPlatform, ProcessModel, RuntimeSettings};

/// Name of the Spin variable that holds the replica component's hash. Packaging sets its value.
const COMPONENT_HASH: &str = "component_hash";

/// The settings of the Spin host.
pub struct SpinSettings {
    /// The settings that the runtime acts on.
    pub runtime: RuntimeSettings,
    /// The settings of the broker's socket.
    pub broker: BrokerAccess,
}

/// What Spin needs, beyond the URL, to reach the broker.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BrokerAccess {
    /// The addresses at which Spin allows connections to the broker, in the syntax of
    /// `allowed_outbound_hosts`.
    pub allowed: String,
    /// The DNS server that resolves the broker's host name.
    pub dns_server: Option<SocketAddr>,
    /// PEM certificates of CAs to trust for `amqps://`, in addition to the public roots.
    pub ca: Option<String>,
}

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
            let value = variable(&name).map(|value| value.trim().to_owned()).filter(|value| !value.is_empty())?;
            Some((value, SettingOrigin::Variable(name)))
        })?;
        values.required_text(&table::BROKER)?;
        // The default is a placeholder, because Spin rejects a rule without an address.
        let dns_server = Some(values.text(&table::DNS_ADDRESS)).filter(|it| *it != table::DNS_ADDRESS.default.text());
        let dns_server = dns_server.map(|address| {
            address.parse().map_err(|_| values.reject(&table::DNS_ADDRESS, "must be IP:PORT, such as 10.96.0.10:53"))
        });
        let broker = BrokerAccess {
            allowed: values.text(&table::BROKER_ADDRESS).to_owned(),
            dns_server: dns_server.transpose()?,
            ca: values.text_given(&table::BROKER_CA).map(str::to_owned),
        };
        let (_, placeholder) = table::BUCKET_ENDPOINT.on(SPIN);
        if bucket_url(&values).is_some() && values.text(&table::BUCKET_ENDPOINT) == placeholder.text() {
            return Err(
                "bucket_endpoint is missing: it must be a URL such as https://s3.eu-west-1.amazonaws.com".to_owned()
            );
        }
        let platform = HostPlatform {
            host: "spin".to_owned(),
            component_hash: variable(COMPONENT_HASH).unwrap_or_default(),
            process: ProcessModel::OnDemand,
            transport: Transport::Socket,
            region: None,
            credentials: CredentialSource::Fixed(credentials(&values)),
            bucket_variables: Default::default(),
        };
        let runtime = RuntimeSettings::new(values, platform)?;
        if runtime.provider.as_ref().is_some_and(|provider| matches!(provider.jwks, JwksSource::File(_))) {
            return Err("token_jwks must be a URL or JSON text: a Spin guest cannot read files".to_owned());
        }
        Ok(Self { runtime, broker })
    }
}

fn credentials(values: &SettingValues) -> Result<Credentials, String> {
    let secret = |setting| values.secret_given(setting).map(|secret| secret.expose().to_owned());
    let access_key_id = values.text_given(&table::AWS_ACCESS_KEY_ID).map(str::to_owned);
    let Some((access_key_id, secret_access_key)) = access_key_id.zip(secret(&table::AWS_SECRET_ACCESS_KEY)) else {
        return Err(
            "no AWS credentials found: set the variables aws_access_key_id and aws_secret_access_key".to_owned()
        );
    };
    Ok(Credentials { access_key_id, secret_access_key, session_token: secret(&table::AWS_SESSION_TOKEN) })
}

#[cfg(test)]
mod tests {
    use dayfly_common::http::confirm::Confirmation;

    use super::*;

    fn read(given: &[(&str, &str)]) -> Result<SpinSettings, String> {
        SpinSettings::read(|name| given.iter().find(|(key, _)| *key == name).map(|(_, value)| (*value).to_owned()))
    }

    #[test]
    fn only_the_broker_is_required() {
        let RuntimeSettings { config, confirm_rules, .. } = read(&[("broker", "amqp://h")]).expect("defaults").runtime;
        assert_eq!((config.cluster.as_str(), confirm_rules.default), ("local", Confirmation::new(true, true)));
        assert_eq!((config.frame_bytes, config.retention_ms, config.log_bytes), (65_536, 7_200_000, 512 << 20));
        let given = [("broker", " amqp://h "), ("confirm", "store"), ("repair_kib", "16384"), ("zone", "")];
        let RuntimeSettings { values, config, confirm_rules, .. } = read(&given).expect("settings").runtime;
        assert_eq!((values.text(&table::BROKER), config.repair_bytes), ("amqp://h", 16 << 20));
        assert_eq!(confirm_rules.default, Confirmation::new(false, true));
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
            (&[("broker", "amqp://h"), ("broker_log_mib", "many")], "broker_log_mib must be a number"),
        ];
        for (given, part) in cases {
            let error = read(given).err().expect(part);
            assert!(error.contains(part), "{error}");
        }
    }
}
