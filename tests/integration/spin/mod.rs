//! Tests the packaged Spin application against a real RabbitMQ. Writes must survive while instances
//! start and stop, several at a time.

mod access;
mod damage;
mod durability;
mod housekeeping;
mod liveness;
mod load;
mod names;
mod sharing;

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::poll::await_that;
use dayfly_test_support::throttle::OutageProxy;
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory, broker_address};
use dayfly_tests::control::queues;
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use serde_json::{Value, json};

fn start(cluster: &str, state: &SpinStateDirectory, variables: &[(&str, &str)]) -> Result<SpinApplication> {
    SpinApplication::start(SpinRuntime::Emulator, cluster, state, variables)
}

/// Starts an application with extra emulator flags that control instance recycling.
fn start_with_flags(cluster: &str, state: &SpinStateDirectory, arguments: &[&str]) -> Result<SpinApplication> {
    SpinApplication::start_in_cluster(SpinRuntime::Emulator, cluster, state, &[], arguments)
}

/// Returns the Spin variables that route an application's broker connection through the proxy.
fn proxy_variables(proxy: &OutageProxy) -> Result<[(&'static str, String); 2]> {
    let url = broker_url()?;
    let broker = url.replace(&broker_address(&url)?, &proxy.address().to_string());
    ensure!(broker != url, "the test broker's URL does not contain its address: {url}");
    Ok([("broker", broker), ("broker_address", proxy.address().to_string())])
}

fn broker_proxy() -> Result<OutageProxy> {
    OutageProxy::to(broker_address(&broker_url()?)?.to_socket_addrs()?.next().context("an address")?)
}

fn replica(response: &TestResponse) -> Result<String> {
    Ok(response.header("dayfly-replica").context("the response has no dayfly-replica header")?.to_owned())
}

fn add(application: &SpinApplication, element: &str) -> Result<TestResponse> {
    application.post("/v1/data/orset/k", &json!({"add": [element]}))
}

/// Like [`add`], but returns the first response even if nothing was applied.
fn add_once(application: &SpinApplication, element: &str) -> Result<TestResponse> {
    application.post_once("/v1/data/orset/k", &json!({"add": [element]}))
}

/// Returns the names of the cluster's inbox queues.
fn inboxes(cluster: &str) -> Result<Vec<String>> {
    let prefix = format!("dayfly.{cluster}.node.");
    Ok(queues()?.into_iter().filter(|name| name.starts_with(&prefix)).collect())
}

/// Keeps the applications awake until they and `nodes` converge, and returns the state digest.
fn settle(applications: &[&SpinApplication], nodes: &[&NodeProcess]) -> Result<String> {
    let until = Instant::now() + TIMEOUT;
    loop {
        let lines: Vec<Value> = thread::scope(|scope| {
            let lingering: Vec<_> = applications.iter().map(|one| scope.spawn(|| one.linger(1))).collect();
            let last = |lines: Vec<Value>| lines.last().cloned().unwrap_or_default();
            let joined = lingering.into_iter().map(|one| one.join().expect("lingering does not panic").map(last));
            joined.collect::<Result<_>>()
        })?;
        let statuses: Vec<_> = nodes.iter().map(|node| node.status()).collect::<Result<_>>()?;
        let root = lines[0]["root"].as_str().unwrap_or_default();
        let agree = lines.iter().all(|line| line["complete"] == true && line["root"] == root)
            && statuses.iter().all(|status| status.is_done() && status.root == root);
        if agree {
            return Ok(root.to_owned());
        }
        ensure!(Instant::now() < until, "not settled: {lines:?} {statuses:?}");
    }
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn application_serves_long_polls_and_event_streams() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let state = SpinStateDirectory::new()?;
    let application = start(&cluster, &state, &[])?;
    let node = NodeProcess::start(&cluster, "writer", &[])?;
    let path = "/v1/data/gcounter/n";
    let increment = || node.client()?.send("POST", path, &[], br#"{"increment":1}"#);
    let header = |name: &str, value: &str| (name.to_owned(), value.as_bytes().to_vec());
    let (response, written) = thread::scope(|threads| {
        let writing = threads.spawn(|| {
            thread::sleep(Duration::from_secs(1));
            increment()
        });
        let headers = [header("prefer", "wait=20"), header("if-none-match", "\"absent\"")];
        let response = application.client().and_then(|mut client| client.send("GET", path, &headers, b""));
        (response, writing.join().expect("writing does not panic"))
    });
    ensure!(written?.status == 200);
    let response = response?;
    ensure!(response.value()? == json!(1), "{response:?}");

    let address = application.url().trim_start_matches("http://").trim_end_matches('/').to_owned();
    let mut stream = TcpStream::connect(&address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {address}\r\naccept: text/event-stream\r\n\r\n")?;
    let mut lines = BufReader::new(stream).lines();
    let mut await_line = |value: &str| lines.by_ref().find(|line| line.as_ref().is_ok_and(|line| line.contains(value)));
    ensure!(await_line("data: {\"key\":\"n\",\"type\":\"gcounter\",\"value\":1}").is_some());
    ensure!(increment()?.status == 200);
    ensure!(await_line("\"value\":2}").is_some());
    application.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn disallowed_origins_are_rejected() -> Result<()> {
    let state = SpinStateDirectory::new()?;
    let application = start(&fresh_cluster("spin"), &state, &[("allow_origin", "https://shop.example")])?;
    let send = |method: &str, headers: &[(&str, &str)]| {
        let headers: Vec<_> =
            headers.iter().map(|(name, value)| ((*name).to_owned(), value.as_bytes().to_vec())).collect();
        application.client()?.send(method, "/v1/data/gcounter/n", &headers, br#"{"increment":1}"#)
    };
    // A simple cross-origin request, which any web page can send without a preflight.
    let rejected = send("POST", &[("origin", "https://evil.example"), ("content-type", "text/plain")])?;
    ensure!(rejected.status == 403 && rejected.header("access-control-allow-origin").is_none(), "{rejected:?}");
    ensure!(String::from_utf8_lossy(&rejected.body).contains("allow_origin"), "{rejected:?}");
    for origin in ["http://localhost:5173", "https://shop.example"] {
        let preflight = send("OPTIONS", &[("origin", origin), ("access-control-request-method", "DELETE")])?;
        ensure!(
            preflight.status == 204 && preflight.header("access-control-allow-origin") == Some(origin),
            "{preflight:?}"
        );
        let response = send("POST", &[("origin", origin)])?;
        ensure!(
            response.status == 200 && response.header("access-control-allow-origin") == Some(origin),
            "{response:?}"
        );
    }
    ensure!(application.read("/v1/data/gcounter/n")?.value()? == json!(2));
    application.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn spin_and_native_replicas_form_one_cluster() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let first_node = NodeProcess::start(&cluster, "first", &[])?;
    first_node.await_ready()?;
    let states = [SpinStateDirectory::new()?, SpinStateDirectory::new()?];
    let applications: Vec<SpinApplication> =
        states.iter().map(|state| start(&cluster, state, &[("region", "eu")])).collect::<Result<_>>()?;
    let second_node = NodeProcess::start(&cluster, "second", &[])?;
    second_node.await_ready()?;
    let (both, nodes) = ([&applications[0], &applications[1]], [&first_node, &second_node]);
    settle(&both, &nodes)?;

    let json_header = [("content-type".to_owned(), b"application/json".to_vec())];
    for round in 0..10 {
        for (number, application) in applications.iter().enumerate() {
            add(application, &format!("spin-{number}-{round}"))?.value()?;
            application.post("/v1/data/gcounter/n", &json!({"increment": 1}))?.value()?;
        }
        for node in nodes {
            let body = json!({"add": [format!("{}-{round}", node.name())]}).to_string();
            node.client()?.send("POST", "/v1/data/orset/k", &json_header, body.as_bytes())?.value()?;
        }
    }
    settle(&both, &nodes)?;
    let responses = |path: &str| -> Result<Vec<TestResponse>> {
        let of_spin = applications.iter().map(|application| application.read(path));
        of_spin.chain(nodes.iter().map(|node| node.client()?.get(path))).collect()
    };
    for response in responses("/v1/data/orset/k")? {
        ensure!(response.value()?.as_array().context("a set")?.len() == 40, "{response:?}");
    }
    for response in responses("/v1/data/gcounter/n")? {
        ensure!(response.value()? == json!(20), "{response:?}");
    }
    let statuses: Vec<Value> = responses("/v1/status")?.iter().map(TestResponse::json).collect::<Result<_>>()?;
    let hashes: BTreeSet<&str> = statuses.iter().filter_map(|status| status["component"].as_str()).collect();
    ensure!(hashes.len() == 1 && hashes.iter().all(|hash| hash.len() == 64), "{hashes:?}");
    let hosts: Vec<&str> = statuses.iter().filter_map(|status| status["host"].as_str()).collect();
    ensure!(hosts == ["spin", "spin", "native", "native"], "{hosts:?}");
    ensure!(statuses[0]["region"] == "eu", "{}", statuses[0]);
    applications.into_iter().try_for_each(SpinApplication::kill)?;
    [first_node, second_node].into_iter().try_for_each(NodeProcess::leave)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn writes_survive_eviction_and_platform_restart() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let state = SpinStateDirectory::new()?;
    let application = start(&cluster, &state, &[])?;
    for number in 0..30 {
        add(&application, &format!("a{number}"))?.value()?;
        application.post("/v1/data/pncounter/n", &json!({"increment": 2}))?.value()?;
    }
    application.post("/v1/data/orset/k", &json!({"remove": ["a0"]}))?.value()?;
    let before = replica(&application.get("/v1/status")?)?;

    application.evict()?;
    let read = application.read("/v1/data/orset/k")?;
    ensure!(replica(&read)? != before, "the instance was not dropped");
    ensure!(read.value()?.as_array().context("a set")?.len() == 29, "{read:?}");
    ensure!(application.read("/v1/data/pncounter/n")?.value()? == json!(60));

    application.post("/v1/data/pncounter/n", &json!({"decrement": 1}))?.value()?;
    application.post("/v1/data/orset/k", &json!({"remove": ["a1"]}))?.value()?;
    // After this kill no replica is alive, and nothing more can be saved.
    application.kill()?;
    let application = start(&cluster, &state, &[])?;
    let read = application.read("/v1/data/orset/k")?;
    ensure!(read.value()?.as_array().context("a set")?.len() == 28, "{read:?}");
    ensure!(application.read("/v1/data/pncounter/n")?.value()? == json!(59));

    // A second application has a separate key-value store, so it can only get the data from a peer.
    let other_state = SpinStateDirectory::new()?;
    let other = start(&cluster, &other_state, &[])?;
    settle(&[&application, &other], &[])?;
    ensure!(other.read("/v1/data/pncounter/n")?.value()? == json!(59));
    other.kill()?;
    application.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn concurrent_writes_across_instances_are_not_lost() -> Result<()> {
    const CLIENTS: usize = 32;
    const REQUESTS: usize = 20;
    let cluster = fresh_cluster("spin");
    let state = SpinStateDirectory::new()?;
    // Use low per-instance limits, so that instances are recycled during the test.
    let application = start_with_flags(&cluster, &state, &["--max-concurrent", "4", "--max-requests", "50"])?;
    let replicas: BTreeSet<String> = thread::scope(|scope| -> Result<_> {
        let increment = || -> Result<Vec<String>> {
            let responses = (0..REQUESTS).map(|_| {
                let response = application.post("/v1/data/gcounter/n", &json!({"increment": 1}))?;
                // On a busy machine, the broker's confirm can time out. The write is stored by
                // then, so it must count too.
                if response.status == 503 && response.code()? == "unconfirmed" {
                    return Ok(None);
                }
                response.value()?;
                replica(&response).map(Some)
            });
            responses.filter_map(Result::transpose).collect()
        };
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(increment)).collect();
        let responders: Vec<Vec<String>> =
            clients.into_iter().map(|client| client.join().expect("no client panics")).collect::<Result<_>>()?;
        let confirmed: usize = responders.iter().map(Vec::len).sum();
        ensure!(confirmed >= CLIENTS * (REQUESTS - 2), "only {confirmed} writes were confirmed");
        Ok(responders.into_iter().flatten().collect())
    })?;
    ensure!(replicas.len() >= 2, "one replica handled all requests: {replicas:?}");
    let all = json!(CLIENTS * REQUESTS);
    await_that("the live replicas agree on the sum", || Ok(application.read("/v1/data/gcounter/n")?.value()? == all))?;
    application.evict()?;
    let sum = application.read("/v1/data/gcounter/n")?.value()?;
    ensure!(sum == all, "{sum} is stored in place of {all}");
    application.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn linger_request_keeps_an_instance_alive() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let state = SpinStateDirectory::new()?;
    let application = start(&cluster, &state, &[])?;
    let lines = application.linger(5)?;
    let replicas: BTreeSet<&str> = lines.iter().filter_map(|line| line["replica"].as_str()).collect();
    ensure!(replicas.len() == 1 && lines.len() >= 4, "{lines:?}");
    let last = lines.last().context("a line")?;
    ensure!(last["complete"] == true && last["connected"] == true && last["root"].is_string(), "{last}");
    // The long-running `/v1/linger` request must have kept one instance alive for five times the
    // idle timeout, so no second instance started.
    ensure!(application.stats()?["started"] == 1, "{}", application.stats()?);
    let response = application.get("/v1/status")?;
    ensure!(replicas.contains(replica(&response)?.as_str()), "expected a response from {replicas:?}: {response:?}");

    await_that("the instance is dropped", || Ok(application.stats()?["instances"] == 0))?;
    let response = application.get("/v1/status")?;
    ensure!(!replicas.contains(replica(&response)?.as_str()), "it was not dropped: {response:?}");
    for (path, status) in [("/v1/linger", 400), ("/v1/linger?seconds=0", 400), ("/v1/linger?seconds=x", 400)] {
        ensure!(application.get(path)?.status == status, "{path}");
    }
    let lines = String::from_utf8(application.post("/v1/wake", &json!({"seconds": 1}))?.body)?;
    ensure!(lines.matches("awake_until").count() >= 2, "{lines}");
    ensure!(application.post("/v1/linger?seconds=1", &json!({}))?.status == 405);
    application.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn broker_outage_affects_writes_by_confirm_mode() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let proxy = broker_proxy()?;
    let broker_variables = proxy_variables(&proxy)?;
    let mut variables: Vec<(&str, &str)> = broker_variables.iter().map(|(name, value)| (*name, &**value)).collect();
    variables.push(("cluster", cluster.as_str()));
    let node = NodeProcess::start(&cluster, "node", &[])?;
    node.await_ready()?;
    let states = [SpinStateDirectory::new()?, SpinStateDirectory::new()?];
    let with_confirm = |state: &SpinStateDirectory, confirm| {
        SpinApplication::start_with(
            SpinRuntime::Emulator,
            state,
            &[&variables[..], &[("confirm", confirm)]].concat(),
            &[],
        )
    };
    let (by_both, by_store) = (with_confirm(&states[0], "stored")?, with_confirm(&states[1], "store")?);
    add(&by_both, "before")?.value()?;
    settle(&[&by_both, &by_store], &[&node])?;

    proxy.cut();
    for application in [&by_both, &by_store] {
        ensure!(application.read("/v1/data/orset/k")?.value()? == json!(["before"]));
    }
    add(&by_store, "stored")?.value()?;
    let response = add(&by_both, "unconfirmed")?;
    ensure!(response.status == 503 && response.code()? == "unconfirmed", "{response:?}");
    replica(&response)?;
    ensure!(by_both.get("/healthz")?.status == 200, "a broker outage must not restart the application");
    // A write that the broker did not confirm is still applied and saved to the key-value store, so
    // it survives the eviction of all instances.
    for application in [&by_both, &by_store] {
        application.evict()?;
    }
    ensure!(by_both.get("/v1/data/orset/k")?.value()? == json!(["before", "unconfirmed"]));
    ensure!(by_store.get("/v1/data/orset/k")?.value()? == json!(["before", "stored"]));

    proxy.restore();
    settle(&[&by_both, &by_store], &[&node])?;
    let everything = json!(["before", "stored", "unconfirmed"]);
    ensure!(node.client()?.get("/v1/data/orset/k")?.value()? == everything);
    // A read may reach a new instance, which has not caught up yet.
    for application in [&by_both, &by_store] {
        await_that("Spin has all writes", || Ok(application.read("/v1/data/orset/k")?.value()? == everything))?;
    }
    add(&by_both, "after")?.value()?;
    by_both.kill()?;
    by_store.kill()?;
    node.leave()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn write_stored_in_outage_is_published_by_another_instance() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let proxy = broker_proxy()?;
    let broker_variables = proxy_variables(&proxy)?;
    let mut variables: Vec<(&str, &str)> = broker_variables.iter().map(|(name, value)| (*name, &**value)).collect();
    variables.extend([("cluster", cluster.as_str()), ("confirm", "store")]);
    let node = NodeProcess::start(&cluster, "node", &[])?;
    node.await_ready()?;
    let state = SpinStateDirectory::new()?;
    let on_the_store = || SpinApplication::start_with(SpinRuntime::Emulator, &state, &variables, &[]);
    let (survivor, writer) = (on_the_store()?, on_the_store()?);
    survivor.begin_linger(120)?;
    // An instance with an empty store would reject the write.
    survivor.client()?.send("POST", "/v1/data/gset/earlier", &[], br#"{"add":[1]}"#)?.value()?;
    settle(&[&survivor], &[&node])?;

    proxy.cut();
    add(&writer, "stored")?.value()?;
    writer.kill()?;
    proxy.restore();

    await_that("the node has the write", || Ok(node.client()?.get("/v1/data/orset/k")?.status == 200))?;
    survivor.kill()?;
    node.leave()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn invalid_setting_error_names_the_variable() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let (url, address) = (broker_url()?, broker_address(&broker_url()?)?);
    let tls = url.replace("amqp://", "amqps://");
    let (scheme, host) = (url.split("//").next().context("a scheme")?, address.as_str());
    let (wrong_password, wrong_vhost) =
        (format!("{scheme}//guest:wrong@{host}/"), format!("{scheme}//guest:guest@{host}/no-such"));
    let cases = [
        (vec![("broker", "")], vec!["broker is missing"]),
        (vec![("broker", tls.as_str()), ("broker_ca", "none")], vec!["broker_ca", "PEM"]),
        (vec![("token_keys", "a:hs256:short")], vec!["token-keys", "32 bytes"]),
        (vec![("broker", "rabbit")], vec!["broker must be amqp://"]),
        (vec![("broker", wrong_password.as_str())], vec!["broker", "password"]),
        (vec![("broker", wrong_vhost.as_str())], vec!["broker", "vhost"]),
        (vec![("broker_address", "127.0.0.1:1")], vec!["broker_address", "allowed_outbound_hosts"]),
        (vec![("dns_address", "dns.test:53")], vec!["dns_address", "IP:PORT"]),
        (vec![("confirm", "never")], vec!["confirm", "broker, local, stored, store"]),
        (vec![("frame_kib", "3")], vec!["frame_kib", "from 4 to 1024"]),
        (vec![("broker_log_mib", "many")], vec!["broker_log_mib", "a number"]),
    ];
    for (wrong, parts) in cases {
        let state = SpinStateDirectory::new()?;
        let defaults = [("broker", url.as_str()), ("broker_address", address.as_str()), ("cluster", cluster.as_str())];
        let mut variables = defaults.to_vec();
        variables.retain(|(name, _)| wrong.iter().all(|(other, _)| other != name));
        let application =
            SpinApplication::start_with(SpinRuntime::Emulator, &state, &[&variables[..], &wrong].concat(), &[])?;
        let response = application.get("/v1/status")?;
        let error = String::from_utf8_lossy(&response.body).into_owned();
        ensure!(response.status == 503 && response.code()? == "no_replica", "{wrong:?}: {} {error}", response.status);
        ensure!(
            parts.iter().all(|part| error.contains(part)),
            "the error for {wrong:?} lacks one of {parts:?}: {error}"
        );
        ensure!(!error.contains(":guest@") && !error.contains(":wrong@"), "the error leaks a password: {error}");
        application.kill()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn log_enabled_later_receives_the_stored_state() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let state = SpinStateDirectory::new()?;
    let application = start(&cluster, &state, &[("broker_log", "false")])?;
    add(&application, "x")?.value()?;
    application.kill()?;
    let application = start(&cluster, &state, &[("broker_log_mib", "16")])?;
    application.begin_linger(60)?;
    await_that("the log has a snapshot", || application.status().map(|it| it.log.written > 0 && !it.log.checking))?;
    application.kill()?;
    let node = NodeProcess::start(&cluster, "late", &["--broker-log-mib", "16", "--store-mib", "2"])?;
    node.await_ready()?;
    ensure!(node.client()?.get("/v1/data/orset/k")?.value()? == json!(["x"]));
    node.leave()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn no_inbox_of_an_instance_outlives_it_for_long() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let states = [SpinStateDirectory::new()?, SpinStateDirectory::new()?];
    // An idle instance shuts down gracefully, whether or not the platform drops background work.
    for (state, arguments) in states.iter().zip([&[][..], &["--drop-background-work"]]) {
        let application = start_with_flags(&cluster, state, arguments)?;
        add(&application, "x")?.value()?;
        // Accept any number of inboxes, since a busy machine may start a second instance.
        await_that("there is an inbox", || {
            // Listing queues is slow, so keep the instance from becoming idle meanwhile.
            application.begin_linger(15)?;
            Ok(!inboxes(&cluster)?.is_empty())
        })?;
        await_that("the inbox of an idle instance is gone", || Ok(inboxes(&cluster)?.is_empty()))?;
        application.kill()?;
    }
    // The broker deletes the inbox of an instance that is dropped without notice.
    let state = SpinStateDirectory::new()?;
    let application = start(&cluster, &state, &[])?;
    add(&application, "y")?.value()?;
    application.evict()?;
    add(&application, "z")?.value()?;
    application.kill()?;
    await_that("the inboxes of killed instances are gone", || Ok(inboxes(&cluster)?.is_empty()))
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn manifest_uses_its_variables_and_current_component() -> Result<()> {
    check_package("dayfly-spin")
}

#[test]
#[ignore = "needs the package for Spin 4.0: cargo xtask test --all"]
fn manifest_for_spin_4_0_uses_its_variables_and_current_component() -> Result<()> {
    check_package("dayfly-spin-4.0")
}

fn check_package(name: &str) -> Result<()> {
    let newest = env::var("DAYFLY_SPIN_PACKAGE").context("run the tests by `cargo xtask test --ci`")?;
    let directory = Path::new(&newest).with_file_name(name);
    let manifest: toml::Table = fs::read_to_string(directory.join("spin.toml"))?.parse()?;
    let component = &manifest["component"]["dayfly"];
    let passed_on = component["variables"].as_table().context("variables of the component")?;
    let declared = manifest["variables"].as_table().context("variables")?;
    let allowed = component["allowed_outbound_hosts"].as_array().context("allowed hosts")?;
    for (name, variable) in declared {
        let required = variable.get("required").is_some_and(|required| required.as_bool() == Some(true));
        ensure!(required != variable.get("default").is_some_and(toml::Value::is_str), "{name}: {variable}");
        ensure!(variable["description"].as_str().is_some_and(|text| text.len() > 5), "{name}: {variable}");
        let template = format!("{{{{ {name} }}}}");
        let is_used = passed_on.get(name).is_some_and(|value| value.as_str() == Some(&*template))
            || allowed.iter().any(|host| host.as_str().is_some_and(|host| host.contains(&template)));
        ensure!(is_used, "nothing uses {name}");
    }
    ensure!(declared["broker"]["secret"].as_bool() == Some(true), "the broker's URL holds a password");
    ensure!(passed_on.keys().all(|name| name == "component_hash" || declared.contains_key(name)), "{passed_on:?}");
    let replica = component["dependencies"]["dayfly:replica@0.1.0"]["path"].as_str().context("a file")?;
    let own = dayfly_embed::COMPONENT;
    ensure!(fs::read(directory.join(replica))? == own, "{replica} differs from the embedded component");

    let kubernetes = fs::read_to_string(directory.join("spinapp.yaml"))?;
    let variables = kubernetes.split("\n  variables:\n").nth(1).context("variables of the SpinApp")?;
    let names =
        variables.lines().take_while(|line| line.starts_with("    ")).filter_map(|line| line.split_once("- name: "));
    let names: Vec<&str> = names.map(|(_, name)| name).collect();
    ensure!(names.contains(&"broker") && names.iter().all(|name| declared.contains_key(*name)), "{names:?}");
    ensure!(kubernetes.matches("path: /healthz").count() == 2, "both probes must run the application");
    Ok(())
}
