//! Simulated clients: when they send requests, and which follow-up requests depend on the
//! responses.

mod campaign;
mod template;
mod workload;
mod zipf;

use std::collections::BTreeMap;
use std::sync::Arc;

use dayfly_engine::Rng;
use dayfly_engine::contract::Request;

pub use self::campaign::{VIEW_PATH, stock_name};
pub use self::workload::{number, texts};
use self::zipf::Zipf;
use super::platform::InvocationTarget;
use super::scenario::{ArrivalPattern, ClientPlacement, ClientWorkload, ExperimentScenario, PlatformKind};
use super::trace::seed_for;
use super::virtual_time::VirtualMicros;

#[derive(Debug)]
pub struct PlannedRequest {
    pub client: usize,
    pub request: Request,
    pub then: ResponseAction,
}

#[derive(Clone, Debug, PartialEq)]
pub enum ResponseAction {
    /// The response is ignored.
    Nothing,
    /// The response lists the remaining advertisements. The client shows one of them.
    Show,
    /// The response lists the remaining advertisements. The client reads the counter of each.
    ReadCounters,
    /// The response is an advertisement's impression count. The client removes the advertisement if
    /// it has reached its limit.
    CheckLimit { advertisement: String },
    /// The request decrements the bounded counter `stock`, which holds an advertisement's remaining
    /// impressions. Success counts as one impression.
    Count { stock: String },
    /// The response lists the followers of `user`. The client writes a post to their timelines.
    Post { user: u32, action: u64 },
}

#[derive(Debug)]
struct ModelClient {
    group: usize,
    /// The client's index within its group.
    number: u64,
    target: InvocationTarget,
    rng: Rng,
    actions: u64,
}

pub struct ClientPool {
    scenario: Arc<ExperimentScenario>,
    clients: Vec<ModelClient>,
    sizes: Vec<u64>,
    zipfs: BTreeMap<usize, Zipf>,
    /// Number of successful decrements of each bounded counter.
    pub decrements: BTreeMap<String, u64>,
}

impl ClientPool {
    pub fn new(scenario: &Arc<ExperimentScenario>, slot_places: &[usize], seed: u64) -> Self {
        let mut clients = Vec::new();
        let mut sizes = Vec::new();
        let mut zipfs = BTreeMap::new();
        for (group, spec) in scenario.clients.iter().enumerate() {
            let mut number = 0;
            for (slot, place) in slot_places.iter().enumerate() {
                let is_there = match spec.at {
                    ClientPlacement::Every => true,
                    ClientPlacement::First => slot == 0,
                    ClientPlacement::Others => slot != 0,
                };
                let is_here = spec.region.as_ref().is_none_or(|region| *region == scenario.places[*place].region);
                if is_there && is_here {
                    let target = match scenario.platform.kind {
                        PlatformKind::Standing => InvocationTarget::PlatformSlot(slot),
                        PlatformKind::Functions => InvocationTarget::Region(*place),
                    };
                    let rng = Rng::new(seed_for(seed, &spec.name, number));
                    clients.push(ModelClient { group, number, target, rng, actions: 0 });
                    number += 1;
                }
            }
            sizes.push(number);
            if let ClientWorkload::Retwis(retwis) = &spec.does {
                zipfs.insert(group, Zipf::new(retwis.users, retwis.zipf));
            }
        }
        Self { scenario: Arc::clone(scenario), clients, sizes, zipfs, decrements: BTreeMap::new() }
    }

    pub fn len(&self) -> usize {
        self.clients.len()
    }

    pub fn group(&self, client: usize) -> usize {
        self.clients[client].group
    }

    pub fn target(&self, client: usize) -> InvocationTarget {
        self.clients[client].target
    }

    /// Returns the time of a client's first action, or `None` if it never acts.
    pub fn first(&mut self, client: usize) -> Option<VirtualMicros> {
        let spec = &self.scenario.clients[self.clients[client].group];
        let start = VirtualMicros::from_s(self.scenario.warmup_s + spec.start_s);
        self.after(client, start, Rng::next_f64)
    }

    /// Returns the time of a client's next action after one at `now`, or `None` if the client has
    /// finished.
    pub fn next(&mut self, client: usize, now: VirtualMicros) -> Option<VirtualMicros> {
        let next = self.after(client, now, |_| 1.0);
        let ModelClient { group, actions, .. } = self.clients[client];
        next.filter(|_| self.scenario.clients[group].deeds.is_none_or(|most| actions < most))
    }

    /// Returns the time of the client's next action after `from`, or `None` if the client is
    /// scheduled to stop before then. If the client acts at a fixed interval, the delay is that
    /// interval multiplied by the result of `steady`.
    fn after(&mut self, client: usize, from: VirtualMicros, steady: fn(&mut Rng) -> f64) -> Option<VirtualMicros> {
        let client = &mut self.clients[client];
        let spec = &self.scenario.clients[client.group];
        let share = match spec.rhythm {
            ArrivalPattern::Steady => steady(&mut client.rng),
            // Exponential distribution with mean 1.
            ArrivalPattern::Poisson => -(1.0 - client.rng.next_f64()).ln(),
        };
        let at = from + VirtualMicros::from_ms(spec.every_ms * share);
        let for_s = spec.for_s.unwrap_or(self.scenario.seconds - spec.start_s);
        (at < VirtualMicros::from_s(self.scenario.warmup_s + spec.start_s + for_s)).then_some(at)
    }

    /// Returns the number of advertisements and the impression limit of each, or `None` if the
    /// scenario has no advertisement campaign.
    pub fn advertised(&self) -> Option<(u32, u64)> {
        self.scenario.clients.iter().find_map(|spec| match spec.does {
            ClientWorkload::TakeDown(campaign)
            | ClientWorkload::Contract(campaign)
            | ClientWorkload::Stock(campaign) => {
                Some((campaign.advertisements, self.scenario.impression_limit(campaign.shown_per_replica)))
            }
            ClientWorkload::Requests(_) | ClientWorkload::Advertise { .. } | ClientWorkload::ChangeMap { .. } => None,
            ClientWorkload::Retwis(_) | ClientWorkload::Fill { .. } => None,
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
