//! Tests bounded counters and triggers under random faults. Runs a sixth of `DAYFLY_SEEDS` seeds,
//! starting at `DAYFLY_FIRST_SEED`.
//!
//! The first replica is never killed, and is unavailable for a few seconds at most. Confirmed
//! writes therefore survive and reach new replicas, which bounded counters require.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_core::http::Request;
use dayfly_core::triggers::call::TriggerCall;
use dayfly_simulation::generate::pick;
use dayfly_simulation::node::{SimNodeId, SimNodePhase};
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::rng::SimRng;
use dayfly_simulation::seeds::{fraction, occurred, require_coverage, seeds};
use serde_json::json;

use super::{
    LEASE_EXPIRY_MS, ProgramHarness, ProtocolFault, RequestTicket, batch, change, define, header_of, keyed, plan,
    reply, request,
};
use crate::converge;

const FOUNDER: SimNodeId = SimNodeId(0);
const STEPS: u64 = 400;
const SHORT_RETENTION_MS: u64 = 60_000;
/// The type and name of each key: two bounded counters, and the counter that triggers watch.
const KEYS: [(&str, &str); 3] = [("bcounter", "k"), ("bcounter", "l"), ("gcounter", "n")];
const N: usize = 2;

/// One amount per entry of [`KEYS`].
type Amounts = [i64; 3];

/// The total increments and decrements of each key.
#[derive(Clone, Copy, Debug, Default)]
struct CounterTotals {
    added: Amounts,
    sold: Amounts,
}

impl CounterTotals {
    fn add(&mut self, amounts: Amounts) {
        for (at, by) in amounts.into_iter().enumerate() {
            self.added[at] += by.max(0);
            self.sold[at] -= by.min(0);
        }
    }
}

struct ExpectedTrigger {
    bound: u64,
    definition: Request,
    /// The idempotency keys seen in the trigger's calls. `None` if its action is a write.
    ids: Option<BTreeSet<String>>,
}

struct ProgramFaultRun {
    harness: ProgramHarness,
    rng: SimRng,
    /// Whether frames may be lost because an inbox overflows or is deleted at shutdown. If so, no
    /// faults are injected into the first replica, so that one replica that has missed no frame can
    /// always respond to the others.
    drops: bool,
    /// Whether publishes may fail. If so, the test never retries an increment, because it could be
    /// counted twice permanently. A failed frame loses the idempotency key, but the increment
    /// itself still spreads, since the replica's next frame carries its running total for the
    /// counter.
    fails: bool,
    /// The requests that await a response, each with its request number (shared by retries) and
    /// amounts.
    open: BTreeMap<RequestTicket, (u64, Amounts)>,
    numbers_applied: BTreeSet<u64>,
    applied: CounterTotals,
    /// Upper bound on the value of `n`. It includes retries, because a replica that missed frames
    /// may briefly count an increment twice.
    max_visible: u64,
    /// For each replica, the amounts requested since the broker last confirmed all its writes. If
    /// the replica dies, these amounts may be lost or stay reserved.
    in_flight: BTreeMap<SimNodeId, CounterTotals>,
    away: BTreeMap<SimNodeId, (ProtocolFault, u64)>,
    triggers: BTreeMap<String, ExpectedTrigger>,
    calls: Vec<(SimNodeId, TriggerCall)>,
}

impl ProgramFaultRun {
    fn new(seed: u64) -> Self {
        let mut rng = SimRng::new(seed, "programs");
        let mut draw = |choices: &[u64]| pick(&mut rng, choices);
        let mut plan = SimPlan {
            duplication: draw(&[0, 200]),
            lateness: draw(&[0, 100]),
            late_ms: draw(&[20, 200]),
            failure: draw(&[0, 0, 30]),
            publish_ms: draw(&[0, 5]),
            confirm_ms: draw(&[2, 40]),
            batch: draw(&[1, 300]),
            poll_ms: draw(&[3, 10]),
            ..plan()
        };
        plan.config.combine_above = draw(&[32, 32, 0, 2]) as u32;
        plan.config.burst_ms = draw(&[0, 5, 100]) as u32;
        plan.config.retention_ms = draw(&[plan.config.retention_ms, SHORT_RETENTION_MS]);
        plan.config.log_bytes = draw(&[0, 0, 16 << 20]);
        let (drops, fails) = (draw(&[0, 1]) == 1, plan.failure > 0 || draw(&[0, 1]) == 1);
        let (mut harness, [_, _, _]) = ProgramHarness::new(seed, plan);
        harness.write(
            FOUNDER,
            request("PUT", "/v1/views/n", &json!({ "from": { "prefix": "n" }, "steps": [{ "sum": "/value" }] })),
        );
        Self {
            harness,
            rng,
            drops,
            fails,
            open: BTreeMap::new(),
            numbers_applied: BTreeSet::new(),
            applied: CounterTotals::default(),
            max_visible: 0,
            in_flight: BTreeMap::new(),
            away: BTreeMap::new(),
            triggers: BTreeMap::new(),
            calls: Vec::new(),
        }
    }

    fn step(&mut self, number: u64) {
        let now = self.harness.cluster.now;
        self.end_faults(now);
        let awake = self.harness.cluster.in_phase(SimNodePhase::Awake);
        if awake.is_empty() {
            return self.advance(100);
        }
        let [id, other] = [0; 2].map(|_| pick(&mut self.rng, &awake));
        let (counter, amount) = (self.rng.below(2) as usize, 1 + self.rng.below(3) as i64);
        let one = |at: usize, by: i64| std::array::from_fn(|key| if key == at { by } else { 0 });
        match self.rng.below(100) {
            0..40 => self.send_batch(number, [id, other], one(counter, -amount)),
            40..48 => self.send_batch(number, [id, other], [-1, -amount, 1]),
            48..66 => self.send_batch(number, [id, other], one(counter, 2 * amount)),
            66..74 => self.send_batch(number, [id, other], one(N, amount)),
            74..77 => self.define(id, number),
            77..86 => self.respond_to_call(),
            86..94 if !self.away.contains_key(&id) => self.inject_fault(id),
            94..97 if self.harness.cluster.living().len() < 6 => {
                _ = self.harness.start(self.rng.below(2_000) as i64 - 1_000)
            }
            97 if self.fails => {
                for id in awake {
                    if !self.away.contains_key(&id) {
                        // Simulate a broker restart by disconnecting every replica briefly.
                        ProtocolFault::Disconnect.begin(&mut self.harness, id);
                        self.away.insert(id, (ProtocolFault::Disconnect, now + 500 + self.rng.below(500)));
                    }
                }
            }
            98 if self.drops && !self.away.is_empty() && !self.away.contains_key(&FOUNDER) => {
                self.harness.flood(FOUNDER)
            }
            _ => {}
        }
        // Most pauses are short, so that the next step interrupts a protocol in progress.
        let most_ms = pick(&mut self.rng, &[1, 5, 5, 20, 20, 100, 500, 4_000]);
        let pause_ms = self.rng.below(most_ms);
        self.advance(pause_ms);
    }

    /// Sends a batch to `nodes[0]`, and sometimes also to `nodes[1]` with the same idempotency key.
    fn send_batch(&mut self, number: u64, nodes: [SimNodeId; 2], amounts: Amounts) {
        let changes = KEYS.into_iter().zip(amounts).filter(|(_, by)| *by != 0);
        let mut request = batch(changes.map(|((data_type, name), by)| change(data_type, name, by)));
        let may_retry = !self.fails || amounts.iter().all(|by| *by <= 0);
        let copies = if may_retry && self.rng.below(6) == 0 { 2 } else { 1 };
        if copies == 2 {
            request = keyed(request, &number.to_string());
        }
        for node in &nodes[..copies] {
            self.in_flight.entry(*node).or_default().add(amounts);
            self.open.insert(self.harness.send(*node, request.clone()), (number, amounts));
        }
    }

    fn define(&mut self, id: SimNodeId, number: u64) {
        let (name, bound) = (format!("t{number}"), self.max_visible + 1 + self.rng.below(8));
        let write = json!([change("gcounter", &name, 1)]);
        let (definition, ids) = match self.rng.below(3) {
            0 => (define(&name, bound, ("write", write)), None),
            1 => {
                let on_view = json!({ "when": { "view": "n", "until": bound }, "write": write });
                (request("PUT", &format!("/v1/triggers/{name}"), &on_view), None)
            }
            _ => (
                define(&name, bound, ("call", json!({ "url": format!("https://hooks.example/{name}") }))),
                Some(BTreeSet::new()),
            ),
        };
        self.harness.send(id, definition.clone());
        self.triggers.insert(name, ExpectedTrigger { bound, definition, ids });
    }

    fn inject_fault(&mut self, id: SimNodeId) {
        let fault = pick(&mut self.rng, &ProtocolFault::ALL);
        let is_spared = id == FOUNDER && (self.drops || fault == ProtocolFault::Kill);
        if is_spared
            || (fault == ProtocolFault::Disconnect && !self.fails)
            || (fault == ProtocolFault::Leave && !self.drops)
        {
            return;
        }
        let most_ms =
            if id == FOUNDER { 4_000 } else { pick(&mut self.rng, &[100, 3_000, 20_000, 2 * SHORT_RETENTION_MS]) };
        fault.begin(&mut self.harness, id);
        self.away.insert(id, (fault, self.harness.cluster.now + self.rng.below(most_ms)));
    }

    fn end_faults(&mut self, by: u64) {
        for (id, (fault, _)) in self.away.extract_if(.., |_, (_, at)| *at <= by) {
            fault.end(&mut self.harness, id);
        }
    }

    fn respond_to_call(&mut self) {
        let cluster = &self.harness.cluster;
        let Some(at) = self.calls.iter().position(|(node, _)| cluster.node(*node).phase == SimNodePhase::Awake) else {
            return;
        };
        let (node, call) = self.calls.remove(at);
        let path = call.url.rsplit('/').next().expect("a path");
        let outcome = match if cluster.is_workload_running { self.rng.below(6) } else { 0 } {
            0 | 1 => Ok(reply(200, "")),
            2 => Ok(reply(503, "")),
            3 => Ok(reply(307, &format!("https://other.example/{path}"))),
            4 => Ok(reply(307, &format!("https://unlisted.example/{path}"))),
            _ => Err("no response".into()),
        };
        self.harness.reply(node, &call, outcome);
    }

    /// Advances the time by `ms`, then checks the new responses and trigger calls against the
    /// invariants.
    fn advance(&mut self, ms: u64) {
        self.harness.advance(ms);
        for (ticket, response) in std::mem::take(&mut self.harness.responses) {
            let Some((number, amounts)) = self.open.remove(&ticket) else { continue };
            assert!([200, 409, 503].contains(&response.status), "{}", String::from_utf8_lossy(&response.body));
            self.max_visible += if response.status == 200 { amounts[N] as u64 } else { 0 };
            if response.status == 200 && self.numbers_applied.insert(number) {
                self.applied.add(amounts);
            }
        }
        let CounterTotals { added, sold } = self.applied;
        assert!(sold.iter().zip(added).all(|(sold, added)| *sold <= added), "{sold:?} were sold of {added:?}");
        for (node, call) in self.harness.calls.drain(..) {
            let name =
                ["https://hooks.example/", "https://other.example/"].iter().find_map(|it| call.url.strip_prefix(it));
            let ExpectedTrigger { bound, ids, .. } =
                self.triggers.get_mut(name.expect("an allowed host")).expect("a trigger");
            assert!(*bound <= self.max_visible, "{} is called at {}", call.url, self.max_visible);
            ids.as_mut().expect("it calls").extend(header_of(&call, "idempotency-key").map(str::to_owned));
            self.calls.push((node, call));
        }
        for node in self.harness.cluster.in_phase(SimNodePhase::Awake) {
            for (name, _) in self.triggers.iter().filter(|(_, trigger)| trigger.bound > self.max_visible) {
                assert_eq!(self.harness.count(node, name), 0, "{name} has fired at {}", self.max_visible);
            }
            let is_idle =
                self.in_flight.contains_key(&node) && self.harness.held.values().all(|held| held.node != node);
            if is_idle {
                let status = self.harness.read(node, "/v1/status");
                if status["unsettled"] == 0 && status["complete"] == true {
                    self.in_flight.remove(&node);
                }
            }
        }
    }

    /// Checks that the bounded counter `KEYS[at]` can be decremented by exactly its unreserved
    /// value. Also checks that the amounts reserved or lost do not exceed the unconfirmed requests
    /// of dead replicas. Returns the reserved amount.
    fn sell_out(&mut self, at: usize) -> i64 {
        let of_dead = self.in_flight.iter().filter(|(node, _)| !self.harness.cluster.node(**node).is_alive());
        let (unsure, leased) = of_dead.fold((0, 0), |sums, (_, it)| (sums.0 + it.added[at], sums.1 + it.sold[at]));
        let (name, node) = (KEYS[at].1, pick(&mut self.rng, &self.harness.cluster.living()));
        let ([value, locked], left) = (self.harness.stock(node, name), self.applied.added[at] - self.applied.sold[at]);
        assert!(locked <= leased, "{locked} of {name} are locked, {leased} were in flight");
        let free = (value - locked).max(0);
        assert!(
            value >= left - unsure && free <= left,
            "{name} is {value} with {locked} locked; {left} are left, {unsure} unsure"
        );
        self.harness.write(node, batch([change("bcounter", name, -free)]));
        let one_more = self.harness.send(FOUNDER, batch([change("bcounter", name, -1)]));
        assert_eq!(self.harness.status_of(one_more), 409);
        locked
    }

    fn fire_all(&mut self) {
        for trigger in self.triggers.values() {
            // Define the trigger again, since its definition may have been lost with a killed
            // replica.
            self.harness.write(FOUNDER, trigger.definition.clone());
        }
        self.send_batch(STEPS, [FOUNDER; 2], [0, 0, 1_000]);
        let end = self.harness.cluster.now + 600_000;
        for name in self.triggers.keys().cloned().collect::<Vec<_>>() {
            while self.harness.read(FOUNDER, &format!("/v1/triggers/{name}"))["state"] != "done" {
                assert!(self.harness.cluster.now < end, "{name} is never done");
                (0..self.calls.len()).for_each(|_| self.respond_to_call());
                self.advance(1_000);
            }
        }
        self.advance(LEASE_EXPIRY_MS);
        for (name, ExpectedTrigger { ids, .. }) in &self.triggers {
            let times = ids.as_ref().map_or_else(|| self.harness.count(FOUNDER, name), |ids| ids.len() as u64);
            assert_eq!(times, 1, "{name} has {ids:?}");
        }
    }

    /// Runs the test for one seed. Returns the total of the bounded counter decrements, the amount
    /// still reserved, the number of folded writer ids and the number of frames dropped by inboxes.
    fn run(mut self) -> [u64; 4] {
        self.harness.cluster.is_workload_running = true;
        (0..STEPS).for_each(|number| self.step(number));
        self.harness.cluster.is_workload_running = false;
        self.harness.cluster.plan.disable_faults();
        self.end_faults(u64::MAX);
        self.advance(2 * LEASE_EXPIRY_MS);
        self.fire_all();
        converge(&mut self.harness.cluster);
        let locked = self.sell_out(0) + self.sell_out(1);
        let folded = self.harness.read(FOUNDER, "/v1/status")["folding"]["folded"].as_u64().expect("a count");
        [
            self.applied.sold.iter().sum::<i64>() as u64,
            locked as u64,
            folded,
            self.harness.cluster.broker.counts().dropped,
        ]
    }
}

#[test]
fn random_clusters_keep_their_bounds_and_fire_once() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| ProgramFaultRun::new(*seed).run()).is_err();
    let failed: Vec<u64> = fraction(seeds(200), 6).filter(fails).collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
fn workload_reaches_every_situation() -> anyhow::Result<()> {
    const PINNED: &[u64] = &[0, 7];
    const SITUATIONS: [&str; 4] = [
        "a decrement succeeds",
        "a dead replica leaves an amount reserved",
        "a writer is folded",
        "an inbox drops a frame",
    ];
    require_coverage(PINNED, SITUATIONS, |seed| {
        let counts = ProgramFaultRun::new(seed).run();
        Ok(occurred(SITUATIONS.into_iter().zip(counts)))
    })
}
