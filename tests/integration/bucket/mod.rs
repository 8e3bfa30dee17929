//! Tests the guarantees of `docs/guides/object-store.md` with the real binaries, RabbitMQ and an
//! S3-compatible server.

mod backup;
mod garage;
mod log;
mod transient;

use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_test_support::poll::await_that;
use dayfly_test_support::throttle::OutageProxy;
use dayfly_tests::application::broker_address;
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::counter::CounterFunction;
use dayfly_tests::function::SimulatedFunction;
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use dayfly_tests::process::{DayflyProcess, program_file};
use dayfly_tests::rejecting_proxy::Rejection;
use serde_json::{Value, json};

use self::garage::Garage;

const DATA: &str = "s3://state/some/prefix";
const VISITS: &str = "/v1/data/gcounter/visits";
/// Flags that disable periodic saves, so that data is saved only to acknowledge a write.
const SAVE_ON_WRITE_ONLY: [&str; 4] = ["--confirm", "stored", "--save-seconds", "0"];

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn stored_writes_survive_killing_all_nodes() -> Result<()> {
    let garage = &Garage::start()?;
    let cluster = fresh_cluster("bucket");
    let start = |name| NodeProcess::start_in_process_group(program(garage)?, &cluster, name, &SAVE_ON_WRITE_ONLY);
    let nodes = [start("a")?, start("b")?, start("c")?];
    nodes.iter().try_for_each(NodeProcess::await_ready)?;
    thread::scope(|scope| {
        let clients: Vec<_> =
            nodes.iter().cycle().take(6).map(|node| scope.spawn(|| increment_times(node.url(), 40))).collect();
        clients.into_iter().try_for_each(|client| client.join().expect("a client thread panicked"))
    })?;
    drop(nodes);
    // Restart without RabbitMQ, so that the data can only come from the bucket.
    expect_visits(&up(garage, &["--cluster", &cluster])?, 240)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn bucket_replaces_the_log_on_a_broker_without_streams() -> Result<()> {
    let (garage, cluster, broker) = (&Garage::start()?, fresh_cluster("bucket"), Rejection::Stream.start_proxy()?);
    let arguments = ["--broker", &broker, "--cluster", &cluster];
    let doctor = program(garage)?.arg("doctor").args(arguments).output()?;
    ensure!(doctor.status.success(), "{doctor:?}");
    increment_times(up(garage, &arguments)?.url(), 1)?;
    let function = function(garage, &cluster, &[("DAYFLY_BROKER", &broker)])?;
    ensure!(function.post(VISITS, &json!({"increment": 1}))?.value()? == 2);
    function.kill()?;
    expect_visits(&up(garage, &["--cluster", &cluster])?, 2)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn stored_writes_survive_killing_a_local_cluster() -> Result<()> {
    let garage = &Garage::start()?;
    for run in 1..=3 {
        let cluster = up(garage, &[&SAVE_ON_WRITE_ONLY[..], &["--ephemeral", "--mean-life", "0"]].concat())?;
        (1..=3).try_for_each(|replica| increment_times(&format!("{}/replicas/local-{replica}", cluster.url()), run))?;
    }
    expect_visits(&up(garage, &[])?, 18)?;
    let other = up(garage, &["--cluster", "other"])?;
    expect(&RawHttpClient::new(other.url())?.get(VISITS)?, 404, "")
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn stored_writes_survive_killing_functions() -> Result<()> {
    let garage = &Garage::start()?;
    let cluster = fresh_cluster("bucket");
    // A Lambda replica also saves its state just before it is frozen. Keep it running for 30 s
    // after each response, so that it is killed before that save can hide a lost write.
    let settings = [("DAYFLY_CONFIRM", "stored"), ("DAYFLY_LINGER", "30")];
    for visits in 1..=3 {
        let function = function(garage, &cluster, &settings)?;
        let response = function.post(VISITS, &json!({"increment": 1}))?;
        function.kill()?;
        expect(&response, 200, &format!("\"value\":{visits}"))?;
    }
    expect_visits(&up(garage, &["--cluster", &cluster])?, 3)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn bucket_at_a_custom_endpoint_can_be_a_virtual_host() -> Result<()> {
    let (garage, cluster) = (&Garage::start_virtual()?, fresh_cluster("bucket"));
    let settings = [("DAYFLY_DATA", "s3://127/prefix"), ("DAYFLY_BUCKET_ADDRESSING", "virtual")];
    let variables = [&garage.variables()[..], &settings, &[("DAYFLY_CONFIRM", "stored")]].concat();
    let function = SimulatedFunction::start(&cluster, &variables)?;
    expect(&function.post(VISITS, &json!({"increment": 3}))?, 200, "")?;
    function.kill()?;

    let mut program = program(garage)?;
    program.envs(settings);
    let arguments = ["up", "--json", "--listen", "127.0.0.1:0", "--cluster", &cluster];
    expect_visits(&DayflyProcess::listening_in_process_group(program, &arguments)?, 3)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn function_saves_trigger_write_before_long_poll_returns() -> Result<()> {
    let garage = &Garage::start()?;
    let cluster = fresh_cluster("bucket");
    let settings = [("DAYFLY_CONFIRM", "stored"), ("DAYFLY_LINGER", "30")];
    let function = function(garage, &cluster, &settings)?;
    let trigger = json!({
        "when": {"type": "gcounter", "key": "shown", "until": 1},
        "write": [{"type": "gcounter", "key": "visits", "increment": 1}],
    });
    let request =
        |method: &str, path: &str| TestRequest { method: method.into(), path: path.into(), ..TestRequest::default() };
    expect(
        &function.request(&TestRequest { body: trigger.to_string().into(), ..request("PUT", "/v1/triggers/t") })?,
        204,
        "",
    )?;
    expect(&function.post("/v1/data/gcounter/shown", &json!({"increment": 1}))?, 200, "")?;
    let headers = vec![("prefer".to_owned(), "wait=20".to_owned())];
    let read = function.request(&TestRequest { query: "until=1".into(), headers, ..request("GET", VISITS) })?;
    function.kill()?;
    expect(&read, 200, "\"value\":1")?;
    // The value alone would not reveal a lost write, because the trigger would fire again and
    // restore it. So read with the earlier session token, which only the original write satisfies.
    let after = [("dayfly-after".to_owned(), read.header("dayfly-context").context("no session token")?.into())];
    let successor = up(garage, &["--cluster", &cluster])?;
    expect(&RawHttpClient::new(successor.url())?.send("GET", VISITS, &after, b"")?, 200, "\"value\":1")
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn function_saves_before_freeze_and_needs_bucket_to_start() -> Result<()> {
    let garage = &Garage::start()?;
    let cluster = fresh_cluster("bucket");
    let first = function(garage, &cluster, &[])?;
    expect(&first.post(VISITS, &json!({"increment": 7}))?, 200, "")?;
    first.await_frozen()?;
    first.kill()?;
    garage.permit("deny --read")?;
    let second = function(garage, &cluster, &[])?;
    expect(&second.get(VISITS)?, 503, "cannot be listed: AccessDenied")?;
    garage.permit("allow --read")?;
    expect(&second.get(VISITS)?, 200, "\"value\":7")
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn cold_function_serves_its_bucket_without_the_broker() -> Result<()> {
    let (garage, cluster, broker) = (&Garage::start()?, fresh_cluster("bucket"), broker_url()?);
    let address = broker_address(&broker)?;
    let proxy = OutageProxy::to(address.parse()?)?;
    let proxied = broker.replace(&address, &proxy.address().to_string());
    let settings = [("DAYFLY_BROKER", &*proxied), ("DAYFLY_CONFIRM", "stored")];
    let first = function(garage, &cluster, &settings)?;
    proxy.cut();
    expect(&first.get(VISITS)?, 503, "no_replica")?;
    proxy.restore();
    expect(&first.post(VISITS, &json!({"increment": 7}))?, 200, "")?;
    first.kill()?;
    proxy.cut();
    let second = function(garage, &cluster, &settings)?;
    let read = second.get(VISITS)?;
    ensure!(read.value()? == 7 && read.header("dayfly-complete").is_none(), "{read:?}");
    proxy.restore();
    await_that("a write is confirmed", || Ok(second.post(VISITS, &json!({"increment": 1}))?.status == 200))
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn unsaved_writes_are_hidden_until_hung_store_recovers() -> Result<()> {
    let garage = &Garage::start()?;
    let cluster = up(garage, &["--confirm", "stored", "--replicas", "1", "--save-seconds", "1"])?;
    let mut client = RawHttpClient::new(cluster.url())?;
    increment_times(cluster.url(), 1)?;
    let stored_root = root(&cluster)?;
    garage.signal("-STOP")?;
    expect_visits(&cluster, 1)?;
    let began = Instant::now();
    thread::scope(|scope| {
        let joiner = scope.spawn(|| expect_startup_failure(&mut program(garage)?, 1, "did not respond in time"));
        let writer = scope.spawn(|| expect(&increment(cluster.url())?, 503, "the write could not be saved"));
        await_that("the write is applied", || Ok(root(&cluster)? != stored_root))?;
        ensure!(!writer.is_finished(), "the status waited for the store");
        expect(&RawHttpClient::new(cluster.url())?.get(VISITS)?, 503, "writes that could not be saved")?;
        [joiner, writer].into_iter().try_for_each(|it| it.join().expect("a client thread panicked"))
    })?;
    ensure!(began.elapsed() < Duration::from_secs(30), "the requests waited for {:?}", began.elapsed());
    await_that("the replica is not ready", || Ok(expect(&client.get("/readyz")?, 503, "not_stored").is_ok()))?;
    garage.signal("-CONT")?;
    await_that("the replica saves again", || Ok(client.get("/readyz")?.status == 200))?;
    drop(cluster);
    expect_visits(&up(garage, &[])?, 2)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn bucket_size_stays_bounded_across_restarts() -> Result<()> {
    let garage = &Garage::start()?;
    const VALUE_BYTES: u64 = 50_000;
    const KEYS: u64 = 4;
    for run in 0..6 {
        let cluster = up(garage, &["--save-seconds", "0.1"])?;
        let value = json!({"set": run.to_string().repeat(VALUE_BYTES as usize)}).to_string();
        for key in 0..KEYS {
            let path = format!("/v1/data/lwwregister/{key}");
            expect(&RawHttpClient::new(cluster.url())?.send("POST", &path, &[], value.as_bytes())?, 200, "")?;
        }
        increment_times(cluster.url(), 1)?;
        cluster.shut_down()?;
    }
    let cluster = up(garage, &["--save-seconds", "0.1"])?;
    let state = KEYS * VALUE_BYTES;
    await_that("the bucket is merged", || Ok((state..2 * state).contains(&garage.bytes()?)))?;
    drop(cluster);
    expect_visits(&up(garage, &[])?, 6)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn bucket_is_resealed_after_key_rotation() -> Result<()> {
    let garage = &Garage::start()?;
    let key = || {
        anyhow::Ok(
            String::from_utf8(Command::new(program_file()?).args(["token", "key"]).output()?.stdout)?.trim().to_owned(),
        )
    };
    let (old, new) = (key()?, key()?);
    let cluster = up(garage, &["--cluster-keys", &old])?;
    increment_times(cluster.url(), 2)?;
    cluster.shut_down()?;
    expect_startup_failure(program(garage)?.env("DAYFLY_CLUSTER_KEYS", &new), 1, "key")?;
    up(garage, &["--cluster-keys", &format!("{new},{old}")])?.shut_down()?;
    expect_visits(&up(garage, &["--cluster-keys", &new])?, 2)
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn unusable_bucket_is_reported_with_the_cause() -> Result<()> {
    let garage = &Garage::start()?;
    let profile = garage.profile()?;
    for (variable, value, code, reason) in [
        ("DAYFLY_DATA", "s3://missing/x", 1, "s3://missing/x/local cannot be listed: NoSuchBucket"),
        ("DAYFLY_DATA", "s3://state--use1-az4--x-s3/x", 2, "use a general purpose bucket"),
        ("DAYFLY_DATA", "s4://state", 2, "s3://BUCKET/PREFIX"),
        ("DAYFLY_DATA", "s3:///x", 2, "s3://BUCKET/PREFIX"),
        ("AWS_SECRET_ACCESS_KEY", "wrong", 1, "check the credentials"),
        ("AWS_SESSION_TOKEN", "two\nlines", 1, "line break"),
        ("AWS_REGION", "elsewhere", 1, "set bucket-region to the bucket's"),
        ("AWS_ENDPOINT_URL_S3", "127.0.0.1", 2, "AWS_ENDPOINT_URL_S3 must be http"),
    ] {
        expect_startup_failure(program(garage)?.env(variable, value), code, reason)?;
    }
    expect_startup_failure(
        program(garage)?.env("DAYFLY_DATA", ":memory:").env("DAYFLY_CONFIRM", "stored"),
        2,
        "only with data",
    )?;
    garage.permit("deny --write")?;
    // At startup the host lists the bucket, and then tests write access. A write error therefore
    // shows that the listing succeeded with the profile's credentials.
    let mut by_profile = program(garage)?;
    by_profile.env_remove("AWS_ACCESS_KEY_ID").env("AWS_SHARED_CREDENTIALS_FILE", profile).env("AWS_PROFILE", "dayfly");
    expect_startup_failure(&mut by_profile, 1, "cannot be written: AccessDenied")?;
    garage.signal("-KILL")?;
    expect_startup_failure(&mut program(garage)?, 1, "127.0.0.1 cannot be reached")
}

#[test]
#[ignore = "needs RabbitMQ and Garage: cargo xtask test --ci"]
fn short_invocation_saves_its_write_before_the_freeze() -> Result<()> {
    let (garage, cluster, path) = (&Garage::start()?, fresh_cluster("short"), "/v1/data/gcounter/n");
    for counts in [1..4, 4..5] {
        let function = function(garage, &cluster, &[("DAYFLY_LINGER", "confirmed"), ("DAYFLY_SAVE_SECONDS", "0")])?;
        for count in counts {
            assert_eq!(function.post(path, &json!({"increment": 1}))?.value()?, count);
            assert_eq!(function.get(path)?.value()?, count);
        }
        function.kill()?;
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ, Garage and the packaged hosts: cargo xtask test --ci"]
fn cold_start_sends_a_node_what_only_the_bucket_has() -> Result<()> {
    let garage = &Garage::start()?;
    let settings = [("DAYFLY_DATA", DATA), ("DAYFLY_CONFIRM", "stored"), ("DAYFLY_FILL_MS", "30000")];
    for invoke in [invoke_new_function, invoke_new_layer] {
        let cluster = fresh_cluster("bucket");
        let first = function(garage, &cluster, &settings[1..])?;
        first.post(VISITS, &json!({"increment": 1}))?.value()?;
        first.kill()?;
        let node = NodeProcess::start(&cluster, "node", &[])?;
        node.await_ready()?;
        let variables = [&garage.variables()[..], &settings].concat();
        let _second = invoke(&cluster, &variables)?;
        await_that("the node has the write", || Ok(node.client()?.get(VISITS)?.json()?["value"] == 1))?;
        node.leave()?;
    }
    Ok(())
}

fn invoke_new_function(cluster: &str, variables: &[(&str, &str)]) -> Result<SimulatedFunction> {
    let function = SimulatedFunction::start(cluster, variables)?;
    function.get(VISITS)?;
    Ok(function)
}

fn invoke_new_layer(cluster: &str, variables: &[(&str, &str)]) -> Result<SimulatedFunction> {
    let function = SimulatedFunction::start_code(&CounterFunction::Layer.code()?, cluster, variables)?;
    function.invoke(json!({"op": "read"}))?.response()?;
    Ok(function)
}

fn program(garage: &Garage) -> Result<Command> {
    let mut command = Command::new(program_file()?);
    command.envs(garage.variables()).env("DAYFLY_DATA", DATA);
    Ok(command)
}

/// Starts `dayfly up` on the bucket. Dropping the process sends it SIGKILL.
fn up(garage: &Garage, arguments: &[&str]) -> Result<DayflyProcess> {
    DayflyProcess::listening_in_process_group(
        program(garage)?,
        &[&["up", "--json", "--listen", "127.0.0.1:0"], arguments].concat(),
    )
}

fn function(garage: &Garage, cluster: &str, settings: &[(&str, &str)]) -> Result<SimulatedFunction> {
    SimulatedFunction::start(cluster, &[&garage.variables()[..], &[("DAYFLY_DATA", DATA)], settings].concat())
}

/// Checks that `dayfly up` exits with `code` and prints `reason`, without leaking the secret key.
fn expect_startup_failure(program: &mut Command, code: i32, reason: &str) -> Result<()> {
    let mut child = program.args(["up", "--listen", "127.0.0.1:0"]).stderr(Stdio::piped()).spawn()?;
    let ended = await_that(reason, || Ok(child.try_wait()?.is_some()));
    child.kill()?;
    let output = child.wait_with_output()?;
    let stderr = String::from_utf8(output.stderr)?;
    ensure!(
        output.status.code() == Some(code) && stderr.contains(reason),
        "{}, and no {reason:?} in: {stderr}",
        output.status
    );
    ensure!(!stderr.contains(garage::SECRET), "{stderr}");
    ended
}

fn increment(url: &str) -> Result<TestResponse> {
    RawHttpClient::new(url)?.send("POST", VISITS, &[], br#"{"increment":1}"#)
}

fn increment_times(url: &str, times: u64) -> Result<()> {
    (0..times).try_for_each(|_| expect(&increment(url)?, 200, ""))
}

/// Returns the state digest of a single-replica cluster.
fn root(cluster: &DayflyProcess) -> Result<Value> {
    Ok(RawHttpClient::new(cluster.url())?.get("/v1/status")?.json()?["root"].take())
}

fn expect_visits(cluster: &DayflyProcess, visits: u64) -> Result<()> {
    let read: Value = serde_json::from_slice(&RawHttpClient::new(cluster.url())?.get(VISITS)?.body)?;
    ensure!(read["value"] == visits, "{read}, not {visits}");
    Ok(())
}

fn expect(response: &TestResponse, status: u16, text: &str) -> Result<()> {
    let body = String::from_utf8_lossy(&response.body);
    ensure!(response.status == status && body.contains(text), "{} {body}, not {status} {text}", response.status);
    Ok(())
}
