//! Sends `expire` and `ttl_if_none` among writes, deletions and retries, and compares the keys with
//! `renewal_model.rs`. Each key gets only a few requests, so that the model can predict most reads.

use anyhow::Result;
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use dayfly_core::payload::request::{self, Recorded};
use serde_json::{Value, json};

use super::generations::Placement;
use super::item::{ItemEvent, ModelItem, NEVER};
use super::key::ItemAddress;
use super::knowledge::EventSet;
use super::renewal_model::RenewalState;
use super::report::{Rule, Situation};
use super::scenario::FeatureScenario;
use crate::client::json_request;
use crate::generate::pick;
use crate::node::SimNodeId;
use crate::rng::SimRng;

pub const RENEWED_KEYS: usize = 10;

/// A key whose TTL is changed without writing its value.
#[derive(Clone, Debug)]
pub struct RenewedKey {
    name: String,
    data_type: DataType,
    /// Whether the TTL is set on the map's only field instead of on the whole key.
    is_by_field: bool,
    /// Index of the key's history in the scenario's `items`.
    item: usize,
    /// The `expire` requests that have been applied once.
    retryable: Vec<RenewalRequest>,
}

#[derive(Clone, Debug)]
struct RenewalRequest {
    /// Index of the event of the first attempt.
    id: usize,
    http: Request,
    is_write: bool,
    ttl_ms: Option<u64>,
    is_if_none: bool,
}

impl RenewedKey {
    /// Creates a key and appends its history to `items`. The index is in hexadecimal, so that no
    /// key's name is a prefix of another.
    pub fn draw(rng: &mut SimRng, index: usize, items: &mut Vec<ModelItem>) -> Self {
        use DataType::{GCounter, GSet, LwwRegister, Map, OrSet, Pair, PnCounter, RwSet};
        let data_type =
            pick(rng, &[GCounter, PnCounter, LwwRegister, LwwRegister, GSet, OrSet, RwSet, Map, Map, Map, Pair]);
        // The model treats the key as one item, whose writes combine like those of this type.
        let leaf = match data_type {
            LwwRegister => LwwRegister,
            GCounter | PnCounter | Map => GCounter,
            _ => OrSet,
        };
        items.push(ModelItem::new(ItemAddress { key: index, fields: Vec::new(), leaf, element: None }));
        let (name, is_by_field) = (format!("k{index:x}"), data_type == Map && rng.below(3) == 0);
        Self { name, data_type, is_by_field, item: items.len() - 1, retryable: Vec::new() }
    }

    /// Returns a write of the number `2^id`, so that a read reveals which writes it contains.
    fn write(&self, id: usize) -> Value {
        let (bit, field) = (1_u64 << id, if self.is_by_field || id.is_multiple_of(2) { "fst" } else { "snd" });
        match self.data_type {
            DataType::LwwRegister => json!({ "set": bit }),
            DataType::Map => json!({ "update": { field: { "type": "gcounter", "increment": bit } } }),
            DataType::Pair => json!({ field: { "type": "orset", "add": [bit] } }),
            it if it.is_set() => json!({ "add": [bit] }),
            _ => json!({ "increment": bit }),
        }
    }

    fn draw_request(&self, rng: &mut SimRng, id: usize) -> RenewalRequest {
        let expire = json!({ "expire": if self.is_by_field { json!(["fst"]) } else { json!(true) } });
        let is_whole = self.data_type.is_set() || (self.data_type.has_fields() && !self.is_by_field);
        let ms = pick(rng, &[2_000, 4_000, 8_000, 15_000, 40_000]) + 125 * rng.below(8);
        let kind = rng.below(if id == 0 { 7 } else { 20 });
        let (mut operations, ttl_ms, is_if_none) = match kind {
            0..4 => (vec![self.write(id)], None, false),
            4..7 => ([self.write(id)].into_iter().chain(is_whole.then_some(expire)).collect(), Some(ms), true),
            7..15 => (vec![expire], Some(ms), kind < 9),
            15..18 => {
                // Only the last TTL of a batch applies, so the model need not know of the first.
                let mut replaced = expire.clone();
                replaced["expires_in"] = json!([1, 60][id % 2]);
                let operations = ms.is_multiple_of(250).then_some(replaced).into_iter().chain([expire]);
                (operations.collect(), Some(if kind == 17 { NEVER } else { ms }), false)
            }
            _ => (vec![json!({ "delete": true })], None, false),
        };
        if let (Some(last), Some(ms)) = (operations.last_mut(), ttl_ms) {
            last["expires_in"] = json!((ms != NEVER).then(|| ms as f64 / 1_000.0));
            last["ttl_if_none"] = is_if_none.into();
        }
        for operation in &mut operations {
            (operation["type"], operation["key"]) = (self.data_type.name().into(), self.name.as_str().into());
        }
        let http = json_request("POST", "/v1/batch", &operations.into());
        RenewalRequest { id, http, is_write: kind < 7, ttl_ms, is_if_none }
    }
}

fn sum_of_numbers(value: &Value) -> u64 {
    match value {
        Value::Array(values) => values.iter().map(sum_of_numbers).sum(),
        Value::Object(fields) => fields.values().map(sum_of_numbers).sum(),
        other => other.as_u64().unwrap_or(0),
    }
}

impl FeatureScenario<'_> {
    /// Sends a new request for one of the `renewed` keys, or retries an earlier `expire`.
    pub fn send_renewal(&mut self, node: SimNodeId, index: usize) -> Result<()> {
        let existed = self.check_renewed_key(node, index)?;
        let key = &mut self.renewed[index];
        let (item, id) = (key.item, self.items[key.item].events.len());
        let request = match !key.retryable.is_empty() && self.rng.below(5) == 0 {
            true => key.retryable.remove(0),
            false => key.draw_request(&mut self.rng, id),
        };
        let (is_expire, mut http) = (request.ttl_ms.is_some() && !request.is_write, request.http.clone());
        if is_expire && request.id == id {
            http.headers.push(("dayfly-broker".into(), "optional".into()));
            http.headers.push(("idempotency-key".into(), format!("expire-{}", self.rng.below(u64::MAX))));
        }
        let has_record = self.has_record(node, &http);
        let (response, body) = self.send(node, &http)?;
        let (key, text) = (Some(self.items[item].address.key), String::from_utf8_lossy(&http.body));
        self.note(key, format!("r{} event {id}, request {} {text} -> {body}", node.0, request.id));
        (self.members[node.0].digest, self.members[node.0].is_confirmed) = (String::new(), false);
        if response.status != 200 && body["error"]["code"] != "not_yet" {
            self.report_violation(Rule::ExpectedStatus, key, &format!("r{} responds with {body}", node.0));
        }
        // An `expire` of a missing key and a recognized retry must have no effect.
        let is_known = has_record || self.members[node.0].known[item].must.has(request.id);
        // Such a retry still dates its request, and a slower clock can make it the first attempt.
        let may_be_first = request.id != id && self.cluster.now <= self.checker(node, item).latest_time(request.id);
        if response.status == 200 && !is_known && (existed || !is_expire || may_be_first) {
            self.report.count(Situation::ExpireRetried, request.id != id);
            self.record_renewal(node, index, &request);
            if is_expire && request.id == id {
                self.renewed[index].retryable.push(RenewalRequest { http, ..request });
            }
        }
        self.check_renewed_key(node, index).map(drop)
    }

    /// Returns whether the replica stores a record of the request's idempotency key. Equal digests
    /// show that only later, if at all.
    fn has_record(&self, node: SimNodeId, http: &Request) -> bool {
        let key = http.headers.iter().find(|(name, _)| name == "idempotency-key");
        key.zip(self.cluster.node(node).instance.store()).is_some_and(|((_, key), store)| {
            let mut records = store.find(&request::cell()).into_iter().flat_map(|cell| store.entries(cell));
            records.any(|it| Recorded::parse(store.payload(it)).is_some_and(|record| record.0 == *key))
        })
    }

    fn record_renewal(&mut self, node: SimNodeId, index: usize, request: &RenewalRequest) {
        let (item, clock) = (self.renewed[index].item, self.clock(node));
        let checker = self.checker(node, item);
        let states = checker.write_states();
        let mut event = ItemEvent {
            request: request.id,
            attempts: EventSet::EMPTY,
            value: request.is_write.then_some(1 << request.id),
            deadline: request.ttl_ms.map(|ms| clock.saturating_add(ms)),
            is_if_none: request.is_if_none,
            placement: Placement::default(),
            node,
            at: self.cluster.now,
            clock,
            seen: checker.known,
            unexpired: checker.unexpired(&states),
            spared: None,
            may_be_redundant: false,
            synced_at: self.members[node.0].synced_at,
            delivered_at: NEVER,
            merged_with: EventSet::EMPTY,
        };
        event.placement = checker.place(&event, &states);
        let added = self.items[item].push(event);
        self.members[node.0].known[item].add(added);
    }

    /// Reads one of the `renewed` keys and checks it. Returns whether it exists.
    pub fn check_renewed_key(&mut self, node: SimNodeId, index: usize) -> Result<bool> {
        let RenewedKey { ref name, data_type, is_by_field, item, .. } = self.renewed[index];
        if self.items[item].events.is_empty() {
            return Ok(false);
        }
        let body = self.get(node, &format!("/v1/data/{}/{name}", data_type.name()), "ttls=true")?;
        let (sum, row) = (sum_of_numbers(&body["value"]), if is_by_field { &body["ttls"][0] } else { &body });
        let read =
            RenewalState { writes: EventSet::from_bits(sum), deadline: row["expires_at"].as_u64().unwrap_or(NEVER) };
        let (checker, key) = (self.checker(node, item), self.items[item].address.key);
        let (known, states) = (checker.known, checker.write_states());
        // A register also omits a value that has merely lost to the one that it shows.
        let is_absent = |write| if checker.overwrites() { read.writes.is_empty() } else { !read.writes.has(write) };
        let absent = self.undecided_expiries(&checker, &states).filter(is_absent);
        match checker.check_renewed(&states, read) {
            Ok(situations) => situations.into_iter().for_each(|situation| self.report.count(situation, true)),
            Err(rule) => self.report_violation(rule, Some(key), &format!("r{} reads {body} with {known:?}", node.0)),
        }
        self.items[item].agreed_expired |= absent;
        self.check_deadline_is_ahead(node, key, row);
        Ok(!body["value"].is_null())
    }
}
