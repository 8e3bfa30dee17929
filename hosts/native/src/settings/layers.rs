//! Merges settings from flags and environment variables with those from the settings file.

use std::path::Path;

use dayfly_common::settings::durability::DEFAULT_DIRECTORY;
use dayfly_common::settings::{
    NATIVE, ProviderSettings, SettingError, SettingOrigin, SettingValues, table, unknown_variables,
};
use dayfly_crypto::{ClusterKeys, TokenKeys};

use super::args::{SettingsArgs, SettingsScope};
use super::file;

/// Loads and validates the settings of a subcommand.
pub fn load<S: SettingsScope>(given: &SettingsArgs<S>) -> Result<SettingValues, SettingError> {
    load_with(given, given.file()).inspect(dayfly_common::http::outbound::trust_ca_file)
}

/// Returns a warning for each unknown `DAYFLY_*` environment variable.
pub fn warnings() -> Vec<String> {
    unknown_variables(std::env::vars_os().filter_map(|(name, _)| name.into_string().ok()))
}

fn load_with<S: SettingsScope>(given: &SettingsArgs<S>, path: Option<&Path>) -> Result<SettingValues, SettingError> {
    let file = path.map(file::read).transpose()?.unwrap_or_default();
    // Validate the settings of all subcommands, not only this one's, so that any command reports a
    // mistake in the settings file.
    let values = SettingValues::read(NATIVE, |key| given.values.get(key).or_else(|| file.get(key)).cloned())?;
    if let Some(keys) = values.secret_given(&table::TOKEN_KEYS) {
        TokenKeys::parse(keys.expose()).map_err(|reason| values.reject(&table::TOKEN_KEYS, &reason))?;
    }
    if let Some(keys) = values.secret_given(&table::CLUSTER_KEYS) {
        ClusterKeys::parse(keys.expose()).map_err(|reason| values.reject(&table::CLUSTER_KEYS, &reason))?;
    }
    // Other commands ignore the provider's variables, so they may see only some of its settings.
    if S::has(&table::TOKEN_JWKS)
        && let Some(provider) = ProviderSettings::new(&values)?
    {
        crate::provider::verifier(&provider)?;
    }
    let Some(command) = S::COMMAND else { return Ok(values) };
    // Some settings take effect only if another one is enabled. Report a missing prerequisite only
    // for flags, because environment variables and files may be shared with other commands.
    for setting in table::ALL {
        if let Some(needed) = setting.needs
            && let Some((_, SettingOrigin::Flag(key))) = values.get(setting)
            && !values.switch(needed)
        {
            return Err(SettingError(format!("--{key} needs --{}", needed.key)));
        }
    }
    let mut values = values.for_command(command);
    if command == "up" && !values.is_given(&table::BROKER) && !values.switch(&table::EPHEMERAL) {
        values.set_default(&table::DATA, DEFAULT_DIRECTORY);
    }
    Ok(values)
}

#[cfg(test)]
pub mod tests {
    use super::super::args::{Node, Up};
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct TestCommand<S: SettingsScope> {
        #[command(flatten)]
        given: SettingsArgs<S>,
    }

    /// Parses settings from command-line arguments, without reading a settings file.
    pub fn values<S: SettingsScope>(args: &[&str]) -> anyhow::Result<SettingValues> {
        let command = TestCommand::<S>::try_parse_from([&["dayfly"], args].concat())?;
        Ok(load_with(&command.given, None)?)
    }

    #[test]
    fn values_come_with_their_origin() {
        let values = values::<Node>(&["--region", "eu", "--freeze-on-exit"]).expect("valid settings");
        let origin = |setting| values.get(setting).map(|(_, origin)| origin.to_string());
        assert_eq!(values.text(&table::REGION), "eu");
        assert_eq!(origin(&table::REGION).as_deref(), Some("flag --region"));
        assert!(values.switch(&table::KEEP));
        assert_eq!(origin(&table::STORE_MIB).as_deref(), Some("default"));
        assert_eq!(values.number(&table::STORE_MIB), 64);
        assert_eq!(values.text_given(&table::BROKER), None);
    }

    #[test]
    fn flag_can_be_given_by_its_alias() {
        assert!(values::<Node>(&["--keep"]).expect("valid settings").switch(&table::KEEP));
    }

    #[test]
    fn invalid_setting_error_names_its_origin() {
        let error = values::<Up>(&["--store-mib", "4000"]).expect_err("the value is out of range").to_string();
        assert_eq!(error, "store-mib must be a number from 1 to 1024 (from flag --store-mib)");
        let error = values::<Up>(&["--idle", "3"]).expect_err("--idle requires --ephemeral").to_string();
        assert_eq!(error, "--idle needs --ephemeral");
        assert!(values::<Up>(&["--ephemeral", "--idle", "3"]).is_ok());
        assert!(values::<Up>(&["--region", "eu"]).is_err(), "`up` has no --region flag");
    }
}
