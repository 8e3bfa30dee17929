//! TTLs that lose the values that they were set on.

use serde_json::{Value, json};

use super::{Pair, RETENTION_MS};

fn expire(seconds: Value) -> [Value; 1] {
    [json!({"expire": true, "expires_in": seconds})]
}

#[test]
fn extension_outlives_the_folding_of_the_total_that_it_was_set_on() {
    for extension in [Value::Null, json!(100_000)] {
        let mut pair = Pair::new();
        let (active, other) = (pair.active, pair.other);
        pair.write(other, "gcounter", &[json!({"increment": 1})]);
        let third = crate::join(&mut pair.cluster, "third", false);
        pair.run(2_000);
        pair.cluster.disconnect(other);
        pair.write(other, "gcounter", &[json!({"increment": 2, "expires_in": 10})]);
        pair.cluster.plan.loss = 1_000;
        pair.write(active, "gcounter", &expire(extension.clone()));
        pair.write(third, "gcounter", &[json!({"increment": 4})]);
        pair.cluster.plan.loss = 0;
        pair.cluster.reconnect(other);
        pair.run(3 * RETENTION_MS);
        let late = crate::join(&mut pair.cluster, "late", false);
        pair.run(2_000);
        // The increment of 2 has expired with its own TTL.
        assert_eq!([active, late].map(|it| pair.read(it, "gcounter")), [5, 5], "{extension}");
    }
}

#[test]
fn captured_item_does_not_return_when_an_item_with_its_own_ttl_is_collected() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    pair.cluster.disconnect(other);
    pair.write(active, "orset", &[json!({"add": [1], "expires_in": 20}), json!({"expire": true, "expires_in": 30})]);
    pair.write(other, "orset", &[json!({"add": [2]})]);
    pair.cluster.reconnect(other);
    pair.run(31_000);
    assert_eq!(pair.read_both("orset"), [Value::Null, Value::Null]);
    pair.run(60_000);
    assert_eq!(pair.read_both("orset"), [Value::Null, Value::Null], "after the collection");
}
