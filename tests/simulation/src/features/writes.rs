//! Sends random write requests and retries, checks their responses, and records the successful
//! attempts in the model.

use anyhow::Result;
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use serde_json::{Value, json};

use super::faults::ReplicaFault;
use super::generations::Placement;
use super::item::{ItemEvent, NEVER, OFF, ON};
use super::key::is_counter;
use super::knowledge::{EventSet, Viewpoint};
use super::reading::RADIX;
use super::report::{Rule, Situation};
use super::scenario::{FeatureScenario, LEVEL};
use crate::client::{header, json_request};
use crate::generate::pick;
use crate::node::{SimNodeId, SimNodePhase};

/// Maximum number of values written to one item. Keeps a counter's increments below 2^48.
const MAX_VALUES: u32 = 24;
/// Maximum number of successful attempts per request. Must be less than `RADIX`, or an increment
/// that is counted once per attempt could be mistaken for the next larger increment.
const MAX_ATTEMPTS: usize = 3;

#[derive(Clone, Copy, Debug)]
enum RequestedTtl {
    In(u64),
    At(u64),
    Never,
}

/// One operation of a write request, with the indexes of the key and items that it affects.
#[derive(Clone, Debug)]
struct FeatureOperation {
    key: usize,
    items: Vec<usize>,
    /// The amount or value to write, or `None` for a removal.
    value: Option<i64>,
    ttl: Option<RequestedTtl>,
    json: Value,
}

/// Returns whether the request's idempotency key consists of a client id and a sequence number, as
/// in the client libraries. This is true for every second request.
fn is_sequenced(request: usize) -> bool {
    request % 2 == 1
}

fn idempotency_key(request: usize) -> String {
    if is_sequenced(request) { format!("dayfly-seq:{request:016}:1") } else { format!("request-{request}") }
}

/// A past read. A removal can send its `context` in the `dayfly-observed` header, to remove only
/// what this read saw.
#[derive(Clone, Debug)]
pub struct Observation {
    pub context: String,
    /// For each item, the events that the replica had received at the time of the read, and the
    /// replica's clock.
    pub viewpoints: Vec<Viewpoint>,
    pub at: u64,
}

/// A write request, which may be sent several times.
#[derive(Clone, Debug)]
pub struct ClientRequest {
    http: Request,
    operations: Vec<FeatureOperation>,
    observation: Option<Observation>,
    is_retryable: bool,
    /// Whether the test has already sent a different request with the same idempotency key.
    is_key_reused: bool,
}

/// One attempt to execute a request at one replica.
#[derive(Clone, Debug)]
pub struct RequestAttempt {
    pub node: SimNodeId,
    request: usize,
    lease: Option<String>,
    /// The node's `timer_generation` when the request was last sent. Every call into the node
    /// increments that counter, so a different value means that the node's state may have changed
    /// and the request should be resent.
    sent_generation: u64,
    /// Whether the replica was connected to the broker when the request arrived.
    was_connected: bool,
    arrived_at: u64,
}

impl FeatureScenario<'_> {
    pub fn send_new_request(&mut self, node: SimNodeId) -> Result<()> {
        let mut keys = vec![self.focus];
        if self.rng.below(6) == 0 {
            keys.push((self.focus + 1) % self.keys.len());
        }
        // Skip keys whose items are close to `EventSet::CAPACITY` events or `MAX_VALUES` values.
        // The `- 1` reserves a value for the increment with which `raise_level` fires all triggers
        // at the end of the run.
        keys.retain(|key| {
            self.has_room(*key, 8)
                && self.keys[*key].items.iter().all(|it| self.items[*it].values_drawn < MAX_VALUES - 1)
        });
        let operations: Vec<FeatureOperation> = keys.into_iter().map(|key| self.draw_operation(node, key)).collect();
        if operations.is_empty() {
            return Ok(());
        }
        let request = self.add_request(operations);
        self.begin_attempt(node, request)?;
        // Simulate a client that times out at a disconnected replica and retries at another.
        let is_timeout = self.members[node.0].fault.is_some();
        if self.requests[request].is_retryable && self.rng.below(12) < if is_timeout { 8 } else { 1 } {
            let other = pick(&mut self.rng, &self.cluster.in_phase(SimNodePhase::Awake));
            self.report.count(Situation::RetryAfterTimeout, is_timeout && other != node);
            self.retry(other, request)?;
        }
        Ok(())
    }

    /// Increments the counter that triggers watch by more than all earlier increments together, so
    /// that every pending trigger fires.
    pub fn raise_level(&mut self) -> Result<()> {
        let operation = self.draw_operation(self.anchor, LEVEL);
        let request = self.add_request(vec![operation]);
        self.begin_attempt(self.anchor, request)
    }

    fn has_room(&self, key: usize, events: usize) -> bool {
        self.keys[key].items.iter().all(|item| self.items[*item].events.len() + events < EventSet::CAPACITY)
    }

    fn draw_operation(&mut self, node: SimNodeId, key: usize) -> FeatureOperation {
        let item = pick(&mut self.rng, &self.keys[key].items);
        if self.keys[key].has_removals && self.rng.below(4) == 0 {
            return self.draw_removal(key, item);
        }
        let (value, mut json) = self.draw_value(item);
        let address = self.items[item].address.clone();
        // Once a replica has seen an element removed from a two-phase set, it ignores later adds of
        // that element, and their TTLs. The model cannot always tell whether this replica has seen
        // the removal, so send no TTL after one.
        let is_final =
            address.leaf == DataType::TwoPSet && self.items[item].events.iter().any(|it| it.value == Some(OFF));
        let ttl = (self.keys[key].has_ttls && !is_final).then(|| self.draw_ttl(node)).flatten();
        let member = ttl.map(|ttl| match ttl {
            RequestedTtl::In(ms) => ("expires_in", json!(ms as f64 / 1_000.0)),
            RequestedTtl::At(at) => ("expires_at", json!(at)),
            RequestedTtl::Never => ("expires_in", Value::Null),
        });
        // The TTL of a map field can also be specified at the top level, next to `update`.
        let is_outside =
            self.keys[key].data_type == DataType::Map && address.fields.len() == 1 && self.rng.below(2) == 0;
        if let Some((name, ttl)) = member.clone().filter(|_| !is_outside) {
            json[name] = ttl;
        }
        json = self.keys[key].wrap(&address.fields, json);
        if let Some((name, ttl)) = member.filter(|_| is_outside) {
            json[name] = ttl;
        }
        FeatureOperation { key, items: vec![item], value: Some(value), ttl, json }
    }

    fn draw_value(&mut self, item: usize) -> (i64, Value) {
        use DataType::*;
        let item = &mut self.items[item];
        let (number, is_negative) = (item.values_drawn, self.rng.below(3) == 0);
        item.values_drawn += 1;
        let (elements, serial) = (json!([item.address.element]), i64::from(number) + 1);
        let count = |amount: i64| (amount, json!({ if amount < 0 { "decrement" } else { "increment" }: amount.abs() }));
        let set = |value: i64| (value, json!({ "set": value }));
        // Make most values a new extreme, so that they change a max or min register.
        let extreme = if is_negative { serial } else { 100 + serial };
        match item.address.leaf {
            BCounter => count(pick(&mut self.rng, &[2, 3, 5, 7, -1, -2, -3, -4, -6])),
            PnCounter | LexCounter if is_negative => count(-RADIX.pow(number)),
            GCounter | PnCounter | LexCounter => count(RADIX.pow(number)),
            RwSet | TwoPSet if is_negative => (OFF, json!({ "remove": elements })),
            GSet | OrSet | RwSet | TwoPSet => (ON, json!({ "add": elements })),
            EwFlag | DwFlag if is_negative => (OFF, json!({ "disable": true })),
            EwFlag | DwFlag => (ON, json!({ "enable": true })),
            LwwRegister | MvRegister | IVar => set(serial),
            MaxRegister => set(extreme),
            MinRegister => set(-extreme),
            other => unreachable!("{other:?} is not the type of an item"),
        }
    }

    fn draw_ttl(&mut self, node: SimNodeId) -> Option<RequestedTtl> {
        let ms = pick(&mut self.rng, &[500, 2_000, 4_000, 4_000, 8_000, 15_000, 40_000]) + 125 * self.rng.below(8);
        match self.rng.below(16) {
            0..6 => None,
            6..12 => Some(RequestedTtl::In(ms)),
            12..15 => Some(RequestedTtl::At(self.clock(node) + ms)),
            _ => Some(RequestedTtl::Never),
        }
    }

    /// Generates a removal that covers the item: of the set element, of an enclosing map field, or
    /// of the whole key.
    fn draw_removal(&mut self, key: usize, item: usize) -> FeatureOperation {
        let (address, owner) = (&self.items[item].address, &self.keys[key]);
        let (items, json) = if address.leaf == DataType::OrSet && self.rng.below(3) > 0 {
            (vec![item], owner.wrap(&address.fields, json!({ "remove": [address.element] })))
        } else if owner.data_type == DataType::Map && self.rng.below(3) > 0 {
            let depth = self.rng.below(address.fields.len() as u64) as usize;
            let is_inside = |other: &usize| self.items[*other].address.fields.starts_with(&address.fields[..=depth]);
            let json = owner.wrap(&address.fields[..depth], json!({ "remove": [address.fields[depth].0] }));
            (owner.items.iter().copied().filter(is_inside).collect(), json)
        } else {
            (owner.items.clone(), json!({ "delete": true }))
        };
        FeatureOperation { key, items, value: None, ttl: None, json }
    }

    fn add_request(&mut self, operations: Vec<FeatureOperation>) -> usize {
        let mut http = match &operations[..] {
            [only] if only.json["delete"] == true => {
                Request { method: "DELETE".into(), path: self.keys[only.key].path(), ..Request::default() }
            }
            [only] => json_request("POST", &self.keys[only.key].path(), &only.json),
            several => {
                let addressed = several.iter().map(|FeatureOperation { key, json, .. }| {
                    let mut json = json.clone();
                    json["type"] = self.keys[*key].data_type.name().into();
                    json["key"] = self.keys[*key].name.as_str().into();
                    json
                });
                json_request("POST", "/v1/batch", &addressed.collect())
            }
        };
        let observation = match &operations[..] {
            [only] if only.value.is_none() && self.rng.below(2) == 0 => self.observations.get(&only.key).cloned(),
            _ => None,
        };
        http.headers.extend(observation.iter().map(|it| ("dayfly-observed".into(), it.context.clone())));
        let is_retryable = self.keys[operations[0].key].has_retries && self.rng.below(4) > 0;
        if is_retryable {
            http.headers.push(("idempotency-key".into(), idempotency_key(self.requests.len())));
        }
        self.requests.push(ClientRequest { http, operations, observation, is_retryable, is_key_reused: false });
        self.requests.len() - 1
    }

    /// Retries a random request, chosen either from the last three or from all retryable ones.
    pub fn retry_some_request(&mut self, node: SimNodeId) -> Result<()> {
        let retryable: Vec<usize> = (0..self.requests.len()).filter(|it| self.requests[*it].is_retryable).collect();
        let count = pick(&mut self.rng, &[3, usize::MAX]).min(retryable.len());
        if count == 0 {
            return Ok(());
        }
        let request = pick(&mut self.rng, &retryable[retryable.len() - count..]);
        self.retry(node, request)
    }

    /// Starts a new replica, which has not yet learned which requests were applied, and retries a
    /// random sample of the earlier requests at that replica.
    pub fn retry_after_folding(&mut self) -> Result<()> {
        let node = self.start_replica(None)?;
        for request in 0..self.requests.len() {
            if self.requests[request].is_retryable && self.rng.below(8) == 0 {
                self.retry(node, request)?;
            }
        }
        Ok(())
    }

    fn retry(&mut self, node: SimNodeId, request: usize) -> Result<()> {
        let operations = &self.requests[request].operations;
        let (item, attempts) = self.attempts_of(request);
        let held = self.held.iter().filter(|attempt| attempt.request == request).count();
        if attempts.len() + held >= MAX_ATTEMPTS || !operations.iter().all(|it| self.has_room(it.key, 8)) {
            return Ok(());
        }
        if let Some(first) = attempts.iter().next() {
            let is_removed = self.checker(node, item).write_states().removed.has(first);
            let is_folded = self.members[self.anchor.0].folded_until > self.items[item].events[first].clock;
            let is_expired = self.is_past_deadline(node, request);
            self.report.count(Situation::RetryAfterRemoval, is_removed);
            self.report.count(Situation::RetryAfterFolding, is_folded);
            self.report.count(Situation::RetryAfterDeadline, is_expired);
            self.report.count(Situation::RetryWhileBootstrapping, !self.members[node.0].is_complete);
        }
        self.begin_attempt(node, request)
    }

    /// Returns the index of the first item that the request affects, and the request's attempts in
    /// that item's history.
    fn attempts_of(&self, request: usize) -> (usize, EventSet) {
        let item = self.requests[request].operations[0].items[0];
        (item, self.items[item].attempts_of(request))
    }

    fn is_past_deadline(&self, node: SimNodeId, request: usize) -> bool {
        self.requests[request]
            .operations
            .iter()
            .any(|it| matches!(it.ttl, Some(RequestedTtl::At(at)) if at <= self.clock(node)))
    }

    /// Resends the bounded counter decrements that are waiting for their replica to claim the
    /// amount exclusively. A real host resends them after each call into the replica.
    pub fn repeat_held_requests(&mut self) -> Result<()> {
        if self.held.is_empty() {
            return Ok(());
        }
        let cluster = &self.cluster;
        let is_awake = |attempt: &RequestAttempt| cluster.node(attempt.node).phase == SimNodePhase::Awake;
        let is_due = |attempt: &mut RequestAttempt| {
            is_awake(attempt) && cluster.node(attempt.node).timer_generation != attempt.sent_generation
        };
        for attempt in self.held.extract_if(.., is_due).collect::<Vec<_>>() {
            self.attempt(attempt)?;
            self.widen_upper_bounds();
        }
        for attempt in self.held.iter_mut().filter(|it| self.cluster.node(it.node).phase == SimNodePhase::Awake) {
            attempt.sent_generation = self.cluster.node(attempt.node).timer_generation;
        }
        Ok(())
    }

    fn is_partitioned(&self, node: SimNodeId) -> bool {
        matches!(self.members[node.0].fault, Some((ReplicaFault::Partition, _)))
    }

    fn begin_attempt(&mut self, node: SimNodeId, request: usize) -> Result<()> {
        let (was_connected, arrived_at) = (!self.is_partitioned(node), self.cluster.now);
        self.attempt(RequestAttempt { node, request, lease: None, sent_generation: 0, was_connected, arrived_at })
    }

    fn attempt(&mut self, attempt: RequestAttempt) -> Result<()> {
        let RequestAttempt { node, request, ref lease, .. } = attempt;
        let mut http = self.requests[request].http.clone();
        if !self.attempts_of(request).1.is_empty() {
            http.headers.push(("dayfly-retry".into(), "true".into()));
        }
        // Hosts that need no broker let a cut-off replica apply retries, which creates duplicates.
        http.headers.push(("dayfly-broker".into(), "optional".into()));
        http.headers.extend(lease.clone().map(|lease| ("dayfly-lease".into(), lease)));
        let (response, body) = self.send(node, &http)?;
        if let Some(lease) = header(&response, "dayfly-lease") {
            let sent_generation = self.cluster.node(node).timer_generation;
            self.held.push(RequestAttempt { lease: Some(lease.into()), sent_generation, ..attempt });
            return Ok(());
        }
        let (item, attempts) = self.attempts_of(request);
        let is_known = !(attempts & self.members[node.0].known[item].must).is_empty();
        let code = body["error"]["code"].as_str().unwrap_or_default();
        let operations = self.requests[request].operations.clone();
        for operation in &operations {
            let outcome = if code.is_empty() { body["value"].to_string() } else { code.into() };
            let text = self.describe(node, request, operation);
            self.note(Some(operation.key), format!("{text} -> {} {outcome}", response.status));
        }
        match response.status {
            200 | 204 if is_known => {}
            200 | 204 => operations.iter().for_each(|operation| self.record(node, request, operation)),
            503 if code == "not_yet" || code == "no_rights" => {}
            _ => self.check_rejection(&attempt, code, is_known)?,
        }
        self.check_deadline_is_ahead(node, operations[0].key, &body);
        operations.iter().try_for_each(|operation| self.read_key(node, operation.key))
    }

    fn describe(&self, node: SimNodeId, request: usize, operation: &FeatureOperation) -> String {
        let ClientRequest { observation, is_retryable, operations, .. } = &self.requests[request];
        let mut text = format!("r{} request {request} {}", node.0, operation.json);
        if let Some(deadline) = self.deadline(node, operation).filter(|deadline| *deadline != NEVER) {
            text += &format!(", deadline {}", self.elapsed(deadline));
        }
        if let Some(observation) = observation {
            text += &format!(", observed at {}", self.elapsed(observation.at));
        }
        text += if operations.len() > 1 { ", in a batch" } else { "" };
        text + if *is_retryable { ", with a key" } else { "" }
    }

    fn deadline(&self, node: SimNodeId, operation: &FeatureOperation) -> Option<u64> {
        let deadline = operation.ttl.map(|ttl| match ttl {
            RequestedTtl::In(ms) => self.clock(node) + ms,
            RequestedTtl::At(at) => at,
            RequestedTtl::Never => NEVER,
        });
        // An `ivar` (a write-once register) takes the TTL of the winning write, so a write without
        // a TTL counts as setting the deadline `NEVER`.
        let is_claim = operation.value.is_some() && self.items[operation.items[0]].address.leaf == DataType::IVar;
        deadline.or(is_claim.then_some(NEVER))
    }

    /// Adds a successful attempt to the history of its items.
    fn record(&mut self, node: SimNodeId, request: usize, operation: &FeatureOperation) {
        use DataType::{GSet, MaxRegister, MinRegister, TwoPSet};
        let deadline = self.deadline(node, operation);
        for &index in &operation.items {
            let observation = self.requests[request].observation.as_ref();
            let viewpoint = observation.map_or(self.viewpoint(node, index), |it| it.viewpoints[index]);
            let (item, seen) = (&self.items[index], viewpoint.known);
            let checker = item.checker(self.limits, viewpoint);
            let states = checker.write_states();
            let mut unexpired = checker.unexpired(&states);
            if observation.is_some() {
                // This removal deletes only what an earlier read returned, so it is not certain to
                // delete writes that the read may have omitted:
                // - writes that were already removed or overwritten,
                // - first attempts that arrived ahead of their writer's earlier frames,
                // - increments included in a running total that arrived out of order.
                let may_be_erased = |write| seen.may.any(|other| checker.may_erase(other, write));
                let may_be_duplicate =
                    |it| !((checker.event(it).seen.may & checker.attempts(it)) - seen.must).is_empty();
                let may_be_ahead = (seen.may - seen.must) & item.writes;
                let may_be_in_later_total = |it| {
                    is_counter(item.address.leaf)
                        && may_be_ahead.any(|later| later > it && checker.event(later).node == checker.event(it).node)
                };
                unexpired.must = unexpired.must.filter(|it| {
                    !checker.attempts(it).any(may_be_erased) && !may_be_duplicate(it) && !may_be_in_later_total(it)
                });
            }
            let may_be_redundant = operation.value.is_some_and(|value| {
                (states.possible - item.attempts_of(request)).any(|other| match item.address.leaf {
                    GSet | TwoPSet => checker.value(other) <= value,
                    MaxRegister => checker.value(other) >= value,
                    MinRegister => checker.value(other) <= value,
                    _ => false,
                })
            });
            let is_ignored = item.address.leaf == TwoPSet
                && operation.value == Some(ON)
                && states.required.any(|other| checker.value(other) == OFF);
            let mut event = ItemEvent {
                request,
                attempts: EventSet::default(),
                value: operation.value,
                deadline: deadline.filter(|_| !is_ignored),
                is_if_none: false,
                placement: Placement::default(),
                node,
                at: self.cluster.now,
                clock: self.clock(node),
                seen,
                unexpired,
                spared: observation.map(|_| self.members[node.0].known[index].may - seen.must),
                may_be_redundant,
                synced_at: self.members[node.0].synced_at.min(observation.map_or(NEVER, |it| it.at)),
                delivered_at: NEVER,
                merged_with: EventSet::default(),
            };
            event.placement = checker.place(&event, &states);
            let is_retry = !item.attempts_of(request).is_empty();
            if !is_retry {
                self.count_situations(index, &event);
                self.check_precondition(node, index, operation.value);
            }
            let added = self.items[index].push(event);
            self.members[node.0].known[index].add(added);
        }
        self.members[node.0].digest.clear();
        self.members[node.0].is_confirmed = false;
    }

    fn count_situations(&mut self, index: usize, event: &ItemEvent) {
        let item = &self.items[index];
        let is_recent = |ttl| event.clock.checked_sub(item.deadline(ttl)).is_some_and(|ms| ms < 1_000);
        let is_just_after =
            event.value.is_some() && ((item.ttls & event.seen.must) - event.unexpired.may).any(is_recent);
        let current = (item.ttls & event.unexpired.must).iter().last().map(|ttl| item.deadline(ttl));
        let change = current.zip(event.deadline);
        let is_observed = self.requests[event.request].observation.is_some();
        let has_later = !((item.writes & self.members[event.node.0].known[index].must) - event.seen.may).is_empty();
        self.report.count(Situation::WriteJustAfterDeadline, is_just_after);
        self.report.count(Situation::TtlShortened, change.is_some_and(|(old, new)| new < old));
        self.report.count(Situation::TtlCleared, change.is_some_and(|(old, new)| old < new && new == NEVER));
        self.report.count(Situation::ObservedRemoval, is_observed && has_later);
    }

    /// Checks that a successful write was allowed: it must not overwrite a write-once register
    /// (`ivar`) or overdraw a bounded counter.
    fn check_precondition(&mut self, node: SimNodeId, index: usize, value: Option<i64>) {
        let (mut checker, Some(value)) = (self.checker(node, index), value) else { return };
        let item = checker.item;
        if item.address.leaf == DataType::IVar && !checker.write_states().required.is_empty() {
            self.report_item_violation(checker.rule_for_loss(), index, &format!("r{} overwrites an ivar", node.0));
        } else if item.address.leaf == DataType::BCounter && value < 0 && !checker.has_open_deletion_race() {
            let mut claimed = item.clone();
            // Before it decrements a bounded counter, a replica claims the amount exclusively, and
            // in doing so learns of every earlier decrement. So treat all decrements as known to
            // the replica, unless the counter was deleted or expired.
            if item.removals.is_empty() && checker.write_states().intact == item.writes & checker.known.may {
                let sales = item.writes.filter(|write| checker.value(write) < 0);
                // A claim carries only the amount. The TTL arrives with the decrement itself.
                let undelivered = sales - checker.known.may;
                claimed.ttls = claimed.ttls - undelivered;
                undelivered.iter().for_each(|sale| claimed.events[sale].deadline = None);
                checker.item = &claimed;
                checker.known.add(sales);
                // Also treat as possibly known the increments that each decrementing replica may
                // have seen. Otherwise the model would count a decrement without the increments
                // that made it affordable.
                sales.iter().for_each(|sale| checker.known.may |= checker.event(sale).seen.may & item.writes);
            }
            let stock = *checker.sum_range(&checker.write_states()).end();
            if -value > stock {
                self.report_item_violation(
                    Rule::NeverOversold,
                    index,
                    &format!("r{} sells {} of {stock}", node.0, -value),
                );
            }
        }
    }

    fn check_rejection(&mut self, attempt: &RequestAttempt, code: &str, is_known: bool) -> Result<()> {
        let RequestAttempt { node, request, was_connected, arrived_at, .. } = *attempt;
        // Add up the bounded counter amounts that are reserved for decrements with an unknown
        // outcome. This request cannot spend them, so they may justify an `insufficient` error.
        let mut locked = 0;
        for key in self.requests[request].operations.iter().map(|it| it.key).collect::<Vec<usize>>() {
            locked += self.get(node, &self.keys[key].path(), "")?["locked"].as_i64().unwrap_or(0);
        }
        let ClientRequest { operations, observation, .. } = &self.requests[request];
        let may_cause = |operation: &FeatureOperation| {
            let checker = self.checker(node, operation.items[0]);
            let (leaf, states) = (checker.item.address.leaf, checker.write_states());
            let is_uncertain = checker.item.is_broken || checker.has_open_deletion_race();
            operation.value.is_some_and(|value| match code {
                "already_set" => leaf == DataType::IVar && (is_uncertain || !states.possible.is_empty()),
                "insufficient" => {
                    leaf == DataType::BCounter && (is_uncertain || checker.sum_range(&states).start() - locked < -value)
                }
                _ => false,
            })
        };
        let has_counter = |operation: &FeatureOperation| {
            self.keys[operation.key].items.iter().any(|it| is_counter(self.items[*it].address.leaf))
        };
        let is_justified = match code {
            "bad_value" => self.is_past_deadline(node, request),
            "bad_context" => observation.is_some() && operations.iter().any(has_counter),
            _ => operations.iter().any(may_cause),
        };
        let (item, attempts) = self.attempts_of(request);
        let is_disconnected = !was_connected && self.is_partitioned(node);
        // A replica reads its inbox up to the request's arrival. No wait could cover later frames.
        let is_in_inbox = attempts.any(|it| self.items[item].events[it].delivered_at < arrived_at);
        let rule = if attempts.is_empty() {
            (!is_justified).then_some(Rule::ExpectedStatus)
        } else if is_known {
            Some(Rule::RetrySucceeds)
        } else if !self.cluster.node(node).serve_anyone || is_disconnected {
            Some(Rule::RetryIsDeferred)
        } else if is_in_inbox {
            Some(Rule::RetryWaitsForInbox)
        } else {
            // No earlier attempt is known to have reached the broker, so the replica may treat the
            // retry as a new request, and reject it for any documented reason.
            (!is_justified).then_some(Rule::ExpectedStatus)
        };
        let key = operations[0].key;
        self.report.count(Situation::SoldOut, code == "insufficient");
        if let Some(rule) = rule {
            self.report_violation(rule, Some(key), &format!("r{} rejects request {request} with {code}", node.0));
        }
        Ok(())
    }

    /// Sends a different request with the idempotency key of one that the replica has applied.
    pub fn reuse_idempotency_key(&mut self, node: SimNodeId) -> Result<()> {
        let is_applied = |request: &usize| {
            let (item, attempts) = self.attempts_of(*request);
            self.requests[*request].is_retryable
                && !self.requests[*request].is_key_reused
                && !(attempts & self.members[node.0].known[item].must).is_empty()
        };
        let Some(request) = (0..self.requests.len()).rfind(is_applied) else { return Ok(()) };
        self.requests[request].is_key_reused = true;
        let name = format!("reuse-{request}");
        let mut http = json_request("POST", &format!("/v1/data/gcounter/{name}"), &json!({ "increment": 1 }));
        http.headers.push(("idempotency-key".into(), idempotency_key(request)));
        http.headers.push(("dayfly-broker".into(), "optional".into()));
        let (_, body) = self.send(node, &http)?;
        if body["error"]["code"] != "key_reused" && body["error"]["code"] != "not_yet" {
            self.report_violation(Rule::KeyScope, None, &format!("r{} responds to a reused key with {body}", node.0));
        }
        // All users share the keys that are made of a client id and a sequence number.
        if is_sequenced(request) {
            return Ok(());
        }
        // Send the same idempotency key as user 0, user 1 and user 0 again. Keys are scoped per
        // user, so the first two requests increment the counter and the third is deduplicated.
        for (subject, total) in [(0, 1), (1, 2), (0, 2)] {
            let (response, body) = self.send_as(node, subject, http.clone())?;
            if response.status != 503 && body["value"] != total {
                self.report_violation(
                    Rule::KeyScope,
                    None,
                    &format!("r{} responds to subject {subject} with {body}", node.0),
                );
            }
        }
        self.members[node.0].digest.clear();
        self.report.count(Situation::KeySharedBySubjects, true);
        Ok(())
    }
}
