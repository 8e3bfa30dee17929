//! Items that are written again after folding keep the TTL of their whole key.

use serde_json::{Value, json};

use super::{Pair, RETENTION_MS};
use crate::join;

/// Adds an item just before the replica changes its writer id, and sets the key's TTL just after.
/// Both writes are in flight when an outage begins. Returns whether the second id sorts first.
fn write_under_two_ids(pair: &mut Pair) -> bool {
    let other = pair.other;
    pair.write(other, "gset", &[json!({"add": [1]}), json!({"delete": true})]);
    pair.run(RETENTION_MS / 4 - 1_000);
    // The connection fails silently, so the replica does not switch to an offline writer.
    pair.cluster.disconnect(other);
    pair.cluster.block(true);
    pair.write(other, "orset", &[json!({"add": [1]})]);
    pair.run(2_000);
    pair.write(other, "orset", &[json!({"expire": true, "expires_in": 6 * RETENTION_MS / 1_000})]);
    pair.cluster.block(false);
    let store = pair.cluster.node(other).instance.store().expect("a native replica exposes its store");
    let ids: Vec<_> = store.writer_ids().filter(|it| !it.is_for_folding()).collect();
    let [first, second] = ids[..] else { panic!("the writers are {ids:?}") };
    (first < second) == (first.rank() > second.rank())
}

#[test]
fn item_expires_with_its_key_although_the_ttl_is_written_again_before_it() {
    // Entries are written again in the order of their writer ids, which are random.
    for replicas in 1..=64 {
        let mut pair = Pair::new();
        for number in 0..replicas {
            pair.cluster.kill(pair.other);
            pair.other = join(&mut pair.cluster, &format!("r{number}"), false);
        }
        pair.run(2_000);
        if !write_under_two_ids(&mut pair) {
            continue;
        }
        // The peer forgets a writer that it has never seen along with a newer, empty one.
        pair.run(2_000);
        pair.write(pair.active, "gset", &[json!({"add": [2]}), json!({"delete": true})]);
        pair.run(5 * RETENTION_MS);
        pair.end_outage();
        pair.run(20_000);
        assert_ne!(crate::status(&mut pair.cluster, pair.other, "folding")["rescued"], 0);
        assert_eq!(pair.read_both("orset"), [json!([1]), json!([1])]);
        pair.run(RETENTION_MS);
        return assert_eq!(pair.read_both("orset"), [Value::Null, Value::Null]);
    }
    panic!("the second writer id never sorts first");
}
