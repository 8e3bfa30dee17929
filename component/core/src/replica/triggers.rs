//! Handing triggers that are due to one replica, and acting as that replica. `docs/triggers.md` tells why that happens once.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::Replica;
use super::barrier::Mark;
use super::incoming::{Root, Sender};
use crate::effect::{Effects, Route};
use crate::ids::digest::hash;
use crate::member::Members;
use crate::refusal::Refusal;
use crate::time::{Timestamp, Turn};
use crate::triggers::call::{Call, Post, Reply};
use crate::triggers::definition::{Action, Definition};
use crate::triggers::run::Run;
use crate::triggers::url::{Hosts, Url};
use crate::triggers::{Ask, Stored, TRIGGERS_MAX};
use crate::types::once::Once;
use crate::types::operation::Operation;
use crate::values::catalog::Catalog;
use crate::values::cell::DataType;
use crate::values::payload::request;
use crate::wire::formats::Formats;
use crate::wire::frame::Body;

/// A replica that cannot act within this time drops the request. Others ask again.
const HANDED_MS: u64 = 10_000;
/// A call is forgotten whose host has not reported for so long.
const CALL_MS: u64 = 12_000;
/// The most calls under way to one path of a host, to one host, and in all. A receiver that hangs
/// therefore delays only the calls to itself.
const PATH_CALLS_MAX: usize = 16;
const HOST_CALLS_MAX: usize = 48;
const CALLS_MAX: usize = 192;
/// The most triggers that one call of the component acts on, so that clients are served in between.
const STEPS_MAX: usize = 64;
const ERROR_MAX_CHARS: usize = 300;
/// How much later a replica may ask for each awake peer, so that in a large cluster most hear of the run first.
const DELAY_MS: u64 = 10;
const DELAY_PEERS_MAX: usize = 500;

#[derive(Default)]
pub(super) struct Firing {
    pub hosts: Hosts,
    /// The triggers that the broker has handed to this replica, by name and id.
    handed: BTreeMap<(Rc<str>, u64), Handed>,
    calls: BTreeMap<u64, OpenCall>,
    /// Those that the host has not taken.
    to_begin: Vec<Call>,
}

struct Handed {
    mark: Mark,
    at: Timestamp,
    /// Where it calls, once an attempt has found too many calls under way.
    waits_for: Option<Receiver>,
}

/// Hashes of where a call goes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Receiver {
    host: u64,
    path: u64,
}

impl Receiver {
    fn of(url: &Url) -> Self {
        Self { host: hash([url.origin().as_bytes()]), path: hash([url.path().as_bytes()]) }
    }
}

struct OpenCall {
    name: Rc<str>,
    /// That of the definition, whatever redirects follow.
    receiver: Receiver,
    run: Run,
    post: Post,
    event: String,
    began: Timestamp,
}

impl Firing {
    pub fn is_idle(&self) -> bool {
        self.handed.is_empty() && self.calls.is_empty()
    }

    /// When the next is given up.
    pub fn due(&self) -> Option<Timestamp> {
        let calls = self.calls.values().map(|call| call.began.plus_ms(CALL_MS));
        calls.chain(self.handed.values().map(|handed| handed.at.plus_ms(HANDED_MS))).min()
    }

    fn has_room_for(&self, receiver: Receiver) -> bool {
        let to_host = self.calls.values().filter(|call| call.receiver.host == receiver.host);
        self.calls.len() < CALLS_MAX
            && to_host.clone().count() < HOST_CALLS_MAX
            && to_host.filter(|call| call.receiver == receiver).count() < PATH_CALLS_MAX
    }
}

/// How long this replica waits before it asks for an attempt.
pub(super) fn delay_ms(members: &Members, own: &str, turn: &mut Turn<'_>) -> u64 {
    (turn.chance)() % (1 + DELAY_MS * members.awake_peers(own, turn.now).take(DELAY_PEERS_MAX).count() as u64)
}

/// A trigger's id as clients see it.
pub(super) fn id_text(id: u64) -> String {
    format!("{id:016x}")
}

fn record(name: &str, run: &Run) -> (String, DataType, Operation) {
    (name.to_owned(), DataType::Catalog, Operation::Record(Catalog::Runs, Some(run.text())))
}

impl Replica {
    /// Names the hosts that triggers may call.
    pub fn allow_calls(&mut self, hosts: Hosts) {
        self.firing.hosts = hosts;
    }

    /// The calls to begin, each given once.
    pub fn take_calls(&mut self) -> Vec<Call> {
        std::mem::take(&mut self.firing.to_begin)
    }

    /// Takes in the answer to a call, or why there is none.
    pub fn settle_call(&mut self, id: u64, outcome: Result<Reply, String>, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        if let Some(mut call) = self.firing.calls.remove(&id) {
            match outcome.and_then(|reply| call.post.take_reply(reply, &self.firing.hosts)) {
                Ok(false) => self.begin_call(OpenCall { began: turn.now, ..call }, turn),
                ended => self.end_attempt(&call.name, call.run, ended.err(), turn),
            }
        }
        self.work(turn);
        self.effects(turn)
    }

    /// Asks for the attempts that are due.
    pub(super) fn ask_to_fire(&mut self, is_last_chance: bool, turn: &mut Turn<'_>) {
        // A repeated increment counts twice until it is corrected.
        if self.can_decide() && self.corrections.due.is_none() && !self.inbox_check.is_pending() {
            let now = turn.now;
            self.triggers.check(&self.store, &self.views, now, || delay_ms(&self.members, &self.name, turn));
        }
        for Ask { name, id, is_for_combiner } in self.triggers.take_asks(turn.now, is_last_chance) {
            // The write that reached the bound goes first, so that nothing is done because of a write that is lost.
            self.flush_all(turn);
            let (route, ttl_ms) =
                if is_for_combiner { (Route::Combiner, None) } else { (Route::Anyone, Some(HANDED_MS as u32)) };
            self.send(route, Body::Fire(name.to_string(), id), ttl_ms, turn);
        }
    }

    pub(super) fn take_fire(&mut self, from: Sender<'_>, name: &str, id: u64, turn: &mut Turn<'_>) {
        self.hear(from, Root::Old, turn);
        if self.firing.handed.len() < TRIGGERS_MAX {
            // Its predecessor may have acted, and the record of that may wait in the inbox.
            self.firing.handed.entry((name.into(), id)).or_insert_with(|| Handed {
                mark: self.barrier.mark(),
                at: turn.now,
                waits_for: None,
            });
        }
    }

    /// Acts on the triggers that this replica was handed.
    pub(super) fn fire(&mut self, turn: &mut Turn<'_>) {
        let Firing { handed, calls, to_begin, .. } = &mut self.firing;
        handed.retain(|_, handed| turn.now.0.abs_diff(handed.at.0) < HANDED_MS);
        calls.retain(|_, call| turn.now.0.abs_diff(call.began.0) < CALL_MS);
        to_begin.retain(|call| calls.contains_key(&call.id));
        for _ in 0..STEPS_MAX {
            let Some(trigger) = self.next_to_fire().cloned() else { break };
            match self.attempt(&trigger.0, trigger.1, turn) {
                Ok(()) => drop(self.firing.handed.remove(&trigger)),
                Err(busy) => drop(self.firing.handed.entry(trigger).and_modify(|it| it.waits_for = Some(busy))),
            }
            // The same trigger may be handed under a second id.
            self.follow_changes(0, turn);
        }
    }

    pub(super) fn next_to_fire(&self) -> Option<&(Rc<str>, u64)> {
        if self.firing.handed.is_empty() || self.outbox.is_busy() || self.log.is_full() || !self.can_decide() {
            return None;
        }
        let mut busy = BTreeSet::new();
        for (trigger, handed) in self.firing.handed.iter().filter(|(_, it)| self.barrier.has_passed(it.mark)) {
            match handed.waits_for {
                Some(receiver) if busy.contains(&receiver) => {}
                Some(receiver) if !self.firing.has_room_for(receiver) => drop(busy.insert(receiver)),
                _ => return Some(trigger),
            }
        }
        None
    }

    /// Fails, having done nothing, if the trigger's receiver has too many calls under way.
    fn attempt(&mut self, name: &Rc<str>, id: u64, turn: &mut Turn<'_>) -> Result<(), Receiver> {
        let is_calling = self.firing.calls.values().any(|call| call.name == *name);
        let is_due =
            |stored: &Stored<'_>| stored.is_open(id) && !is_calling && !self.triggers.is_too_early(name, turn.now);
        let Some(stored) = Stored::of(&self.store, name).filter(is_due) else { return Ok(()) };
        let Ok(definition) = Definition::parse(stored.definition) else { return Ok(()) };
        let attempts = stored.run.map_or(0, |run| run.attempts).saturating_add(1);
        let run = Run { is_done: false, attempts, error: None, at: turn.now.0, id: stored.id };
        let event = definition.event(name, &id_text(run.id));
        let outcome = match definition.action {
            Action::Write(operations) => {
                self.write_once(name, &run, operations, turn).map_err(|refusal| refusal.message())
            }
            Action::Post(post) => {
                let receiver = Receiver::of(&post.url);
                if !self.firing.has_room_for(receiver) {
                    return Err(receiver);
                }
                self.firing.hosts.check(&post.url).map(|()| {
                    self.record_run(name, &run, turn);
                    let (name, run) = (Rc::clone(name), run.clone());
                    self.begin_call(OpenCall { name, receiver, run, post, event, began: turn.now }, turn);
                })
            }
        };
        if let Err(error) = outcome {
            self.end_attempt(name, run, Some(error), turn);
        }
        Ok(())
    }

    fn write_once(
        &mut self,
        name: &str,
        run: &Run,
        mut operations: Vec<(String, DataType, Operation)>,
        turn: &mut Turn<'_>,
    ) -> Result<(), Refusal> {
        let once = Once { key: format!("{}{}", request::OF_TRIGGER, id_text(run.id)), digest: 0, is_retry: false };
        let done = Run { is_done: true, ..run.clone() };
        if once.first(&self.store).is_some() {
            // The write was applied, whether or not it would be accepted now.
            self.record_run(name, &done, turn);
            return Ok(());
        }
        self.check_formats(&mut operations, Formats::WITH_PROGRAMS, turn.now)?;
        // Last, since it lifts the limit of the store.
        operations.push(record(name, &done));
        self.apply(operations, None, Some(once), true, turn)?;
        self.counts.fired += 1;
        self.flush_all(turn);
        Ok(())
    }

    fn begin_call(&mut self, call: OpenCall, turn: &mut Turn<'_>) {
        let id = (turn.chance)();
        self.firing.to_begin.push(call.post.call(id, &id_text(call.run.id), &call.event));
        self.firing.calls.insert(id, call);
    }

    fn end_attempt(&mut self, name: &str, run: Run, error: Option<String>, turn: &mut Turn<'_>) {
        *if error.is_some() { &mut self.counts.fire_failed } else { &mut self.counts.fired } += 1;
        let error = error.map(|error| format!("at {}: {error}", self.name).chars().take(ERROR_MAX_CHARS).collect());
        self.record_run(name, &Run { is_done: error.is_none(), error, at: turn.now.0, ..run }, turn);
    }

    /// Unless the trigger was deleted, or done by another replica, meanwhile.
    fn record_run(&mut self, name: &str, run: &Run, turn: &mut Turn<'_>) {
        // A run fits any frame and any store, so it is not refused.
        if Stored::of(&self.store, name).is_some_and(|stored| stored.is_open(run.id))
            && self.apply(vec![record(name, run)], None, None, false, turn).is_ok()
        {
            self.flush_all(turn);
        }
    }
}
