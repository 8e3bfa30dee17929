//! Writes a fixture: runs its `ops.jsonl` against each kind of store and saves the result.

use std::collections::BTreeMap;
use std::fs;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dayfly_engine::world::system_now_ms;
use dayfly_spin_emulator::KeyValueStore;
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::control::control;
use dayfly_tests::embedded;
use dayfly_tests::node::NodeProcess;
use dayfly_tests::process::DayflyProcess;
use dayfly_tests::program::UpProcess;
use serde_json::{Value, json};

use crate::fixture::{
    BUCKET_LOG, EMBEDDED, EXPORT, Fixture, FixtureManifest, LogHeader, MANIFEST, StoredLogMessage, StoredPair, copy,
    text, write_lines,
};
use crate::open::{await_replicas, run_client, start_on_bucket_log};
use crate::proxy::BrokerProxy;
use crate::s3::{self, S3};
use crate::script::{FixtureCall, FixtureEvent, FixtureSession, FixtureStep};
use crate::stream;

/// A function that writes one store of a fixture.
pub type Make = fn(&Fixture) -> Result<()>;

/// For each kind of storage, its file name in the fixture and the function that writes the file.
pub const STORES: [(&str, Make); 7] = [
    ("data", directory),
    ("log.jsonl", log),
    ("spin.jsonl", spin),
    ("bucket.jsonl", bucket),
    (BUCKET_LOG, bucket_log),
    (EMBEDDED, npm_directory),
    (EXPORT, export),
];

/// The smallest allowed size of the broker log.
const LOG_MIB: u32 = 16;
/// Seconds for which the cluster waits for a silent replica, short enough that dead writers are
/// folded within a minute.
const RETENTION: &str = "8";
/// Long enough for a replica to switch to a new writer id, which it does after a quarter of
/// `RETENTION`.
const WRITER_LIFETIME: Duration = Duration::from_secs(3);
const FOLD_TIMEOUT: Duration = Duration::from_secs(300);
/// Polling interval, shorter than the idle time after which Spin drops an instance.
const POLL: Duration = Duration::from_millis(400);
/// Delay before a kill: long enough for a periodic save, but shorter than the 5 s after which a
/// replica releases its claim on a bounded counter's quota.
const BEFORE_KILL: Duration = Duration::from_secs(3);
/// After this long without a request, a Spin instance has saved its state and stopped.
const IDLE: Duration = Duration::from_secs(4);
/// Half the size at which the head's frames are moved to a segment.
const HALF_SEGMENT_BYTES: usize = 32 << 10;

/// The connection through which a script's server replicates.
#[derive(Clone, Copy)]
enum Transport<'a> {
    Broker(&'a BrokerProxy),
    Bucket(&'a S3),
}

/// Prepares a new fixture, and returns its plain and encrypted variants. `names` has the form
/// `NAME:LIKE`, where `NAME` is the new fixture and `LIKE` an existing one whose scripts are
/// copied.
pub fn fixtures(names: &str) -> Result<Vec<Fixture>> {
    let (name, like) = names.split_once(':').context("expected NAME:LIKE")?;
    let (fixture, like) = (Fixture::named(name)?, Fixture::named(like)?);
    fs::create_dir_all(fixture.path("sealed"))?;
    for file in ["ops.jsonl", "expected.json", "checks.jsonl"] {
        if !fixture.path(file).exists() {
            fs::copy(like.path(file), fixture.path(file)).with_context(|| like.path(file).display().to_string())?;
        }
    }
    if fixture.manifest.is_none() {
        let like = like.manifest.with_context(|| format!("{} has no {MANIFEST}", like.name))?;
        let manifest = FixtureManifest {
            written_at: system_now_ms(),
            has_export_and_embedded: true,
            has_bucket_log: true,
            ..like
        };
        write_lines(&fixture.path(MANIFEST), [serde_json::to_value(manifest)])?;
    }
    Ok(Fixture::named(name)?.variants())
}

fn directory(fixture: &Fixture) -> Result<()> {
    copy(&write_directory(fixture, "data")?, &fixture.stored("data"))
}

/// Exports the contents of a data directory like that of the fixture.
fn export(fixture: &Fixture) -> Result<()> {
    let directory = write_directory(fixture, "export")?;
    let program = UpProcess::up(&["--data", text(&directory)?])?;
    await_replicas(program.url())?;
    run_client(program.url(), &["export", "--output", text(&fixture.stored(EXPORT))?])
}

fn npm_directory(fixture: &Fixture) -> Result<()> {
    let (directory, proxy, cluster) = (ScratchPath::new("stored"), BrokerProxy::start()?, fixture.cluster(EMBEDDED));
    let arguments = up_arguments(fixture, &proxy, &cluster, text(&directory)?);
    let start = |name: &str| -> Result<NodeProcess> {
        let replica = embedded::start(&cluster, name, &arguments)?;
        replica.await_ready().map(|()| replica)
    };
    let (early, late) = phases(fixture)?;
    let replica = start("first")?;
    run(&early, replica.url(), Transport::Broker(&proxy))?;
    replica.leave()?;
    let replica = start("second")?;
    run(&late, replica.url(), Transport::Broker(&proxy))?;
    replica.kill()?;
    copy(&directory, &fixture.stored(EMBEDDED))
}

/// Runs the script on `dayfly up --data`. The directory is temporary, so that a failed run leaves
/// nothing in the checkout.
fn write_directory(fixture: &Fixture, store: &str) -> Result<ScratchPath> {
    let (directory, proxy, cluster) = (ScratchPath::new("stored"), BrokerProxy::start()?, fixture.cluster(store));
    let arguments = up_arguments(fixture, &proxy, &cluster, text(&directory)?);
    let (early, late) = phases(fixture)?;
    let program = UpProcess::up(&arguments)?;
    run(&early, program.url(), Transport::Broker(&proxy))?;
    program.shut_down()?;
    let program = UpProcess::up(&arguments)?;
    run(&late, program.url(), Transport::Broker(&proxy))?;
    drop(program);
    Ok(directory)
}

fn bucket(fixture: &Fixture) -> Result<()> {
    let (s3, proxy, cluster) = (S3::start(Vec::new())?, BrokerProxy::start()?, fixture.cluster("bucket"));
    let arguments =
        [vec!["up", "--json", "--listen", "127.0.0.1:0"], up_arguments(fixture, &proxy, &cluster, s3::DATA)].concat();
    let (early, late) = phases(fixture)?;
    let process = DayflyProcess::listening_in_process_group(s3.program()?, &arguments)?;
    run(&early, process.url(), Transport::Broker(&proxy))?;
    process.shut_down()?;
    let process = DayflyProcess::listening_in_process_group(s3.program()?, &arguments)?;
    run(&late, process.url(), Transport::Broker(&proxy))?;
    drop(process);
    let objects = s3.objects();
    let has_delta = |object: &StoredPair| String::from_utf8_lossy(&object.value).contains("-delta");
    ensure!(objects.iter().any(has_delta), "no object in the bucket holds a delta");
    write_lines(&fixture.stored("bucket.jsonl"), objects.iter().map(serde_json::to_value))
}

/// Writes the objects of a bucket-only cluster. The writes before the script's restart are in a
/// snapshot, and the later ones in a segment and the head.
fn bucket_log(fixture: &Fixture) -> Result<()> {
    let s3 = S3::start(Vec::new())?;
    let (early, late) = phases(fixture)?;
    let node = start_on_bucket_log(fixture, &s3, &["--retention", RETENTION])?;
    run(&early, node.url(), Transport::Bucket(&s3))?;
    FixtureSession::new(node.url())
        .check(&FixtureCall { request: "POST /v1/snapshot".to_owned(), ..FixtureCall::default() })?;
    let has_object = |kind: &str| s3.objects().iter().any(|object| object.key.contains(kind));
    await_that("a snapshot is written", || Ok(has_object("/snapshot-")))?;
    node.shut_down()?;

    let node = start_on_bucket_log(fixture, &s3, &["--retention", RETENTION])?;
    let (for_segment, for_head) = late.split_at(late.len() / 2);
    run(for_segment, node.url(), Transport::Bucket(&s3))?;
    (0..2).try_for_each(|_| write_and_delete(node.url(), HALF_SEGMENT_BYTES))?;
    await_that("a segment is written", || Ok(has_object("/segment-")))?;
    run(for_head, node.url(), Transport::Bucket(&s3))?;
    drop(node);
    write_lines(&fixture.stored(BUCKET_LOG), s3.objects().iter().map(serde_json::to_value))
}

fn up_arguments<'a>(fixture: &'a Fixture, proxy: &'a BrokerProxy, cluster: &'a str, data: &'a str) -> Vec<&'a str> {
    let store = ["--data", data, "--save-seconds", "1", "--retention", RETENTION];
    fixture.with_key(&[&store[..], &["--broker", &proxy.url, "--cluster", cluster]].concat())
}

/// Writes the broker log fixture. Like a log that has reached its size limit, it keeps only the
/// newest messages: a snapshot of the writes before the script's restart, followed by the frames
/// sent after the restart.
fn log(fixture: &Fixture) -> Result<()> {
    let (proxy, cluster, log_mib) = (BrokerProxy::start()?, fixture.cluster("log"), LOG_MIB.to_string());
    // An earlier, failed run may have left a broker log behind.
    stream::remove(&cluster)?;
    let start = |name: &str| -> Result<NodeProcess> {
        let arguments = fixture.with_key(&["--broker-log-mib", &log_mib, "--retention", RETENTION]);
        let node = NodeProcess::start_at(&proxy.url, &cluster, name, &arguments)?;
        node.await_ready().map(|()| node)
    };
    let (early, late) = phases(fixture)?;
    let node = start("first")?;
    run(&early, node.url(), Transport::Broker(&proxy))?;
    node.leave()?;
    let (last_early, _) = stream::read(&cluster)?.pop().context("the log is empty")?;

    let node = start("second")?;
    FixtureSession::new(node.url())
        .check(&FixtureCall { request: "POST /v1/snapshot".to_owned(), ..FixtureCall::default() })?;
    await_that("a snapshot is written", || Ok(node.status()?.log.written > 0))?;
    run(&late, node.url(), Transport::Broker(&proxy))?;
    node.kill()?;

    let tail = stream::read(&cluster)?.into_iter().filter(|(offset, _)| *offset > last_early);
    let messages: Vec<StoredLogMessage> = tail.map(|(_, message)| message).collect();
    let arguments = queue_arguments(&stream::name(&cluster))?;
    let log = LogHeader { arguments, cluster: cluster.clone(), log_mib: LOG_MIB, first_offset: last_early + 1 };
    let lines = std::iter::once(serde_json::to_value(log)).chain(messages.iter().map(serde_json::to_value));
    write_lines(&fixture.stored("log.jsonl"), lines)?;
    stream::remove(&cluster)
}

/// Returns the arguments that `queue` was declared with.
fn queue_arguments(queue: &str) -> Result<BTreeMap<String, Value>> {
    let listing = control(&["-q", "list_queues", "--formatter", "json", "name", "arguments"])?;
    let queues: Vec<Value> = serde_json::from_str(&listing)?;
    let found = queues.into_iter().find(|other| other["name"] == queue).context("the queue is not listed")?;
    // `rabbitmqctl` lists each argument as its name, AMQP type and value.
    let arguments: Vec<(String, String, Value)> =
        serde_json::from_value(found["arguments"].clone()).with_context(|| found["arguments"].to_string())?;
    Ok(arguments.into_iter().map(|(name, _, value)| (name, value)).collect())
}

/// Writes the Spin fixture. The writes before the script's restart are stored as a checkpoint,
/// and the later ones as deltas.
fn spin(fixture: &Fixture) -> Result<()> {
    let (state, proxy, cluster) = (SpinStateDirectory::new()?, BrokerProxy::start()?, fixture.cluster("spin"));
    let address = proxy.address.to_string();
    let mut variables: Vec<(&str, &str)> =
        vec![("broker", &*proxy.url), ("broker_address", &address), ("cluster", &cluster), ("retention", RETENTION)];
    variables.extend(fixture.key().map(|key| ("cluster_keys", key)));
    let (early, late) = phases(fixture)?;
    for (steps, idle) in [(early, IDLE), (late, Duration::ZERO)] {
        let application = SpinApplication::start_with(SpinRuntime::Emulator, &state, &variables, &[])?;
        application.await_bootstrap()?;
        run(&steps, application.url(), Transport::Broker(&proxy))?;
        thread::sleep(idle);
        application.kill()?;
    }
    let store = KeyValueStore::in_directory(&state.state())?;
    let pair = |key: String| {
        let value = store.get(&key)?.with_context(|| format!("{key} has disappeared"))?;
        Ok(StoredPair { key, value })
    };
    let pairs: Vec<StoredPair> = store.keys()?.into_iter().map(pair).collect::<Result<_>>()?;
    let deltas = pairs.iter().filter(|pair| pair.key.ends_with("-delta")).count();
    ensure!((1..pairs.len()).contains(&deltas), "the store must hold both a checkpoint and a delta");
    write_lines(&fixture.stored("spin.jsonl"), pairs.iter().map(serde_json::to_value))
}

/// Splits the fixture's steps into those before and those after the restart.
fn phases(fixture: &Fixture) -> Result<(Vec<FixtureStep>, Vec<FixtureStep>)> {
    let steps = fixture.steps()?;
    let restart = steps.iter().position(|step| matches!(step, FixtureStep::Event { then: FixtureEvent::Restart }));
    let restart = restart.context("ops.jsonl has no restart")?;
    Ok((steps[..restart].to_vec(), steps[restart + 1..].to_vec()))
}

/// Runs the script's steps from before or after its restart. The caller stops or kills the server
/// afterwards.
fn run(steps: &[FixtureStep], url: &str, transport: Transport<'_>) -> Result<()> {
    let mut session = FixtureSession::new(url);
    for step in steps {
        match step {
            FixtureStep::Request(call) => session.check(call)?,
            FixtureStep::Operation(operation) => session.check(&FixtureCall::batch(operation))?,
            FixtureStep::Event { then: FixtureEvent::NextWriter } => {
                let start = Instant::now();
                poll_status(url, transport, |_| start.elapsed() > WRITER_LIFETIME)?;
            }
            FixtureStep::Event { then: FixtureEvent::Fold } => {
                poll_status(url, transport, |status| status["folding"]["folded"].as_u64() > Some(0))?;
            }
            FixtureStep::Event { then: FixtureEvent::Restart } => bail!("ops.jsonl has more than one restart"),
            FixtureStep::Kill { killed_during } => {
                // Let the earlier writes reach every replica first.
                thread::sleep(POLL);
                match transport {
                    Transport::Broker(proxy) => proxy.mute(),
                    Transport::Bucket(s3) => s3.mute(),
                }
                let (mut session, call) = (session.clone(), killed_during.clone());
                let request = thread::spawn(move || session.send(&call));
                thread::sleep(BEFORE_KILL);
                ensure!(!request.is_finished(), "{killed_during:?} finished before the kill");
            }
        }
    }
    Ok(())
}

/// Polls `/v1/status` until `is_done`. The requests also keep a Spin instance alive.
fn poll_status(url: &str, transport: Transport<'_>, is_done: impl Fn(&Value) -> bool) -> Result<()> {
    let deadline = Instant::now() + FOLD_TIMEOUT;
    loop {
        let status = RawHttpClient::new(url)?.get("/v1/status")?.json()?;
        if is_done(&status) {
            return Ok(());
        }
        ensure!(Instant::now() < deadline, "timed out with the status {status}");
        if let Transport::Bucket(_) = transport {
            // A bucket-only cluster folds only ahead of a write.
            write_and_delete(url, 1)?;
        }
        thread::sleep(POLL);
    }
}

/// Adds a frame of at least `bytes` to the log, without changing the expected data.
fn write_and_delete(url: &str, bytes: usize) -> Result<()> {
    let mut session = FixtureSession::new(url);
    session.check(&FixtureCall::batch(&json!({"type": "lwwregister", "key": "scratch", "set": "x".repeat(bytes)})))?;
    session.check(&FixtureCall::batch(&json!({"type": "lwwregister", "key": "scratch", "delete": true})))
}
