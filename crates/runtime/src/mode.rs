//! The settings in which a resident process differs from an instance that runs on demand.

use std::borrow::Cow;

use dayfly_amqp::session::{BrokerAddress, HINTS, LinkSettings};
use dayfly_common::http::origin::OriginPolicy;
use dayfly_common::jwks::JwksStoreEntry;
use dayfly_common::settings::table;
use dayfly_driver::{Driver, Host};

use crate::clock::Clock;
use crate::paths::{is_monitoring, is_wake};
use crate::settings::RuntimeSettings;

/// How many writes may wait for a broker that is away. Spin passes an instance 16 requests at a
/// time, and the rest must stay free for reads.
const WAITING_MAX: usize = 8;
/// How long an instance's first request waits for each step of the handshake.
const SETUP_MS: u64 = 2_000;
/// The member table stores a name of this length inline. Each character has five random bits.
const NAME_CHARS: u32 = 11;

pub fn new_driver<H: Host>(settings: &RuntimeSettings, clock: &Clock) -> Driver<H> {
    let mut driver = Driver::new(settings.policy, clock.now());
    if settings.is_on_demand() {
        driver.limit_waiting(WAITING_MAX);
        driver.reconnect_eagerly();
    }
    if settings.shares_store() {
        driver.recount_servers();
    }
    if let Some(short) = settings.short {
        driver.shorten(short.policy(), clock.now());
    }
    if settings.confirm_rules.is_bucket_only {
        driver.poll_remote_writes(settings.max_staleness);
    }
    driver
}

pub fn new_name(settings: &RuntimeSettings, clock: &mut Clock) -> String {
    let random = clock.random();
    match &settings.config.name {
        Some(name) => name.clone(),
        None if settings.is_on_demand() => format!("{}-{random:016x}", settings.config.host),
        None => (0..NAME_CHARS).filter_map(|at| char::from_digit((random >> (5 * at)) as u32 % 32, 32)).collect(),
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
