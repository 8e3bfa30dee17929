//! Unit tests for the requesting side of repair: retries, held-back removals and bootstrap.

use std::rc::Rc;

use super::*;
use crate::effect::Route;
use crate::ids::digest::Digest;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::intervals::Intervals;
use crate::member::{Members, Record};
use crate::repair::holdback::{Released, Removals};
use crate::repair::requests::{NEWS_TRIES_MAX, Peers, Question};
use crate::repair::responses::Reply;
use crate::store::Write;
use crate::values::cell::{Cell, DataType};
use crate::wire::frame::Answer;

const BOUNDS: Bounds = Bounds { repair_bytes: 262_144, bootstrap_ms: 1_000, has_log: false };

/// Creates a table of complete members whose digest differs from the one in [`peers`].
fn members(names: &[&str]) -> Members {
    let mut members = Members::new(7_200_000, 2_000);
    for name in names {
        let [host, region, zone] = ["", "", ""].map(Rc::from);
        let awake_until = Timestamp(3_600_000);
        let record = Record { name: (*name).to_owned(), incarnation: 1, left: false, awake_until, host, region, zone };
        members.observe(&record, Timestamp(0));
        members.heard(name, true, Some(Digest([2, 2])), Timestamp(0));
    }
    members
}

fn peers(members: &Members) -> Peers<'_> {
    let (root, now) = (Digest([1, 1]), Timestamp(0));
    Peers { members, own: "own", root, of_all: true, now, are_combining: false }
}

fn tick(repair: &mut Repair, now_ms: u64, peers: Peers<'_>) -> Vec<Question> {
    let mut store = Store::new();
    let mut write = Write::begin(&mut store, WriterId(1), usize::MAX);
    write.put(&Cell::of_key("k", DataType::GSet), b"x").expect("there is room");
    write.commit();
    repair.tick(&mut Turn { now: Timestamp(now_ms), chance: &mut || 3 }, &store, peers)
}

/// Ticks through the period in which a replica without gaps lets its peer go first, and returns
/// when the request is due.
fn asks_at(repair: &mut Repair, peers: Peers<'_>) -> Timestamp {
    let first = repair.due().expect("a repair is scheduled");
    assert!(tick(repair, first.0, peers).is_empty());
    repair.due().expect("the request is scheduled after the wait")
}

/// Ticks at each deadline until `times` requests have been sent, and returns the time of the last.
fn ask(repair: &mut Repair, times: u64, peers: Peers<'_>) -> Timestamp {
    let mut now = Timestamp(0);
    while repair.asked < times {
        now = now.max(repair.due().expect("a timer is pending"));
        tick(repair, now.0, peers);
    }
    now
}

#[test]
fn a_peer_that_gives_a_sign_of_life_is_not_given_up() {
    let name = "frozen".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::founder(BOUNDS);
    repair.suspect(&name, &mut Turn { now: Timestamp(0), chance: &mut || 3 });
    let asked_last = ask(&mut repair, NEWS_TRIES_MAX.into(), peers);
    repair.hear(&name, asked_last.plus_ms(10));
    let again = repair.due().expect("a retry is scheduled");
    assert_eq!(again, asked_last.plus_ms(10 + RENEW_MS), "soon");
    assert_eq!(tick(&mut repair, again.0, peers).len(), 1);
    assert!(repair.take_silent().is_empty());
}

#[test]
fn a_peer_that_does_not_answer_is_given_up() {
    let name = "dead".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::founder(BOUNDS);
    repair.suspect(&name, &mut Turn { now: Timestamp(0), chance: &mut || 3 });
    ask(&mut repair, NEWS_TRIES_MAX.into(), peers);
    let due = repair.due().expect("the request has a timeout");
    assert!(tick(&mut repair, due.0, peers).is_empty());
    assert_eq!(repair.take_silent(), [name]);
    assert!(repair.is_idle());
}

fn answer(session: u64, undecoded: bool) -> Answer {
    Answer {
        session,
        covers: Range::ALL,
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

fn at_once(removals: Removals) -> Released {
    Released { removals, later: Removals::default() }
}

#[test]
fn bootstrap_retries_if_only_an_incomplete_peer_responded() {
    let (mut repair, store) = (Repair::newcomer(BOUNDS), Store::new());
    let turn = &mut Turn { now: Timestamp(0), chance: &mut || 3 };
    repair.wake(turn, &store);
    let ask = tick(&mut repair, 0, peers(&members(&[]))).remove(0).ask;
    let reply = Reply { from: "peer", complete: false, root: store.root(), changed: false, equal: true, bytes: 9 };
    repair.answered(&answer(ask.session, false), reply, turn, &store);

    // A combiner forwards member records but not their digests.
    let mut members = members(&["server"]);
    members.forget_roots();
    let questions = tick(&mut repair, BOUNDS.bootstrap_ms, peers(&members));
    assert_eq!(Vec::from_iter(questions.into_iter().map(|it| it.route)), [Route::One("server".into())]);
}

#[test]
fn what_a_description_brings_is_not_mixed_with_what_came_before_it() {
    let name = "server".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::founder(BOUNDS);
    repair.suspect(&name, &mut Turn { now: Timestamp(0), chance: &mut || 3 });
    let (mut store, mut now) = (Store::new(), asks_at(&mut repair, peers).0);
    let mut write = Write::begin(&mut store, WriterId(1), usize::MAX);
    write.put(&Cell::of_key("k", DataType::GSet), b"x").expect("there is room");
    write.commit();
    let mut told = Vec::new();
    for (undecoded, root, gone) in [(true, Digest([1, 1]), removals(1..=2)), (false, Digest([1, 2]), removals(3..=4))] {
        let ask = tick(&mut repair, now, peers).remove(0).ask;
        let answer = answer(ask.session, undecoded);
        told.push(repair.hold_back(&answer, &name, 7, root, gone));
        let reply = Reply { from: &name, complete: true, root, changed: true, equal: false, bytes: 9 };
        repair.answered(&answer, reply, &mut Turn { now: Timestamp(now), chance: &mut || 3 }, &store);
        now += 1;
    }
    // The removals of the first response are dropped, since the second state may no longer hold
    // their replacements.
    assert_eq!(told, [Released::default(), at_once(removals(3..=4))]);
}

#[test]
fn a_state_is_partial_until_a_comparison_brings_what_was_left_out() {
    let name = "server".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::founder(BOUNDS);
    let turn = |now: u64, act: &mut dyn FnMut(&mut Turn<'_>)| act(&mut Turn { now: Timestamp(now), chance: &mut || 3 });
    let half = Range { low: Dot { writer: WriterId(2), seq: Seq(0) }, ..Range::ALL };
    let late = Answer { covers: half, ..answer(99, false) };
    assert!(repair.hold_back(&late, &name, 7, Digest([1, 1]), removals(1..=1)) == Released::default());
    assert!(repair.is_partial(), "the late piece was joined without its removals");
    turn(0, &mut |turn| repair.suspect(&name, turn));
    let now = asks_at(&mut repair, peers).0;
    let ask = tick(&mut repair, now, peers).remove(0).ask;
    let whole = answer(ask.session, false);
    assert_eq!(repair.hold_back(&whole, &name, 7, Digest([1, 1]), removals(1..=1)), at_once(removals(1..=1)));
    let reply = Reply { from: &name, complete: true, root: Digest([1, 1]), changed: true, equal: false, bytes: 9 };
    turn(now, &mut |turn| drop(repair.answered(&whole, reply, turn, &Store::new())));
    assert!(!repair.is_partial());
}

#[test]
fn a_newcomer_is_complete_only_by_an_answer_that_waited_behind_an_inbox() {
    let name = "server".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::newcomer(BOUNDS);
    repair.wake(&mut Turn { now: Timestamp(0), chance: &mut || 3 }, &Store::new());
    let mut routes = Vec::new();
    while !repair.is_complete() {
        let Question { route, ask, .. } = tick(&mut repair, 0, peers).remove(0);
        routes.push(route);
        let reply = Reply { from: &name, complete: true, root: Digest([1, 1]), changed: false, equal: true, bytes: 9 };
        let answer = answer(ask.session, false);
        repair.answered(&answer, reply, &mut Turn { now: Timestamp(0), chance: &mut || 3 }, &Store::new());
    }
    assert_eq!(routes, [Route::Anyone, Route::One(name)]);
}

#[test]
fn a_newcomer_that_left_out_removals_is_not_complete() {
    let members = members(&["a", "b"]);
    let peers = peers(&members);
    let mut repair = Repair::newcomer(BOUNDS);
    repair.wake(&mut Turn { now: Timestamp(0), chance: &mut || 3 }, &Store::new());
    let take_in = |repair: &mut Repair, answer: &Answer, from: &str, root: Digest| {
        repair.hold_back(answer, from, 7, root, removals(1..=1));
        let reply = Reply { from, complete: true, root, changed: true, equal: false, bytes: 9 };
        repair.answered(answer, reply, &mut Turn { now: Timestamp(0), chance: &mut || 3 }, &Store::new());
    };
    let first = tick(&mut repair, 0, peers).remove(0).ask.session;
    take_in(&mut repair, &answer(first, false), "a", Digest([1, 1]));
    // The first responder dies after one piece, and another peer sends the rest.
    let second = tick(&mut repair, 0, peers).remove(0).ask.session;
    let middle = Dot { writer: WriterId(2), seq: Seq(0) };
    let pieces = [Range { low: middle, ..Range::ALL }, Range { high: middle, ..Range::ALL }];
    for (covers, from, root) in [(pieces[0], "a", Digest([1, 1])), (pieces[1], "b", Digest([1, 2]))] {
        take_in(&mut repair, &Answer { covers, ..answer(second, false) }, from, root);
    }
    assert!(!repair.is_complete());
    let third = tick(&mut repair, 0, peers).remove(0).ask.session;
    take_in(&mut repair, &answer(third, false), "b", Digest([1, 2]));
    assert!(repair.is_complete());
}

#[test]
fn a_newcomer_does_not_take_a_part_for_the_whole_however_long_that_takes_and_however_often_it_is_frozen() {
    let name = "server".to_owned();
    let members = members(&[&name]);
    let peers = peers(&members);
    let mut repair = Repair::newcomer(BOUNDS);
    let (store, mut now) = (Store::new(), 0);
    repair.wake(&mut Turn { now: Timestamp(now), chance: &mut || 3 }, &store);
    let session = tick(&mut repair, now, peers).remove(0).ask.session;
    for round in 0..100 {
        // Pieces arrive more slowly than the bootstrap timeout, and the process is paused
        // periodically.
        now += 2 * BOUNDS.bootstrap_ms;
        if round % 5 == 0 {
            now += 20_000;
            repair.stood_still(Timestamp(now));
        }
        tick(&mut repair, now, peers);
        let low = Dot { writer: WriterId(1), seq: Seq(1_000 - round) };
        let piece =
            Answer { covers: Range { low, high: Dot { seq: Seq(1_001 - round), ..low } }, ..answer(session, false) };
        let piece = Answer { last: false, ..piece };
        let reply = Reply { from: &name, complete: true, root: Digest([1, 1]), changed: true, equal: false, bytes: 9 };
        repair.answered(&piece, reply, &mut Turn { now: Timestamp(now), chance: &mut || 3 }, &store);
        assert!(!repair.is_complete(), "in round {round}");
    }
    // Once the pieces stop, bootstrap times out and completes with the data received so far.
    while !repair.is_complete() {
        now = now.max(repair.due().expect("a timer is pending").0);
        tick(&mut repair, now, peers);
    }
}

#[test]
fn with_a_log_nobody_is_complete_before_it_was_read() {
    let mut repair = Repair::newcomer(Bounds { has_log: true, ..BOUNDS });
    let members = members(&[]);
    let peers = peers(&members);
    repair.wake(&mut Turn { now: Timestamp(0), chance: &mut || 3 }, &Store::new());
    tick(&mut repair, 1_000, peers);
    assert!(repair.wants_replay() && !repair.is_complete());
    repair.end_replay();
    assert!(!repair.wants_replay() && repair.is_complete());
    let founder = Repair::founder(Bounds { has_log: true, ..BOUNDS });
    assert!(founder.wants_replay() && !founder.is_complete());
}

#[test]
fn of_many_with_news_none_is_asked_before_the_combiner_has_told_its_root() {
    let members = members(&["a", "b"]);
    let peers = Peers { are_combining: true, ..peers(&members) };
    let mut repair = Repair::founder(BOUNDS);
    let suspect = |repair: &mut Repair, now| {
        repair.suspect("a", &mut Turn { now, chance: &mut || 3 });
        asks_at(repair, peers)
    };
    let due = suspect(&mut repair, Timestamp(0));
    assert!(tick(&mut repair, due.0, peers).is_empty());
    assert!(repair.take_wants_telling() && !repair.take_wants_telling());
    // The combiner has broadcast its digest, and a peer still differs.
    let due = suspect(&mut repair, due);
    assert_eq!(tick(&mut repair, due.0, peers).len(), 1);
    assert!(!repair.take_wants_telling());
}
