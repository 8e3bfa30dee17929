//! Tests the Lambda host against a real RabbitMQ, on a simulated platform that freezes its
//! processes.

use std::net::{Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dayfly_conformance::http::Request;
use dayfly_engine::world::system_now_ms;
use dayfly_engine::{AmqpBroker, AmqpConfig, Attachment, Broker, LinkEvent};
use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::poll::await_that;
use dayfly_test_support::throttle::hand_on_from;
use dayfly_tests::control::control;
use dayfly_tests::function::{Function, Outcome, read_answer, tokio};
use dayfly_tests::node::{Node, broker_url, fresh_cluster};
use serde_json::{Value, json};

/// Returns the client ports of the cluster's open broker connections.
fn connections(cluster: &str) -> Result<Vec<String>> {
    let told = control(&["-q", "list_connections", "peer_port", "client_properties", "--no-table-headers"])?;
    let ours = told.lines().filter(|line| line.contains(&format!("\"dayfly {cluster}\"")));
    Ok(ours.filter_map(|line| line.split('\t').next()).map(str::to_owned).collect())
}

/// Returns the cluster's queues that have a consumer.
fn consumed(cluster: &str) -> Result<Vec<String>> {
    let told = control(&["-q", "list_queues", "name", "consumers", "--no-table-headers"])?;
    let ours = told.lines().filter(|line| line.starts_with(&format!("dayfly.{cluster}.")) && !line.ends_with("\t0"));
    Ok(ours.map(str::to_owned).collect())
}

/// Waits until `witness` lists `replica` as awake until at least `until`.
fn await_told_awake(witness: &Node, replica: &str, until: u64) -> Result<()> {
    await_that("the awake period is announced", || {
        let members: Value = serde_json::from_slice(&witness.client()?.get("/v1/members")?.body)?;
        let members = members["members"].as_array().context("no members")?;
        let member = members.iter().find(|member| member["name"] == replica);
        Ok(member.and_then(|member| member["awake_until"].as_u64()).is_some_and(|told| told >= until))
    })
}

/// Wakes the function repeatedly until it has finished bootstrapping, and returns the last wake
/// response.
fn fill(function: &Function) -> Result<Value> {
    let until = Instant::now() + TIMEOUT;
    loop {
        let woken = function.wake(3.0)?;
        if woken["complete"] == true {
            return Ok(woken);
        }
        ensure!(Instant::now() < until, "the function did not finish bootstrapping: {woken}");
    }
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_function_reads_and_writes_and_says_where_it_is() -> Result<()> {
    let function = Function::start(&fresh_cluster("lambda"), &[("DAYFLY_ZONE", "z1")])?;
    ensure!(function.get("/v1/data/gset/k")?.status == 404);
    ensure!(function.post("/v1/data/gset/a%2Fb", &json!({"add": ["x"]}))?.value()? == json!(["x"]));
    ensure!(function.get("/v1/data/gset/a%2Fb")?.value()? == json!(["x"]));
    let answer = function.get("/v1/members")?;
    let body: Value = serde_json::from_slice(&answer.body)?;
    let member = &body["members"][0];
    ensure!(
        (&member["host"], &member["region"], &member["zone"]) == (&json!("lambda"), &json!("eu-north-1"), &json!("z1"))
    );
    ensure!(Some(member["name"].as_str().context("no name")?) == answer.header("dayfly-replica"), "{body}");

    // Use the event format of an API Gateway REST API.
    let event = json!({"httpMethod": "GET", "path": "/v1/keys", "multiValueQueryStringParameters": {"prefix": ["a/"]}});
    let Outcome::Answer(answer) = function.invoke(event)? else { anyhow::bail!("expected a response") };
    let keys: Value = serde_json::from_slice(&read_answer(&answer)?.body)?;
    ensure!(keys["keys"] == json!([{"key": "a/b", "type": "gset"}]), "{keys}");
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_function_waits_for_a_change_and_tells_it_as_an_event() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    let node = Node::start(&cluster, "writer", &[])?;
    let function = Function::start(&cluster, &[])?;
    fill(&function)?;
    let path = "/v1/data/gcounter/n";
    let ask = |headers: &[(&str, &str)]| {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        function.ask(&Request { method: "GET".to_owned(), path: path.to_owned(), headers, ..Request::default() })
    };
    let write = || {
        thread::sleep(Duration::from_secs(1));
        node.client()?.send("POST", path, &[], br#"{"increment":1}"#)
    };
    let (answer, written) = thread::scope(|threads| {
        let writing = threads.spawn(write);
        let answer = ask(&[("prefer", "wait=20"), ("if-none-match", "\"absent\"")]);
        (answer, writing.join().expect("writing does not panic"))
    });
    ensure!(written?.status == 200);
    let answer = answer?;
    ensure!(answer.value()? == json!(1), "{answer:?}");
    let event = ask(&[("accept", "text/event-stream")])?;
    let text = String::from_utf8_lossy(&event.body).into_owned();
    let (_, id) = text.split_once("id: ").with_context(|| format!("no event: {text}"))?;
    ensure!(text.contains("data: {\"key\":\"n\",\"type\":\"gcounter\",\"value\":1}\n\n"), "{text}");
    ensure!(event.header("content-type") == Some("text/event-stream"), "{event:?}");
    let last = id.lines().next().context("an id")?;
    let (next, written) = thread::scope(|threads| {
        let writing = threads.spawn(write);
        let next = ask(&[("accept", "text/event-stream"), ("last-event-id", last)]);
        (next, writing.join().expect("writing does not panic"))
    });
    ensure!(written?.status == 200);
    let next = next?;
    ensure!(String::from_utf8_lossy(&next.body).contains("\"value\":2}"), "{next:?}");
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn an_answer_does_not_wait_for_the_lingering() -> Result<()> {
    // Linger for longer than any timeout in this test. If the response waited for the linger to
    // finish, the platform would have frozen the process by then.
    let cluster = fresh_cluster("lambda");
    let witness = Node::start(&cluster, "witness", &[])?;
    let function = Function::start(&cluster, &[("DAYFLY_LINGER", "100")])?;
    let answer = function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?;
    ensure!(answer.value()? == json!(["x"]) && !function.is_frozen());
    await_told_awake(&witness, answer.header("dayfly-replica").context("no name")?, system_now_ms())?;
    ensure!(!function.is_frozen());
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_quiet_function_is_frozen_long_before_its_deadline_and_holds_nothing_then() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    let function = Function::start(&cluster, &[("DAYFLY_LINGER", "quiet:0.2")])?;
    fill(&function)?;
    ensure!(function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?.value()? == json!(["x"]));
    // This wait times out before the invocation's deadline, so it passes only if the function stops
    // lingering early.
    function.await_frozen()?;
    ensure!(consumed(&cluster)? == Vec::<String>::new());

    // Both connections, for publishing and for consuming, survive a short freeze and are reused.
    let before = connections(&cluster)?;
    ensure!(before.len() == 2, "{before:?}");
    ensure!(function.get("/v1/data/gset/k")?.value()? == json!(["x"]));
    function.await_frozen()?;
    ensure!(connections(&cluster)? == before);
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn lingering_for_no_time_freezes_after_the_answer() -> Result<()> {
    let function = Function::start(&fresh_cluster("lambda"), &[("LINGER", "0")])?;
    ensure!(function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?.value()? == json!(["x"]));
    function.await_frozen()?;
    ensure!(function.get("/v1/data/gset/k")?.value()? == json!(["x"]));
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_value_survives_freeze_thaw_and_kill() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    let first = Function::start(&cluster, &[])?;
    fill(&first)?;
    first.post("/v1/data/pncounter/k", &json!({"increment": 3}))?.value()?;
    first.await_frozen()?;
    let second = Function::start(&cluster, &[])?;
    // Keep the first function awake while the second bootstraps, as a keeper would.
    let id = first.begin(json!({"wake": {"seconds": 10}}))?;
    let woken = fill(&second)?;
    ensure!(woken["filled_ms"].is_u64(), "{woken}");
    first.outcome(&id)?;
    ensure!(second.get("/v1/data/pncounter/k")?.value()? == json!(3));

    // A function that was frozen during a write sees that write on its next invocation.
    second.await_frozen()?;
    first.post("/v1/data/pncounter/k", &json!({"increment": 2}))?.value()?;
    first.await_frozen()?;
    ensure!(second.get("/v1/data/pncounter/k")?.value()? == json!(5));
    first.kill()?;
    second.await_frozen()?;
    ensure!(second.post("/v1/data/pncounter/k", &json!({"increment": 1}))?.value()? == json!(6));
    second.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_function_that_was_frozen_until_the_broker_gave_it_up_connects_anew() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    // With a shorter AMQP heartbeat, a busy machine would lose connections even without a freeze.
    let broker = format!("{}?heartbeat=4", broker_url()?);
    // Linger while the test lists the connections, which takes seconds on a busy machine.
    let function = Function::start(&cluster, &[("DAYFLY_BROKER", &broker), ("DAYFLY_LINGER", "6")])?;
    fill(&function)?;
    function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?.value()?;
    function.await_frozen()?;
    await_that("the broker closes the connections", || Ok(connections(&cluster)?.is_empty()))?;
    ensure!(function.is_frozen());
    ensure!(function.post("/v1/data/gset/k", &json!({"add": ["y"]}))?.value()? == json!(["x", "y"]));
    ensure!(connections(&cluster)?.len() == 2);
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_wake_is_cut_to_the_deadline_and_said_as_it_is() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    let broker = broker_url()?;
    let variables = [("DAYFLY_BROKER", broker.as_str()), ("DAYFLY_CLUSTER", &cluster)];
    let limit = Duration::from_secs(8);
    let witness = Node::start(&cluster, "witness", &[])?;
    witness.await_ready()?;
    let mut function = Function::spawn(&variables, limit)?;
    function.await_initialised()?;
    let before_ms = system_now_ms();
    let woken = function.wake(60.0)?;
    ensure!(woken["complete"] == true && woken["root"].is_string(), "{woken}");
    let until = woken["awake_until"].as_u64().context("no time")?;
    let deadline_ms = system_now_ms() + limit.as_millis() as u64;
    ensure!((before_ms + 1..deadline_ms).contains(&until), "{woken} of {before_ms} to {deadline_ms}");
    // The function announces the same awake period to its peers.
    await_told_awake(&witness, woken["replica"].as_str().context("no name")?, until)?;
    // The function must finish on its own, since the platform would wait until the invocation's
    // deadline.
    function.await_frozen()?;
    let frozen_ms = system_now_ms();
    // Allow one second: the function stops slightly early to prepare for the freeze.
    ensure!(frozen_ms + 1_000 > until, "expected to be awake until {until}, but frozen at {frozen_ms}");

    let request = |method: &str, body: &str| Request {
        method: method.into(),
        path: "/v1/wake".into(),
        body: body.into(),
        ..Request::default()
    };
    let answer = function.ask(&request("POST", r#"{"seconds":1}"#))?;
    let body: Value = serde_json::from_slice(&answer.body)?;
    ensure!(answer.status == 200 && body["replica"] == woken["replica"] && body["complete"] == true, "{body}");
    ensure!(function.ask(&request("GET", ""))?.status == 405);
    ensure!(function.ask(&request("POST", r#"{"seconds":0}"#))?.status == 400);
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn an_unknown_event_is_told_what_is_accepted() -> Result<()> {
    let function = Function::start(&fresh_cluster("lambda"), &[])?;
    let Outcome::Error(kind, message) = function.invoke(json!({"hello": 1}))? else {
        anyhow::bail!("expected an error")
    };
    ensure!(kind == "Dayfly.UnknownEvent" && message.contains("[hello]"), "{kind}: {message}");
    ensure!(message.contains("rmqMessagesByQueue") && message.contains("wake"), "{message}");
    // The unknown event never reached the replica, and the function keeps working.
    ensure!(function.get("/v1/status")?.status == 200);
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_bad_environment_is_reported_before_the_first_event() -> Result<()> {
    let limit = Duration::from_secs(10);
    for (variables, name, bound) in [
        (vec![("DAYFLY_BROKER", "")], "DAYFLY_BROKER", "is missing"),
        (vec![("DAYFLY_BROKER", "amqp://h"), ("DAYFLY_STORE_MIB", "0")], "DAYFLY_STORE_MIB", "from 1 to 1024"),
        (vec![("DAYFLY_BROKER", "amqp://h"), ("DAYFLY_COMPONENT_DIR", "no-such")], "no-such", "replica.sha256"),
    ] {
        let mut function = Function::spawn(&variables, limit)?;
        let told = function.init_error()?;
        ensure!(told.contains(name) && told.contains(bound), "{told}");
        ensure!(function.exit_code()? == Some(1));
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn without_a_broker_requests_are_refused_until_there_is_one() -> Result<()> {
    let held = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let away: SocketAddr = held.local_addr()?;
    drop(held);
    let url = broker_url()?;
    let (user, host) = url.split_once('@').context("a user in the URL")?;
    let (host, vhost) = host.split_once('/').unwrap_or((host, ""));
    let real = host.to_socket_addrs()?.next().context("an address")?;
    let broker = format!("{user}@{away}/{vhost}");
    let function = Function::start(&fresh_cluster("lambda"), &[("DAYFLY_BROKER", &broker)])?;
    for _ in 0..2 {
        for answer in [function.get("/v1/status")?, function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?] {
            ensure!(answer.status == 503 && answer.code()? == "no_replica", "{answer:?}");
            ensure!(answer.header("retry-after") == Some("1"));
            ensure!(String::from_utf8_lossy(&answer.body).contains("broker cannot be reached"), "{answer:?}");
        }
        function.await_frozen()?;
    }
    let Outcome::Error(kind, _) = function.invoke(json!({"wake": {"seconds": 1}}))? else {
        anyhow::bail!("expected an error")
    };
    ensure!(kind == "Dayfly.NoReplica");
    hand_on_from(TcpListener::bind(away)?, real, u64::MAX);
    ensure!(function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?.value()? == json!(["x"]));
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn what_an_event_source_took_from_a_queue_is_taken_in() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    // Capture all broadcasts, as an event source's queue bound to the exchange would.
    let bodies = tokio().block_on(async {
        let broker = AmqpBroker::new(AmqpConfig::new(broker_url()?, cluster.as_str()))?;
        let attachment = Attachment { name: "tap".to_owned(), retention_ms: 7_200_000 };
        let mut link = broker.attach(attachment).await?;
        let writer = tokio().spawn_blocking({
            let cluster = cluster.clone();
            move || {
                let function = Function::start(&cluster, &[])?;
                function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?.value()?;
                function.await_frozen()?;
                function.kill()
            }
        });
        writer.await??;
        let mut bodies = Vec::new();
        while let Ok(event) = tokio::time::timeout(Duration::from_secs(1), link.next()).await {
            if let LinkEvent::Delivered(deliveries) = event {
                link.acknowledge(&deliveries.iter().map(|delivery| delivery.tag).collect::<Vec<_>>());
                bodies.extend(deliveries.into_iter().map(|delivery| delivery.body));
            }
        }
        link.retire().await;
        anyhow::Ok(bodies)
    })?;
    ensure!(!bodies.is_empty());
    // The writer has been killed, so no replica has its write.
    let function = Function::start(&cluster, &[])?;
    fill(&function)?;
    ensure!(function.get("/v1/data/gset/k")?.status == 404);
    let mut messages: Vec<Value> = bodies
        .iter()
        .map(|body| json!({"basicProperties": {}, "redelivered": false, "data": STANDARD.encode(body)}))
        .collect();
    messages.push(json!({"basicProperties": {}, "redelivered": false, "data": "!"}));
    messages.push(json!({"basicProperties": {}, "redelivered": false, "data": STANDARD.encode("no frame")}));
    let event = json!({"eventSource": "aws:rmq", "rmqMessagesByQueue": {"tap::/": messages}});
    let Outcome::Answer(answer) = function.invoke(event)? else { anyhow::bail!("expected a response") };
    ensure!(answer == json!({"received": bodies.len() + 1, "broken": 1}), "{answer}");
    ensure!(function.get("/v1/data/gset/k")?.value()? == json!(["x"]));
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn functions_that_are_frozen_most_of_the_time_converge() -> Result<()> {
    const FUNCTIONS: usize = 10;
    let cluster = fresh_cluster("lambda");
    let functions: Vec<Function> =
        (0..FUNCTIONS).map(|_| Function::start(&cluster, &[("DAYFLY_LINGER", "quiet:0.1")])).collect::<Result<_>>()?;
    let (count, rounds) = (FUNCTIONS as u64, 3);
    for round in 0..rounds {
        for (number, function) in functions.iter().enumerate() {
            let element = format!("{round}-{number}");
            ensure!(function.post("/v1/data/gset/k", &json!({"add": [element]}))?.status == 200);
            function.post("/v1/data/pncounter/n", &json!({"increment": 1}))?.value()?;
        }
    }
    // Each function is woken separately by a request, and is frozen again afterwards.
    await_that("the functions converge", || {
        let read = |function: &Function| {
            let set = function.get("/v1/data/gset/k")?.value()?;
            let elements = set.as_array().map_or(0, Vec::len) as u64;
            Ok(elements == rounds * count && function.get("/v1/data/pncounter/n")?.value()? == json!(rounds * count))
        };
        let agree = functions.iter().map(read).collect::<Result<Vec<bool>>>()?;
        Ok(agree.into_iter().all(|agrees| agrees))
    })?;
    functions.into_iter().try_for_each(Function::kill)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn an_environment_that_is_told_to_end_says_farewell_and_leaves_no_inbox() -> Result<()> {
    let cluster = fresh_cluster("shutdown");
    let other = Function::start(&cluster, &[])?;
    fill(&other)?;
    // Retry, because the half second allowed for shutdown may be too short on a busy machine.
    let mut attempts = 0;
    let name = loop {
        let function = Function::start(&cluster, &[])?;
        let name = fill(&function)?["replica"].as_str().context("no name")?.to_owned();
        function.await_frozen()?;
        let code = function.end()?;
        let queues = control(&["-q", "list_queues", "name", "--no-table-headers"])?;
        attempts += 1;
        if code == Some(0) && !queues.contains(&name) {
            break name;
        }
        ensure!(attempts < 10, "exit code {code:?}, remaining queues: {queues}");
    };
    let state = || -> Result<Value> {
        let members: Value = serde_json::from_slice(&other.get("/v1/members")?.body)?;
        let listed = members["members"].as_array().context("no members")?;
        Ok(listed
            .iter()
            .find(|member| member["name"] == name.as_str())
            .map_or(Value::Null, |member| member["state"].clone()))
    };
    // A replica that has left may still be listed, with the state `gone`.
    ensure!(matches!(state()?.as_str(), None | Some("gone")), "{}", state()?);
    other.kill()
}
