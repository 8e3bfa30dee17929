//! Tests the scheduler `dayfly keep` on a simulated Lambda platform that reclaims environments, and
//! a cluster that mixes Lambda and native replicas. Both tests use a real RabbitMQ.

use std::collections::BTreeSet;
use std::env;
use std::io::{BufRead, BufReader};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::poll::await_that;
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::node::{NodeProcess, fresh_cluster, settle};
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformServer, LambdaPlatformSettings};
use dayfly_tests::process::program_file;
use serde_json::{Value, json};

const POLL: Duration = Duration::from_millis(100);
/// Number of replicas that `dayfly keep` is configured to keep awake.
const KEPT: usize = 4;

/// A loopback address on which the OS picks a free port.
const LOOPBACK_ANY_PORT: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(Ipv4Addr::LOCALHOST), 0);

/// Reads a whole number of seconds from an environment variable, with a default if it is unset.
fn seconds(variable: &str, default_value: u64) -> Result<u64> {
    match env::var(variable) {
        Ok(text) => text.parse().with_context(|| format!("{variable}: {text:?} is not a number of seconds")),
        Err(_) => Ok(default_value),
    }
}

fn json_of(response: &TestResponse) -> Result<Value> {
    ensure!(response.status == 200, "{} {}", response.status, String::from_utf8_lossy(&response.body));
    Ok(serde_json::from_slice(&response.body)?)
}

fn request(method: &str, path: &str, body: &Value) -> TestRequest {
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    TestRequest { method: method.into(), path: path.into(), body, ..TestRequest::default() }
}

/// A running `dayfly keep --json` process, which is killed on drop.
struct KeeperCommand {
    child: Child,
    events: Arc<Mutex<Vec<Value>>>,
}

impl KeeperCommand {
    fn start(arguments: &[&str]) -> Result<Self> {
        let mut command = Command::new(program_file()?);
        command.args(["keep", "--json"]).args(arguments).stdin(Stdio::null()).stdout(Stdio::piped());
        let mut child = command.spawn()?;
        let out = child.stdout.take().context("its output is piped")?;
        let events = Arc::new(Mutex::new(Vec::new()));
        let sink = Arc::clone(&events);
        thread::spawn(move || {
            for line in BufReader::new(out).lines().map_while(Result::ok) {
                let value = serde_json::from_str(&line).unwrap_or(Value::String(line));
                sink.lock().unwrap_or_else(PoisonError::into_inner).push(value);
            }
        });
        Ok(Self { child, events })
    }

    /// Returns the JSON lines printed so far whose `event` field equals `event`.
    fn events(&self, event: &str) -> Vec<Value> {
        let events = self.events.lock().unwrap_or_else(PoisonError::into_inner);
        events.iter().filter(|line| line["event"] == event).cloned().collect()
    }

    /// Stops `dayfly keep` with SIGINT, and returns the last status that it printed.
    fn stop(mut self) -> Result<Value> {
        let sent = Command::new("kill").args(["-INT", &self.child.id().to_string()]).status()?;
        ensure!(sent.success(), "cannot send SIGINT to the keeper");
        let mut ended = None;
        await_that("the keeper ends", || {
            ended = self.child.try_wait()?;
            Ok(ended.is_some())
        })?;
        ensure!(ended.is_some_and(|ended| ended.success()), "the keeper ended with {ended:?}");
        // The reader thread may not have read the last output lines yet.
        await_that("the keeper reports its exit", || Ok(!self.events("ended").is_empty()))?;
        self.events("status").pop().context("the keeper printed no status")
    }
}

impl Drop for KeeperCommand {
    fn drop(&mut self) {
        // Ignore errors, since the process may have exited already.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

fn names(platform: &LambdaPlatform) -> BTreeSet<String> {
    platform.stats().environments.into_iter().map(|environment| environment.name).collect()
}

/// `dayfly keep`, which invokes functions so that some replicas are always awake, prevents data
/// loss on a platform that reclaims every environment at a fixed age. `tests/README.md` lists the
/// variables that make this test run longer.
#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn value_outlives_every_environment() -> Result<()> {
    let duration = Duration::from_secs(seconds("DAYFLY_KEEPER_LASTS", 60)?);
    let woken = seconds("DAYFLY_KEEPER_SECONDS", 5)?;
    let reclaim = seconds("DAYFLY_KEEPER_RECLAIM", 12)?;
    let cluster = fresh_cluster("keeper");
    let reclaim_after = Some(Duration::from_secs(reclaim));
    let platform = LambdaPlatform::start(LambdaPlatformSettings {
        reclaim_after,
        ..LambdaPlatformSettings::for_cluster(&cluster)
    });
    let front = LambdaPlatformServer::listen(&platform, LOOPBACK_ANY_PORT)?;
    let (url, seconds) = (front.url(), woken.to_string());
    let target = format!("lambda:dayfly@local={KEPT}");
    let flags = ["--endpoint-url", &url, "--seconds", &seconds, "--memory-mb", "256", "--every", "1"];
    let keeper = KeeperCommand::start(&[&[target.as_str()][..], &flags].concat())?;
    let complete = |line: &&Value| line["complete"] == true;
    await_that("four replicas are complete", || Ok(keeper.events("woken").iter().filter(complete).count() >= KEPT))?;

    let mut client = RawHttpClient::new(&url)?;
    let body = br#"{"increment":7}"#;
    let headers = [("content-type".to_owned(), b"application/json".to_vec())];
    let written = client.send("POST", "/v1/data/pncounter/start", &headers, body)?;
    ensure!(json_of(&written)?["value"] == 7, "{written:?}");
    let first = names(&platform);
    let until = Instant::now() + duration;
    while Instant::now() < until {
        let lost = keeper.events("nobody_holds");
        ensure!(lost.is_empty(), "{lost:?} {:?}", platform.stats());
        thread::sleep(POLL);
    }

    // The read goes to a thawed replica or to a new one, which must bootstrap first.
    let mut read = Value::Null;
    await_that("a complete replica reads", || {
        let response = client.get("/v1/data/pncounter/start")?;
        if response.header("dayfly-complete") == Some("false") {
            return Ok(false);
        }
        read = json_of(&response)?["value"].clone();
        Ok(true)
    })?;
    ensure!(read == 7, "{read} of 7 is left");
    let last = names(&platform);
    ensure!(last.is_disjoint(&first), "{last:?} are still those of the start: {first:?}");
    let awake = |status: &Value| status["targets"][0]["awake"].as_u64().unwrap_or_default();
    await_that("four replicas are awake", || Ok(keeper.events("status").last().map(awake) >= Some(KEPT as u64)))?;
    ensure!(keeper.events("nobody_holds").is_empty());
    // Find the lowest number of running replicas after that number first reached `KEPT`.
    let least = keeper.events("status").iter().map(awake).skip_while(|awake| *awake < KEPT as u64).min();
    let least = least.unwrap_or_default();
    let last_status = keeper.stop()?;
    platform.await_idle()?;
    let snapshot = platform.stats();
    let kept = &last_status["targets"][0];
    eprintln!(
        "kept {KEPT} replicas for {} s, each woken for {seconds} s and reclaimed at {reclaim} s, \
         at least {least} awake: {} environments started, {} reclaimed, {} exited unexpectedly; \
         {} requests, {} throttled, {} errors, {:.1} GB-s billed. The keeper: {kept}",
        duration.as_secs(),
        snapshot.bill.cold_starts,
        snapshot.bill.reclaimed,
        snapshot.bill.died,
        snapshot.bill.requests,
        snapshot.bill.throttled,
        snapshot.bill.errors,
        snapshot.gb_s,
    );
    ensure!(last_status["held"] == true && kept["wanted"] == KEPT, "{last_status}");
    ensure!(kept["handed_on"].as_u64() > Some(0), "{last_status}");
    ensure!(snapshot.bill.reclaimed >= first.len() as u64 && snapshot.bill.died == 0, "{snapshot:?}");
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn functions_and_native_replicas_are_one_cluster() -> Result<()> {
    const FUNCTIONS: usize = 3;
    let cluster = fresh_cluster("mixed");
    let nodes = ["one", "two"].map(|name| NodeProcess::start(&cluster, name, &[]));
    let nodes: Vec<NodeProcess> = nodes.into_iter().collect::<Result<_>>()?;
    for node in &nodes {
        node.await_ready()?;
    }
    let platform = LambdaPlatform::start(LambdaPlatformSettings::for_cluster(&cluster));
    let wake_all = || platform.wake_at_once(FUNCTIONS, 4);
    let woken = wake_all()?;
    let replicas: BTreeSet<&str> = woken.iter().filter_map(|response| response["replica"].as_str()).collect();
    ensure!(replicas.len() == FUNCTIONS, "{woken:?}");

    // A Lambda environment keeps running briefly after a response and accepts no event meanwhile.
    // Wait until it is idle, or the next request would start a new environment.
    platform.await_idle()?;
    // Native replicas must see the writes of the Lambda replicas, and vice versa.
    json_of(&platform.request(&request("POST", "/v1/data/orset/tags", &json!({"add": ["lambda"]})))?)?;
    for node in &nodes {
        let operation = request("POST", "/v1/data/orset/tags", &json!({"add": [node.name()]}));
        json_of(&node.client()?.request(&operation)?)?;
    }
    let all = json!(["lambda", "one", "two"]);
    let has_all = |response: &TestResponse| Ok(response.status == 200 && json_of(response)?["value"] == all);
    for node in &nodes {
        await_that("a native replica has all writes", || has_all(&node.client()?.get("/v1/data/orset/tags")?))?;
    }
    // Each request goes to the environment that has been frozen longest, so this loop reaches all
    // of them.
    platform.await_idle()?;
    let mut responders = BTreeSet::new();
    for _ in 0..FUNCTIONS {
        await_that("a function has all writes", || {
            let response = platform.request(&request("GET", "/v1/data/orset/tags", &Value::Null))?;
            responders.extend(response.header("dayfly-replica").map(str::to_owned));
            has_all(&response)
        })?;
        platform.await_idle()?;
    }
    ensure!(
        responders.iter().map(String::as_str).collect::<BTreeSet<_>>() == replicas,
        "{responders:?} of {replicas:?}"
    );

    await_that("all replicas converge", || {
        let root = json!(settle(&nodes.iter().collect::<Vec<_>>(), TIMEOUT)?);
        let woken = wake_all()?;
        platform.await_idle()?;
        Ok(woken.iter().all(|response| response["complete"] == true && response["root"] == root))
    })?;
    let snapshot = platform.stats();
    ensure!(snapshot.bill.cold_starts == FUNCTIONS as u64 && snapshot.bill.errors == 0, "{snapshot:?}");
    Ok(())
}
