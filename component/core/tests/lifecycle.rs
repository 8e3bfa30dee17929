//! Tests of a replica's lifecycle: rejoining after a graceful shutdown, replaying stored frames,
//! bootstrap, moving the state to a fresh instance (recycling), mixed versions and encrypted
//! frames.

use std::collections::VecDeque;
use std::ops::Range;

use dayfly_core::cell::{Cell, DataType};
use dayfly_core::config::Config;
use dayfly_core::dot::WriterId;
use dayfly_core::effect::{Effects, PublishOutcome, Receipt, Route};
use dayfly_core::frame::{Frame, FrameBody};
use dayfly_core::http::Request;
use dayfly_core::keys::ClusterKeys;
use dayfly_core::replica::Replica;
use dayfly_core::store::{Store, Write};
use dayfly_core::time::Timestamp;

use crate::stepped::{BEGIN, CLUSTER, SteppedReplica, bodies};

impl SteppedReplica {
    /// Starts a replica that bootstraps from its peers.
    fn joiner(name: &str, seed: u64) -> Self {
        Self::with(name, Config::with_defaults(CLUSTER), seed)
    }

    fn is_complete(&mut self, at: u64) -> bool {
        let status: serde_json::Value =
            serde_json::from_slice(&self.request(at, "GET", "/v1/status", "").body).expect("the status is JSON");
        status["complete"] == true
    }

    /// Returns the state that this replica reports for the member `name`, such as `awake` or
    /// `gone`.
    fn state_of(&mut self, at: u64, name: &str) -> Option<String> {
        let members: serde_json::Value =
            serde_json::from_slice(&self.request(at, "GET", "/v1/members", "").body).expect("members are JSON");
        let found = members["members"].as_array()?.iter().find(|member| member["name"] == name)?.clone();
        Some(found["state"].as_str()?.to_owned())
    }
}

#[test]
fn replicas_with_one_name_and_start_time_join_each_others_writes() {
    const COUNTER: &str = "/v1/data/gcounter/n";
    let mut twins = [1, 2].map(|seed| SteppedReplica::start("twin", 32, seed));
    let mut frames = Vec::new();
    for twin in &mut twins {
        twin.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 10_000), turn));
        frames.extend(bodies(&twin.request(1, "POST", COUNTER, r#"{"increment":1}"#).effects));
    }
    for twin in &mut twins {
        twin.call(2, |replica, turn| replica.receive(&frames, turn));
        let read: serde_json::Value = serde_json::from_slice(&twin.request(3, "GET", COUNTER, "").body).unwrap();
        assert_eq!(read["value"], 2);
    }
}

/// A time at which a member that was last heard from at the start counts as frozen.
const FROZEN_MS: u64 = 120_000;

/// Returns a replica that has heard from the member `old`, which announces `format`.
fn beside_member_of_format(format: u8) -> SteppedReplica {
    let (mut subject, mut earlier) = (SteppedReplica::start("it", 32, 1), SteppedReplica::start("old", 32, 2));
    let mut announcement =
        earlier.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 10_000), turn)).frames.remove(0).body;
    let host = announcement.windows(7).position(|part| part == b"native+").expect("the frame names its host");
    announcement[host + 7] = b'0' + format;
    subject.call(1, |replica, turn| replica.receive(&[announcement], turn));
    subject
}

impl SteppedReplica {
    /// Receives an increment under `writer` from a third replica, of this release.
    fn learn_of_writer(&mut self, writer: WriterId) {
        let mut store = Store::new();
        let mut write = Write::begin(&mut store, writer, usize::MAX);
        write.put(&Cell::of_key("other", DataType::GCounter), &[1]).expect("the store has no limit");
        let dots = write.commit();
        let woken = Self::start("peer", 32, 3).call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 10_000), turn));
        let heartbeat = Frame::decode(&woken.frames[0].body, CLUSTER).expect("a replica sent it");
        let frame = Frame { body: FrameBody::Delta(store.extract(&dots)), ..heartbeat }.encode(CLUSTER);
        self.call(1, |replica, turn| replica.receive(&[frame], turn));
        assert_eq!(self.request(1, "GET", "/v1/data/gcounter/other", "").status, 200);
    }

    fn accepts_writes(&mut self, at: u64) -> bool {
        let response = self.request(at, "POST", "/v1/data/gcounter/k", r#"{"increment":1}"#);
        let text = String::from_utf8_lossy(&response.body);
        assert!(response.status == 200 || (text.contains("needs_upgrade") && text.contains("old may run")), "{text}");
        response.status == 200
    }
}

#[test]
fn writes_are_rejected_while_a_member_below_format_7_runs() {
    let mut subject = beside_member_of_format(6);
    assert!(!subject.accepts_writes(2));
    assert_eq!(subject.request(3, "GET", "/v1/data/gcounter/k", "").status, 404);
    assert!(subject.accepts_writes(FROZEN_MS));
}

#[test]
fn writes_are_rejected_beside_format_7_if_the_newest_writer_is_of_0_2_0() {
    let of_0_2_0 = |ago_ms: u64| WriterId::generate(Timestamp(BEGIN - ago_ms), &mut || 1 << 32);
    let of_0_3_0 = |ago_ms| of_0_2_0(ago_ms).with_generations();
    for (format, writers, is_accepted) in [
        (7, vec![of_0_2_0(60_000)], false),
        (7, vec![of_0_3_0(90_000), of_0_2_0(60_000)], false),
        // A correction by a replica of this release must not hide the older writer.
        (7, vec![of_0_2_0(60_000), of_0_3_0(0)], false),
        (7, vec![of_0_2_0(90_000), of_0_3_0(60_000)], true),
        (7, vec![], true),
        (8, vec![of_0_2_0(60_000)], true),
    ] {
        let mut subject = beside_member_of_format(format);
        writers.iter().for_each(|writer| subject.learn_of_writer(*writer));
        assert_eq!(subject.accepts_writes(2), is_accepted, "{format}, {writers:?}");
        assert!(subject.accepts_writes(FROZEN_MS));
    }
}

#[test]
fn reads_while_suspended_do_not_postpone_the_reset_after_the_retention() {
    let retention_ms = Config::with_defaults(CLUSTER).retention_ms;
    for (pause_ms, must_reset) in [(retention_ms, false), (retention_ms + 1, true)] {
        let mut subject = SteppedReplica::start("it", 32, 2);
        subject.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 10_000), turn));
        subject.call(0, Replica::suspend);
        subject.request(retention_ms / 10, "GET", "/v1/data/gcounter/k", "");
        let woken = subject.call(pause_ms, |replica, turn| replica.wake(turn.now.plus_ms(10_000), turn));
        assert_eq!(woken.started_anew, must_reset);
    }
}

#[test]
fn waking_after_leave_keeps_state_in_new_incarnation() {
    let mut peer = SteppedReplica::start("peer", 32, 1);
    peer.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn));
    let mut subject = SteppedReplica::start("it", 32, 2);
    let woken = subject.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 10_000), turn));
    let written = subject.request(1, "POST", "/v1/data/gcounter/k", r#"{"increment":2}"#);
    let left = subject.call(2, Replica::leave);
    for effects in [&woken, &written.effects, &left] {
        peer.call(3, |replica, turn| replica.receive(&bodies(effects), turn));
    }
    assert_eq!(peer.state_of(4, "it").as_deref(), Some("gone"));
    let first = subject.replica.incarnation();

    let woken = subject.call(5, |replica, turn| replica.wake(Timestamp(BEGIN + 20_000), turn));
    assert!(subject.replica.incarnation() > first, "the incarnation did not increase");
    assert!(!woken.started_anew, "its state is not lost");
    peer.call(6, |replica, turn| replica.receive(&bodies(&woken), turn));
    assert_eq!(peer.state_of(7, "it").as_deref(), Some("awake"));
    let written = subject.request(8, "POST", "/v1/data/gcounter/k", r#"{"increment":3}"#);
    peer.call(9, |replica, turn| replica.receive(&bodies(&written.effects), turn));
    for replica in [&mut subject, &mut peer] {
        let read = replica.request(10, "GET", "/v1/data/gcounter/k", "");
        assert_eq!(String::from_utf8_lossy(&read.body), r#"{"key":"k","type":"gcounter","value":5}"#);
    }
    assert_eq!(subject.replica.store().root(), peer.replica.store().root());
}

#[test]
fn replaying_stored_frames_restores_state() {
    for (combine_above, route) in [(32, Route::Everyone), (0, Route::Combiner)] {
        let mut writer = SteppedReplica::start("writer", combine_above, 3);
        writer.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn));
        let mut stored = Vec::new();
        for (at, body) in [r#"{"add":["a","b"]}"#, r#"{"remove":["a"]}"#].into_iter().enumerate() {
            let written = writer.request(1 + at as u64, "POST", "/v1/data/orset/s", body);
            let after = written.after.expect("a write names its frame");
            let frame = written.effects.frames.iter().find(|frame| frame.id == after).expect("write batching is off");
            assert_eq!(frame.route, route);
            stored.push(frame.body.clone());
        }
        let mut successor = SteppedReplica::start("heir", 32, 4);
        let effects = successor.call(5, |replica, turn| replica.replay(&stored, false, turn));
        assert!(effects.frames.is_empty(), "no frames are sent before waking");
        assert_eq!(successor.replica.store().root(), writer.replica.store().root());
    }
}

/// Increments the counter at every replica. `all[0]` acts as the combiner, which merges their
/// deltas into one broadcast frame. Delivers that frame to all replicas and returns it.
fn increment_and_combine(at: u64, all: &mut [SteppedReplica]) -> Vec<u8> {
    let written =
        all.iter_mut().map(|stepped| stepped.request(at, "POST", "/v1/data/gcounter/k", r#"{"increment":1}"#));
    let shares: Vec<Vec<u8>> = written.flat_map(|written| bodies(&written.effects)).collect();
    all[0].call(at + 1, |replica, turn| replica.receive(&shares, turn));
    let sent = all[0].call(at + 101, Replica::tick).frames;
    let combined = sent.into_iter().find(|frame| frame.route == Route::Everyone).expect("the interval is over").body;
    for stepped in all {
        stepped.call(at + 102, |replica, turn| replica.receive(std::slice::from_ref(&combined), turn));
    }
    combined
}

#[test]
fn totals_of_unknown_writers_apply_after_repair() {
    let mut known = [5, 6].map(|seed| SteppedReplica::start(&format!("known-{seed}"), 0, seed));
    let mut behind = SteppedReplica::start("behind", 0, 7);
    for stepped in known.iter_mut().chain([&mut behind]) {
        stepped.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn));
    }
    // Withhold the first merged broadcast from `behind`. Only that frame has the full writer ids,
    // so `behind` cannot decode the abbreviated ids in the next one and must request a repair.
    increment_and_combine(1_000, &mut known);
    let second = increment_and_combine(2_000, &mut known);
    behind.call(2_200, |replica, turn| replica.receive(&[second], turn));
    let requests = (2_201..10_000).find_map(|at| {
        let frames = behind.call(at, Replica::tick).frames;
        frames.into_iter().find(|frame| matches!(frame.route, Route::One(_))).map(|request| (at, request.body))
    });
    let (at, request) = requests.expect("unknown writers trigger a repair request");
    let response = bodies(&known[0].call(at, |replica, turn| replica.receive(&[request], turn)));
    let overtaking = increment_and_combine(at + 1, &mut known);
    behind.call(at + 200, |replica, turn| replica.receive(&[overtaking], turn));
    assert_ne!(behind.replica.store().root(), known[0].replica.store().root());
    behind.call(at + 201, |replica, turn| replica.receive(&response, turn));
    assert_eq!(behind.replica.store().root(), known[0].replica.store().root());
}

/// Bootstrap must leave no gaps in the new replica's causal context, even if the serving replica's
/// state changes between its responses. Each key is written twice, so every second dot belongs to a
/// removed entry.
#[test]
fn bootstrap_during_writes_leaves_no_gaps() {
    let (mut server, mut joiner) = (SteppedReplica::start("server", 32, 1), SteppedReplica::joiner("newcomer", 2));
    server.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 600_000), turn));
    let write = |server: &mut SteppedReplica, at: u64, names: Range<u64>| {
        let set = |name, value| format!(r#"{{"type":"lwwregister","key":"{name}","set":{value}}}"#);
        let writes: Vec<String> = names.flat_map(|name| [set(name, 1), set(name, 2)]).collect();
        let written = server.request(at, "POST", "/v1/batch", &format!("[{}]", writes.join(",")));
        assert_eq!(written.status, 200, "{}", String::from_utf8_lossy(&written.body));
        bodies(&written.effects)
    };
    (0..60).for_each(|part| drop(write(&mut server, 1, part * 200..part * 200 + 200)));
    let woken = joiner.call(2, |replica, turn| replica.wake(Timestamp(BEGIN + 600_000), turn));
    let mut requests = VecDeque::from(bodies(&woken));
    for at in 3..10_000 {
        let written = write(&mut server, at, 100_000 + at..100_001 + at);
        joiner.call(at, |replica, turn| replica.receive(&written, turn));
        requests.extend(bodies(&joiner.call(at, Replica::tick)));
        if let Some(request) = requests.pop_front() {
            let response = bodies(&server.call(at, |replica, turn| replica.receive(&[request], turn)));
            requests.extend(bodies(&joiner.call(at, |replica, turn| replica.receive(&response, turn))));
        }
        if joiner.is_complete(at) {
            let (gaps, entries) = (joiner.replica.store().gaps(), joiner.replica.store().entry_count());
            assert!(gaps.is_empty(), "{} dots are still missing", gaps.iter().map(|(_, seqs)| seqs.len()).sum::<u64>());
            assert_eq!(entries, server.replica.store().entry_count());
            return;
        }
    }
    panic!("the bootstrap did not complete");
}

#[test]
fn recycled_instance_keeps_identity_and_state() {
    let mut peer = SteppedReplica::start("peer", 32, 1);
    let mut subject = SteppedReplica::start("it", 32, 2);
    let woken = [&mut peer, &mut subject]
        .map(|stepped| bodies(&stepped.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn))));
    subject.call(1, |replica, turn| replica.receive(&woken[0], turn));
    let written = subject.request(2, "POST", "/v1/data/gcounter/k", r#"{"increment":2}"#);
    assert!(subject.replica.pack(Timestamp(BEGIN + 3)).is_none(), "a write is unconfirmed");
    let receipt = Receipt { id: written.after.expect("a write names its frame"), verdict: PublishOutcome::Confirmed };
    let first = written.effects.frames.len() as u64;
    subject.call(3, |replica, turn| replica.settle(&[receipt], turn));

    let pieces = subject.replica.pack(Timestamp(BEGIN + 4)).expect("the replica is idle");
    let config = Config { bootstrap_ms: 1_000, burst_ms: 0, ..Config::with_defaults(CLUSTER) };
    let broken = subject.call(4, |_, turn| Replica::unpack(config.clone(), &pieces[1..], turn).is_err());
    assert!(broken, "unpacking needs the first piece");
    let before = subject.request(5, "GET", "/v1/members", "").body;
    let (root, incarnation) = (subject.replica.store().root(), subject.replica.incarnation());
    let (recycled, _) =
        subject.call(5, |_, turn| Replica::unpack(config, &pieces, turn)).expect("the packed state is valid");
    subject.replica = recycled;
    assert_eq!(
        (subject.replica.name(), subject.replica.incarnation(), subject.replica.store().root()),
        ("it", incarnation, root)
    );
    assert!(subject.is_complete(6));
    assert_eq!(
        String::from_utf8_lossy(&subject.request(5, "GET", "/v1/members", "").body),
        String::from_utf8_lossy(&before)
    );
    let again = subject.request(7, "POST", "/v1/data/gcounter/k", r#"{"increment":3}"#);
    assert!(again.after.expect("a write names its frame").0 > receipt.id.0 + first - 1, "frame ids are not reused");
    // The replica wrote both before and after moving to a fresh instance. A single writer in the
    // store proves that it kept its writer id.
    assert_eq!(subject.replica.store().writer_count(), 1);
    assert_eq!(String::from_utf8_lossy(&again.body), r#"{"key":"k","type":"gcounter","value":5}"#);
}

#[test]
fn recycled_instance_resumes_pending_repair() {
    let mut peer = SteppedReplica::start("peer", 32, 1);
    let mut subject = SteppedReplica::start("it", 32, 2);
    let woken = [&mut peer, &mut subject]
        .map(|stepped| bodies(&stepped.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn))));
    subject.call(1, |replica, turn| replica.receive(&woken[0], turn));
    peer.call(1, |replica, turn| replica.receive(&woken[1], turn));
    // Make two writes at `peer` but deliver only the second, so that `subject` sees a gap and
    // schedules a repair.
    let [_lost, second] = ["a", "b"].map(|element| {
        let written = peer.request(2, "POST", "/v1/data/gset/k", &format!(r#"{{"add":["{element}"]}}"#));
        let id = written.after.expect("a write names its frame");
        peer.call(3, |replica, turn| replica.settle(&[Receipt { id, verdict: PublishOutcome::Confirmed }], turn));
        bodies(&written.effects)
    });
    subject.call(4, |replica, turn| replica.receive(&second, turn));

    let pieces = subject.replica.pack(Timestamp(BEGIN + 5)).expect("the replica is idle");
    let config = Config { burst_ms: 0, ..Config::with_defaults(CLUSTER) };
    let (recycled, _) =
        subject.call(5, |_, turn| Replica::unpack(config, &pieces, turn)).expect("the packed state is valid");
    subject.replica = recycled;
    // The repair scheduled before the move to a fresh instance must still run. Deliver only direct
    // messages, because the state digest in a broadcast would start a new repair and let the test
    // pass anyway.
    let to_one = |effects: Effects| -> Vec<Vec<u8>> {
        let frames = effects.frames.into_iter().filter(|frame| matches!(frame.route, Route::One(_)));
        frames.map(|frame| frame.body).collect()
    };
    for at in (100..5_000).step_by(100) {
        let requests = to_one(subject.call(at, Replica::tick));
        let responses = to_one(peer.call(at, |replica, turn| replica.receive(&requests, turn)));
        subject.call(at, |replica, turn| replica.receive(&responses, turn));
    }
    assert_eq!(subject.replica.store().root(), peer.replica.store().root());
}

fn sealed(mut stepped: SteppedReplica, key: char) -> SteppedReplica {
    stepped.replica.set_cluster_keys(ClusterKeys::parse(&key.to_string().repeat(32)).expect("the key is long enough"));
    stepped
}

#[test]
fn forged_replayed_or_misrouted_frames_are_ignored() {
    let [mut writer, mut reader] =
        [("a", 1), ("b", 2)].map(|(name, seed)| sealed(SteppedReplica::start(name, 32, seed), 'k'));
    let add = |stepped: &mut SteppedReplica| {
        stepped.request(0, "POST", "/v1/data/orset/k", r#"{"add":[1]}"#).effects.frames.remove(0).body
    };
    let added = add(&mut writer);
    let mut changed = added.clone();
    changed[40] ^= 1;
    let mut joiner = sealed(SteppedReplica::joiner("c", 3), 'k');
    let requests = joiner.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 9_000), turn)).frames;
    let requests: Vec<_> = requests.into_iter().map(|frame| frame.body).collect();
    let responses = writer.call(1, |replica, turn| replica.receive(&requests, turn)).frames;
    let responses = responses.into_iter().filter(|frame| frame.route == Route::One("c".into()));
    let for_joiner: Vec<_> = responses.map(|frame| frame.body).collect();
    let untrusted = [
        add(&mut SteppedReplica::start("d", 32, 4)),
        add(&mut sealed(SteppedReplica::start("e", 32, 5), 'x')),
        changed,
    ];
    reader.call(2, |replica, turn| replica.receive(&[&for_joiner[..], &untrusted].concat(), turn));
    assert!(reader.replica.store().is_empty() && reader.state_of(2, "a").is_none());
    joiner.call(2, |replica, turn| replica.receive(&for_joiner, turn));
    assert_eq!(joiner.replica.store().entry_count(), 1, "the addressee accepts the same frames");

    let deleted = writer.request(3, "DELETE", "/v1/data/orset/k", "").effects.frames.remove(0).body;
    reader.call(4, |replica, turn| replica.receive(&[added.clone(), deleted, added], turn));
    assert_eq!(reader.replica.store().root(), writer.replica.store().root());
}

#[test]
fn cloned_instances_use_distinct_nonces() {
    let mut nonces = std::collections::BTreeSet::new();
    for host in 0..10 {
        let mut clone = sealed(SteppedReplica::start("a", 32, 1), 'k');
        clone.rng = dayfly_common::Rng::new(host);
        for at in 0..100 {
            let frame =
                clone.request(at, "POST", "/v1/data/gcounter/k", r#"{"increment":1}"#).effects.frames.remove(0).body;
            let part = clone.call(at, |replica, turn| replica.seal_part(Vec::new(), turn));
            assert!(nonces.insert(frame[6..30].to_vec()) && nonces.insert(part[6..30].to_vec()));
        }
    }
}

#[test]
fn writes_retried_during_outage_count_once() {
    let mut replicas = [SteppedReplica::start("a", 32, 1), SteppedReplica::start("b", 32, 2)];
    let mut sent = [Vec::new(), Vec::new()];
    for key in 0..5_000 {
        let request = Request {
            method: "POST".into(),
            path: "/v1/data/gcounter/k".into(),
            headers: vec![
                ("idempotency-key".into(), format!("{key:036}")),
                ("dayfly-broker".into(), "optional".into()),
            ],
            body: br#"{"increment":1}"#.into(),
            ..Request::default()
        };
        for (stepped, sent) in replicas.iter_mut().zip(&mut sent) {
            sent.extend(stepped.call(key, |replica, turn| replica.invoke(&request, turn)).effects.frames);
        }
    }
    for receiver in [0, 1, 0, 1] {
        sent[1 - receiver].extend(replicas[1 - receiver].call(5_000, |replica, turn| replica.send_burst(turn)).frames);
        let bodies: Vec<_> = sent[1 - receiver].drain(..).map(|frame| frame.body).collect();
        sent[receiver].extend(replicas[receiver].call(5_000, |replica, turn| replica.receive(&bodies, turn)).frames);
    }
    for stepped in &mut replicas {
        let read = String::from_utf8(stepped.request(5_000, "GET", "/v1/data/gcounter/k", "").body)
            .expect("the body is UTF-8");
        assert!(read.ends_with(r#""value":5000}"#), "{read}");
    }
}
