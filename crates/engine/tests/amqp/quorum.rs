//! Tests that RabbitMQ quorum queues redeliver without limit, and can be shared with replicas of
//! the earlier Dayfly release built from commit 1660ea6.

use dayfly_amqp::Names;
use dayfly_engine::amqp::{self, DeliveryLimit, QueueType};
use dayfly_engine::contract::{Route, Verdict};
use lapin::options::{QueueDeclareOptions, QueueDeleteOptions};
use lapin::types::{AMQPValue, FieldTable};
use lapin::uri::AMQPUri;
use lapin::{Connection, ConnectionProperties};

use crate::amqp::rig::{AmqpTestCluster, rabbitmqctl, url};

/// A realistic expiry time for unused inboxes. It differs from the value that `dayfly doctor`
/// assumes.
const RETENTION_MS: u64 = 7_200_000;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn messages_are_redelivered_without_limit() {
    let cluster = quorum_cluster().await;
    let mut peer = cluster.attach("a").await;
    for (route, body) in [(Route::Everyone, b"1"), (Route::Combiner, b"2"), (Route::Anyone, b"3")] {
        assert_eq!(peer.publish(route, body).await, Verdict::Confirmed);
    }
    // Force more redeliveries than RabbitMQ 4's default limit of 20.
    for _ in 0..25 {
        peer.link.serve_anyone(true);
        let mut bodies: Vec<Vec<u8>> = peer.take(3).await.iter().map(|delivery| delivery.body.to_vec()).collect();
        bodies.sort();
        assert_eq!(bodies, [b"1", b"2", b"3"]);
        peer.link.detach().await;
        peer = cluster.attach("a").await;
    }
    drop(peer);
    cluster.purge(&["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn the_previous_release_can_redeclare_new_queues() {
    let cluster = quorum_cluster().await;
    cluster.attach_with_retention("a", RETENTION_MS).await.link.detach().await;
    let connection = connect().await;
    for queue in released_queues(&cluster) {
        // The older Dayfly release (commit 1660ea6) declares quorum queues with one of these two
        // delivery limits.
        let accepted = declare(&connection, &queue, DeliveryLimit::MinusOne).await
            || declare(&connection, &queue, DeliveryLimit::Unset).await;
        assert!(accepted, "{queue:?}");
    }
    cluster.purge(&["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn old_queues_attach_and_doctor_flags_finite_limit() {
    for limit in [DeliveryLimit::MinusOne, DeliveryLimit::Unset] {
        let cluster = quorum_cluster().await;
        // Connect only while `cluster` holds the broker lock: another test restarts the broker.
        let connection = connect().await;
        let queues = released_queues(&cluster);
        for queue in &queues {
            assert!(declare(&connection, queue, limit).await, "{queue:?}");
        }
        let is_version_3 = amqp::inspect(&cluster.config).await.expect("it connects").version.starts_with("3.");
        let is_finite = is_version_3 == (limit == DeliveryLimit::MinusOne);
        let expected = vec![limit; if is_finite { queues.len() } else { 0 }];
        assert_eq!(finite_limits(&cluster).await, expected, "{limit:?}");

        let mut peer = cluster.attach_with_retention("a", RETENTION_MS).await;
        assert_eq!(peer.publish(Route::Everyone, b"1").await, Verdict::Confirmed);
        assert_eq!(peer.bodies(1).await, [b"1"]);

        let channel = connection.create_channel().await.expect("the connection is open");
        for (name, _) in &queues {
            channel.queue_delete(name.as_str().into(), QueueDeleteOptions::default()).await.expect("it is deleted");
        }
        peer.broken().await;
        cluster.attach_with_retention("a", RETENTION_MS).await.link.detach().await;
        assert_eq!(finite_limits(&cluster).await, [], "{limit:?}");
        cluster.purge(&["a"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn doctor_and_link_report_reject_publish_policy() {
    let cluster = AmqpTestCluster::with("overflow", |config| {
        (config.queue_type, config.inbox_bytes) = (QueueType::Quorum, 1 << 20)
    })
    .await;
    let permission_errors = async || {
        let permissions = amqp::inspect(&cluster.config).await.expect("it connects").permissions;
        permissions.into_iter().filter_map(|permission| permission.refused).collect::<Vec<_>>()
    };
    assert_eq!(permission_errors().await, [""; 0]);
    rabbitmqctl(&[
        "set_policy",
        "overflow",
        r"^dayfly\.overflow-",
        r#"{"overflow":"reject-publish"}"#,
        "--apply-to",
        "queues",
    ])
    .await;
    assert!(matches!(&permission_errors().await[..], [reason] if reason.contains("overflow: reject-publish")));

    cluster.attach_with_retention("dead", RETENTION_MS).await.link.detach().await;
    let mut peer = cluster.attach_with_retention("a", RETENTION_MS).await;
    assert_eq!(peer.link.blocked(), None);
    let mut published = 0;
    while peer.publish(Route::Everyone, &vec![0; 60_000]).await == Verdict::Confirmed {
        published += 1;
        assert!(published < 100, "the full inbox rejects nothing");
    }
    assert!(peer.link.blocked().is_some_and(|reason| reason.contains("reject-publish")));
    rabbitmqctl(&["clear_policy", "overflow"]).await;
    cluster.purge(&["a", "dead"]).await;
}

async fn quorum_cluster() -> AmqpTestCluster {
    AmqpTestCluster::with("quorum", |config| config.queue_type = QueueType::Quorum).await
}

async fn finite_limits(cluster: &AmqpTestCluster) -> Vec<DeliveryLimit> {
    let (inspection, limits) =
        amqp::inspect_with_inboxes(&cluster.config, &["a".to_owned()]).await.expect("it connects");
    assert!(inspection.found.iter().all(|found| found.flaw.is_none()), "{inspection:?}");
    limits.into_values().collect()
}

async fn connect() -> Connection {
    let uri = AMQPUri { vhost: "/".to_owned(), ..url().parse().expect("the URL is valid") };
    Connection::connect_uri(uri, ConnectionProperties::default()).await.expect("the broker is running")
}

/// Returns the names and arguments of the queues that release 1660ea6 declares for replica `a`.
fn released_queues(cluster: &AmqpTestCluster) -> [(String, FieldTable); 3] {
    let names = Names::new(&cluster.config.cluster).expect("the name is valid");
    let bounded = |mib: i64, overflow: &str| {
        let mut arguments = FieldTable::default();
        arguments.insert("x-queue-type".into(), AMQPValue::LongString("quorum".into()));
        arguments.insert("x-max-length-bytes".into(), AMQPValue::LongLongInt(mib << 20));
        arguments.insert("x-overflow".into(), AMQPValue::LongString(overflow.into()));
        arguments
    };
    let (mut inbox, mut combiner) = (bounded(16, "drop-head"), bounded(64, "reject-publish"));
    inbox.insert("x-expires".into(), AMQPValue::LongLongInt(RETENTION_MS as i64));
    combiner.insert("x-single-active-consumer".into(), AMQPValue::Boolean(true));
    [(names.inbox("a"), inbox), (names.anyone, bounded(4, "reject-publish")), (names.combiner, combiner)]
}

/// Declares a queue with the delivery limit `limit`, and returns whether the broker accepted the
/// declaration.
async fn declare(connection: &Connection, (name, arguments): &(String, FieldTable), limit: DeliveryLimit) -> bool {
    let mut arguments = arguments.clone();
    if limit == DeliveryLimit::MinusOne {
        arguments.insert("x-delivery-limit".into(), AMQPValue::LongLongInt(-1));
    }
    let channel = connection.create_channel().await.expect("the connection is open");
    let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
    channel.queue_declare(name.as_str().into(), durable, arguments).await.is_ok()
}
