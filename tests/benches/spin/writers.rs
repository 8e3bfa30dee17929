//! Measures writers that overwrite random keys of a large database, while the connections to the
//! broker drop. Each writer keeps its connection to Spin alive, as the clients do.

use std::collections::BTreeSet;
use std::net::ToSocketAddrs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dayfly_test_support::throttle::OutageProxy;
use dayfly_tests::application::{SpinApplication, SpinStateDirectory, broker_address};
use dayfly_tests::node::{broker_url, fresh_cluster};
use serde::Serialize;
use serde_json::json;

use crate::{ResponseTimes, key_name, runtime, store_keys, timed};

const KEYS: usize = 50_000;
const WRITERS: usize = 32;
/// How often the connections drop in a run.
const DROPS: u32 = 5;
/// An error counts as caused by a drop if its request was open within this time after one.
const DROP_EFFECT: Duration = Duration::from_secs(1);
/// Slower writes are listed.
const SLOW: Duration = Duration::from_secs(5);

/// A benchmark case: its name, and its flags for the real Spin.
pub struct WritersCase {
    pub name: &'static str,
    flags: &'static [&'static str],
}

/// Spin's default instance settings, and those that the guide recommends.
pub const SETTINGS: [WritersCase; 2] = [
    WritersCase { name: "spin/writers/default", flags: &[] },
    WritersCase {
        name: "spin/writers/reused",
        flags: &["--max-instance-reuse-count", "10000", "--max-instance-concurrent-reuse-count", "256"],
    },
];

/// The results for one number of writers.
#[derive(Serialize)]
pub struct WritersResults {
    pub name: &'static str,
    pub writers: usize,
    pub writes_per_second: f64,
    pub write: ResponseTimes,
    pub errors_at_drops: usize,
    pub other_errors: usize,
    pub instances: usize,
}

struct Write {
    began: Instant,
    took: Duration,
    error: Option<String>,
    replica: Option<String>,
}

/// Runs one writer without drops for a tenth of `length`, and then many writers for all of it.
pub fn measure(case: &WritersCase, length: Duration) -> Result<[WritersResults; 2]> {
    let (url, state) = (broker_url()?, SpinStateDirectory::new()?);
    let address = broker_address(&url)?;
    let proxy = OutageProxy::to(address.to_socket_addrs()?.next().context("the broker has no address")?)?;
    let (proxied, cluster) = (proxy.address().to_string(), fresh_cluster("writers"));
    let variables =
        [("broker", &*url.replace(&address, &proxied)), ("broker_address", &proxied), ("cluster", &cluster)];
    let application = SpinApplication::start_with(runtime(), &state, &variables, case.flags)?;
    store_keys(&application, KEYS)?;

    let alone = write_for(&application, 0, length / 10)?;
    let (together, drops) = thread::scope(|scope| {
        let application = &application;
        let writers: Vec<_> = (0..WRITERS).map(|it| scope.spawn(move || write_for(application, it, length))).collect();
        let drops = drop_connections(&proxy, length);
        let writes = writers.into_iter().map(|writer| writer.join().expect("no writer panics"));
        (writes.collect::<Result<Vec<_>>>(), drops)
    });
    let together = Vec::from_iter(together?.into_iter().flatten());
    Ok([summarise(case, 1, &alone, length / 10, &[]), summarise(case, WRITERS, &together, length, &drops)])
}

fn write_for(application: &SpinApplication, writer: usize, length: Duration) -> Result<Vec<Write>> {
    let (until, mut writes) = (Instant::now() + length, Vec::new());
    let mut client = application.client()?;
    while Instant::now() < until {
        let path = format!("/v1/data/lwwregister/{}", key_name((writes.len() * WRITERS + writer) * 997 % KEYS));
        let began = Instant::now();
        let (took, response) = timed(|| client.post(&path, json!({ "set": writes.len() }).to_string().as_bytes()))?;
        let replica = response.header("dayfly-replica").map(str::to_owned);
        let describe = || format!("{} {}", response.status, String::from_utf8_lossy(&response.body));
        let error = (response.status != 200).then(describe);
        writes.push(Write { began, took, error, replica });
    }
    Ok(writes)
}

/// Drops all connections in the middle of each of `DROPS` equal periods, and returns when it did.
fn drop_connections(proxy: &OutageProxy, length: Duration) -> Vec<Instant> {
    let drop_once = |_| {
        thread::sleep(length / DROPS / 2);
        let at = Instant::now();
        proxy.cut();
        proxy.restore();
        thread::sleep(length / DROPS / 2);
        at
    };
    (0..DROPS).map(drop_once).collect()
}

fn summarise(
    case: &WritersCase,
    writers: usize,
    writes: &[Write],
    length: Duration,
    drops: &[Instant],
) -> WritersResults {
    let is_at_drop =
        |write: &&Write| drops.iter().any(|at| write.began < *at + DROP_EFFECT && *at < write.began + write.took);
    let errors: Vec<&Write> = writes.iter().filter(|write| write.error.is_some()).collect();
    let errors_at_drops = errors.iter().copied().filter(is_at_drop).count();
    for write in errors.iter().filter(|write| !is_at_drop(write)) {
        eprintln!("not at a drop, after {:?}: {}", write.took, write.error.as_deref().unwrap_or_default());
    }
    for write in writes.iter().filter(|write| write.took > SLOW) {
        let after_drop = drops.iter().rev().find_map(|at| write.began.checked_duration_since(*at));
        eprintln!("{:?} at {:?}, {after_drop:?} after a drop: {:?}", write.took, write.replica, write.error);
    }
    WritersResults {
        name: case.name,
        writers,
        writes_per_second: (writes.len() - errors.len()) as f64 / length.as_secs_f64(),
        write: ResponseTimes::of(writes.iter().map(|write| write.took).collect()),
        errors_at_drops,
        other_errors: errors.len() - errors_at_drops,
        instances: writes.iter().flat_map(|write| &write.replica).collect::<BTreeSet<_>>().len(),
    }
}
