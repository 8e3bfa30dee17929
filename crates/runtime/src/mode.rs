//! The settings in which a resident process differs from an instance that runs on demand.

use std::borrow::Cow;
use std::time::Duration;

use dayfly_amqp::session::{BrokerAddress, HINTS, LinkSettings};
use dayfly_common::http::origin::OriginPolicy;
use dayfly_common::jwks::JwksStoreEntry;
use dayfly_common::settings::table;
use dayfly_driver::{Driver, Host, Policy, SETTLE_MAX};

use crate::clock::Clock;
use crate::paths::{is_monitoring, is_wake};
use crate::settings::RuntimeSettings;

const RESIDENT_AWAKE_SECONDS: f64 = 60.0;
/// Peers count a dropped instance as awake until this period ends.
const ON_DEMAND_AWAKE_SECONDS: f64 = 3.0;
/// How many writes may wait for a broker that is away. Spin passes an instance 16 requests at a
/// time, and the rest must stay free for reads.
const WAITING_MAX: usize = 8;
/// How long an instance's first request waits for each step of the handshake.
const SETUP_MS: u64 = 2_000;
/// How often a bootstrapping replica checks that a peer can still serve it.
pub const RECOUNT_EVERY: Duration = Duration::from_millis(200);

pub fn new_driver<H: Host>(settings: &RuntimeSettings, clock: &Clock) -> Driver<H> {
    let mut driver = if settings.is_on_demand() {
        // An instance has little time to leave, and its write batches end with its deltas.
        let policy =
            Policy { settle: SETTLE_MAX / 4, prompt: false, ..settings.policy(ON_DEMAND_AWAKE_SECONDS, clock) };
        let mut driver = Driver::new(policy, clock.now());
        driver.limit_waiting(WAITING_MAX);
        driver.reconnect_eagerly();
        driver
    } else {
        Driver::new(settings.policy(RESIDENT_AWAKE_SECONDS, clock), clock.now())
    };
    if settings.shares_store() {
        driver.recount_servers(RECOUNT_EVERY);
    }
    if let Some(short) = settings.short {
        driver.shorten(short.policy(), clock.now());
    }
    if let Some(bucket) = &settings.shared.bucket_only {
        driver.poll_remote_writes(bucket.max_staleness);
    }
    driver
}

pub fn new_name(settings: &RuntimeSettings, clock: &mut Clock) -> String {
    match settings.values.text_given(&table::NAME) {
        Some(name) => name.to_owned(),
        None if settings.is_on_demand() => format!("{}-{:016x}", settings.platform.host, clock.random()),
        None => format!("{:016x}", clock.random()),
    }
}

pub fn link_settings(settings: &RuntimeSettings, url: &str, name: String, seed: u64) -> Result<LinkSettings, String> {
    if !settings.is_on_demand() {
        return settings.link(url, BrokerAddress::read_setting, name, seed);
    }
    Ok(LinkSettings {
        // Spin drops instances without notice, and each abandoned inbox would slow every write.
        has_exclusive_inbox: true,
        hints: HINTS,
        setup_ms: Some(SETUP_MS),
        ..settings.link(url, BrokerAddress::read, name, seed)?
    })
}

/// Returns where instances share the identity provider's keys from `url`, if they do.
pub fn jwks_store_entry(settings: &RuntimeSettings, url: &str) -> Option<JwksStoreEntry> {
    settings.is_on_demand().then(|| JwksStoreEntry::new(url, settings.values.secret_given(&table::CLUSTER_KEYS)))
}

/// Returns the policy for a request to `host`, or `None` if its origin is not checked.
pub fn origin_policy<'p>(
    settings: &RuntimeSettings,
    own: &'p OriginPolicy,
    host: Option<&str>,
) -> Option<Cow<'p, OriginPolicy>> {
    if settings.is_on_demand() { own.for_application(host).map(Cow::Owned) } else { Some(Cow::Borrowed(own)) }
}

/// Returns whether requests for `path` are served without waiting for the bootstrap.
pub fn skips_bootstrap(settings: &RuntimeSettings, path: &str) -> bool {
    // A status request may be the only one that an instance gets.
    if settings.is_on_demand() { is_wake(path) } else { is_monitoring(path) }
}
