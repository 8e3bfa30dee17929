//! End-to-end tests of `dayfly up`: request routing, HTTP limits, origin checks, ephemeral replicas
//! and shutdown.

mod changes;
mod cluster;
mod doc_examples;
mod found;
mod large_values;
mod memory_only;
mod metrics_page;
mod short_lives;
mod stored;
mod watching;

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use dayfly_test_support::poll::TIMEOUT;
use dayfly_test_support::{exposition, http};
use serde_json::{Value, json};

use cluster::Cluster;
use http::Answer;

const VISITS: &str = "/v1/data/pncounter/visits";

fn increment(cluster: &Cluster) -> Answer {
    cluster.send("POST", VISITS, &json!({ "increment": 1 }))
}

#[test]
fn a_write_through_one_replica_is_read_through_each() {
    let cluster = Cluster::start(&["--replicas", "4", "--regions", "eu,us"]);
    assert_eq!(cluster.hello["replicas"], 4);
    assert_eq!(cluster.hello["regions"], json!(["eu", "us"]));
    let written = increment(&cluster);
    assert_eq!(written.status, 200, "{written:?}");
    // Right after startup, the responding replica may not know all of its peers yet.
    cluster.await_that("/v1/members", |answer| answer.json()["members"].as_array().is_some_and(|all| all.len() == 4));
    let names = cluster.members();
    assert_eq!(names.len(), 4, "{names:?}");
    assert_eq!(names.iter().filter(|name| name.starts_with("eu-")).count(), 2);
    for name in &names {
        let path = format!("/replicas/{name}{VISITS}");
        cluster.await_that(&path, |answer| answer.json()["value"] == 1);
        let answer = cluster.get(&path);
        assert_eq!(answer.header("dayfly-replica"), Some(name.as_str()));
    }
    let line = cluster.await_line(|line| line["roots_agree"] == true && line["operations"].as_u64() >= Some(6));
    assert_eq!((&line["awake"], &line["dormant"], &line["gone"]), (&json!(4), &json!(0), &json!(0)));
    cluster.end("INT");
}

#[test]
fn the_most_recently_used_idle_replica_is_used_again() {
    let cluster = Cluster::start(&["--replicas", "3"]);
    let first = increment(&cluster).header("dayfly-replica").expect("the response names its replica").to_owned();
    for _ in 0..5 {
        assert_eq!(increment(&cluster).header("dayfly-replica"), Some(first.as_str()));
    }
    let other = cluster.members().into_iter().find(|name| *name != first).expect("there are three");
    assert_eq!(cluster.get(&format!("/replicas/{other}/v1/status")).status, 200);
    assert_eq!(increment(&cluster).header("dayfly-replica"), Some(other.as_str()));
}

#[test]
fn what_the_host_refuses_is_refused_in_the_form_of_the_api() {
    let cluster = Cluster::start(&["--replicas", "1"]);
    assert_eq!(cluster.get("/healthz").body, b"ok\n");
    for path in ["/page/", "/page/../Cargo.toml", "/v2/status", "/replicas/local-1", "/replicas/local-1/healthz", "/v1"]
    {
        let answer = cluster.get(path);
        assert_eq!((answer.status, answer.code()), (404, "no_such_path".to_owned()), "{path}");
    }
    let nobody = cluster.get("/replicas/nobody/v1/status");
    assert_eq!((nobody.status, nobody.code()), (503, "no_replica".to_owned()));
    assert_eq!(nobody.header("retry-after"), Some("1"));
    // The host passes a replica's error through unchanged.
    let unknown = cluster.get("/v1/data/nosuchtype/key");
    assert_eq!((unknown.status, unknown.code()), (400, "unknown_type".to_owned()));
}

#[test]
fn bodies_and_heads_are_bounded() {
    let cluster = Cluster::start(&["--replicas", "1"]);
    // An oversized body is rejected both with a `content-length` header and with chunked encoding.
    let mut announced = cluster.connect();
    announced.write(b"POST /v1/batch HTTP/1.1\r\nhost: localhost\r\ncontent-length: 2097153\r\n\r\n");
    let answer = announced.answer();
    assert_eq!((answer.status, answer.code()), (413, "body_too_large".to_owned()));
    let mut chunked = cluster.connect();
    chunked.write(b"POST /v1/batch HTTP/1.1\r\nhost: localhost\r\ntransfer-encoding: chunked\r\n\r\n");
    let chunk = [b"10000\r\n".as_slice(), &[b' '; 0x10000], b"\r\n"].concat();
    for _ in 0..33 {
        // The server may already have rejected the request and closed the connection.
        let _ = chunked.stream.write_all(&chunk);
    }
    let answer = chunked.answer();
    assert_eq!((answer.status, answer.code()), (413, "body_too_large".to_owned()));
    // A body of exactly the maximum size reaches the replica, which rejects it as invalid JSON.
    let mut largest = cluster.connect();
    largest.write(b"POST /v1/batch HTTP/1.1\r\nhost: localhost\r\ncontent-length: 2097152\r\n\r\n");
    largest.write(&vec![b'x'; 2_097_152]);
    let answer = largest.answer();
    assert_eq!((answer.status, answer.code()), (400, "bad_json".to_owned()));

    let mut long = cluster.connect();
    long.write(b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\nx: ");
    let _ = long.stream.write_all(&vec![b'x'; 40_000]);
    let _ = long.stream.write_all(b"\r\n\r\n");
    assert_eq!(long.answer().status, 431);
    let mut many = cluster.connect();
    many.write(b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n");
    let _ = many.stream.write_all(&b"x: y\r\n".repeat(70));
    let _ = many.stream.write_all(b"\r\n");
    assert_eq!(many.answer().status, 431);
    assert_eq!(cluster.get("/v1/status").status, 200);
}

#[test]
fn clients_that_dawdle_are_cut_off() {
    let cluster = Cluster::start(&["--replicas", "1"]);
    let began = Instant::now();
    let mut idle = cluster.connect();
    let mut half_a_head = cluster.connect();
    half_a_head.write(b"GET /v1/status HTTP/1.1\r\nhost:");
    let mut half_a_body = cluster.connect();
    half_a_body.write(b"POST /v1/batch HTTP/1.1\r\nhost: localhost\r\ncontent-length: 10\r\n\r\n[");
    let mut gone_quiet = cluster.connect();
    gone_quiet.write(b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n");
    assert_eq!(gone_quiet.answer().status, 200);
    for connection in [&mut idle, &mut half_a_head, &mut gone_quiet] {
        let mut rest = Vec::new();
        connection.stream.set_read_timeout(Some(TIMEOUT)).expect("it can be set");
        connection.stream.read_to_end(&mut rest).expect("the server closes it");
    }
    assert!((10..30).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
    let answer = half_a_body.answer();
    assert_eq!((answer.status, answer.code()), (408, "bad_request".to_owned()));
    assert!((25..45).contains(&began.elapsed().as_secs()), "{:?}", began.elapsed());
}

#[test]
fn connections_are_bounded_and_more_wait() {
    let cluster = Cluster::start(&["--replicas", "1", "--connections", "2"]);
    let (mut first, mut second) = (cluster.connect(), cluster.connect());
    for connection in [&mut first, &mut second] {
        connection.write(b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n");
        assert_eq!(connection.answer().status, 200);
    }
    let mut third = cluster.connect();
    third.write(b"GET /v1/status HTTP/1.1\r\nhost: localhost\r\n\r\n");
    third.stream.set_read_timeout(Some(Duration::from_millis(500))).expect("it can be set");
    assert!(third.stream.read(&mut [0]).is_err(), "the third connection must wait");
    drop(first);
    assert_eq!(third.answer().status, 200);
}

#[test]
fn both_signals_end_it_in_good_order_and_nothing_listens_then() {
    for signal in ["INT", "TERM"] {
        let cluster = Cluster::start(&["--replicas", "2"]);
        assert_eq!(increment(&cluster).status, 200);
        let address = cluster.address;
        let last = cluster.end(signal);
        assert_eq!(last["ended"], true, "{last}");
        assert!(std::net::TcpStream::connect(address).is_err());
    }
}

#[test]
fn ephemeral_replicas_come_and_go_and_hand_the_database_on() {
    let cluster = Cluster::start(&[
        "--replicas",
        "4",
        "--regions",
        "eu,us",
        "--ephemeral",
        "--awake",
        "0.6",
        "--idle",
        "2",
        "--mean-life",
        "4",
        "--renew",
        "3",
        "--seed",
        "7",
    ]);
    let founders: BTreeSet<String> = cluster.members().into_iter().collect();
    assert_eq!(founders.len(), 4);
    // Each batch also writes a unique marker key, which later shows whether an in-doubt batch was
    // applied.
    let (mut written, mut in_doubt) = (0, Vec::new());
    let began = Instant::now();
    let mut last = Value::Null;
    while began.elapsed() < Duration::from_secs(25) {
        let mark = format!("mark-{}", written + in_doubt.len());
        let batch = json!([
            { "type": "gcounter", "key": "visits", "increment": 1 },
            { "type": "gset", "key": mark, "add": ["x"] },
        ]);
        let answer = cluster.send("POST", "/v1/batch", &batch);
        if answer.status == 200 {
            written += 1;
        } else {
            assert_eq!((answer.status, answer.code()), (503, "no_replica".to_owned()), "{answer:?}");
            in_doubt.extend(answer.text().contains("may or may not").then_some(mark));
        }
        thread::sleep(Duration::from_millis(20));
        last = cluster.last_line();
        let founders_live = last_names(&cluster).intersection(&founders).count();
        if last["killed"].as_u64() > Some(0) && last["reclaimed"].as_u64() > Some(0) && founders_live == 0 {
            break;
        }
    }
    assert!(last["killed"].as_u64() > Some(0) && last["reclaimed"].as_u64() > Some(0), "{last}");
    assert_eq!(last_names(&cluster).intersection(&founders).count(), 0, "initial replicas are still alive: {last}");
    assert_eq!(last["extinctions"], 0);
    assert!(written > 100, "{written}");
    let is_applied = |mark: &&String| cluster.get(&format!("/v1/data/gset/{mark}")).status == 200;
    cluster.await_that("/v1/data/gcounter/visits", |answer| {
        answer.json()["value"] == written + in_doubt.iter().filter(is_applied).count()
    });
    let line = cluster.await_line(|line| {
        line["roots_agree"] == true && line["incomplete"] == 0 && line["dormant"].as_u64() > Some(0)
    });
    let alive = line["awake"].as_u64().expect("a number") + line["dormant"].as_u64().expect("a number");
    assert!((3..=8).contains(&alive), "{line}");
    cluster.end("INT");
}

/// Returns the names of the four initial replicas that still respond to a request.
fn last_names(cluster: &Cluster) -> BTreeSet<String> {
    let members = cluster.members();
    let lives = |name: &String| cluster.get(&format!("/replicas/{name}/v1/status")).status == 200;
    // Query only the replicas numbered below 5, because a request wakes its replica.
    members
        .into_iter()
        .filter(|name| name.rsplit('-').next().is_some_and(|n| n.len() == 1 && n < "5"))
        .filter(lives)
        .collect()
}

#[test]
fn while_all_are_busy_requests_wait_and_others_are_refused() {
    let cluster = Cluster::start(&["--replicas", "1", "--queue", "0", "--concurrency", "1"]);
    let outcomes: Vec<Answer> = thread::scope(|scope| {
        let clients: Vec<_> = (0..16).map(|_| scope.spawn(|| increment(&cluster))).collect();
        clients.into_iter().map(|client| client.join().expect("it ends")).collect()
    });
    let (applied, refused): (Vec<_>, Vec<_>) = outcomes.into_iter().partition(|answer| answer.status == 200);
    for answer in &refused {
        assert_eq!((answer.status, answer.code()), (503, "no_replica".to_owned()));
        assert!(answer.text().contains("nothing was applied"), "{}", answer.text());
    }
    assert!(!applied.is_empty() && !refused.is_empty());
    cluster.await_that(VISITS, |answer| answer.json()["value"] == applied.len());

    let cluster = Cluster::start(&["--replicas", "1"]);
    thread::scope(|scope| {
        let clients: Vec<_> = (0..16).map(|_| scope.spawn(|| increment(&cluster))).collect();
        assert!(clients.into_iter().all(|client| client.join().expect("it ends").status == 200));
    });
    assert_eq!(cluster.get(VISITS).json()["value"], 16);
}

#[test]
fn clients_that_leave_take_no_replica_with_them() {
    for replicas in ["1", "3"] {
        let cluster = Cluster::start(&["--replicas", replicas]);
        let body = r#"{"increment":1}"#;
        let head = format!("POST {VISITS} HTTP/1.1\r\nhost: localhost\r\ncontent-length: {}\r\n\r\n", body.len());
        // Vary the pause so that clients disconnect at each stage: while queued, while being
        // served, and afterwards.
        for pause_ms in 0..20 {
            let mut clients: Vec<_> = (0..16).map(|_| cluster.connect()).collect();
            clients.iter_mut().for_each(|client| client.write((head.clone() + body).as_bytes()));
            thread::sleep(Duration::from_millis(pause_ms));
            drop(clients);
            let answer = increment(&cluster);
            assert_eq!(answer.status, 200, "after {pause_ms} ms: {answer:?}");
        }
        cluster.end("INT");
    }
}

#[test]
fn while_all_are_busy_the_platform_starts_more() {
    let cluster =
        Cluster::start(&["--replicas=1", "--ephemeral", "--mean-life=0", "--max-replicas=3", "--concurrency=1"]);
    thread::scope(|scope| {
        let clients: Vec<_> = (0..32).map(|_| scope.spawn(|| increment(&cluster))).collect();
        assert!(clients.into_iter().all(|client| client.join().expect("it ends").status == 200));
    });
    cluster.await_that(VISITS, |answer| answer.json()["value"] == 32);
    let line = cluster.await_line(|line| line["started"].as_u64() > Some(1));
    assert!(line["started"].as_u64() <= Some(3), "{line}");
}

#[test]
fn an_address_in_use_is_told_as_such() {
    let cluster = Cluster::start(&["--replicas", "1"]);
    let second = Command::new(env!("CARGO_BIN_EXE_dayfly"))
        .args(["up", "--replicas", "1", "--listen", &cluster.address.to_string()])
        .output()
        .expect("it runs");
    assert!(!second.status.success());
    let errors = String::from_utf8_lossy(&second.stderr);
    assert!(errors.contains("cannot listen on") && errors.contains("--listen"), "{errors}");
}

#[test]
fn wrong_arguments_are_told_before_anything_is_started() {
    for args in [&["--replicas", "0"][..], &["--regions", "eu,eu"], &["--mean-life", "3"], &["--listen", "nowhere"]] {
        let output = Command::new(env!("CARGO_BIN_EXE_dayfly")).arg("up").args(args).output().expect("it runs");
        assert!(!output.status.success() && output.stdout.is_empty(), "{args:?}: {output:?}");
        assert!(!output.stderr.is_empty());
    }
}

#[test]
fn pages_of_strangers_are_kept_out_and_those_of_this_machine_are_let_in() {
    let cluster =
        Cluster::start(&["--replicas", "1", "--allow-origin", "https://shop.example", "--allow-host", "box.lan"]);
    let ask = |head: &str, body: &str| {
        let mut connection = cluster.connect();
        connection.write(format!("{head}\r\ncontent-length: {}\r\n\r\n{body}", body.len()).as_bytes());
        connection.answer()
    };
    let write = "POST /v1/data/gcounter/n HTTP/1.1\r\ncontent-type: text/plain\r\nhost: ";
    // Simulate cross-origin `text/plain` writes, which need no preflight, and a DNS rebinding
    // request with a foreign `Host`.
    for (head, code) in [
        (format!("{write}127.0.0.1:80\r\norigin: https://evil.example"), "foreign_origin"),
        (format!("{write}127.0.0.1:80\r\norigin: null"), "foreign_origin"),
        (format!("{write}evil.example"), "foreign_host"),
    ] {
        let answer = ask(&head, r#"{"increment":1}"#);
        assert_eq!((answer.status, answer.code().as_str()), (403, code), "{head}");
        assert_eq!(answer.header("access-control-allow-origin"), None);
    }
    assert_eq!(cluster.get("/v1/data/gcounter/n").status, 404, "nothing was written");

    for (host, origin) in [("box.lan", "https://shop.example"), ("localhost:80", "http://localhost:5173")] {
        let answer = ask(&format!("{write}{host}\r\norigin: {origin}"), r#"{"increment":1}"#);
        assert_eq!((answer.status, answer.header("access-control-allow-origin")), (200, Some(origin)));
        let may = format!(
            "OPTIONS /v1/data/gcounter/n HTTP/1.1\r\nhost: {host}\r\norigin: {origin}\r\n\
             access-control-request-method: DELETE\r\naccess-control-request-headers: content-type,dayfly-after"
        );
        let answer = ask(&may, "");
        assert_eq!((answer.status, answer.header("access-control-allow-origin")), (204, Some(origin)));
        assert!(answer.header("access-control-allow-methods").is_some_and(|methods| methods.contains("DELETE")));
        assert_eq!(answer.header("access-control-allow-headers"), Some("content-type,dayfly-after"));
    }
    assert_eq!(cluster.get("/v1/data/gcounter/n").json()["value"], 2);
}

#[test]
fn a_head_is_answered_as_a_get_is_without_its_body() {
    let cluster = Cluster::start(&["--replicas", "1"]);
    for path in ["/healthz", "/readyz", "/metrics", "/v1/status", "/v1/keys", "/v1/data/gset/none"] {
        let mut connection = cluster.connect();
        connection.write(format!("HEAD {path} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\r\n").as_bytes());
        let mut answer = String::new();
        connection.stream.read_to_string(&mut answer).expect("the server responds");
        let status = cluster.get(path).status;
        assert!(answer.starts_with(&format!("HTTP/1.1 {status}")) && answer.ends_with("\r\n\r\n"), "{path}: {answer}");
        assert_eq!(answer.matches("\r\n\r\n").count(), 1, "{path}: {answer}");
    }
}
