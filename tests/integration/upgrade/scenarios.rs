//! Scenarios for a cluster of both versions. Each checks that no acknowledged write is lost, that
//! all replicas converge, and that no replica drops a frame as broken or of an unknown version.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, ensure};
use dayfly_engine::contract::{Config, Request};
use dayfly_engine::{MemoryStore, Replica};
use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::poll::eventually;
use serde_json::{Value, json};
use tokio::runtime::Runtime as Tokio;

use crate::cluster::{MixedCluster, Side, config, post};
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

/// Checks that the earlier component differs from the current one, and has the features and wire
/// version that `tests/upgrade.toml` lists for it.
pub fn is_pinned(earlier: &EarlierComponent) -> Result<()> {
    let [before, now] = [Side::Earlier, Side::Current].map(|side| earlier.runtime(side));
    let (before, now) = (before?, now?);
    // Skip commits not listed in `tests/upgrade.toml`, which may compile to the same component as
    // this checkout.
    let Some(pin) = earlier.pin()? else { return Ok(()) };
    // The two components are identical only between a release and the next change to the component.
    let is_distinct = before.component_hash() != now.component_hash();
    ensure!(is_distinct || earlier.has_current_sources()?, "the pinned component equals the current one");
    ensure!(earlier.has_all_features()? == pin.all_features, "the component's features differ from its pin");
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, config());
        let replica = cluster.start(Side::Earlier).await?;
        let frames = cluster.frames(&replica);
        ensure!(!frames.is_empty(), "the earlier component sent no frames");
        let other = frames.iter().find(|body| body.first() != Some(&pin.wire));
        ensure!(other.is_none(), "the pin has wire version {}, but the component sent {other:?}", pin.wire);
        Ok(())
    })
}

/// Checks that operations which an earlier version cannot decode are rejected while it is a member,
/// since it would drop the whole frame.
pub fn formats(earlier: &EarlierComponent) -> Result<()> {
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, config());
        let now = cluster.start(Side::Current).await?;
        let before = cluster.start(Side::Earlier).await?;
        cluster.settle().await?;
        let put = |path, body| Request { method: "PUT".into(), ..post(path, body) };
        let requests = [
            post("/v1/data/orset/online", r#"{"add":["anna"],"expires_in":60}"#),
            post("/v1/data/ivar/seat", r#"{"set":"anna"}"#),
            post("/v1/data/map/cart", r#"{"update":{"a":{"type":"gcounter","increment":1,"expires_in":60}}}"#),
            post("/v1/data/bcounter/stock", r#"{"increment":2}"#),
            post("/v1/data/bcounter/stock", r#"{"decrement":1}"#),
            post("/v1/data/lexcounter/level", r#"{"increment":1}"#),
            post("/v1/data/twopset/guests", r#"{"remove":["ben"]}"#),
            post("/v1/data/pair/both", r#"{"fst":{"type":"gcounter","increment":1}}"#),
            post("/v1/data/map/cart", r#"{"update":{"b":{"type":"twopset","add":[1]}}}"#),
            put("/v1/views/all", r#"{"from":{"prefix":""}}"#),
            put(
                "/v1/triggers/at-once",
                r#"{"when":{"view":"all","until":[]},"write":[{"type":"gcounter","key":"fired","increment":1}]}"#,
            ),
        ];
        for request in &requests {
            let rejected = now.invoke(request.clone()).await?;
            let text = String::from_utf8_lossy(&rejected.body);
            ensure!(rejected.status == 409 && text.contains("needs_upgrade") && text.contains(before.name()), "{text}");
        }
        // Check that the rejected writes were neither applied nor sent. `settle` also fails if the
        // earlier replica received a frame that it could not decode.
        ensure!(cluster.settle().await?.is_empty(), "something was written");
        ensure!(cluster.count(&now, "lease") + cluster.count(&now, "delta") == 0, "something was sent");
        before.leave().await;
        for request in &requests {
            let until = Instant::now() + TIMEOUT;
            while now.invoke(request.clone()).await?.status >= 300 {
                ensure!(Instant::now() < until, "{} is still rejected", request.path);
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        Ok(())
    })
}

/// Checks that `expire` is rejected while a replica below member format 7 is in the cluster, and
/// afterwards applies to the data that this replica wrote.
pub fn expire(earlier: &EarlierComponent) -> Result<()> {
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, config());
        let now = cluster.start(Side::Current).await?;
        let before = cluster.start(Side::Earlier).await?;
        cluster.settle().await?;
        let expire = post("/v1/data/orset/online", r#"{"expire":true,"expires_in":600}"#);
        ensure!(before.invoke(post("/v1/data/orset/online", r#"{"add":["anna"]}"#)).await?.status == 200);
        let is_supported = before.invoke(expire.clone()).await?.status != 400;
        cluster.settle().await?;
        let text = String::from_utf8(now.invoke(expire.clone()).await?.body)?;
        ensure!(text.contains("needs_upgrade") != is_supported, "{text}");
        cluster.settle().await?;
        before.leave().await;
        let until = Instant::now() + TIMEOUT;
        while !String::from_utf8(now.invoke(expire.clone()).await?.body)?.contains(r#"["anna"],"expires_at""#) {
            ensure!(Instant::now() < until, "expire is still rejected");
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    })
}

/// Checks that no dead writer is folded while a replica of an earlier version is a member, whether
/// awake or frozen.
pub fn folding(earlier: &EarlierComponent) -> Result<()> {
    const RETENTION: Duration = Duration::from_secs(6);
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, Config { retention_ms: RETENTION.as_millis() as u64, ..config() });
        let mut written = WorkloadProgress::new();
        let before = cluster.start(Side::Earlier).await?;
        let (one, other) = (cluster.start(Side::Current).await?, cluster.start(Side::Current).await?);
        let folding = async || -> Result<Value> {
            let response = one.invoke(Request { method: "GET".into(), ..post("/v1/status", "") }).await?;
            Ok(serde_json::from_slice::<Value>(&response.body)?["folding"].take())
        };
        write(&cluster, &mut written, &[&one, &other], FEW).await?;
        tokio::time::sleep(RETENTION * 3 / 2).await;
        compare(&cluster, &written).await?;
        cluster.freeze(&before).await?;
        let held = folding().await?;
        ensure!(held["waits_for"] == "member" && held["member"] == before.name(), "{held}");
        cluster.thaw(&before).await?;
        cluster.leave(&before).await?;
        let until = Instant::now() + TIMEOUT;
        while folding().await?["until"] == 0 {
            ensure!(Instant::now() < until, "nothing is folded: {}", folding().await?);
            tokio::time::sleep(STEP).await;
        }
        compare(&cluster, &written).await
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
        let mut written = WorkloadProgress::new().with_ttls_and_retries(earlier.has_all_features()?);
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
        let mut written = WorkloadProgress::new().with_ttls_and_retries(earlier.has_all_features()?);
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
        let mut written = WorkloadProgress::new().with_ttls_and_retries(earlier.has_all_features()?);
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
        let checkpoints = Arc::new(MemoryStore::default());
        let mut written = WorkloadProgress::new();
        for side in [first, first.other(), first] {
            // Use a new broker each time, so that the data can only come from the checkpoint.
            let mut cluster = MixedCluster::new(earlier, config());
            let replica = cluster.start_stored(side, &checkpoints).await?;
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

/// Replaces the replicas of one version with the other one by one, by shutdown or kill, while
/// clients write.
pub fn rolling(earlier: &EarlierComponent, from: Side, combine_above: u32) -> Result<()> {
    const REPLICAS: usize = 3;
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, Config { combine_above, ..config() });
        let targets = Targets::default();
        let mut old = Vec::new();
        for _ in 0..REPLICAS {
            let replica = cluster.start(from).await?;
            targets.add(&replica).await;
            old.push(replica);
        }
        // Use TTLs and retries only when upgrading. A rollback starts with only new replicas, which
        // may store them in formats that the earlier version cannot read.
        let has_features = from == Side::Earlier && earlier.has_all_features()?;
        let load = WorkloadProgress::new().with_ttls_and_retries(has_features).begin(&targets);
        tokio::time::sleep(STEP).await;
        for (number, leaving) in old.iter().enumerate() {
            let new = cluster.start(from.other()).await?;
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
            if number % 2 == 0 || (has_features && combine_above == DIRECT) {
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
