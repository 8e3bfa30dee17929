//! Reads the settings from the options of `start` and from environment variables.

use dayfly_common::settings::{
    EMBEDDED, ReplicaSettings, SPIN, Setting, SettingOrigin, SettingValues, closest, durability, environment_variable,
    split_bucket_url, table,
};
use dayfly_runtime::wit::{Options, Scheduling};
use dayfly_runtime::{CredentialSource, HostPlatform, ProcessModel, RuntimeSettings};

const BUCKET_VARIABLES: [&str; 4] = ["AWS_REGION", "AWS_DEFAULT_REGION", "AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL"];

pub fn read(options: &Options) -> Result<RuntimeSettings, String> {
    options.settings.iter().try_for_each(|(name, _)| check_name(name))?;
    // A variable that limits `dayfly node` must not silently lose its effect here.
    for name in table::used_by("node").flat_map(|setting| setting.names) {
        let set = environment_variable(name);
        if variable(options, &set).is_some() {
            check_name(name).map_err(|reason| format!("{reason} (from environment {set})"))?;
        }
    }
    let (values, has_invocations) = (read_values(options, EMBEDDED)?, options.scheduling == Scheduling::Invocations);
    check_combinations(&values, &ReplicaSettings::new(&values)?, has_invocations)?;
    let process = if has_invocations { ProcessModel::Invocations } else { ProcessModel::Continuous };
    RuntimeSettings::new(values, platform(options, process))
}

pub fn read_on_demand(options: &Options) -> Result<RuntimeSettings, String> {
    let is_known = |name: &str| find(name).is_some_and(|setting| setting.is_used_by(SPIN));
    if let Some((name, _)) = options.settings.iter().find(|(name, _)| !is_known(name)) {
        return Err(format!("{} is not a setting of an instance that runs on demand", name.escape_debug()));
    }
    let values = read_values(options, SPIN)?;
    values.required_text(&table::BROKER)?;
    RuntimeSettings::new(values, platform(options, ProcessModel::OnDemand))
}

fn read_values(options: &Options, user: &'static str) -> Result<SettingValues, String> {
    options.settings.iter().filter(|(_, value)| value.is_empty()).try_for_each(|(name, _)| check_empty(name))?;
    let values = SettingValues::read(user, |name| {
        let setting = find(name)?;
        // An option overrides the variables of all aliases of its setting.
        let given = match options.settings.iter().rfind(|(other, _)| setting.names.contains(&&**other)) {
            Some((name, value)) => Some(value.clone()).filter(|it| !it.is_empty()).zip(Some(name.clone())),
            None => variable(options, &environment_variable(name)).zip(Some(environment_variable(name))),
        };
        given.map(|(value, name)| (value, SettingOrigin::Variable(name)))
    })?;
    Ok(values)
}

fn platform(options: &Options, process: ProcessModel) -> HostPlatform {
    let variable = |name: &str| variable(options, name);
    HostPlatform {
        host: options.host.clone(),
        component_hash: options.component_hash.clone(),
        process,
        transport: options.transport,
        region: variable("AWS_REGION").filter(|_| process == ProcessModel::Invocations),
        credentials: CredentialSource::find(variable),
        bucket_variables: BUCKET_VARIABLES.iter().filter_map(|it| Some(((*it).to_owned(), variable(it)?))).collect(),
    }
}

fn variable(options: &Options, name: &str) -> Option<String> {
    let (_, value) = options.environment.iter().find(|(other, _)| other == name)?;
    Some(value.clone()).filter(|it| !it.is_empty())
}

/// Returns the value of a setting. Keys are masked, and `data` is unset for a database in memory.
pub fn shown(values: &SettingValues, name: &str) -> Option<String> {
    match find(name)? {
        setting if *setting == table::DATA => durability::data(values).map(str::to_owned),
        setting => values.get(setting).map(|(value, _)| value.to_string()),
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
            let similar = closest(name, table::used_by(EMBEDDED).map(|setting| setting.key));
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
    let data = durability::data(values);
    let is_bucket_only = shared.bucket_only.is_some();
    let lacks_broker = shared.durability.log_bytes > 0 && !values.is_given(&table::BROKER);
    let is_too_short = values.seconds_given(&table::AWAKE_SECONDS).is_some_and(|seconds| seconds < 1.0);
    let only_functions = "applies only to a function that is frozen between invocations";
    let rules = [
        (
            &table::DATA,
            data.is_some_and(|data| data.contains("://") && split_bucket_url(data).is_none()),
            "must be a directory, or a bucket named as s3://BUCKET/PREFIX",
        ),
        (
            &table::DATA,
            data.is_some_and(|data| data.contains("://")) && !values.is_given(&table::BROKER),
            "can be a bucket only beside a broker, or its processes would not see each other's writes: set broker \
             to the bucket instead",
        ),
        (&table::LOG, lacks_broker, "requires broker"),
        (&table::LOG_MIB, lacks_broker, "requires broker"),
        (&table::AWAKE_SECONDS, is_too_short, "must be at least 1"),
        (&table::AWAKE_SECONDS, has_invocations, "does not apply to a function, which is awake during its invocations"),
        (&table::NAME, has_invocations, "cannot be set in a function, because all its instances would share the name"),
        (&table::LINGER, !has_invocations, only_functions),
        (
            &table::MAX_STALENESS_MS,
            !has_invocations && !is_bucket_only,
            "applies only to a function, or if broker is a bucket",
        ),
    ];
    match rules.into_iter().find(|(setting, is_broken, _)| *is_broken && values.is_given(setting)) {
        Some((setting, _, reason)) => Err(values.reject(setting, reason).into()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dayfly_runtime::wit::Transport;

    fn read(settings: &[(&str, &str)], environment: &[(&str, &str)]) -> Result<RuntimeSettings, String> {
        let owned = |pairs: &[(&str, &str)]| pairs.iter().map(|it| (it.0.to_owned(), it.1.to_owned())).collect();
        super::read(&Options {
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
        let environment = [("DAYFLY_BROKER", "amqp://localhost"), ("DAYFLY_BROKER_LOG", "false")];
        for (settings, mib) in [(&[][..], 0), (&[("log", "true")], 512), (&[("log", "")], 512)] {
            assert_eq!(read(settings, &environment).unwrap().config.log_bytes, mib << 20);
        }
    }

    #[test]
    fn settings_that_cannot_take_effect_are_rejected() {
        for (name, value, expected) in [
            ("store-mb", "1", "did you mean store-mib?"),
            ("store-mib", "0", "from 1 to 1024"),
            ("replicas", "3", "not supported"),
            ("data", "s3://bucket/prefix", "only beside a broker"),
            ("data", "gs://bucket/prefix", "must be a directory"),
            ("confirm", "stored", "only with data"),
            ("broker-log", "true", "requires broker"),
            ("linger", "quiet", "confirmed"),
            ("max-staleness-ms", "500", "only to a function"),
            ("token-issuer", "me", "requires token-jwks"),
            ("token-keys", "", "is empty"),
            ("token-jwks", "", "is empty"),
            ("cluster-keys", "", "is empty"),
        ] {
            let error = read(&[(name, value)], &[("DAYFLY_DATA", ":memory:")]).err().expect(name);
            assert!(error.contains(name) && error.contains(expected), "{error}");
        }
        assert!(read(&[], &[("DAYFLY_CONNECTIONS", "9")]).is_err_and(|error| error.contains("DAYFLY_CONNECTIONS")));
    }
}
