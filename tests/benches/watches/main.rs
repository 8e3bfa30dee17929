//! Measures the notification latency and server memory of subscriptions.
//!
//! Run it with `cargo xtask bench watches [--quick] [--json]`. The clients and the server share one
//! machine.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use dayfly_tests::bench::Arguments;
use dayfly_tests::platform::Pid;
use dayfly_tests::process::Process;
use serde::Serialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const KEY: &str = "/v1/data/gcounter/watched";

/// The results of a run, as printed by `--json`.
#[derive(Serialize)]
struct Outcome {
    /// Median time in milliseconds from a write at one replica to the event at another.
    event_ms: f64,
    read_ms: f64,
    /// Number of clients subscribed to one key.
    watchers: usize,
    /// Server memory per subscriber, in addition to that of an idle connection.
    bytes_a_watcher: i64,
    /// Time in milliseconds from a write until the last subscriber receives its event.
    all_told_ms: f64,
}

/// A minimal HTTP client with one persistent connection.
struct Client(BufReader<TcpStream>);

impl Client {
    async fn open(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        // Use a small buffer, since this process holds 10,000 clients.
        Ok(Self(BufReader::with_capacity(512, stream)))
    }

    async fn ask(&mut self, method: &str, path: &str, headers: &str, body: &str) -> Result<()> {
        let length = body.len();
        let request =
            format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\n{headers}content-length: {length}\r\n\r\n{body}");
        Ok(self.0.get_mut().write_all(request.as_bytes()).await?)
    }

    /// Reads a response that has a `content-length`, and returns its body.
    async fn answer(&mut self) -> Result<String> {
        let (mut line, mut length) = (String::new(), 0);
        while line != "\r\n" {
            line.clear();
            ensure!(self.0.read_line(&mut line).await? > 0, "the connection was closed");
            if let Some(told) = line.strip_prefix("content-length: ") {
                length = told.trim().parse()?;
            }
        }
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).await?;
        Ok(String::from_utf8(body)?)
    }

    async fn follow(&mut self, path: &str) -> Result<()> {
        self.ask("GET", path, "accept: text/event-stream\r\n", "").await
    }

    /// Reads events until one contains `value`.
    async fn until(&mut self, value: u64) -> Result<()> {
        let (wanted, mut line) = (format!("\"value\":{value}}}"), String::new());
        while !line.contains(&wanted) {
            line.clear();
            ensure!(self.0.read_line(&mut line).await? > 0, "the stream has ended");
        }
        Ok(())
    }
}

fn median(mut times: Vec<f64>) -> f64 {
    times.sort_unstable_by(f64::total_cmp);
    times[times.len() / 2]
}

fn ms(since: Instant) -> f64 {
    since.elapsed().as_secs_f64() * 1e3
}

/// Returns the median time for a write at one replica to appear at another: as an event, and by
/// polling.
async fn latency(address: &str, rounds: u64) -> Result<(f64, f64)> {
    let (mut writer, mut reader, mut watcher) =
        (Client::open(address).await?, Client::open(address).await?, Client::open(address).await?);
    let there = format!("/replicas/local-2{KEY}");
    watcher.follow(&there).await?;
    let (mut events, mut reads) = (Vec::new(), Vec::new());
    for value in 1..=2 * rounds {
        let began = Instant::now();
        writer.ask("POST", &format!("/replicas/local-1{KEY}"), "", r#"{"increment":1}"#).await?;
        if value % 2 == 0 {
            watcher.until(value).await?;
            events.push(ms(began));
        } else {
            loop {
                reader.ask("GET", &there, "", "").await?;
                if reader.answer().await?.contains(&format!("\"value\":{value}}}")) {
                    break;
                }
            }
            reads.push(ms(began));
            watcher.until(value).await?;
        }
        writer.answer().await?;
    }
    Ok((median(events), median(reads)))
}

async fn measure(watchers: usize, rounds: u64) -> Result<Outcome> {
    let most = (watchers + 100).to_string();
    let arguments = ["up", "--json", "--listen", "127.0.0.1:0", "--replicas", "2"];
    let server = Process::listening(&[&arguments[..], &["--connections", &most, "--watches", &most]].concat())?;
    let address = server.url().trim_start_matches("http://").to_owned();
    let (event_ms, read_ms) = latency(&address, rounds).await?;

    let resident = || anyhow::Ok(Pid::new(server.id()).memory()?.resident_kib as i64 * 1024);
    let mut clients = Vec::new();
    for _ in 0..watchers {
        let mut client = Client::open(&address).await.context("more open files are needed: see `ulimit -n`")?;
        client.ask("GET", KEY, "", "").await?;
        client.answer().await?;
        clients.push(client);
    }
    let idle = resident()?;
    let value = 2 * rounds;
    for client in &mut clients {
        client.follow(KEY).await?;
        client.until(value).await?;
    }
    let bytes_a_watcher = (resident()? - idle) / watchers as i64;
    let began = Instant::now();
    let mut told = JoinSet::new();
    for mut client in clients {
        told.spawn(async move { client.until(value + 1).await.map(|()| (Instant::now(), client)) });
    }
    let mut writer = Client::open(&address).await?;
    let wrote = Instant::now();
    writer.ask("POST", KEY, "", r#"{"increment":1}"#).await?;
    let mut last = began;
    let mut done = Vec::new();
    while let Some(one) = told.join_next().await {
        let (at, client) = one??;
        last = last.max(at);
        done.push(client);
    }
    let all_told_ms = (last - wrote).as_secs_f64() * 1e3;
    Ok(Outcome { event_ms, read_ms, watchers, bytes_a_watcher, all_told_ms })
}

fn main() -> Result<()> {
    let arguments = Arguments::parse();
    let (watchers, rounds) = if arguments.quick { (500, 20) } else { (10_000, 500) };
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let outcome =
        tokio.block_on(async { tokio::time::timeout(Duration::from_secs(300), measure(watchers, rounds)).await })?;
    let outcome = outcome.context("the benchmark failed")?;
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&outcome)?);
        return Ok(());
    }
    let Outcome { event_ms, read_ms, watchers, bytes_a_watcher, all_told_ms } = outcome;
    println!("| measurement | result | for comparison |\n|---|---|---|");
    println!(
        "| time from a write at one replica to the event at another | {event_ms:.2} ms | {read_ms:.2} ms to a read at that replica |"
    );
    println!("| memory per subscriber, with {watchers} subscribers | {bytes_a_watcher} bytes | an idle connection |");
    println!("| time to notify all {watchers} subscribers of a change | {all_told_ms:.0} ms | |");
    Ok(())
}
