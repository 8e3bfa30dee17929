//! The load phase: concurrent clients write as fast as their writes are acknowledged.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Result;
use dayfly_engine::Replica;
use tokio::task::JoinSet;
use tokio::time::sleep;

use crate::case::Extent;
use crate::cluster::{Cluster, write};
use crate::measured::{Cost, Load, a_second};
use crate::spread::Spread;

/// Clients per replica. Each client waits for a response before it writes again.
const CLIENTS_EACH: usize = 2;
/// Time at the start that is not measured, while queues fill and caches warm up.
const WARM_UP: Duration = Duration::from_millis(500);
/// Maximum time for the replicas to converge after the last write.
const CATCH_UP_MAX: Duration = Duration::from_secs(30);

/// The counts and latencies that a client recorded.
#[derive(Default)]
struct Seen {
    confirmed: u64,
    refused: u64,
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
pub async fn measure(cluster: &Cluster, extent: Extent) -> Result<Load> {
    let before = cluster.totals().await?;
    cluster.sight.time_pauses();
    let begun = Instant::now();
    let over = Arc::new(AtomicBool::new(false));
    let mut clients = JoinSet::new();
    for (number, replica) in cluster.replicas.iter().enumerate() {
        for client in 0..CLIENTS_EACH {
            let key = format!("client-{number}-{client}");
            clients.spawn(write_on(replica.clone(), key, begun + WARM_UP, Arc::clone(&over)));
        }
    }
    let count = clients.len();
    sleep(WARM_UP + extent.load).await;
    let measured = begun.elapsed() - WARM_UP;
    over.store(true, Ordering::Relaxed);
    let longest_pause = cluster.sight.longest_pause();
    let mut seen = Seen::default();
    while let Some(client) = clients.join_next().await {
        let client = client??;
        seen.confirmed += client.confirmed;
        seen.refused += client.refused;
        seen.measured += client.measured;
        seen.times.extend(client.times);
    }
    let waiting = cluster.waiting();
    let answered = begun.elapsed();
    let catch_up = cluster.agree(CATCH_UP_MAX).await?;
    let rest = cluster.rest(extent.rest_max).await;
    let totals = cluster.totals().await?.since(before);
    Ok(Load {
        clients: count,
        confirmed_a_second: a_second(seen.measured, measured),
        to_confirmed: Spread::of(seen.times),
        catch_up_s: catch_up.map(|time| time.as_secs_f64()),
        rest_s: rest.map(|time| time.as_secs_f64()),
        everywhere_a_second: catch_up.map(|time| a_second(seen.confirmed, answered + time)),
        cost: Cost::of(totals, seen.confirmed),
        refused: seen.refused,
        waiting,
        longest_pause_ms: longest_pause.as_secs_f64() * 1e3,
        repairs_asked: totals.asked,
    })
}

async fn write_on(replica: Replica, key: String, warm_at: Instant, over: Arc<AtomicBool>) -> Result<Seen> {
    let mut seen = Seen::default();
    while !over.load(Ordering::Relaxed) {
        let value = format!("{:016}", seen.confirmed);
        let begun = Instant::now();
        let answer = write(&replica, &key, &value).await?;
        if answer.status != 200 {
            seen.refused += 1;
            // Back off, as a client would after a retryable error.
            sleep(Duration::from_millis(50)).await;
            continue;
        }
        seen.confirmed += 1;
        let answered = Instant::now();
        if answered >= warm_at && !over.load(Ordering::Relaxed) {
            seen.measured += 1;
        }
        // Include writes that finish after the phase, or the slowest ones would be omitted.
        if begun >= warm_at {
            seen.times.push(answered - begun);
        }
    }
    Ok(seen)
}
