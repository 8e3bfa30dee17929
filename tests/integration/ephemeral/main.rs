//! Tests that the database outlives its replicas. `dayfly load` imports data while all initial
//! replicas are reclaimed or killed. Afterwards, the replicas must hold the state that a sequential
//! model computes from the same input.

use std::collections::BTreeSet;
use std::io::{BufWriter, Write};
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_test_support::poll::TIMEOUT;
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::package_index::{changes, generate, operations};
use dayfly_tests::process::program_file;
use dayfly_tests::program::UpProcess;
use dayfly_tests::sequential_model::SequentialModel;
use serde_json::Value;

/// Number of generated packages. Each takes three operations, and a quarter are changed later.
const PACKAGES: usize = 1_500;
/// Lines sent between pauses. The pauses make the load outlast the longest replica lifetime.
const LINES_PER_PAUSE: usize = 50;
const PAUSE: Duration = Duration::from_millis(100);
/// The key in which `dayfly load` records its progress.
const PROGRESS_KEY: &str = "loaded/ephemeral";
/// Mean replica lifetime. No replica lives longer than three times this value.
const MEAN_LIFE_SECONDS: f64 = 2.0;

#[test]
fn loaded_data_outlives_every_replica() {
    if let Err(error) = load_and_verify() {
        panic!("{error:#}");
    }
}

fn load_and_verify() -> Result<()> {
    let packages = generate(PACKAGES, 1);
    let lines: Vec<String> =
        operations(&packages).into_iter().chain(changes(&packages, 1)).map(|line| line.to_string()).collect();
    let mean_life = MEAN_LIFE_SECONDS.to_string();
    let arguments = ["--replicas", "8", "--regions", "eu,us", "--ephemeral", "--awake", "0.6", "--idle", "2"];
    let lives = ["--mean-life", &mean_life, "--renew", "2", "--seed", "7"];
    // Hold off folding. It would begin after about 25 s, and change the state digest between two
    // of the final reads.
    let program = UpProcess::up(&[&arguments[..], &lives[..], &["--hold-folding"]].concat())?;
    let first: BTreeSet<String> = program.all_members(8)?.into_iter().collect();

    let began = Instant::now();
    load(&program, &lines)?;
    // The load must outlast the maximum lifetime, so that the initial replicas exit while it is
    // running.
    ensure!(began.elapsed().as_secs_f64() > 3.0 * MEAN_LIFE_SECONDS, "the load was over too soon");
    let gone: Vec<bool> = first.iter().map(|name| is_gone(&program, name)).collect::<Result<_>>()?;
    ensure!(gone.iter().all(|gone| *gone), "some initial replicas are still alive: {first:?}, gone: {gone:?}");

    let mut expected = SequentialModel::from_lines(lines.iter().map(String::as_str))?;
    expected.put_mark(PROGRESS_KEY, lines.len());
    await_state(&expected, program.url())?;
    let from_replicas = read_from_replicas(&program, &expected)?;
    ensure!(from_replicas >= 2, "only {from_replicas} replicas were read");

    let output = program.shut_down()?;
    let last = output.iter().rev().find(|line| line["second"].is_u64()).context("no per-second status line")?;
    ensure!(last["extinctions"] == 0 && last["lost"] == 0, "{last}");
    let ended = last["killed"].as_u64().unwrap_or(0) + last["reclaimed"].as_u64().unwrap_or(0);
    ensure!(ended >= 8, "{last}");
    println!("{} operations; {ended} replicas killed or reclaimed; read from {from_replicas}", lines.len());
    Ok(())
}

/// Pipes `lines` slowly into `dayfly load`. If a replica dies during a batch, the loader uses the
/// progress key to determine whether the batch was applied.
fn load(program: &UpProcess, lines: &[String]) -> Result<()> {
    let mut child = Command::new(program_file()?)
        .args(["load", "-", "--json", "--quiet", "--retry", "30", "--mark", PROGRESS_KEY, "--url", program.url()])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()?;
    let mut input = BufWriter::new(child.stdin.take().context("its input is piped")?);
    for slice in lines.chunks(LINES_PER_PAUSE) {
        let sent = slice.iter().try_for_each(|line| writeln!(input, "{line}")).and_then(|()| input.flush());
        if sent.is_err() {
            // The loader exited early. Its summary, checked below, has the reason.
            break;
        }
        thread::sleep(PAUSE);
    }
    drop(input);
    let output = child.wait_with_output()?;
    let text = String::from_utf8(output.stdout)?;
    let summary: Value =
        serde_json::from_str(&text).with_context(|| format!("{}: no summary: {text:?}", output.status))?;
    ensure!(output.status.success() && summary["complete"] == true, "{}: {summary}", output.status);
    ensure!(summary["applied"] == lines.len() && summary["bad"] == 0, "{summary}");
    Ok(())
}

/// Returns whether the platform reports that the replica `name` no longer exists.
fn is_gone(program: &UpProcess, name: &str) -> Result<bool> {
    let response = RawHttpClient::new(program.url())?.get(&format!("/replicas/{name}/v1/status"))?;
    Ok(response.status == 503)
}

/// Polls until the state equals `expected`. A replica that is bootstrapping or was just thawed may
/// still lack some writes.
fn await_state(expected: &SequentialModel, url: &str) -> Result<()> {
    let until = Instant::now() + TIMEOUT;
    loop {
        let differences = expected.differences(&mut RawHttpClient::new(url)?, 5);
        if differences.as_ref().is_ok_and(Vec::is_empty) {
            return Ok(());
        }
        ensure!(Instant::now() < until, "still not as expected: {differences:?}");
        thread::sleep(PAUSE);
    }
}

/// Checks the full state and the state digest of up to about four individual replicas, and returns
/// how many were checked.
fn read_from_replicas(program: &UpProcess, expected: &SequentialModel) -> Result<usize> {
    let mut roots = BTreeSet::new();
    let mut read = BTreeSet::new();
    let until = Instant::now() + TIMEOUT;
    while read.len() < 4 && Instant::now() < until {
        for name in program.members()? {
            let client = &mut RawHttpClient::new(&format!("{}/replicas/{name}", program.url()))?;
            let status = client.get("/v1/status")?;
            let body: Value = serde_json::from_slice(&status.body)?;
            if status.status != 200 || body["complete"] != true || read.contains(&name) {
                continue;
            }
            // The replica may be killed while it is being read. Any other replica will do.
            let Ok(differences) = expected.differences(client, 5) else { continue };
            ensure!(differences.is_empty(), "{name} reports being complete but differs: {differences:?}");
            roots.insert(body["root"].as_str().context("a status without root")?.to_owned());
            ensure!(roots.len() == 1, "state digests differ although writes have stopped: {roots:?}");
            read.insert(name);
        }
    }
    Ok(read.len())
}
