//! A counter is deleted during an outage, and the peers fold its writers meanwhile.

use serde_json::{Value, json};

use super::{Pair, RETENTION_MS};
use crate::join;

#[test]
fn late_deletion_applies_if_it_saw_every_folded_increment() {
    // One total stays as it is, and two are replaced by a sum.
    for writers in [1, 2] {
        let mut pair = Pair::new();
        let third = join(&mut pair.cluster, "third", false);
        for node in [pair.active, third].into_iter().take(writers) {
            pair.run(2_000);
            pair.write(node, "pncounter", &[json!({"increment": 1})]);
        }
        pair.cluster.disconnect(pair.other);
        pair.write(pair.other, "pncounter", &[json!({"delete": true})]);
        pair.run(2 * RETENTION_MS);
        assert_eq!(pair.sums(pair.active), writers - 1);
        pair.end_outage();
        pair.run(20_000);
        assert_eq!(pair.read_both("pncounter"), [Value::Null, Value::Null], "{writers} writers");
    }
}

#[test]
fn total_that_a_late_deletion_spares_keeps_its_ttl() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    pair.write(active, "pncounter", &[json!({"increment": 1, "expires_in": 3 * RETENTION_MS / 1_000})]);
    pair.run(2_000);
    pair.deliver_if(move |from, _, _| from == other);
    pair.write(active, "pncounter", &[json!({"increment": 500})]);
    // This total has the newer writer, so it will anchor the sum, and only its deadline will stay.
    pair.write(other, "pncounter", &[json!({"increment": 2})]);
    pair.cluster.disconnect(other);
    pair.cluster.filter = None;
    pair.write(other, "pncounter", &[json!({"delete": true})]);
    pair.run(2 * RETENTION_MS);
    pair.end_outage();
    pair.run(20_000);
    assert_eq!(pair.read_both("pncounter"), [503, 503]);
    pair.run(RETENTION_MS);
    assert_eq!(pair.read_both("pncounter"), [Value::Null, Value::Null]);
}
