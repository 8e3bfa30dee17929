//! Builds the requests of each client workload, including follow-up requests that depend on a
//! response.

use std::collections::BTreeSet;

use dayfly_engine::Rng;
use dayfly_engine::contract::Request;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::template::TemplateExpander;
use super::zipf::Zipf;
use super::{ClientPool, ModelClient, PlannedRequest, ResponseAction, VIEW_PATH, batch, campaign};
use crate::scenario::{AdvertisementSource, Campaign, ClientWorkload, RequestTemplate, Retwis};
use crate::virtual_time::VirtualMicros;

/// Maximum number of follower timelines that one batch request writes, so that the batch's delta
/// fits into one broker message.
const TIMELINES_MAX: usize = 400;

impl ClientPool {
    pub fn action(&mut self, client: usize) -> Vec<PlannedRequest> {
        let index = client;
        let size = self.sizes[self.clients[index].group];
        let client = &mut self.clients[index];
        let planned = |request, then| vec![PlannedRequest { client: index, request, then }];
        let set_up = |requests: fn(u32, u64) -> Vec<Request>, campaign: &Campaign| {
            let requests =
                requests(campaign.advertisements, self.scenario.impression_limit(campaign.shown_per_replica));
            requests.into_iter().flat_map(|request| planned(request, ResponseAction::Nothing)).collect()
        };
        let planned = match &self.scenario.clients[client.group].does {
            ClientWorkload::Requests(templates) => {
                planned(request_from_template(templates, client), ResponseAction::Nothing)
            }
            ClientWorkload::Advertise { by: AdvertisementSource::Set, .. } => {
                planned(read("orset", "advertisements"), ResponseAction::Show)
            }
            ClientWorkload::Advertise { by: AdvertisementSource::Contracts | AdvertisementSource::Stocks, .. } => {
                planned(crate::node::get(VIEW_PATH), ResponseAction::Show)
            }
            ClientWorkload::TakeDown(_) => planned(read("orset", "advertisements"), ResponseAction::ReadCounters),
            ClientWorkload::Contract(it) => set_up(campaign::contracts, it),
            ClientWorkload::Stock(it) => set_up(campaign::stocks, it),
            ClientWorkload::ChangeMap { keys, percent } => {
                let request = change_map(client, size, *keys, *percent);
                request.map_or_else(Vec::new, |request| planned(request, ResponseAction::Nothing))
            }
            ClientWorkload::Retwis(retwis) => {
                let zipf = &self.zipfs[&client.group];
                let (request, then) = retwis_action(retwis, zipf, client.actions, &mut client.rng);
                planned(request, then)
            }
            ClientWorkload::Fill { entries, bytes, batch } => {
                let request = fill(client, *entries, *bytes, *batch);
                request.map_or_else(Vec::new, |request| planned(request, ResponseAction::Nothing))
            }
        };
        self.clients[index].actions += 1;
        planned
    }

    /// Returns the requests that a client sends after receiving a response with `body`. A failed
    /// read is treated as an empty set or a zero counter.
    pub fn follow_up(
        &mut self,
        client: usize,
        then: ResponseAction,
        succeeded: bool,
        body: &[u8],
        now: VirtualMicros,
    ) -> Vec<PlannedRequest> {
        let index = client;
        let group = self.clients[index].group;
        let client = &mut self.clients[index];
        let does = &self.scenario.clients[group].does;
        let texts = || if succeeded { texts(body) } else { Vec::new() };
        let planned = |request| PlannedRequest { client: index, request, then: ResponseAction::Nothing };
        match then {
            ResponseAction::Nothing => Vec::new(),
            ResponseAction::Show => {
                let left = texts();
                let Some(chosen) = pick(&left, &mut client.rng) else { return Vec::new() };
                if let ClientWorkload::Advertise { by: AdvertisementSource::Stocks, .. } = does {
                    let request = write("bcounter", chosen, &json!({ "decrement": 1 }));
                    return vec![PlannedRequest {
                        client: index,
                        request,
                        then: ResponseAction::Count { stock: chosen.clone() },
                    }];
                }
                vec![planned(write("gcounter", &format!("shown-{chosen}"), &json!({ "increment": 1 })))]
            }
            ResponseAction::Count { stock } => {
                *self.decrements.entry(stock).or_default() += u64::from(succeeded);
                Vec::new()
            }
            ResponseAction::ReadCounters => {
                let check_limit = |advertisement: String| PlannedRequest {
                    client: index,
                    request: read("gcounter", &format!("shown-{advertisement}")),
                    then: ResponseAction::CheckLimit { advertisement },
                };
                texts().into_iter().map(check_limit).collect()
            }
            ResponseAction::CheckLimit { advertisement } => {
                let count = if succeeded { number(body) } else { 0 };
                let ClientWorkload::TakeDown(campaign) = does else { return Vec::new() };
                if count < self.scenario.impression_limit(campaign.shown_per_replica) {
                    return Vec::new();
                }
                vec![planned(write("orset", "advertisements", &json!({ "remove": [advertisement] })))]
            }
            ResponseAction::Post { user, action } => {
                let ClientWorkload::Retwis(retwis) = does else { return Vec::new() };
                let id = post_id(retwis, client.number, action);
                post(retwis, user, &id, &texts(), now).into_iter().map(planned).collect()
            }
        }
    }
}

fn pick<'a>(texts: &'a [String], rng: &mut Rng) -> Option<&'a String> {
    (!texts.is_empty()).then(|| &texts[rng.below(texts.len() as u64) as usize])
}

fn read(kind: &str, key: &str) -> Request {
    crate::node::get(&format!("/v1/data/{kind}/{}", encoded(key)))
}

/// Builds a write request with `Prefer: return=minimal`. Returning the new value would be slow for
/// a counter with a thousand writers.
fn write(kind: &str, key: &str, operation: &Value) -> Request {
    Request {
        method: "POST".to_owned(),
        headers: vec![("prefer".to_owned(), "return=minimal".to_owned())],
        body: operation.to_string().into_bytes(),
        ..read(kind, key)
    }
}

fn encoded(key: &str) -> String {
    const RESERVED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');
    utf8_percent_encode(key, RESERVED).to_string()
}

#[derive(Deserialize)]
struct StringsBody {
    value: Vec<String>,
}

#[derive(Deserialize)]
struct NumberBody {
    value: u64,
}

/// Returns the strings in a response for a set or view, or an empty list if the body has another
/// format.
pub fn texts(body: &[u8]) -> Vec<String> {
    serde_json::from_slice(body).map_or_else(|_| Vec::new(), |StringsBody { value }| value)
}

pub fn number(body: &[u8]) -> u64 {
    serde_json::from_slice(body).map_or(0, |NumberBody { value }| value)
}

fn request_from_template(templates: &[RequestTemplate], client: &mut ModelClient) -> Request {
    let whole: f64 = templates.iter().map(|template| template.weight).sum();
    let mut at = client.rng.next_f64() * whole;
    let chosen = templates.iter().find(|template| {
        at -= template.weight;
        at < 0.0
    });
    let template = chosen.or(templates.last()).expect("a validated scenario has at least one request template");
    let mut expander = TemplateExpander { client: client.number, action: client.actions, rng: &mut client.rng };
    let key = expander.text(&template.key);
    match &template.operation {
        None => read(&template.kind, &key),
        Some(operation) => {
            let members = operation.iter().map(|(name, value)| (name.clone(), expander.value(value)));
            write(&template.kind, &key, &Value::Object(members.collect()))
        }
    }
}

/// Builds a write to a random `percent` of the map keys that this client owns. Returns `None` if it
/// owns no keys.
fn change_map(client: &mut ModelClient, clients: u64, keys: u32, percent: f64) -> Option<Request> {
    let mut own: Vec<u64> = (client.number..u64::from(keys)).step_by(clients as usize).collect();
    let count = ((own.len() as f64 * percent / 100.0).round() as usize).clamp(own.len().min(1), own.len());
    let mut fields = serde_json::Map::new();
    for at in 0..count {
        let other = at + client.rng.below((own.len() - at) as u64) as usize;
        own.swap(at, other);
        fields.insert(format!("k{}", own[at]), json!({ "type": "maxregister", "set": client.actions + 1 }));
    }
    (count > 0).then(|| write("map", "map", &json!({ "update": fields })))
}

fn retwis_action(retwis: &Retwis, zipf: &Zipf, action: u64, rng: &mut Rng) -> (Request, ResponseAction) {
    let percent = rng.next_f64() * 100.0;
    let user = zipf.draw(rng);
    if percent < retwis.follow {
        let follower = zipf.draw(rng);
        let request = write("gset", &format!("followers-{user}"), &json!({ "add": [follower.to_string()] }));
        (request, ResponseAction::Nothing)
    } else if percent < retwis.follow + retwis.post {
        (read("gset", &format!("followers-{user}")), ResponseAction::Post { user, action })
    } else {
        (read("map", &format!("timeline-{user}")), ResponseAction::Nothing)
    }
}

/// Returns a unique post id, padded to `retwis.id_bytes` bytes.
fn post_id(retwis: &Retwis, client: u64, action: u64) -> String {
    format!("{client:08x}{action:012x}{}", "-".repeat(retwis.id_bytes.saturating_sub(20) as usize))
}

/// Builds the batches that add a post to its author's wall and its id to each follower's timeline.
fn post(retwis: &Retwis, user: u32, id: &str, followers: &[String], now: VirtualMicros) -> Vec<Request> {
    let text = "x".repeat(retwis.post_bytes as usize);
    let on_wall = json!({ (id): { "type": "lwwregister", "set": text } });
    let mut operations = vec![json!({ "type": "map", "key": format!("wall-{user}"), "update": on_wall })];
    let mut requests = Vec::new();
    let at = format!("{:013}", now.wall_ms());
    let followers: BTreeSet<&String> = followers.iter().collect();
    for follower in followers {
        if operations.len() > TIMELINES_MAX {
            requests.push(batch(&std::mem::take(&mut operations)));
        }
        let field = json!({ (&at): { "type": "lwwregister", "set": id } });
        operations.push(json!({ "type": "map", "key": format!("timeline-{follower}"), "update": field }));
    }
    requests.push(batch(&operations));
    requests
}

/// Builds the client's next batch of register writes. Returns `None` once all `entries` have been
/// written.
fn fill(client: &mut ModelClient, entries: u32, bytes: u32, batch_size: u32) -> Option<Request> {
    let from = client.actions * u64::from(batch_size);
    let to = (from + u64::from(batch_size)).min(entries.into());
    let mut operations = Vec::new();
    for number in from..to {
        let mut text = String::new();
        while text.len() < bytes as usize {
            text.push_str(&format!("{:016x}", client.rng.next_u64()));
        }
        text.truncate(bytes as usize);
        let key = format!("fill-{}-{number}", client.number);
        operations.push(json!({ "type": "lwwregister", "key": key, "set": text }));
    }
    (!operations.is_empty()).then(|| batch(&operations))
}
