//! A host's parsed settings, each with the source that it came from.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use dayfly_amqp::Secret;

use super::{LAMBDA, SPIN, Setting, SettingDefault, SettingValue, environment_variable, spin_variable, table};

/// An invalid setting. The message names its source and the valid values, but not the value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SettingError(pub String);

impl From<SettingError> for String {
    fn from(error: SettingError) -> Self {
        error.0
    }
}

/// The source of a setting's value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SettingOrigin {
    /// A flag of the `dayfly` binary.
    Flag(&'static str),
    /// An environment variable of the `dayfly` binary.
    Environment(String),
    /// The settings file, with a 1-based line number.
    File(PathBuf, usize),
    /// An environment variable on Lambda or an application variable on Spin. These hosts have no
    /// other source of settings.
    Variable(String),
    /// The default from the settings table.
    Default,
}

impl SettingOrigin {
    fn reject(&self, name: &str, reason: &str) -> SettingError {
        SettingError(match self {
            Self::Variable(variable) => format!("{variable} {reason}"),
            Self::Flag(_) | Self::Environment(_) | Self::File(..) | Self::Default => {
                format!("{name} {reason} (from {self})")
            }
        })
    }
}

impl fmt::Display for SettingOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(name) => write!(f, "flag --{name}"),
            Self::Environment(variable) => write!(f, "environment {variable}"),
            Self::File(path, line) => write!(f, "{} line {line}", path.display()),
            Self::Variable(variable) => write!(f, "variable {variable}"),
            Self::Default => write!(f, "default"),
        }
    }
}

/// The parsed settings of one host.
///
/// Accessors panic if the setting has a different type. Those that do not return an `Option` also
/// panic if the setting is unset and has no default.
#[derive(Clone, Debug)]
pub struct SettingValues {
    pub(crate) host: &'static str,
    values: BTreeMap<&'static str, (SettingValue, SettingOrigin)>,
}

impl SettingValues {
    /// Returns values in which no setting is set or has a default.
    pub fn none(host: &'static str) -> Self {
        Self { host, values: BTreeMap::new() }
    }

    /// Reads and validates a host's settings. `lookup` is called with each name of a setting until
    /// it returns a value.
    pub fn read(
        host: &'static str,
        lookup: impl Fn(&str) -> Option<(String, SettingOrigin)>,
    ) -> Result<Self, SettingError> {
        let mut values = BTreeMap::new();
        for setting in table::used_by(host) {
            let (kind, default) = setting.on(host);
            let (text, origin) = match (setting.names.iter().find_map(|name| lookup(name)), default) {
                (Some(given), _) => given,
                (None, SettingDefault::Is(text)) => (text.to_owned(), SettingOrigin::Default),
                (None, SettingDefault::Described(_)) => continue,
            };
            let value = kind.read(&text).map_err(|bound| origin.reject(setting.key, &bound))?;
            values.insert(setting.key, (value, origin));
        }
        Ok(Self { host, values })
    }

    /// Drops the settings that a command does not read.
    pub fn for_command(mut self, command: &str) -> Self {
        self.values.retain(|key, _| table::used_by(command).any(|setting| setting.key == *key));
        self
    }

    /// Supplies a default that depends on other settings, unless the setting has a value.
    pub fn set_default(&mut self, setting: &Setting, text: &str) {
        self.values.entry(setting.key).or_insert((SettingValue::Text(text.to_owned()), SettingOrigin::Default));
    }

    /// Returns whether the user set this setting explicitly.
    pub fn is_given(&self, setting: &Setting) -> bool {
        self.get(setting).is_some_and(|(_, origin)| *origin != SettingOrigin::Default)
    }

    /// Returns a setting's value and source, or `None` if it is unset and has no default.
    pub fn get(&self, setting: &Setting) -> Option<(&SettingValue, &SettingOrigin)> {
        self.values.get(setting.key).map(|(value, origin)| (value, origin))
    }

    fn typed<'a, T>(&'a self, setting: &Setting, read: impl FnOnce(&'a SettingValue) -> Option<T>) -> Option<T> {
        let (value, _) = self.values.get(setting.key)?;
        Some(read(value).unwrap_or_else(|| panic!("{} has a value of an unexpected type: {value:?}", setting.key)))
    }

    /// Returns an integer setting, or `None` if it has no value.
    pub fn number_given(&self, setting: &Setting) -> Option<u64> {
        self.typed(setting, |value| if let SettingValue::Number(number) = value { Some(*number) } else { None })
    }

    /// Returns an integer setting that has a default.
    pub fn number(&self, setting: &Setting) -> u64 {
        self.number_given(setting).expect("it has a default")
    }

    /// Returns a duration setting in seconds, or `None` if it has no value.
    pub fn seconds_given(&self, setting: &Setting) -> Option<f64> {
        self.typed(setting, |value| if let SettingValue::Seconds(seconds) = value { Some(*seconds) } else { None })
    }

    /// Returns a duration setting that has a default, in seconds.
    pub fn seconds(&self, setting: &Setting) -> f64 {
        self.seconds_given(setting).expect("it has a default")
    }

    /// Returns a string setting, or `None` if it has no value.
    pub fn text_given(&self, setting: &Setting) -> Option<&str> {
        self.typed(setting, |value| if let SettingValue::Text(text) = value { Some(text.as_str()) } else { None })
    }

    /// Returns a string setting that has a default.
    pub fn text(&self, setting: &Setting) -> &str {
        self.text_given(setting).expect("it has a default")
    }

    /// Returns a secret setting, or `None` if it has no value.
    pub fn secret_given(&self, setting: &Setting) -> Option<&Secret> {
        self.typed(setting, |value| if let SettingValue::Secret(secret) = value { Some(secret) } else { None })
    }

    /// Returns a list setting, or `None` if it has no value.
    pub fn list_given(&self, setting: &Setting) -> Option<&[String]> {
        self.typed(setting, |value| if let SettingValue::List(list) = value { Some(list.as_slice()) } else { None })
    }

    /// Returns a list setting that has a default.
    pub fn list(&self, setting: &Setting) -> &[String] {
        self.list_given(setting).expect("it has a default")
    }

    /// Returns a socket address setting that has a default.
    pub fn address(&self, setting: &Setting) -> SocketAddr {
        let address =
            |value: &SettingValue| if let SettingValue::Address(address) = value { Some(*address) } else { None };
        self.typed(setting, address).expect("it has a default")
    }

    /// Returns a boolean setting, or `false` if the command does not use it.
    pub fn switch(&self, setting: &Setting) -> bool {
        self.typed(setting, |value| if let SettingValue::Switch(on) = value { Some(*on) } else { None })
            .unwrap_or(false)
    }

    /// Returns a mandatory string setting, or an error if it is missing.
    pub fn required_text(&self, setting: &Setting) -> Result<&str, SettingError> {
        let missing = || SettingError(format!("{} is missing: it {}", self.name(setting), setting.kind.bound()));
        self.text_given(setting).ok_or_else(missing)
    }

    /// Returns the name of a setting as users write it on this host.
    pub fn name(&self, setting: &Setting) -> String {
        self.spelling(setting.key)
    }

    /// Like [`Self::name`], given the setting's key.
    pub fn spelling(&self, key: &str) -> String {
        match self.host {
            LAMBDA => environment_variable(key),
            SPIN => spin_variable(key),
            _ => key.to_owned(),
        }
    }

    /// Builds an error, naming the value's source, for a setting that fails additional validation.
    pub fn reject(&self, setting: &Setting, reason: &str) -> SettingError {
        self.get(setting).map_or(&SettingOrigin::Default, |(_, origin)| origin).reject(&self.name(setting), reason)
    }
}
