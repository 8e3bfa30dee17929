//! Tests folding under random faults. Each seed runs for twenty times as long as the cluster waits
//! for a silent replica. Runs a tenth of `DAYFLY_SEEDS` seeds, starting at `DAYFLY_FIRST_SEED`.
//!
//! The first replica never stops, and other replicas are only killed or frozen once it has their
//! writes. Every accepted write must therefore survive.

use std::collections::BTreeMap;

use dayfly_core::cell::DataType;
use dayfly_simulation::generate::pick;
use dayfly_simulation::node::{SimNodeId, SimNodePhase};
use dayfly_simulation::plan::SimPlan;
use dayfly_simulation::rng::SimRng;
use dayfly_simulation::seeds::{fraction, occurred, require_coverage, seeds};
use dayfly_simulation::types::KeyAction;
use serde_json::Value;

use super::{COUNTER, FoldingHarness, RETENTION_MS, plan};
use crate::{operate, value};

const FOUNDER: SimNodeId = SimNodeId(0);

struct FoldingFaultRun {
    harness: FoldingHarness,
    rng: SimRng,
    /// The sum of all increments of the counter `n`.
    total: i64,
    /// The expected values of the keys that are only written sequentially. `None` means deleted or
    /// absent.
    keys: BTreeMap<(String, DataType), Option<i64>>,
    checkpoints: Vec<Vec<Vec<u8>>>,
    /// The frozen or disconnected replicas, each with the time at which it returns.
    away: BTreeMap<SimNodeId, u64>,
}

impl FoldingFaultRun {
    fn new(seed: u64) -> Self {
        let mut rng = SimRng::new(seed, "folding");
        let mut draw = |choices: &[u64]| pick(&mut rng, choices);
        let (loss, duplication, lateness) = (draw(&[0, 20, 100]), draw(&[0, 300]), draw(&[0, 100]));
        let mut plan = SimPlan { loss, duplication, lateness, late_ms: draw(&[500, RETENTION_MS]), ..plan() };
        plan.config.combine_above = draw(&[32, 32, 1]) as u32;
        plan.config.log_bytes = draw(&[0, 0, 16 << 20]);
        (plan.config.frame_bytes, plan.config.repair_bytes, plan.config.bootstrap_ms) = (4_096, 8_192, 10_000);
        let (harness, _) = FoldingHarness::new(seed, plan);
        Self { harness, rng, total: 0, keys: BTreeMap::new(), checkpoints: vec![Vec::new()], away: BTreeMap::new() }
    }

    fn is_in_sync(&self, id: SimNodeId) -> bool {
        !self.away.contains_key(&id) && self.harness.store(id).root() == self.harness.store(FOUNDER).root()
    }

    fn step(&mut self) {
        let now = self.harness.cluster.now;
        self.end_faults(now);
        let awake = self.harness.cluster.in_phase(SimNodePhase::Awake);
        let id = pick(&mut self.rng, &awake);
        let may_stop = id != FOUNDER && self.is_in_sync(id) && self.harness.cluster.node(id).quiet;
        let back_at = now + self.rng.below(5 * RETENTION_MS);
        match self.rng.below(32) {
            0..8 if awake.len() < 5 => {
                let age = self.rng.below(2 * self.checkpoints.len() as u64) as usize;
                let offset_ms = self.rng.below(2_000) as i64 - 1_000;
                self.harness.start_with(self.checkpoints.get(age).map_or(&[], Vec::as_slice), offset_ms);
            }
            8..11 if may_stop => self.harness.cluster.kill(id),
            11..14 if may_stop => self.harness.leave(id),
            14 | 15 if may_stop && self.away.len() < 2 => {
                if self.rng.below(2) == 0 {
                    self.harness.cluster.freeze(id)
                } else {
                    self.harness.disconnect(id)
                }
                self.away.insert(id, back_at);
            }
            16 => self.checkpoints.push(self.harness.checkpoint(id)),
            17..23 if self.is_in_sync(id) => self.write_sequentially(id),
            _ => {
                let by = 1 + self.rng.below(1_000) as i64;
                self.harness.increment(id, by);
                self.total += by;
                let read = value(&mut self.harness.cluster, id, "n", COUNTER).as_i64();
                assert!(read <= Some(self.total), "r{} reads {read:?} of {}", id.0, self.total);
            }
        }
        self.harness.advance(self.rng.below(6_000));
    }

    fn write_sequentially(&mut self, id: SimNodeId) {
        let data_type = pick(&mut self.rng, &[DataType::GCounter, DataType::LwwRegister]);
        let name = format!("k{}", self.rng.below(6));
        let expected = self.keys.entry((name.clone(), data_type)).or_default();
        // Only write at a replica that has all earlier writes to the key. The values are large and
        // random, so a replica that returns the expected value must have received those writes.
        if value(&mut self.harness.cluster, id, &name, data_type).as_i64() != *expected {
            return;
        }
        let number = 1 + self.rng.below(1 << 40) as i64;
        let action;
        (action, *expected) = match (self.rng.below(8), data_type) {
            (0, _) => (KeyAction::Delete, None),
            (_, DataType::GCounter) => (KeyAction::Count(number), Some(expected.unwrap_or(0) + number)),
            _ => (KeyAction::Set(number.to_string()), Some(number)),
        };
        operate(&mut self.harness.cluster, id, &name, data_type, action);
    }

    fn end_faults(&mut self, by: u64) {
        for (id, _) in self.away.extract_if(.., |_, at| *at <= by) {
            self.harness.cluster.reconnect(id);
            self.harness.wake(id);
        }
    }

    /// Runs the seed. Returns the number of folded writers, and the number of writer ids that
    /// replicas took over from peers that shut down.
    fn run(mut self) -> [u64; 2] {
        let end = self.harness.cluster.now + 20 * RETENTION_MS;
        while self.harness.cluster.now < end {
            self.step();
        }
        self.end_faults(u64::MAX);
        let folded = self.harness.folding(FOUNDER, "folded").as_u64().expect("a count");
        self.harness.cluster.plan.disable_faults();
        for retentions in [1, 5] {
            self.harness.advance(retentions * RETENTION_MS);
            self.harness.assert_count(self.total);
            for ((name, data_type), expected) in &self.keys {
                self.harness.assert_value(name, *data_type, expected.map_or(Value::Null, Value::from));
            }
        }
        let left = self.harness.store(FOUNDER).writer_ids().filter(|writer| !writer.is_offline()).count();
        assert!(left < 80, "{left} writers are left");
        let all = (0..self.harness.cluster.nodes.len()).map(SimNodeId);
        [folded, all.filter_map(|id| self.harness.folding(id, "inherited").as_u64()).sum()]
    }
}

#[test]
fn random_clusters_fold_and_stay_exact() {
    let fails = |seed: &u64| std::panic::catch_unwind(|| FoldingFaultRun::new(*seed).run()).is_err();
    let failed: Vec<u64> = fraction(seeds(200), 10).filter(fails).collect();
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
}

#[test]
fn workload_reaches_every_situation() -> anyhow::Result<()> {
    const PINNED: &[u64] = &[0];
    const SITUATIONS: [&str; 2] = ["a writer is folded", "a replica takes over a writer id"];
    require_coverage(PINNED, SITUATIONS, |seed| {
        let counts = FoldingFaultRun::new(seed).run();
        Ok(occurred(SITUATIONS.into_iter().zip(counts)))
    })
}
