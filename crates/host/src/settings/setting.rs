//! One row of the settings table.

use super::Kind;

/// The Lambda host, in [`Setting::users`].
pub const LAMBDA: &str = "lambda";
/// The Spin host, in [`Setting::users`].
pub const SPIN: &str = "spin";
/// Stands for all commands of the `dayfly` binary.
pub const NATIVE: &str = "native";

/// The value of a setting that is not given.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Default {
    /// This value.
    Is(&'static str),
    /// No fixed value. The text describes what happens instead.
    Described(&'static str),
}

/// A setting with its names, bounds, default and help.
#[derive(Debug, PartialEq)]
pub struct Setting {
    /// Its stable name, which `dayfly config --json` reports.
    pub key: &'static str,
    /// Every accepted name, in order of precedence. The first is the documented one.
    pub names: &'static [&'static str],
    /// The placeholder for its value in the help.
    pub value_name: &'static str,
    /// Its type and bounds.
    pub kind: Kind,
    /// Its default.
    pub default: Default,
    /// Hosts that have another type or default.
    pub overrides: &'static [(&'static str, Kind, Default)],
    /// What it does, and how to choose it.
    pub help: &'static str,
    /// Its section in the help.
    pub heading: &'static str,
    /// The commands and hosts that read it.
    pub users: &'static [&'static str],
    /// A switch without which it has no effect.
    pub needs: Option<&'static Setting>,
}

impl Default {
    /// The text for the help.
    pub fn text(self) -> &'static str {
        match self {
            Self::Is("") => "none",
            Self::Is(text) | Self::Described(text) => text,
        }
    }
}

impl Setting {
    /// The commands of the `dayfly` binary that read it.
    pub fn commands(&self) -> Vec<&'static str> {
        self.users.iter().copied().filter(|user| ![LAMBDA, SPIN].contains(user)).collect()
    }

    /// Whether this command or host reads it.
    pub fn is_used_by(&self, user: &str) -> bool {
        self.users.contains(&user) || (user == NATIVE && !self.commands().is_empty())
    }

    /// Its type and default on a host.
    pub fn on(&self, host: &str) -> (Kind, Default) {
        let found = self.overrides.iter().find(|(other, ..)| *other == host);
        found.map_or((self.kind, self.default), |(_, kind, default)| (*kind, *default))
    }

    /// The help, followed by the range of a number.
    pub fn long_help(&self) -> String {
        match self.kind {
            Kind::Number(min, max) if max < u64::MAX => format!("{}. Range: {min} to {max}", self.help),
            Kind::Seconds(min, max) => format!("{}. Range: {min} to {max}", self.help),
            _ => self.help.to_owned(),
        }
    }
}
