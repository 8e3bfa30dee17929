//! With a directory and no broker, a write is acknowledged only when it is on disk.

use serde_json::json;

use crate::support::{Disk, Host};

const COUNTER: &str = "/v1/data/gcounter/n";
const INCREMENT: &str = r#"{"increment":1}"#;

fn increment(host: &mut Host) -> u16 {
    host.call("POST", COUNTER, INCREMENT).status
}

/// Returns a host whose journal exists and whose start has no work left.
fn warm_host() -> Host {
    let mut host = Host::start();
    assert_eq!(increment(&mut host), 200);
    host.run_for(1_000);
    host
}

#[test]
fn response_waits_for_the_flush() {
    let mut host = warm_host();
    host.is_disk_stalled = true;
    let id = host.post(COUNTER, INCREMENT);
    host.run_for(2_000);
    assert!(host.responses.is_empty());
    assert_eq!(host.successor().value(COUNTER), 1);

    host.is_disk_stalled = false;
    assert_eq!(host.wait_for(id).status, 200);
    assert_eq!(host.successor().value(COUNTER), 2);
}

#[test]
fn waiting_writes_share_one_flush() {
    let mut host = warm_host();
    let before = host.disk.flushes;
    let ids = Vec::from_iter((0..16).map(|_| host.post(COUNTER, INCREMENT)));
    assert!(ids.into_iter().all(|id| host.wait_for(id).status == 200));
    assert_eq!(host.disk.flushes - before, 1);
}

#[test]
fn lone_write_costs_one_small_flush() {
    const WRITES: usize = 2_000;
    let mut host = warm_host();
    let Disk { flushes, written_bytes, .. } = host.disk;
    let body = json!({ "set": "x".repeat(200) }).to_string();
    for key in 0..WRITES {
        assert_eq!(host.call("POST", &format!("/v1/data/lwwregister/k{key}"), &body).status, 200);
    }
    assert!(host.disk.flushes - flushes < WRITES * 101 / 100, "{} flushes", host.disk.flushes);
    assert!(host.disk.written_bytes - written_bytes < WRITES * 8_000, "{} bytes", host.disk.written_bytes);
}

#[test]
fn torn_write_is_not_acknowledged_and_hides_no_other() {
    for free_bytes in [0, 1, 4, 9, 20, 50] {
        let mut host = warm_host();
        host.disk.free_bytes = Some(free_bytes);
        assert_eq!(increment(&mut host), 503, "{free_bytes} bytes");
        assert_eq!(host.successor().value(COUNTER), 1, "{free_bytes} bytes");

        host.disk.free_bytes = None;
        host.run_for(30_000);
        assert_eq!(increment(&mut host), 200, "{free_bytes} bytes");
        let shown = host.value(COUNTER);
        assert_eq!(host.successor().value(COUNTER), shown, "{free_bytes} bytes");
    }
}

#[test]
fn kill_during_a_compaction_loses_no_acknowledged_write() {
    const REGISTER: &str = "/v1/data/lwwregister/k";
    let text = |round: usize| format!("{round:04}{}", "x".repeat(50_000));
    let (mut host, mut shrinks) = (warm_host(), 0);
    for round in 0..200 {
        assert_eq!(host.call("POST", REGISTER, &json!({ "set": text(round) }).to_string()).status, 200);
        let deadline_ms = host.now_ms() + 1_000;
        while host.now_ms() < deadline_ms {
            let before = host.disk.bytes();
            host.step(deadline_ms);
            if host.disk.bytes() != before {
                assert!(host.successor().value(REGISTER) == text(round), "round {round}");
            }
            shrinks += usize::from(host.disk.bytes() < before);
        }
        if shrinks > 3 {
            return;
        }
    }
    panic!("the directory never shrank from its {} bytes", host.disk.bytes());
}
