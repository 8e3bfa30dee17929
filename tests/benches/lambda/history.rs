//! Measures a cold start from the broker log after a short and a long history of one counter.

use std::fmt;
use std::thread;
use std::time::Instant;

use anyhow::{Result, ensure};
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::function::SimulatedFunction;
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use serde::Serialize;

const COUNTER: &str = "/v1/data/gcounter/n";
const WRITES: [u64; 2] = [1_000, 1_000_000];
const CLIENTS: u64 = 8;
const STARTS: usize = 9;

/// The median time from a new environment's first event to its response.
#[derive(Serialize)]
pub struct StartAfterHistory {
    writes: u64,
    median_ms: f64,
}

impl fmt::Display for StartAfterHistory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "lambda/history: first read after {} writes: {:.0} ms", self.writes, self.median_ms)
    }
}

pub fn measure() -> Result<Vec<StartAfterHistory>> {
    let measure = |writes| {
        let cluster = fresh_cluster("history");
        write_history(&cluster, writes)?;
        let mut times = (0..STARTS).map(|_| first_read_ms(&cluster, writes)).collect::<Result<Vec<f64>>>()?;
        times.sort_by(f64::total_cmp);
        Ok(StartAfterHistory { writes, median_ms: times[STARTS / 2] })
    };
    WRITES.into_iter().map(measure).collect()
}

fn write_history(cluster: &str, writes: u64) -> Result<()> {
    let node = NodeProcess::start(cluster, "writer", &["--broker-log"])?;
    node.await_ready()?;
    let write = || {
        let mut client = RawHttpClient::new(node.url())?;
        (0..writes / CLIENTS).try_for_each(|_| {
            ensure!(client.post(COUNTER, br#"{"increment":1}"#)?.status == 200);
            Ok(())
        })
    };
    thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(write)).collect();
        clients.into_iter().try_for_each(|client| client.join().expect("a client does not panic"))
    })?;
    node.leave()
}

fn first_read_ms(cluster: &str, writes: u64) -> Result<f64> {
    let function = SimulatedFunction::start(cluster, &[("DAYFLY_BROKER_LOG", "true"), ("DAYFLY_LINGER", "confirmed")])?;
    let began = Instant::now();
    let response = function.get(COUNTER)?;
    let elapsed = began.elapsed();
    ensure!(response.value()? == writes && response.header("dayfly-complete").is_none(), "{response:?}");
    function.await_frozen()?;
    function.shut_down()?;
    Ok(elapsed.as_secs_f64() * 1_000.0)
}
