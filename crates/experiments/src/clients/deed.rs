//! Builds the requests of each client workload, including follow-up requests that depend on a
//! response.

use std::collections::BTreeSet;

use dayfly_engine::Chance;
use dayfly_engine::contract::Request;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, utf8_percent_encode};
use serde::Deserialize;
use serde_json::{Value, json};

use super::template::Filling;
use super::zipf::Zipf;
use super::{Client, Clients, Then, VIEW_PATH, Wanted, batch, campaign};
use crate::moment::Moment;
use crate::scenario::{Ask, Campaign, Does, Offer, Retwis};

/// Maximum number of timelines written by one request. A batch must fit into one frame.
const TIMELINES_MAX: usize = 400;

impl Clients {
    pub fn deed(&mut self, client: usize) -> Vec<Wanted> {
        let index = client;
        let size = self.sizes[self.clients[index].group];
        let client = &mut self.clients[index];
        let wanted = |request, then| vec![Wanted { client: index, request, then }];
        let set_up = |requests: fn(u32, u64) -> Vec<Request>, campaign: &Campaign| {
            let requests = requests(campaign.advertisements, self.scenario.shown(campaign.shown_per_replica));
            requests.into_iter().flat_map(|request| wanted(request, Then::Nothing)).collect()
        };
        let wanted = match &self.scenario.clients[client.group].does {
            Does::Requests(asks) => wanted(plain(asks, client), Then::Nothing),
            Does::Advertise { by: Offer::Set, .. } => wanted(read("orset", "advertisements"), Then::Show),
            Does::Advertise { by: Offer::Contracts | Offer::Stocks, .. } => {
                wanted(crate::node::get(VIEW_PATH), Then::Show)
            }
            Does::TakeDown(_) => wanted(read("orset", "advertisements"), Then::LookAt),
            Does::Contract(it) => set_up(campaign::contracts, it),
            Does::Stock(it) => set_up(campaign::stocks, it),
            Does::ChangeMap { keys, percent } => {
                let request = change_map(client, size, *keys, *percent);
                request.map_or_else(Vec::new, |request| wanted(request, Then::Nothing))
            }
            Does::Retwis(retwis) => {
                let zipf = &self.zipfs[&client.group];
                let (request, then) = retwis_deed(retwis, zipf, client.deeds, &mut client.chance);
                wanted(request, then)
            }
            Does::Fill { entries, bytes, batch } => {
                let request = fill(client, *entries, *bytes, *batch);
                request.map_or_else(Vec::new, |request| wanted(request, Then::Nothing))
            }
        };
        self.clients[index].deeds += 1;
        wanted
    }

    /// Returns the requests that a client sends after receiving a response with `body`. A failed
    /// read is treated as an empty set or a zero counter.
    pub fn follow_up(&mut self, client: usize, then: Then, succeeded: bool, body: &[u8], now: Moment) -> Vec<Wanted> {
        let index = client;
        let group = self.clients[index].group;
        let client = &mut self.clients[index];
        let does = &self.scenario.clients[group].does;
        let texts = || if succeeded { texts(body) } else { Vec::new() };
        let wanted = |request| Wanted { client: index, request, then: Then::Nothing };
        match then {
            Then::Nothing => Vec::new(),
            Then::Show => {
                let left = texts();
                let Some(chosen) = pick(&left, &mut client.chance) else { return Vec::new() };
                if let Does::Advertise { by: Offer::Stocks, .. } = does {
                    let request = write("bcounter", chosen, &json!({ "decrement": 1 }));
                    return vec![Wanted { client: index, request, then: Then::Count { stock: chosen.clone() } }];
                }
                vec![wanted(write("gcounter", &format!("shown-{chosen}"), &json!({ "increment": 1 })))]
            }
            Then::Count { stock } => {
                *self.sold.entry(stock).or_default() += u64::from(succeeded);
                Vec::new()
            }
            Then::LookAt => {
                let judge = |advertisement: String| Wanted {
                    client: index,
                    request: read("gcounter", &format!("shown-{advertisement}")),
                    then: Then::Judge { advertisement },
                };
                texts().into_iter().map(judge).collect()
            }
            Then::Judge { advertisement } => {
                let count = if succeeded { number(body) } else { 0 };
                let Does::TakeDown(campaign) = does else { return Vec::new() };
                if count < self.scenario.shown(campaign.shown_per_replica) {
                    return Vec::new();
                }
                vec![wanted(write("orset", "advertisements", &json!({ "remove": [advertisement] })))]
            }
            Then::Post { user, deed } => {
                let Does::Retwis(retwis) = does else { return Vec::new() };
                let id = post_id(retwis, client.number, deed);
                post(retwis, user, &id, &texts(), now).into_iter().map(wanted).collect()
            }
        }
    }
}

fn pick<'a>(texts: &'a [String], chance: &mut Chance) -> Option<&'a String> {
    (!texts.is_empty()).then(|| &texts[chance.below(texts.len() as u64) as usize])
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
struct OfTexts {
    value: Vec<String>,
}

#[derive(Deserialize)]
struct OfNumber {
    value: u64,
}

/// Returns the strings in a response for a set or view, or an empty list if the body has another
/// format.
pub fn texts(body: &[u8]) -> Vec<String> {
    serde_json::from_slice(body).map_or_else(|_| Vec::new(), |OfTexts { value }| value)
}

pub fn number(body: &[u8]) -> u64 {
    serde_json::from_slice(body).map_or(0, |OfNumber { value }| value)
}

fn plain(asks: &[Ask], client: &mut Client) -> Request {
    let whole: f64 = asks.iter().map(|ask| ask.weight).sum();
    let mut at = client.chance.next_f64() * whole;
    let chosen = asks.iter().find(|ask| {
        at -= ask.weight;
        at < 0.0
    });
    let ask = chosen.or(asks.last()).expect("a validated scenario has at least one request template");
    let mut filling = Filling { client: client.number, deed: client.deeds, chance: &mut client.chance };
    let key = filling.text(&ask.key);
    match &ask.operation {
        None => read(&ask.kind, &key),
        Some(operation) => {
            let members = operation.iter().map(|(name, value)| (name.clone(), filling.value(value)));
            write(&ask.kind, &key, &Value::Object(members.collect()))
        }
    }
}

/// Builds a write to a random `percent` of the map keys that this client owns. Returns `None` if it
/// owns no keys.
fn change_map(client: &mut Client, clients: u64, keys: u32, percent: f64) -> Option<Request> {
    let mut own: Vec<u64> = (client.number..u64::from(keys)).step_by(clients as usize).collect();
    let count = ((own.len() as f64 * percent / 100.0).round() as usize).clamp(own.len().min(1), own.len());
    let mut fields = serde_json::Map::new();
    for at in 0..count {
        let other = at + client.chance.below((own.len() - at) as u64) as usize;
        own.swap(at, other);
        fields.insert(format!("k{}", own[at]), json!({ "type": "maxregister", "set": client.deeds + 1 }));
    }
    (count > 0).then(|| write("map", "map", &json!({ "update": fields })))
}

fn retwis_deed(retwis: &Retwis, zipf: &Zipf, deed: u64, chance: &mut Chance) -> (Request, Then) {
    let of_hundred = chance.next_f64() * 100.0;
    let user = zipf.draw(chance);
    if of_hundred < retwis.follow {
        let follower = zipf.draw(chance);
        let request = write("gset", &format!("followers-{user}"), &json!({ "add": [follower.to_string()] }));
        (request, Then::Nothing)
    } else if of_hundred < retwis.follow + retwis.post {
        (read("gset", &format!("followers-{user}")), Then::Post { user, deed })
    } else {
        (read("map", &format!("timeline-{user}")), Then::Nothing)
    }
}

/// Returns a unique post id, padded to `retwis.id_bytes` bytes.
fn post_id(retwis: &Retwis, client: u64, deed: u64) -> String {
    format!("{client:08x}{deed:012x}{}", "-".repeat(retwis.id_bytes.saturating_sub(20) as usize))
}

/// Builds the batches that add a post to its author's wall and its id to each follower's timeline.
fn post(retwis: &Retwis, user: u32, id: &str, followers: &[String], now: Moment) -> Vec<Request> {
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
fn fill(client: &mut Client, entries: u32, bytes: u32, batch_size: u32) -> Option<Request> {
    let from = client.deeds * u64::from(batch_size);
    let to = (from + u64::from(batch_size)).min(entries.into());
    let mut operations = Vec::new();
    for number in from..to {
        let mut text = String::new();
        while text.len() < bytes as usize {
            text.push_str(&format!("{:016x}", client.chance.next_u64()));
        }
        text.truncate(bytes as usize);
        let key = format!("fill-{}-{number}", client.number);
        operations.push(json!({ "type": "lwwregister", "key": key, "set": text }));
    }
    (!operations.is_empty()).then(|| batch(&operations))
}
