//! Tests the inbox lifecycle on RabbitMQ. An inbox outlives its connections, has a size limit,
//! expires when unused, and is consumed by the most recent connection.

use std::time::{Duration, Instant};

use dayfly_engine::BrokerError;
use dayfly_engine::contract::{Route, Verdict};
use tokio::time::sleep;

use crate::amqp::link::Attach;
use crate::amqp::rig::{AmqpTestCluster, TIMEOUT, one};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn inbox_buffers_messages_while_detached() {
    let cluster = AmqpTestCluster::new("detach").await;
    let (mut a, b) = (cluster.attach("a").await, cluster.attach("b").await);
    b.link.detach().await;
    assert_eq!(a.publish(Route::Everyone, b"1").await, Verdict::Confirmed);
    assert_eq!(a.publish(one("b"), b"2").await, Verdict::Confirmed);
    let mut b = cluster.attach("b").await;
    assert_eq!(b.link.backlog(), 2);
    assert_eq!(b.bodies(2).await, [b"1", b"2"]);
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn detach_flushes_pending_frames() {
    let cluster = AmqpTestCluster::new("flush").await;
    let (mut a, b) = (cluster.attach("a").await, cluster.attach("b").await);
    let mut b = b.link;
    let frame = |id| dayfly_engine::contract::Frame { id, route: one("a"), body: vec![id as u8], ttl_ms: None };
    b.publish((1..=100).map(frame).collect());
    b.detach().await;
    assert_eq!(a.bodies(100).await.len(), 100);
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn unacknowledged_messages_are_redelivered() {
    let cluster = AmqpTestCluster::new("drop").await;
    let (mut a, mut b) = (cluster.attach("a").await, cluster.attach("b").await);
    for body in [b"1", b"2", b"3"] {
        assert_eq!(a.publish(one("b"), body).await, Verdict::Confirmed);
    }
    let deliveries = b.take(3).await;
    b.acknowledge(&deliveries[..1]);
    b.drain_deliveries().await;
    drop(b);
    let mut b = cluster.attach("b").await;
    let again = b.take(2).await;
    assert_eq!(again.iter().map(|delivery| delivery.body.to_vec()).collect::<Vec<_>>(), [b"2", b"3"]);
    assert!(again.iter().all(|delivery| delivery.redelivered));
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn retire_deletes_inbox() {
    let cluster = AmqpTestCluster::new("retire").await;
    let (mut a, b) = (cluster.attach("a").await, cluster.attach("b").await);
    assert_eq!(a.publish(one("b"), b"here").await, Verdict::Confirmed);
    b.link.retire().await;
    assert_eq!(a.publish(one("b"), b"gone").await, Verdict::Unroutable);
    cluster.purge(&["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn full_inbox_drops_oldest_message_and_confirms() {
    let cluster = AmqpTestCluster::with("overflow", |config| config.inbox_bytes = 1_000).await;
    let (mut a, b) = (cluster.attach("a").await, cluster.attach("b").await);
    b.link.detach().await;
    for number in 0..5 {
        assert_eq!(a.publish(one("b"), &[number; 300]).await, Verdict::Confirmed);
    }
    let mut b = cluster.attach("b").await;
    assert_eq!(b.link.backlog(), 3);
    assert_eq!(b.bodies(3).await, [vec![2; 300], vec![3; 300], vec![4; 300]]);
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn unused_inbox_expires_after_retention() {
    let cluster = AmqpTestCluster::new("expiry").await;
    let mut a = cluster.attach("a").await;
    let b = cluster.attach_with_retention("b", 1_000).await;
    // An inbox with a consumer is not deleted, even after twice the expiry time for unused inboxes.
    sleep(Duration::from_millis(2_000)).await;
    assert_eq!(a.publish(one("b"), b"here").await, Verdict::Confirmed);
    let began = Instant::now();
    b.link.detach().await;
    while a.publish(one("b"), b"?").await != Verdict::Unroutable {
        assert!(began.elapsed() < TIMEOUT, "the inbox did not expire");
        sleep(Duration::from_millis(100)).await;
    }
    assert!(began.elapsed() >= Duration::from_millis(900), "{:?}", began.elapsed());
    let b = cluster.attach_with_retention("b", 1_000).await;
    assert_eq!(b.link.backlog(), 0);
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn later_connection_takes_over_inbox() {
    let cluster = AmqpTestCluster::new("take-over").await;
    let mut a = cluster.attach("a").await;
    let mut earlier = cluster.attach("b").await;
    // The first connection leaves a message unacknowledged, which must be redelivered to the
    // second.
    assert_eq!(a.publish(one("b"), b"held").await, Verdict::Confirmed);
    assert_eq!(earlier.take(1).await.len(), 1);
    let takeover = tokio::spawn({
        let other = dayfly_engine::AmqpBroker::new(cluster.config.clone()).expect("the configuration is valid");
        async move {
            let attachment =
                dayfly_engine::Attachment { name: "b".to_owned(), retention_ms: crate::amqp::rig::RETENTION_MS };
            other.attach(attachment).await
        }
    });
    assert_eq!(earlier.broken().await, BrokerError::TakenOver);
    let mut later = crate::amqp::rig::AmqpTestPeer::new(takeover.await.expect("it ends").expect("it attaches"));
    assert_eq!(later.bodies(1).await, [b"held"]);
    assert_eq!(a.publish(one("b"), b"for the later").await, Verdict::Confirmed);
    assert_eq!(later.bodies(1).await, [b"for the later"]);
    assert!(earlier.drain_deliveries().await.is_empty());
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn frozen_connection_receives_nothing_after_takeover() {
    let cluster = AmqpTestCluster::new("deaf").await;
    let mut a = cluster.attach("a").await;
    let mut frozen = cluster.attach("b").await;
    let mut later = cluster.attach("b").await;
    for number in 0..20 {
        assert_eq!(a.publish(one("b"), &[number]).await, Verdict::Confirmed);
    }
    assert_eq!(later.bodies(20).await, (0..20).map(|number| vec![number]).collect::<Vec<_>>());
    // When the frozen connection is polled again, it finds that its inbox was taken over.
    assert_eq!(frozen.broken().await, BrokerError::TakenOver);
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn many_links_share_few_connections() {
    let cluster = AmqpTestCluster::new("many").await;
    let mut peers = Vec::new();
    for number in 0..250 {
        peers.push(cluster.attach(&format!("n{number}")).await);
    }
    assert_eq!(peers[0].publish(Route::Everyone, b"to all").await, Verdict::Confirmed);
    for peer in &mut peers {
        assert_eq!(peer.bodies(1).await, [b"to all"]);
    }
    let names: Vec<String> = (0..250).map(|number| format!("n{number}")).collect();
    drop(peers);
    cluster.purge(&names.iter().map(String::as_str).collect::<Vec<_>>()).await;
}
