//! The load phase: concurrent clients write as fast as their writes are acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use dayfly_engine::Replica;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::case::CaseLimits;
use crate::cluster::{BenchCluster, write};
use crate::percentiles::DurationPercentiles;
use crate::results::{LoadResults, TrafficPerWrite, per_second};

/// Clients per replica. Each client waits for a response before it writes again.
const CLIENTS_PER_REPLICA: usize = 2;
/// Time at the start that is not measured, while queues fill and caches warm up.
const WARM_UP: Duration = Duration::from_millis(500);
/// Maximum time for the replicas to converge after the last write.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

/// The counts and latencies that a client recorded.
#[derive(Default)]
struct ClientSamples {
    confirmed: u64,
    rejected: u64,
    /// Writes acknowledged between the end of the warm-up and the end of the phase.
    measured: u64,
    /// Latencies of the successful writes sent after the warm-up, even if acknowledged after the
    /// phase.
    times: Vec<Duration>,
}

/// Runs the load phase, then waits for the cluster to converge and become idle.
///
/// # Errors
/// Fails if a replica has stopped.
pub async fn measure(cluster: &BenchCluster, limits: CaseLimits) -> Result<LoadResults> {
    let before = cluster.totals().await?;
    cluster.observer.time_pauses();
    let begun = Instant::now();
    let stop = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    for (number, replica) in cluster.replicas.iter().enumerate() {
        for client in 0..CLIENTS_PER_REPLICA {
            let key = format!("client-{number}-{client}");
            clients.spawn(write_until_stopped(replica.clone(), key, begun + WARM_UP, Arc::clone(&stop)));
        }
    }
    let count = clients.len();
    sleep(WARM_UP + limits.load).await;
    let measured = begun.elapsed() - WARM_UP;
    stop.store(true, Ordering::Relaxed);
    let longest_pause = cluster.observer.longest_pause();
    let mut samples = ClientSamples::default();
    while let Some(client) = clients.join_next().await {
        let client = client??;
        samples.confirmed += client.confirmed;
        samples.rejected += client.rejected;
        samples.measured += client.measured;
        samples.times.extend(client.times);
    }
    let waiting = cluster.undelivered();
    let responded = begun.elapsed();
    let catch_up = cluster.await_convergence(CATCH_UP_TIMEOUT).await?;
    let idle_after = cluster.await_idle(limits.idle_timeout).await;
    let totals = cluster.totals().await?.since(before);
    Ok(LoadResults {
        clients: count,
        confirmed_a_second: per_second(samples.measured, measured),
        to_confirmed: DurationPercentiles::of(samples.times),
        catch_up_s: catch_up.map(|time| time.as_secs_f64()),
        rest_s: idle_after.map(|time| time.as_secs_f64()),
        everywhere_a_second: catch_up.map(|time| per_second(samples.confirmed, responded + time)),
        cost: TrafficPerWrite::of(totals, samples.confirmed),
        refused: samples.rejected,
        waiting,
        longest_pause_ms: longest_pause.as_secs_f64() * 1e3,
        repairs_asked: totals.asked,
    })
}

async fn write_until_stopped(
    replica: Replica,
    key: String,
    warm_at: Instant,
    stop: Arc<AtomicBool>,
) -> Result<ClientSamples> {
    let mut samples = ClientSamples::default();
    while !stop.load(Ordering::Relaxed) {
        let value = format!("{:016}", samples.confirmed);
        let begun = Instant::now();
        let response = write(&replica, &key, &value).await?;
        if response.status != 200 {
            samples.rejected += 1;
            // Back off, as a client would after a retryable error.
            sleep(Duration::from_millis(50)).await;
            continue;
        }
        samples.confirmed += 1;
        let responded = Instant::now();
        if responded >= warm_at && !stop.load(Ordering::Relaxed) {
            samples.measured += 1;
        }
        // Include writes that finish after the phase, or the slowest ones would be omitted.
        if begun >= warm_at {
            samples.times.push(responded - begun);
        }
    }
    Ok(samples)
}
