//! Tests the packaged Spin application against a real RabbitMQ. Writes must survive while instances
//! start and stop, several at a time.

mod durability;

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::Answer;
use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::poll::await_that;
use dayfly_test_support::throttle::Line;
use dayfly_tests::application::{Application, Platform, StateFolder, broker_address};
use dayfly_tests::control::queues;
use dayfly_tests::node::{Node, broker_url, fresh_cluster};
use serde_json::{Value, json};

fn start(cluster: &str, state: &StateFolder, variables: &[(&str, &str)]) -> Result<Application> {
    Application::start(Platform::Ours, cluster, state, variables)
}

/// Starts an application with extra emulator flags that control instance recycling.
fn start_kept(cluster: &str, state: &StateFolder, arguments: &[&str]) -> Result<Application> {
    Application::start_in_cluster(Platform::Ours, cluster, state, &[], arguments)
}

/// Returns the Spin variables that route an application's broker connection through the proxy.
fn by_line(line: &Line) -> Result<[(&'static str, String); 2]> {
    let url = broker_url()?;
    let broker = url.replace(&broker_address(&url)?, &line.address().to_string());
    ensure!(broker != url, "the test broker's URL does not contain its address: {url}");
    Ok([("broker", broker), ("broker_address", line.address().to_string())])
}

fn line_to_broker() -> Result<Line> {
    Line::to(broker_address(&broker_url()?)?.to_socket_addrs()?.next().context("an address")?)
}

fn replica(answer: &Answer) -> Result<String> {
    Ok(answer.header("dayfly-replica").context("the response has no dayfly-replica header")?.to_owned())
}

fn add(application: &Application, element: &str) -> Result<Answer> {
    application.post("/v1/data/orset/k", &json!({"add": [element]}))
}

/// Returns the names of the cluster's inbox queues.
fn inboxes(cluster: &str) -> Result<Vec<String>> {
    let prefix = format!("dayfly.{cluster}.node.");
    Ok(queues()?.into_iter().filter(|name| name.starts_with(&prefix)).collect())
}

/// Keeps the applications awake until they and `nodes` converge, and returns the state digest.
fn settle(applications: &[&Application], nodes: &[&Node]) -> Result<String> {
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
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn an_application_tells_changes_as_they_come() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let state = StateFolder::new()?;
    let application = start(&cluster, &state, &[])?;
    let node = Node::start(&cluster, "writer", &[])?;
    let path = "/v1/data/gcounter/n";
    let increment = || node.client()?.send("POST", path, &[], br#"{"increment":1}"#);
    let header = |name: &str, value: &str| (name.to_owned(), value.as_bytes().to_vec());
    let (answer, written) = thread::scope(|threads| {
        let writing = threads.spawn(|| {
            thread::sleep(Duration::from_secs(1));
            increment()
        });
        let headers = [header("prefer", "wait=20"), header("if-none-match", "\"absent\"")];
        let answer = application.client().and_then(|mut client| client.send("GET", path, &headers, b""));
        (answer, writing.join().expect("writing does not panic"))
    });
    ensure!(written?.status == 200);
    let answer = answer?;
    ensure!(answer.value()? == json!(1), "{answer:?}");

    let address = application.url().trim_start_matches("http://").trim_end_matches('/').to_owned();
    let mut stream = TcpStream::connect(&address)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    write!(stream, "GET {path} HTTP/1.1\r\nhost: {address}\r\naccept: text/event-stream\r\n\r\n")?;
    let mut lines = BufReader::new(stream).lines();
    let mut told = |value: &str| lines.by_ref().find(|line| line.as_ref().is_ok_and(|line| line.contains(value)));
    ensure!(told("data: {\"key\":\"n\",\"type\":\"gcounter\",\"value\":1}").is_some());
    ensure!(increment()?.status == 200);
    ensure!(told("\"value\":2}").is_some());
    application.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn pages_on_the_web_are_kept_out_of_an_application_on_this_machine() -> Result<()> {
    let state = StateFolder::new()?;
    let application = start(&fresh_cluster("spin"), &state, &[("allow_origin", "https://shop.example")])?;
    let ask = |method: &str, headers: &[(&str, &str)]| {
        let headers: Vec<_> =
            headers.iter().map(|(name, value)| ((*name).to_owned(), value.as_bytes().to_vec())).collect();
        application.client()?.send(method, "/v1/data/gcounter/n", &headers, br#"{"increment":1}"#)
    };
    // A simple cross-origin request, which any web page can send without a preflight.
    let refused = ask("POST", &[("origin", "https://evil.example"), ("content-type", "text/plain")])?;
    ensure!(refused.status == 403 && refused.header("access-control-allow-origin").is_none(), "{refused:?}");
    ensure!(String::from_utf8_lossy(&refused.body).contains("allow_origin"), "{refused:?}");
    for origin in ["http://localhost:5173", "https://shop.example"] {
        let may = ask("OPTIONS", &[("origin", origin), ("access-control-request-method", "DELETE")])?;
        ensure!(may.status == 204 && may.header("access-control-allow-origin") == Some(origin), "{may:?}");
        let answer = ask("POST", &[("origin", origin)])?;
        ensure!(answer.status == 200 && answer.header("access-control-allow-origin") == Some(origin), "{answer:?}");
    }
    ensure!(application.get("/v1/data/gcounter/n")?.value()? == json!(2));
    application.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn applications_and_native_replicas_of_one_broker_are_one_cluster_of_the_same_component() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let first_node = Node::start(&cluster, "first", &[])?;
    first_node.await_ready()?;
    let states = [StateFolder::new()?, StateFolder::new()?];
    let applications: Vec<Application> =
        states.iter().map(|state| start(&cluster, state, &[("region", "eu")])).collect::<Result<_>>()?;
    let second_node = Node::start(&cluster, "second", &[])?;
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
    let answers = |path: &str| -> Result<Vec<Answer>> {
        let of_spin = applications.iter().map(|application| application.get(path));
        of_spin.chain(nodes.iter().map(|node| node.client()?.get(path))).collect()
    };
    for answer in answers("/v1/data/orset/k")? {
        ensure!(answer.value()?.as_array().context("a set")?.len() == 40, "{answer:?}");
    }
    for answer in answers("/v1/data/gcounter/n")? {
        ensure!(answer.value()? == json!(20), "{answer:?}");
    }
    let statuses: Vec<Value> = answers("/v1/status")?.iter().map(Answer::json).collect::<Result<_>>()?;
    let hashes: BTreeSet<&str> = statuses.iter().filter_map(|status| status["component"].as_str()).collect();
    ensure!(hashes.len() == 1 && hashes.iter().all(|hash| hash.len() == 64), "{hashes:?}");
    let hosts: Vec<&str> = statuses.iter().filter_map(|status| status["host"].as_str()).collect();
    ensure!(hosts == ["spin", "spin", "native", "native"], "{hosts:?}");
    ensure!(statuses[0]["region"] == "eu", "{}", statuses[0]);
    applications.into_iter().try_for_each(Application::kill)?;
    [first_node, second_node].into_iter().try_for_each(Node::leave)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn what_was_written_survives_all_instances_and_the_platform() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let state = StateFolder::new()?;
    let application = start(&cluster, &state, &[])?;
    for number in 0..30 {
        add(&application, &format!("a{number}"))?.value()?;
        application.post("/v1/data/pncounter/n", &json!({"increment": 2}))?.value()?;
    }
    application.post("/v1/data/orset/k", &json!({"remove": ["a0"]}))?.value()?;
    let before = replica(&application.get("/v1/status")?)?;

    application.evict()?;
    let read = application.get("/v1/data/orset/k")?;
    ensure!(replica(&read)? != before, "the instance was not dropped");
    ensure!(read.value()?.as_array().context("a set")?.len() == 29, "{read:?}");
    ensure!(application.get("/v1/data/pncounter/n")?.value()? == json!(60));

    application.post("/v1/data/pncounter/n", &json!({"decrement": 1}))?.value()?;
    application.post("/v1/data/orset/k", &json!({"remove": ["a1"]}))?.value()?;
    // After this kill no replica is alive, and nothing more can be saved.
    application.kill()?;
    let application = start(&cluster, &state, &[])?;
    let read = application.get("/v1/data/orset/k")?;
    ensure!(read.value()?.as_array().context("a set")?.len() == 28, "{read:?}");
    ensure!(application.get("/v1/data/pncounter/n")?.value()? == json!(59));

    // A second application has a separate key-value store, so it can only get the data from a peer.
    let other_state = StateFolder::new()?;
    let other = start(&cluster, &other_state, &[])?;
    settle(&[&application, &other], &[])?;
    ensure!(other.get("/v1/data/pncounter/n")?.value()? == json!(59));
    other.kill()?;
    application.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn many_requests_at_once_are_answered_by_several_replicas_and_none_is_lost() -> Result<()> {
    const CLIENTS: usize = 32;
    const REQUESTS: usize = 20;
    let cluster = fresh_cluster("spin");
    let state = StateFolder::new()?;
    // Use low per-instance limits, so that instances are recycled during the test.
    let application = start_kept(&cluster, &state, &["--max-concurrent", "4", "--max-requests", "50"])?;
    let replicas: BTreeSet<String> = thread::scope(|scope| -> Result<_> {
        let increment = || -> Result<Vec<String>> {
            let answers = (0..REQUESTS).map(|_| {
                let answer = application.post("/v1/data/gcounter/n", &json!({"increment": 1}))?;
                answer.value()?;
                replica(&answer)
            });
            answers.collect()
        };
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(increment)).collect();
        let answered: Vec<Vec<String>> =
            clients.into_iter().map(|client| client.join().expect("no client panics")).collect::<Result<_>>()?;
        Ok(answered.into_iter().flatten().collect())
    })?;
    ensure!(replicas.len() >= 2, "one replica handled all requests: {replicas:?}");
    let all = json!(CLIENTS * REQUESTS);
    await_that("the live replicas agree on the sum", || Ok(application.get("/v1/data/gcounter/n")?.value()? == all))?;
    application.evict()?;
    let sum = application.get("/v1/data/gcounter/n")?.value()?;
    ensure!(sum == all, "{sum} is stored in place of {all}");
    application.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_linger_request_keeps_one_instance_and_without_it_each_ends() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let state = StateFolder::new()?;
    let application = start(&cluster, &state, &[])?;
    let lines = application.linger(5)?;
    let replicas: BTreeSet<&str> = lines.iter().filter_map(|line| line["replica"].as_str()).collect();
    ensure!(replicas.len() == 1 && lines.len() >= 4, "{lines:?}");
    let last = lines.last().context("a line")?;
    ensure!(last["complete"] == true && last["connected"] == true && last["root"].is_string(), "{last}");
    // Only one instance started, although the linger lasted five times the idle timeout.
    ensure!(application.stats()?["started"] == 1, "{}", application.stats()?);
    let answer = application.get("/v1/status")?;
    ensure!(replicas.contains(replica(&answer)?.as_str()), "expected a response from {replicas:?}: {answer:?}");

    await_that("the instance is dropped", || Ok(application.stats()?["instances"] == 0))?;
    let answer = application.get("/v1/status")?;
    ensure!(!replicas.contains(replica(&answer)?.as_str()), "it was not dropped: {answer:?}");
    for (path, status) in [("/v1/linger", 400), ("/v1/linger?seconds=0", 400), ("/v1/linger?seconds=x", 400)] {
        ensure!(application.get(path)?.status == status, "{path}");
    }
    let wake = |accept: &str| {
        application.client()?.send("POST", "/v1/wake", &[("accept".into(), accept.into())], br#"{"seconds":1}"#)
    };
    let lines = String::from_utf8(wake("application/x-ndjson")?.body)?;
    ensure!(lines.matches("awake_until").count() >= 2, "{lines}");
    ensure!(wake("*/*")?.status == 404, "released keepers rely on this to try /v1/linger");
    ensure!(application.post("/v1/linger?seconds=1", &json!({}))?.status == 405);
    application.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn without_the_broker_reads_are_answered_and_writes_as_far_as_was_asked_for() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let line = line_to_broker()?;
    let line_variables = by_line(&line)?;
    let mut variables: Vec<(&str, &str)> = line_variables.iter().map(|(name, value)| (*name, &**value)).collect();
    variables.push(("cluster", cluster.as_str()));
    let node = Node::start(&cluster, "node", &[])?;
    node.await_ready()?;
    let states = [StateFolder::new()?, StateFolder::new()?];
    let with_confirm = |state: &StateFolder, confirm| {
        Application::start_with(Platform::Ours, state, &[&variables[..], &[("confirm", confirm)]].concat(), &[])
    };
    let (by_both, by_store) = (with_confirm(&states[0], "both")?, with_confirm(&states[1], "store")?);
    add(&by_both, "before")?.value()?;
    settle(&[&by_both, &by_store], &[&node])?;

    line.cut();
    for application in [&by_both, &by_store] {
        ensure!(application.get("/v1/data/orset/k")?.value()? == json!(["before"]));
    }
    add(&by_store, "stored")?.value()?;
    let answer = add(&by_both, "unconfirmed")?;
    ensure!(answer.status == 503 && answer.code()? == "unconfirmed", "{answer:?}");
    replica(&answer)?;
    // An unconfirmed write is applied and stored locally, so it survives the eviction of all
    // instances.
    for application in [&by_both, &by_store] {
        application.evict()?;
    }
    ensure!(by_both.get("/v1/data/orset/k")?.value()? == json!(["before", "unconfirmed"]));
    ensure!(by_store.get("/v1/data/orset/k")?.value()? == json!(["before", "stored"]));

    line.mend();
    settle(&[&by_both, &by_store], &[&node])?;
    let everything = json!(["before", "stored", "unconfirmed"]);
    ensure!(node.client()?.get("/v1/data/orset/k")?.value()? == everything);
    ensure!(by_both.get("/v1/data/orset/k")?.value()? == everything);
    ensure!(by_store.get("/v1/data/orset/k")?.value()? == everything);
    add(&by_both, "after")?.value()?;
    by_both.kill()?;
    by_store.kill()?;
    node.leave()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn an_instance_passes_on_what_another_could_only_store_during_an_outage() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let line = line_to_broker()?;
    let line_variables = by_line(&line)?;
    let mut variables: Vec<(&str, &str)> = line_variables.iter().map(|(name, value)| (*name, &**value)).collect();
    variables.extend([("cluster", cluster.as_str()), ("confirm", "store")]);
    let node = Node::start(&cluster, "node", &[])?;
    node.await_ready()?;
    let state = StateFolder::new()?;
    let on_the_store = || Application::start_with(Platform::Ours, &state, &variables, &[]);
    let (survivor, writer) = (on_the_store()?, on_the_store()?);
    survivor.begin_linger(120)?;
    settle(&[&survivor], &[&node])?;

    line.cut();
    add(&writer, "stored")?.value()?;
    writer.kill()?;
    line.mend();

    await_that("the node has the write", || Ok(node.client()?.get("/v1/data/orset/k")?.status == 200))?;
    survivor.kill()?;
    node.leave()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_wrong_setting_is_told_by_the_name_of_its_variable() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let (url, address) = (broker_url()?, broker_address(&broker_url()?)?);
    let tls = url.replace("amqp://", "amqps://");
    let (scheme, host) = (url.split("//").next().context("a scheme")?, address.as_str());
    let (stranger, nowhere) =
        (format!("{scheme}//guest:wrong@{host}/"), format!("{scheme}//guest:guest@{host}/no-such"));
    let cases = [
        (vec![("broker", "")], vec!["broker is missing"]),
        (vec![("broker", tls.as_str()), ("broker_ca", "none")], vec!["broker_ca", "PEM"]),
        (vec![("token_keys", "a:hs256:short")], vec!["token-keys", "32 bytes"]),
        (vec![("broker", "rabbit")], vec!["broker must be amqp://"]),
        (vec![("broker", stranger.as_str())], vec!["broker", "password"]),
        (vec![("broker", nowhere.as_str())], vec!["broker", "vhost"]),
        (vec![("broker_address", "127.0.0.1:1")], vec!["broker_address", "allowed_outbound_hosts"]),
        (vec![("confirm", "never")], vec!["confirm", "broker, local, stored, both, store"]),
        (vec![("frame_kib", "3")], vec!["frame_kib", "from 4 to 1024"]),
        (vec![("log_mib", "many")], vec!["log_mib", "a number"]),
    ];
    for (wrong, parts) in cases {
        let state = StateFolder::new()?;
        let usual = [("broker", url.as_str()), ("broker_address", address.as_str()), ("cluster", cluster.as_str())];
        let mut variables = usual.to_vec();
        variables.retain(|(name, _)| wrong.iter().all(|(other, _)| other != name));
        let application = Application::start_with(Platform::Ours, &state, &[&variables[..], &wrong].concat(), &[])?;
        let answer = application.get("/v1/status")?;
        let told = String::from_utf8_lossy(&answer.body).into_owned();
        ensure!(answer.status == 503 && answer.code()? == "no_replica", "{wrong:?}: {} {told}", answer.status);
        ensure!(parts.iter().all(|part| told.contains(part)), "the error for {wrong:?} lacks one of {parts:?}: {told}");
        ensure!(!told.contains(":guest@") && !told.contains(":wrong@"), "the error leaks a password: {told}");
        application.kill()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_log_that_is_turned_on_later_gets_what_the_store_has() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let state = StateFolder::new()?;
    let application = start(&cluster, &state, &[])?;
    add(&application, "x")?.value()?;
    application.kill()?;
    let application = start(&cluster, &state, &[("log_mib", "16")])?;
    application.begin_linger(60)?;
    await_that("the log has a snapshot", || application.status().map(|it| it.log.written > 0 && !it.log.checking))?;
    application.kill()?;
    let node = Node::start(&cluster, "late", &["--log-mib", "16", "--store-mib", "2"])?;
    node.await_ready()?;
    ensure!(node.client()?.get("/v1/data/orset/k")?.value()? == json!(["x"]));
    node.leave()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn no_inbox_of_an_instance_outlives_it_for_long() -> Result<()> {
    let cluster = fresh_cluster("spin");
    let states = [StateFolder::new()?, StateFolder::new()?];
    // An idle instance shuts down gracefully, whether or not the platform drops background work.
    for (state, arguments) in states.iter().zip([&[][..], &["--drop-background-work"]]) {
        let application = start_kept(&cluster, state, arguments)?;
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
    // An instance that is dropped without notice leaves its inbox behind until the retention
    // expires.
    let state = StateFolder::new()?;
    let application = start(&cluster, &state, &[("retention", "10")])?;
    add(&application, "y")?.value()?;
    application.evict()?;
    add(&application, "z")?.value()?;
    application.kill()?;
    await_that("the inboxes of killed instances are gone", || Ok(inboxes(&cluster)?.is_empty()))
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn the_manifest_passes_on_what_it_declares_and_is_of_this_component() -> Result<()> {
    let folder = env::var("DAYFLY_SPIN_PACKAGE").context("run the tests by `cargo xtask test --all`")?;
    for folder in [Path::new(&folder).to_owned(), Path::new(&folder).with_file_name("dayfly-spin-4.0")] {
        let manifest: toml::Table = fs::read_to_string(folder.join("spin.toml"))?.parse()?;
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
        ensure!(fs::read(folder.join(replica))? == own, "{replica} differs from the embedded component");

        let kubernetes = fs::read_to_string(folder.join("spinapp.yaml"))?;
        let variables = kubernetes.split("\n  variables:\n").nth(1).context("variables of the SpinApp")?;
        let names = variables
            .lines()
            .take_while(|line| line.starts_with("    "))
            .filter_map(|line| line.split_once("- name: "));
        let names: Vec<&str> = names.map(|(_, name)| name).collect();
        ensure!(names.contains(&"broker") && names.iter().all(|name| declared.contains_key(*name)), "{names:?}");
    }
    Ok(())
}
