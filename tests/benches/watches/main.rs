//! Measures the notification latency and server memory of subscriptions.
//!
//! Run it with `cargo xtask bench watches [--quick] [--json]`. The clients and the server share one
//! machine.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use clap::Parser;
use dayfly_benches::BenchmarkArguments;
use dayfly_tests::platform::Pid;
use dayfly_tests::process::DayflyProcess;
use serde::Serialize;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

const KEY: &str = "/v1/data/gcounter/watched";

/// The results of a run, as printed by `--json`.
#[derive(Serialize)]
struct WatchBenchReport {
    /// Median time in milliseconds from a write at one replica to the event at another.
    event_ms: f64,
    read_ms: f64,
    /// Number of clients subscribed to one key.
    watchers: usize,
    /// Server memory per subscriber, in addition to that of an idle connection.
    bytes_per_watcher: i64,
    /// Time in milliseconds from a write until the last subscriber receives its event.
    notify_all_ms: f64,
}

/// A minimal HTTP client with one persistent connection.
struct SubscriberClient(BufReader<TcpStream>);

impl SubscriberClient {
    async fn open(address: &str) -> Result<Self> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        // Use a small buffer, since this process holds 10,000 clients.
        Ok(Self(BufReader::with_capacity(512, stream)))
    }

    async fn send_request(&mut self, method: &str, path: &str, headers: &str, body: &str) -> Result<()> {
        let length = body.len();
        let request =
            format!("{method} {path} HTTP/1.1\r\nhost: localhost\r\n{headers}content-length: {length}\r\n\r\n{body}");
        Ok(self.0.get_mut().write_all(request.as_bytes()).await?)
    }

    /// Reads a response that has a `content-length`, and returns its body.
    async fn read_response(&mut self) -> Result<String> {
        let (mut line, mut length) = (String::new(), 0);
        while line != "\r\n" {
            line.clear();
            ensure!(self.0.read_line(&mut line).await? > 0, "the connection was closed");
            if let Some(header) = line.strip_prefix("content-length: ") {
                length = header.trim().parse()?;
            }
        }
        let mut body = vec![0; length];
        self.0.read_exact(&mut body).await?;
        Ok(String::from_utf8(body)?)
    }

    async fn subscribe(&mut self, path: &str) -> Result<()> {
        self.send_request("GET", path, "accept: text/event-stream\r\n", "").await
    }

    /// Reads events until one contains `value`.
    async fn await_value(&mut self, value: u64) -> Result<()> {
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
    let (mut writer, mut reader, mut watcher) = (
        SubscriberClient::open(address).await?,
        SubscriberClient::open(address).await?,
        SubscriberClient::open(address).await?,
    );
    let remote_path = format!("/replicas/local-2{KEY}");
    watcher.subscribe(&remote_path).await?;
    let (mut events, mut reads) = (Vec::new(), Vec::new());
    for value in 1..=2 * rounds {
        let began = Instant::now();
        writer.send_request("POST", &format!("/replicas/local-1{KEY}"), "", r#"{"increment":1}"#).await?;
        if value % 2 == 0 {
            watcher.await_value(value).await?;
            events.push(ms(began));
        } else {
            loop {
                reader.send_request("GET", &remote_path, "", "").await?;
                if reader.read_response().await?.contains(&format!("\"value\":{value}}}")) {
                    break;
                }
            }
            reads.push(ms(began));
            watcher.await_value(value).await?;
        }
        writer.read_response().await?;
    }
    Ok((median(events), median(reads)))
}

async fn measure(watchers: usize, rounds: u64) -> Result<WatchBenchReport> {
    let limit = (watchers + 100).to_string();
    let arguments = ["up", "--json", "--listen", "127.0.0.1:0", "--replicas", "2"];
    let server = DayflyProcess::listening(&[&arguments[..], &["--connections", &limit, "--watches", &limit]].concat())?;
    let address = server.url().trim_start_matches("http://").to_owned();
    let (event_ms, read_ms) = latency(&address, rounds).await?;

    let resident = || anyhow::Ok(Pid::new(server.id()).memory()?.resident_kib as i64 * 1024);
    let mut clients = Vec::new();
    for _ in 0..watchers {
        let mut client =
            SubscriberClient::open(&address).await.context("more open files are needed: see `ulimit -n`")?;
        client.send_request("GET", KEY, "", "").await?;
        client.read_response().await?;
        clients.push(client);
    }
    let idle = resident()?;
    let value = 2 * rounds;
    for client in &mut clients {
        client.subscribe(KEY).await?;
        client.await_value(value).await?;
    }
    let bytes_per_watcher = (resident()? - idle) / watchers as i64;
    let began = Instant::now();
    let mut notified = JoinSet::new();
    for mut client in clients {
        notified.spawn(async move { client.await_value(value + 1).await.map(|()| (Instant::now(), client)) });
    }
    let mut writer = SubscriberClient::open(&address).await?;
    let wrote = Instant::now();
    writer.send_request("POST", KEY, "", r#"{"increment":1}"#).await?;
    let mut last = began;
    let mut done = Vec::new();
    while let Some(one) = notified.join_next().await {
        let (at, client) = one??;
        last = last.max(at);
        done.push(client);
    }
    let notify_all_ms = (last - wrote).as_secs_f64() * 1e3;
    Ok(WatchBenchReport { event_ms, read_ms, watchers, bytes_per_watcher, notify_all_ms })
}

fn main() -> Result<()> {
    let arguments = BenchmarkArguments::parse();
    let (watchers, rounds) = if arguments.quick { (500, 20) } else { (10_000, 500) };
    let tokio = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let report =
        tokio.block_on(async { tokio::time::timeout(Duration::from_secs(300), measure(watchers, rounds)).await })?;
    let report = report.context("the benchmark failed")?;
    if arguments.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
        return Ok(());
    }
    let WatchBenchReport { event_ms, read_ms, watchers, bytes_per_watcher, notify_all_ms } = report;
    println!("| measurement | result | for comparison |\n|---|---|---|");
    println!(
        "| time from a write at one replica to the event at another | {event_ms:.2} ms | {read_ms:.2} ms to a read at that replica |"
    );
    println!("| memory per subscriber, with {watchers} subscribers | {bytes_per_watcher} bytes | an idle connection |");
    println!("| time to notify all {watchers} subscribers of a change | {notify_all_ms:.0} ms | |");
    Ok(())
}
