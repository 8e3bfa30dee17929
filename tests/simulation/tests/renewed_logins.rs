//! A login that has been renewed for days still has its first deadline. A replica that has received
//! the login without its renewal must not collect it.

use anyhow::Result;
use dayfly_bucket_log::{LogLimits, StoreKind};
use dayfly_core::cell::DataType;
use dayfly_core::effect::Route;
use dayfly_core::http::Request;
use dayfly_simulation::client::get_request;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::{BucketPlan, SimPlan};
use serde_json::{Value, json};

use crate::{AWAKE_MS, cluster, config, join, status, value};

const HOUR_MS: u64 = 3_600_000;
const TTL_SECONDS: u64 = 18 * 3_600;
/// How long a replica runs with a part of the state. It would collect within a minute.
const PARTIAL_MS: u64 = 600_000;

fn plan() -> SimPlan {
    let mut plan = SimPlan { folds: true, ..SimPlan::fault_free() };
    (plan.config.frame_bytes, plan.config.repair_bytes) = (4_096, 32 << 10);
    plan
}

fn send(cluster: &mut SimCluster<'_>, node: SimNodeId, operations: Value) -> Result<()> {
    let request = Request { method: "POST".into(), body: operations.to_string().into(), ..get_request("/v1/batch") };
    assert_eq!(cluster.query(node, &request)?.status, 200);
    cluster.run_for(500)
}

/// Logs in on the first call, and renews the login on later ones. Other data keeps each writer's
/// entries in frames of their own.
fn visit(cluster: &mut SimCluster<'_>, node: SimNodeId, number: u64) -> Result<()> {
    let (member, argument) = if number == 0 { ("set", json!("anna")) } else { ("expire", json!(true)) };
    send(cluster, node, json!([{"type": "lwwregister", "key": "login", member: argument, "expires_in": TTL_SECONDS}]))?;
    send(cluster, node, json!([{"type": "lwwregister", "key": format!("other-{number}"), "set": "x".repeat(3_500)}]))
}

/// Returns the only replica of a cluster whose login has been renewed for three days.
fn renewed_for_days(plan: SimPlan) -> Result<(SimCluster<'static>, SimNodeId)> {
    let mut cluster = cluster(plan);
    let node = join(&mut cluster, "first", true);
    cluster.run_for(10_000)?;
    for number in 0..6 {
        visit(&mut cluster, node, number)?;
        for _ in 0..24 {
            cluster.keep_awake(node, AWAKE_MS)?;
            cluster.run_for(HOUR_MS / 2)?;
        }
    }
    cluster.keep_awake(node, AWAKE_MS)?;
    Ok((cluster, node))
}

fn start_from(cluster: &mut SimCluster<'_>, name: &str, parts: &[Vec<u8>]) -> Result<SimNodeId> {
    let node = cluster.start(config(&cluster.plan, name, false), 0)?;
    parts.iter().try_for_each(|part| cluster.load(node, part))?;
    cluster.wake(node, AWAKE_MS)?;
    Ok(node)
}

fn is_logged_in(cluster: &mut SimCluster<'_>, node: SimNodeId) -> bool {
    value(cluster, node, "login", DataType::LwwRegister) == "anna"
}

/// Returns whether a replica stores the login, but takes it for expired.
fn lacks_renewal(cluster: &mut SimCluster<'_>, node: SimNodeId) -> bool {
    let store = cluster.node(node).instance.store().expect("the core runs natively");
    store.has_key("login", DataType::LwwRegister) && !is_logged_in(cluster, node)
}

fn assert_login_survives(cluster: &mut SimCluster<'_>, nodes: [SimNodeId; 2], case: usize) -> Result<()> {
    cluster.run_for(120_000)?;
    assert_eq!(nodes.map(|node| is_logged_in(cluster, node)), [true; 2], "case {case}");
    Ok(())
}

#[test]
fn partial_checkpoint_keeps_the_login_for_a_peer_that_starts_later() -> Result<()> {
    let mut at_risk = 0;
    for missing in 0.. {
        let (mut cluster, first) = renewed_for_days(plan())?;
        let whole = cluster.save_whole(first)?;
        if missing == whole.len() {
            break;
        }
        cluster.kill(first);
        let partial = start_from(&mut cluster, "partial", &[&whole[..missing], &whole[missing + 1..]].concat())?;
        at_risk += u32::from(lacks_renewal(&mut cluster, partial));
        cluster.run_for(PARTIAL_MS)?;
        let complete = start_from(&mut cluster, "complete", &whole)?;
        assert_login_survives(&mut cluster, [partial, complete], missing)?;
    }
    assert!(at_risk > 0);
    Ok(())
}

#[test]
fn interrupted_bootstrap_keeps_the_login_until_its_peer_returns() -> Result<()> {
    let mut at_risk = 0;
    for lost in 0..6 {
        let (mut cluster, first) = renewed_for_days(plan())?;
        // One piece of each response is lost, until the peer stalls.
        let marker = format!("other-{lost}");
        cluster.filter =
            Some(Box::new(move |frame| !frame.body.windows(marker.len()).any(|it| it == marker.as_bytes())));
        let joining = join(&mut cluster, "joining", false);
        cluster.run_for(1_000)?;
        cluster.stall(first);
        cluster.filter = None;
        at_risk += u32::from(lacks_renewal(&mut cluster, joining));
        cluster.run_for(PARTIAL_MS)?;
        cluster.thaw(first)?;
        assert_login_survives(&mut cluster, [first, joining], lost)?;
    }
    assert!(at_risk > 0);
    Ok(())
}

#[test]
fn snapshot_that_lacks_a_piece_keeps_the_login_until_a_comparison() -> Result<()> {
    let mut at_risk = 0;
    for missing in 0.. {
        let mut logging = plan();
        logging.config.log_bytes = 16 << 20;
        let (mut cluster, first) = renewed_for_days(logging)?;
        cluster.published = Some(Vec::new());
        cluster.query(first, &Request { method: "POST".into(), ..get_request("/v1/snapshot") })?;
        cluster.run_for(5_000)?;
        let frames = cluster.published.take().into_iter().flatten();
        let mut snapshot: Vec<Vec<u8>> =
            frames.filter(|it| it.route == Route::Log).map(|it| it.body.to_vec()).collect();
        if missing == snapshot.len() {
            break;
        }
        snapshot.remove(missing);
        cluster.stall(first);
        let replaying = cluster.start(config(&cluster.plan, "replaying", false), 0)?;
        cluster.replay(replaying, &snapshot, true)?;
        cluster.wake(replaying, AWAKE_MS)?;
        at_risk += u32::from(lacks_renewal(&mut cluster, replaying));
        cluster.run_for(PARTIAL_MS)?;
        cluster.thaw(first)?;
        assert_login_survives(&mut cluster, [first, replaying], missing)?;
    }
    assert!(at_risk > 0);
    Ok(())
}

#[test]
fn cold_starts_from_a_bucket_keep_the_login_and_then_collect_it() -> Result<()> {
    let limits = LogLimits { head_bytes: 4 << 10, ..LogLimits::default() };
    let mut cluster = cluster(SimPlan {
        bucket: Some(BucketPlan { limits, poll_ms: None, loses_snapshots: false, store: StoreKind::Bucket }),
        ..plan()
    });
    for number in 0..40 {
        let node = join(&mut cluster, &format!("function-{number}"), false);
        cluster.run_for(1_000)?;
        assert_eq!(is_logged_in(&mut cluster, node), number > 0, "visit {number}");
        visit(&mut cluster, node, number)?;
        // Some replicas are killed while they compact.
        cluster.run_for(number * 7 % 61)?;
        cluster.kill(node);
        cluster.run_for(6 * HOUR_MS)?;
    }
    cluster.run_for(TTL_SECONDS * 1_000)?;
    let node = join(&mut cluster, "last", false);
    cluster.run_for(1_000)?;
    visit(&mut cluster, node, 40)?;
    assert!(!lacks_renewal(&mut cluster, node) && !is_logged_in(&mut cluster, node));
    Ok(())
}

#[test]
fn expired_login_is_collected_after_a_comparison_or_the_retention() -> Result<()> {
    for has_peer in [true, false] {
        let (mut cluster, first) = renewed_for_days(plan())?;
        let whole = cluster.save_whole(first)?;
        cluster.kill(first);
        cluster.run_for(TTL_SECONDS * 1_000)?;
        let node = start_from(&mut cluster, "restarted", &whole)?;
        if has_peer {
            join(&mut cluster, "peer", false);
        }
        let periods = if has_peer { 1 } else { cluster.plan.config.retention_ms / PARTIAL_MS + 1 };
        for _ in 0..periods {
            assert_eq!(status(&mut cluster, node, "keys"), 6);
            assert!(lacks_renewal(&mut cluster, node));
            cluster.keep_awake(node, AWAKE_MS)?;
            cluster.run_for(PARTIAL_MS)?;
        }
        assert!(!lacks_renewal(&mut cluster, node), "with a peer: {has_peer}");
    }
    Ok(())
}
