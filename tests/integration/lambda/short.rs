//! Tests short invocations of the layer and the npm package, with real handlers and freezes.

use std::net::ToSocketAddrs;

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestRequest;
use dayfly_engine::{AmqpConfig, amqp};
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::await_that;
use dayfly_test_support::throttle::OutageProxy;
use dayfly_tests::counter::CounterFunction::{self, Layer, Npm, NpmUnwrapped};
use dayfly_tests::counter::PATH;
use dayfly_tests::function::{SimulatedFunction, tokio};
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use serde_json::{Value, json};

/// A `dayfly node`, and a function that reaches the broker through a proxy. The counter is 1.
struct ShortCluster {
    name: String,
    node: NodeProcess,
    function: SimulatedFunction,
    proxy: OutageProxy,
}

impl ShortCluster {
    fn start(kind: CounterFunction, bound_ms: &str) -> Result<Self> {
        let (name, broker) = (fresh_cluster("short"), broker_url()?);
        let address = broker.rsplit('@').next().and_then(|rest| rest.split('/').next()).context("no host")?;
        let proxy = OutageProxy::to(address.to_socket_addrs()?.next().context("no address")?)?;
        let proxied = broker.replace(address, &proxy.address().to_string());
        let node = NodeProcess::start(&name, "node", &[])?;
        node.await_ready()?;
        let variables = [("DAYFLY_BROKER", &*proxied), ("DAYFLY_MAX_STALENESS_MS", bound_ms)];
        let function = SimulatedFunction::start_code(&kind.code()?, &name, &variables)?;
        let cluster = Self { name, node, function, proxy };
        cluster.increment(1)?;
        assert_eq!(call(&cluster.function, json!({"op": "until", "goal": 1}))?, json!({"value": 1}), "{kind:?}");
        Ok(cluster)
    }

    /// Increments the counter at the node, with one message each time.
    fn increment(&self, times: u64) -> Result<()> {
        let mut client = self.node.client()?;
        (0..times).try_for_each(|_| client.send("POST", PATH, &[], br#"{"increment":1}"#)?.value().map(drop))
    }

    fn run(&self, op: &str) -> Result<Value> {
        call(&self.function, json!({"op": op}))
    }
}

/// Invokes the function, and waits until it is frozen.
fn call(function: &SimulatedFunction, event: Value) -> Result<Value> {
    let response = function.invoke(event)?.response()?;
    function.await_frozen()?;
    Ok(response)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn reads_include_the_writes_made_during_a_freeze() -> Result<()> {
    for kind in [Layer, Npm, NpmUnwrapped] {
        let cluster = ShortCluster::start(kind, "")?;
        let mut count = 1;
        for writes in [1, 1, 600, 1] {
            cluster.increment(writes)?;
            assert_eq!(cluster.run("read")?, json!({"value": count + writes}), "{kind:?}");
            count += writes + 1;
            assert_eq!(cluster.run("write")?, json!({"value": count}), "{kind:?}");
        }
        // The connection dies during a freeze.
        cluster.proxy.cut();
        cluster.proxy.restore();
        cluster.increment(1)?;
        assert_eq!(cluster.run("read")?, json!({"value": count + 1}), "{kind:?}");
        cluster.proxy.cut();
        assert_eq!(cluster.run("read")?, json!({"value": count + 1}), "{kind:?} without a broker");
        cluster.proxy.restore();
        assert_eq!(cluster.run("write")?, json!({"value": count + 2}), "{kind:?}");
        await_that("the node has every write", || Ok(cluster.node.client()?.get(PATH)?.value()? == count + 2))?;
        cluster.node.leave()?;
        let config = AmqpConfig::new(&broker_url()?, &cluster.name);
        await_that("the frozen function consumes no shared queue", || {
            let queues = tokio().block_on(amqp::inspect(&config))?.found;
            Ok(queues.iter().filter_map(|queue| queue.consumers).max() == Some(0))
        })?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn reads_within_the_bound_leave_the_inbox_alone() -> Result<()> {
    for kind in [Layer, Npm] {
        let cluster = ShortCluster::start(kind, "600000")?;
        assert_eq!(cluster.run("write")?, json!({"value": 2}), "{kind:?}");
        cluster.increment(1)?;
        assert_eq!(cluster.run("read")?, json!({"value": 2}), "{kind:?}");
        assert_eq!(call(&cluster.function, json!({"op": "until", "goal": 3}))?, json!({"value": 3}), "{kind:?}");
        cluster.proxy.cut();
        assert_eq!(cluster.run("read")?, json!({"value": 3}), "{kind:?}");
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn read_fails_rather_than_exceed_the_bound() -> Result<()> {
    for kind in [Layer, Npm] {
        let cluster = ShortCluster::start(kind, "0")?;
        cluster.proxy.cut();
        cluster.increment(1)?;
        // On a busy machine, the client may time out before it gets the rejection.
        await_that("the error names the bound", || {
            let response = call(&cluster.function, json!({"op": "read", "timeout_ms": 800}))?;
            Ok(response["error"].as_str().with_context(|| format!("{kind:?}: {response}"))?.contains("max-staleness"))
        })?;
        cluster.proxy.restore();
        assert_eq!(cluster.run("read")?, json!({"value": 2}), "{kind:?}");
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn broker_log_outlives_every_environment() -> Result<()> {
    let cluster = fresh_cluster("short");
    let variables = [("DAYFLY_FILL_MS", "30000")];
    for (kind, count) in [Layer, Npm, Layer].into_iter().zip(1..) {
        let function = SimulatedFunction::start_code(&kind.code()?, &cluster, &variables)?;
        assert_eq!(call(&function, json!({"op": "write"}))?, json!({"value": count}), "{kind:?}");
        function.kill()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn functions_that_take_turns_write_a_snapshot_in_slices() -> Result<()> {
    const KEYS: u64 = 30;
    let cluster = fresh_cluster("short");
    let functions = [SimulatedFunction::start(&cluster, &[])?, SimulatedFunction::start(&cluster, &[])?];
    let path = |write: u64| format!("/v1/data/lwwregister/{}", write % KEYS);
    let value = |write: u64| json!([write, "x".repeat(50_000)]);
    let mut writes = 0;
    // The first snapshots are due while the state is small.
    let mut earlier_snapshot = None;
    loop {
        let function = &functions[writes as usize % 2];
        function.post(&path(writes), &json!({"set": value(writes)}))?.value()?;
        let log = function.get("/v1/status")?.json()?["log"].take();
        function.await_frozen()?;
        writes += 1;
        if writes >= KEYS && *earlier_snapshot.get_or_insert_with(|| log["snapshot"].clone()) != log["snapshot"] {
            break;
        }
        ensure!(writes < 40 * KEYS, "no snapshot was finished: {log}");
    }
    functions.into_iter().try_for_each(SimulatedFunction::kill)?;
    let later = SimulatedFunction::start(&cluster, &[])?;
    for write in writes - KEYS..writes {
        assert_eq!(later.get(&path(write))?.value()?, value(write));
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn trigger_fires_in_the_invocation_that_reaches_its_threshold() -> Result<()> {
    let variables = [("DAYFLY_LINGER", "confirmed"), ("DAYFLY_MAX_STALENESS_MS", "600000")];
    let function = SimulatedFunction::start(&fresh_cluster("short"), &variables)?;
    let body = json!({
        "when": {"type": "gcounter", "key": "n", "until": 1},
        "write": [{"type": "gcounter", "key": "fired", "increment": 1}],
    })
    .to_string()
    .into_bytes();
    let request = TestRequest { method: "PUT".into(), path: "/v1/triggers/t".into(), body, ..Default::default() };
    let defined = function.request(&request)?;
    ensure!(defined.status < 300, "{}", defined.json()?);
    function.post(PATH, &json!({"increment": 1}))?.value()?;
    // This read does not wake the replica, so it gives the trigger no time.
    assert_eq!(function.get("/v1/data/gcounter/fired")?.value()?, 1);
    Ok(())
}

/// Checks that one invocation sends a node the write that the function made before it started.
fn check_later_node(function: &SimulatedFunction, cluster: &str, invoke: impl Fn() -> Result<()>) -> Result<()> {
    function.await_frozen()?;
    let node = NodeProcess::start(cluster, "node", &[])?;
    node.await_ready()?;
    invoke()?;
    function.await_frozen()?;
    await_that("the node has the write", || Ok(node.client()?.get(PATH)?.json()?["value"] == 1))?;
    node.leave()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn next_invocation_sends_a_later_node_the_only_copy() -> Result<()> {
    for kind in [Layer, Npm, NpmUnwrapped] {
        let cluster = fresh_cluster("short");
        let function = SimulatedFunction::start_code(&kind.code()?, &cluster, &[])?;
        call(&function, json!({"op": "write"}))?;
        let read = || call(&function, json!({"op": "read"})).map(drop);
        check_later_node(&function, &cluster, read).with_context(|| format!("{kind:?}"))?;
    }
    for linger in ["quiet", "confirmed", "0"] {
        let cluster = fresh_cluster("short");
        let function = SimulatedFunction::start(&cluster, &[("DAYFLY_LINGER", linger)])?;
        function.post(PATH, &json!({"increment": 1}))?.value()?;
        check_later_node(&function, &cluster, || function.get(PATH).map(drop)).context(linger)?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn cold_start_sends_a_node_what_only_the_directory_has() -> Result<()> {
    let (cluster, data) = (fresh_cluster("short"), ScratchPath::new("short"));
    let variables = [("DAYFLY_DATA", data.to_str().context("a path")?), ("DAYFLY_FILL_MS", "30000")];
    let first = SimulatedFunction::start_code(&Npm.code()?, &cluster, &variables)?;
    call(&first, json!({"op": "write"}))?;
    first.kill()?;
    let node = NodeProcess::start(&cluster, "node", &[])?;
    node.await_ready()?;
    let second = SimulatedFunction::start_code(&Npm.code()?, &cluster, &variables)?;
    assert_eq!(call(&second, json!({"op": "read"}))?, json!({"value": 1}));
    await_that("the node has the write", || Ok(node.client()?.get(PATH)?.json()?["value"] == 1))?;
    node.leave()
}
