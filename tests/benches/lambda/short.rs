//! Measures what a replica adds to the bill of a function with a 20 ms handler, and to its cold
//! start.

use std::time::Duration;
use std::{fmt, thread};

use anyhow::{Result, ensure};
use dayfly_benches::BenchmarkArguments;
use dayfly_tests::counter::CounterFunction::{self, Layer, Npm, NpmUnwrapped, Remote};
use dayfly_tests::counter::PATH;
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformServer, LambdaPlatformSettings, LambdaUsage};
use serde::Serialize;
use serde_json::{Value, json};

use crate::hour::{GB_S_USD, MEMORY_MIB, MILLION_REQUESTS_USD};

/// The handler's own work, which follows its database call.
const WORK_MS: u64 = 20;
const COLD_STARTS: usize = 3;
const KEYS_PER_BATCH: u64 = 500;

/// The bill of warm invocations of one kind.
#[derive(Debug, Serialize)]
pub struct WarmInvocations {
    name: String,
    /// Billed time beyond the handler's own work, including that of a separate function.
    extra_p50_ms: u64,
    extra_mean_ms: f64,
    million_usd: f64,
}

/// The median time from starting an environment to its freeze after one read.
#[derive(Debug, Serialize)]
pub struct ColdInvocation {
    name: String,
    init_ms: u64,
    invocation_ms: u64,
}

pub fn warm(arguments: &BenchmarkArguments) -> Result<Vec<WarmInvocations>> {
    let runs = if arguments.quick { 30 } else { 100 };
    let mut results = Vec::new();
    let bound = [("DAYFLY_MAX_STALENESS_MS", "1000")];
    for (name, kind) in [("layer", Layer), ("npm", Npm), ("npm without wrapper", NpmUnwrapped)] {
        if !arguments.is_selected(&format!("lambda/short/warm/{name}")) {
            continue;
        }
        let (cluster, _node) = cluster()?;
        let function = platform(kind, &cluster, &[])?;
        for op in ["write", "read"] {
            results.push(invoke(name, &[&function], op, runs)?);
        }
        if kind != NpmUnwrapped {
            results.push(invoke(&format!("{name}, 1 s bound"), &[&platform(kind, &cluster, &bound)?], "read", runs)?);
        }
    }
    if !arguments.is_selected("lambda/short/warm/separate") {
        return Ok(results);
    }
    let (cluster, node) = cluster()?;
    let caller = platform(Remote, &cluster, &[("REPLICA_URL", node.url())])?;
    results.push(invoke("no database", &[&caller], "none", runs)?);
    results.push(invoke("separate node", &[&caller], "write", runs)?);
    for (linger, runs) in [("confirmed", runs), ("quiet", runs / 10)] {
        let variables = vec![("DAYFLY_LINGER".to_owned(), linger.to_owned())];
        let replica = LambdaPlatform::start(LambdaPlatformSettings {
            variables,
            ..LambdaPlatformSettings::for_cluster(&cluster)
        });
        let server = LambdaPlatformServer::listen(&replica, ([127, 0, 0, 1], 0).into())?;
        let caller = platform(Remote, &cluster, &[("REPLICA_URL", &server.url())])?;
        results.push(invoke(&format!("separate function, {linger}"), &[&caller, &replica], "write", runs)?);
    }
    Ok(results)
}

pub fn cold() -> Result<Vec<ColdInvocation>> {
    let mut results = Vec::new();
    for keys in [1_000, 100_000] {
        let (cluster, node) = cluster()?;
        let mut client = node.client()?;
        for batch in 0..keys / KEYS_PER_BATCH {
            let entry = |n| json!({"type": "lwwregister", "key": format!("k-{batch}-{n}"), "set": "0123456789abcdef"});
            let body = Value::from_iter((0..KEYS_PER_BATCH).map(entry)).to_string();
            ensure!(client.send("POST", "/v1/batch", &[], body.as_bytes())?.status == 200, "a batch failed");
        }
        for (name, kind) in [("layer", Layer), ("npm", Npm), ("separate node", Remote)] {
            let url = if kind == Remote { node.url() } else { "" };
            let mut bills = Vec::new();
            for _ in 0..COLD_STARTS {
                // With a bound, the read fails unless the replica has the whole database.
                let function = platform(kind, &cluster, &[("DAYFLY_MAX_STALENESS_MS", "0"), ("REPLICA_URL", url)])?;
                let response = function.invoke(json!({"op": "read"}))?.response()?;
                ensure!(response["value"] == 1, "{response}");
                function.await_idle()?;
                bills.push(function.stats().bill);
            }
            bills.sort_by_key(|bill| bill.billed_ms);
            let LambdaUsage { init_ms, billed_ms, .. } = bills[COLD_STARTS / 2];
            results.push(ColdInvocation {
                name: format!("{name}, {keys} keys"),
                init_ms,
                invocation_ms: billed_ms - init_ms,
            });
        }
    }
    Ok(results)
}

/// Starts a cluster with one awake replica, in which the counter is 1.
fn cluster() -> Result<(String, NodeProcess)> {
    let cluster = fresh_cluster("short");
    let node = NodeProcess::start(&cluster, "node", &[])?;
    node.await_ready()?;
    node.client()?.send("POST", PATH, &[], br#"{"increment":1}"#)?.value()?;
    Ok((cluster, node))
}

fn platform(kind: CounterFunction, cluster: &str, variables: &[(&str, &str)]) -> Result<LambdaPlatform> {
    let variables = variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let defaults = LambdaPlatformSettings::for_cluster(cluster);
    Ok(LambdaPlatform::start(LambdaPlatformSettings { code: kind.code()?, variables, ..defaults }))
}

/// Invokes the first function `runs` times after a warm-up, and adds up the bills of all.
fn invoke(name: &str, functions: &[&LambdaPlatform], op: &str, runs: usize) -> Result<WarmInvocations> {
    let (mut extra_ms, mut usd) = (Vec::new(), 0.0);
    for run in 0..=runs {
        // The emulator sends telemetry every 25 ms. Spread the invocations evenly over that cycle.
        thread::sleep(Duration::from_millis(run as u64 * 7 % 25));
        let before: Vec<_> = functions.iter().map(|function| function.stats().bill).collect();
        let response = functions[0].invoke(json!({"op": op, "work_ms": WORK_MS}))?.response()?;
        ensure!(op == "none" || response["value"].as_u64() > Some(0), "{name}: {response}");
        functions.iter().try_for_each(|function| function.await_idle())?;
        let bills: Vec<_> = functions.iter().zip(&before).map(|(it, before)| it.stats().bill.since(before)).collect();
        if run > 0 {
            extra_ms.push(bills.iter().map(|bill| bill.billed_ms).sum::<u64>().saturating_sub(WORK_MS));
            usd += bills
                .iter()
                .map(|bill| bill.gb_s(MEMORY_MIB) * GB_S_USD + bill.requests as f64 / 1e6 * MILLION_REQUESTS_USD)
                .sum::<f64>();
        }
    }
    extra_ms.sort_unstable();
    Ok(WarmInvocations {
        name: format!("{name}: {op}"),
        extra_p50_ms: extra_ms[runs / 2],
        extra_mean_ms: extra_ms.iter().sum::<u64>() as f64 / runs as f64,
        million_usd: usd / runs as f64 * 1e6,
    })
}

impl fmt::Display for WarmInvocations {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, extra_p50_ms: p50, extra_mean_ms: mean, million_usd: usd } = self;
        write!(f, "{name:<40} billed beyond {WORK_MS} ms: p50 {p50} ms, mean {mean:.1} ms; USD {usd:.2} per million")
    }
}

impl fmt::Display for ColdInvocation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:<40} cold start: init {} ms, first read {} ms", self.name, self.init_ms, self.invocation_ms)
    }
}
