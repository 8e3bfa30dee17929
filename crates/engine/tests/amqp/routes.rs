//! Tests which queues each route delivers to on RabbitMQ, and which publish outcome the sender
//! receives.

use dayfly_engine::Source;
use dayfly_engine::contract::{Route, Verdict};
use dayfly_test_support::poll::eventually;

use crate::amqp::rig::{AmqpTestCluster, one, sources};

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn broadcast_reaches_every_inbox_including_sender() {
    let cluster = AmqpTestCluster::new("everyone").await;
    let (mut a, mut b, mut c) = (cluster.attach("a").await, cluster.attach("b").await, cluster.attach("c").await);
    assert_eq!(a.publish(Route::Everyone, b"hello").await, Verdict::Confirmed);
    for peer in [&mut a, &mut b, &mut c] {
        let deliveries = peer.take(1).await;
        assert_eq!((&deliveries[0].body[..], deliveries[0].source), (&b"hello"[..], Source::Inbox));
        assert!(!deliveries[0].redelivered);
    }
    cluster.purge(&["a", "b", "c"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn unicast_delivers_any_size_in_order() {
    let cluster = AmqpTestCluster::new("one").await;
    let (mut a, mut b) = (cluster.attach("a").await, cluster.attach("b").await);
    // The last body exceeds the maximum AMQP frame size, so it has to be split.
    let bodies = [vec![], vec![1], vec![2; 64 << 10], vec![3; 1 << 20]];
    let frames = bodies.iter().map(|body| (one("b"), body.clone(), None)).collect();
    assert_eq!(a.publish_all(frames).await, [Verdict::Confirmed; 4]);
    assert!(b.bodies(4).await == bodies);
    assert!(a.drain_deliveries().await.is_empty());
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn outcomes_match_frames_despite_reordered_confirms() {
    let cluster = AmqpTestCluster::new("outcomes").await;
    let (mut a, mut b) = (cluster.attach("a").await, cluster.attach("b").await);
    let is_unroutable = |number: u32| number % 3 == 1 || number % 7 == 2;
    // Frames with a TTL are confirmed at once and the others only once they are on disk, so the
    // confirms arrive out of order.
    let frames = (0..1_000).map(|number: u32| {
        let route = if is_unroutable(number) { one("nobody") } else { one("b") };
        (route, number.to_be_bytes().to_vec(), number.is_multiple_of(2).then_some(60_000))
    });
    let outcomes = a.publish_all(frames.collect()).await;
    for (number, outcome) in (0..).zip(&outcomes) {
        let wanted = if is_unroutable(number) { Verdict::Unroutable } else { Verdict::Confirmed };
        assert_eq!(*outcome, wanted, "frame {number}");
    }
    let wanted: Vec<Vec<u8>> =
        (0..1_000).filter(|n| !is_unroutable(*n)).map(|n: u32| n.to_be_bytes().to_vec()).collect();
    let mut found = Vec::new();
    while found.len() < wanted.len() {
        found.extend(b.bodies((wanted.len() - found.len()).min(100)).await);
    }
    assert!(found == wanted);
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn ten_thousand_frames_are_confirmed() {
    let cluster = AmqpTestCluster::new("throughput").await;
    let (mut a, mut b) = (cluster.attach("a").await, cluster.attach("b").await);
    for (kind, ttl_ms) in [("to disk", None), ("in memory", Some(60_000))] {
        let began = std::time::Instant::now();
        let frames = vec![(one("b"), vec![7; 200], ttl_ms); 10_000];
        assert_eq!(a.publish_all(frames).await, vec![Verdict::Confirmed; 10_000]);
        let confirmed = began.elapsed();
        for _ in 0..100 {
            b.bodies(100).await;
        }
        println!("10,000 frames of 200 bytes, {kind}: confirmed in {confirmed:?}, received in {:?}", began.elapsed());
    }
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn anyone_queue_delivers_to_one_consumer() {
    let cluster = AmqpTestCluster::new("anyone").await;
    let (mut a, mut b, mut c) = (cluster.attach("a").await, cluster.attach("b").await, cluster.attach("c").await);
    a.link.serve_anyone(true);
    b.link.serve_anyone(true);
    for _ in 0..2 {
        a.drain_deliveries().await;
        b.drain_deliveries().await;
    }
    assert_eq!(c.publish_all(vec![(Route::Anyone, vec![1], None); 40]).await, vec![Verdict::Confirmed; 40]);
    // The prefetch limit caps `a` at 16 unacknowledged messages, so `b` also receives some.
    let at_a = a.drain_deliveries().await;
    assert!(!at_a.is_empty() && at_a.len() <= 16 && sources(&at_a).iter().all(|s| *s == Source::Anyone), "{at_a:?}");
    a.acknowledge(&at_a);
    let mut all = at_a.len();
    while all < 40 {
        for peer in [&mut a, &mut b] {
            let deliveries = peer.drain_deliveries().await;
            peer.acknowledge(&deliveries);
            all += deliveries.len();
        }
    }
    assert!(c.drain_deliveries().await.is_empty());
    cluster.purge(&["a", "b", "c"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn cancelled_anyone_consumer_requeues_unread_messages() {
    let cluster = AmqpTestCluster::new("anyone-back").await;
    let (mut a, mut b) = (cluster.attach("a").await, cluster.attach("b").await);
    a.link.serve_anyone(true);
    a.drain_deliveries().await;
    assert_eq!(b.publish_all(vec![(Route::Anyone, vec![1], None); 10]).await, vec![Verdict::Confirmed; 10]);
    a.link.serve_anyone(false);
    assert!(a.drain_deliveries().await.is_empty());
    b.link.serve_anyone(true);
    assert_eq!(b.bodies(10).await.len(), 10);
    b.link.serve_anyone(false);
    b.link.serve_anyone(true);
    assert_eq!(a.publish(Route::Anyone, b"again").await, Verdict::Confirmed);
    assert_eq!(b.bodies(1).await, [b"again"]);
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn anyone_queue_is_bounded_and_drops_expired_messages() {
    let cluster = AmqpTestCluster::with("anyone-full", |config| config.anyone_bytes = 1_000).await;
    let mut a = cluster.attach("a").await;
    let frames = vec![(Route::Anyone, vec![1; 400], Some(1_500)); 8];
    let outcomes = a.publish_all(frames).await;
    assert_eq!(outcomes[..2], [Verdict::Confirmed; 2]);
    assert_eq!(*outcomes.last().expect("there are eight"), Verdict::Failed);
    // The accepted messages expire during this sleep, but the broker may remove them later, so poll
    // until the queue has room.
    tokio::time::sleep(std::time::Duration::from_millis(1_500)).await;
    eventually("the queue has room", async || a.publish(Route::Anyone, b"room again").await == Verdict::Confirmed)
        .await;
    a.link.serve_anyone(true);
    assert_eq!(a.bodies(1).await, [b"room again"]);
    cluster.purge(&["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn next_combiner_receives_unacknowledged_messages() {
    let cluster = AmqpTestCluster::new("combiner").await;
    let (mut a, mut b) = (cluster.attach("a").await, cluster.attach("b").await);
    let frames = (1..=5).map(|number| (Route::Combiner, vec![number], None)).collect();
    assert_eq!(b.publish_all(frames).await, [Verdict::Confirmed; 5]);
    let at_a = a.take(5).await;
    assert_eq!(sources(&at_a), [Source::Combiner; 5]);
    assert!(b.drain_deliveries().await.is_empty());
    // Acknowledge an inbox message, and then only the first and fourth of the five earlier
    // deliveries on the same connection. The other three must be redelivered to `b`.
    assert_eq!(b.publish(one("a"), b"mail").await, Verdict::Confirmed);
    assert_eq!(a.bodies(1).await, [b"mail"]);
    a.acknowledge(&[at_a[0].clone(), at_a[3].clone()]);
    a.drain_deliveries().await;
    drop(a);
    let at_b = b.take(3).await;
    assert_eq!(at_b.iter().map(|delivery| delivery.body[0]).collect::<Vec<_>>(), [2, 3, 5]);
    assert!(at_b.iter().all(|delivery| delivery.redelivered && delivery.source == Source::Combiner));
    cluster.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn combiner_queue_is_bounded() {
    let cluster = AmqpTestCluster::with("combiner-full", |config| config.combiner_bytes = 1_000).await;
    let mut a = cluster.attach("a").await;
    // The consumer prefetches 512 messages. The size limit applies only to the messages queued
    // behind them.
    let outcomes = a.publish_all(vec![(Route::Combiner, vec![1; 400], None); 600]).await;
    assert_eq!(outcomes[0], Verdict::Confirmed);
    // The broker decides which of the later frames it rejects. On a busy machine it may even accept
    // the last frame.
    assert!(outcomes.contains(&Verdict::Failed), "{outcomes:?}");
    cluster.purge(&["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn disabled_log_is_unroutable() {
    let cluster = AmqpTestCluster::new("no-log").await;
    let mut a = cluster.attach("a").await;
    let frames = vec![(one("a"), vec![1], None), (Route::Log, vec![2], None), (one("a"), vec![3], None)];
    let outcomes = a.publish_all(frames).await;
    assert_eq!(outcomes, [Verdict::Confirmed, Verdict::Unroutable, Verdict::Confirmed]);
    cluster.purge(&["a"]).await;
}
