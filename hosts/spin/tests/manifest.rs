//! Checks that the `spin.toml` template declares the same variables and defaults as the guest.

use dayfly_host::settings::render;
use dayfly_spin::settings::Settings;

/// Renders the manifest template. Placeholders that these tests do not need are left in.
fn manifest() -> toml::Table {
    let text = include_str!("../templates/spin.toml").replace("@VARIABLES@", &render::spin_variables());
    text.replace("@BINDINGS@", &render::spin_bindings()).parse().expect("the manifest is TOML")
}

#[test]
fn each_default_of_the_manifest_is_the_usual_value() {
    let manifest = manifest();
    let variables = manifest["variables"].as_table().expect("a table");
    let broker = |name: &str| (name == "broker").then(|| "amqp://broker".to_owned());
    let usual = Settings::read(broker).expect("only the broker is required");
    for name in variables.keys() {
        let default = |asked: &str| {
            let default = variables.get(asked).and_then(|variable| variable.get("default"));
            broker(asked).or_else(|| Some(default.filter(|_| asked == name)?.as_str()?.to_owned()))
        };
        assert_eq!(Settings::read(default), Ok(usual.clone()), "{name}");
    }
}

#[test]
fn every_variable_of_the_guest_is_in_the_manifest() {
    let manifest = manifest();
    let passed_on = manifest["component"]["dayfly"]["variables"].as_table().expect("a table");
    // Record the name of every variable that `SpinSettings::read` looks up.
    let asked = std::cell::RefCell::new(Vec::new());
    let answer = |name: &str| {
        asked.borrow_mut().push(name.to_owned());
        (name == "broker").then(|| "amqp://broker".to_owned())
    };
    Settings::read(answer).expect("settings");
    let asked = asked.into_inner();
    assert!(asked.len() > 10, "{asked:?}");
    for name in &asked {
        assert!(passed_on.contains_key(name), "{name}");
    }
    for name in passed_on.keys() {
        assert!(asked.contains(name), "the guest does not read {name}");
    }
}
