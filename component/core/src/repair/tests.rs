//! Unit tests for the requesting side of repair: retries, held-back removals and bootstrap.

mod equal_digests;

use std::rc::Rc;

use super::*;
use crate::effect::Route;
use crate::ids::digest::Digest;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::Intervals;
use crate::member::{MemberRecord, Members};
use crate::repair::holdback::{ReleasedRemovals, Removals};
use crate::repair::requests::{OutgoingRepairRequest, RepairPeers, SKETCH_TRIES_MAX};
use crate::repair::responses::RepairPieceInfo;
use crate::store::Write;
use crate::values::cell::{Cell, DataType};
use crate::wire::frame::RepairResponse;

const BOUNDS: RepairLimits = RepairLimits { repair_bytes: 262_144, bootstrap_ms: 1_000, has_log: false };

/// Creates a table of fully bootstrapped members whose digest differs from the one in [`peers`].
fn members(names: &[&str]) -> Members {
    let mut members = Members::new(7_200_000, 2_000);
    for name in names {
        let [host, region, zone] = ["", "", ""].map(Rc::from);
        let awake_until = Timestamp(3_600_000);
        let record =
            MemberRecord { name: (*name).to_owned(), incarnation: 1, left: false, awake_until, host, region, zone };
        members.observe(&record, Timestamp(0));
        members.record_frame(name, true, Some(Digest([2, 2])), Timestamp(0));
    }
    members
}

fn peers(members: &Members) -> RepairPeers<'_> {
    let (root, now) = (Digest([1, 1]), Timestamp(0));
    RepairPeers { members, own: "own", root, include_incomplete: true, now, are_combining: false }
}

fn tick(repair: &mut Repair, now_ms: u64, peers: RepairPeers<'_>) -> Vec<OutgoingRepairRequest> {
    let mut store = Store::new();
    let mut write = Write::begin(&mut store, WriterId(1), usize::MAX);
    write.put(&Cell::of_key("k", DataType::GSet), b"x").expect("there is room");
    write.commit();
    repair.tick(&mut Turn { now: Timestamp(now_ms), chance: &mut || 3 }, &store, peers)
}

/// Returns when the repair request is due, after ticking through the initial wait in which a
/// replica with no known missing dots lets its peer send the first request.
fn request_due_at(repair: &mut Repair, peers: RepairPeers<'_>) -> Timestamp {
    let first = repair.due().expect("a repair is scheduled");
    assert!(tick(repair, first.0, peers).is_empty());
    repair.due().expect("the request is scheduled after the wait")
}

/// Ticks at each deadline until `times` requests have been sent, and returns the time of the last.
fn tick_until_sent(repair: &mut Repair, times: u64, peers: RepairPeers<'_>) -> Timestamp {
    let mut now = Timestamp(0);
    while repair.requests_sent < times {
        now = now.max(repair.due().expect("a timer is pending"));
        tick(repair, now.0, peers);
    }
    now
}

#[test]
fn frame_from_peer_resets_retries() {
    let name = "frozen".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::founder(BOUNDS);
    repair.suspect(&name, &mut Turn { now: Timestamp(0), chance: &mut || 3 });
    let last_sent_at = tick_until_sent(&mut repair, SKETCH_TRIES_MAX.into(), peers);
    repair.note_peer_alive(&name, last_sent_at.plus_ms(10));
    let again = repair.due().expect("a retry is scheduled");
    assert_eq!(again, last_sent_at.plus_ms(10 + RETRY_MS), "soon");
    assert_eq!(tick(&mut repair, again.0, peers).len(), 1);
    assert!(repair.take_unresponsive().is_empty());
}

#[test]
fn unresponsive_peer_is_abandoned() {
    let name = "dead".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::founder(BOUNDS);
    repair.suspect(&name, &mut Turn { now: Timestamp(0), chance: &mut || 3 });
    tick_until_sent(&mut repair, SKETCH_TRIES_MAX.into(), peers);
    let due = repair.due().expect("the request has a timeout");
    assert!(tick(&mut repair, due.0, peers).is_empty());
    assert_eq!(repair.take_unresponsive(), [name]);
    assert!(repair.is_idle());
}

fn response(session: u64, undecoded: bool) -> RepairResponse {
    RepairResponse {
        session,
        covers: DotRange::ALL,
        last: true,
        undecoded,
        entries: 0,
        outline: Vec::new(),
        chunk: Default::default(),
    }
}

fn removals(seqs: std::ops::RangeInclusive<u64>) -> Removals {
    let mut removals = Removals::default();
    removals.add(&[(WriterId(2), Intervals::span(*seqs.start(), *seqs.end()))].into_iter().collect());
    removals
}

fn at_once(removals: Removals) -> ReleasedRemovals {
    ReleasedRemovals { removals, later: Removals::default() }
}

#[test]
fn bootstrap_retries_if_only_an_incomplete_peer_responded() {
    let (mut repair, store) = (Repair::joiner(BOUNDS), Store::new());
    let turn = &mut Turn { now: Timestamp(0), chance: &mut || 3 };
    repair.wake(turn, &store);
    let request = tick(&mut repair, 0, peers(&members(&[]))).remove(0).request;
    let reply =
        RepairPieceInfo { from: "peer", complete: false, root: store.root(), changed: false, equal: true, bytes: 9 };
    repair.handle_response(&response(request.session, false), reply, turn, &store);

    // Simulate a member that is known only from a relayed record, which carries no state digest.
    let mut members = members(&["server"]);
    members.forget_roots();
    let requests = tick(&mut repair, BOUNDS.bootstrap_ms, peers(&members));
    assert_eq!(Vec::from_iter(requests.into_iter().map(|it| it.route)), [Route::One("server".into())]);
}

#[test]
fn description_discards_earlier_removals() {
    let name = "server".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::founder(BOUNDS);
    repair.suspect(&name, &mut Turn { now: Timestamp(0), chance: &mut || 3 });
    let (mut store, mut now) = (Store::new(), request_due_at(&mut repair, peers).0);
    let mut write = Write::begin(&mut store, WriterId(1), usize::MAX);
    write.put(&Cell::of_key("k", DataType::GSet), b"x").expect("there is room");
    write.commit();
    let mut released = Vec::new();
    for (undecoded, root, gone) in [(true, Digest([1, 1]), removals(1..=2)), (false, Digest([1, 2]), removals(3..=4))] {
        let request = tick(&mut repair, now, peers).remove(0).request;
        let response = response(request.session, undecoded);
        released.push(repair.hold_back(&response, &name, 7, root, gone));
        let reply = RepairPieceInfo { from: &name, complete: true, root, changed: true, equal: false, bytes: 9 };
        repair.handle_response(&response, reply, &mut Turn { now: Timestamp(now), chance: &mut || 3 }, &store);
        now += 1;
    }
    // The first response's removals are dropped, since the peer state behind the second response
    // may lack the entries that replace the removed ones.
    assert_eq!(released, [ReleasedRemovals::default(), at_once(removals(3..=4))]);
}

#[test]
fn state_is_partial_until_skipped_removals_arrive() {
    let name = "server".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::founder(BOUNDS);
    let turn = |now: u64, act: &mut dyn FnMut(&mut Turn<'_>)| act(&mut Turn { now: Timestamp(now), chance: &mut || 3 });
    let half = DotRange { low: Dot { writer: WriterId(2), seq: Seq(0) }, ..DotRange::ALL };
    let late = RepairResponse { covers: half, ..response(99, false) };
    assert!(repair.hold_back(&late, &name, 7, Digest([1, 1]), removals(1..=1)) == ReleasedRemovals::default());
    assert!(repair.is_partial(), "the late piece was joined without its removals");
    turn(0, &mut |turn| repair.suspect(&name, turn));
    let now = request_due_at(&mut repair, peers).0;
    let request = tick(&mut repair, now, peers).remove(0).request;
    let whole = response(request.session, false);
    assert_eq!(repair.hold_back(&whole, &name, 7, Digest([1, 1]), removals(1..=1)), at_once(removals(1..=1)));
    let reply =
        RepairPieceInfo { from: &name, complete: true, root: Digest([1, 1]), changed: true, equal: false, bytes: 9 };
    turn(now, &mut |turn| drop(repair.handle_response(&whole, reply, turn, &Store::new())));
    assert!(!repair.is_partial());
}

#[test]
fn bootstrap_needs_a_request_through_an_inbox() {
    let name = "server".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::joiner(BOUNDS);
    repair.wake(&mut Turn { now: Timestamp(0), chance: &mut || 3 }, &Store::new());
    let mut routes = Vec::new();
    while !repair.is_complete() {
        let OutgoingRepairRequest { route, request, .. } = tick(&mut repair, 0, peers).remove(0);
        routes.push(route);
        let reply = RepairPieceInfo {
            from: &name,
            complete: true,
            root: Digest([1, 1]),
            changed: false,
            equal: true,
            bytes: 9,
        };
        let response = response(request.session, false);
        repair.handle_response(&response, reply, &mut Turn { now: Timestamp(0), chance: &mut || 3 }, &Store::new());
    }
    assert_eq!(routes, [Route::Anyone, Route::One(name)]);
}

#[test]
fn bootstrap_with_skipped_removals_is_incomplete() {
    let members = members(&["a", "b"]);
    let peers = peers(&members);
    let mut repair = Repair::joiner(BOUNDS);
    repair.wake(&mut Turn { now: Timestamp(0), chance: &mut || 3 }, &Store::new());
    let receive = |repair: &mut Repair, response: &RepairResponse, from: &str, root: Digest| {
        repair.hold_back(response, from, 7, root, removals(1..=1));
        let reply = RepairPieceInfo { from, complete: true, root, changed: true, equal: false, bytes: 9 };
        repair.handle_response(response, reply, &mut Turn { now: Timestamp(0), chance: &mut || 3 }, &Store::new());
    };
    let first = tick(&mut repair, 0, peers).remove(0).request.session;
    receive(&mut repair, &response(first, false), "a", Digest([1, 1]));
    // The first responder dies after one piece, and another peer sends the rest.
    let second = tick(&mut repair, 0, peers).remove(0).request.session;
    let middle = Dot { writer: WriterId(2), seq: Seq(0) };
    let pieces = [DotRange { low: middle, ..DotRange::ALL }, DotRange { high: middle, ..DotRange::ALL }];
    for (covers, from, root) in [(pieces[0], "a", Digest([1, 1])), (pieces[1], "b", Digest([1, 2]))] {
        receive(&mut repair, &RepairResponse { covers, ..response(second, false) }, from, root);
    }
    assert!(!repair.is_complete());
    let third = tick(&mut repair, 0, peers).remove(0).request.session;
    receive(&mut repair, &response(third, false), "b", Digest([1, 2]));
    assert!(repair.is_complete());
}

#[test]
fn slow_bootstrap_does_not_complete_early() {
    let name = "server".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::joiner(BOUNDS);
    let (store, mut now) = (Store::new(), 0);
    repair.wake(&mut Turn { now: Timestamp(now), chance: &mut || 3 }, &store);
    let session = tick(&mut repair, now, peers).remove(0).request.session;
    for round in 0..100 {
        // Pieces arrive more slowly than the bootstrap timeout, and the process is paused
        // periodically.
        now += 2 * BOUNDS.bootstrap_ms;
        if round % 5 == 0 {
            now += 20_000;
            repair.resume_after_pause(Timestamp(now));
        }
        tick(&mut repair, now, peers);
        let low = Dot { writer: WriterId(1), seq: Seq(1_000 - round) };
        let piece = RepairResponse {
            covers: DotRange { low, high: Dot { seq: Seq(1_001 - round), ..low } },
            ..response(session, false)
        };
        let piece = RepairResponse { last: false, ..piece };
        let reply = RepairPieceInfo {
            from: &name,
            complete: true,
            root: Digest([1, 1]),
            changed: true,
            equal: false,
            bytes: 9,
        };
        repair.handle_response(&piece, reply, &mut Turn { now: Timestamp(now), chance: &mut || 3 }, &store);
        assert!(!repair.is_complete(), "in round {round}");
    }
    // Once the pieces stop, bootstrap times out and completes with the data received so far.
    while !repair.is_complete() {
        now = now.max(repair.due().expect("a timer is pending").0);
        tick(&mut repair, now, peers);
    }
}

#[test]
fn bootstrap_with_log_completes_only_after_replay() {
    let mut repair = Repair::joiner(RepairLimits { has_log: true, ..BOUNDS });
    let members = members(&[]);
    let peers = peers(&members);
    repair.wake(&mut Turn { now: Timestamp(0), chance: &mut || 3 }, &Store::new());
    tick(&mut repair, 1_000, peers);
    assert!(repair.wants_replay() && !repair.is_complete());
    repair.end_replay();
    assert!(!repair.wants_replay() && repair.is_complete());
    let founder = Repair::founder(RepairLimits { has_log: true, ..BOUNDS });
    assert!(founder.wants_replay() && !founder.is_complete());
}

#[test]
fn many_divergent_peers_prompt_the_combiner_first() {
    let members = members(&["a", "b"]);
    let peers = RepairPeers { are_combining: true, ..peers(&members) };
    let mut repair = Repair::founder(BOUNDS);
    let suspect = |repair: &mut Repair, now| {
        repair.suspect("a", &mut Turn { now, chance: &mut || 3 });
        request_due_at(repair, peers)
    };
    let due = suspect(&mut repair, Timestamp(0));
    assert!(tick(&mut repair, due.0, peers).is_empty());
    assert!(repair.take_wants_combiner_root() && !repair.take_wants_combiner_root());
    // Report a second mismatch after the combiner was prompted for its digest. This time a repair
    // request must be sent.
    let due = suspect(&mut repair, due);
    assert_eq!(tick(&mut repair, due.0, peers).len(), 1);
    assert!(!repair.take_wants_combiner_root());
}
