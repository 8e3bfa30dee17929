//! Scenarios for a cluster of both versions. Each checks that no acknowledged write is lost, that
//! all replicas converge, and that no replica drops a frame as broken or of an unknown version.

use std::collections::VecDeque;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use dayfly_engine::contract::Config;
use dayfly_engine::{DataDirectory, Replica};
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::eventually;
use serde_json::json;
use tokio::runtime::Runtime as Tokio;

use crate::cluster::{MixedCluster, Side, config, get, post};
use crate::earlier::EarlierComponent;
use crate::load::{CONTENDED, Targets, WorkloadProgress};

/// A value of `combine_above` (the cluster size above which one replica merges all deltas) that is
/// high enough for each test replica to broadcast its own deltas.
pub const DIRECT: u32 = 32;
/// A `combine_above` value that sends all deltas through the combiner.
pub const COMBINED: u32 = 0;

/// Numbers of batches per client. `FEW` makes replicas differ only slightly. `MANY` creates more
/// dots than fit in one frame, or in a sketch.
const FEW: u64 = 3;
const MANY: u64 = 60;
/// How long clients write between two steps of an upgrade.
const STEP: Duration = Duration::from_millis(200);

/// Runs a scenario on the shared Tokio runtime.
pub fn block_on<T>(scenario: impl Future<Output = Result<T>>) -> Result<T> {
    static TOKIO: OnceLock<Result<Tokio, String>> = OnceLock::new();
    let made = TOKIO.get_or_init(|| {
        tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(|error| error.to_string())
    });
    made.as_ref().map_err(|error| anyhow!("no runtime: {error}"))?.block_on(scenario)
}

/// Writes `rounds` batches per client to `replicas`, then checks the cluster against all writes so
/// far.
async fn write(
    cluster: &MixedCluster<'_>,
    written: &mut WorkloadProgress,
    replicas: &[&Replica],
    rounds: u64,
) -> Result<()> {
    let targets = Targets::default();
    for replica in replicas {
        targets.add(replica).await;
    }
    written.write(&targets, rounds).await?;
    compare(cluster, written).await
}

async fn compare(cluster: &MixedCluster<'_>, written: &WorkloadProgress) -> Result<()> {
    written.compare("the cluster", &cluster.settle().await?)
}

/// Checks that the pinned release has the wire version that `tests/upgrade.toml` lists, and that
/// the version in `/v1/status` lets an operator confirm an upgrade from it.
pub fn is_pinned(earlier: &EarlierComponent) -> Result<()> {
    // Any other commit may have the same version as this checkout.
    let Some(pin) = earlier.pin()? else { return Ok(()) };
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, config());
        let (before, now) = (cluster.start(Side::Earlier).await?, cluster.start(Side::Current).await?);
        let frames = cluster.frames(&before);
        ensure!(!frames.is_empty(), "the earlier component sent no frames");
        let other = frames.iter().find(|body| body.first() != Some(&pin.wire));
        ensure!(other.is_none(), "the pin has wire version {}, but the component sent {other:?}", pin.wire);
        let (old, new) = (get(&before, "/v1/status").await?, get(&now, "/v1/status").await?);
        ensure!(new["version"] == env!("CARGO_PKG_VERSION"), "{new}");
        ensure!(new["version"] != old["version"], "the version is still that of the release {}", pin.release);
        Ok(())
    })
}

/// Checks that `expire` at the current version applies to data that the earlier one wrote, and that
/// the earlier replica receives the deadline.
pub fn expire(earlier: &EarlierComponent) -> Result<()> {
    const PATH: &str = "/v1/data/orset/online";
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, config());
        let now = cluster.start(Side::Current).await?;
        let before = cluster.start(Side::Earlier).await?;
        ensure!(before.invoke(post(PATH, r#"{"add":["anna"]}"#)).await?.status == 200);
        cluster.settle().await?;
        let response = now.invoke(post(PATH, r#"{"expire":true,"expires_in":600}"#)).await?;
        ensure!(response.status == 200, "{}", String::from_utf8_lossy(&response.body));
        cluster.settle().await?;
        let (old, new) = (get(&before, PATH).await?, get(&now, PATH).await?);
        ensure!(old == new && old["value"] == json!(["anna"]) && old["expires_at"].is_u64(), "{old} and {new}");
        Ok(())
    })
}

/// Starts a replica of version `founder`, bootstraps a replica of the other version from it, then
/// bootstraps a new `founder` replica from the second replica.
pub fn bootstrap(earlier: &EarlierComponent, founder: Side) -> Result<()> {
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, config());
        let mut written = WorkloadProgress::new();
        let first = cluster.start(founder).await?;
        write(&cluster, &mut written, &[&first], MANY).await?;
        let second = cluster.start(founder.other()).await?;
        compare(&cluster, &written).await?;
        ensure!(cluster.count(&first, "repair response") > 1, "the bootstrap took only one response");
        write(&cluster, &mut written, &[&first, &second], FEW).await?;
        cluster.kill(&first).await?;
        write(&cluster, &mut written, &[&second], FEW).await?;
        let third = cluster.start(founder).await?;
        compare(&cluster, &written).await?;
        ensure!(cluster.count(&second, "repair response") > 1, "the bootstrap took only one response");
        write(&cluster, &mut written, &[&second, &third], FEW).await?;
        cluster.check_sent_by_both(&["wake", "delta", "full request", "repair response", "members"])
    })
}

/// Checks that each version repairs both small and large losses of the other's frames.
pub fn losses(earlier: &EarlierComponent) -> Result<()> {
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, config());
        let mut written = WorkloadProgress::new().with_ttls_and_retries(true);
        let (before, now) = (cluster.start(Side::Earlier).await?, cluster.start(Side::Current).await?);
        write(&cluster, &mut written, &[&before, &now], FEW).await?;
        for rounds in [1, MANY] {
            for (lacks, has) in [(&before, &now), (&now, &before)] {
                let (requests_before, responses_before) =
                    (repair_requests(&cluster, lacks), cluster.count(has, "repair response"));
                cluster.partition(&[lacks, has]);
                let apart = Targets::default();
                apart.add(has).await;
                written.write(&apart, rounds).await?;
                cluster.heal();
                // The next frame carries a state digest that differs from the receiver's, which
                // starts a repair.
                written.write(&apart, 1).await?;
                compare(&cluster, &written).await?;
                ensure!(
                    self::repair_requests(&cluster, lacks) > requests_before,
                    "{} sent no repair request",
                    lacks.name()
                );
                ensure!(
                    cluster.count(has, "repair response") > responses_before,
                    "{} sent no repair response",
                    has.name()
                );
            }
        }
        // Both replicas write during a partition.
        cluster.partition(&[&before, &now]);
        let [left, right] = [Targets::default(), Targets::default()];
        left.add(&before).await;
        right.add(&now).await;
        let mut others = WorkloadProgress::with_new_clients(&written);
        let (one, other) = tokio::join!(written.write(&left, FEW), others.write(&right, FEW));
        one?;
        other?;
        cluster.heal();
        written.write(&left, 1).await?;
        let contents = cluster.settle().await?;
        written.combined_with(&others).compare("the cluster", &contents)?;
        cluster.check_sent_by_both(&["sketch request", "description request", "repair response"])
    })
}

fn repair_requests(cluster: &MixedCluster<'_>, replica: &Replica) -> usize {
    ["full request", "sketch request", "description request"].map(|kind| cluster.count(replica, kind)).iter().sum()
}

/// Checks that a frozen replica of each version catches up with the other's writes.
pub fn freezes(earlier: &EarlierComponent) -> Result<()> {
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, config());
        let mut written = WorkloadProgress::new().with_ttls_and_retries(true);
        let (before, now) = (cluster.start(Side::Earlier).await?, cluster.start(Side::Current).await?);
        write(&cluster, &mut written, &[&before, &now], FEW).await?;
        for (frozen, awake) in [(&before, &now), (&now, &before)] {
            // Test with the buffered frames delivered on thaw, and with them lost.
            for is_lost in [false, true] {
                cluster.freeze(frozen).await?;
                write(&cluster, &mut written, &[awake], FEW).await?;
                if is_lost {
                    cluster.partition(&[frozen, awake]);
                }
                cluster.thaw(frozen).await?;
                // Request the status before healing the partition, so that the thawed replica
                // drains its inbox while the partition still drops frames.
                cluster.status(frozen.name()).await?;
                cluster.heal();
                write(&cluster, &mut written, &[frozen, awake], FEW).await?;
            }
        }
        cluster.check_members().await
    })
}

/// Makes each version in turn the combiner, and kills the combiner while clients are writing.
pub fn combiners(earlier: &EarlierComponent) -> Result<()> {
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, Config { combine_above: COMBINED, ..config() });
        let targets = Targets::default();
        let mut waiting = VecDeque::new();
        for side in [Side::Earlier, Side::Current, Side::Earlier, Side::Current] {
            let replica = cluster.start(side).await?;
            targets.add(&replica).await;
            waiting.push_back((side, replica));
        }
        let mut written = WorkloadProgress::new().with_ttls_and_retries(true);
        for turn in 0..4 {
            let (side, combiner) = waiting.pop_front().context("no replica is left")?;
            written.write(&targets, FEW).await?;
            let load = written.begin(&targets);
            tokio::time::sleep(STEP).await;
            let has_shares = async || cluster.status(combiner.name()).await.is_ok_and(|it| it.combining.shares > 0);
            eventually("the oldest replica is the combiner", has_shares).await;
            targets.remove(&combiner).await;
            cluster.kill(&combiner).await?;
            tokio::time::sleep(STEP).await;
            written = load.stop().await?;
            compare(&cluster, &written).await.with_context(|| format!("turn {turn}"))?;
            let next = cluster.start(side).await?;
            targets.add(&next).await;
            waiting.push_back((side, next));
        }
        written.write(&targets, FEW).await?;
        compare(&cluster, &written).await?;
        cluster.check_sent_by_both(&["share", "combined"])
    })
}

/// Passes a checkpoint from one version to the other and back, with no peer running.
pub fn checkpoints(earlier: &EarlierComponent, first: Side) -> Result<()> {
    block_on(async {
        let path = ScratchPath::new("upgrade");
        let directory = DataDirectory::open(&*path)?;
        let mut written = WorkloadProgress::new();
        for side in [first, first.other(), first] {
            // Use a new broker each time, so that the data can only come from the checkpoint.
            let mut cluster = MixedCluster::new(earlier, config());
            let replica = cluster.start_stored(side, &directory).await?;
            compare(&cluster, &written).await?;
            write(&cluster, &mut written, &[&replica], MANY / 2).await?;
            cluster.leave(&replica).await?;
        }
        Ok(())
    })
}

/// Kills the only replica, and bootstraps the other version from the broker log. The start of the
/// log has been trimmed, so the earliest writes exist only in a snapshot.
pub fn log(earlier: &EarlierComponent, writer: Side) -> Result<()> {
    const LOG_BYTES: u64 = 16 << 20;
    // A snapshot is due each time a quarter of the log has been written.
    const SNAPSHOTS: u64 = 4;
    const LARGE_BYTES: u64 = 60_000;
    const WRITES_PER_SNAPSHOT: u64 = LOG_BYTES / SNAPSHOTS / LARGE_BYTES + 5;
    block_on(async {
        let (frame_bytes, repair_bytes) = (64 << 10, 256 << 10);
        let config = Config { log_bytes: LOG_BYTES, frame_bytes, repair_bytes, ..config() };
        let mut cluster = MixedCluster::new(earlier, config);
        let replica = cluster.start(writer).await?;
        let mut written = WorkloadProgress::new();
        write(&cluster, &mut written, &[&replica], FEW).await?;
        for number in 1..=SNAPSHOTS {
            for _ in 0..WRITES_PER_SNAPSHOT {
                let large = json!({ "set": "x".repeat(LARGE_BYTES as usize) });
                let request = post(&format!("/v1/data/lwwregister/{CONTENDED}"), &large.to_string());
                let response = replica.invoke(request).await?;
                ensure!(response.status == 200, "{}", String::from_utf8_lossy(&response.body));
            }
            cluster.await_snapshots(&replica, number).await?;
        }
        write(&cluster, &mut written, &[&replica], FEW).await?;
        cluster.kill(&replica).await?;
        let reader = cluster.start(writer.other()).await?;
        compare(&cluster, &written).await?;
        write(&cluster, &mut written, &[&reader], FEW).await
    })
}

/// Upgrades the replicas one by one, by shutdown or kill, while clients write.
pub fn rolling(earlier: &EarlierComponent, combine_above: u32) -> Result<()> {
    const REPLICAS: usize = 3;
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, Config { combine_above, ..config() });
        let targets = Targets::default();
        let mut old = Vec::new();
        for _ in 0..REPLICAS {
            let replica = cluster.start(Side::Earlier).await?;
            targets.add(&replica).await;
            old.push(replica);
        }
        let load = WorkloadProgress::new().with_ttls_and_retries(true).begin(&targets);
        tokio::time::sleep(STEP).await;
        for (number, leaving) in old.iter().enumerate() {
            let new = cluster.start(Side::Current).await?;
            targets.add(&new).await;
            tokio::time::sleep(STEP).await;
            // Briefly freeze the replica that is about to leave, and then the new one.
            for sleeper in [leaving, &new] {
                targets.remove(sleeper).await;
                cluster.freeze(sleeper).await?;
                tokio::time::sleep(STEP).await;
                cluster.thaw(sleeper).await?;
                targets.add(sleeper).await;
            }
            tokio::time::sleep(STEP).await;
            targets.remove(leaving).await;
            // Shut down every second replica gracefully, and kill the others. A killed replica of
            // the old version stays in the member lists, which keeps the new data formats disabled.
            // One variant of the test therefore kills no replica, so that the formats change under
            // load.
            if number % 2 == 0 || combine_above == DIRECT {
                cluster.leave(leaving).await?;
            } else {
                cluster.kill(leaving).await?;
            }
            tokio::time::sleep(STEP).await;
        }
        let written = load.stop().await?;
        ensure!(written.rounds() > 30, "only {} batches were written", written.rounds());
        compare(&cluster, &written).await?;
        cluster.check_members().await?;
        let sent: &[&str] = if combine_above == COMBINED { &["share", "combined"] } else { &["wake", "delta"] };
        cluster.check_sent_by_both(sent)?;
        cluster.check_sent_by_both(&["repair response"])
    })
}
