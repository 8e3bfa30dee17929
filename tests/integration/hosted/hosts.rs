//! Runs the same checks of triggers, watches, bounded counters and idempotency on every host.

use std::fs::{self, File};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use dayfly_common::aws::sigv4::{KeyPair, SignableRequest, sign};
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{self, SpinApplication, SpinStateDirectory};
use dayfly_tests::bucket_only::BucketHost;
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformServer, LambdaPlatformSettings};
use dayfly_tests::process::{DayflyProcess, program_file};
use dayfly_tests::program::UpProcess;
use dayfly_tests::seaweedfs;
use serde_json::{Value, json};

use crate::hosted::hook::{Hook, RecordedCall};
use crate::hosted::{expect, idempotency, json_of, send_request, watches};

/// Dummy AWS credentials.
const KEYS: [(&str, &str); 3] =
    [("AWS_ACCESS_KEY_ID", "AKIDTEST"), ("AWS_SECRET_ACCESS_KEY", "made/up"), ("AWS_SESSION_TOKEN", "token+/=")];
const KEY_PAIR: KeyPair<'static> =
    KeyPair { access_key_id: KEYS[0].1, secret_access_key: KEYS[1].1, session_token: Some(KEYS[2].1) };
const FUNCTION: &str = "arn:aws:lambda:eu-west-1:123456789012:function:withdraw";

/// Two webhook receivers that are listed in `trigger-hosts`, and one that is not.
struct Hooks {
    first: Hook,
    second: Hook,
    unlisted: Hook,
    /// The credentials with which the host signs an invocation.
    keys: KeyPair<'static>,
}

impl Hooks {
    fn start() -> Result<Self> {
        Ok(Self { first: Hook::start()?, second: Hook::start()?, unlisted: Hook::start()?, keys: KEY_PAIR })
    }

    fn listed(&self) -> String {
        format!("{},{}", self.first.host(), self.second.host())
    }
}

/// Defines a trigger on the counter `shown`.
fn define(url: &str, name: &str, action: &str, what: Value) -> Result<()> {
    let definition = json!({"when": {"type": "gcounter", "key": "shown", "until": 3}, action: what});
    expect(url, "PUT", &format!("/v1/triggers/{name}"), &definition, 204).map(drop)
}

fn reach_threshold(url: &str) -> Result<()> {
    expect(url, "POST", "/v1/data/gcounter/shown", &json!({"increment": 3}), 200).map(drop)
}

fn trigger(url: &str, name: &str) -> Result<Value> {
    Ok(json_of(&send_request(url, "GET", &format!("/v1/triggers/{name}"), &[], &Value::Null)?))
}

/// Waits until the trigger `name` is in the state `done`, and returns its status.
fn await_done(url: &str, name: &str) -> Result<Value> {
    let mut last = Value::Null;
    let is_done = await_that(name, || {
        last = trigger(url, name)?;
        Ok(last["state"] == "done")
    });
    is_done.with_context(|| last.to_string()).map(|()| last)
}

/// Waits until the trigger `name` reports an error that contains `reason`.
fn await_failure(url: &str, name: &str, reason: &str) -> Result<()> {
    let has_failed = || Ok(trigger(url, name)?["error"].as_str().is_some_and(|error| error.contains(reason)));
    await_that(name, has_failed).with_context(|| format!("{:?}", trigger(url, name)))
}

fn run_common_checks(url: &str, hooks: &Hooks) -> Result<()> {
    decrements_wait_for_their_leases(url)?;
    watches::streams_report_changes(url)?;
    watches::long_polls_wait(url)?;
    watches::shared_watches_wait(url)?;
    triggers_call(url, hooks)
}

fn decrements_wait_for_their_leases(url: &str) -> Result<()> {
    const PATH: &str = "/v1/data/bcounter/tickets";
    let mut last = expect(url, "POST", PATH, &json!({"increment": 5}), 200)?;
    for (status, left) in [(200, json!(3)), (200, json!(1)), (409, Value::Null)] {
        let after = last.header("dayfly-context").context("a write has a token")?;
        // `dayfly-lease` is an internal header between host and replica, so the host must strip it
        // from client requests. Otherwise the replica would reject the unknown lease id.
        let headers = [("dayfly-after", after), ("prefer", "wait=30"), ("dayfly-lease", "7")];
        last = send_request(url, "POST", PATH, &headers, &json!({"decrement": 2}))?;
        ensure!((last.status, &json_of(&last)["value"]) == (status, &left), "{} {}", last.status, json_of(&last));
    }
    Ok(())
}

fn triggers_call(url: &str, Hooks { first, second, unlisted, keys }: &Hooks) -> Result<()> {
    let to = |path: &str| json!({"url": format!("{}{path}", first.url()), "headers": {"x-key": "open"}});
    define(url, "flaky", "call", to("/flaky?a=b"))?;
    define(url, "near", "call", to(&format!("/to?{}/moved", second.url())))?;
    define(url, "far", "call", to(&format!("/to?{}/moved", unlisted.url())))?;
    define(url, "function", "invoke", json!({"function": FUNCTION, "data": [1], "endpoint": first.url()}))?;
    let forbidden = json!({"when": {"type": "gcounter", "key": "k", "until": 0}, "call": {"url": unlisted.url()}});
    expect(url, "PUT", "/v1/triggers/forbidden", &forbidden, 403)?;
    ensure!(first.calls("/").is_empty(), "a call before the bound was reached");
    reach_threshold(url)?;

    let (id, calls) = (await_done(url, "flaky")?["id"].clone(), first.calls("/flaky"));
    ensure!(calls.len() >= 2, "the call was not retried after a 500");
    for call in calls {
        let event = json!({"id": id, "trigger": "flaky", "when": {"type": "gcounter", "key": "shown", "until": 3}});
        ensure!(serde_json::from_slice::<Value>(&call.body)? == event && call.uri == "/flaky?a=b", "{call:?}");
        ensure!(id == call.header("idempotency-key") && call.header("x-key") == "open", "{call:?}");
        ensure!(call.header("content-type") == "application/json" && call.header("authorization").is_empty());
    }

    let id = await_done(url, "near")?["id"].clone();
    let moved = second.calls("/moved").pop().context("the redirect was not followed")?;
    ensure!(id == moved.header("idempotency-key") && moved.header("x-key").is_empty(), "{moved:?}");
    await_failure(url, "far", "redirect")?;
    ensure!(unlisted.calls("/").is_empty(), "a host was called that is not listed");

    await_done(url, "function")?;
    let invocation = first.calls("/2015-03-31/functions/").pop().context("the function was not invoked")?;
    ensure!(invocation.header("x-amz-invocation-type") == "Event", "{invocation:?}");
    ensure!(serde_json::from_slice::<Value>(&invocation.body)?["data"] == json!([1]), "{invocation:?}");
    ensure!(is_signed(&invocation, *keys)?, "{invocation:?}");
    Ok(())
}

/// Returns whether the request has a valid SigV4 signature made with `keys` in the last five
/// minutes.
fn is_signed(call: &RecordedCall, keys: KeyPair<'_>) -> Result<bool> {
    let (host, path, body) = (call.header("host"), call.uri.path(), &call.body[..]);
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let request =
        SignableRequest { method: "POST", host, path, query: "", body, region: "eu-west-1", service: "lambda", now_s };
    let fits =
        |now_s| sign(SignableRequest { now_s, ..request }, keys).iter().all(|(name, value)| call.header(name) == value);
    Ok((now_s - 300..=now_s).any(fits))
}

fn expect_call_timeout(url: &str, hook: &Hook) -> Result<()> {
    define(url, "never", "call", json!({"url": format!("{}/never", hook.url())}))?;
    await_failure(url, "never", "no response within 10 s")
}

/// Checks that a trigger's pending webhook call keeps the host awake. The test sends no request
/// after the trigger fires, so only the call can keep the host awake.
fn expect_awake_during_call(url: &str, hook: &Hook, await_sleep: impl Fn() -> Result<()>) -> Result<()> {
    await_sleep()?;
    define(url, "slow", "call", json!({"url": format!("{}/slow", hook.url())}))?;
    await_sleep()?;
    reach_threshold(url)?;
    await_sleep()?;
    ensure!(hook.calls("/slow").len() == 1, "the host slept before the call completed");
    let slow = trigger(url, "slow")?;
    ensure!(slow["state"] == "done" && slow["attempts"] == 1, "{slow}");
    Ok(())
}

/// Returns a `dayfly` command that cannot find the AWS credentials of the test environment.
fn program(directory: &SpinStateDirectory) -> Result<Command> {
    let mut command = Command::new(program_file()?);
    for name in KEYS.map(|(name, _)| name).into_iter().chain(["AWS_PROFILE"]) {
        command.env_remove(name);
    }
    command.env("AWS_SHARED_CREDENTIALS_FILE", directory.state().join("none"));
    Ok(command)
}

const UP: [&str; 4] = ["up", "--json", "--listen", "127.0.0.1:0"];

#[test]
fn local_cluster_passes_and_logs_no_call_secrets() -> Result<()> {
    let (hooks, directory) = (Hooks::start()?, SpinStateDirectory::new()?);
    let (mut command, log) = (program(&directory)?, directory.state().join("log"));
    command.envs(KEYS).env("DAYFLY_TRIGGER_HOSTS", hooks.listed()).stderr(File::create(&log)?);
    let cluster = DayflyProcess::listening_in_process_group(command, &[&UP[..], &["--log-level", "trace"]].concat())?;
    run_common_checks(cluster.url(), &hooks)?;
    expect_call_timeout(cluster.url(), &hooks.first)?;
    let preflight = [("origin", "http://localhost:1"), ("access-control-request-method", "PUT")];
    let permission = send_request(cluster.url(), "OPTIONS", "/v1/views/total", &preflight, &Value::Null)?;
    ensure!(permission.header("access-control-allow-methods").is_some_and(|methods| methods.contains("PUT")));
    let foreign =
        send_request(cluster.url(), "PUT", "/v1/views/total", &[("origin", "https://other.example")], &json!({}))?;
    ensure!(foreign.status == 403, "{foreign:?}");
    cluster.shut_down()?;
    let log = fs::read_to_string(log)?;
    ensure!(log.contains("trigger call"), "{log}");
    for secret in ["a=b", "/moved", "x-key", "2015-03-31", KEYS[1].1, KEYS[2].1] {
        ensure!(!log.contains(secret), "the log shows {secret}");
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn node_passes_and_reports_metrics() -> Result<()> {
    let (hooks, directory) = (Hooks::start()?, SpinStateDirectory::new()?);
    let (mut command, file) = (program(&directory)?, directory.state().join("dayfly.toml"));
    command.envs(KEYS);
    fs::write(&file, format!("trigger-hosts = {}", json!([hooks.first.host(), hooks.second.host()])))?;
    let node = NodeProcess::start_in_process_group(
        command,
        &fresh_cluster("hosted"),
        "a",
        &["--config", &file.to_string_lossy()],
    )?;
    node.await_ready()?;
    run_common_checks(node.url(), &hooks)?;
    let metrics = String::from_utf8(node.client()?.get("/metrics")?.body)?;
    for (name, value) in [("views", 1), ("triggers_fired_total", 3), ("leases_granted_total", 2), ("leases_open", 0)] {
        ensure!(metrics.contains(&format!("\ndayfly_{name}{{replica=\"a\"}} {value}\n")), "{name}: {metrics}");
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn invoke_action_reports_missing_credentials() -> Result<()> {
    let (hook, directory) = (Hook::start()?, SpinStateDirectory::new()?);
    let cluster = DayflyProcess::listening_in_process_group(
        program(&directory)?,
        &[&UP[..], &["--trigger-hosts", &hook.host()]].concat(),
    )?;
    let application = application(&directory, &hook.host(), &[])?;
    for url in [cluster.url(), application.url()] {
        define(url, "function", "invoke", json!({"function": FUNCTION, "endpoint": hook.url()}))?;
        reach_threshold(url)?;
        await_failure(url, "function", "no AWS credentials found")?;
    }
    ensure!(hook.calls("/").is_empty());
    Ok(())
}

#[test]
fn invoke_action_uses_the_credentials_of_a_container() -> Result<()> {
    let (hook, directory) = (Hook::start()?, SpinStateDirectory::new()?);
    let mut command = program(&directory)?;
    command.env("AWS_CONTAINER_CREDENTIALS_FULL_URI", format!("{}/credentials", hook.url()));
    command.env("AWS_CONTAINER_AUTHORIZATION_TOKEN", "made-up").env("DAYFLY_TRIGGER_HOSTS", hook.host());
    let cluster = DayflyProcess::listening_in_process_group(command, &UP)?;
    reach_threshold(cluster.url())?;
    for name in ["first", "second"] {
        define(cluster.url(), name, "invoke", json!({"function": FUNCTION, "endpoint": hook.url()}))?;
        await_done(cluster.url(), name)?;
        ensure!(is_signed(&hook.calls("/2015-03-31/").pop().context("the function was not invoked")?, KEY_PAIR)?);
    }
    let lookups = hook.calls("/credentials");
    ensure!(matches!(&lookups[..], [only] if only.header("authorization") == "made-up"), "{lookups:?}");
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn invalid_trigger_host_prevents_startup() -> Result<()> {
    const BAD: &str = "127.0.0.1:99999";
    let directory = SpinStateDirectory::new()?;
    let output =
        Command::new("timeout").arg("60").arg(program_file()?).args(UP).args(["--trigger-hosts", BAD]).output()?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(2) && stderr.contains("trigger-hosts") && stderr.contains(BAD), "{output:?}");
    let error = json_of(&expect(application(&directory, BAD, &[])?.url(), "GET", "/v1/status", &Value::Null, 503)?);
    ensure!(error.to_string().contains("trigger_hosts") && error.to_string().contains(BAD), "{error}");
    ensure!(function(BAD, "quiet", 1).is_err(), "the function has started");
    Ok(())
}

/// Starts a simulated Lambda function and wakes one environment for `seconds`.
fn function(hosts: &str, linger: &str, seconds: u64) -> Result<(LambdaPlatform, LambdaPlatformServer)> {
    let variables = KEYS.into_iter().chain([("DAYFLY_TRIGGER_HOSTS", hosts), ("DAYFLY_LINGER", linger)]);
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let platform = LambdaPlatform::start(LambdaPlatformSettings {
        variables,
        ..LambdaPlatformSettings::for_cluster(&fresh_cluster("hosted"))
    });
    platform.wake_at_once(1, seconds)?;
    let front = LambdaPlatformServer::listen(&platform, "127.0.0.1:0".parse()?)?;
    Ok((platform, front))
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn function_passes_common_checks() -> Result<()> {
    let hooks = Hooks::start()?;
    // Keep one Lambda environment awake, as `dayfly keep` would. An environment that starts while
    // all others are frozen has no peer to copy the earlier writes from.
    let (_platform, front) = function(&hooks.listed(), "quiet", 900)?;
    run_common_checks(&front.url(), &hooks)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn a_function_stays_awake_for_a_call() -> Result<()> {
    for linger in ["quiet", "0"] {
        let hook = Hook::start()?;
        let (platform, front) = function(&hook.host(), linger, 1)?;
        expect_awake_during_call(&front.url(), &hook, || platform.await_idle()).context(linger)?;
    }
    Ok(())
}

/// Starts a Spin application that may call any loopback port, unless `variables` sets
/// `trigger_address`.
fn application(state: &SpinStateDirectory, hosts: &str, variables: &[(&str, &str)]) -> Result<SpinApplication> {
    let mut variables = [variables, &[("trigger_hosts", hosts)]].concat();
    if variables.iter().all(|(name, _)| *name != "trigger_address") {
        variables.push(("trigger_address", "127.0.0.1:*"));
    }
    SpinApplication::start(application::SpinRuntime::Emulator, &fresh_cluster("hosted"), state, &variables)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn spin_passes_common_checks() -> Result<()> {
    let (hooks, state) = (Hooks::start()?, SpinStateDirectory::new()?);
    let names = KEYS.map(|(name, _)| name.to_lowercase());
    let keys: Vec<_> = names.iter().zip(KEYS).map(|(name, (_, value))| (&**name, value)).collect();
    let application = application(&state, &hooks.listed(), &keys)?;
    run_common_checks(application.url(), &hooks)?;
    expect_call_timeout(application.url(), &hooks.first)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn spin_stays_awake_for_calls_and_reports_denied_hosts() -> Result<()> {
    let (hooks, state) = (Hooks::start()?, SpinStateDirectory::new()?);
    let application = application(&state, &hooks.listed(), &[("trigger_address", &hooks.first.host())])?;
    let await_sleep = || await_that("no instance is left", || Ok(application.stats()?["instances"] == 0));
    expect_awake_during_call(application.url(), &hooks.first, await_sleep)?;
    define(application.url(), "denied", "call", json!({"url": hooks.second.url()}))?;
    await_failure(application.url(), "denied", "trigger_address")
}

#[test]
#[ignore = "needs SeaweedFS and the packaged hosts: cargo xtask test --ci"]
fn bucket_only_hosts_pass_common_checks() -> Result<()> {
    let keys = KeyPair { access_key_id: seaweedfs::KEY, secret_access_key: seaweedfs::SECRET, session_token: None };
    BucketHost::on_each(|host, cluster| {
        let hooks = Hooks { keys, ..Hooks::start()? };
        run_common_checks(&cluster.start(host, &[("DAYFLY_TRIGGER_HOSTS", &hooks.listed())])?.url, &hooks)
    })
}

#[test]
fn concurrent_retry_at_two_replicas_counts_once() -> Result<()> {
    let cluster = DayflyProcess::listening(&[&UP[..], &["--burst-ms", "50"]].concat())?;
    let [one, other] = ["local-1", "local-2"].map(|name| format!("{}/replicas/{name}", cluster.url()));
    idempotency::count_once(&[&one, &other], "paid")
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn concurrent_retry_at_several_hosts_counts_once() -> Result<()> {
    let (cluster, state) = (fresh_cluster("repeats"), SpinStateDirectory::new()?);
    // Make each host delay sending its writes. The other hosts then apply the same request before
    // they learn of the duplicate, even if they need a cold start.
    let delay_ms = "500";
    let node = NodeProcess::start(&cluster, "a", &["--burst-ms", delay_ms])?;
    node.await_ready()?;
    let variables = vec![("DAYFLY_BURST_MS".into(), delay_ms.into())];
    let platform =
        LambdaPlatform::start(LambdaPlatformSettings { variables, ..LambdaPlatformSettings::for_cluster(&cluster) });
    platform.wake_at_once(1, 900)?;
    let function = LambdaPlatformServer::listen(&platform, "127.0.0.1:0".parse()?)?;
    let spin = SpinApplication::start(application::SpinRuntime::Emulator, &cluster, &state, &[("burst_ms", delay_ms)])?;
    spin.begin_linger(300)?;
    spin.await_bootstrap()?;
    idempotency::count_once(&[node.url(), &function.url()], "node-function")?;
    idempotency::count_once(&[&function.url(), spin.url()], "function-spin")?;
    idempotency::count_once(&[spin.url(), node.url()], "spin-node")?;
    let up = UpProcess::up(&["--replicas", "1", "--cluster", &cluster, "--broker", &broker_url()?])?;
    idempotency::count_once(&[node.url(), up.url(), &function.url(), spin.url()], "all")
}
