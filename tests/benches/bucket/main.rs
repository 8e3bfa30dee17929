//! Measures Lambda functions that write to one bucket as fast as they can.
//!
//! Run it with `cargo xtask bench bucket [--quick] [--json]`. A proxy in front of SeaweedFS adds
//! 30 ms to each request.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use clap::Parser;
use dayfly_benches::BenchmarkArguments;
use dayfly_tests::bucket_only::BucketCluster;
use dayfly_tests::function::SimulatedFunction;
use serde_json::{Value, json};

const KEY: &str = "/v1/data/gcounter/writes";
const LATENCY: Duration = Duration::from_millis(30);

/// What one function achieved.
#[derive(Default)]
struct Writes {
    /// The latency of each acknowledged write.
    acknowledged: Vec<Duration>,
    /// The body of each error.
    errors: Vec<String>,
}

fn main() -> Result<()> {
    let arguments = BenchmarkArguments::parse();
    let duration = Duration::from_secs(if arguments.quick { 5 } else { 30 });
    for count in [1, 3, 50].into_iter().filter(|count| arguments.is_selected(&format!("bucket/{count}"))) {
        let report = measure(count, duration)?;
        if arguments.json { println!("{report}") } else { println!("{report:#}") }
    }
    Ok(())
}

fn measure(count: usize, duration: Duration) -> Result<Value> {
    let cluster = BucketCluster::new()?;
    let variables = cluster.variables();
    let start = || SimulatedFunction::start(&cluster.name, &variables);
    let functions = (0..count).map(|_| start().and_then(|it| it.get(KEY).map(|_| it))).collect::<Result<Vec<_>>>()?;
    cluster.proxy.set_latency(LATENCY);
    cluster.proxy.take_requests();
    let began = Instant::now();
    let writes = thread::scope(|scope| {
        let writers: Vec<_> =
            functions.iter().map(|it| scope.spawn(move || write_until(it, began + duration))).collect();
        writers.into_iter().map(|writer| writer.join().expect("a writer panicked")).collect::<Result<Vec<_>>>()
    })?;
    let (seconds, requests) = (began.elapsed().as_secs_f64(), cluster.proxy.take_requests());
    let mut latencies: Vec<_> = writes.iter().flat_map(|it| &it.acknowledged).map(Duration::as_millis).collect();
    latencies.sort_unstable();
    let (total, errors) = (latencies.len(), || writes.iter().flat_map(|it| &it.errors));
    ensure!(start()?.get(KEY)?.value()?.as_u64() >= Some(total as u64), "an acknowledged write is lost");
    let per_write = |method| requests.iter().filter(|it| it.starts_with(method)).count() as f64 / total as f64;
    Ok(json!({
        "functions": count,
        "writes_per_second": total as f64 / seconds,
        "median_ms": latencies.get(total / 2),
        "p99_ms": latencies.get(total * 99 / 100),
        "fewest_writes_of_a_function": writes.iter().map(|it| it.acknowledged.len()).min(),
        "most_writes_of_a_function": writes.iter().map(|it| it.acknowledged.len()).max(),
        "gets_per_write": per_write("GET"),
        "puts_per_write": per_write("PUT"),
        "errors": errors().count(),
        "errors_that_advise_a_broker": errors().filter(|it| it.contains("use a RabbitMQ broker")).count(),
        "distinct_errors": errors().collect::<BTreeSet<_>>(),
    }))
}

fn write_until(function: &SimulatedFunction, end: Instant) -> Result<Writes> {
    let mut writes = Writes::default();
    while Instant::now() < end {
        let began = Instant::now();
        match function.post(KEY, &json!({"increment": 1}))? {
            response if response.status == 200 => writes.acknowledged.push(began.elapsed()),
            response => writes.errors.push(String::from_utf8(response.body)?),
        }
        function.await_frozen()?;
    }
    Ok(writes)
}
