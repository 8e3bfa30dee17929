//! Tests watches on `dayfly up`: long polls, server-sent event streams and `dayfly watch`.

use std::collections::BTreeSet;
use std::io::ErrorKind::{ConnectionReset, TimedOut, WouldBlock};
use std::io::{BufRead, BufReader, Read};
use std::net::TcpStream;
use std::process::{Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use dayfly_test_support::poll::TIMEOUT;
use serde_json::{Value, json};

use super::VISITS;
use super::cluster::UpTestCluster;
use super::http::RawHttpResponse;

/// A client's stream of server-sent events.
struct SseEventStream(BufReader<ChunkedBodyReader>);

/// A reader that decodes an HTTP body with chunked transfer encoding. A large event spans several
/// chunks.
struct ChunkedBodyReader {
    stream: BufReader<TcpStream>,
    left: u64,
}

impl Read for ChunkedBodyReader {
    fn read(&mut self, buffer: &mut [u8]) -> std::io::Result<usize> {
        while self.left == 0 {
            let mut line = String::new();
            if self.stream.read_line(&mut line)? == 0 || line == "0\r\n" {
                return Ok(0);
            }
            if line != "\r\n" {
                self.left = u64::from_str_radix(line.trim_end(), 16).expect("a chunk begins with its size");
            }
        }
        let count = self.stream.by_ref().take(self.left).read(buffer)?;
        self.left -= count as u64;
        Ok(count)
    }
}

/// The `id` and the JSON `data` of a server-sent event.
type SseEvent = (String, Value);

impl SseEventStream {
    fn follow(cluster: &UpTestCluster, path: &str, last: Option<&str>) -> Self {
        let mut connection = cluster.connect();
        let last = last.map(|last| format!("last-event-id: {last}\r\n")).unwrap_or_default();
        let head = format!("GET {path} HTTP/1.1\r\nhost: localhost\r\naccept: text/event-stream\r\n{last}\r\n");
        connection.write(head.as_bytes());
        let mut lines = BufReader::new(connection.stream);
        let mut head = String::new();
        while !head.ends_with("\r\n\r\n") {
            assert_ne!(lines.read_line(&mut head).expect("the server responds"), 0, "{head}");
        }
        assert!(head.starts_with("HTTP/1.1 200") && head.contains("content-type: text/event-stream"), "{head}");
        Self(BufReader::new(ChunkedBodyReader { stream: lines, left: 0 }))
    }

    /// Returns the next event, or `None` if the stream has ended or stays silent for `time`. As in
    /// a browser, an event that is cut off is discarded.
    fn next_within(&mut self, time: Duration) -> Option<SseEvent> {
        self.0.get_ref().stream.get_ref().set_read_timeout(Some(time)).expect("it can be set");
        let (mut id, mut line) = (String::new(), String::new());
        loop {
            line.clear();
            match self.0.read_line(&mut line) {
                Ok(_) if !line.ends_with('\n') => return None,
                Ok(_) => {}
                Err(error) if matches!(error.kind(), WouldBlock | TimedOut | ConnectionReset) => return None,
                Err(error) => panic!("{error}"),
            }
            if let Some(value) = line.strip_prefix("id: ") {
                id = value.trim().to_owned();
            }
            if let Some(data) = line.strip_prefix("data: ") {
                return Some((id, serde_json::from_str(data).expect("it is JSON")));
            }
        }
    }

    fn next(&mut self) -> SseEvent {
        self.next_within(TIMEOUT).expect("there is an event")
    }

    /// Skips events until one's data satisfies `wanted`, and returns that event.
    fn until(&mut self, wanted: impl Fn(&Value) -> bool) -> SseEvent {
        loop {
            let event = self.next();
            if wanted(&event.1) {
                return event;
            }
        }
    }
}

fn get_with_headers(cluster: &UpTestCluster, path: &str, headers: &str) -> RawHttpResponse {
    let mut connection = cluster.connect();
    connection
        .write(format!("GET {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n{headers}\r\n").as_bytes());
    connection.read_response()
}

fn increment(cluster: &UpTestCluster) {
    assert_eq!(cluster.send("POST", VISITS, &json!({"increment": 1})).status, 200);
}

#[test]
fn stream_sends_each_value_and_can_be_resumed() {
    let cluster = UpTestCluster::start(&["--replicas", "3"]);
    let mut events = SseEventStream::follow(&cluster, &format!("/replicas/local-2{VISITS}"), None);
    assert_eq!(events.next().1, json!({"key": "visits", "type": "pncounter", "value": null}), "it does not exist yet");
    for value in 1..=3 {
        // The write goes to a different replica than the one that serves the stream.
        increment(&cluster);
        let (_, data) = events.until(|data| data["value"] == value);
        assert_eq!(data, json!({"key": "visits", "type": "pncounter", "value": value}));
    }
    let (last, _) = SseEventStream::follow(&cluster, VISITS, None).next();
    let mut others = SseEventStream::follow(&cluster, &format!("/replicas/local-3{VISITS}"), Some(&last));
    assert_eq!(
        others.next_within(Duration::from_millis(300)),
        None,
        "a resumed stream skips the value that the client has seen"
    );
    assert_eq!(cluster.send("DELETE", VISITS, &Value::Null).status, 400, "a body where none belongs");
    assert_eq!(cluster.get(&format!("{VISITS}?until=3")).json()["value"], 3);
    let mut list = SseEventStream::follow(&cluster, "/v1/data?prefix=vis", None);
    assert_eq!(list.next().1["values"][0]["value"], 3);
    increment(&cluster);
    assert_eq!(others.until(|data| data["value"] == 4).1["value"], 4);
    assert_eq!(list.until(|data| data["values"][0]["value"] == 4).1["values"].as_array().map(Vec::len), Some(1));
    cluster.stop("INT");
}

#[test]
fn rapid_changes_are_coalesced() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    let mut events = SseEventStream::follow(&cluster, VISITS, None);
    let batch: Vec<Value> = (0..500).map(|_| json!({"type": "pncounter", "key": "visits", "increment": 1})).collect();
    for _ in 0..20 {
        assert_eq!(cluster.send("POST", "/v1/batch", &json!(batch)).status, 200);
    }
    // The stream was not read during the writes. It holds at most the initial event and one per
    // batch.
    let mut seen = 0;
    while events.next().1["value"] != 10_000 {
        seen += 1;
    }
    assert!(seen <= 21, "{seen} events for 20 writes");
}

#[test]
fn stalled_reader_skips_to_latest_value() {
    const PATH: &str = "/v1/data/lwwregister/large";
    const WRITES: usize = 600;
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    let mut events = SseEventStream::follow(&cluster, PATH, None);
    let value = |number: usize| json!(format!("{number}{}", " ".repeat(60_000)));
    for number in 1..=WRITES {
        assert_eq!(cluster.send("POST", PATH, &json!({"set": value(number)})).status, 200);
    }
    let (mut seen, mut last_id) = (0, None);
    loop {
        // If the writes were slow, the server has closed the stalled connection, perhaps inside an
        // event. A client then resumes the stream.
        let (id, data) = events.next_within(TIMEOUT).unwrap_or_else(|| {
            events = SseEventStream::follow(&cluster, PATH, last_id.as_deref());
            events.next()
        });
        if data["value"] == value(WRITES) {
            break;
        }
        (seen, last_id) = (seen + 1, Some(id));
    }
    // Some events fit in the kernel's socket buffers, which by default hold up to 10 MB of the 36
    // MB written.
    assert!(seen < WRITES / 2, "{seen} events were kept");
}

#[test]
fn long_poll_waits_for_its_condition() {
    let cluster = UpTestCluster::start(&["--replicas", "2"]);
    let wait = "prefer: wait=60\r\n";
    thread::scope(|threads| {
        let until_created =
            threads.spawn(|| get_with_headers(&cluster, VISITS, &format!("{wait}if-none-match: \"absent\"\r\n")));
        let until_three = threads.spawn(|| get_with_headers(&cluster, &format!("{VISITS}?until=3"), wait));
        let members = threads.spawn(|| get_with_headers(&cluster, "/v1/members", "prefer: wait=0\r\n"));
        assert_eq!(members.join().expect("the request thread does not panic").status, 200);
        thread::sleep(Duration::from_millis(200));
        assert!(!until_created.is_finished() && !until_three.is_finished());
        increment(&cluster);
        assert_eq!(until_created.join().expect("the request thread does not panic").json()["value"], 1);
        assert!(!until_three.is_finished());
        increment(&cluster);
        increment(&cluster);
        assert_eq!(until_three.join().expect("the request thread does not panic").json()["value"], 3);
    });
    let began = Instant::now();
    let tag = cluster.get(VISITS).header("etag").expect("there is one").to_owned();
    let unchanged = get_with_headers(&cluster, VISITS, &format!("prefer: wait=1\r\nif-none-match: {tag}\r\n"));
    assert_eq!((unchanged.status, unchanged.header("etag")), (304, Some(&*tag)));
    assert!(began.elapsed() >= Duration::from_secs(1));
}

#[test]
fn watches_are_limited_separately_from_connections() {
    let cluster = UpTestCluster::start(&["--replicas", "1", "--connections", "2", "--watches", "3"]);
    let mut streams: Vec<SseEventStream> = (0..3).map(|_| SseEventStream::follow(&cluster, VISITS, None)).collect();
    let rejected = get_with_headers(&cluster, VISITS, "accept: text/event-stream\r\n");
    assert_eq!((rejected.status, rejected.code()), (503, "too_many_waits".to_owned()));
    increment(&cluster);
    streams.iter_mut().for_each(|events| drop(events.until(|data| data["value"] == 1)));
    drop(streams);
    let began = Instant::now();
    while get_with_headers(&cluster, &format!("{VISITS}?until=5"), "prefer: wait=1\r\n").code() != "not_yet" {
        assert!(began.elapsed() < TIMEOUT, "closed streams did not release their slots");
    }
    cluster.stop("INT");
}

#[test]
fn a_stream_outlives_its_replicas() {
    let cluster = UpTestCluster::start(&["--replicas", "4", "--ephemeral", "--mean-life", "2"]);
    let mut events = SseEventStream::follow(&cluster, "/v1/data/orset/seen", None);
    let watcher = thread::spawn(move || events.until(|data| data["value"].as_array().map(Vec::len) == Some(60)).1);
    for number in 0..60 {
        if number == 59 {
            // The stream must still deliver after several replicas have died.
            cluster.wait_for_line(|line| line["killed"].as_u64() > Some(5));
        }
        let began = Instant::now();
        // A failed add may have been applied before its replica was killed, but adds are idempotent
        // and safe to retry.
        while cluster.send("POST", "/v1/data/orset/seen", &json!({"add": [number]})).status != 200 {
            assert!(began.elapsed() < TIMEOUT);
        }
        thread::sleep(Duration::from_millis(100));
    }
    let data = watcher.join().expect("it sees them all");
    let seen: BTreeSet<u64> = data["value"].as_array().into_iter().flatten().filter_map(Value::as_u64).collect();
    assert_eq!(seen, (0..60).collect());
}

#[test]
fn cli_watch_and_until_report_changes() {
    let cluster = UpTestCluster::start(&["--replicas", "2"]);
    let url = format!("http://{}", cluster.address);
    let dayfly = |args: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dayfly"));
        command.args(args).args(["--url", &url]).stdout(Stdio::piped());
        command
    };
    let mut watching = dayfly(&["watch", "orset", "online", "--count", "2"]).spawn().expect("it runs");
    let waiting = dayfly(&["get", "gcounter", "votes", "--until", "2", "--wait", "60"]).spawn().expect("it runs");
    let mut initial = [0; 3];
    watching.stdout.as_mut().expect("it is piped").read_exact(&mut initial).expect("it prints the current value");
    assert_eq!(&initial, b"[]\n");
    let done = |args: &[&str]| {
        let output = dayfly(args).output().expect("it runs");
        assert!(output.status.success(), "{args:?}");
        String::from_utf8(output.stdout).expect("it is text")
    };
    assert_eq!(done(&["update", "orset", "online", "add", "anna", "--expires-in", "60"]), "anna\n");
    assert_eq!(done(&["update", "gcounter", "votes", "increment", "2"]), "2\n");
    assert_eq!(String::from_utf8_lossy(&watching.wait_with_output().expect("it ends").stdout), "[\"anna\"]\n");
    assert_eq!(String::from_utf8_lossy(&waiting.wait_with_output().expect("it ends").stdout), "2\n");
    let listed = done(&["keys", "--values"]);
    assert!(listed.contains("online") && listed.contains("[\"anna\"]") && listed.contains("votes"), "{listed}");
    let labelled = done(&["watch", "gcounter", "two\nlines", "gcounter", "votes", "--count", "2"]);
    assert!(labelled.lines().count() == 2 && labelled.contains("gcounter \"two\\nlines\"\t"), "{labelled}");
}
