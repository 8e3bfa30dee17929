//! A value that was written with a TTL expires, although the cluster folds its writer meanwhile.

use dayfly_simulation::generate::pick;
use dayfly_simulation::rng::SimRng;
use serde_json::{Value, json};

use super::{Pair, RETENTION_MS};
use crate::{AWAKE_MS, join};

const RACES: u64 = 1_500;
/// The number that is written with the TTL. All other writes have other powers of ten.
const EXPIRING: u64 = 100;

/// When the replica loses the broker, relative to its write with the TTL.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Outage {
    Before,
    /// The write is in flight, under a writer id that the peers fold.
    During,
    After,
}

#[derive(Debug)]
struct Race {
    data_type: &'static str,
    /// Whether the replica has written to the key before, without a TTL.
    has_written: bool,
    peer_has_written: bool,
    /// Whether an `expire` in the write's batch sets the TTL.
    uses_expire: bool,
    ttl_ms: u64,
    outage: Outage,
    outage_ms: u64,
    /// Whether the replica renews the TTL during the outage.
    renews: bool,
    is_frozen: bool,
    /// How long into the outage a peer writes without a TTL, if one does.
    peer_writes_after_ms: Option<u64>,
    /// How long the replica is connected before a second outage, if there is one.
    returns_for_ms: Option<u64>,
}

impl Race {
    fn draw(seed: u64) -> Self {
        let rng = &mut SimRng::new(seed, "folded TTLs");
        Self {
            data_type: pick(rng, &["gcounter", "pncounter", "bcounter", "orset", "mvregister", "map", "map"]),
            has_written: rng.below(2) == 0,
            peer_has_written: rng.below(2) == 0,
            uses_expire: rng.below(2) == 0,
            ttl_ms: pick(rng, &[30_000, 8 * RETENTION_MS]),
            outage: pick(rng, &[Outage::Before, Outage::During, Outage::After]),
            outage_ms: RETENTION_MS + rng.below(4 * RETENTION_MS),
            renews: rng.below(2) == 0,
            is_frozen: rng.below(2) == 0,
            peer_writes_after_ms: pick(rng, &[None, Some(0), Some(40_000)]),
            returns_for_ms: (rng.below(2) == 0).then(|| rng.below(8_000)),
        }
    }

    fn write(&self, number: u64) -> Value {
        match self.data_type {
            "orset" => json!({"add": [number]}),
            "mvregister" => json!({"set": number}),
            "map" => json!({"update": {"f": {"type": "gcounter", "increment": number}}}),
            _ => json!({"increment": number}),
        }
    }

    fn with_ttl(&self, mut operation: Value) -> Value {
        operation["expires_in"] = json!(self.ttl_ms / 1_000);
        operation
    }

    /// Writes the value, and cuts its replica off.
    fn begin(&self, pair: &mut Pair) {
        let (other, expire) = (pair.other, self.with_ttl(json!({"expire": true})));
        // Only a cluster that has writes folds.
        pair.write(other, "lexcounter", &[json!({"increment": 1}), json!({"delete": true})]);
        if self.has_written {
            pair.write(other, self.data_type, &[self.write(1)]);
            pair.run(2_000);
        }
        if self.peer_has_written {
            pair.write(pair.active, self.data_type, &[self.write(10)]);
            pair.run(2_000);
        }
        if self.outage != Outage::After {
            pair.cluster.disconnect(other);
        }
        if self.outage == Outage::Before {
            pair.write(other, "gset", &[json!({"add": [0]})]);
            pair.run(5_000);
        }
        let batch = match self.uses_expire {
            true => vec![self.write(EXPIRING), expire.clone()],
            false => vec![self.with_ttl(self.write(EXPIRING))],
        };
        pair.write(other, self.data_type, &batch);
        if self.outage == Outage::After {
            pair.cluster.disconnect(other);
        }
        if self.renews {
            pair.run(5_000);
            pair.write(other, self.data_type, &[expire]);
        }
        if self.is_frozen {
            pair.cluster.freeze(other);
        }
    }

    /// Runs the outage, and lets the replicas converge.
    fn finish(&self, pair: &mut Pair) {
        if let Some(ms) = self.peer_writes_after_ms {
            pair.run(ms);
            let third = join(&mut pair.cluster, "third", false);
            pair.run(2_000);
            pair.write(third, self.data_type, &[self.write(1_000)]);
        }
        pair.run(self.outage_ms);
        pair.cluster.reconnect(pair.other);
        pair.cluster.wake(pair.other, AWAKE_MS).expect("a wake");
        if let Some(ms) = self.returns_for_ms {
            pair.run(ms);
            pair.cluster.disconnect(pair.other);
            pair.run(50_000);
            pair.cluster.reconnect(pair.other);
        }
        pair.run(30_000);
    }
}

fn shows(value: &Value, number: u64) -> bool {
    match value {
        Value::Array(values) => values.contains(&json!(number)),
        Value::Object(fields) => fields.values().any(|field| shows(field, number)),
        count => count.as_u64().is_some_and(|count| !(count / number).is_multiple_of(10)),
    }
}

#[test]
fn value_expires_at_its_deadline_although_its_replica_was_away_during_folding() {
    let mut failures = Vec::new();
    for race in (0..RACES).map(Race::draw) {
        let mut pair = Pair::new();
        race.begin(&mut pair);
        let deadline = pair.cluster.now + race.ttl_ms;
        race.finish(&mut pair);
        // A later write overwrites a register.
        if pair.cluster.now < deadline && race.data_type != "mvregister" {
            let values = pair.read_both(race.data_type);
            if !values.iter().all(|value| shows(value, EXPIRING)) {
                failures.push(format!("{race:?} reads {} before the deadline", json!(values)));
            }
        }
        pair.run(deadline.saturating_sub(pair.cluster.now));
        let values = pair.read_both(race.data_type);
        if values.iter().any(|value| shows(value, EXPIRING)) {
            failures.push(format!("{race:?} reads {} after the deadline", json!(values)));
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// By default, a write is acknowledged once the broker has it, so its replica can lose the broker
/// only afterwards.
#[test]
fn acknowledged_ttl_expires_the_earlier_increments_although_they_are_folded() {
    let has_earlier_totals = |race: &Race| race.data_type.ends_with("counter") && race.has_written;
    let races = (0..RACES).map(Race::draw).filter(|race| race.outage == Outage::After && has_earlier_totals(race));
    let races: Vec<Race> = races.collect();
    assert!(races.iter().any(|race| race.peer_has_written && race.ttl_ms > race.outage_ms));
    for race in races {
        let mut pair = Pair::new();
        race.begin(&mut pair);
        race.finish(&mut pair);
        pair.run(race.ttl_ms);
        let values = pair.read_both(race.data_type);
        assert!(!values.iter().any(|value| shows(value, 1) || shows(value, 10)), "{race:?} reads {values:?}");
    }
}
