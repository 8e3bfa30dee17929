//! Requests a second over HTTP, beside Redis behind an HTTP front and beside what the broker alone takes.
//!
//! `cargo xtask bench http [--quick] [--json]` runs it, and brings the RabbitMQ, the Redis and the load generator (`wrk`).
//! All share one machine. Each contestant is measured for a moment in turn, over several rounds, and the median counts: so
//! whatever else the machine does meets all of them alike.

mod bare;
mod contest;
mod goals;
mod ideal;
mod listing;
mod plain_amqp;
mod reconciling;
mod redis;
mod token;
mod wrk;

use std::env;

use anyhow::{Context, Result};
use clap::Parser;
use dayfly_tests::bench::Arguments;
use dayfly_tests::node::BROKER_VARIABLE;
use serde::Serialize;

use crate::contest::{CLIENTS, Row};
use crate::goals::Goal;
use crate::ideal::Bound;
use crate::listing::{Listing, Memory};
use crate::reconciling::Reconciling;
use crate::redis::Redis;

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

const FULL: Extent = Extent { rounds: 15, seconds: 1, keys: [100_000, 1_000_000] };
const QUICK: Extent = Extent { rounds: 1, seconds: 1, keys: [10_000, 100_000] };

/// All that was measured.
#[derive(Serialize)]
struct Outcome {
    cores: usize,
    clients: [u32; CLIENTS.len()],
    requests_a_second: Vec<Row>,
    lone_write: LoneWrite,
    goals: Vec<Goal>,
    ideal_server: Bound,
    listing: [Listing; 2],
    memory_mib: Memory,
    bytes_a_difference: Reconciling,
    token_us: [f64; 2],
}

/// How long one write takes that no other keeps company, in milliseconds, and what it cannot be shorter than.
#[derive(Serialize)]
struct LoneWrite {
    confirmed_ms: f64,
    local_ms: f64,
    bare_publish_ms: f64,
    /// The same where the message is delivered to the process that publishes it, as every replica's own frames are.
    delivered_publish_ms: f64,
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let broker = env::var(BROKER_VARIABLE).with_context(|| {
        format!("{BROKER_VARIABLE} is not set: this needs a RabbitMQ of its own, which `cargo xtask bench http` brings")
    })?;
    let extent = if arguments.quick { QUICK } else { FULL };
    let redis = Redis::start()?;
    let (requests_a_second, publish_ms) = contest::run(&broker, &redis, extent)?;
    let ideal_server = ideal::measure(&broker, &redis.increment_url(), extent)?;
    drop(redis);
    let goals = goals::of(&requests_a_second, &publish_ms[0])?;
    let [bare_publish_ms, delivered_publish_ms] = publish_ms.map(|rounds| contest::median(rounds.into_iter()));
    let latency = |name| contest::row(&requests_a_second, name).map(|row| row.latency_ms[0]);
    let lone_write = LoneWrite {
        confirmed_ms: latency(contest::USUAL)?,
        local_ms: latency(contest::LOCAL)?,
        bare_publish_ms,
        delivered_publish_ms,
    };
    let (listing, memory_mib) = listing::measure(extent.keys)?;
    let bytes_a_difference = reconciling::count()?;
    let cores = std::thread::available_parallelism()?.get();
    let clients = CLIENTS;
    let outcome = Outcome {
        cores,
        clients,
        requests_a_second,
        lone_write,
        goals,
        ideal_server,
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
        lone_write,
        goals,
        ideal_server,
        listing,
        memory_mib,
        bytes_a_difference,
        token_us: [new_us, known_us],
    } = outcome;
    println!("\nRequests a second on {cores} cores, which servers, broker and clients share\n");
    let last = clients.len() - 1;
    let columns = clients.map(|clients| clients.to_string()).join(" | ");
    println!("| clients | {columns} | processor time a request, {} clients |", clients[last]);
    println!("|---|{}---|", "---|".repeat(clients.len()));
    for row in requests_a_second {
        let rates = row.requests_a_second.map(|each| format!("{each:.0}")).join(" | ");
        println!("| {} | {rates} | {:.0} µs |", row.name, row.processor_us[last]);
    }
    println!("\n| | ratio | quartiles | goal | met |\n|---|---|---|---|---|");
    goals.iter().for_each(|goal| println!("{goal}"));
    let LoneWrite { confirmed_ms, local_ms, bare_publish_ms, delivered_publish_ms } = lone_write;
    let Memory { empty, full, emptied } = memory_mib;
    let Reconciling { missed, removed, both } = bytes_a_difference;
    let keys = listing[1].keys;
    println!("\n| | seen | beside |\n|---|---|---|");
    println!(
        "| a lone write | {confirmed_ms:.2} ms | {:.2} ms: a bare confirmed publish ({bare_publish_ms:.2}) and a write that waits for no \
         broker ({local_ms:.2}); {:.2} ms where the message is also delivered |",
        bare_publish_ms + local_ms,
        delivered_publish_ms + local_ms
    );
    let Bound { redis, at_once, confirmed } = ideal_server;
    println!(
        "| an ideal server that waits for the broker, {} clients | {confirmed:.0} a second | {at_once:.0} if it does not ({:.2} of that); Redis \
         {redis:.0} |",
        clients[last],
        confirmed / at_once
    );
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
