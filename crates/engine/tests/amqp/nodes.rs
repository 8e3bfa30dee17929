//! Tests a three-node RabbitMQ cluster while one of its nodes is stopped.

use std::path::PathBuf;

use dayfly_engine::amqp::{self, AmqpBroker, AmqpConfig, Flaw, QueueType};
use dayfly_engine::contract::{Route, Verdict};
use dayfly_engine::{Attachment, BrokerError};

use crate::amqp::link::Attach;
use crate::amqp::rig::{AmqpTestPeer, RETENTION_MS, cluster_name, rabbitmqctl_at, required_env};

/// A Dayfly cluster that uses one queue type and can connect through any RabbitMQ node.
struct MultiNodeCluster {
    urls: Vec<String>,
    cluster: String,
    queue_type: QueueType,
}

impl MultiNodeCluster {
    fn new(queue_type: QueueType) -> Self {
        let urls = required_env("DAYFLY_TEST_BROKER_NODES").split(',').map(str::to_owned).collect();
        Self { urls, cluster: cluster_name("nodes"), queue_type }
    }

    fn config(&self, node: usize) -> AmqpConfig {
        AmqpConfig { queue_type: self.queue_type, ..AmqpConfig::new(&self.urls[node], &self.cluster) }
    }

    async fn attach(&self, node: usize, name: &str) -> Result<AmqpTestPeer, BrokerError> {
        let broker = AmqpBroker::new(self.config(node)).expect("the configuration is valid");
        Ok(AmqpTestPeer::new(broker.attach(Attachment { name: name.to_owned(), retention_ms: RETENTION_MS }).await?))
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn only_quorum_queues_survive_node_failure() {
    let controls: Vec<PathBuf> = std::env::split_paths(&required_env("DAYFLY_TEST_RABBITMQ_NODES")).collect();
    // Other tests stop these nodes too.
    let lock = std::fs::File::open(&controls[0]).expect("the control script exists");
    lock.lock().expect("the file can be locked");
    let (classic, quorum) = (MultiNodeCluster::new(QueueType::Classic), MultiNodeCluster::new(QueueType::Quorum));
    // Declare the queues through node 0, so that it hosts the classic queues and the leaders of the
    // quorum queues.
    for cluster in [&classic, &quorum] {
        cluster.attach(0, "a").await.expect("all nodes are up").link.detach().await;
    }
    let mut a = quorum.attach(1, "a").await.expect("all nodes are up");
    let mut b = quorum.attach(2, "b").await.expect("all nodes are up");

    rabbitmqctl_at(&controls[0], &["stop_app"]).await;
    for (route, body) in [(Route::Everyone, b"1"), (Route::One("b".to_owned()), b"2")] {
        assert_eq!(a.publish(route, body).await, Verdict::Confirmed);
        assert_eq!(b.bodies(1).await, [body]);
    }
    assert_eq!(a.publish(Route::Anyone, b"3").await, Verdict::Confirmed);

    let error = classic.attach(1, "a").await.err().expect("its queues are down");
    assert!(matches!(&error, BrokerError::Unreachable(reason) if reason.contains("is down")), "{error}");
    let inspection = amqp::inspect(&classic.config(1)).await.expect("the inspection succeeds");
    assert!(matches!(&inspection.found[1].flaw, Some(Flaw::Down(_))), "{inspection:?}");
    let inspection = amqp::inspect(&quorum.config(1)).await.expect("the inspection succeeds");
    assert!(inspection.found.iter().all(|found| found.flaw.is_none()), "{inspection:?}");

    rabbitmqctl_at(&controls[0], &["start_app"]).await;
    let mut back = classic.attach(1, "a").await.expect("the node is back");
    assert_eq!(back.publish(Route::Everyone, b"4").await, Verdict::Confirmed);
    for cluster in [&classic, &quorum] {
        amqp::purge(&cluster.config(1), &["a".to_owned(), "b".to_owned()]).await.expect("it can be removed");
    }
}
