//! Runs the same checks of triggers, watches, bounded counters and idempotency on every host.

use std::fs::{self, File};
use std::process::Command;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use dayfly_host::aws::sigv4::{KeyPair, Request, sign};
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{self, Application, StateFolder};
use dayfly_tests::node::{Node, broker_url, fresh_cluster};
use dayfly_tests::platform::{Front, Platform, Settings};
use dayfly_tests::process::{Process, program_file};
use dayfly_tests::program::Program;
use serde_json::{Value, json};

use crate::hook::{Hook, Seen};
use crate::{ask, changes, expect, json_of, repeats};

/// Dummy AWS credentials.
const KEYS: [(&str, &str); 3] =
    [("AWS_ACCESS_KEY_ID", "AKIDTEST"), ("AWS_SECRET_ACCESS_KEY", "made/up"), ("AWS_SESSION_TOKEN", "token+/=")];
const FUNCTION: &str = "arn:aws:lambda:eu-west-1:123456789012:function:withdraw";

/// Two webhook receivers that are listed in `trigger-hosts`, and one that is not.
struct Hooks {
    first: Hook,
    second: Hook,
    unlisted: Hook,
}

impl Hooks {
    fn start() -> Result<Self> {
        Ok(Self { first: Hook::start()?, second: Hook::start()?, unlisted: Hook::start()? })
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

fn reach_the_bound(url: &str) -> Result<()> {
    expect(url, "POST", "/v1/data/gcounter/shown", &json!({"increment": 3}), 200).map(drop)
}

fn trigger(url: &str, name: &str) -> Result<Value> {
    Ok(json_of(&ask(url, "GET", &format!("/v1/triggers/{name}"), &[], &Value::Null)?))
}

/// Waits until the trigger `name` is in the state `done`, and returns its status.
fn done(url: &str, name: &str) -> Result<Value> {
    let mut last = Value::Null;
    let is_done = await_that(name, || {
        last = trigger(url, name)?;
        Ok(last["state"] == "done")
    });
    is_done.with_context(|| last.to_string()).map(|()| last)
}

/// Waits until the trigger `name` reports an error that contains `reason`.
fn failed(url: &str, name: &str, reason: &str) -> Result<()> {
    let has_failed = || Ok(trigger(url, name)?["error"].as_str().is_some_and(|error| error.contains(reason)));
    await_that(name, has_failed).with_context(|| format!("{:?}", trigger(url, name)))
}

fn all_stories_hold(url: &str, hooks: &Hooks) -> Result<()> {
    decrements_wait_for_their_leases(url)?;
    changes::streams_tell_changes(url)?;
    changes::reads_wait(url)?;
    triggers_call(url, hooks)
}

fn decrements_wait_for_their_leases(url: &str) -> Result<()> {
    const PATH: &str = "/v1/data/bcounter/tickets";
    let mut last = expect(url, "POST", PATH, &json!({"increment": 5}), 200)?;
    for (status, left) in [(200, json!(3)), (200, json!(1)), (409, Value::Null)] {
        let after = last.header("dayfly-context").context("a write has a token")?;
        // The host must strip a client's `dayfly-lease` header, which the component would reject as
        // an unknown lease.
        let headers = [("dayfly-after", after), ("prefer", "wait=30"), ("dayfly-lease", "7")];
        last = ask(url, "POST", PATH, &headers, &json!({"decrement": 2}))?;
        ensure!((last.status, &json_of(&last)["value"]) == (status, &left), "{} {}", last.status, json_of(&last));
    }
    Ok(())
}

fn triggers_call(url: &str, Hooks { first, second, unlisted }: &Hooks) -> Result<()> {
    let to = |path: &str| json!({"url": format!("{}{path}", first.url()), "headers": {"x-key": "open"}});
    define(url, "flaky", "call", to("/flaky?a=b"))?;
    define(url, "near", "call", to(&format!("/to?{}/moved", second.url())))?;
    define(url, "far", "call", to(&format!("/to?{}/moved", unlisted.url())))?;
    define(url, "function", "invoke", json!({"function": FUNCTION, "data": [1], "endpoint": first.url()}))?;
    let forbidden = json!({"when": {"type": "gcounter", "key": "k", "until": 0}, "call": {"url": unlisted.url()}});
    expect(url, "PUT", "/v1/triggers/forbidden", &forbidden, 403)?;
    ensure!(first.seen("/").is_empty(), "a call before the bound was reached");
    reach_the_bound(url)?;

    let (id, calls) = (done(url, "flaky")?["id"].clone(), first.seen("/flaky"));
    ensure!(calls.len() >= 2, "the call was not retried after a 500");
    for call in calls {
        let event = json!({"id": id, "trigger": "flaky", "when": {"type": "gcounter", "key": "shown", "until": 3}});
        ensure!(serde_json::from_slice::<Value>(&call.body)? == event && call.uri == "/flaky?a=b", "{call:?}");
        ensure!(id == call.header("idempotency-key") && call.header("x-key") == "open", "{call:?}");
        ensure!(call.header("content-type") == "application/json" && call.header("authorization").is_empty());
    }

    let id = done(url, "near")?["id"].clone();
    let moved = second.seen("/moved").pop().context("the redirect was not followed")?;
    ensure!(id == moved.header("idempotency-key") && moved.header("x-key").is_empty(), "{moved:?}");
    failed(url, "far", "redirect")?;
    ensure!(unlisted.seen("/").is_empty(), "a host was called that is not listed");

    done(url, "function")?;
    let invocation = first.seen("/2015-03-31/functions/").pop().context("the function was not invoked")?;
    ensure!(invocation.header("x-amz-invocation-type") == "Event", "{invocation:?}");
    ensure!(serde_json::from_slice::<Value>(&invocation.body)?["data"] == json!([1]), "{invocation:?}");
    ensure!(is_signed(&invocation)?, "{invocation:?}");
    Ok(())
}

/// Returns whether the request has a valid SigV4 signature made with [`KEYS`] in the last five
/// minutes.
fn is_signed(seen: &Seen) -> Result<bool> {
    let [access_key_id, secret_access_key, token] = KEYS.map(|(_, value)| value);
    let keys = KeyPair { access_key_id, secret_access_key, session_token: Some(token) };
    let (host, path, body) = (seen.header("host"), seen.uri.path(), &seen.body[..]);
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs();
    let request =
        Request { method: "POST", host, path, query: "", body, region: "eu-west-1", service: "lambda", now_s };
    let fits = |now_s| sign(Request { now_s, ..request }, keys).iter().all(|(name, value)| seen.header(name) == value);
    Ok((now_s - 300..=now_s).any(fits))
}

fn a_call_is_given_up(url: &str, hook: &Hook) -> Result<()> {
    define(url, "never", "call", json!({"url": format!("{}/never", hook.url())}))?;
    failed(url, "never", "no response within 10 s")
}

/// Checks that a pending trigger call keeps the host awake. No request is sent after the threshold
/// is reached, so nothing else does.
fn a_slow_call_is_waited_for(url: &str, hook: &Hook, await_sleep: impl Fn() -> Result<()>) -> Result<()> {
    await_sleep()?;
    define(url, "slow", "call", json!({"url": format!("{}/slow", hook.url())}))?;
    await_sleep()?;
    reach_the_bound(url)?;
    await_sleep()?;
    ensure!(hook.seen("/slow").len() == 1, "the host slept before the call completed");
    let slow = trigger(url, "slow")?;
    ensure!(slow["state"] == "done" && slow["attempts"] == 1, "{slow}");
    Ok(())
}

/// Returns a `dayfly` command that cannot find the AWS credentials of the test environment.
fn program(folder: &StateFolder) -> Result<Command> {
    let mut command = Command::new(program_file()?);
    for name in KEYS.map(|(name, _)| name).into_iter().chain(["AWS_PROFILE"]) {
        command.env_remove(name);
    }
    command.env("AWS_SHARED_CREDENTIALS_FILE", folder.state().join("none"));
    Ok(command)
}

const UP: [&str; 4] = ["up", "--json", "--listen", "127.0.0.1:0"];

#[test]
fn on_a_local_cluster_whose_log_shows_no_secret_of_a_call() -> Result<()> {
    let (hooks, folder) = (Hooks::start()?, StateFolder::new()?);
    let (mut command, log) = (program(&folder)?, folder.state().join("log"));
    command.envs(KEYS).env("DAYFLY_TRIGGER_HOSTS", hooks.listed()).stderr(File::create(&log)?);
    let cluster = Process::listening_apart(command, &[&UP[..], &["--log-level", "trace"]].concat())?;
    all_stories_hold(cluster.url(), &hooks)?;
    a_call_is_given_up(cluster.url(), &hooks.first)?;
    let preflight = [("origin", "http://localhost:1"), ("access-control-request-method", "PUT")];
    let permission = ask(cluster.url(), "OPTIONS", "/v1/views/total", &preflight, &Value::Null)?;
    ensure!(permission.header("access-control-allow-methods").is_some_and(|methods| methods.contains("PUT")));
    let foreign = ask(cluster.url(), "PUT", "/v1/views/total", &[("origin", "https://other.example")], &json!({}))?;
    ensure!(foreign.status == 403, "{foreign:?}");
    cluster.end()?;
    let log = fs::read_to_string(log)?;
    ensure!(log.contains("trigger call"), "{log}");
    for secret in ["a=b", "/moved", "x-key", "2015-03-31", KEYS[1].1, KEYS[2].1] {
        ensure!(!log.contains(secret), "the log shows {secret}");
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn on_a_node_which_counts_it_all() -> Result<()> {
    let (hooks, folder) = (Hooks::start()?, StateFolder::new()?);
    let (mut command, file) = (program(&folder)?, folder.state().join("dayfly.toml"));
    command.envs(KEYS);
    fs::write(&file, format!("trigger-hosts = {}", json!([hooks.first.host(), hooks.second.host()])))?;
    let node = Node::start_apart(command, &fresh_cluster("hosted"), "a", &["--config", &file.to_string_lossy()])?;
    node.await_ready()?;
    all_stories_hold(node.url(), &hooks)?;
    let metrics = String::from_utf8(node.client()?.get("/metrics")?.body)?;
    for (name, value) in [("views", 1), ("triggers_fired_total", 3), ("leases_granted_total", 2), ("leases_open", 0)] {
        ensure!(metrics.contains(&format!("\ndayfly_{name}{{replica=\"a\"}} {value}\n")), "{name}: {metrics}");
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn an_invocation_without_credentials_fails_and_says_so() -> Result<()> {
    let (hook, folder) = (Hook::start()?, StateFolder::new()?);
    let cluster = Process::listening_apart(program(&folder)?, &[&UP[..], &["--trigger-hosts", &hook.host()]].concat())?;
    let application = application(&folder, &hook.host(), &[])?;
    for url in [cluster.url(), application.url()] {
        define(url, "function", "invoke", json!({"function": FUNCTION, "endpoint": hook.url()}))?;
        reach_the_bound(url)?;
        failed(url, "function", "no AWS credentials found")?;
    }
    ensure!(hook.seen("/").is_empty());
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_bad_entry_of_the_list_stops_the_start() -> Result<()> {
    const BAD: &str = "127.0.0.1:99999";
    let folder = StateFolder::new()?;
    let output =
        Command::new("timeout").arg("60").arg(program_file()?).args(UP).args(["--trigger-hosts", BAD]).output()?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.code() == Some(2) && said.contains("trigger-hosts") && said.contains(BAD), "{output:?}");
    let refused = json_of(&expect(application(&folder, BAD, &[])?.url(), "GET", "/v1/status", &Value::Null, 503)?);
    ensure!(refused.to_string().contains("trigger_hosts") && refused.to_string().contains(BAD), "{refused}");
    ensure!(function(BAD, "quiet", 1).is_err(), "the function has started");
    Ok(())
}

/// Starts a simulated Lambda function and wakes one environment for `seconds`.
fn function(hosts: &str, linger: &str, seconds: u64) -> Result<(Platform, Front)> {
    let variables = KEYS.into_iter().chain([("DAYFLY_TRIGGER_HOSTS", hosts), ("DAYFLY_LINGER", linger)]);
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
    let platform = Platform::start(Settings { variables, ..Settings::of(&fresh_cluster("hosted")) });
    platform.wake_at_once(1, seconds)?;
    let front = Front::listen(&platform, "127.0.0.1:0".parse()?)?;
    Ok((platform, front))
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn on_a_function() -> Result<()> {
    let hooks = Hooks::start()?;
    // Keep one environment awake, as a keeper would. One that starts while all others are frozen
    // would lack the earlier writes.
    let (_platform, front) = function(&hooks.listed(), "quiet", 900)?;
    all_stories_hold(&front.url(), &hooks)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_function_stays_awake_for_a_call() -> Result<()> {
    for linger in ["quiet", "0"] {
        let hook = Hook::start()?;
        let (platform, front) = function(&hook.host(), linger, 1)?;
        a_slow_call_is_waited_for(&front.url(), &hook, || platform.await_idle()).context(linger)?;
    }
    Ok(())
}

/// Starts a Spin application that may call any loopback port, unless `variables` sets
/// `trigger_address`.
fn application(state: &StateFolder, hosts: &str, variables: &[(&str, &str)]) -> Result<Application> {
    let mut variables = [variables, &[("trigger_hosts", hosts)]].concat();
    if variables.iter().all(|(name, _)| *name != "trigger_address") {
        variables.push(("trigger_address", "127.0.0.1:*"));
    }
    Application::start(application::Platform::Ours, &fresh_cluster("hosted"), state, &variables)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn on_an_application_for_spin() -> Result<()> {
    let (hooks, state) = (Hooks::start()?, StateFolder::new()?);
    let names = KEYS.map(|(name, _)| name.to_lowercase());
    let keys: Vec<_> = names.iter().zip(KEYS).map(|(name, (_, value))| (&**name, value)).collect();
    let application = application(&state, &hooks.listed(), &keys)?;
    all_stories_hold(application.url(), &hooks)?;
    a_call_is_given_up(application.url(), &hooks.first)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn an_instance_on_spin_stays_awake_for_a_call_and_says_which_spin_forbids() -> Result<()> {
    let (hooks, state) = (Hooks::start()?, StateFolder::new()?);
    let application = application(&state, &hooks.listed(), &[("trigger_address", &hooks.first.host())])?;
    let await_sleep = || await_that("no instance is left", || Ok(application.stats()?["instances"] == 0));
    a_slow_call_is_waited_for(application.url(), &hooks.first, await_sleep)?;
    define(application.url(), "denied", "call", json!({"url": hooks.second.url()}))?;
    failed(application.url(), "denied", "trigger_address")
}

#[test]
fn a_write_that_reaches_two_replicas_of_a_local_cluster_at_once_counts_once() -> Result<()> {
    let cluster = Process::listening(&[&UP[..], &["--burst-ms", "50"]].concat())?;
    let [one, other] = ["local-1", "local-2"].map(|name| format!("{}/replicas/{name}", cluster.url()));
    repeats::count_once(&[&one, &other], "paid")
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn a_write_that_reaches_several_hosts_at_once_counts_once() -> Result<()> {
    let (cluster, state) = (fresh_cluster("repeats"), StateFolder::new()?);
    // Each host delays its frames, so the others apply the request too, even after a cold start.
    let delay_ms = "500";
    let node = Node::start(&cluster, "a", &["--burst-ms", delay_ms])?;
    node.await_ready()?;
    let variables = vec![("DAYFLY_BURST_MS".into(), delay_ms.into())];
    let platform = Platform::start(Settings { variables, ..Settings::of(&cluster) });
    platform.wake_at_once(1, 900)?;
    let function = Front::listen(&platform, "127.0.0.1:0".parse()?)?;
    let spin = Application::start(application::Platform::Ours, &cluster, &state, &[("burst_ms", delay_ms)])?;
    spin.begin_linger(300)?;
    spin.await_filled()?;
    repeats::count_once(&[node.url(), &function.url()], "node-function")?;
    repeats::count_once(&[&function.url(), spin.url()], "function-spin")?;
    repeats::count_once(&[spin.url(), node.url()], "spin-node")?;
    let up = Program::up(&["--replicas", "1", "--cluster", &cluster, "--broker", &broker_url()?])?;
    repeats::count_once(&[node.url(), up.url(), &function.url(), spin.url()], "all")
}
