//! Requests a second over HTTP, beside Redis behind an HTTP front.
//!
//! `cargo xtask bench http [--quick] [--json]` runs it, and brings the RabbitMQ, the Redis and the load generator (`wrk`).
//! All share one machine. Each contestant is measured for a moment in turn, over several rounds, and the median counts: so
//! whatever else the machine does meets all of them alike.

mod contest;
mod listing;
mod reconciling;
mod redis;
mod token;
mod wrk;

use anyhow::Result;
use clap::Parser;
use dayfly_tests::bench::Arguments;
use serde::Serialize;

use crate::contest::{CLIENTS, Row};
use crate::listing::{Listing, Memory};
use crate::reconciling::Reconciling;

/// How much is measured.
#[derive(Clone, Copy)]
pub struct Extent {
    /// How often each contestant has its turn.
    rounds: usize,
    /// How long that is, in seconds.
    seconds: u32,
    /// Of how many keys a list is read.
    keys: [usize; 2],
}

const FULL: Extent = Extent { rounds: 9, seconds: 1, keys: [100_000, 1_000_000] };
const QUICK: Extent = Extent { rounds: 1, seconds: 1, keys: [10_000, 100_000] };

/// All that was measured.
#[derive(Serialize)]
struct Outcome {
    cores: usize,
    clients: [u32; CLIENTS.len()],
    requests_a_second: Vec<Row>,
    listing: [Listing; 2],
    memory_mib: Memory,
    bytes_a_difference: Reconciling,
    token_us: [f64; 2],
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let extent = if arguments.quick { QUICK } else { FULL };
    let requests_a_second = contest::run(extent)?;
    let (listing, memory_mib) = listing::measure(extent.keys)?;
    let bytes_a_difference = reconciling::count()?;
    let cores = std::thread::available_parallelism()?.get();
    let clients = CLIENTS;
    let outcome = Outcome {
        cores,
        clients,
        requests_a_second,
        listing,
        memory_mib,
        bytes_a_difference,
        token_us: token::check_us()?,
    };
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&outcome)?);
    } else {
        print(&outcome);
    }
    Ok(())
}

fn print(outcome: &Outcome) {
    let Outcome {
        cores,
        clients,
        requests_a_second,
        listing,
        memory_mib,
        bytes_a_difference,
        token_us: [new_us, known_us],
    } = outcome;
    println!("\nRequests a second on {cores} cores, which servers, broker and clients share\n");
    let last = clients.len() - 1;
    let columns = clients.map(|clients| clients.to_string()).join(" | ");
    println!("| clients | {columns} | CPU time per request, {} clients |", clients[last]);
    println!("|---|{}---|", "---|".repeat(clients.len()));
    for row in requests_a_second {
        let rates = row.requests_a_second.map(|each| format!("{each:.0}")).join(" | ");
        println!("| {} | {rates} | {:.0} µs |", row.name, row.processor_us[last]);
    }
    let Memory { empty, full, emptied } = memory_mib;
    let Reconciling { missed, removed, both } = bytes_a_difference;
    let keys = listing[1].keys;
    println!("\n| | seen | beside |\n|---|---|---|");
    for Listing { keys, page_ms } in listing {
        println!("| a page of 1,000 of {keys} keys | {page_ms:.2} ms | |");
    }
    println!(
        "| a difference of two replicas, of 20 among 100,000 entries: missed, removed, both | {missed:.0}, {removed:.0}, {both:.0} bytes | 8: \
         the hash of a dot |"
    );
    println!("| memory after {keys} keys were deleted | {emptied} MiB | {empty} before, {full} with them |");
    println!("| checking a token that was seen before | {known_us:.1} µs | {new_us:.0} µs for a new one (EdDSA) |");
}
