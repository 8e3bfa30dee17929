//! Measures one client's write latency at a replica that holds large keys, subscriptions, views or
//! triggers.

use std::io::{self, BufRead, BufReader, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::process::DayflyProcess;
use serde_json::{Value, json};

use crate::CostCase;

pub const CASES: [CostCase; 11] = [
    ("alone", 100_000, large_map),
    ("streams", 1_500, |count| streams(count, |key| format!("/v1/data/gcounter/{key}"))),
    ("prefix-streams", 1_500, |count| streams(count, |key| format!("/v1/data?prefix={key}:"))),
    ("views", 100_000, views),
    ("watcher", 15_000, |fields| watcher(fields, "")),
    ("top-watcher", 100_000, |fields| watcher(fields, "?top=10")),
    ("triggers", 1_000, triggers),
    ("expiry", 100_000, expiry),
    ("delete-set", 110_000, |size| deletion(size, SET, |range| json!({"add": range.collect::<Value>()}))),
    ("delete-expiring-set", 40_000, |size| {
        deletion(size, SET, |range| expiring(json!({"add": range.collect::<Value>()})))
    }),
    ("delete-expiring-map", 11_000, |size| deletion(size, MAP, |range| expiring(increments(range)))),
];

const COUNTER: &str = "/v1/data/gcounter/visits";
const MAP: &str = "/v1/data/map/large";
const SET: &str = "/v1/data/orset/large";
const BATCH: usize = 500;
const MEASUREMENT_TIME: Duration = Duration::from_secs(5);

struct LatencyServer {
    process: DayflyProcess,
    client: RawHttpClient,
}

impl LatencyServer {
    fn start() -> Result<Self> {
        let limits = ["--store-mib", "1024", "--connections", "20000", "--watches", "20000"];
        let up = ["up", "--json", "--listen", "127.0.0.1:0", "--replicas", "1"];
        let process = DayflyProcess::listening(&[up, limits].concat())?;
        Ok(Self { client: RawHttpClient::new(process.url())?, process })
    }

    fn with_map(fields: usize) -> Result<Self> {
        let mut server = Self::start()?;
        for first in (0..fields).step_by(BATCH) {
            server.send("POST", MAP, &increments(first..first + BATCH))?;
        }
        Ok(server)
    }

    fn send(&mut self, method: &str, path: &str, body: &Value) -> Result<TestResponse> {
        let headers = [("prefer".to_owned(), b"return=minimal".to_vec())];
        let response = self.client.send(method, path, &headers, body.to_string().as_bytes())?;
        ensure!(response.status < 300, "{method} {path}: {}", String::from_utf8_lossy(&response.body));
        Ok(response)
    }

    fn status(&mut self) -> Result<Value> {
        self.client.get("/v1/status")?.json()
    }

    /// Opens an event stream and waits for the response status line.
    fn subscribe(&self, path: &str, headers: &str) -> Result<TcpStream> {
        let mut stream = TcpStream::connect(self.process.url().trim_start_matches("http://"))
            .context("more open files may be needed: see `ulimit -n`")?;
        write!(stream, "GET {path} HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n{headers}\r\n")?;
        let mut start = [0; 12];
        stream.peek(&mut start)?;
        ensure!(start == *b"HTTP/1.1 200", "{path}: {}", String::from_utf8_lossy(&start));
        Ok(stream)
    }

    /// Repeats a write for [`MEASUREMENT_TIME`] and returns latency statistics.
    fn time(&mut self, path: &str, body: &Value) -> Result<Value> {
        let began = Instant::now();
        self.time_until(path, body, || began.elapsed() > MEASUREMENT_TIME)
    }

    fn time_until(&mut self, path: &str, body: &Value, is_done: impl Fn() -> bool) -> Result<Value> {
        // Reuse one connection: with many streams open, finding a free port takes longer than a
        // write.
        let mut connection = BufReader::new(TcpStream::connect(self.process.url().trim_start_matches("http://"))?);
        let (body, mut times) = (body.to_string(), Vec::new());
        let headers = format!("host: localhost\r\nprefer: return=minimal\r\ncontent-length: {}\r\n", body.len());
        let request = format!("POST {path} HTTP/1.1\r\n{headers}\r\n{body}");
        while times.is_empty() || !is_done() {
            let began = Instant::now();
            connection.get_mut().write_all(request.as_bytes())?;
            let mut head = String::new();
            while connection.read_line(&mut head)? > "\r\n".len() {}
            ensure!(head.starts_with("HTTP/1.1 204"), "{path}: {head}");
            times.push(began.elapsed().as_micros());
        }
        times.sort_unstable();
        let mean = times.iter().sum::<u128>() / times.len() as u128;
        Ok(json!({"mean_us": mean, "median_us": times[times.len() / 2], "max_us": times.last()}))
    }
}

fn increments(fields: Range<usize>) -> Value {
    let update: serde_json::Map<_, _> =
        fields.map(|field| (field.to_string(), json!({"type": "gcounter", "increment": 1}))).collect();
    json!({"update": update})
}

fn large_map(fields: usize) -> Result<Value> {
    LatencyServer::with_map(fields)?.time(MAP, &increments(0..1))
}

/// Times increments while `count` subscriptions to other keys are open, each with a session token.
fn streams(count: usize, path_of: fn(usize) -> String) -> Result<Value> {
    let (mut server, increment) = (LatencyServer::start()?, json!({"increment": 1}));
    let written = server.send("POST", COUNTER, &increment)?;
    let after = format!("dayfly-after: {}\r\n", written.header("dayfly-context").context("no session token")?);
    let streams = (0..count).map(|key| server.subscribe(&path_of(key), &after));
    let _open: Vec<TcpStream> = streams.collect::<Result<_>>()?;
    server.time(COUNTER, &increment)
}

/// Times increments of a map that has ten views, each over one field.
fn views(fields: usize) -> Result<Value> {
    let mut server = LatencyServer::with_map(fields)?;
    for view in 0..10 {
        let query = json!({"from": {"prefix": "large"}, "steps": [{"sum": format!("/value/{view}/gcounter")}]});
        server.send("PUT", &format!("/v1/views/{view}"), &query)?;
    }
    while server.status()?["views"]["filling"] != 0 {
        thread::sleep(Duration::from_millis(100));
    }
    let times = server.time(MAP, &increments(0..1))?;
    ensure!(server.client.get("/v1/views/0")?.json()?["value"].as_u64() > Some(1), "the view was not updated");
    Ok(times)
}

/// Times increments of a map while one client is subscribed to it.
fn watcher(fields: usize, query: &str) -> Result<Value> {
    let mut server = LatencyServer::with_map(fields)?;
    let mut stream = server.subscribe(&format!("{MAP}{query}"), "")?;
    thread::spawn(move || io::copy(&mut stream, &mut io::sink()));
    server.time(MAP, &increments(0..1))
}

/// Times increments of a counter that has `count` triggers, none of which fires.
fn triggers(count: usize) -> Result<Value> {
    let mut server = LatencyServer::start()?;
    for trigger in 0..count {
        let when = json!({"type": "gcounter", "key": "visits", "until": 1_000_000_000 + trigger});
        let write = json!([{"type": "ewflag", "key": "fired", "enable": true}]);
        server.send("PUT", &format!("/v1/triggers/{trigger}"), &json!({"when": when, "write": write}))?;
    }
    server.time(COUNTER, &json!({"increment": 1}))
}

/// Times increments while `keys` keys expire at once, until they are garbage-collected. A second
/// client polls the status meanwhile.
fn expiry(keys: usize) -> Result<Value> {
    let mut server = LatencyServer::start()?;
    let deadline =
        (SystemTime::now() + Duration::from_micros(2_000_000 + 60 * keys as u64)).duration_since(UNIX_EPOCH)?;
    for first in (0..keys).step_by(BATCH) {
        let set = |key: usize| json!({"type": "lwwregister", "key": key.to_string(), "set": 1, "expires_at": deadline.as_millis()});
        server.send("POST", "/v1/batch", &(first..first + BATCH).map(set).collect())?;
    }
    let mut other = RawHttpClient::new(server.process.url())?;
    let collected = thread::spawn(move || {
        while other.get("/v1/status")?.json()?["entries"].as_u64() > Some(10) {
            thread::sleep(Duration::from_millis(500));
        }
        anyhow::Ok(())
    });
    let times = server.time_until(COUNTER, &json!({"increment": 1}), || collected.is_finished())?;
    collected.join().expect("the polling thread panicked")?;
    Ok(times)
}

/// Times the deletion of one key. At ten times its default size, the key nearly fills a default
/// store.
fn deletion(items: usize, path: &str, operation: fn(Range<usize>) -> Value) -> Result<Value> {
    let mut server = LatencyServer::start()?;
    for first in (0..items).step_by(BATCH) {
        server.send("POST", path, &operation(first..first + BATCH))?;
    }
    let began = Instant::now();
    let status = server.client.send("DELETE", path, &[], &[])?.status;
    let ms = began.elapsed().as_millis();
    ensure!(status == 204 && server.status()?["entries"] == 0, "the key was not deleted: status {status}");
    Ok(json!({"ms": ms}))
}

fn expiring(mut operation: Value) -> Value {
    operation["expires_in"] = 3_600.into();
    operation
}
