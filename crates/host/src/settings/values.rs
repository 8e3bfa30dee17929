//! The layers put together.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use dayfly_cli::Failure;
use dayfly_engine::Secret;

use super::file;
use super::given::{Given, Scope};
use super::kind::Value;
use super::table::{self, Default, Setting};

const USUAL_FILE: &str = "dayfly.toml";

/// Where a value came from: the layers, the uppermost first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    Flag(&'static str),
    Environment(String),
    /// A line of a file, counted from 1.
    File(PathBuf, usize),
    Default,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Flag(name) => write!(f, "flag --{name}"),
            Self::Environment(variable) => write!(f, "environment {variable}"),
            Self::File(path, line) => write!(f, "{} line {line}", path.display()),
            Self::Default => write!(f, "default"),
        }
    }
}

#[derive(Clone, Debug)]
pub struct Values {
    values: BTreeMap<&'static str, (Value, Origin)>,
    pub file: Option<PathBuf>,
}

impl Values {
    /// Reads the file and puts the layers together. An error names the setting, its bound and where the value came
    /// from.
    pub fn of<S: Scope>(given: &Given<S>) -> Result<Self, Failure> {
        Self::with_usual_file(given, Path::new(USUAL_FILE))
    }

    fn with_usual_file<S: Scope>(given: &Given<S>, usual: &Path) -> Result<Self, Failure> {
        let path = match &given.file {
            Some((path, _)) => Some(path.clone()),
            None => usual.exists().then(|| usual.to_owned()),
        };
        let file = path.as_deref().map(file::read).transpose()?.unwrap_or_default();
        let mut values = BTreeMap::new();
        for setting in table::ALL {
            let from_file = || file.get(setting.key);
            let default = || match setting.default {
                Default::Is(text) => Some((text.to_owned(), Origin::Default)),
                Default::Told(_) => None,
            };
            let found = given.values.get(setting.key).or_else(from_file).cloned().or_else(default);
            let Some((text, origin)) = found else { continue };
            // The file is read whole, also what is not for this command: a mistake is told by whoever sees it first.
            let value = setting
                .kind
                .read(&text)
                .map_err(|bound| Failure::Usage(format!("{} {bound} (from {origin})", setting.key)))?;
            if S::has(setting) {
                values.insert(setting.key, (value, origin));
            }
        }
        let values = Self { values, file: path };
        if S::COMMAND.is_some() {
            values.check_needs()?;
        }
        Ok(values)
    }

    /// A flag that means nothing without another is refused; a variable or a line in the file may stand there for other
    /// times.
    fn check_needs(&self) -> Result<(), Failure> {
        for setting in table::ALL {
            if let Some(needed) = setting.needs
                && let Some((_, Origin::Flag(key))) = self.values.get(setting.key)
                && !self.switch(needed)
            {
                return Err(Failure::Usage(format!("--{key} needs --{}", needed.key)));
            }
        }
        Ok(())
    }

    pub fn get(&self, setting: &Setting) -> Option<(&Value, &Origin)> {
        self.values.get(setting.key).map(|(value, origin)| (value, origin))
    }

    /// The value of a setting, read as its kind. The table says of what kind each is, so asking for another is a bug.
    fn read<'a, T>(&'a self, setting: &Setting, read: impl FnOnce(&'a Value) -> Option<T>) -> Option<T> {
        let (value, _) = self.values.get(setting.key)?;
        Some(read(value).unwrap_or_else(|| panic!("{} is of another kind: {value:?}", setting.key)))
    }

    pub fn number_given(&self, setting: &Setting) -> Option<u64> {
        self.read(setting, |value| if let Value::Number(number) = value { Some(*number) } else { None })
    }

    pub fn number(&self, setting: &Setting) -> u64 {
        self.number_given(setting).expect("it has a default")
    }

    pub fn seconds_given(&self, setting: &Setting) -> Option<f64> {
        self.read(setting, |value| if let Value::Seconds(seconds) = value { Some(*seconds) } else { None })
    }

    pub fn seconds(&self, setting: &Setting) -> f64 {
        self.seconds_given(setting).expect("it has a default")
    }

    pub fn text_given(&self, setting: &Setting) -> Option<&str> {
        self.read(setting, |value| if let Value::Text(text) = value { Some(text.as_str()) } else { None })
    }

    pub fn text(&self, setting: &Setting) -> &str {
        self.text_given(setting).expect("it has a default")
    }

    pub fn secret_given(&self, setting: &Setting) -> Option<&Secret> {
        self.read(setting, |value| if let Value::Secret(secret) = value { Some(secret) } else { None })
    }

    pub fn list_given(&self, setting: &Setting) -> Option<&[String]> {
        self.read(setting, |value| if let Value::List(list) = value { Some(list.as_slice()) } else { None })
    }

    pub fn list(&self, setting: &Setting) -> &[String] {
        self.list_given(setting).expect("it has a default")
    }

    pub fn address(&self, setting: &Setting) -> SocketAddr {
        let address = |value: &Value| if let Value::Address(address) = value { Some(*address) } else { None };
        self.read(setting, address).expect("it has a default")
    }

    /// The value of a switch; off, if the command has none.
    pub fn switch(&self, setting: &Setting) -> bool {
        self.read(setting, |value| if let Value::Switch(on) = value { Some(*on) } else { None }).unwrap_or(false)
    }

    /// That a setting does not go together with others; tells where it came from.
    pub fn refuse(&self, setting: &Setting, must: &str) -> Failure {
        let origin = self.values.get(setting.key).map_or(&Origin::Default, |(_, origin)| origin);
        Failure::Usage(format!("{} {must} (from {origin})", setting.key))
    }
}

#[cfg(test)]
pub mod tests {
    use super::super::given::{Node, Up};
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Of<S: Scope> {
        #[command(flatten)]
        given: Given<S>,
    }

    /// The settings of a command line; no file is read unless it is named.
    pub fn values<S: Scope>(args: &[&str]) -> anyhow::Result<Values> {
        let command = Of::<S>::try_parse_from([&["dayfly"], args].concat())?;
        Ok(Values::with_usual_file(&command.given, Path::new("no/such/file"))?)
    }

    #[test]
    fn values_come_with_their_origin() {
        let values = values::<Node>(&["--region", "eu", "--keep"]).expect("it is well");
        let origin = |setting: &Setting| values.get(setting).map(|(_, origin)| origin.to_string());
        assert_eq!(values.text(&table::REGION), "eu");
        assert_eq!(origin(&table::REGION).as_deref(), Some("flag --region"));
        assert!(values.switch(&table::KEEP));
        assert_eq!(origin(&table::STORE_MIB).as_deref(), Some("default"));
        assert_eq!(values.number(&table::STORE_MIB), 64);
        assert_eq!(values.text_given(&table::BROKER), None);
    }

    #[test]
    fn a_former_name_of_a_flag_is_one_too() {
        let values = values::<Up>(&["--ephemeral", "--awake", "2.5"]).expect("it is well");
        assert_eq!(values.seconds_given(&table::AWAKE_SECONDS), Some(2.5));
    }

    #[test]
    fn what_is_out_of_bounds_says_where_it_came_from() {
        let error = values::<Up>(&["--store-mib", "4000"]).expect_err("it is too much").to_string();
        assert_eq!(error, "store-mib must be a number from 1 to 1024 (from flag --store-mib)");
        let error = values::<Up>(&["--idle", "3"]).expect_err("nothing is frozen").to_string();
        assert_eq!(error, "--idle needs --ephemeral");
        assert!(values::<Up>(&["--ephemeral", "--idle", "3"]).is_ok());
        assert!(values::<Up>(&["--region", "eu"]).is_err(), "it is no setting of `up`");
    }
}
