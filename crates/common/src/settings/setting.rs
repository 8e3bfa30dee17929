//! One row of the settings table.

use super::SettingKind;

/// The name that identifies the Lambda host in [`Setting::users`].
pub const LAMBDA: &str = "lambda";
/// The name that identifies the Spin host in [`Setting::users`].
pub const SPIN: &str = "spin";
/// The name that identifies the runtime component, which `dayfly-embedded` runs, in
/// [`Setting::users`].
pub const EMBEDDED: &str = "embedded";
/// The name that stands for all subcommands of the `dayfly` binary when settings are selected by
/// host.
pub const NATIVE: &str = "native";

/// The default of a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SettingDefault {
    /// A fixed default value.
    Is(&'static str),
    /// No fixed value. The text describes the default behavior for the help.
    Described(&'static str),
}

/// A setting with its names, bounds, default and help.
#[derive(Debug, PartialEq)]
pub struct Setting {
    /// The name of the setting.
    pub key: &'static str,
    /// Every accepted name, in order of precedence: the key, and then any alias.
    pub names: &'static [&'static str],
    /// The placeholder for the value in the help.
    pub value_name: &'static str,
    /// The value's type and bounds.
    pub kind: SettingKind,
    /// The default value, unless the host overrides it.
    pub default: SettingDefault,
    /// Per-host overrides of the type and default.
    pub overrides: &'static [(&'static str, SettingKind, SettingDefault)],
    /// The help text: what the setting does and how to choose a value.
    pub help: &'static str,
    /// The help section in which the setting is listed.
    pub heading: &'static str,
    /// The commands and hosts that read the setting.
    pub users: &'static [&'static str],
    /// A boolean setting that must be enabled for this setting to take effect.
    pub needs: Option<&'static Setting>,
}

impl SettingDefault {
    /// Returns the default as shown in the help.
    pub fn text(self) -> &'static str {
        match self {
            Self::Is("") => "none",
            Self::Is(text) | Self::Described(text) => text,
        }
    }
}

impl Setting {
    /// Returns the commands of the `dayfly` binary that read this setting.
    pub fn commands(&self) -> Vec<&'static str> {
        self.users.iter().copied().filter(|user| ![LAMBDA, SPIN, EMBEDDED].contains(user)).collect()
    }

    /// Returns whether the given command or host reads this setting.
    pub fn is_used_by(&self, user: &str) -> bool {
        self.users.contains(&user) || (user == NATIVE && !self.commands().is_empty())
    }

    /// Returns the setting's type and default on the given host.
    pub fn on(&self, host: &str) -> (SettingKind, SettingDefault) {
        let found = self.overrides.iter().find(|(other, ..)| *other == host);
        found.map_or((self.kind, self.default), |(_, kind, default)| (*kind, *default))
    }

    /// Returns the help text, followed by the valid range for numeric settings.
    pub fn long_help(&self) -> String {
        match self.kind {
            SettingKind::Number(min, max) if max < u64::MAX => format!("{}. Range: {min} to {max}", self.help),
            SettingKind::Seconds(min, max) => format!("{}. Range: {min} to {max}", self.help),
            _ => self.help.to_owned(),
        }
    }
}
