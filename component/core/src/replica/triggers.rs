//! Assigns due triggers to one replica through the broker, and runs the triggers assigned to this
//! replica. `docs/guides/triggers.md` explains why a trigger fires only once.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use super::corrections::Corrections;
use super::node::Node;
use super::node::barrier::BarrierMark;
use super::node::members::{DigestFreshness, FrameSender};
use crate::api::{ApiResponse, NamesPage};
use crate::effect::Route;
use crate::error::{RequestError, quoted};
use crate::ids::digest::hash;
use crate::member::Members;
use crate::time::{Timestamp, Turn};
use crate::triggers::call::{HttpAction, TriggerCall, TriggerCallReply};
use crate::triggers::definition::{Condition, TriggerAction, TriggerDefinition};
use crate::triggers::run::TriggerRun;
use crate::triggers::url::{TriggerHosts, Url};
use crate::triggers::{FireRequest, StoredTrigger, TRIGGERS_MAX, TriggerScheduler};
use crate::types::catalog;
use crate::types::idempotency::IdempotencyKey;
use crate::types::operation::Operation;
use crate::values::catalog::SystemCatalog;
use crate::values::cell::DataType;
use crate::values::json;
use crate::values::payload::request;
use crate::views::ViewRegistry;
use crate::views::query::Query;
use crate::wire::frame::FrameBody;

/// How long a request to fire a trigger may wait before it is dropped. Other replicas then repeat
/// the request.
const ASSIGNMENT_TIMEOUT_MS: u64 = 10_000;
/// How long to wait for the host to report the outcome of a webhook call.
const CALL_MS: u64 = 12_000;
/// Limits on concurrent webhook calls per URL path, per host and in total. An endpoint that hangs
/// therefore delays only the calls to itself.
const PATH_CALLS_MAX: usize = 16;
const HOST_CALLS_MAX: usize = 48;
const CALLS_MAX: usize = 192;
/// The maximum number of trigger attempts per component call, so that clients are served in
/// between.
pub const ATTEMPTS_MAX: usize = 64;
const ERROR_MAX_CHARS: usize = 300;
/// Before requesting that a trigger fire, a replica waits a random time of up to `DELAY_MS` times
/// the number of awake peers. In a large cluster, most replicas see the trigger fire while they
/// wait, and send no request.
const DELAY_MS: u64 = 10;
const DELAY_PEERS_MAX: usize = 500;

#[derive(Default)]
pub struct TriggerRunner {
    /// Tracks which triggers are waiting for their threshold and which are due.
    conditions: TriggerScheduler,
    hosts: TriggerHosts,
    /// The triggers that the broker has assigned to this replica, by name and id.
    assigned: BTreeMap<(Rc<str>, u64), AssignedTrigger>,
    calls: BTreeMap<u64, OpenCall>,
    /// The webhook calls that the host has not fetched yet.
    to_begin: Vec<TriggerCall>,
}

struct AssignedTrigger {
    mark: BarrierMark,
    at: Timestamp,
    /// The webhook destination that this trigger is waiting for, because it had too many calls in
    /// flight at the last attempt.
    waits_for: Option<WebhookDestination>,
}

/// The hashes of a webhook URL's origin and path, used to enforce concurrency limits.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct WebhookDestination {
    host: u64,
    path: u64,
}

impl WebhookDestination {
    fn of(url: &Url) -> Self {
        Self { host: hash([url.origin().as_bytes()]), path: hash([url.path().as_bytes()]) }
    }
}

struct OpenCall {
    name: Rc<str>,
    /// The destination in the trigger's definition. Redirects do not change it.
    destination: WebhookDestination,
    run: TriggerRun,
    post: HttpAction,
    event: String,
    began: Timestamp,
}

/// Returns the random delay before this replica requests a trigger attempt.
fn delay_ms(members: &Members, own: &str, turn: &mut Turn<'_>) -> u64 {
    (turn.chance)() % (1 + DELAY_MS * members.awake_peers(own, turn.now).take(DELAY_PEERS_MAX).count() as u64)
}

/// Formats a trigger id as clients see it.
fn id_text(id: u64) -> String {
    format!("{id:016x}")
}

fn record(name: &str, run: &TriggerRun) -> (String, DataType, Operation) {
    (name.to_owned(), DataType::Catalog, Operation::Record(SystemCatalog::Runs, Some(run.text())))
}

impl TriggerRunner {
    pub fn is_idle(&self) -> bool {
        self.assigned.is_empty() && self.calls.is_empty()
    }

    /// Returns when to next request, start or time out a trigger attempt.
    pub fn due(&self, node: &Node, now: Timestamp) -> Option<Timestamp> {
        if !node.is_awake || (!self.conditions.has_work() && self.is_idle()) {
            return None;
        }
        let attempts = [self.next_to_fire(node).map(|_| now), self.conditions.next_request_at()];
        let calls = self.calls.values().map(|call| call.began.plus_ms(CALL_MS));
        calls
            .chain(self.assigned.values().map(|assigned| assigned.at.plus_ms(ASSIGNMENT_TIMEOUT_MS)))
            .chain(attempts.into_iter().flatten())
            .min()
    }

    fn has_room_for(&self, destination: WebhookDestination) -> bool {
        let to_host = self.calls.values().filter(|call| call.destination.host == destination.host);
        self.calls.len() < CALLS_MAX
            && to_host.clone().count() < HOST_CALLS_MAX
            && to_host.filter(|call| call.destination == destination).count() < PATH_CALLS_MAX
    }

    pub fn conditions(&self) -> &TriggerScheduler {
        &self.conditions
    }

    /// Forgets all triggers, because the store was replaced. Calls in flight continue.
    pub fn restart(&mut self) {
        self.conditions = TriggerScheduler::default();
    }

    /// Notes that a key or view of this name has changed.
    pub fn note(&mut self, name: &Rc<str>) {
        self.conditions.mark_changed(name);
    }

    /// Reloads a trigger after its definition or the stored record of its last firing has changed.
    pub fn reload(&mut self, node: &Node, name: &Rc<str>, turn: &mut Turn<'_>) {
        self.conditions.reload(&node.store, name, turn.now, delay_ms(&node.members, &node.name, turn));
    }

    pub fn allow_calls(&mut self, hosts: TriggerHosts) {
        self.hosts = hosts;
    }

    pub fn take_calls(&mut self) -> Vec<TriggerCall> {
        std::mem::take(&mut self.to_begin)
    }

    /// Evaluates the trigger conditions, and sends a request to fire each trigger that is due.
    pub fn request_due_triggers(
        &mut self,
        node: &mut Node,
        views: &ViewRegistry,
        corrections: &Corrections,
        is_final_call: bool,
        turn: &mut Turn<'_>,
    ) {
        // An increment that two replicas applied because of a client retry counts twice until the
        // duplicate is cancelled. Evaluate thresholds only when no such correction is pending.
        if node.can_decide()
            && corrections.is_idle()
            && !node.inbox_check.is_pending()
            && !node.is_behind_bucket(turn.now)
        {
            let now = turn.now;
            self.conditions.check(&node.store, views, now, || delay_ms(&node.members, &node.name, turn));
        }
        for FireRequest { name, id, is_for_combiner } in self.conditions.take_requests(turn.now, is_final_call) {
            // Before requesting the trigger, send the write that reached its threshold. Otherwise
            // the trigger could fire for a write that is then lost.
            node.flush_all(turn);
            let (route, ttl_ms) = if is_for_combiner {
                (Route::Combiner, None)
            } else {
                (Route::Anyone, Some(ASSIGNMENT_TIMEOUT_MS as u32))
            };
            node.send(route, FrameBody::Fire(name.to_string(), id), ttl_ms, turn);
        }
    }

    pub fn handle_fire(&mut self, node: &mut Node, from: FrameSender<'_>, name: &str, id: u64, turn: &mut Turn<'_>) {
        node.observe_sender(from, DigestFreshness::Stale, turn);
        if self.assigned.len() < TRIGGERS_MAX {
            // Delay firing until the frames now in the inbox have been processed. One of them may
            // show that another replica has already fired the trigger.
            self.assigned.entry((name.into(), id)).or_insert_with(|| AssignedTrigger {
                mark: node.barrier.mark(),
                at: turn.now,
                waits_for: None,
            });
        }
    }

    /// Handles the outcome of an HTTP call, and follows a redirect.
    pub fn end_call(
        &mut self,
        node: &mut Node,
        id: u64,
        outcome: Result<TriggerCallReply, String>,
        turn: &mut Turn<'_>,
    ) {
        if let Some(mut call) = self.calls.remove(&id) {
            match outcome.and_then(|reply| call.post.handle_reply(reply, &self.hosts)) {
                Ok(false) => self.begin_call(OpenCall { began: turn.now, ..call }, turn),
                ended => end_attempt(node, &call.name, call.run, ended.err(), turn),
            }
        }
    }

    /// Drops the requests and calls that have timed out.
    pub fn drop_overdue(&mut self, now: Timestamp) {
        let Self { assigned, calls, to_begin, .. } = self;
        assigned.retain(|_, assigned| now.0.abs_diff(assigned.at.0) < ASSIGNMENT_TIMEOUT_MS);
        calls.retain(|_, call| now.0.abs_diff(call.began.0) < CALL_MS);
        to_begin.retain(|call| calls.contains_key(&call.id));
    }

    /// Attempts the next trigger that the broker has assigned to this replica, if one is ready.
    pub fn fire_next(&mut self, node: &mut Node, turn: &mut Turn<'_>) -> bool {
        let Some(trigger) = self.next_to_fire(node).cloned() else { return false };
        match self.attempt(node, &trigger.0, trigger.1, turn) {
            Ok(()) => drop(self.assigned.remove(&trigger)),
            Err(busy) => drop(self.assigned.entry(trigger).and_modify(|it| it.waits_for = Some(busy))),
        }
        true
    }

    fn next_to_fire(&self, node: &Node) -> Option<&(Rc<str>, u64)> {
        if self.assigned.is_empty() || node.outbox.is_busy() || node.log.is_full() || !node.can_decide() {
            return None;
        }
        let mut busy = BTreeSet::new();
        for (trigger, assigned) in self.assigned.iter().filter(|(_, it)| node.barrier.has_passed(it.mark)) {
            match assigned.waits_for {
                Some(destination) if busy.contains(&destination) => {}
                Some(destination) if !self.has_room_for(destination) => drop(busy.insert(destination)),
                _ => return Some(trigger),
            }
        }
        None
    }

    /// Runs one attempt of a trigger. Fails without side effects if the webhook destination is at
    /// its concurrency limit.
    fn attempt(
        &mut self,
        node: &mut Node,
        name: &Rc<str>,
        id: u64,
        turn: &mut Turn<'_>,
    ) -> Result<(), WebhookDestination> {
        let is_calling = self.calls.values().any(|call| call.name == *name);
        let is_due = |stored: &StoredTrigger<'_>| {
            stored.is_open(id) && !is_calling && !self.conditions.is_too_early(name, turn.now)
        };
        let Some(stored) = StoredTrigger::load(&node.store, name).filter(is_due) else { return Ok(()) };
        let Ok(definition) = TriggerDefinition::parse(stored.definition) else { return Ok(()) };
        let attempts = stored.run.map_or(0, |run| run.attempts).saturating_add(1);
        let run = TriggerRun { is_done: false, attempts, error: None, at: turn.now.0, id: stored.id };
        let event = definition.event(name, &id_text(run.id));
        let outcome = match definition.action {
            TriggerAction::Write(operations) => {
                write_once(node, name, &run, operations, turn).map_err(|error| error.message())
            }
            TriggerAction::Post(post) => {
                let destination = WebhookDestination::of(&post.url);
                if !self.has_room_for(destination) {
                    return Err(destination);
                }
                self.hosts.check(&post.url).map(|()| {
                    record_run(node, name, &run, turn);
                    let (name, run) = (Rc::clone(name), run.clone());
                    self.begin_call(OpenCall { name, destination, run, post, event, began: turn.now }, turn);
                })
            }
        };
        if let Err(error) = outcome {
            end_attempt(node, name, run, Some(error), turn);
        }
        Ok(())
    }

    fn begin_call(&mut self, call: OpenCall, turn: &mut Turn<'_>) {
        let id = (turn.chance)();
        self.to_begin.push(call.post.call(id, &id_text(call.run.id), &call.event));
        self.calls.insert(id, call);
    }

    /// Validates the view and the URL in a definition.
    pub fn check(&self, node: &Node, text: &str) -> Result<(), RequestError> {
        let view = |name: &str| catalog::read(&node.store, SystemCatalog::Views, name);
        let TriggerDefinition { when, .. } = TriggerDefinition::parse(text)?;
        if let Condition::View(name, until) = &when {
            Query::of_view(name, &view)?.threshold(until)?;
        }
        self.check_action(text)
    }

    /// Validates the URL in a definition.
    pub fn check_action(&self, text: &str) -> Result<(), RequestError> {
        match TriggerDefinition::parse(text)?.action {
            TriggerAction::Post(post) => self.hosts.check(&post.url).map_err(RequestError::Forbidden),
            TriggerAction::Write(_) => Ok(()),
        }
    }
}

/// Returns the idempotency key of the write of the trigger with this id.
pub fn write_key(id: u64) -> IdempotencyKey {
    IdempotencyKey::new(format!("{}{}", request::TRIGGER_PREFIX, id_text(id)), 0, false)
}

fn write_once(
    node: &mut Node,
    name: &str,
    run: &TriggerRun,
    mut operations: Vec<(String, DataType, Operation)>,
    turn: &mut Turn<'_>,
) -> Result<(), RequestError> {
    let idempotency_key = write_key(run.id);
    let done = TriggerRun { is_done: true, ..run.clone() };
    if idempotency_key.first_record(&node.store).is_some() {
        // An earlier attempt already applied the trigger's write. Only record the run, and skip the
        // validation below, which might reject the write now.
        record_run(node, name, &done, turn);
        return Ok(());
    }
    node.prepare(&mut operations, turn.now)?;
    // Add the record of this firing last. Writing it disables the store's size limit for the rest
    // of the transaction, and the trigger's own writes must respect that limit.
    operations.push(record(name, &done));
    node.apply(&operations, &[], None, Some(idempotency_key), true, turn)?;
    node.counts.fired += 1;
    node.flush_all(turn);
    Ok(())
}

fn end_attempt(node: &mut Node, name: &str, run: TriggerRun, error: Option<String>, turn: &mut Turn<'_>) {
    *if error.is_some() { &mut node.counts.fire_failed } else { &mut node.counts.fired } += 1;
    let error = error.map(|error| format!("at {}: {error}", node.name).chars().take(ERROR_MAX_CHARS).collect());
    record_run(node, name, &TriggerRun { is_done: error.is_none(), error, at: turn.now.0, ..run }, turn);
}

/// Writes the record of a trigger run, unless the trigger was deleted or another replica completed
/// it meanwhile.
fn record_run(node: &mut Node, name: &str, run: &TriggerRun, turn: &mut Turn<'_>) {
    // The record of a firing fits in any frame and ignores the store's size limit, so writing it
    // cannot fail.
    if StoredTrigger::load(&node.store, name).is_some_and(|stored| stored.is_open(run.id))
        && node.apply(&[record(name, run)], &[], None, None, false, turn).is_ok()
    {
        node.flush_all(turn);
    }
}

/// Returns a trigger's definition and state as JSON, or `None` if it does not exist.
pub fn show(node: &Node, views: &ViewRegistry, name: &str) -> Option<String> {
    let StoredTrigger { id, definition, run, .. } = StoredTrigger::load(&node.store, name)?;
    let (state, attempts, error) = match run {
        Some(run) => (run.state(), run.attempts, run.error),
        None => {
            let when = TriggerDefinition::parse(definition).ok()?.when;
            let rejection = when.is_reached(&node.store, views).err();
            ("waiting", 0, rejection.map(|rejection| format!("{}: {}", quoted(when.subject()), rejection.message())))
        }
    };
    let error = error.map(|error| format!(r#","error":{}"#, json::text(&error))).unwrap_or_default();
    let (name, id) = (json::text(name), id_text(id));
    Some(format!(
        r#"{{"trigger":{name},"id":"{id}","state":"{state}","attempts":{attempts}{error},"definition":{definition}}}"#
    ))
}

pub fn list(node: &Node, views: &ViewRegistry, page: &NamesPage) -> ApiResponse {
    let names = catalog::names_after(&node.store, SystemCatalog::Triggers, &page.after);
    ApiResponse::name_page("triggers", names, |name| show(node, views, name), page)
}
