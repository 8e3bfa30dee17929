//! Tests of a replica's lifecycle: rejoining after a graceful shutdown, replaying stored frames,
//! bootstrap, instance recycling, mixed versions and sealed frames.

mod life;

use std::collections::VecDeque;
use std::ops::Range;

use dayfly_core::config::Config;
use dayfly_core::effect::{Effects, Receipt, Route, Verdict};
use dayfly_core::http::Request;
use dayfly_core::keys::ClusterKeys;
use dayfly_core::replica::Replica;
use dayfly_core::time::Timestamp;
use life::{BEGIN, CLUSTER, Life, bodies};

impl Life {
    /// Starts a replica that bootstraps from its peers.
    fn newcomer(name: &str, chance: u64) -> Self {
        Self::with(name, Config::usual(CLUSTER), chance)
    }

    fn is_complete(&mut self, at: u64) -> bool {
        let status: serde_json::Value =
            serde_json::from_slice(&self.ask(at, "GET", "/v1/status", "").body).expect("the status is JSON");
        status["complete"] == true
    }

    /// Returns the state that this replica reports for the member `name`, such as `awake` or
    /// `gone`.
    fn state_of(&mut self, at: u64, name: &str) -> Option<String> {
        let members: serde_json::Value =
            serde_json::from_slice(&self.ask(at, "GET", "/v1/members", "").body).expect("members are JSON");
        let found = members["members"].as_array()?.iter().find(|member| member["name"] == name)?.clone();
        Some(found["state"].as_str()?.to_owned())
    }
}

#[test]
fn what_an_earlier_version_would_drop_is_refused_while_it_is_a_member() {
    let mut it = Life::start("it", 32, 1);
    let mut earlier = Life::start("old", 32, 2);
    let mut told = earlier.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 10_000), turn)).frames.remove(0).body;
    // Imitate the first release, whose frames have no member format suffix after the host name.
    let host = told.windows(9).position(|part| part == b"\x08native+6").expect("the frame names its host");
    told.splice(host..host + 9, *b"\x06native");
    it.call(1, |replica, turn| replica.receive(&[told], turn));
    let ends = r#"{"add":["a"],"expires_in":60}"#;
    let refused = it.ask(2, "POST", "/v1/data/orset/k", ends);
    let text = String::from_utf8_lossy(&refused.body).into_owned();
    assert!(refused.status == 409 && text.contains("needs_upgrade") && text.contains("old"), "{text}");
    assert_eq!(it.ask(3, "POST", "/v1/data/ivar/k", r#"{"set":1}"#).status, 409);
    let once = Request {
        method: "POST".into(),
        path: "/v1/data/gcounter/k".into(),
        headers: vec![("idempotency-key".into(), "a".into())],
        body: br#"{"increment":1}"#.into(),
        ..Request::default()
    };
    assert_eq!(it.call(4, |replica, turn| replica.invoke(&once, turn)).status, 409, "old members cannot deduplicate");
    assert_eq!(it.ask(4, "POST", "/v1/data/orset/k", r#"{"add":["a"]}"#).status, 200, "other writes still work");
    // The old member is upgraded and wakes under the same name.
    let woken = earlier.call(5, |replica, turn| replica.wake(Timestamp(BEGIN + 20_000), turn));
    it.call(6, |replica, turn| replica.receive(&bodies(&woken), turn));
    assert_eq!(it.ask(7, "POST", "/v1/data/orset/k", ends).status, 200);
}

#[test]
fn a_replica_that_wakes_after_its_farewell_is_another_incarnation_with_the_same_state() {
    let mut peer = Life::start("peer", 32, 1);
    peer.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn));
    let mut it = Life::start("it", 32, 2);
    let woken = it.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 10_000), turn));
    let written = it.ask(1, "POST", "/v1/data/gcounter/k", r#"{"increment":2}"#);
    let left = it.call(2, Replica::leave);
    for effects in [&woken, &written.effects, &left] {
        peer.call(3, |replica, turn| replica.receive(&bodies(effects), turn));
    }
    assert_eq!(peer.state_of(4, "it").as_deref(), Some("gone"));
    let first = it.replica.incarnation();

    let woken = it.call(5, |replica, turn| replica.wake(Timestamp(BEGIN + 20_000), turn));
    assert!(it.replica.incarnation() > first, "the incarnation did not increase");
    assert!(!woken.started_anew, "its state is not lost");
    peer.call(6, |replica, turn| replica.receive(&bodies(&woken), turn));
    assert_eq!(peer.state_of(7, "it").as_deref(), Some("awake"));
    let written = it.ask(8, "POST", "/v1/data/gcounter/k", r#"{"increment":3}"#);
    peer.call(9, |replica, turn| replica.receive(&bodies(&written.effects), turn));
    for replica in [&mut it, &mut peer] {
        let read = replica.ask(10, "GET", "/v1/data/gcounter/k", "");
        assert_eq!(String::from_utf8_lossy(&read.body), r#"{"key":"k","type":"gcounter","value":5}"#);
    }
    assert_eq!(it.replica.store().root(), peer.replica.store().root());
}

#[test]
fn frames_of_writes_that_a_host_stored_make_the_state_again_also_those_for_the_combiner() {
    for (combine_above, route) in [(32, Route::Everyone), (0, Route::Combiner)] {
        let mut writer = Life::start("writer", combine_above, 3);
        writer.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn));
        let mut stored = Vec::new();
        for (at, body) in [r#"{"add":["a","b"]}"#, r#"{"remove":["a"]}"#].into_iter().enumerate() {
            let written = writer.ask(1 + at as u64, "POST", "/v1/data/orset/s", body);
            let after = written.after.expect("a write names its frame");
            let frame = written.effects.frames.iter().find(|frame| frame.id == after).expect("write batching is off");
            assert_eq!(frame.route, route);
            stored.push(frame.body.clone());
        }
        let mut heir = Life::start("heir", 32, 4);
        let effects = heir.call(5, |replica, turn| replica.replay(&stored, false, turn));
        assert!(effects.frames.is_empty(), "no frames are sent before waking");
        assert_eq!(heir.replica.store().root(), writer.replica.store().root());
    }
}

/// Every replica increments the counter, and the first one combines the deltas. Delivers the
/// combined frame to all replicas, including the combiner, and returns it.
fn counted(at: u64, all: &mut [Life]) -> Vec<u8> {
    let written = all.iter_mut().map(|life| life.ask(at, "POST", "/v1/data/gcounter/k", r#"{"increment":1}"#));
    let shares: Vec<Vec<u8>> = written.flat_map(|written| bodies(&written.effects)).collect();
    all[0].call(at + 1, |replica, turn| replica.receive(&shares, turn));
    let sent = all[0].call(at + 101, Replica::tick).frames;
    let combined = sent.into_iter().find(|frame| frame.route == Route::Everyone).expect("the interval is over").body;
    for life in all {
        life.call(at + 102, |replica, turn| replica.receive(std::slice::from_ref(&combined), turn));
    }
    combined
}

#[test]
fn counts_of_writers_that_are_unknown_are_joined_once_a_repair_has_told_of_them() {
    let mut known = [5, 6].map(|chance| Life::start(&format!("known-{chance}"), 0, chance));
    let mut behind = Life::start("behind", 0, 7);
    for life in known.iter_mut().chain([&mut behind]) {
        life.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn));
    }
    // `behind` misses the first combined frame, which introduces the writers.
    counted(1_000, &mut known);
    let second = counted(2_000, &mut known);
    behind.call(2_200, |replica, turn| replica.receive(&[second], turn));
    let asked = (2_201..10_000).find_map(|at| {
        let frames = behind.call(at, Replica::tick).frames;
        frames.into_iter().find(|frame| matches!(frame.route, Route::One(_))).map(|ask| (at, ask.body))
    });
    let (at, ask) = asked.expect("unknown writers trigger a repair request");
    let answer = bodies(&known[0].call(at, |replica, turn| replica.receive(&[ask], turn)));
    let overtaking = counted(at + 1, &mut known);
    behind.call(at + 200, |replica, turn| replica.receive(&[overtaking], turn));
    assert_ne!(behind.replica.store().root(), known[0].replica.store().root());
    behind.call(at + 201, |replica, turn| replica.receive(&answer, turn));
    assert_eq!(behind.replica.store().root(), known[0].replica.store().root());
}

/// Each key is written twice, so every second dot belongs to a removed entry. The server keeps
/// writing between bootstrap responses, so each response comes from a different state.
#[test]
fn who_is_filled_while_others_write_learns_of_all_that_is_gone() {
    let (mut server, mut newcomer) = (Life::start("server", 32, 1), Life::newcomer("newcomer", 2));
    server.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 600_000), turn));
    let write = |server: &mut Life, at: u64, names: Range<u64>| {
        let set = |name, value| format!(r#"{{"type":"lwwregister","key":"{name}","set":{value}}}"#);
        let writes: Vec<String> = names.flat_map(|name| [set(name, 1), set(name, 2)]).collect();
        let written = server.ask(at, "POST", "/v1/batch", &format!("[{}]", writes.join(",")));
        assert_eq!(written.status, 200, "{}", String::from_utf8_lossy(&written.body));
        bodies(&written.effects)
    };
    (0..60).for_each(|part| drop(write(&mut server, 1, part * 200..part * 200 + 200)));
    let woken = newcomer.call(2, |replica, turn| replica.wake(Timestamp(BEGIN + 600_000), turn));
    let mut asks = VecDeque::from(bodies(&woken));
    for at in 3..10_000 {
        let written = write(&mut server, at, 100_000 + at..100_001 + at);
        newcomer.call(at, |replica, turn| replica.receive(&written, turn));
        asks.extend(bodies(&newcomer.call(at, Replica::tick)));
        if let Some(ask) = asks.pop_front() {
            let answer = bodies(&server.call(at, |replica, turn| replica.receive(&[ask], turn)));
            asks.extend(bodies(&newcomer.call(at, |replica, turn| replica.receive(&answer, turn))));
        }
        if newcomer.is_complete(at) {
            let (gaps, entries) = (newcomer.replica.store().gaps(), newcomer.replica.store().entry_count());
            assert!(gaps.is_empty(), "{} dots are still missing", gaps.iter().map(|(_, seqs)| seqs.len()).sum::<u64>());
            assert_eq!(entries, server.replica.store().entry_count());
            return;
        }
    }
    panic!("the bootstrap did not complete");
}

#[test]
fn who_moves_to_a_fresh_instance_goes_on_as_the_same_replica() {
    let mut peer = Life::start("peer", 32, 1);
    let mut it = Life::start("it", 32, 2);
    let woken = [&mut peer, &mut it]
        .map(|life| bodies(&life.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn))));
    it.call(1, |replica, turn| replica.receive(&woken[0], turn));
    let written = it.ask(2, "POST", "/v1/data/gcounter/k", r#"{"increment":2}"#);
    assert!(it.replica.pack(Timestamp(BEGIN + 3)).is_none(), "a write is unconfirmed");
    let receipt = Receipt { id: written.after.expect("a write names its frame"), verdict: Verdict::Confirmed };
    let first = written.effects.frames.len() as u64;
    it.call(3, |replica, turn| replica.settle(&[receipt], turn));

    let pieces = it.replica.pack(Timestamp(BEGIN + 4)).expect("the replica is idle");
    let config = Config { bootstrap_ms: 1_000, burst_ms: 0, ..Config::usual(CLUSTER) };
    let broken = it.call(4, |_, turn| Replica::unpack(config.clone(), &pieces[1..], turn).is_err());
    assert!(broken, "unpacking needs the first piece");
    let before = it.ask(5, "GET", "/v1/members", "").body;
    let (root, incarnation) = (it.replica.store().root(), it.replica.incarnation());
    let (moved, _) = it.call(5, |_, turn| Replica::unpack(config, &pieces, turn)).expect("the packed state is valid");
    it.replica = moved;
    assert_eq!((it.replica.name(), it.replica.incarnation(), it.replica.store().root()), ("it", incarnation, root));
    assert!(it.is_complete(6));
    assert_eq!(String::from_utf8_lossy(&it.ask(5, "GET", "/v1/members", "").body), String::from_utf8_lossy(&before));
    let again = it.ask(7, "POST", "/v1/data/gcounter/k", r#"{"increment":3}"#);
    assert!(again.after.expect("a write names its frame").0 > receipt.id.0 + first - 1, "frame ids are not reused");
    // The recycled replica keeps its writer id instead of creating a new one.
    assert_eq!(it.replica.store().writer_count(), 1);
    assert_eq!(String::from_utf8_lossy(&again.body), r#"{"key":"k","type":"gcounter","value":5}"#);
}

#[test]
fn who_moves_while_it_lacks_something_still_asks_for_it() {
    let mut peer = Life::start("peer", 32, 1);
    let mut it = Life::start("it", 32, 2);
    let woken = [&mut peer, &mut it]
        .map(|life| bodies(&life.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn))));
    it.call(1, |replica, turn| replica.receive(&woken[0], turn));
    peer.call(1, |replica, turn| replica.receive(&woken[1], turn));
    // The frame with the first write is lost.
    let [_lost, second] = ["a", "b"].map(|element| {
        let written = peer.ask(2, "POST", "/v1/data/gset/k", &format!(r#"{{"add":["{element}"]}}"#));
        let id = written.after.expect("a write names its frame");
        peer.call(3, |replica, turn| replica.settle(&[Receipt { id, verdict: Verdict::Confirmed }], turn));
        bodies(&written.effects)
    });
    it.call(4, |replica, turn| replica.receive(&second, turn));

    let pieces = it.replica.pack(Timestamp(BEGIN + 5)).expect("the replica is idle");
    let config = Config { burst_ms: 0, ..Config::usual(CLUSTER) };
    let (moved, _) = it.call(5, |_, turn| Replica::unpack(config, &pieces, turn)).expect("the packed state is valid");
    it.replica = moved;
    // Drop broadcasts: their state digests would trigger a new repair and mask a forgotten one.
    let to_one = |effects: Effects| -> Vec<Vec<u8>> {
        let frames = effects.frames.into_iter().filter(|frame| matches!(frame.route, Route::One(_)));
        frames.map(|frame| frame.body).collect()
    };
    for at in (100..5_000).step_by(100) {
        let asked = to_one(it.call(at, Replica::tick));
        let answered = to_one(peer.call(at, |replica, turn| replica.receive(&asked, turn)));
        it.call(at, |replica, turn| replica.receive(&answered, turn));
    }
    assert_eq!(it.replica.store().root(), peer.replica.store().root());
}

fn sealed(mut life: Life, key: char) -> Life {
    life.replica.set_cluster_keys(ClusterKeys::parse(&key.to_string().repeat(32)).expect("the key is long enough"));
    life
}

#[test]
fn frames_that_are_forged_replayed_or_moved_change_nothing() {
    let [mut writer, mut reader] =
        [("a", 1), ("b", 2)].map(|(name, chance)| sealed(Life::start(name, 32, chance), 'k'));
    let add = |life: &mut Life| life.ask(0, "POST", "/v1/data/orset/k", r#"{"add":[1]}"#).effects.frames.remove(0).body;
    let added = add(&mut writer);
    let mut changed = added.clone();
    changed[40] ^= 1;
    let mut newcomer = sealed(Life::newcomer("c", 3), 'k');
    let asked = newcomer.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 9_000), turn)).frames;
    let asked: Vec<_> = asked.into_iter().map(|frame| frame.body).collect();
    let answers = writer.call(1, |replica, turn| replica.receive(&asked, turn)).frames;
    let answers = answers.into_iter().filter(|frame| frame.route == Route::One("c".into()));
    let for_newcomer: Vec<_> = answers.map(|frame| frame.body).collect();
    let of_strangers = [add(&mut Life::start("d", 32, 4)), add(&mut sealed(Life::start("e", 32, 5), 'x')), changed];
    reader.call(2, |replica, turn| replica.receive(&[&for_newcomer[..], &of_strangers].concat(), turn));
    assert!(reader.replica.store().is_empty() && reader.state_of(2, "a").is_none());
    newcomer.call(2, |replica, turn| replica.receive(&for_newcomer, turn));
    assert_eq!(newcomer.replica.store().entry_count(), 1, "the addressee accepts the same frames");

    let deleted = writer.ask(3, "DELETE", "/v1/data/orset/k", "").effects.frames.remove(0).body;
    reader.call(4, |replica, turn| replica.receive(&[added.clone(), deleted, added], turn));
    assert_eq!(reader.replica.store().root(), writer.replica.store().root());
}

#[test]
fn clones_of_an_instance_use_other_nonces() {
    let mut nonces = std::collections::BTreeSet::new();
    for host in 0..10 {
        let mut clone = sealed(Life::start("a", 32, 1), 'k');
        clone.chance = dayfly_host::Rng::new(host);
        for at in 0..100 {
            let frame =
                clone.ask(at, "POST", "/v1/data/gcounter/k", r#"{"increment":1}"#).effects.frames.remove(0).body;
            let part = clone.call(at, |replica, turn| replica.seal_part(Vec::new(), turn));
            assert!(nonces.insert(frame[6..30].to_vec()) && nonces.insert(part[6..30].to_vec()));
        }
    }
}

#[test]
fn all_writes_that_were_repeated_elsewhere_during_an_outage_count_once() {
    let mut lives = [Life::start("a", 32, 1), Life::start("b", 32, 2)];
    let mut sent = [Vec::new(), Vec::new()];
    for key in 0..5_000 {
        let request = Request {
            method: "POST".into(),
            path: "/v1/data/gcounter/k".into(),
            headers: vec![("idempotency-key".into(), format!("{key:036}"))],
            body: br#"{"increment":1}"#.into(),
            ..Request::default()
        };
        for (life, sent) in lives.iter_mut().zip(&mut sent) {
            sent.extend(life.call(key, |replica, turn| replica.invoke(&request, turn)).effects.frames);
        }
    }
    for receiver in [0, 1, 0, 1] {
        let bodies: Vec<_> = sent[1 - receiver].drain(..).map(|frame| frame.body).collect();
        sent[receiver].extend(lives[receiver].call(5_000, |replica, turn| replica.receive(&bodies, turn)).frames);
    }
    for life in &mut lives {
        let read =
            String::from_utf8(life.ask(5_000, "GET", "/v1/data/gcounter/k", "").body).expect("the body is UTF-8");
        assert!(read.ends_with(r#""value":5000}"#), "{read}");
    }
}
