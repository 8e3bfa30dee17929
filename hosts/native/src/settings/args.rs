//! Generates clap arguments from the settings table, and collects values from flags and environment
//! variables.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};

use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches};
use dayfly_common::settings::{NATIVE, Setting, SettingKind, SettingOrigin, environment_variable, table};

use super::file::Entries;

/// Selects the settings that a subcommand accepts. Each subcommand has a marker type, because clap
/// derives arguments from types.
pub trait SettingsScope: Clone + std::fmt::Debug + Send + Sync + 'static {
    /// The subcommand's name. `None` for `dayfly config`, which accepts all settings and skips the
    /// check for flags that have no effect.
    const COMMAND: Option<&'static str>;

    fn has(setting: &Setting) -> bool {
        setting.is_used_by(Self::COMMAND.unwrap_or(NATIVE))
    }
}

macro_rules! scopes {
    ($($name:ident: $command:expr,)*) => {$(
        #[derive(Clone, Copy, Debug)]
        pub struct $name;

        impl SettingsScope for $name {
            const COMMAND: Option<&'static str> = $command;
        }
    )*};
}

scopes! { Up: Some("up"), Node: Some("node"), Doctor: Some("doctor"), Purge: Some("purge"), Token: Some("token"), Any: None, }

#[derive(Clone, Debug)]
pub struct SettingsArgs<S> {
    pub values: Entries,
    /// The settings file named by `--config` or `DAYFLY_CONFIG`.
    file: Option<PathBuf>,
    scope: PhantomData<S>,
}

const FILE_FLAG: &str = "config";
const DEFAULT_FILE: &str = "dayfly.toml";

impl<S> SettingsArgs<S> {
    /// Returns the settings file to read: the one named explicitly, or `./dayfly.toml` if it
    /// exists.
    pub fn file(&self) -> Option<&Path> {
        self.file.as_deref().or_else(|| Some(Path::new(DEFAULT_FILE)).filter(|path| path.exists()))
    }
}

/// Looks up a setting in the flags, then in the environment variables for `names`. An empty
/// variable counts as unset.
fn lookup(
    matches: &ArgMatches,
    key: &'static str,
    names: &[&str],
) -> Result<Option<(String, SettingOrigin)>, clap::Error> {
    if let Some(text) = matches.get_one::<String>(key) {
        return Ok(Some((text.clone(), SettingOrigin::Flag(key))));
    }
    for variable in names.iter().map(|name| environment_variable(name)) {
        if let Some(value) = std::env::var_os(&variable).filter(|value| !value.is_empty()) {
            let invalid = |_| clap::Error::raw(clap::error::ErrorKind::InvalidUtf8, format!("{variable} is not UTF-8"));
            return Ok(Some((value.into_string().map_err(invalid)?, SettingOrigin::Environment(variable))));
        }
    }
    Ok(None)
}

fn argument(setting: &'static Setting) -> Arg {
    let default = setting.default.text();
    let short = (setting.key == table::REPLICAS_NUMBER.key).then_some('n');
    let argument = Arg::new(setting.key)
        .long(setting.key)
        .visible_aliases(&setting.names[1..])
        .short(short)
        .value_name(setting.value_name)
        .help(first_sentence(setting.help))
        .long_help(format!("{} [default: {default}]", setting.long_help()))
        .help_heading(setting.heading)
        .action(ArgAction::Set);
    match setting.kind {
        SettingKind::Switch => argument.num_args(0..=1).require_equals(true).default_missing_value("true"),
        _ => argument,
    }
}

/// Returns the first sentence or clause of `help`, for the short help (`-h`).
fn first_sentence(help: &str) -> &str {
    let end = [". ", ": "].iter().filter_map(|stop| help.find(stop)).min();
    &help[..end.unwrap_or(help.len())]
}

impl<S: SettingsScope> Args for SettingsArgs<S> {
    fn augment_args(command: Command) -> Command {
        let file = Arg::new(FILE_FLAG)
            .long(FILE_FLAG)
            .value_name("FILE")
            .help("TOML settings file [default: ./dayfly.toml if it exists]")
            .long_help(
                "TOML settings file, with keys named like the flags [default: DAYFLY_CONFIG, or \
                 ./dayfly.toml if it exists]. Each setting can also be an environment variable: DAYFLY_ \
                 followed by the flag's name in upper case, with _ instead of -. Flags override variables, \
                 and variables override the file. `dayfly config` shows the effective values",
            )
            .help_heading("Settings");
        table::ALL
            .iter()
            .filter(|setting| S::has(setting))
            .fold(command.arg(file), |command, setting| command.arg(argument(setting)))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<S: SettingsScope> FromArgMatches for SettingsArgs<S> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let mut values = Entries::new();
        for setting in table::ALL.iter().filter(|setting| S::has(setting)) {
            values.extend(lookup(matches, setting.key, setting.names)?.map(|value| (setting.key, value)));
        }
        let file = lookup(matches, FILE_FLAG, &[FILE_FLAG])?.map(|(path, _)| path.into());
        Ok(Self { values, file, scope: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}
