//! Checks that the `spin.toml` template declares the same variables and defaults as the guest.

use dayfly_common::settings::{ReplicaSettings, SPIN, render, table};
use dayfly_spin::settings::SpinSettings;

/// Renders the manifest template. Placeholders that these tests do not need are left in.
fn manifest() -> toml::Table {
    let text = include_str!("../templates/spin.toml").replace("@VARIABLES@", &render::spin_variables());
    text.replace("@BINDINGS@", &render::spin_bindings()).parse().expect("the manifest is TOML")
}

#[test]
fn manifest_defaults_match_guest_defaults() {
    let manifest = manifest();
    let variables = manifest["variables"].as_table().expect("a table");
    let broker = |name: &str| (name == "broker").then(|| "amqp://broker".to_owned());
    let effective = |SpinSettings { runtime, broker }| {
        let values = table::used_by(SPIN).map(|setting| runtime.values.get(setting).map(|it| it.0.to_string()));
        (values.collect::<Vec<_>>(), ReplicaSettings::new(&runtime.values).ok(), runtime.provider, broker)
    };
    let defaults = SpinSettings::read(broker).map(effective).expect("only the broker is required");
    for name in variables.keys() {
        let default = |requested: &str| {
            let default = variables.get(requested).and_then(|variable| variable.get("default"));
            broker(requested).or_else(|| Some(default.filter(|_| requested == name)?.as_str()?.to_owned()))
        };
        assert_eq!(SpinSettings::read(default).map(effective), Ok(defaults.clone()), "{name}");
    }
}

#[test]
fn every_variable_of_the_guest_is_in_the_manifest() {
    let manifest = manifest();
    let bindings = manifest["component"]["dayfly"]["variables"].as_table().expect("a table");
    // Record the name of every variable that `SpinSettings::read` looks up.
    let requested = std::cell::RefCell::new(Vec::new());
    let lookup = |name: &str| {
        requested.borrow_mut().push(name.to_owned());
        (name == "broker").then(|| "amqp://broker".to_owned())
    };
    SpinSettings::read(lookup).expect("settings");
    let requested = requested.into_inner();
    assert!(requested.len() > 10, "{requested:?}");
    for name in &requested {
        assert!(bindings.contains_key(name), "{name}");
    }
    for name in bindings.keys() {
        assert!(requested.contains(name), "the guest does not read {name}");
    }
}
