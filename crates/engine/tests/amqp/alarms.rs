//! Tests broker connections during a RabbitMQ memory alarm, which blocks all publishers.

use std::time::Duration;

use dayfly_amqp::PREFETCH;
use dayfly_engine::BrokerError;
use dayfly_engine::contract::{Frame, Receipt, Route, Verdict};
use tokio::time::timeout;

use crate::amqp::rig::{AmqpTestCluster, AmqpTestPeer, BROKER, QUIET_PERIOD, TIMEOUT, one, rabbitmqctl};

/// A RabbitMQ memory alarm. Dropping it clears the alarm, so a failed test does not leave the
/// broker blocked.
struct MemoryAlarm;

impl MemoryAlarm {
    async fn raise() -> Self {
        let alarm = Self;
        rabbitmqctl(&["set_vm_memory_high_watermark", "0.0001"]).await;
        alarm
    }

    async fn clear(self) {
        rabbitmqctl(&["set_vm_memory_high_watermark", "0.4"]).await;
        std::mem::forget(self);
    }
}

impl Drop for MemoryAlarm {
    fn drop(&mut self) {
        let program = crate::amqp::rig::required_env("DAYFLY_TEST_RABBITMQ");
        // `drop` only runs if the test has already failed, so an error here is ignored.
        let _ = std::process::Command::new(program).args(["set_vm_memory_high_watermark", "0.4"]).output();
    }
}

fn frame(id: u64, route: Route, body: &[u8]) -> Frame {
    Frame { id, route, body: body.to_vec(), ttl_ms: None }
}

/// Publishes `frame` without waiting for its outcome, then waits until the broker reports that
/// publishing is blocked.
async fn publish_until_blocked(peer: &mut AmqpTestPeer, frame: Frame) {
    peer.link.publish(vec![frame]);
    let began = std::time::Instant::now();
    while peer.link.blocked().is_none() {
        assert!(began.elapsed() < TIMEOUT, "the broker did not report the connection as blocked");
        let event = timeout(Duration::from_millis(20), peer.link.next()).await;
        assert!(event.is_err(), "{event:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn blocked_publish_is_confirmed_after_alarm_clears() {
    let _exclusive = BROKER.write().await;
    let cluster = AmqpTestCluster::without_lock("alarm", |config| config.log_bytes = 16 << 20);
    let mut a = cluster.attach("a").await;
    assert_eq!(a.publish(one("a"), b"before").await, Verdict::Confirmed);
    assert_eq!(a.bodies(1).await, [b"before"]);
    assert_eq!(a.link.blocked(), None);

    let alarm = MemoryAlarm::raise().await;
    publish_until_blocked(&mut a, frame(100, one("a"), b"meanwhile")).await;
    assert!(a.link.blocked().is_some_and(|reason| reason.contains("memory")), "{:?}", a.link.blocked());
    // A blocked connection cannot respond to a liveness check, but must not be reported as broken.
    a.link.probe().await;
    let event = timeout(QUIET_PERIOD, a.link.next()).await;
    assert!(event.is_err(), "{event:?}");
    // New replicas can still attach during the alarm, and can detach and reattach to their inbox.
    let mut b = timeout(TIMEOUT, cluster.attach("b")).await.expect("in time");
    publish_until_blocked(&mut b, frame(200, one("a"), b"from b")).await;
    timeout(TIMEOUT, b.link.detach()).await.expect("in time");
    let mut b = timeout(TIMEOUT, cluster.attach("b")).await.expect("in time");
    // Inspecting the broker fails with an error instead of hanging.
    let inspection = timeout(TIMEOUT, dayfly_engine::amqp::inspect(&cluster.config)).await.expect("in time");
    assert!(matches!(inspection.err(), Some(BrokerError::Unreachable(reason)) if reason.contains("memory")));
    // A read of the broker log begins with a publish, so it finishes only after the alarm.
    let mut reading = Box::pin(async move { b.link.client.read_log().await });
    assert!(timeout(QUIET_PERIOD, &mut reading).await.is_err());
    alarm.clear().await;
    assert!(timeout(TIMEOUT, reading).await.expect("in time").is_ok());

    assert_eq!(a.receipts(1).await, [Receipt { id: 100, verdict: Verdict::Confirmed }]);
    let mut bodies = vec![a.bodies(1).await.remove(0)];
    bodies.extend(a.drain_deliveries().await.into_iter().map(|delivery| delivery.body.to_vec()));
    assert_eq!(bodies.iter().filter(|body| *body == b"meanwhile").count(), 1, "{bodies:?}");
    assert_eq!(a.link.blocked(), None);
    cluster.purge(&["a", "b"]).await;
}

/// Acknowledgements free the broker's memory, so they must get through while publishing is blocked.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn blocked_publisher_can_still_acknowledge() {
    const MORE: usize = 10;
    let _exclusive = BROKER.write().await;
    let cluster = AmqpTestCluster::without_lock("alarm", |_| {});
    let (mut a, mut b) = (cluster.attach("a").await, cluster.attach("b").await);
    let frames = (0..usize::from(PREFETCH) + MORE).map(|_| (one("a"), b"x".to_vec(), None)).collect();
    assert!(b.publish_all(frames).await.iter().all(|outcome| *outcome == Verdict::Confirmed));
    let first = a.take(PREFETCH.into()).await;

    let alarm = MemoryAlarm::raise().await;
    publish_until_blocked(&mut a, frame(100, one("b"), b"in vain")).await;
    a.acknowledge(&first);
    // The prefetch window was full, so these messages arrive only if the broker received the
    // acknowledgements.
    a.take(MORE).await;
    alarm.clear().await;
    cluster.purge(&["a", "b"]).await;
}
