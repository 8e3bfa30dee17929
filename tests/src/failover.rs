//! Fails one node of the three-node RabbitMQ while replicas are under load, and checks that they
//! recover without losing or overselling anything.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::{Duration, Instant};
use std::{env, thread};

use anyhow::{Context, Result, bail, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_test_support::poll::await_that;

use crate::client::RawHttpClient;

const COUNTER: &str = "/v1/data/gcounter/n";
const STOCK: &str = "/v1/data/bcounter/stock";
/// The stock per replica. Each buyer takes one unit a second, so it runs out during the faults.
const UNITS: u64 = 10;
/// The confirmed writes per replica that show that it has recovered.
const RECOVERED_WRITES: u64 = 5;

/// RabbitMQ takes up to 75 s to give up on a paused node, and declares no queue meanwhile.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(240);

/// A way in which a broker node fails.
#[derive(Clone, Copy, Debug)]
pub enum NodeFault {
    /// SIGKILL, after which the node starts again.
    Kill,
    /// SIGSTOP, so that its connections stay open and silent.
    Pause,
    /// An orderly stop.
    Stop,
}

/// Exclusive use of the three-node RabbitMQ.
pub struct BrokerNodes {
    urls: String,
    controls: Vec<PathBuf>,
    _lock: File,
}

impl BrokerNodes {
    /// Waits until no other test uses the nodes.
    pub fn lock() -> Result<Self> {
        let variable = |name| env::var(name).with_context(|| format!("{name} is not set: use `cargo xtask test`"));
        let urls = variable("DAYFLY_TEST_BROKER_NODES")?;
        let controls: Vec<PathBuf> = env::split_paths(&variable("DAYFLY_TEST_RABBITMQ_NODES")?).collect();
        let lock = File::open(&controls[0])?;
        lock.lock()?;
        Ok(Self { urls, controls, _lock: lock })
    }

    /// Returns the setting `broker`, which lists all nodes.
    pub fn setting(&self) -> &str {
        &self.urls
    }

    /// Applies each fault to the next node, while writing at the replicas with these URLs. Three
    /// faults reach every replica's connection.
    pub fn check(&self, replicas: &[&str], faults: &[NodeFault]) -> Result<()> {
        let stock = UNITS * replicas.len() as u64;
        ensure!(post(replicas[0], STOCK, &format!(r#"{{"increment":{stock}}}"#))?.status == 200);
        let (loads, is_done): (Vec<Load>, _) =
            (replicas.iter().map(|_| Load::default()).collect(), AtomicBool::new(false));
        thread::scope(|scope| {
            for (url, load) in replicas.iter().zip(&loads) {
                scope.spawn(|| load.increments.send_until(&is_done, (url, COUNTER, r#"{"increment":1}"#), 100));
                scope.spawn(|| load.sales.send_until(&is_done, (url, STOCK, r#"{"decrement":1}"#), 1_000));
            }
            let outcome = await_progress(&loads)
                .and_then(|()| faults.iter().enumerate().try_for_each(|(node, fault)| self.fail(node, *fault, &loads)));
            is_done.store(true, SeqCst);
            outcome.with_context(|| self.describe_queues())
        })?;
        let sum = |count: fn(&Load) -> &AtomicU64| loads.iter().map(|load| count(load).load(SeqCst)).sum::<u64>();
        let (counted, sold) = (sum(|it| &it.increments.confirmed), sum(|it| &it.sales.confirmed));
        let mut values = Vec::new();
        let converged = await_that("all replicas have every confirmed write", || {
            values = replicas.iter().map(|url| [value(url, COUNTER), value(url, STOCK)]).collect();
            let has_all = matches!(values[0], [Some(count), Some(left)] if count >= counted && left + sold <= stock);
            Ok(has_all && values.iter().all(|other| *other == values[0]))
        });
        converged.with_context(|| format!("{values:?} after {counted} increments and {sold} sales of {stock}"))?;
        ensure!(values[0][0] <= Some(sum(|it| &it.increments.sent)) && sold > 0, "{values:?}, {sold} sold");
        Ok(())
    }

    /// Returns the state of the queues, which shows whether the broker itself has recovered.
    fn describe_queues(&self) -> String {
        let arguments = ["list_queues", "--silent", "--timeout", "20", "name", "state", "online", "messages"];
        let output = Command::new(&self.controls[0]).args(arguments).output();
        let text = output.map_or_else(|error| error.to_string().into(), |it| [it.stdout, it.stderr].concat());
        format!("the broker's queues:\n{}", String::from_utf8_lossy(&text))
    }

    fn fail(&self, node: usize, fault: NodeFault, loads: &[Load]) -> Result<()> {
        let control = &self.controls[node];
        let pid = fs::read_to_string(control.with_file_name("pid"))?;
        let signal = |name| run(Path::new("kill"), &[name, pid.trim()]);
        match fault {
            NodeFault::Kill => signal("-KILL")?,
            NodeFault::Pause => signal("-STOP")?,
            NodeFault::Stop => run(control, &["stop_app"])?,
        }
        let began = Instant::now();
        let recovered = await_progress(loads).with_context(|| format!("after {fault:?}"));
        println!("{fault:?}: waited {:.1} s for every replica to confirm writes again", began.elapsed().as_secs_f64());
        match fault {
            NodeFault::Kill => {}
            NodeFault::Pause => signal("-CONT")?,
            NodeFault::Stop => run(control, &["start_app"])?,
        }
        await_that("the node is back", || Ok(run(control, &["await_startup"]).is_ok()))?;
        let recovered = recovered.and_then(|()| await_progress(loads));
        // A pause leaves RabbitMQ partitioned until the node restarts, and later tests share it.
        if matches!(fault, NodeFault::Pause) {
            recovered.and(self.fail(node, NodeFault::Kill, loads))
        } else {
            recovered
        }
    }
}

#[derive(Default)]
struct Load {
    increments: WriteCounts,
    sales: WriteCounts,
}

#[derive(Default)]
struct WriteCounts {
    sent: AtomicU64,
    confirmed: AtomicU64,
    last_failure: Mutex<String>,
}

impl WriteCounts {
    fn send_until(&self, is_done: &AtomicBool, (url, path, body): (&str, &str, &str), pause_ms: u64) {
        while !is_done.load(SeqCst) {
            self.sent.fetch_add(1, SeqCst);
            match post(url, path, body) {
                Ok(response) if response.status == 200 => _ = self.confirmed.fetch_add(1, SeqCst),
                failure => {
                    let text = failure.map_or_else(|it| format!("{it:#}"), |it| it.body.escape_ascii().to_string());
                    *self.last_failure.lock().expect("no holder panics") = text;
                }
            }
            thread::sleep(Duration::from_millis(pause_ms));
        }
    }
}

fn await_progress(loads: &[Load]) -> Result<()> {
    let counts = || loads.iter().map(|load| load.increments.confirmed.load(SeqCst)).collect::<Vec<_>>();
    let (before, until) = (counts(), Instant::now() + RECOVERY_TIMEOUT);
    while counts().iter().zip(&before).any(|(now, before)| *now < before + RECOVERED_WRITES) {
        if Instant::now() >= until {
            loads.iter().for_each(|it| println!("{}", it.increments.last_failure.lock().expect("no holder panics")));
            bail!("the confirmed writes went only from {before:?} to {:?}", counts());
        }
        thread::sleep(Duration::from_millis(20));
    }
    Ok(())
}

fn post(url: &str, path: &str, body: &str) -> Result<TestResponse> {
    RawHttpClient::new(url)?.send("POST", path, &[], body.as_bytes())
}

fn value(url: &str, path: &str) -> Option<u64> {
    RawHttpClient::new(url).and_then(|mut client| client.get(path)?.value()).ok()?.as_u64()
}

fn run(program: &Path, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).output()?;
    ensure!(output.status.success(), "{program:?} {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
