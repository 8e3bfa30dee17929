//! `dayfly config`: prints every setting with its effective value and its source.

use std::io::{self, Write};

use clap::Args;
use dayfly_cli::{TextTable, text};
use dayfly_common::settings::{NATIVE, SettingDefault, environment_variable, table};
use serde_json::json;

use super::args::{Any, SettingsArgs};
use super::masked;

const HELP: &str = "\
Flags override environment variables, which override the settings file, which overrides the defaults. The
file is the one named by --config or else DAYFLY_CONFIG, or ./dayfly.toml if that exists. It has one
setting per line:

  broker = \"amqp://me:secret@broker.example/\"
  region = \"eu\"
  store-mib = 128
  strict-confirm = true

Passwords and keys are masked. This command accepts the settings flags of `up` and `node`, so that you can
preview their effect.

Examples:
  dayfly config
  DAYFLY_REGION=us dayfly config --config us.toml --json

With --json, the output is {\"file\",\"settings\":[{\"key\",\"value\",\"origin\",\"variable\",\"used_by\"},…]}.
value is null if the setting is unset.

Exit codes: 0 success, 2 a setting is invalid";

/// Show every setting, its value, and where it came from
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct ConfigArgs {
    /// Print JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    given: SettingsArgs<Any>,
}

pub fn config(args: &ConfigArgs) -> anyhow::Result<()> {
    let values = crate::settings::load(&args.given)?;
    let mut out = io::stdout().lock();
    if args.json {
        let settings: Vec<_> = table::used_by(NATIVE)
            .map(|setting| {
                let found = values.get(setting);
                let value = found.map_or(serde_json::Value::Null, |(value, _)| match value.to_json() {
                    serde_json::Value::String(text) => masked(&text).into(),
                    other => other,
                });
                json!({
                    "key": setting.key,
                    "value": value,
                    "origin": found.map_or_else(|| "default".to_owned(), |(_, origin)| origin.to_string()),
                    "variable": environment_variable(setting.key),
                    "used_by": setting.commands(),
                })
            })
            .collect();
        let file = args.given.file().map(|path| path.display().to_string());
        return Ok(writeln!(out, "{}", json!({ "file": file, "settings": settings }))?);
    }
    let mut rows = TextTable::titled(["SETTING", "VALUE", "FROM", "USED BY"]);
    for setting in table::used_by(NATIVE) {
        let (value, origin) = match (values.get(setting), setting.default) {
            (Some((value, origin)), _) => (text::printable(&masked(&value.to_string())), origin.to_string()),
            (None, SettingDefault::Described(description)) => (format!("({description})"), "default".to_owned()),
            (None, SettingDefault::Is(_)) => unreachable!("a setting with a literal default always has a value"),
        };
        rows.push([setting.key.to_owned(), value, text::printable(&origin), setting.commands().join(", ")]);
    }
    Ok(write!(out, "{rows}")?)
}
