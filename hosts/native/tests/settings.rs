//! Tests how `dayfly` resolves settings and reports their origin. Flags override environment
//! variables, which override the configuration file, which overrides the defaults.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

/// A temporary working directory for `dayfly`, removed on drop.
struct SettingsDirectory(tempfile::TempDir);

impl SettingsDirectory {
    fn new(name: &str) -> Self {
        let path = tempfile::TempDir::with_prefix(name).expect("a temporary directory");
        Self(path)
    }

    fn write(&self, name: &str, content: &str) {
        std::fs::write(self.0.path().join(name), content).expect("it can be written");
    }
}

/// Runs `dayfly` in `directory` with the environment `variables`, after removing all inherited
/// `DAYFLY_*` variables.
fn run(directory: &Path, variables: &[(&str, &str)], args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    for (name, _) in std::env::vars_os() {
        if name.to_str().is_some_and(|name| name.starts_with("DAYFLY_")) {
            command.env_remove(name);
        }
    }
    command.current_dir(directory).envs(variables.iter().copied()).args(args);
    command.output().expect("the program can be started")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}

/// Returns the value and origin of the setting `key` from the output of `dayfly config --json`.
#[track_caller]
fn value_and_origin(output: &Output, key: &str) -> (Value, String) {
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let all: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    let settings = all["settings"].as_array().expect("a list");
    let setting = settings.iter().find(|setting| setting["key"] == key).unwrap_or_else(|| panic!("no {key}"));
    (setting["value"].clone(), setting["origin"].as_str().expect("a text").to_owned())
}

#[test]
fn flags_override_environment_file_and_defaults() {
    let directory = SettingsDirectory::new("layers");
    directory.write("dayfly.toml", "# ours\nregion = \"file\"\nzone = \"file\"\nstore-mib = 8\nlog = true\n");
    let variables = [("DAYFLY_ZONE", "variable"), ("DAYFLY_STORE_MIB", "16"), ("DAYFLY_NAME", "")];
    let output = run(directory.0.path(), &variables, &["config", "--json", "--store-mib", "32"]);
    assert_eq!(value_and_origin(&output, "store-mib"), (32.into(), "flag --store-mib".to_owned()));
    assert_eq!(value_and_origin(&output, "zone"), ("variable".into(), "environment DAYFLY_ZONE".to_owned()));
    assert_eq!(value_and_origin(&output, "region"), ("file".into(), "dayfly.toml line 2".to_owned()));
    assert_eq!(value_and_origin(&output, "broker-log"), (true.into(), "dayfly.toml line 5".to_owned()));
    assert_eq!(value_and_origin(&output, "frame-kib"), (64.into(), "default".to_owned()));
    assert_eq!(
        value_and_origin(&output, "name"),
        (Value::Null, "default".to_owned()),
        "an empty variable counts as unset"
    );
}

#[test]
fn config_file_is_chosen_by_flag_variable_or_default() {
    let directory = SettingsDirectory::new("files");
    for name in ["dayfly.toml", "flag.toml", "variable.toml"] {
        directory.write(name, &format!("region = \"{name}\""));
    }
    let region = |variables: &[(&str, &str)], args: &[&str]| {
        value_and_origin(&run(directory.0.path(), variables, args), "region").0
    };
    let variable = [("DAYFLY_CONFIG", "variable.toml")];
    assert_eq!(region(&variable, &["config", "--json", "--config", "flag.toml"]), "flag.toml");
    assert_eq!(region(&variable, &["config", "--json"]), "variable.toml");
    assert_eq!(region(&[], &["config", "--json"]), "dayfly.toml");
    let missing = run(directory.0.path(), &[], &["config", "--config", "missing.toml"]);
    assert_eq!(missing.status.code(), Some(2));
    assert!(text(&missing.stderr).contains("cannot read missing.toml"), "{missing:?}");
}

#[test]
fn invalid_setting_is_reported_with_its_origin() {
    let directory = SettingsDirectory::new("mistakes");
    let assert_rejected = |file: &str, variables: &[(&str, &str)], args: &[&str], message: &str| {
        directory.write("dayfly.toml", file);
        let output = run(directory.0.path(), variables, args);
        assert_eq!(output.status.code(), Some(2), "{message}: {output:?}");
        assert!(text(&output.stderr).contains(message), "{message}: {output:?}");
    };
    assert_rejected(
        "\nregoin = \"x\"",
        &[],
        &["config"],
        "dayfly.toml line 2: there is no setting `regoin`; did you mean `region`?",
    );
    assert_rejected(
        "store-mib = 0",
        &[],
        &["up"],
        "store-mib must be a number from 1 to 1024 (from dayfly.toml line 1)",
    );
    assert_rejected("", &[("DAYFLY_FRAME_KIB", "3")], &["up"], "(from environment DAYFLY_FRAME_KIB)");
    assert_rejected("", &[], &["up", "--retention", "0"], "(from flag --retention)");
    assert_rejected("repair-kib = 8", &[], &["up"], "repair-kib must be at least frame-kib");
    assert_rejected("[broker]\nurl = \"x\"", &[], &["config"], "dayfly.toml line 1: broker must be amqp://");
    assert_rejected("", &[], &["node"], "no broker is configured: pass --broker");
    assert_rejected("", &[], &["up", "--idle", "3"], "--idle needs --ephemeral");
}

#[test]
fn precedence_also_holds_between_aliases() {
    let directory = SettingsDirectory::new("aliases");
    directory.write("dayfly.toml", "request-backlog = 1\nfreeze-on-exit = true\nlog = false");
    let variables = [("DAYFLY_REQUEST_BACKLOG", "2"), ("DAYFLY_BROKER_LOG", "true"), ("DAYFLY_CLUTSER", "c")];
    let output = run(directory.0.path(), &variables, &["config", "--json", "--request-backlog", "3"]);
    assert_eq!(value_and_origin(&output, "request-backlog").0, 3);
    assert_eq!(value_and_origin(&output, "freeze-on-exit").0, true);
    assert_eq!(value_and_origin(&output, "broker-log"), (true.into(), "environment DAYFLY_BROKER_LOG".to_owned()));
    assert!(text(&output.stderr).contains("DAYFLY_CLUTSER; did you mean DAYFLY_CLUSTER?"), "{output:?}");

    directory.write("dayfly.toml", "broker-log = true\nlog = false");
    let output = run(directory.0.path(), &[], &["config"]);
    assert!(text(&output.stderr).contains("also set under another name"), "{output:?}");
}

#[test]
fn passwords_are_not_shown() {
    let directory = SettingsDirectory::new("passwords");
    let variables = [("DAYFLY_BROKER", "amqp://me:hunter2@127.0.0.1:1/")];
    for args in
        [&["config"][..], &["config", "--json"], &["node", "--help"], &["doctor"], &["node", "--listen", "127.0.0.1:0"]]
    {
        let output = run(directory.0.path(), &variables, args);
        let all = text(&output.stdout) + &text(&output.stderr);
        assert!(!all.contains("hunter2"), "{args:?}: {all}");
    }
    assert_eq!(
        value_and_origin(&run(directory.0.path(), &variables, &["config", "--json"]), "broker").0,
        "amqp://me:***@127.0.0.1:1/"
    );
}
