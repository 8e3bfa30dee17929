//! The latency phase: times one write at a time, until it is acknowledged and until all replicas
//! have it.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dayfly_tests::chance::Chance;
use tokio::time::{sleep, timeout};

use crate::case::Extent;
use crate::cluster::{Cluster, shows, write};
use crate::measured::Latency;
use crate::spread::Spread;

/// Number of untimed writes before the measurement.
const WARM_UP: usize = 10;
/// Pause between writes. A replica delays a write batch that follows another within 5 ms, and only
/// the load phase should include that delay.
const PAUSE: Duration = Duration::from_millis(10);
/// Maximum time for a write to reach all replicas, long enough for repair to deliver it.
const PRESENCE_MAX: Duration = Duration::from_secs(60);

/// The latencies of one write.
struct Times {
    to_confirmed: Duration,
    /// Time from the acknowledgement until all replicas had the write; zero if they had it earlier.
    confirmed_to_all: Duration,
    to_all: Duration,
}

/// Times sequential writes, each at a random replica.
///
/// # Errors
/// Fails if a write is rejected, does not reach all replicas, or cannot be read at a replica that
/// received it.
pub async fn measure(cluster: &Cluster, extent: Extent, chance: &mut Chance) -> Result<Latency> {
    for number in 0..WARM_UP {
        time_one(cluster, &format!("warm-up-{number:08}"), chance, true).await?;
    }
    let begun = Instant::now();
    let mut times = Vec::new();
    while times.len() < extent.writes_max && begun.elapsed() < extent.latency {
        times.push(time_one(cluster, &format!("timed-{:010}", times.len()), chance, false).await?);
    }
    let spread = |time: fn(&Times) -> Duration| Spread::of(times.iter().map(time).collect());
    Ok(Latency {
        to_confirmed: spread(|times| times.to_confirmed),
        confirmed_to_all: spread(|times| times.confirmed_to_all),
        to_all: spread(|times| times.to_all),
    })
}

async fn time_one(cluster: &Cluster, value: &str, chance: &mut Chance, check_all: bool) -> Result<Times> {
    let count = cluster.replicas.len();
    let mut any = || chance.below(count as u64) as usize;
    let (writer, reader) = (any(), any());
    cluster.sight.seek(value, writer, count);
    let begun = Instant::now();
    let answer = write(&cluster.replicas[writer], "timed", value).await?;
    let confirmed = Instant::now();
    ensure!(answer.status == 200, "a write was rejected: {}", String::from_utf8_lossy(&answer.body));
    let Ok(last) = timeout(PRESENCE_MAX, cluster.sight.found_by_all()).await else {
        let (found, seconds) = (cluster.sight.found_by(), PRESENCE_MAX.as_secs());
        anyhow::bail!("{value} is on {found} of {count} replicas only after {seconds} s");
    };
    let last = last.max(begun);
    let readers = if check_all { 0..count } else { reader..reader + 1 };
    for replica in &cluster.replicas[readers] {
        ensure!(shows(replica, "timed", value).await?, "{} received {value} but does not return it", replica.name());
    }
    sleep(PAUSE).await;
    Ok(Times {
        to_confirmed: confirmed - begun,
        confirmed_to_all: last.saturating_duration_since(confirmed),
        to_all: last.max(confirmed) - begun,
    })
}
