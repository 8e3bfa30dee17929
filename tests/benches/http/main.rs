//! Compares Dayfly's HTTP throughput with that of Redis behind webdis.
//!
//! `cargo xtask bench http [--quick] [--json]` provides RabbitMQ, Redis and the load generator
//! (`wrk`), which all share one machine. The configurations are measured in turn over several short
//! rounds, and the median is reported, so that background load affects all of them equally.

mod listing;
mod redis;
mod repair;
mod throughput;
mod token;
mod wrk;

use anyhow::Result;
use clap::Parser;
use dayfly_benches::BenchmarkArguments;
use serde::Serialize;

use crate::listing::{ListingTime, NodeMemory};
use crate::repair::RepairOverhead;
use crate::throughput::{CLIENTS, ThroughputRow};

/// The duration and data sizes of a run.
#[derive(Clone, Copy)]
pub struct HttpBenchLimits {
    /// Number of times that each configuration is measured.
    rounds: usize,
    /// Duration of each measurement in seconds.
    seconds: u32,
    /// The database sizes, in keys, at which listing is timed.
    keys: [usize; 2],
}

const FULL: HttpBenchLimits = HttpBenchLimits { rounds: 9, seconds: 1, keys: [100_000, 1_000_000] };
const QUICK: HttpBenchLimits = HttpBenchLimits { rounds: 1, seconds: 1, keys: [10_000, 100_000] };

/// The results of a run, as printed by `--json`.
#[derive(Serialize)]
struct HttpBenchReport {
    cores: usize,
    clients: [u32; CLIENTS.len()],
    requests_a_second: Vec<ThroughputRow>,
    listing: [ListingTime; 2],
    memory_mib: NodeMemory,
    bytes_a_difference: RepairOverhead,
    token_us: [f64; 2],
}

fn main() -> Result<()> {
    let arguments = BenchmarkArguments::parse();
    let limits = if arguments.quick { QUICK } else { FULL };
    let requests_a_second = throughput::run(limits)?;
    let (listing, memory_mib) = listing::measure(limits.keys)?;
    let bytes_a_difference = repair::count()?;
    let cores = std::thread::available_parallelism()?.get();
    let clients = CLIENTS;
    let report = HttpBenchReport {
        cores,
        clients,
        requests_a_second,
        listing,
        memory_mib,
        bytes_a_difference,
        token_us: token::check_us()?,
    };
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print(&report);
    }
    Ok(())
}

fn print(report: &HttpBenchReport) {
    let HttpBenchReport {
        cores,
        clients,
        requests_a_second,
        listing,
        memory_mib,
        bytes_a_difference,
        token_us: [new_us, known_us],
    } = report;
    println!("\nRequests per second on {cores} cores, shared by the servers, the broker and the load generator\n");
    let last = clients.len() - 1;
    let columns = clients.map(|clients| clients.to_string()).join(" | ");
    println!("| clients | {columns} | CPU time per request, {} clients |", clients[last]);
    println!("|---|{}---|", "---|".repeat(clients.len()));
    for row in requests_a_second {
        let rates = row.requests_a_second.map(|each| format!("{each:.0}")).join(" | ");
        println!("| {} | {rates} | {:.0} µs |", row.name, row.processor_us[last]);
    }
    let NodeMemory { empty, full, emptied } = memory_mib;
    let RepairOverhead { missed, removed, both } = bytes_a_difference;
    let keys = listing[1].keys;
    println!("\n| measurement | result | for comparison |\n|---|---|---|");
    for ListingTime { keys, page_ms } in listing {
        println!("| listing a page of 1,000 keys out of {keys} | {page_ms:.2} ms | |");
    }
    println!(
        "| repair overhead per difference: missed write, removal, mixed | {missed:.0}, {removed:.0}, {both:.0} bytes | 8 bytes for \
         the hash of a dot |"
    );
    println!(
        "| memory after creating and deleting {keys} keys | {emptied} MiB | {empty} MiB before, {full} MiB with the keys |"
    );
    println!("| checking an access token seen before | {known_us:.1} µs | {new_us:.0} µs for a new one (EdDSA) |");
}
