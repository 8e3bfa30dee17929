//! The latency phase: times one write at a time, until it is acknowledged and until all replicas
//! have it.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dayfly_tests::rng::SimRng;
use tokio::time::{sleep, timeout};

use crate::case::CaseLimits;
use crate::cluster::{BenchCluster, has_value, write};
use crate::percentiles::DurationPercentiles;
use crate::results::LatencyResults;

/// Number of untimed writes before the measurement.
const WARM_UP: usize = 10;
/// Pause between writes. A replica delays a write batch that follows another within 5 ms, and only
/// the load phase should include that delay.
const PAUSE: Duration = Duration::from_millis(10);
/// Maximum time for a write to reach all replicas, long enough for repair to deliver it.
const PROPAGATION_TIMEOUT: Duration = Duration::from_secs(60);

/// The latencies of one write.
struct WriteLatencies {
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
pub async fn measure(cluster: &BenchCluster, limits: CaseLimits, rng: &mut SimRng) -> Result<LatencyResults> {
    for number in 0..WARM_UP {
        time_write(cluster, &format!("warm-up-{number:08}"), rng, true).await?;
    }
    let begun = Instant::now();
    let mut times = Vec::new();
    while times.len() < limits.max_writes && begun.elapsed() < limits.latency {
        times.push(time_write(cluster, &format!("timed-{:010}", times.len()), rng, false).await?);
    }
    let percentiles = |time: fn(&WriteLatencies) -> Duration| DurationPercentiles::of(times.iter().map(time).collect());
    Ok(LatencyResults {
        to_confirmed: percentiles(|times| times.to_confirmed),
        confirmed_to_all: percentiles(|times| times.confirmed_to_all),
        to_all: percentiles(|times| times.to_all),
    })
}

async fn time_write(cluster: &BenchCluster, value: &str, rng: &mut SimRng, check_all: bool) -> Result<WriteLatencies> {
    let count = cluster.replicas.len();
    let mut any = || rng.below(count as u64) as usize;
    let (writer, reader) = (any(), any());
    cluster.observer.track(value, writer, count);
    let begun = Instant::now();
    let response = write(&cluster.replicas[writer], "timed", value).await?;
    let confirmed = Instant::now();
    ensure!(response.status == 200, "a write was rejected: {}", String::from_utf8_lossy(&response.body));
    let Ok(last) = timeout(PROPAGATION_TIMEOUT, cluster.observer.await_all_merged()).await else {
        let (found, seconds) = (cluster.observer.merged_count(), PROPAGATION_TIMEOUT.as_secs());
        anyhow::bail!("{value} is on {found} of {count} replicas only after {seconds} s");
    };
    let last = last.max(begun);
    let readers = if check_all { 0..count } else { reader..reader + 1 };
    for replica in &cluster.replicas[readers] {
        ensure!(
            has_value(replica, "timed", value).await?,
            "{} received {value} but does not return it",
            replica.name()
        );
    }
    sleep(PAUSE).await;
    Ok(WriteLatencies {
        to_confirmed: confirmed - begun,
        confirmed_to_all: last.saturating_duration_since(confirmed),
        to_all: last.max(confirmed) - begun,
    })
}
