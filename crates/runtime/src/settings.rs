//! Reads the settings from the host's options and environment variables.

use std::time::Duration;

use dayfly_common::http::confirm::{ConfirmRules, Confirmation};
use dayfly_common::settings::{
    EMBEDDED, ProviderSettings, ReplicaSettings, Setting, SettingOrigin, SettingValues, closest, environment_variable,
    table,
};
use dayfly_common::short::ShortSettings;

use crate::credentials::CredentialSource;
use crate::message::header;
use crate::replica::lifecycle::Config;
use crate::wit::{Options, Scheduling};

/// Assumed maximum clock skew between replicas.
const SKEW_MS: u64 = 2_000;
const AWAKE_SECONDS: f64 = 60.0;

pub struct ComponentSettings {
    pub values: SettingValues,
    pub shared: ReplicaSettings,
    pub provider: Option<ProviderSettings>,
    /// Present if the replica suspends after each invocation.
    pub short: Option<ShortSettings>,
    pub credentials: CredentialSource,
    pub awake_period: Duration,
    pub retries_start: bool,
    pub confirm_rules: ConfirmRules,
    /// Whether, by default, a response is sent only after the state that it shows is stored.
    pub confirms_stored: bool,
    region: String,
    host: String,
    component_hash: String,
}

impl ComponentSettings {
    pub fn read(options: &Options) -> Result<Self, String> {
        options.settings.iter().try_for_each(|(name, _)| check_name(name))?;
        options.settings.iter().filter(|(_, value)| value.is_empty()).try_for_each(|(name, _)| check_empty(name))?;
        let variable = |name: &str| header(&options.environment, name).filter(|it| !it.is_empty()).map(str::to_owned);
        // A variable that limits `dayfly node` must not silently lose its effect here.
        for name in table::used_by("node").flat_map(|setting| setting.names) {
            let set = environment_variable(name);
            if variable(&set).is_some() {
                check_name(name).map_err(|reason| format!("{reason} (from environment {set})"))?;
            }
        }
        let has_invocations = options.scheduling == Scheduling::Invocations;
        let values = SettingValues::read(EMBEDDED, |name| {
            let setting = find(name)?;
            // An option overrides the variables of all aliases of its setting.
            let given = match options.settings.iter().rfind(|(other, _)| setting.names.contains(&&**other)) {
                Some((name, value)) => Some(value.clone()).filter(|it| !it.is_empty()).zip(Some(name.clone())),
                None => variable(&environment_variable(name)).zip(Some(environment_variable(name))),
            };
            given.map(|(value, name)| (value, SettingOrigin::Variable(name)))
        })?;
        let shared = ReplicaSettings::new(&values)?;
        check_combinations(&values, &shared, has_invocations)?;
        let aws_region = variable("AWS_REGION").filter(|_| has_invocations && !values.is_given(&table::REGION));
        let confirm = values.text(&table::CONFIRM);
        let confirm_rules = ConfirmRules {
            default: Confirmation::new(confirm != "local", confirm == "stored"),
            can_store: values.is_given(&table::DATA),
            is_strict: shared.strict_confirm,
        };
        Ok(Self {
            shared,
            provider: ProviderSettings::new(&values)?,
            short: ShortSettings::new(&values)?.filter(|_| has_invocations && values.is_given(&table::BROKER)),
            credentials: CredentialSource::find(variable),
            awake_period: Duration::from_secs_f64(values.seconds_given(&table::AWAKE_SECONDS).unwrap_or(AWAKE_SECONDS)),
            retries_start: values.is_given(&table::RETRY_START) && values.switch(&table::RETRY_START),
            confirm_rules,
            confirms_stored: confirm == "stored",
            region: aws_region.unwrap_or_else(|| values.text(&table::REGION).to_owned()),
            host: options.host.clone(),
            component_hash: options.component_hash.clone(),
            values,
        })
    }

    pub fn shown(&self, name: &str) -> Option<String> {
        self.values.get(find(name)?).map(|(value, _)| value.to_string())
    }

    /// Returns whether `log-level` includes messages of this level.
    pub fn logs(&self, level: &str) -> bool {
        let rank = |level| ["off", "error", "warn"].iter().position(|it| *it == level).unwrap_or(usize::MAX);
        rank(level) <= rank(self.values.text_given(&table::LOG_LEVEL).unwrap_or("warn"))
    }

    pub fn config(&self, name: &str, bootstrap_ms: u32) -> Config {
        Config {
            cluster: self.shared.cluster.clone(),
            name: Some(name.to_owned()),
            host: self.host.clone(),
            region: self.region.clone(),
            zone: self.values.text(&table::ZONE).to_owned(),
            component_hash: self.component_hash.clone(),
            frame_bytes: self.shared.frame_bytes,
            retention_ms: self.shared.retention_ms,
            skew_ms: SKEW_MS,
            burst_ms: self.shared.burst_ms,
            repair_bytes: self.shared.repair_bytes,
            bootstrap_ms,
            store_bytes: self.shared.store_bytes,
            combine_above: self.shared.combine_above,
            combine_ms: self.shared.combine_ms,
            log_bytes: self.shared.log_bytes,
        }
    }
}

fn find(name: &str) -> Option<&'static Setting> {
    table::ALL.iter().copied().find(|setting| setting.names.contains(&name))
}

fn check_name(name: &str) -> Result<(), String> {
    match find(name) {
        Some(setting) if setting.is_used_by(EMBEDDED) => Ok(()),
        Some(setting) => {
            Err(format!("{name} is not supported by an embedded replica, only by: {}", setting.users.join(", ")))
        }
        None => {
            let similar = closest(name, table::used_by(EMBEDDED).map(|setting| setting.names[0]));
            let hint = similar.map(|name| format!("; did you mean {name}?")).unwrap_or_default();
            Err(format!("unknown setting {}{hint}", name.escape_debug()))
        }
    }
}

/// An empty option unsets its setting. For a security setting that is an error, because a secret
/// that failed to load would otherwise turn off authentication or encryption.
fn check_empty(name: &str) -> Result<(), String> {
    if name.starts_with("token-") || table::CLUSTER_KEYS.names.contains(&name) {
        return Err(format!("{name} is empty: give it a value, or omit the option"));
    }
    Ok(())
}

/// Rejects the settings that could not take effect.
fn check_combinations(values: &SettingValues, shared: &ReplicaSettings, has_invocations: bool) -> Result<(), String> {
    let data = values.text_given(&table::DATA);
    let lacks_broker = shared.log_bytes > 0 && !values.is_given(&table::BROKER);
    let is_too_short = values.seconds_given(&table::AWAKE_SECONDS).is_some_and(|seconds| seconds < 1.0);
    let only_functions = "applies only to a function that is frozen between invocations";
    let rules = [
        (
            &table::DATA,
            data.is_some_and(|data| data.contains("://")),
            "must be a directory, because an embedded replica cannot use a bucket: enable broker-log, or run a \
             `dayfly node` that saves to the bucket",
        ),
        (&table::CONFIRM, values.text(&table::CONFIRM) == "stored" && data.is_none(), "can be stored only with data"),
        (&table::LOG, lacks_broker, "requires broker"),
        (&table::LOG_MIB, lacks_broker, "requires broker"),
        (&table::AWAKE_SECONDS, is_too_short, "must be at least 1"),
        (&table::AWAKE_SECONDS, has_invocations, "does not apply to a function, which is awake during its invocations"),
        (&table::NAME, has_invocations, "cannot be set in a function, because all its instances would share the name"),
        (&table::LINGER, !has_invocations, only_functions),
        (&table::MAX_STALENESS_MS, !has_invocations, only_functions),
    ];
    match rules.into_iter().find(|(setting, is_broken, _)| *is_broken && values.is_given(setting)) {
        Some((setting, _, reason)) => Err(values.reject(setting, reason).into()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wit::Transport;

    fn read(settings: &[(&str, &str)], environment: &[(&str, &str)]) -> Result<ComponentSettings, String> {
        let owned = |pairs: &[(&str, &str)]| pairs.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect();
        ComponentSettings::read(&Options {
            host: "test".to_owned(),
            component_hash: String::new(),
            settings: owned(settings),
            environment: owned(environment),
            scheduling: Scheduling::Continuous,
            transport: Transport::Socket,
        })
    }

    #[test]
    fn an_option_overrides_the_variable_of_any_alias() {
        let environment = [("DAYFLY_BROKER", "amqp://localhost"), ("DAYFLY_BROKER_LOG_MIB", "32")];
        for (settings, mib) in [(&[][..], 32), (&[("log-mib", "16")], 16), (&[("log-mib", "")], 0)] {
            assert_eq!(read(settings, &environment).unwrap().shared.log_bytes, mib << 20);
        }
    }

    #[test]
    fn settings_that_cannot_take_effect_are_rejected() {
        for (name, value, expected) in [
            ("store-mb", "1", "did you mean store-mib?"),
            ("store-mib", "0", "from 1 to 1024"),
            ("replicas", "3", "not supported"),
            ("data", "s3://bucket/prefix", "must be a directory"),
            ("confirm", "stored", "only with data"),
            ("broker-log", "true", "requires broker"),
            ("linger", "quiet", "confirmed"),
            ("max-staleness-ms", "500", "only to a function"),
            ("token-issuer", "me", "requires token-jwks"),
            ("token-keys", "", "is empty"),
            ("token-jwks", "", "is empty"),
            ("cluster-keys", "", "is empty"),
        ] {
            let error = read(&[(name, value)], &[]).err().expect(name);
            assert!(error.contains(name) && error.contains(expected), "{error}");
        }
        assert!(read(&[], &[("DAYFLY_CONNECTIONS", "9")]).is_err_and(|error| error.contains("DAYFLY_CONNECTIONS")));
    }
}
