//! Tests the Lambda host against a real RabbitMQ, on a simulated platform that freezes its
//! processes.

mod billing;
mod events;
mod layer;
mod short;
mod warnings;

use std::net::{Ipv4Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dayfly_conformance::http::TestRequest;
use dayfly_engine::amqp::AmqpClient;
use dayfly_engine::amqp::session::SessionEvent;
use dayfly_engine::world::system_now_ms;
use dayfly_engine::{AmqpBroker, AmqpConfig, Attachment};
use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::poll::await_that;
use dayfly_test_support::throttle::throttle_on;
use dayfly_tests::control::control;
use dayfly_tests::function::{FunctionCode, InvocationResult, SimulatedFunction, read_response, tokio, url_event};
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use serde_json::{Value, json};

/// Returns the client ports of the cluster's open broker connections.
fn connections(cluster: &str) -> Result<Vec<String>> {
    let output = control(&["-q", "list_connections", "peer_port", "client_properties", "--no-table-headers"])?;
    let ours = output.lines().filter(|line| line.contains(&format!("\"dayfly {cluster}\"")));
    Ok(ours.filter_map(|line| line.split('\t').next()).map(str::to_owned).collect())
}

/// Returns the cluster's queues that have a consumer.
fn consumed_queues(cluster: &str) -> Result<Vec<String>> {
    let output = control(&["-q", "list_queues", "name", "consumers", "--no-table-headers"])?;
    let ours = output.lines().filter(|line| line.starts_with(&format!("dayfly.{cluster}.")) && !line.ends_with("\t0"));
    Ok(ours.map(str::to_owned).collect())
}

/// Waits until the member list of `witness` shows that `replica` will keep running until at least
/// `until`.
fn await_announced_awake(witness: &NodeProcess, replica: &str, until: u64) -> Result<()> {
    await_that("the awake period is announced", || {
        let members: Value = serde_json::from_slice(&witness.client()?.get("/v1/members")?.body)?;
        let members = members["members"].as_array().context("no members")?;
        let member = members.iter().find(|member| member["name"] == replica);
        Ok(member.and_then(|member| member["awake_until"].as_u64()).is_some_and(|announced| announced >= until))
    })
}

/// Sends wake events to the Lambda function until its replica has finished bootstrapping, and
/// returns the last response.
fn bootstrap(function: &SimulatedFunction) -> Result<Value> {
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
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn function_reads_writes_and_reports_its_location() -> Result<()> {
    let function = SimulatedFunction::start(&fresh_cluster("lambda"), &[("DAYFLY_ZONE", "z1")])?;
    ensure!(function.get("/v1/data/gset/k")?.status == 404);
    ensure!(function.post("/v1/data/gset/a%2Fb", &json!({"add": ["x"]}))?.value()? == json!(["x"]));
    ensure!(function.get("/v1/data/gset/a%2Fb")?.value()? == json!(["x"]));
    let response = function.get("/v1/members")?;
    let body: Value = serde_json::from_slice(&response.body)?;
    let member = &body["members"][0];
    ensure!(
        (&member["host"], &member["region"], &member["zone"]) == (&json!("lambda"), &json!("eu-north-1"), &json!("z1"))
    );
    ensure!(Some(member["name"].as_str().context("no name")?) == response.header("dayfly-replica"), "{body}");

    // `cargo lambda watch` requires `cookies` in a function URL's response.
    let request = TestRequest { method: "GET".into(), path: "/v1/keys".into(), ..TestRequest::default() };
    let response = function.invoke(url_event(&request))?.response()?;
    ensure!(response["cookies"] == json!([]), "{response}");

    // Use the event format of an API Gateway REST API.
    let event = json!({"httpMethod": "GET", "path": "/v1/keys", "multiValueQueryStringParameters": {"prefix": ["a/"]}});
    let InvocationResult::Success(response) = function.invoke(event)? else { anyhow::bail!("expected a response") };
    let keys: Value = serde_json::from_slice(&read_response(&response)?.body)?;
    ensure!(keys["keys"] == json!([{"key": "a/b", "type": "gset"}]), "{keys}");
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn function_serves_long_polls_and_event_streams() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    let node = NodeProcess::start(&cluster, "writer", &[])?;
    let function = SimulatedFunction::start(&cluster, &[])?;
    bootstrap(&function)?;
    let path = "/v1/data/gcounter/n";
    let send_get = |headers: &[(&str, &str)]| {
        let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
        function.request(&TestRequest {
            method: "GET".to_owned(),
            path: path.to_owned(),
            headers,
            ..TestRequest::default()
        })
    };
    let write = || {
        thread::sleep(Duration::from_secs(1));
        node.client()?.send("POST", path, &[], br#"{"increment":1}"#)
    };
    let (response, written) = thread::scope(|threads| {
        let writing = threads.spawn(write);
        let response = send_get(&[("prefer", "wait=20"), ("if-none-match", "\"absent\"")]);
        (response, writing.join().expect("writing does not panic"))
    });
    ensure!(written?.status == 200);
    let response = response?;
    ensure!(response.value()? == json!(1), "{response:?}");
    let event = send_get(&[("accept", "text/event-stream")])?;
    let text = String::from_utf8_lossy(&event.body).into_owned();
    let (_, id) = text.split_once("id: ").with_context(|| format!("no event: {text}"))?;
    ensure!(text.contains("data: {\"key\":\"n\",\"type\":\"gcounter\",\"value\":1}\n\n"), "{text}");
    ensure!(event.header("content-type") == Some("text/event-stream"), "{event:?}");
    let last = id.lines().next().context("an id")?;
    let (next, written) = thread::scope(|threads| {
        let writing = threads.spawn(write);
        let next = send_get(&[("accept", "text/event-stream"), ("last-event-id", last)]);
        (next, writing.join().expect("writing does not panic"))
    });
    ensure!(written?.status == 200);
    let next = next?;
    ensure!(String::from_utf8_lossy(&next.body).contains("\"value\":2}"), "{next:?}");
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn response_is_sent_before_lingering() -> Result<()> {
    // Make the function keep running after its response (linger) for longer than any timeout in
    // this test. If the response were delayed until the linger ended, the process would already be
    // frozen when it arrived.
    let cluster = fresh_cluster("lambda");
    let witness = NodeProcess::start(&cluster, "witness", &[])?;
    let function = SimulatedFunction::start(&cluster, &[("DAYFLY_LINGER", "100")])?;
    let response = function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?;
    ensure!(response.value()? == json!(["x"]) && !function.is_frozen());
    await_announced_awake(&witness, response.header("dayfly-replica").context("no name")?, system_now_ms())?;
    ensure!(!function.is_frozen());
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn idle_function_freezes_early_without_consumers() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    let function = SimulatedFunction::start(&cluster, &[("DAYFLY_LINGER", "quiet:0.2")])?;
    bootstrap(&function)?;
    ensure!(function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?.value()? == json!(["x"]));
    // This wait times out before the invocation's deadline, so it passes only if the function
    // finishes its invocation early.
    function.await_frozen()?;
    ensure!(consumed_queues(&cluster)? == Vec::<String>::new());

    // Both connections, for publishing and for consuming, survive a short freeze and are reused.
    let before = connections(&cluster)?;
    ensure!(before.len() == 2, "{before:?}");
    ensure!(function.get("/v1/data/gset/k")?.value()? == json!(["x"]));
    function.await_frozen()?;
    ensure!(connections(&cluster)? == before);
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn zero_linger_freezes_after_the_response() -> Result<()> {
    let function = SimulatedFunction::start(&fresh_cluster("lambda"), &[("DAYFLY_LINGER", "0")])?;
    ensure!(function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?.value()? == json!(["x"]));
    function.await_frozen()?;
    ensure!(function.get("/v1/data/gset/k")?.value()? == json!(["x"]));
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn a_value_survives_freeze_thaw_and_kill() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    let first = SimulatedFunction::start(&cluster, &[])?;
    bootstrap(&first)?;
    first.post("/v1/data/pncounter/k", &json!({"increment": 3}))?.value()?;
    first.await_frozen()?;
    let second = SimulatedFunction::start(&cluster, &[])?;
    // Keep the first Lambda replica running, as the scheduler `dayfly keep` would, so that the
    // second has a peer to copy the database from.
    let id = first.begin(json!({"wake": {"seconds": 10}}))?;
    let woken = bootstrap(&second)?;
    ensure!(woken["filled_ms"].is_u64(), "{woken}");
    first.outcome(&id)?;
    ensure!(second.get("/v1/data/pncounter/k")?.value()? == json!(3));

    // A Lambda replica that was frozen while another replica wrote must see that write on its next
    // invocation.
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
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn function_reconnects_after_a_long_freeze() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    // With a shorter AMQP heartbeat, a busy machine would lose connections even without a freeze.
    let broker = format!("{}?heartbeat=4", broker_url()?);
    let function = SimulatedFunction::start(&cluster, &[("DAYFLY_BROKER", &broker), ("DAYFLY_LINGER", "1")])?;
    bootstrap(&function)?;
    function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?.value()?;
    function.await_frozen()?;
    await_that("the broker closes the connections", || Ok(connections(&cluster)?.is_empty()))?;
    ensure!(function.is_frozen());
    ensure!(function.post("/v1/data/gset/k", &json!({"add": ["y"]}))?.value()? == json!(["x", "y"]));
    // Keep the function running while the broker lists its connections, which is slow on a busy
    // machine.
    function.begin(json!({"wake": {"seconds": 60}}))?;
    ensure!(connections(&cluster)?.len() == 2);
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn awake_period_is_capped_at_the_invocation_deadline() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    let broker = broker_url()?;
    let variables = [("DAYFLY_BROKER", broker.as_str()), ("DAYFLY_CLUSTER", &cluster)];
    let limit = Duration::from_secs(8);
    let witness = NodeProcess::start(&cluster, "witness", &[])?;
    witness.await_ready()?;
    let mut function = SimulatedFunction::spawn(&variables, limit)?;
    function.await_initialised()?;
    let before_ms = system_now_ms();
    let woken = function.wake(60.0)?;
    ensure!(woken["complete"] == true && woken["root"].is_string(), "{woken}");
    let until = woken["awake_until"].as_u64().context("no time")?;
    let deadline_ms = system_now_ms() + limit.as_millis() as u64;
    ensure!((before_ms + 1..deadline_ms).contains(&until), "{woken} of {before_ms} to {deadline_ms}");
    // The response to the wake event states until when the Lambda replica will keep running. The
    // replica must announce the same time to its peers.
    await_announced_awake(&witness, woken["replica"].as_str().context("no name")?, until)?;
    // The Lambda function must end its invocation by itself, because the platform stops it only at
    // the invocation's deadline.
    function.await_frozen()?;
    let frozen_ms = system_now_ms();
    // Allow one second: the function stops slightly early to prepare for the freeze.
    ensure!(frozen_ms + 1_000 > until, "expected to be awake until {until}, but frozen at {frozen_ms}");

    let request = |method: &str, body: &str| TestRequest {
        method: method.into(),
        path: "/v1/wake".into(),
        body: body.into(),
        ..TestRequest::default()
    };
    let response = function.request(&request("POST", r#"{"seconds":1}"#))?;
    let body: Value = serde_json::from_slice(&response.body)?;
    ensure!(response.status == 200 && body["replica"] == woken["replica"] && body["complete"] == true, "{body}");
    ensure!(function.request(&request("GET", ""))?.status == 405);
    ensure!(function.request(&request("POST", r#"{"seconds":0}"#))?.status == 400);
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn unknown_event_error_lists_accepted_events() -> Result<()> {
    let function = SimulatedFunction::start(&fresh_cluster("lambda"), &[])?;
    let InvocationResult::Error(kind, message) = function.invoke(json!({"hello": 1}))? else {
        anyhow::bail!("expected an error")
    };
    ensure!(kind == "Dayfly.UnknownEvent" && message.contains("[hello]"), "{kind}: {message}");
    ensure!(message.contains("rmqMessagesByQueue") && message.contains("wake"), "{message}");
    // The unknown event never reached the replica, and the function keeps working.
    ensure!(function.get("/v1/status")?.status == 200);
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn a_bad_environment_is_reported_before_the_first_event() -> Result<()> {
    let limit = Duration::from_secs(10);
    for (variables, name, bound) in [
        (vec![("DAYFLY_BROKER", "")], "DAYFLY_BROKER", "is missing"),
        (vec![("DAYFLY_BROKER", "amqp://h"), ("DAYFLY_STORE_MIB", "0")], "DAYFLY_STORE_MIB", "from 1 to 1024"),
        (vec![("DAYFLY_BROKER", "amqp://h"), ("DAYFLY_COMPONENT_DIR", "no-such")], "no-such", "replica.sha256"),
        (vec![("AWS_LAMBDA_INITIALIZATION_TYPE", "lambda-managed-instances")], "Managed Instances", "not supported"),
    ] {
        let mut function = SimulatedFunction::spawn(&variables, limit)?;
        let output = function.init_error()?;
        ensure!(output.contains(name) && output.contains(bound), "{output}");
        ensure!(function.exit_code()? == Some(1));
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn requests_fail_until_the_broker_is_reachable() -> Result<()> {
    let held = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let proxy_address: SocketAddr = held.local_addr()?;
    drop(held);
    let url = broker_url()?;
    let (user, host) = url.split_once('@').context("a user in the URL")?;
    let (host, vhost) = host.split_once('/').unwrap_or((host, ""));
    let real = host.to_socket_addrs()?.next().context("an address")?;
    let broker = format!("{user}@{proxy_address}/{vhost}");
    let function = SimulatedFunction::start(&fresh_cluster("lambda"), &[("DAYFLY_BROKER", &broker)])?;
    for _ in 0..2 {
        for response in [function.get("/v1/status")?, function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?] {
            ensure!(response.status == 503 && response.code()? == "no_replica", "{response:?}");
            ensure!(response.header("retry-after") == Some("1"));
            ensure!(String::from_utf8_lossy(&response.body).contains("broker cannot be reached"), "{response:?}");
        }
        function.await_frozen()?;
    }
    let InvocationResult::Error(kind, _) = function.invoke(json!({"wake": {"seconds": 1}}))? else {
        anyhow::bail!("expected an error")
    };
    ensure!(kind == "Dayfly.NoReplica");
    throttle_on(TcpListener::bind(proxy_address)?, real, u64::MAX);
    ensure!(function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?.value()? == json!(["x"]));
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn frames_from_an_event_source_are_merged() -> Result<()> {
    let cluster = fresh_cluster("lambda");
    // Capture all broadcasts in a queue, like the one from which a Lambda event source mapping
    // would read.
    let bodies = tokio().block_on(async {
        let broker = AmqpBroker::new(AmqpConfig::new(broker_url()?, cluster.as_str()))?;
        let attachment = Attachment { name: "tap".to_owned(), retention_ms: 7_200_000 };
        let mut link = AmqpClient::connect(&broker, attachment).await?;
        let writer = tokio().spawn_blocking({
            let cluster = cluster.clone();
            move || {
                let function = SimulatedFunction::start(&cluster, &[("DAYFLY_BROKER_LOG", "false")])?;
                function.post("/v1/data/gset/k", &json!({"add": ["x"]}))?.value()?;
                function.await_frozen()?;
                function.kill()
            }
        });
        writer.await??;
        let mut bodies = Vec::new();
        while let Ok(event) = tokio::time::timeout(Duration::from_secs(1), link.next()).await {
            if let SessionEvent::Delivered(delivery) = event? {
                bodies.push(delivery.body);
            }
        }
        link.retire().await;
        anyhow::Ok(bodies)
    })?;
    ensure!(!bodies.is_empty());
    // The only replica that had the write has been killed, so a new replica starts without the
    // write.
    let function = SimulatedFunction::start(&cluster, &[("DAYFLY_BROKER_LOG", "false")])?;
    bootstrap(&function)?;
    ensure!(function.get("/v1/data/gset/k")?.status == 404);
    let mut messages: Vec<Value> = bodies
        .iter()
        .map(|body| json!({"basicProperties": {}, "redelivered": false, "data": STANDARD.encode(body)}))
        .collect();
    messages.push(json!({"basicProperties": {}, "redelivered": false, "data": "!"}));
    messages.push(json!({"basicProperties": {}, "redelivered": false, "data": STANDARD.encode("no frame")}));
    let event = json!({"eventSource": "aws:rmq", "rmqMessagesByQueue": {"tap::/": messages}});
    let InvocationResult::Success(response) = function.invoke(event)? else { anyhow::bail!("expected a response") };
    ensure!(response == json!({"received": bodies.len() + 1, "broken": 1}), "{response}");
    ensure!(function.get("/v1/data/gset/k")?.value()? == json!(["x"]));
    function.kill()
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn functions_that_are_frozen_most_of_the_time_converge() -> Result<()> {
    const FUNCTIONS: usize = 10;
    let cluster = fresh_cluster("lambda");
    // A replica that asks its frozen peers for a repair is not idle, and runs until the time limit.
    let (code, limit) = (FunctionCode::default(), Duration::from_secs(20));
    let functions: Vec<SimulatedFunction> = (0..FUNCTIONS)
        .map(|_| SimulatedFunction::start_with_timeout(&code, &cluster, &[("DAYFLY_LINGER", "quiet:0.1")], limit))
        .collect::<Result<_>>()?;
    let (count, rounds) = (FUNCTIONS as u64, 3);
    for round in 0..rounds {
        for (number, function) in functions.iter().enumerate() {
            let element = format!("{round}-{number}");
            function.post("/v1/data/gset/k", &json!({"add": [element]}))?.value()?;
            function.post("/v1/data/pncounter/n", &json!({"increment": 1}))?.value()?;
        }
    }
    // Wake each Lambda replica separately with a request. Each is frozen again afterwards.
    await_that("the functions converge", || {
        let read = |function: &SimulatedFunction| {
            let set = function.get("/v1/data/gset/k")?.value()?;
            let elements = set.as_array().map_or(0, Vec::len) as u64;
            Ok(elements == rounds * count && function.get("/v1/data/pncounter/n")?.value()? == json!(rounds * count))
        };
        let agree = functions.iter().map(read).collect::<Result<Vec<bool>>>()?;
        Ok(agree.into_iter().all(|agrees| agrees))
    })?;
    functions.into_iter().try_for_each(SimulatedFunction::kill)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn graceful_shutdown_leaves_cluster_and_deletes_inbox() -> Result<()> {
    let cluster = fresh_cluster("shutdown");
    let other = SimulatedFunction::start(&cluster, &[])?;
    bootstrap(&other)?;
    // Retry, because the half second allowed for shutdown may be too short on a busy machine.
    let mut attempts = 0;
    let name = loop {
        let function = SimulatedFunction::start(&cluster, &[])?;
        let name = bootstrap(&function)?["replica"].as_str().context("no name")?.to_owned();
        function.await_frozen()?;
        let code = function.shut_down()?;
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

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn public_url_is_closed_unless_anonymous_callers_are_allowed() -> Result<()> {
    let mut event =
        url_event(&TestRequest { method: "GET".into(), path: "/v1/export".into(), ..TestRequest::default() });
    event["requestContext"]["authorizer"] = Value::Null;
    for (variables, status) in [(&[][..], 403), (&[("DAYFLY_ALLOW_ANONYMOUS", "true")], 200)] {
        let function = SimulatedFunction::start(&fresh_cluster("lambda"), variables)?;
        ensure!(read_response(&function.invoke(event.clone())?.response()?)?.status == status);
        ensure!(function.get("/v1/export")?.status == 200, "a signed request is served");
    }
    Ok(())
}
