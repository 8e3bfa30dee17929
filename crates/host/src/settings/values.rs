//! Parsed settings, each with its source.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;

use dayfly_amqp::Secret;

use super::{Default, LAMBDA, SPIN, Setting, Value, environment_variable, spin_variable, table};

/// An invalid setting. The message names its source and the valid values, but not the value.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct SettingError(pub String);

impl From<SettingError> for String {
    fn from(error: SettingError) -> Self {
        error.0
    }
}

/// Where a value came from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// A flag of the `dayfly` binary.
    Flag(&'static str),
    /// One of its environment variables.
    Environment(String),
    /// A line of its settings file, counted from 1.
    File(PathBuf, usize),
    /// A variable of a host that has no other source.
    Variable(String),
    /// The table.
    Default,
}

impl Origin {
    fn reject(&self, name: &str, reason: &str) -> SettingError {
        SettingError(match self {
            Self::Variable(variable) => format!("{variable} {reason}"),
            Self::Flag(_) | Self::Environment(_) | Self::File(..) | Self::Default => {
                format!("{name} {reason} (from {self})")
            }
        })
    }
}

impl fmt::Display for Origin {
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

/// The settings of one host. An accessor panics if the table gives the setting another type. One
/// that returns no `Option` also panics if there is no default.
#[derive(Clone, Debug)]
pub struct Values {
    pub(super) host: &'static str,
    values: BTreeMap<&'static str, (Value, Origin)>,
}

impl Values {
    /// Reads the settings of a host. `lookup` gets each name of a setting until it returns a value.
    pub fn read(host: &'static str, lookup: impl Fn(&str) -> Option<(String, Origin)>) -> Result<Self, SettingError> {
        let mut values = BTreeMap::new();
        for setting in table::used_by(host) {
            let (kind, default) = setting.on(host);
            let (text, origin) = match (setting.names.iter().find_map(|name| lookup(name)), default) {
                (Some(given), _) => given,
                (None, Default::Is(text)) => (text.to_owned(), Origin::Default),
                (None, Default::Described(_)) => continue,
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

    /// Whether the user has set it.
    pub fn is_given(&self, setting: &Setting) -> bool {
        self.get(setting).is_some_and(|(_, origin)| *origin != Origin::Default)
    }

    /// The value and its source.
    pub fn get(&self, setting: &Setting) -> Option<(&Value, &Origin)> {
        self.values.get(setting.key).map(|(value, origin)| (value, origin))
    }

    fn typed<'a, T>(&'a self, setting: &Setting, read: impl FnOnce(&'a Value) -> Option<T>) -> Option<T> {
        let (value, _) = self.values.get(setting.key)?;
        Some(read(value).unwrap_or_else(|| panic!("{} is of another kind: {value:?}", setting.key)))
    }

    /// An integer that may be unset.
    pub fn number_given(&self, setting: &Setting) -> Option<u64> {
        self.typed(setting, |value| if let Value::Number(number) = value { Some(*number) } else { None })
    }

    /// An integer.
    pub fn number(&self, setting: &Setting) -> u64 {
        self.number_given(setting).expect("it has a default")
    }

    /// A number of seconds that may be unset.
    pub fn seconds_given(&self, setting: &Setting) -> Option<f64> {
        self.typed(setting, |value| if let Value::Seconds(seconds) = value { Some(*seconds) } else { None })
    }

    /// A number of seconds.
    pub fn seconds(&self, setting: &Setting) -> f64 {
        self.seconds_given(setting).expect("it has a default")
    }

    /// A string that may be unset.
    pub fn text_given(&self, setting: &Setting) -> Option<&str> {
        self.typed(setting, |value| if let Value::Text(text) = value { Some(text.as_str()) } else { None })
    }

    /// A string.
    pub fn text(&self, setting: &Setting) -> &str {
        self.text_given(setting).expect("it has a default")
    }

    /// A secret that may be unset.
    pub fn secret_given(&self, setting: &Setting) -> Option<&Secret> {
        self.typed(setting, |value| if let Value::Secret(secret) = value { Some(secret) } else { None })
    }

    /// A list that may be unset.
    pub fn list_given(&self, setting: &Setting) -> Option<&[String]> {
        self.typed(setting, |value| if let Value::List(list) = value { Some(list.as_slice()) } else { None })
    }

    /// A list.
    pub fn list(&self, setting: &Setting) -> &[String] {
        self.list_given(setting).expect("it has a default")
    }

    /// A socket address.
    pub fn address(&self, setting: &Setting) -> SocketAddr {
        let address = |value: &Value| if let Value::Address(address) = value { Some(*address) } else { None };
        self.typed(setting, address).expect("it has a default")
    }

    /// The value of a switch; off, if the command has none.
    pub fn switch(&self, setting: &Setting) -> bool {
        self.typed(setting, |value| if let Value::Switch(on) = value { Some(*on) } else { None }).unwrap_or(false)
    }

    /// A string that the user must set.
    pub fn required_text(&self, setting: &Setting) -> Result<&str, SettingError> {
        let missing = || SettingError(format!("{} is missing: it {}", self.name(setting), setting.kind.bound()));
        self.text_given(setting).ok_or_else(missing)
    }

    /// How long a request on Lambda or Spin waits for the bootstrap, in milliseconds.
    pub fn fill_ms(&self) -> u64 {
        self.number_given(&table::FILL_SECONDS).map_or(self.number(&table::FILL_MS), |seconds| 1_000 * seconds)
    }

    /// How this host spells a setting.
    pub fn name(&self, setting: &Setting) -> String {
        match self.host {
            LAMBDA => environment_variable(setting.key),
            SPIN => spin_variable(setting.key),
            _ => setting.key.to_owned(),
        }
    }

    /// An error for a value that fails a further check.
    pub fn reject(&self, setting: &Setting, reason: &str) -> SettingError {
        self.get(setting).map_or(&Origin::Default, |(_, origin)| origin).reject(&self.name(setting), reason)
    }
}
