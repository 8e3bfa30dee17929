//! Tests that replicas track each member's state: awake, then dormant, and finally gone.

use dayfly_core::frame::{Frame, FrameBody};
use dayfly_core::http::Request;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::SimNodeId;
use dayfly_simulation::plan::SimPlan;
use serde_json::Value;

use crate::{cluster, config, converge, get_request, join, member_state, status};

const RETENTION_MS: u64 = 60_000;
const SKEW_MS: u64 = 2_000;
const AWAKE_MS: u64 = 10_000;

/// Starts two replicas that keep running, and a third, `sleeper`, which announces that it will run
/// for ten seconds.
fn cluster_with_sleeper() -> (SimCluster<'static>, [SimNodeId; 2], SimNodeId) {
    let mut plan = SimPlan::fault_free();
    plan.config.retention_ms = RETENTION_MS;
    plan.config.skew_ms = SKEW_MS;
    let mut cluster = cluster(plan);
    let ids = [join(&mut cluster, "one", true), join(&mut cluster, "two", false)];
    let config = config(&cluster.plan, "sleeper", false);
    let sleeper = cluster.start(config, 0).expect("a start");
    cluster.start_capture();
    cluster.wake(sleeper, AWAKE_MS).expect("a wake");
    converge(&mut cluster);
    (cluster, ids, sleeper)
}

/// Returns the captured frames that one node has published.
fn published(cluster: &SimCluster<'_>, id: SimNodeId) -> Vec<Vec<u8>> {
    let frames = cluster.published.iter().flatten();
    frames.filter(|frame| frame.from == id).map(|frame| frame.body.to_vec()).collect()
}

fn states(cluster: &mut SimCluster<'_>, ids: [SimNodeId; 2], name: &str) -> Vec<Option<String>> {
    ids.into_iter().map(|id| member_state(cluster, id, name)).collect()
}

fn all(state: Option<&str>) -> Vec<Option<String>> {
    vec![state.map(str::to_owned); 2]
}

#[test]
fn frozen_member_changes_state_at_exact_times() {
    let (mut cluster, ids, sleeper) = cluster_with_sleeper();
    let until = cluster.announced[&("sleeper".into(), cluster.node(sleeper).instance.incarnation())].last().copied();
    let until = until.expect("it announced when it woke");
    cluster.freeze(sleeper);
    let at = |cluster: &mut SimCluster<'_>, time: u64| {
        cluster.run_for(time - cluster.now).expect("a run");
        states(cluster, ids, "sleeper")
    };
    assert_eq!(at(&mut cluster, until), all(Some("awake")));
    assert_eq!(at(&mut cluster, until + SKEW_MS), all(Some("awake")));
    assert_eq!(at(&mut cluster, until + SKEW_MS + 1), all(Some("dormant")));
    assert_eq!(at(&mut cluster, until + RETENTION_MS + SKEW_MS), all(Some("dormant")));
    assert_eq!(at(&mut cluster, until + RETENTION_MS + SKEW_MS + 1), all(None));
}

#[test]
fn old_gossip_does_not_resurrect_an_expired_member() {
    let (mut cluster, ids, sleeper) = cluster_with_sleeper();
    let mut gossip = published(&cluster, sleeper);
    // Start another replica, so that a peer sends it a member list that still includes `sleeper`.
    // That list is replayed below as stale gossip.
    join(&mut cluster, "three", false);
    converge(&mut cluster);
    let lists = cluster.captured().into_iter().filter(|(_, frame)| matches!(frame.body, FrameBody::Members(_)));
    gossip.extend(lists.map(|(published, _)| published.body.to_vec()).collect::<Vec<_>>());
    let mentions = |frame: &Frame| match &frame.body {
        FrameBody::Members(members) => members.iter().any(|(name, _)| name == "sleeper"),
        _ => frame.sender.name == "sleeper",
    };
    let decoded = gossip.iter().map(|body| Frame::decode(body, "simulated").expect("frames decode"));
    assert!(decoded.filter(mentions).count() >= 2, "the gossip mentions the sleeper");
    cluster.kill(sleeper);
    cluster.run_for(AWAKE_MS + RETENTION_MS + SKEW_MS + 1).expect("a run");
    assert_eq!(states(&mut cluster, ids, "sleeper"), all(None));
    for id in ids {
        cluster.receive(id, &gossip).expect("a receive");
    }
    assert_eq!(states(&mut cluster, ids, "sleeper"), all(None), "it was resurrected");
    // Old gossip must not restore the member after its record has been purged either.
    cluster.run_for(30_000).expect("a run");
    for id in ids {
        cluster.receive(id, &gossip).expect("a receive");
        assert_eq!(status(&mut cluster, id, "members"), 3, "the member's record was recreated");
    }
    assert_eq!(states(&mut cluster, ids, "sleeper"), all(None), "it was resurrected");
}

#[test]
fn old_gossip_does_not_resurrect_a_member_that_left() {
    let (mut cluster, ids, sleeper) = cluster_with_sleeper();
    let gossip = published(&cluster, sleeper);
    cluster.leave(sleeper).expect("a graceful shutdown");
    cluster.run_for(100).expect("a run");
    assert_eq!(states(&mut cluster, ids, "sleeper"), all(Some("gone")));
    for id in ids {
        cluster.receive(id, &gossip).expect("a receive");
    }
    assert_eq!(states(&mut cluster, ids, "sleeper"), all(Some("gone")));
    cluster.kill(sleeper);
    cluster.run_for(AWAKE_MS + RETENTION_MS + SKEW_MS + 1).expect("a run");
    assert_eq!(states(&mut cluster, ids, "sleeper"), all(None));
}

#[test]
fn member_thawed_within_the_retention_is_never_dropped() {
    let (mut cluster, ids, sleeper) = cluster_with_sleeper();
    let incarnation = cluster.node(sleeper).instance.incarnation();
    cluster.freeze(sleeper);
    for _ in 0..5 {
        cluster.run_for(RETENTION_MS / 6).expect("a run");
        assert!(states(&mut cluster, ids, "sleeper").iter().all(Option::is_some), "it was taken for dead");
    }
    let effects = cluster.wake(sleeper, AWAKE_MS).expect("a wake");
    assert!(!effects.started_anew);
    assert_eq!(cluster.node(sleeper).instance.incarnation(), incarnation);
    cluster.run_for(100).expect("a run");
    assert_eq!(states(&mut cluster, ids, "sleeper"), all(Some("awake")));
}

#[test]
fn new_incarnation_replaces_the_previous_one() {
    let (mut cluster, ids, sleeper) = cluster_with_sleeper();
    let gossip = published(&cluster, sleeper);
    cluster.leave(sleeper).expect("a graceful shutdown");
    cluster.run_for(100).expect("a run");
    cluster.kill(sleeper);
    let config = config(&cluster.plan, "sleeper", false);
    let next = cluster.start(config, 0).expect("a start");
    cluster.wake(next, AWAKE_MS).expect("a wake");
    converge(&mut cluster);
    assert_eq!(states(&mut cluster, ids, "sleeper"), all(Some("awake")));
    for id in ids {
        cluster.receive(id, &gossip).expect("a receive");
    }
    assert_eq!(states(&mut cluster, ids, "sleeper"), all(Some("awake")));
}

#[test]
fn member_with_a_fast_clock_still_expires() {
    let mut plan = SimPlan::fault_free();
    plan.config.retention_ms = RETENTION_MS;
    let mut cluster = cluster(plan);
    let one = join(&mut cluster, "one", true);
    let hours = 3_600_000;
    let config = config(&cluster.plan, "ahead", false);
    let ahead = cluster.start(config, 1_000 * hours).expect("a start");
    cluster.wake(ahead, AWAKE_MS).expect("a wake");
    cluster.run_for(100).expect("a run");
    cluster.kill(ahead);
    assert_eq!(member_state(&mut cluster, one, "ahead").as_deref(), Some("awake"));
    cluster.run_for(hours as u64 + RETENTION_MS + 3 * SKEW_MS).expect("a run");
    assert_eq!(member_state(&mut cluster, one, "ahead"), None);
}

#[test]
fn default_page_holds_a_thousand_members() {
    let (mut cluster, [one, _], sleeper) = cluster_with_sleeper();
    let announced = published(&cluster, sleeper);
    let frame = Frame::decode(announced.last().expect("it announced when it woke"), "simulated").expect("it decodes");
    let others = (0..998).map(|number| {
        let mut frame = frame.clone();
        frame.sender.name = format!("member-{number}");
        frame.encode("simulated")
    });
    let others: Vec<_> = others.collect();
    cluster.receive(one, &others).expect("a receive");
    let mut page = |query: &str| -> Value {
        let request = Request { query: query.to_owned(), ..get_request("/v1/members") };
        serde_json::from_slice(&cluster.query(one, &request).expect("the members").body).expect("they are JSON")
    };
    let count = |page: &Value| page["members"].as_array().map(Vec::len);
    let first = page("");
    assert_eq!(count(&first), Some(1_000));
    let rest = page(&format!("after={}", first["next"].as_str().expect("there is more")));
    assert_eq!((count(&rest), rest.get("next")), (Some(1), None));
    assert_eq!(count(&page("limit=1001")), Some(1_001));
}
