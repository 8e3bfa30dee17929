//! Tests folding under random faults, for twenty retention periods per seed. Runs a tenth of
//! `DAYFLY_SEEDS` seeds, starting at `DAYFLY_FIRST_SEED`.
//!
//! The first replica never stops, and other replicas are only killed or frozen once it has their
//! writes. Every accepted write must therefore survive.

use std::collections::BTreeMap;

use dayfly_core::cell::DataType;
use dayfly_simulation::chance::Chance;
use dayfly_simulation::drawn::pick;
use dayfly_simulation::node::{NodeId, Phase};
use dayfly_simulation::plan::Plan;
use dayfly_simulation::types::Deed;
use serde_json::Value;

use super::{COUNTER, RETENTION_MS, World, plan};
use crate::random::number;
use crate::{operate, value};

const FOUNDER: NodeId = NodeId(0);

struct Storm {
    world: World,
    chance: Chance,
    /// The sum of all increments of the counter `n`.
    total: i64,
    /// The expected values of the keys that are only written sequentially. `None` means deleted or
    /// absent.
    keys: BTreeMap<(String, DataType), Option<i64>>,
    checkpoints: Vec<Vec<Vec<u8>>>,
    /// The frozen or disconnected replicas, each with the time at which it returns.
    away: BTreeMap<NodeId, u64>,
}

impl Storm {
    fn new(seed: u64) -> Self {
        let mut chance = Chance::new(seed, "folding");
        let mut draw = |choices: &[u64]| pick(&mut chance, choices);
        let (loss, duplication, lateness) = (draw(&[0, 20, 100]), draw(&[0, 300]), draw(&[0, 100]));
        let mut plan = Plan { loss, duplication, lateness, late_ms: draw(&[500, RETENTION_MS]), ..plan() };
        plan.config.combine_above = draw(&[32, 32, 1]) as u32;
        plan.config.log_bytes = draw(&[0, 0, 16 << 20]);
        (plan.config.frame_bytes, plan.config.repair_bytes, plan.config.bootstrap_ms) = (4_096, 8_192, 10_000);
        let (world, _) = World::new(seed, plan);
        Self { world, chance, total: 0, keys: BTreeMap::new(), checkpoints: vec![Vec::new()], away: BTreeMap::new() }
    }

    fn is_in_step(&self, id: NodeId) -> bool {
        !self.away.contains_key(&id) && self.world.store(id).root() == self.world.store(FOUNDER).root()
    }

    fn step(&mut self) {
        let now = self.world.cluster.now;
        self.bring_back(now);
        let awake = self.world.cluster.in_phase(Phase::Awake);
        let id = pick(&mut self.chance, &awake);
        let may_go = id != FOUNDER && self.is_in_step(id) && self.world.cluster.node(id).quiet;
        let back_at = now + self.chance.below(5 * RETENTION_MS);
        match self.chance.below(32) {
            0..8 if awake.len() < 5 => {
                let age = self.chance.below(2 * self.checkpoints.len() as u64) as usize;
                let offset_ms = self.chance.below(2_000) as i64 - 1_000;
                self.world.start_with(self.checkpoints.get(age).map_or(&[], Vec::as_slice), offset_ms);
            }
            8..11 if may_go => self.world.cluster.kill(id),
            11..14 if may_go => self.world.leave(id),
            14 | 15 if may_go && self.away.len() < 2 => {
                if self.chance.below(2) == 0 {
                    self.world.cluster.freeze(id)
                } else {
                    self.world.cut_off(id)
                }
                self.away.insert(id, back_at);
            }
            16 => self.checkpoints.push(self.world.checkpoint(id)),
            17..23 if self.is_in_step(id) => self.write_in_turn(id),
            _ => {
                let by = 1 + self.chance.below(1_000) as i64;
                self.world.count(id, by);
                self.total += by;
                let read = value(&mut self.world.cluster, id, "n", COUNTER).as_i64();
                assert!(read <= Some(self.total), "r{} reads {read:?} of {}", id.0, self.total);
            }
        }
        self.world.pass(self.chance.below(6_000));
    }

    fn write_in_turn(&mut self, id: NodeId) {
        let data_type = pick(&mut self.chance, &[DataType::GCounter, DataType::LwwRegister]);
        let name = format!("k{}", self.chance.below(6));
        let expected = self.keys.entry((name.clone(), data_type)).or_default();
        // Only write at a replica that has all earlier writes to the key. The values are large and
        // random, so reading the expected value proves that.
        if value(&mut self.world.cluster, id, &name, data_type).as_i64() != *expected {
            return;
        }
        let number = 1 + self.chance.below(1 << 40) as i64;
        let deed;
        (deed, *expected) = match (self.chance.below(8), data_type) {
            (0, _) => (Deed::Delete, None),
            (_, DataType::GCounter) => (Deed::Count(number), Some(expected.unwrap_or(0) + number)),
            _ => (Deed::Set(number.to_string()), Some(number)),
        };
        operate(&mut self.world.cluster, id, &name, data_type, deed);
    }

    fn bring_back(&mut self, by: u64) {
        for (id, _) in self.away.extract_if(.., |_, at| *at <= by) {
            self.world.cluster.reconnect(id);
            self.world.beat(id);
        }
    }

    /// Runs the seed. Returns the numbers of folded writers and of inherited writer ids.
    fn run(mut self) -> [u64; 2] {
        let end = self.world.cluster.now + 20 * RETENTION_MS;
        while self.world.cluster.now < end {
            self.step();
        }
        self.bring_back(u64::MAX);
        let folded = self.world.folding(FOUNDER, "folded").as_u64().expect("a count");
        self.world.cluster.plan.quieten();
        for retentions in [1, 5] {
            self.world.pass(retentions * RETENTION_MS);
            self.world.assert_count(self.total);
            for ((name, data_type), expected) in &self.keys {
                self.world.assert_value(name, *data_type, expected.map_or(Value::Null, Value::from));
            }
        }
        let left = self.world.store(FOUNDER).writer_ids().filter(|writer| !writer.is_offline()).count();
        assert!(left < 80, "{left} writers are left");
        let all = (0..self.world.cluster.nodes.len()).map(NodeId);
        [folded, all.filter_map(|id| self.world.folding(id, "inherited").as_u64()).sum()]
    }
}

#[test]
fn random_clusters_fold_and_stay_exact() {
    let first = number("DAYFLY_FIRST_SEED").unwrap_or(0);
    let (mut counts, mut failed) = ([0; 2], Vec::new());
    for seed in first..first + number("DAYFLY_SEEDS").unwrap_or(200).div_ceil(10) {
        match std::panic::catch_unwind(|| Storm::new(seed).run()) {
            Ok(more) => counts = std::array::from_fn(|at| counts[at] + more[at]),
            Err(_) => failed.push(seed),
        }
    }
    println!("folded, inherited: {counts:?}");
    assert!(failed.is_empty(), "these seeds fail: {failed:?}");
    assert!(counts.iter().all(|count| *count > 0), "a coverage counter is zero");
}
