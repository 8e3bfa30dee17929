//! Tests the broker log, a RabbitMQ stream of all frames published to `Route::Everyone` or
//! `Route::Log`.

use dayfly_amqp::LogCursor;
use dayfly_engine::amqp::session::SessionEvent;
use dayfly_engine::broker::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX};
use dayfly_engine::contract::{Route, Verdict};

use crate::amqp::rig::{AmqpTestCluster, one};

const LOG_BYTES: u64 = 64 << 20;

/// Returns all message bodies in the broker log, and checks that each batch is within the size
/// limits.
async fn read_entire_log(cluster: &AmqpTestCluster) -> Vec<Vec<u8>> {
    let (mut reader, mut all) = (cluster.attach("reader").await.link.client, Vec::new());
    reader.link.read_log(LogCursor::OLDEST, getrandom::u64().expect("there is randomness"));
    while let SessionEvent::LogBatch(batch, _) = reader.next().await.expect("the next batch is readable") {
        let bytes: usize = batch.iter().map(Vec::len).sum();
        assert!(batch.len() <= BATCH_MESSAGES_MAX);
        assert!(batch.len() == 1 || bytes <= BATCH_BYTES_MAX, "{bytes}");
        all.extend(batch);
    }
    reader.retire().await;
    all
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn disabled_log_is_empty() {
    let cluster = AmqpTestCluster::new("log-none").await;
    assert!(read_entire_log(&cluster).await.is_empty());
    cluster.purge(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn log_is_read_in_order_and_repeatably() {
    let cluster = AmqpTestCluster::with("log", |config| config.log_bytes = LOG_BYTES).await;
    assert!(read_entire_log(&cluster).await.is_empty());
    let mut a = cluster.attach("a").await;
    let mut wanted = Vec::new();
    let mut frames = Vec::new();
    for number in 0..1_500_u32 {
        let mut body = number.to_be_bytes().to_vec();
        body.resize(if number % 100 == 0 { 200_000 } else { 50 }, 0);
        let route = match number % 3 {
            0 => Route::Everyone,
            1 => Route::Log,
            _ => one("a"),
        };
        if route != one("a") {
            wanted.push(body.clone());
        }
        frames.push((route, body, None));
    }
    assert!(a.publish_all(frames).await.iter().all(|outcome| *outcome == Verdict::Confirmed));
    for _ in 0..2 {
        let found = read_entire_log(&cluster).await;
        assert_eq!(found.len(), wanted.len());
        assert!(found == wanted, "the log is in the order of publishing");
    }
    // The log remains after the last replica has left.
    a.link.retire().await;
    assert!(read_entire_log(&cluster).await == wanted);
    cluster.purge(&[]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn reader_skips_messages_published_after_opening() {
    let cluster = AmqpTestCluster::with("log-end", |config| config.log_bytes = LOG_BYTES).await;
    let mut a = cluster.attach("a").await;
    assert_eq!(a.publish(Route::Log, b"before").await, Verdict::Confirmed);
    let mut reader = cluster.attach("b").await.link.client;
    reader.link.read_log(LogCursor::OLDEST, 1);
    // The first batch shows that the reader has found the end of the log.
    let SessionEvent::LogBatch(mut bodies, _) = reader.next().await.expect("it reads") else { panic!("no batch") };
    assert_eq!(a.publish(Route::Log, b"after").await, Verdict::Confirmed);
    while let SessionEvent::LogBatch(batch, _) = reader.next().await.expect("it reads") {
        bodies.extend(batch);
    }
    assert_eq!(bodies, [b"before"]);
    reader.retire().await;
    assert_eq!(read_entire_log(&cluster).await, [&b"before"[..], b"after"]);
    cluster.purge(&["a"]).await;
}
