//! Unit tests of the simulated broker's routing, timing and fault injection.

use std::sync::Arc;

use dayfly_engine::contract::{Route, Verdict};

use super::{ModelBroker, Source};
use crate::message::{ModelFrame, ModelFrameBody, ModelHostInput, ModelNodeId, ModelRouteKind, ScheduledInput};
use crate::network::NetworkLatencies;
use crate::scenario::ExperimentScenario;
use crate::virtual_time::VirtualMicros;

const A: ModelNodeId = ModelNodeId(0);
const B: ModelNodeId = ModelNodeId(1);
const C: ModelNodeId = ModelNodeId(2);

/// Creates a broker with three connected replicas and no processing delay. `settings` is appended
/// to the scenario's `[broker]` table.
fn broker(settings: &str) -> ModelBroker {
    let text = format!(
        "title = 'x'\nseconds = 1\nplaces = [{{ region = 'eu', replicas = 3 }}]\nreplica.retention_s = 10\n\
         replica.log_mib = 16\n\
         network = {{ same_zone_ms = 1, jitter = 0, replica_mbit = 8, broker_mbit = 1000000 }}\n\
         [broker]\nmessage_us = 0\nconnect_ms = 0\n{settings}"
    );
    let scenario = ExperimentScenario::read(&text).expect("the scenario is valid");
    let mut broker = ModelBroker::new(&scenario, NetworkLatencies::of(&scenario), 7);
    for (name, id) in [("a", A), ("b", B), ("c", C)] {
        broker.register(name, 0);
        broker.attach(id, 1, VirtualMicros::ZERO);
    }
    broker.outgoing.clear();
    broker
}

fn body(bytes: usize) -> Arc<ModelFrameBody> {
    Arc::new(ModelFrameBody { bytes: vec![0; bytes], digest: 0, elements: 2 })
}

fn publish(broker: &mut ModelBroker, from: ModelNodeId, route: Route, bytes: usize, ttl_ms: Option<u32>, at_ms: u64) {
    let frame = ModelFrame { id: 5, route, body: body(bytes), ttl_ms };
    broker.publish(from, 1, frame, VirtualMicros(at_ms * 1_000));
}

/// Drains the broker's output. Returns the deliveries (recipient, queue and arrival time) and the
/// publish outcomes.
fn drain_output(broker: &mut ModelBroker) -> (Vec<(ModelNodeId, Source, VirtualMicros)>, Vec<Verdict>) {
    let mut deliveries = Vec::new();
    let mut outcomes = Vec::new();
    for (at, to, input) in std::mem::take(&mut broker.outgoing) {
        match input {
            ModelHostInput::Deliver { source, .. } => deliveries.push((to, source, at)),
            ModelHostInput::Settled { receipt, .. } => outcomes.push(receipt.verdict),
            ModelHostInput::Attached { .. } | ModelHostInput::Log { .. } => {}
            other => panic!("a broker does not send {other:?}"),
        }
    }
    (deliveries, outcomes)
}

/// Asserts that the broker's counters account for every message copy.
#[track_caller]
fn assert_accounted(broker: &ModelBroker) {
    let (queued, held) = broker.waiting();
    assert!(broker.stats().accounts_for(queued + held), "{:?}, and {queued} and {held} wait", broker.stats());
}

#[test]
fn broadcast_is_delayed_by_bandwidth_and_latency() {
    let mut broker = broker("");
    // 936 bytes plus 64 bytes of overhead take 1 ms at 8 Mbit/s.
    publish(&mut broker, A, Route::Everyone, 936, None, 10);
    publish(&mut broker, A, Route::Everyone, 936, None, 10);
    let (deliveries, outcomes) = drain_output(&mut broker);
    assert_eq!(outcomes, [Verdict::Confirmed; 2]);
    let to_b: Vec<u64> = deliveries.iter().filter(|(to, ..)| *to == B).map(|(.., at)| at.0 / 100).collect();
    assert_eq!(to_b, [120, 130], "the second message waits for bandwidth");
    let stats = broker.stats();
    assert_eq!((stats.copies, stats.delivered[ModelRouteKind::Everyone as usize].messages), (6, 6));
    assert_eq!((stats.delivered_own.messages, stats.delivered_own.elements), (2, 4));
    // Delivery tags 1 to 6 go to A, B and C in turn, so B holds tags 2 and 5.
    broker.acknowledge(B, &[2, 5], VirtualMicros(20_000));
    assert_eq!((broker.stats().acknowledged, broker.waiting()), (2, (0, 4)));
    assert_accounted(&broker);
}

#[test]
fn unacknowledged_messages_are_redelivered() {
    let mut broker = broker("");
    publish(&mut broker, A, Route::One("b".to_owned()), 100, None, 1);
    publish(&mut broker, A, Route::One("b".to_owned()), 100, None, 1);
    assert_eq!(drain_output(&mut broker).0.len(), 2);
    broker.acknowledge(B, &[1], VirtualMicros(5_000));
    broker.detach(B, VirtualMicros(6_000));
    publish(&mut broker, C, Route::One("b".to_owned()), 100, None, 7);
    assert_eq!(drain_output(&mut broker).0, [], "B is disconnected");
    broker.attach(B, 2, VirtualMicros(8_000));
    let backlog = std::mem::take(&mut broker.outgoing);
    assert!(matches!(backlog[0].2, ModelHostInput::Attached { link: 2, backlog: 2 }), "{backlog:?}");
    assert_eq!(backlog.len(), 3);
    assert_accounted(&broker);
}

#[test]
fn unused_inbox_expires_and_becomes_unroutable() {
    let mut broker = broker("");
    broker.detach(B, VirtualMicros(1_000_000));
    publish(&mut broker, A, Route::One("b".to_owned()), 100, None, 1_001);
    publish(&mut broker, A, Route::One("b".to_owned()), 100, None, 10_999);
    publish(&mut broker, A, Route::One("b".to_owned()), 100, None, 11_000);
    publish(&mut broker, A, Route::One("nobody".to_owned()), 100, None, 11_002);
    let outcomes = drain_output(&mut broker).1;
    use Verdict::{Confirmed, Unroutable};
    assert_eq!(outcomes, [Confirmed, Confirmed, Unroutable, Unroutable]);
    assert_eq!((broker.stats().vanished, broker.stats().expired_inboxes), (2, 1));
    assert_accounted(&broker);
}

#[test]
fn inbox_drops_oldest_and_expired_messages() {
    let mut broker = broker("inbox_kib = 1");
    broker.detach(B, VirtualMicros::ZERO);
    publish(&mut broker, A, Route::One("b".to_owned()), 400, None, 1);
    publish(&mut broker, A, Route::One("b".to_owned()), 400, Some(50), 2);
    publish(&mut broker, A, Route::One("b".to_owned()), 300, None, 3);
    assert_eq!(broker.stats().dropped, 1, "464 and 464 and 364 are more than 1,024");
    drain_output(&mut broker);
    broker.attach(B, 2, VirtualMicros(60_000));
    assert_eq!(drain_output(&mut broker).0.len(), 1);
    assert_eq!(broker.stats().expired, 1);
    assert_accounted(&broker);
}

#[test]
fn anyone_queue_uses_round_robin_and_requeues() {
    let mut broker = broker("anyone_prefetch = 1\nanyone_kib = 1");
    publish(&mut broker, A, Route::Anyone, 400, None, 1);
    publish(&mut broker, A, Route::Anyone, 400, None, 1);
    publish(&mut broker, A, Route::Anyone, 400, None, 1);
    use Verdict::{Confirmed, Failed, Unroutable};
    assert_eq!(drain_output(&mut broker), (vec![], vec![Confirmed, Confirmed, Unroutable]));
    broker.serve_anyone(B, true, VirtualMicros(2_000));
    broker.serve_anyone(C, true, VirtualMicros(2_000));
    let deliveries: Vec<_> = drain_output(&mut broker).0.into_iter().map(|(to, source, _)| (to, source)).collect();
    assert_eq!(deliveries, [(B, Source::Anyone), (C, Source::Anyone)]);
    publish(&mut broker, A, Route::Anyone, 400, None, 3);
    publish(&mut broker, A, Route::Anyone, 400, None, 3);
    publish(&mut broker, A, Route::Anyone, 400, None, 3);
    assert_eq!(
        drain_output(&mut broker),
        (vec![], vec![Confirmed, Confirmed, Failed]),
        "both consumers are at their prefetch limit"
    );
    broker.detach(C, VirtualMicros(4_000));
    broker.acknowledge(B, &[1], VirtualMicros(5_000));
    assert_eq!(drain_output(&mut broker).0.len(), 1);
    assert_eq!(broker.waiting(), (2, 1));
    assert_accounted(&broker);
}

#[test]
fn next_combiner_receives_unacknowledged_messages() {
    let mut broker = broker("loss = 1.0");
    (1..=3).for_each(|at_ms| publish(&mut broker, B, Route::Combiner, 100, None, at_ms));
    let deliveries: Vec<_> = drain_output(&mut broker).0.into_iter().map(|(to, source, _)| (to, source)).collect();
    assert_eq!(deliveries, [(A, Source::Combiner); 3], "this queue loses nothing");
    broker.acknowledge(A, &[1], VirtualMicros(5_000));
    broker.detach(A, VirtualMicros(6_000));
    let deliveries: Vec<_> = drain_output(&mut broker).0.into_iter().map(|(to, source, _)| (to, source)).collect();
    assert_eq!(deliveries, [(B, Source::Combiner); 2]);
    assert_accounted(&broker);
}

#[test]
fn log_keeps_broadcasts_and_snapshots() {
    let mut broker = broker("");
    publish(&mut broker, A, Route::Everyone, 100, None, 1);
    publish(&mut broker, A, Route::Log, 2 << 20, None, 2);
    publish(&mut broker, A, Route::One("b".to_owned()), 100, None, 3);
    publish(&mut broker, A, Route::Log, 100, None, 4);
    broker.outgoing.clear();
    broker.read_log(C, 1, VirtualMicros(9_000));
    let pieces: Vec<(usize, bool)> = std::mem::take(&mut broker.outgoing)
        .into_iter()
        .map(|(.., input)| match input {
            ModelHostInput::Log { bodies, end, .. } => (bodies.len(), end),
            other => panic!("{other:?}"),
        })
        .collect();
    assert_eq!(pieces, [(2, false), (1, true)]);
    assert_accounted(&broker);
}

#[test]
fn faults_occur_at_configured_rates() {
    let mut broker = broker("loss = 0.2\nduplication = 0.3\nfailure = 0.1\ninbox_kib = 1");
    for at_ms in 0..2_000 {
        let from = [A, B, C][at_ms as usize % 3];
        publish(&mut broker, from, Route::Everyone, 50, Some(20), at_ms);
        let tag_for_b = |(_, to, input): ScheduledInput| match input {
            ModelHostInput::Deliver { tag, .. } if to == B => Some(tag),
            _ => None,
        };
        if at_ms % 7 == 0 {
            let tags: Vec<u64> = std::mem::take(&mut broker.outgoing).into_iter().filter_map(tag_for_b).collect();
            broker.acknowledge(B, &tags, VirtualMicros(at_ms * 1_000));
        }
        if at_ms % 50 == 0 {
            broker.detach(C, VirtualMicros(at_ms * 1_000));
        }
        if at_ms % 50 == 30 {
            broker.attach(C, 1, VirtualMicros(at_ms * 1_000));
        }
    }
    let stats = broker.stats();
    let assert_near = |count: u64, of: f64, share: f64| {
        let found = count as f64 / of;
        assert!((found / share - 1.0).abs() < 0.15, "{found} in place of {share}: {stats:?}");
    };
    let published = stats.published[ModelRouteKind::Everyone as usize].messages as f64;
    assert_near(stats.failed, published, 0.1);
    // 10 % of publishes are reported as failed, but half of those are still routed, so 95 % reach
    // the three replicas' queues.
    let wanted = (stats.copies - stats.duplicated) as f64;
    assert_near(wanted as u64, published * 3.0, 0.95);
    assert_near(stats.lost, wanted, 0.2);
    assert_near(stats.duplicated, wanted, 0.8 * 0.3);
    assert!(stats.dropped > 0 && stats.expired > 0, "{stats:?}");
    assert_accounted(&broker);
}

#[test]
fn publish_on_closed_connection_is_lost() {
    let mut broker = broker("");
    broker.detach(A, VirtualMicros(1_000));
    publish(&mut broker, A, Route::Everyone, 100, None, 2);
    assert_eq!(drain_output(&mut broker), (vec![], vec![]));
    assert_eq!((broker.stats().lost_on_links, broker.stats().copies), (1, 0));
}

#[test]
fn untransmitted_messages_do_not_count_as_delivered() {
    let mut broker = broker("");
    // Each message takes 1 ms to transmit at the replica's bandwidth.
    (0..10).for_each(|_| publish(&mut broker, A, Route::One("b".to_owned()), 936, None, 1));
    assert_eq!(broker.stats().delivered[ModelRouteKind::One as usize].messages, 10);
    broker.detach(B, VirtualMicros(4_500));
    assert_eq!(broker.stats().delivered[ModelRouteKind::One as usize].messages, 3);
    drain_output(&mut broker);
    broker.attach(B, 2, VirtualMicros(5_000));
    let deliveries = drain_output(&mut broker).0;
    assert_eq!(deliveries.first().map(|(.., at)| at.0 / 1_000), Some(7), "the disconnect freed the bandwidth");
    assert_eq!((deliveries.len(), broker.stats().delivered[ModelRouteKind::One as usize].messages), (10, 13));
    assert_accounted(&broker);
}
