//! Tests `dayfly keep` with HTTP targets: real replicas in `dayfly up`, and a mock server that
//! streams its response, as Spin does.

use std::collections::BTreeSet;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use axum::Router;
use axum::extract::State;
use axum::response::IntoResponse;
use axum::routing::post;
use serde_json::{Value, json};

use crate::keep::process::{KeeperProcess, LONG_PERIOD, TIMEOUT, program};
use crate::keep::server::LoopbackServer;

/// A running `dayfly up` process, which is killed on drop.
struct KeepTargetProcess {
    child: Child,
    address: String,
}

impl KeepTargetProcess {
    fn start(args: &[&str]) -> Self {
        let mut child = Command::new(env!("CARGO_BIN_EXE_dayfly"))
            .args(["up", "--data", ":memory:", "--json", "--listen", "127.0.0.1:0"])
            .args(args)
            .stdout(Stdio::piped())
            .spawn()
            .expect("the program runs");
        let mut out = BufReader::new(child.stdout.take().expect("it is piped"));
        let mut first = String::new();
        out.read_line(&mut first).expect("it says that it listens");
        let hello: Value = serde_json::from_str(&first).expect("JSON");
        let url = hello["listening"].as_str().expect("a URL");
        let address = url.strip_prefix("http://").expect("plain").to_owned();
        // Discard further output, so that the process never blocks on a full pipe.
        thread::spawn(move || out.lines().map_while(Result::ok).for_each(drop));
        Self { child, address }
    }

    /// Sends an HTTP request and returns the response's status and body.
    fn request(&self, method: &str, path: &str, body: &str) -> (u16, String) {
        let mut stream = TcpStream::connect(&self.address).expect("it listens");
        stream.set_read_timeout(Some(TIMEOUT)).expect("it can be set");
        let length = body.len();
        write!(
            stream,
            "{method} {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{body}"
        )
        .expect("it reads");
        let mut response = String::new();
        stream.read_to_string(&mut response).expect("the server responds");
        let (head, body) = response.split_once("\r\n\r\n").expect("a head");
        (head[9..12].parse().expect("a status"), body.to_owned())
    }

    fn json(&self, method: &str, path: &str, body: &str) -> Value {
        let (status, body) = self.request(method, path, body);
        assert_eq!(status, 200, "{method} {path}: {body}");
        serde_json::from_str(&body).expect("JSON")
    }
}

impl Drop for KeepTargetProcess {
    fn drop(&mut self) {
        // The process may already have exited, so errors are ignored.
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn keeper_preserves_data_across_replica_deaths() {
    // Replicas freeze after a second and are killed within a minute. There are enough of them, and
    // they live long enough, that some survive until a new replica has bootstrapped. With this
    // seed the initial ones die within 25 s. That leaves room for pauses of the process, after each
    // of which `dayfly up` extends all lifetimes.
    let up = KeepTargetProcess::start(&[
        "--replicas",
        "6",
        "--ephemeral",
        "--awake-seconds",
        "1",
        "--idle",
        "20",
        "--mean-life",
        "20",
        "--seed",
        "3",
    ]);
    up.json("POST", "/v1/data/pncounter/visits", r#"{"increment":7}"#);
    // Hard-code the initial replicas' names, since `/v1/members` may not list all of them yet.
    let initial_replicas: Vec<String> = (1..=6).map(|nth| format!("replica=\"local-{nth}\"")).collect();
    // Use the metrics to see which replicas are alive, because a request to a replica would wake
    // it.
    let any_initial_replica_alive = || {
        let page = up.request("GET", "/metrics", "").1;
        assert!(page.contains("replica=\""), "{page}");
        initial_replicas.iter().any(|replica| page.contains(replica))
    };
    assert!(any_initial_replica_alive());
    let target = format!("http://{}=3", up.address);
    let mut keeper = KeeperProcess::start(&[&target, "--seconds", "5"], &[]);
    keeper.wait_for_event("three are awake", |event| event["targets"][0]["awake"].as_u64() >= Some(3));
    let began = Instant::now();
    while any_initial_replica_alive() || keeper.events_named("woken").len() < 12 {
        assert!(began.elapsed() < TIMEOUT, "initial replicas are alive, or too few were woken: {:#?}", keeper.received);
        keeper.wait_for_event("another is woken", |event| event["event"] == "woken");
    }
    let names: BTreeSet<&str> =
        keeper.events_named("woken").iter().filter_map(|event| event["replica"].as_str()).collect();
    assert!(names.len() > 3, "successors must be new replicas: {names:?}");
    let began = Instant::now();
    while up.json("GET", "/v1/data/pncounter/visits", "")["value"] != 7 {
        assert!(began.elapsed() < TIMEOUT, "what was written is gone");
        thread::sleep(Duration::from_millis(50));
    }
    let status = keeper.wait_for_event("a status", |event| event["event"] == "status");
    assert_eq!(status["targets"][0]["cost_usd"], Value::Null, "HTTP targets have no cost");
    keeper.signal("INT");
    assert_eq!(keeper.wait_for_exit().0.code(), Some(0));
}

#[test]
fn wake_responds_after_bootstrap() {
    let up = KeepTargetProcess::start(&[
        "--replicas",
        "1",
        "--ephemeral",
        "--awake-seconds",
        "0.5",
        "--mean-life",
        "0",
        "--max-replicas",
        "2",
    ]);
    up.json("POST", "/v1/data/pncounter/visits", r#"{"increment":1}"#);
    let first = up.json("POST", "/v1/wake", r#"{"seconds":60}"#);
    let second = up.json("POST", "/v1/wake", r#"{"seconds":60}"#);
    assert_ne!(first["replica"], second["replica"], "a replica that is being kept awake is not reused");
    assert_eq!((&first["complete"], &second["complete"]), (&json!(true), &json!(true)));
    assert_eq!(first["filled_ms"], Value::Null, "it was there already");
    assert!(second["filled_ms"].as_u64().is_some(), "{second}");
    assert_eq!(first["root"], second["root"]);
    let left_ms = |response: &Value| {
        let now = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).expect("the clock is after 1970");
        response["awake_until"].as_u64().expect("a time").saturating_sub(now.as_millis() as u64)
    };
    assert!(left_ms(&first) > 30_000 && left_ms(&second) <= 60_000, "{first} {second}");
    // `--max-replicas` is reached, so no new replica starts. The wake request goes to the replica
    // that is due to freeze first.
    assert_eq!(up.json("POST", "/v1/wake", r#"{"seconds":60}"#)["replica"], first["replica"]);
    let named = format!("/replicas/{}/v1/wake", second["replica"].as_str().expect("a name"));
    assert_eq!(up.json("POST", &named, r#"{"seconds":5}"#)["replica"], second["replica"]);
    for (method, body, status) in [("GET", "", 405), ("POST", "", 400), ("POST", r#"{"seconds":0}"#, 400)] {
        assert_eq!(up.request(method, "/v1/wake", body).0, status, "{method} {body}");
    }
    assert_eq!(up.request("POST", "/replicas/nobody/v1/wake", r#"{"seconds":5}"#).0, 503);
}

#[test]
fn standing_replicas_accept_wake_requests() {
    let up = KeepTargetProcess::start(&["--replicas", "2"]);
    let mut keeper = KeeperProcess::start(&[&format!("http://{}=2", up.address), "--seconds", "5"], &[]);
    keeper.wait_for_event("the replicas hand over", |event| event["targets"][0]["handed_on"].as_u64() >= Some(2));
    let names: BTreeSet<&str> =
        keeper.events_named("woken").iter().filter_map(|event| event["replica"].as_str()).collect();
    assert_eq!(names.len(), 2);
}

/// Mock handler for `/v1/wake`. Streams two status lines, of which the first has
/// `complete: false`. The first stream then ends early, and the others stay open.
async fn wake(State(request_count): State<Arc<AtomicU64>>, body: String) -> impl IntoResponse {
    assert_eq!(body, format!(r#"{{"seconds":{LONG_PERIOD}}}"#));
    let request = request_count.fetch_add(1, Ordering::SeqCst);
    let (sender, receiver) = tokio::sync::mpsc::channel::<String>(2);
    for complete in [false, true] {
        let status = json!({ "replica": format!("spin-{request}"), "complete": complete, "root": "00ff" });
        sender.try_send(format!("{status}\n")).expect("the channel has room");
    }
    if request > 0 {
        tokio::spawn(async move { sender.closed().await });
    }
    ([("content-type", "application/x-ndjson")], axum::body::Body::new(LineStreamBody(receiver)))
}

/// A streaming HTTP body that sends each line received from a channel.
struct LineStreamBody(tokio::sync::mpsc::Receiver<String>);

impl hyper::body::Body for LineStreamBody {
    type Data = hyper::body::Bytes;
    type Error = std::convert::Infallible;

    fn poll_frame(
        mut self: std::pin::Pin<&mut Self>,
        cx: &mut std::task::Context<'_>,
    ) -> std::task::Poll<Option<Result<hyper::body::Frame<Self::Data>, Self::Error>>> {
        self.0.poll_recv(cx).map(|line| line.map(|line| Ok(hyper::body::Frame::data(line.into()))))
    }
}

#[test]
fn keeper_replaces_a_stream_that_ends_early() {
    let request_count = Arc::new(AtomicU64::new(0));
    let server =
        LoopbackServer::start(Router::new().route("/v1/wake", post(wake)).with_state(Arc::clone(&request_count)));
    let mut keeper = KeeperProcess::start(&[&format!("{}=1", server.url()), "--seconds", LONG_PERIOD], &[]);
    let first = keeper.wait_for_event("it is woken", |event| event["event"] == "woken");
    assert_eq!((&first["replica"], &first["complete"]), (&json!("spin-0"), &json!(true)));
    keeper.wait_for_event("it ends early", |event| event["event"] == "nobody_holds");
    keeper.wait_for_event("the second is woken", |event| event["replica"] == "spin-1");
    keeper.wait_for_event("it holds the data", |event| event["event"] == "held");
    assert_eq!(keeper.events_named("failed"), Vec::<&Value>::new());
    keeper.signal("INT");
    assert_eq!(keeper.wait_for_exit().0.code(), Some(0));
}

#[test]
fn foreign_and_unreachable_servers_are_distinguished() {
    let server = LoopbackServer::start(Router::new());
    let output = program(&[&format!("{}=1", server.url())]).output().expect("the program runs");
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("check that the URL serves POST /v1/wake"), "{errors}");
    let closed_url = server.url();
    drop(server);
    let output = program(&[&format!("{closed_url}=1"), "--for", "1"]).output().expect("the program runs");
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(errors.contains("no response from"), "{errors}");

    // Without `--for`, the keeper cannot begin its shutdown before the first request has failed.
    let mut command = program(&[&format!("{closed_url}=1")]);
    let mut keeper = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("the program runs");
    let warning = BufReader::new(keeper.stderr.take().expect("it is piped")).lines().next();
    keeper.kill().and_then(|()| keeper.wait()).expect("the test owns it");
    let warning = warning.expect("it warns").expect("UTF-8");
    assert!(warning.contains("retrying in"), "{warning}");
}
