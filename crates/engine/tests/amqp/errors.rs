//! Tests that each connection or configuration failure has a distinct error that suggests a fix and
//! never contains the password.

use dayfly_engine::amqp::{self, AmqpConfig, Flaw, QueueType};
use dayfly_engine::contract::{Route, Verdict};
use dayfly_engine::{AmqpBroker, Attachment, BrokerError};
use tokio::net::TcpListener;

use crate::amqp::link::Attach;
use crate::amqp::rig::{
    AmqpTestCluster, AmqpTestPeer, BROKER, RETENTION_MS, cluster_name, rabbitmqctl, required_env, url,
};

/// Checks that attaching and inspecting both fail without leaking the password, and passes each
/// error to `check`.
async fn assert_connection_fails(config: AmqpConfig, check: impl Fn(BrokerError)) {
    let _shared = BROKER.read().await;
    let broker = AmqpBroker::new(config.clone()).expect("the configuration is valid");
    let attachment = Attachment { name: "a".to_owned(), retention_ms: RETENTION_MS };
    let error = broker.attach(attachment).await.err().expect("it cannot attach");
    assert!(!error.to_string().contains("s3cret"), "{error}");
    check(error);
    let error = amqp::inspect(&config).await.expect_err("there is no connection");
    assert!(!error.to_string().contains("s3cret"), "{error}");
    check(error);
}

fn config_for(url: String) -> AmqpConfig {
    AmqpConfig { connect_ms: 5_000, ..AmqpConfig::new(url, cluster_name("refused")) }
}

fn port(url: &str) -> &str {
    url.trim_end_matches('/').rsplit_once(':').expect("it has a port").1
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn closed_port_is_unreachable() {
    let free =
        TcpListener::bind("127.0.0.1:0").await.expect("a port is free").local_addr().expect("the socket is bound");
    assert_connection_fails(config_for(format!("amqp://u:s3cret@{free}/")), |error| {
        let BrokerError::Unreachable(reason) = error else { panic!("{error}") };
        assert!(reason.contains(&format!("nothing is listening at {free}")), "{reason}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn wrong_password_is_rejected() {
    assert_connection_fails(config_for(format!("amqp://guest:s3cret@127.0.0.1:{}/", port(&url()))), |error| {
        let BrokerError::Refused(reason) = error else { panic!("{error}") };
        assert!(reason.contains("password") && reason.contains("user guest"), "{reason}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn unknown_vhost_is_rejected() {
    assert_connection_fails(config_for(format!("{}no-such-vhost", url())), |error| {
        let BrokerError::Refused(reason) = error else { panic!("{error}") };
        assert!(reason.contains("vhost no-such-vhost"), "{reason}");
    })
    .await;
}

/// RabbitMQ uses the same reply codes for a wrong setting and for an exhausted resource limit. An
/// exhausted limit must be reported as a transient error, and a wrong setting as a permanent one.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn exhausted_user_limits_are_transient_errors() {
    let cluster = AmqpTestCluster::new("limits").await;
    rabbitmqctl(&["add_user", "few", "s3cret"]).await;
    rabbitmqctl(&["set_permissions", "few", ".*", ".*", ".*"]).await;
    let config = AmqpConfig { url: format!("amqp://few:s3cret@127.0.0.1:{}/", port(&url())), ..cluster.config.clone() };
    let broker = AmqpBroker::new(config).expect("the configuration is valid");
    let attach = || broker.attach(Attachment { name: "a".to_owned(), retention_ms: RETENTION_MS });
    for (set, clear) in [
        (&["set_user_limits", "few", r#"{"max-connections":0}"#], &["clear_user_limits", "few", "max-connections"]),
        (&["set_user_limits", "few", r#"{"max-channels":0}"#], &["clear_user_limits", "few", "max-channels"]),
    ] {
        rabbitmqctl(set).await;
        let error = attach().await.err().expect("the user's limit is reached");
        assert!(matches!(&error, BrokerError::Unreachable(reason) if reason.contains("limit")), "{set:?}: {error}");
        rabbitmqctl(clear).await;
    }
    let link = attach().await.expect("the limit was cleared");
    link.retire().await;
    rabbitmqctl(&["delete_user", "few"]).await;
    cluster.purge(&["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn tls_to_plaintext_port_suggests_amqp() {
    assert_connection_fails(config_for(format!("amqps://guest:s3cret@localhost:{}/", port(&url()))), |error| {
        let BrokerError::Refused(reason) = error else { panic!("{error}") };
        assert!(reason.contains("cannot establish TLS") && reason.contains("amqp://"), "{reason}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn plaintext_to_tls_port_suggests_amqps() {
    let port = port(&required_env("DAYFLY_TEST_BROKER_TLS")).to_owned();
    // The client may see the TLS alert or the closed socket first. Both errors must suggest
    // `amqps://`.
    assert_connection_fails(config_for(format!("amqp://guest:s3cret@localhost:{port}/")), |error| {
        assert!(error.to_string().contains("amqps://"), "{error}");
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn tls_requires_trusted_certificate_authority() {
    let url = required_env("DAYFLY_TEST_BROKER_TLS");
    assert_connection_fails(config_for(url.clone()), |error| {
        let BrokerError::Refused(reason) = error else { panic!("{error}") };
        assert!(reason.contains("authority") && reason.contains("CA file"), "{reason}");
    })
    .await;

    let change = |config: &mut AmqpConfig| {
        config.url = url;
        config.ca_file = Some(required_env("DAYFLY_TEST_BROKER_CA").into());
    };
    let cluster = AmqpTestCluster::with("tls", change).await;
    let mut a = cluster.attach("a").await;
    assert_eq!(a.publish(Route::Everyone, b"in private").await, Verdict::Confirmed);
    assert_eq!(a.bodies(1).await, [b"in private"]);
    cluster.purge(&["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn non_amqp_server_is_reported() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("the socket is bound");
    tokio::spawn(async move {
        // Keep the sockets open, so that the client reads the response first.
        let mut open = Vec::new();
        while let Ok((stream, _)) = listener.accept().await {
            // Like an HTTP server, wait for the request.
            stream.readable().await.expect("it is open");
            stream.writable().await.expect("it is open");
            let _ = stream.try_write(b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\n");
            open.push(stream);
        }
    });
    // The error depends on a race between lapin's threads.
    for _ in 0..200 {
        assert_connection_fails(config_for(format!("amqp://u:s3cret@{address}/")), |error| {
            assert!(error.to_string().contains("does not speak AMQP"), "{error}");
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn unresponsive_server_times_out() {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
    let address = listener.local_addr().expect("the socket is bound");
    assert_connection_fails(
        AmqpConfig { connect_ms: 300, ..config_for(format!("amqp://u:s3cret@{address}/")) },
        |error| {
            let BrokerError::Unreachable(reason) = error else { panic!("{error}") };
            assert!(reason.contains("300 ms"), "{reason}");
        },
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn conflicting_queue_arguments_are_rejected() {
    let cluster = AmqpTestCluster::new("settings").await;
    let a = cluster.attach("a").await;
    a.link.detach().await;
    let error = cluster.try_attach("a", RETENTION_MS / 2).await.err().expect("its inbox has another retention");
    let BrokerError::Refused(reason) = error else { panic!("{error}") };
    let queue = format!("dayfly.{}.node.a", cluster.config.cluster);
    assert!(reason.contains(&queue) && reason.contains("x-expires") && reason.contains("dayfly purge"), "{reason}");

    let config = AmqpConfig { combiner_bytes: 5_000, ..cluster.config.clone() };
    let other = AmqpBroker::new(config).expect("the configuration is valid");
    let attachment = Attachment { name: "b".to_owned(), retention_ms: RETENTION_MS };
    let error = other.attach(attachment.clone()).await.err().expect("the combiner has another bound");
    let BrokerError::Refused(reason) = error else { panic!("{error}") };
    assert!(reason.contains(".combiner") && reason.contains("x-max-length-bytes"), "{reason}");

    let purged = amqp::purge(&cluster.config, &["a".to_owned(), "never-was".to_owned()]).await.expect("it works");
    assert_eq!(purged.removed.len(), 4, "{purged:?}");
    assert!(amqp::purge(&cluster.config, &["a".to_owned()]).await.expect("it works").removed.is_empty());
    let mut b = AmqpTestPeer::new(other.attach(attachment).await.expect("the conflicting queues were purged"));
    assert_eq!(b.publish(Route::Combiner, b"1").await, Verdict::Confirmed);
    amqp::purge(&other_config(&cluster), &["b".to_owned()]).await.expect("it works");
}

fn other_config(cluster: &AmqpTestCluster) -> AmqpConfig {
    AmqpConfig { combiner_bytes: 5_000, ..cluster.config.clone() }
}

/// An existing queue is used with the type that it was declared with, possibly by an earlier
/// version, even if the configuration names another.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn existing_queues_keep_their_type() {
    for (declared_as, wanted) in [(QueueType::Classic, QueueType::Quorum), (QueueType::Quorum, QueueType::Classic)] {
        let cluster = AmqpTestCluster::with("types", |config| config.queue_type = declared_as).await;
        let mut a = cluster.attach("a").await;
        assert_eq!(a.publish(Route::Everyone, b"1").await, Verdict::Confirmed);
        assert_eq!(a.bodies(1).await, [b"1"]);
        a.link.detach().await;
        let flaw = |inspection: &amqp::Inspection| {
            inspection.found.iter().filter_map(|found| found.flaw.clone()).collect::<Vec<_>>()
        };
        assert_eq!(flaw(&amqp::inspect(&cluster.config).await.expect("the inspection succeeds")), []);

        let config = AmqpConfig { queue_type: wanted, ..cluster.config.clone() };
        let inspection = amqp::inspect(&config).await.expect("the inspection succeeds");
        assert_eq!(flaw(&inspection), [Flaw::OtherType, Flaw::OtherType], "{inspection:?}");
        let other = AmqpBroker::new(config).expect("the configuration is valid");
        let attachment = Attachment { name: "a".to_owned(), retention_ms: RETENTION_MS };
        let mut a = AmqpTestPeer::new(other.attach(attachment).await.expect("the type is no reason to refuse"));
        assert_eq!(a.publish(Route::Combiner, b"2").await, Verdict::Confirmed);
        assert_eq!(a.bodies(1).await, [b"2"]);
        drop(a);
        cluster.purge(&["a"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn attached_replica_recovers_from_purge() {
    let cluster = AmqpTestCluster::new("purged").await;
    let mut a = cluster.attach("a").await;
    amqp::purge(&cluster.config, &["a".to_owned()]).await.expect("it works");
    let error = a.broken().await;
    assert!(matches!(error, BrokerError::Unreachable(_)), "{error}");
    let mut a = cluster.attach("a").await;
    assert_eq!(a.publish(Route::Everyone, b"again").await, Verdict::Confirmed);
    assert_eq!(a.bodies(1).await, [b"again"]);
    cluster.purge(&["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn doctor_reports_queues_and_permissions() {
    let cluster = AmqpTestCluster::with("doctor", |config| config.log_bytes = 32 << 20).await;
    // Amazon MQ does not support streams, and only the broker log needs one. With the log disabled,
    // `dayfly doctor` must not check for stream support.
    let inspection =
        amqp::inspect(&AmqpConfig { log_bytes: 0, ..cluster.config.clone() }).await.expect("the inspection succeeds");
    assert!(!inspection.permissions.iter().any(|permission| permission.what.contains("stream")), "{inspection:?}");
    let inspection = amqp::inspect(&cluster.config).await.expect("the inspection succeeds");
    assert_eq!(inspection.product, "RabbitMQ");
    assert!(inspection.version.starts_with(|c: char| c.is_ascii_digit()), "{}", inspection.version);
    assert!(
        inspection.frame_max >= 4_096 && inspection.channel_max > 100 && inspection.heartbeat_s == 20,
        "{inspection:?}"
    );
    let without =
        amqp::inspect(&AmqpConfig { heartbeat_s: 0, ..cluster.config.clone() }).await.expect("the inspection succeeds");
    assert!(without.heartbeat_s > 0, "0 leaves the heartbeat to the broker, and does not turn it off");
    assert!(inspection.found.iter().all(|found| !found.exists), "{inspection:?}");
    assert!(inspection.permissions.iter().all(|permission| permission.refused.is_none()), "{inspection:?}");

    let mut a = cluster.attach("a").await;
    assert_eq!(a.publish(Route::Anyone, b"waits").await, Verdict::Confirmed);
    let inspection = amqp::inspect(&cluster.config).await.expect("the inspection succeeds");
    assert!(inspection.found.len() == 4 && inspection.found.iter().all(|found| found.exists), "{inspection:?}");
    assert_eq!(inspection.found[1].messages, Some(1));
    assert_eq!(inspection.found[2].consumers, Some(1));

    // For a user with read-only permissions, both the doctor and `attach` must report the missing
    // permission.
    rabbitmqctl(&["add_user", "reader", "s3cret"]).await;
    rabbitmqctl(&["set_permissions", "reader", "", "", ".*"]).await;
    let url = format!("amqp://reader:s3cret@127.0.0.1:{}/", port(&url()));
    let config = AmqpConfig { url, ..cluster.config.clone() };
    let inspection = amqp::inspect(&config).await.expect("the inspection succeeds");
    let declare = &inspection.permissions[0];
    assert!(declare.refused.as_ref().is_some_and(|reason| reason.contains("permissions")), "{inspection:?}");
    let limited = AmqpBroker::new(config).expect("the configuration is valid");
    let attachment = Attachment { name: "b".to_owned(), retention_ms: RETENTION_MS };
    let error = limited.attach(attachment).await.err().expect("the user lacks the permission");
    assert!(matches!(&error, BrokerError::Refused(reason) if reason.contains("permissions")), "{error}");
    rabbitmqctl(&["delete_user", "reader"]).await;
    cluster.purge(&["a"]).await;
}
