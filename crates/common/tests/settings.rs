//! Tests that the settings table is consistent and is parsed alike on every host.

use std::collections::BTreeSet;

use dayfly_common::settings::{
    EMBEDDED, LAMBDA, NATIVE, ReplicaSettings, SPIN, SettingOrigin, SettingValues, render, table, unknown_variables,
};
use proptest::prelude::*;

const HOSTS: [&str; 4] = [NATIVE, LAMBDA, SPIN, EMBEDDED];

fn read(host: &'static str, given: &[(&str, &str)]) -> Result<ReplicaSettings, String> {
    let values = SettingValues::read(host, |name| {
        let (_, value) = given.iter().find(|(other, _)| *other == name)?;
        Some((value.to_string(), SettingOrigin::Variable(name.to_owned())))
    })?;
    Ok(ReplicaSettings::new(&values)?)
}

#[test]
fn the_settings_page_is_current() {
    dayfly_test_support::manual::assert_has_table("reference/settings.md", &render::manual());
}

#[test]
fn names_are_unique_and_users_exist() {
    let mut names = BTreeSet::new();
    for setting in table::ALL {
        assert!(setting.names.iter().all(|name| names.insert(name)), "{}", setting.key);
        assert!(setting.commands().iter().all(|it| ["up", "node", "doctor", "purge", "token"].contains(it)));
    }
}

#[test]
fn all_hosts_share_defaults_and_spellings() {
    for host in HOSTS {
        assert_eq!(read(host, &[("confirm", "stored")]).unwrap(), read(NATIVE, &[]).unwrap());
        for (name, value, mib) in
            [("log", "on", 512), ("broker-log", "1", 512), ("log-mib", "16", 16), ("broker-log-mib", "16", 16)]
        {
            assert_eq!(read(host, &[(name, value)]).unwrap().log_bytes, mib << 20, "{host} {name}");
        }
    }
}

#[test]
fn legacy_broker_log_settings_keep_their_meaning() {
    let sized = [("log", "false"), ("log-mib", "16")];
    assert_eq!(read(NATIVE, &sized).unwrap().log_bytes, 0);
    assert_eq!(read(LAMBDA, &sized).unwrap().log_bytes, 16 << 20);
    assert_eq!(read(SPIN, &[("log-mib", "0")]).unwrap().log_bytes, 0);
}

#[test]
fn unknown_variables_warn_with_closest_match() {
    let names = ["PATH", "DAYFLY_LOG", "DAYFLY_URL", "DAYFLY_SERVICE_HOST", "DAYFLY_TOKEN_KEY", "DAYFLY_XYZZY"];
    assert_eq!(
        unknown_variables(names.map(str::to_owned)),
        [
            "ignoring the unknown variable DAYFLY_TOKEN_KEY; did you mean DAYFLY_TOKEN_KEYS?",
            "ignoring the unknown variable DAYFLY_XYZZY"
        ]
    );
}

proptest! {
    #[test]
    fn any_value_is_accepted_or_rejected_by_name(
        setting in prop::sample::select(table::ALL),
        value in "[0-9]{1,21}|[-0-9.,:e]{0,6}|\\PC{0,40}",
    ) {
        for error in HOSTS.iter().filter_map(|host| read(host, &[(setting.key, &value)]).err()) {
            prop_assert!(error.to_lowercase().replace('_', "-").contains(setting.key), "{error}");
        }
    }
}
