//! Tests connections that die without being closed, as happens while a process is frozen.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dayfly_engine::contract::{Config, Frame, Route, Verdict};
use dayfly_engine::{AmqpBroker, BrokerError, Limits, Replica, ReplicaOptions, Runtime, SystemWorld};
use dayfly_test_support::poll::eventually;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use crate::amqp::rig::{AmqpTestCluster, QUIET_PERIOD, TIMEOUT, one, url};
use crate::guest;
use crate::replica::increment;

/// When a message with this body passes through a connection, the proxy stops forwarding that
/// connection's data in the direction in which the message was travelling.
const STUCK: &[u8] = b"stuck on its way";

/// A TCP proxy between replicas and the broker. It can silence its connections, which stops all
/// forwarding without closing either socket.
struct BlackholeProxy {
    address: SocketAddr,
    silence: Arc<std::sync::Mutex<Arc<AtomicBool>>>,
}

impl BlackholeProxy {
    async fn start() -> Self {
        let url = url();
        let broker = url.trim_end_matches('/').rsplit_once('@').expect("it has a user").1.to_owned();
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let address = listener.local_addr().expect("the socket is bound");
        let silence = Arc::new(std::sync::Mutex::new(Arc::new(AtomicBool::new(false))));
        let current = Arc::clone(&silence);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let broker = TcpStream::connect(&broker).await.expect("the broker is there");
                let silenced = Arc::clone(&current.lock().expect("the lock is not poisoned"));
                let ((from_client, to_client), (from_broker, to_broker)) = (client.into_split(), broker.into_split());
                tokio::spawn(forward(from_client, to_broker, Arc::clone(&silenced)));
                tokio::spawn(forward(from_broker, to_client, silenced));
            }
        });
        Self { address, silence }
    }

    /// Silences all existing connections. Connections opened later work normally.
    fn silence(&self) {
        let mut current = self.silence.lock().expect("the lock is not poisoned");
        std::mem::replace(&mut *current, Arc::new(AtomicBool::new(false))).store(true, Ordering::SeqCst);
    }

    fn url(&self) -> String {
        format!("amqp://guest:guest@{}/", self.address)
    }
}

// These I/O helpers replace tokio's `AsyncReadExt` and `AsyncWriteExt`, because enabling another
// tokio feature would make cargo build wasmtime twice.

async fn read(from: &mut OwnedReadHalf, buffer: &mut [u8]) -> io::Result<usize> {
    loop {
        from.readable().await?;
        match from.try_read(buffer) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            outcome => return outcome,
        }
    }
}

async fn write_all(to: &mut OwnedWriteHalf, mut bytes: &[u8]) -> io::Result<()> {
    while !bytes.is_empty() {
        to.writable().await?;
        match to.try_write(bytes) {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
            Err(error) => return Err(error),
            Ok(length) => bytes = &bytes[length..],
        }
    }
    Ok(())
}

async fn forward(mut from: OwnedReadHalf, mut to: OwnedWriteHalf, silenced: Arc<AtomicBool>) {
    let mut buffer = vec![0; 64 << 10];
    while let Ok(length) = read(&mut from, &mut buffer).await {
        if silenced.load(Ordering::SeqCst) || buffer[..length].windows(STUCK.len()).any(|part| part == STUCK) {
            // Stop forwarding, but keep both sockets open.
            std::future::pending::<()>().await;
        }
        if length == 0 || write_all(&mut to, &buffer[..length]).await.is_err() {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn liveness_check_detects_dead_connection() {
    let proxy = BlackholeProxy::start().await;
    let direct = AmqpTestCluster::new("probe").await;
    let proxied = AmqpTestCluster::without_lock("unused", |config| {
        config.url = proxy.url();
        config.cluster = direct.config.cluster.clone();
    });
    let (mut a, mut b) = (direct.attach("a").await, proxied.attach("b").await);
    b.link.probe().await;
    assert_eq!(a.publish(one("b"), b"1").await, Verdict::Confirmed);
    assert_eq!(b.bodies(1).await, [b"1"]);

    proxy.silence();
    // Until a liveness check runs, the dead connection looks like an idle one.
    assert!(b.drain_deliveries().await.is_empty());
    b.link.probe().await;
    let error = b.broken().await;
    assert!(matches!(&error, BrokerError::Unreachable(reason) if reason.contains("2000 ms")), "{error}");
    // A second liveness check on the broken connection must not block.
    b.link.probe().await;
    assert_eq!(a.publish(one("b"), b"2").await, Verdict::Confirmed);

    // Reattach while the broker still counts the dead connection as a consumer. New messages arrive
    // at once, but message `2` is redelivered only after the broker drops the dead connection.
    let mut b = proxied.attach("b").await;
    assert_eq!(a.publish(one("b"), b"3").await, Verdict::Confirmed);
    assert!(b.bodies(1).await == [b"3"]);
    direct.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn missing_confirm_does_not_block_deliveries() {
    let proxy = BlackholeProxy::start().await;
    let direct = AmqpTestCluster::new("stuck").await;
    let proxied = AmqpTestCluster::without_lock("unused", |config| {
        config.url = proxy.url();
        config.cluster = direct.config.cluster.clone();
    });
    let (mut a, mut b) = (direct.attach("a").await, proxied.attach("b").await);
    b.link.publish(vec![Frame { id: 1, route: Route::Everyone, body: STUCK.to_vec(), ttl_ms: None }]);
    // Receive in a separate task, and wait for that task for less than its own timeout. The task
    // can then finish in time only if the arriving message wakes it, and not its timer.
    let received = tokio::spawn(async move { b.bodies(1).await });
    tokio::time::sleep(QUIET_PERIOD).await;
    assert_eq!(a.publish(one("b"), b"1").await, Verdict::Confirmed);
    let received = tokio::time::timeout(TIMEOUT / 3, received).await.expect("the link wakes it");
    assert_eq!(received.expect("it does not panic"), [b"1"]);
    direct.purge(&["a", "b"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn attach_replaces_dead_pooled_connection() {
    let proxy = BlackholeProxy::start().await;
    let cluster = AmqpTestCluster::with("stale", |config| config.url = proxy.url()).await;
    let a = cluster.attach("a").await;
    a.link.detach().await;
    proxy.silence();
    let mut a = cluster.attach("a").await;
    assert_eq!(a.publish(Route::Everyone, b"alive").await, Verdict::Confirmed);
    cluster.purge(&["a"]).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn heartbeat_timeout_triggers_redelivery() {
    let proxy = BlackholeProxy::start().await;
    let direct = AmqpTestCluster::new("heartbeat").await;
    let proxied = AmqpTestCluster::without_lock("unused", |config| {
        config.url = proxy.url();
        config.cluster = direct.config.cluster.clone();
        config.heartbeat_s = 1;
    });
    let (mut a, mut b) = (direct.attach("a").await, proxied.attach("b").await);
    proxy.silence();
    assert_eq!(a.publish(one("b"), b"held by the dead").await, Verdict::Confirmed);
    // Missed AMQP heartbeats reveal the dead connection without an explicit liveness check.
    let error = b.broken().await;
    assert!(matches!(error, BrokerError::Unreachable(_)), "{error}");
    tokio::time::sleep(Duration::from_secs(4)).await;
    let mut b = proxied.attach("b").await;
    assert_eq!(b.bodies(1).await, [b"held by the dead"]);
    direct.purge(&["a", "b"]).await;
}

/// Uses a single-threaded runtime, so that blocking the test also blocks the replica, as SIGSTOP
/// would.
#[tokio::test(flavor = "current_thread")]
#[ignore = "needs RabbitMQ: cargo xtask test"]
async fn connection_is_checked_after_process_pause() {
    const STOP: Duration = Duration::from_secs(5);
    let proxy = BlackholeProxy::start().await;
    let cluster = AmqpTestCluster::with("pause", |config| config.url = proxy.url()).await;
    let runtime = Runtime::new(&guest::replica_component(), Limits { instances: 1, ..Limits::default() });
    let broker = Arc::new(AmqpBroker::new(cluster.config.clone()).expect("the configuration is valid"));
    let options = ReplicaOptions::standing(Config { bootstrap_ms: 0, ..guest::config(&cluster.config.cluster, "a") });
    let a = Replica::start(&runtime.expect("it compiles"), broker, SystemWorld, options).await.expect("it starts");
    assert_eq!(increment(&a).await.status, 200);

    std::thread::sleep(STOP);
    assert_eq!(increment(&a).await.status, 200);
    assert_eq!((a.report().freeze_gaps, a.traffic().reconnections), (1, 0));

    proxy.silence();
    std::thread::sleep(STOP);
    // The missing confirms and heartbeats would be noticed only later, and for other reasons.
    let mut reports = a.watch();
    let reason = reports.wait_for(|it| it.unlinked.is_some()).await.expect("it runs").unlinked.clone();
    assert!(reason.as_ref().is_some_and(|reason| reason.contains("2000 ms")), "{reason:?}");
    eventually("it makes another link", async || a.traffic().reconnections == 1).await;
    assert_eq!(increment(&a).await.status, 200);
    a.kill();
    cluster.purge(&["a"]).await;
}
