//! The workload of the `month` experiment. It writes to a fixed set of keys and tracks the expected
//! counter values.

use std::collections::BTreeMap;

use anyhow::ensure;
use dayfly_engine::Rng;

use super::cluster::{MonthCluster, MonthSlot};

const KEYS: u64 = 1_000;
/// Number of hot keys. Keys `0..POPULAR` are counters that every call to `Workload::write`
/// increments.
const POPULAR: u64 = 20;
pub const POPULAR_PATH: &str = "/v1/data/pncounter/key-0";
/// Maximum operations per batch, chosen so that a batch fits into one frame.
const BATCH_MAX: usize = 250;

pub struct Workload {
    rng: Rng,
    /// The probability that a batch writes a given key other than the popular ones.
    write_probability: f64,
    /// Number of confirmed increments of each counter, by key index.
    counts: BTreeMap<u64, u64>,
}

impl Workload {
    pub fn new(seed: u64, write_probability: f64) -> Self {
        Self { rng: Rng::new(seed), write_probability, counts: BTreeMap::new() }
    }

    pub fn increments(&self) -> u64 {
        self.counts.values().sum()
    }

    /// Writes all popular keys and a random sample of the others. The first call writes every key.
    pub fn write(&mut self, cluster: &mut MonthCluster, slot: MonthSlot) -> anyhow::Result<()> {
        let certain = if self.counts.is_empty() { KEYS } else { POPULAR };
        let keys: Vec<u64> =
            (0..KEYS).filter(|key| *key < certain || self.rng.happens(self.write_probability)).collect();
        for keys in keys.chunks(BATCH_MAX) {
            let operations: Vec<String> = keys.iter().map(|key| self.operation(*key)).collect();
            cluster.request(slot, "POST", "/v1/batch", &format!("[{}]", operations.join(",")))?;
        }
        Ok(())
    }

    fn operation(&mut self, key: u64) -> String {
        let (kind, operation) = match (key, key % 3) {
            (..POPULAR, _) | (_, 0) => {
                *self.counts.entry(key).or_default() += 1;
                ("pncounter", r#""increment":1"#.to_owned())
            }
            (_, 1) => ("lwwregister", format!(r#""set":"{:016x}""#, self.rng.next_u64())),
            _ => ("orset", r#""add":["red","green"]"#.to_owned()),
        };
        format!(r#"{{"type":"{kind}","key":"key-{key}",{operation}}}"#)
    }

    /// Checks that the replica has all keys and that each counter equals its confirmed increments.
    pub fn check(&self, cluster: &mut MonthCluster, slot: MonthSlot) -> anyhow::Result<()> {
        let page = cluster.get(slot, &format!("/v1/data?limit={KEYS}"))?;
        let values = page["values"].as_array().into_iter().flatten();
        let values: BTreeMap<_, _> = values.filter_map(|it| Some((it["key"].as_str()?, &it["value"]))).collect();
        ensure!(values.len() as u64 == KEYS, "a replica has {} keys, expected {KEYS}", values.len());
        for (key, count) in &self.counts {
            let value = values[format!("key-{key}").as_str()];
            ensure!(value == count, "key-{key} is {value} after {count} confirmed increments");
        }
        Ok(())
    }
}
