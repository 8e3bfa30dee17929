//! Measures the bill of a function with default settings while another replica takes writes.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use std::{fmt, thread};

use anyhow::{Result, ensure};
use dayfly_benches::BenchmarkArguments;
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_tests::counter::CounterFunction::{Layer, Npm};
use dayfly_tests::counter::PATH;
use dayfly_tests::function::{FunctionCode, url_event};
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformSettings};
use serde::Serialize;
use serde_json::{Value, json};

const WRITES_PER_SECOND: [u32; 3] = [0, 6, 100];
const WORKLOADS: [Workload; 2] = [
    Workload { name: "lambda/busy", reads: 100, registers: 0 },
    // This is long enough to include maintenance.
    Workload { name: "lambda/maintenance", reads: 600, registers: 20 },
];
const REGISTER_BYTES: usize = 50_000;
/// The number of requests after which the environments are counted.
const BACK_TO_BACK: usize = 200;
/// The time between a response and the same client's next request.
const CLIENT_PAUSE: Duration = Duration::from_millis(10);
/// The time for which an environment is frozen before each request whose bill is measured.
const FROZEN: Duration = Duration::from_millis(100);

#[derive(Clone, Copy)]
struct Workload {
    name: &'static str,
    reads: usize,
    /// The number of large registers in the database.
    registers: usize,
}

/// The bill of one client's reads.
#[derive(Debug, Serialize)]
pub struct BusyBill {
    host: &'static str,
    writes_per_second: u32,
    billed_p50_ms: u64,
    /// The billed time after the response.
    beyond_p50_ms: u64,
    beyond_max_ms: u64,
    /// The environments that the client has started after sending its requests back to back.
    environments: usize,
}

pub fn measure(arguments: &BenchmarkArguments) -> Result<Vec<BusyBill>> {
    let bills = WORKLOADS.into_iter().map(|workload| measure_workload(workload, arguments));
    Ok(bills.collect::<Result<Vec<_>>>()?.into_iter().flatten().collect())
}

fn measure_workload(workload: Workload, arguments: &BenchmarkArguments) -> Result<Vec<BusyBill>> {
    let runs = if arguments.quick { 30 } else { workload.reads };
    let get = url_event(&TestRequest { method: "GET".into(), path: PATH.into(), ..TestRequest::default() });
    let read = json!({"op": "read"});
    let cases = [
        ("function", FunctionCode::default(), &get, WritingPeer::Node),
        ("layer", Layer.code()?, &read, WritingPeer::Node),
        ("npm", Npm.code()?, &read, WritingPeer::Node),
        ("no-node", FunctionCode::default(), &get, WritingPeer::Function),
    ];
    let mut bills = Vec::new();
    for (host, code, event, peer) in cases {
        let is_selected = |rate: &u32| arguments.is_selected(&format!("{}/{host}/{rate}", workload.name));
        for rate in WRITES_PER_SECOND.into_iter().filter(is_selected) {
            let cluster = fresh_cluster("busy");
            let settings =
                LambdaPlatformSettings { code: code.clone(), ..LambdaPlatformSettings::for_cluster(&cluster) };
            let platform = LambdaPlatform::start(settings);
            let post = peer.start(&cluster, workload.registers)?;
            bills.push(while_writing(post, rate, || bill(host, rate, &platform, event, runs))?);
        }
    }
    Ok(bills)
}

/// The replica that takes the writes. Without a node, functions also write the log's snapshots.
#[derive(Clone, Copy)]
enum WritingPeer {
    Node,
    Function,
}

/// Sends a write, and keeps its replica running.
type Post = Box<dyn Fn(&str, Value) -> Result<TestResponse> + Send>;

impl WritingPeer {
    fn start(self, cluster: &str, registers: usize) -> Result<Post> {
        let post: Post = match self {
            Self::Node => {
                let node = NodeProcess::start(cluster, "node", &[])?;
                node.await_ready()?;
                Box::new(move |path, body| node.client()?.send("POST", path, &[], body.to_string().as_bytes()))
            }
            Self::Function => {
                let platform = LambdaPlatform::start(LambdaPlatformSettings::for_cluster(cluster));
                Box::new(move |path, body| {
                    let (path, body) = (path.into(), body.to_string().into_bytes());
                    platform.request(&TestRequest { method: "POST".into(), path, body, ..TestRequest::default() })
                })
            }
        };
        for number in 0..registers {
            post(&format!("/v1/data/lwwregister/{number}"), json!({"set": "x".repeat(REGISTER_BYTES)}))?.value()?;
        }
        post(PATH, json!({"increment": 1}))?.value()?;
        Ok(post)
    }
}

fn while_writing<T>(post: Post, rate: u32, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let is_done = &AtomicBool::new(false);
    thread::scope(|scope| {
        let writer = scope.spawn(move || {
            let mut next = Instant::now();
            while !is_done.load(Ordering::Relaxed) {
                if rate > 0 {
                    post(PATH, json!({"increment": 1}))?.value()?;
                }
                next += Duration::from_secs(1) / rate.max(1);
                thread::sleep(next.saturating_duration_since(Instant::now()));
            }
            anyhow::Ok(())
        });
        let outcome = work();
        is_done.store(true, Ordering::Relaxed);
        writer.join().expect("writing does not panic").and(outcome)
    })
}

fn bill(host: &'static str, rate: u32, platform: &LambdaPlatform, event: &Value, runs: usize) -> Result<BusyBill> {
    let invoke = || {
        let began = Instant::now();
        let response = platform.invoke(event.clone())?.response()?;
        ensure!(response["statusCode"] == 200 || response["value"].is_u64(), "{host}: {response}");
        anyhow::Ok(began.elapsed().as_millis() as u64)
    };
    invoke()?;
    platform.await_idle()?;
    let (mut billed, mut beyond) = (Vec::new(), Vec::new());
    for _ in 0..runs {
        thread::sleep(FROZEN);
        let before = platform.stats().bill;
        let response_ms = invoke()?;
        platform.await_idle()?;
        let billed_ms = platform.stats().bill.since(&before).billed_ms;
        billed.push(billed_ms);
        beyond.push(billed_ms.saturating_sub(response_ms));
    }
    for _ in 0..BACK_TO_BACK {
        invoke()?;
        thread::sleep(CLIENT_PAUSE);
    }
    billed.sort_unstable();
    beyond.sort_unstable();
    Ok(BusyBill {
        host,
        writes_per_second: rate,
        billed_p50_ms: billed[runs / 2],
        beyond_p50_ms: beyond[runs / 2],
        beyond_max_ms: beyond[runs - 1],
        environments: platform.stats().environments.len(),
    })
}

impl fmt::Display for BusyBill {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            host, writes_per_second: rate, billed_p50_ms: billed, beyond_p50_ms: p50, beyond_max_ms: max, ..
        } = self;
        write!(f, "{host:<8} at {rate:>3} writes a second: billed {billed} ms; ")?;
        write!(f, "beyond the response p50 {p50} ms, max {max} ms; {} environments", self.environments)
    }
}
