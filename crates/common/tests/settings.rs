//! Tests that the settings table is consistent and is parsed alike on every host.

use std::collections::BTreeSet;

use dayfly_common::settings::{
    EMBEDDED, LAMBDA, NATIVE, ReplicaSettings, SPIN, SettingOrigin, SettingValues, render, table, unknown_variables,
};
use proptest::prelude::*;

const HOSTS: [&str; 4] = [NATIVE, LAMBDA, SPIN, EMBEDDED];

const RABBITMQ: (&str, &str) = ("broker", "amqp://h");
const AMAZON_MQ: (&str, &str) = ("broker", "amqps://u:p@b-1.mq.eu-north-1.on.aws:5671");
const BUCKET: (&str, &str) = ("data", "s3://b/p");
const DIRECTORY: (&str, &str) = ("data", "state");

fn read(host: &'static str, given: &[(&str, &str)]) -> Result<ReplicaSettings, String> {
    let values = SettingValues::read(host, |name| {
        let (_, value) = given.iter().find(|(other, _)| *other == name)?;
        Some((value.to_string(), SettingOrigin::Variable(name.to_owned())))
    })?;
    Ok(ReplicaSettings::new(&values)?)
}

fn log_mib(host: &'static str, given: &[(&str, &str)]) -> u64 {
    read(host, given).unwrap().durability.log_bytes >> 20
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
        assert_eq!(read(host, &[RABBITMQ, ("confirm", "broker")]).unwrap(), read(NATIVE, &[RABBITMQ]).unwrap());
        for (given, mib) in [
            (&[][..], 512),
            (&[("store-mib", "128")], 1_024),
            (&[("log", "on")], 512),
            (&[("broker-log", "0")], 0),
            (&[("broker-log-mib", "16")], 16),
            (&[("broker-log", "false"), ("broker-log-mib", "16")], 0),
        ] {
            assert_eq!(log_mib(host, &[&[RABBITMQ], given].concat()), mib, "{host} {given:?}");
        }
        assert_eq!(log_mib(host, &[("broker", "s3://b/p"), ("data", ":memory:"), ("broker-log", "false")]), 0);
    }
    assert_eq!(log_mib(SPIN, &[RABBITMQ, ("broker-log-mib", "0")]), 512);
}

#[test]
fn data_is_stored_before_the_response_unless_rabbitmq_logs_it() {
    for (given, confirm, without_log) in [
        (&[DIRECTORY][..], "stored", None),
        (&[DIRECTORY, ("broker-log", "true")], "stored", None),
        (&[DIRECTORY, ("confirm", "local")], "local", None),
        (&[("data", ":memory:")], "broker", None),
        (&[RABBITMQ], "broker", None),
        (&[RABBITMQ, DIRECTORY], "broker", None),
        (&[RABBITMQ, DIRECTORY, ("broker-log", "false")], "stored", None),
        (&[RABBITMQ, BUCKET], "broker", Some("stored")),
        (&[RABBITMQ, BUCKET, ("broker-log", "true")], "broker", None),
        (&[AMAZON_MQ, BUCKET], "stored", None),
    ] {
        let durability = read(NATIVE, given).unwrap().durability;
        assert_eq!(
            (&*durability.confirm, durability.confirm_without_log.as_deref()),
            (confirm, without_log),
            "{given:?}"
        );
    }
}

#[test]
fn amazon_mq_gets_no_stream_and_needs_a_bucket() {
    for host in HOSTS {
        for given in [&[][..], &[DIRECTORY], &[BUCKET, ("broker-log", "true")], &[BUCKET, ("broker-log-mib", "16")]] {
            let error = read(host, &[&[AMAZON_MQ], given].concat()).unwrap_err();
            assert!(error.contains("Amazon MQ"), "{host} {given:?}: {error}");
        }
        assert_eq!(log_mib(host, &[AMAZON_MQ, ("broker-log", "false")]), 0);
    }
    assert_eq!([NATIVE, LAMBDA].map(|host| log_mib(host, &[AMAZON_MQ, BUCKET])), [0, 0]);
}

#[test]
fn embedded_replica_needs_a_choice_of_storage() {
    let error = read(EMBEDDED, &[]).unwrap_err();
    assert!(["a directory", "broker", ":memory:"].iter().all(|choice| error.contains(choice)), "{error}");
    assert_eq!(read(EMBEDDED, &[("data", ":memory:")]).unwrap().durability.data, None);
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
        for error in HOSTS.iter().filter_map(|host| read(host, &[(setting.key, &value), RABBITMQ]).err()) {
            prop_assert!(error.to_lowercase().replace('_', "-").contains(setting.key), "{error}");
        }
    }
}
