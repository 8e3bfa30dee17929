//! Simulated clients: when they send requests, and which follow-up requests depend on the
//! responses.

mod campaign;
mod deed;
mod template;
mod zipf;

use std::collections::BTreeMap;
use std::sync::Arc;

use dayfly_engine::Chance;
use dayfly_engine::contract::Request;

pub use self::campaign::{VIEW_PATH, stock_name};
pub use self::deed::{number, texts};
use self::zipf::Zipf;
use super::moment::Moment;
use super::platform::Target;
use super::scenario::{At, Does, PlatformKind, Rhythm, Scenario};
use super::trace::seed_for;

#[derive(Debug)]
pub struct Wanted {
    pub client: usize,
    pub request: Request,
    pub then: Then,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Then {
    /// The response is ignored.
    Nothing,
    /// The response lists the remaining advertisements. The client shows one of them.
    Show,
    /// The response lists the remaining advertisements. The client reads the counter of each.
    LookAt,
    /// The response is an advertisement's impression count. The client removes the advertisement if
    /// it has reached its limit.
    Judge { advertisement: String },
    /// The request decrements the bounded counter `stock`. Success counts as one impression.
    Count { stock: String },
    /// The response lists the followers of `user`. The client writes a post to their timelines.
    Post { user: u32, deed: u64 },
}

#[derive(Debug)]
struct Client {
    group: usize,
    /// The client's index within its group.
    number: u64,
    target: Target,
    chance: Chance,
    deeds: u64,
}

pub struct Clients {
    scenario: Arc<Scenario>,
    clients: Vec<Client>,
    sizes: Vec<u64>,
    zipfs: BTreeMap<usize, Zipf>,
    /// Number of successful decrements of each bounded counter.
    pub sold: BTreeMap<String, u64>,
}

impl Clients {
    pub fn new(scenario: &Arc<Scenario>, slot_places: &[usize], seed: u64) -> Self {
        let mut clients = Vec::new();
        let mut sizes = Vec::new();
        let mut zipfs = BTreeMap::new();
        for (group, spec) in scenario.clients.iter().enumerate() {
            let mut number = 0;
            for (slot, place) in slot_places.iter().enumerate() {
                let is_there = match spec.at {
                    At::Every => true,
                    At::First => slot == 0,
                    At::Others => slot != 0,
                };
                let is_here = spec.region.as_ref().is_none_or(|region| *region == scenario.places[*place].region);
                if is_there && is_here {
                    let target = match scenario.platform.kind {
                        PlatformKind::Standing => Target::Slot(slot),
                        PlatformKind::Functions => Target::Region(*place),
                    };
                    let chance = Chance::new(seed_for(seed, &spec.name, number));
                    clients.push(Client { group, number, target, chance, deeds: 0 });
                    number += 1;
                }
            }
            sizes.push(number);
            if let Does::Retwis(retwis) = &spec.does {
                zipfs.insert(group, Zipf::new(retwis.users, retwis.zipf));
            }
        }
        Self { scenario: Arc::clone(scenario), clients, sizes, zipfs, sold: BTreeMap::new() }
    }

    pub fn len(&self) -> usize {
        self.clients.len()
    }

    pub fn group(&self, client: usize) -> usize {
        self.clients[client].group
    }

    pub fn target(&self, client: usize) -> Target {
        self.clients[client].target
    }

    /// Returns the time of a client's first action, or `None` if it never acts.
    pub fn first(&mut self, client: usize) -> Option<Moment> {
        let spec = &self.scenario.clients[self.clients[client].group];
        let start = Moment::from_s(self.scenario.warmup_s + spec.start_s);
        self.after(client, start, Chance::next_f64)
    }

    /// Returns the time of a client's next action after one at `now`, or `None` if the client has
    /// finished.
    pub fn next(&mut self, client: usize, now: Moment) -> Option<Moment> {
        let next = self.after(client, now, |_| 1.0);
        let Client { group, deeds, .. } = self.clients[client];
        next.filter(|_| self.scenario.clients[group].deeds.is_none_or(|most| deeds < most))
    }

    /// Returns `from` plus the client's next wait, or `None` if that is past the client's active
    /// period. For steady clients, `steady` returns the fraction of the interval to wait.
    fn after(&mut self, client: usize, from: Moment, steady: fn(&mut Chance) -> f64) -> Option<Moment> {
        let client = &mut self.clients[client];
        let spec = &self.scenario.clients[client.group];
        let share = match spec.rhythm {
            Rhythm::Steady => steady(&mut client.chance),
            // Exponential distribution with mean 1.
            Rhythm::Poisson => -(1.0 - client.chance.next_f64()).ln(),
        };
        let at = from + Moment::from_ms(spec.every_ms * share);
        let for_s = spec.for_s.unwrap_or(self.scenario.seconds - spec.start_s);
        (at < Moment::from_s(self.scenario.warmup_s + spec.start_s + for_s)).then_some(at)
    }

    /// Returns the number of advertisements and the impression limit of each, or `None` if the
    /// scenario has no advertisement campaign.
    pub fn advertised(&self) -> Option<(u32, u64)> {
        self.scenario.clients.iter().find_map(|spec| match spec.does {
            Does::TakeDown(campaign) | Does::Contract(campaign) | Does::Stock(campaign) => {
                Some((campaign.advertisements, self.scenario.shown(campaign.shown_per_replica)))
            }
            Does::Requests(_) | Does::Advertise { .. } | Does::ChangeMap { .. } => None,
            Does::Retwis(_) | Does::Fill { .. } => None,
        })
    }
}

#[cfg(test)]
mod tests;

fn batch(operations: &[serde_json::Value]) -> Request {
    Request {
        method: "POST".to_owned(),
        path: "/v1/batch".to_owned(),
        body: serde_json::Value::from(operations).to_string().into_bytes(),
        ..crate::node::get("")
    }
}
