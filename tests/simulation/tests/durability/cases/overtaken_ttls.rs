//! A replica acts on a value's TTL before it has received all of that TTL's entries.

use serde_json::{Value, json};

use super::Pair;
use super::deleted_counters::{frames_of, write_and_die};
use crate::join;

fn expire(seconds: u64) -> Value {
    json!({"expire": true, "expires_in": seconds})
}

#[test]
fn value_keeps_a_ttl_if_the_deletion_has_seen_only_its_renewal() {
    let (increment, add) = (json!({"increment": 1}), json!({"add": [1]}));
    for (data_type, write, renewal, value) in [
        ("gcounter", &increment, expire(40), json!(1)),
        ("gcounter", &increment, json!({"increment": 2, "expires_in": 40}), json!(1)),
        ("orset", &add, expire(40), json!([1])),
    ] {
        for setter_is_writer in [true, false] {
            for renewer_is_setter in [true, false] {
                let mut pair = Pair::new();
                let (writer, deleter) = (pair.active, pair.other);
                let [second, third] = ["second", "third"].map(|name| join(&mut pair.cluster, name, false));
                let setter = if setter_is_writer { writer } else { second };
                let renewer = if renewer_is_setter { setter } else { third };
                pair.run(2_000);
                let mut late = Vec::new();
                for (node, operation) in [(writer, write.clone()), (setter, expire(20))] {
                    late.extend(frames_of(&mut pair, node, data_type, operation));
                    [second, third].iter().for_each(|it| pair.cluster.receive(*it, &late).expect("a call"));
                }
                let early = frames_of(&mut pair, renewer, data_type, renewal.clone());
                [writer, second, third].into_iter().for_each(|node| pair.cluster.kill(node));
                pair.cluster.receive(deleter, &early).expect("a call");
                pair.write(deleter, data_type, std::slice::from_ref(write));
                pair.write(deleter, data_type, &[json!({"delete": true})]);
                pair.cluster.receive(deleter, &late).expect("a call");

                let case = format!("{data_type} {renewal} {setter_is_writer} {renewer_is_setter}");
                pair.run(10_000);
                assert_eq!(pair.read(deleter, data_type), value, "{case}");
                pair.run(35_000);
                assert_eq!(pair.read(deleter, data_type), Value::Null, "{case}");
            }
        }
    }
}

#[test]
fn total_keeps_the_renewal_of_its_own_writer_that_a_deletion_has_seen() {
    let mut pair = Pair::new();
    let (writer, deleter) = (pair.active, pair.other);
    let late = [json!({"increment": 1}), expire(5)].map(|it| frames_of(&mut pair, writer, "gcounter", it));
    let renewal = write_and_die(&mut pair, writer, "gcounter", expire(40));
    pair.cluster.receive(deleter, &renewal).expect("a call");
    pair.write(deleter, "gcounter", &[json!({"increment": 8})]);
    pair.write(deleter, "gcounter", &[json!({"delete": true})]);
    pair.cluster.receive(deleter, &late.concat()).expect("a call");
    pair.run(30_000);
    assert_eq!(pair.read(deleter, "gcounter"), 1);
    pair.run(15_000);
    assert_eq!(pair.read(deleter, "gcounter"), Value::Null);
}

#[test]
fn capture_does_not_replace_a_ttl_that_was_set_on_the_value() {
    let mut pair = Pair::new();
    let (writer, capturer) = (pair.active, pair.other);
    let value = frames_of(&mut pair, writer, "orset", json!({"add": [1]}));
    let ttl = write_and_die(&mut pair, writer, "orset", expire(60));
    pair.run(100);
    pair.write(capturer, "orset", &[json!({"add": [2]}), expire(10)]);
    pair.cluster.receive(capturer, &value).expect("a call");
    pair.run(2_000);
    pair.cluster.receive(capturer, &ttl).expect("a call");
    pair.run(30_000);
    assert_eq!(pair.read(capturer, "orset"), json!([1]));
}

#[test]
fn first_ttl_of_an_expired_value_does_not_capture_the_next_one() {
    let mut pair = Pair::new();
    let (active, other) = (pair.active, pair.other);
    let first_ttl = |seconds: u64| [json!({"expire": true, "expires_in": seconds, "ttl_if_none": true})];
    pair.write(active, "gcounter", &[json!({"increment": 1})]);
    pair.cluster.disconnect(other);
    pair.write(active, "gcounter", &first_ttl(2));
    pair.run(5_000);
    pair.write(active, "gcounter", &[json!({"increment": 8})]);
    pair.write(other, "gcounter", &first_ttl(40));
    pair.end_outage();
    pair.run(60_000);
    assert_eq!(pair.read_both("gcounter"), [8, 8]);
}

#[test]
fn first_ttl_does_not_capture_a_new_value_once_the_successor_of_its_total_has_expired() {
    let mut pair = Pair::new();
    let (writer, other) = (pair.active, pair.other);
    pair.write(writer, "gcounter", &[json!({"increment": 1})]);
    pair.cluster.disconnect(other);
    pair.write(other, "gcounter", &[expire(15)]);
    pair.write(writer, "gcounter", &[json!({"increment": 2})]);
    pair.write(writer, "gcounter", &[expire(10)]);
    pair.cluster.reconnect(other);
    pair.run(12_000);
    assert_eq!(pair.read_both("gcounter"), [Value::Null, Value::Null]);
    pair.write(writer, "gcounter", &[json!({"increment": 64})]);
    // The longer TTL passes before the expired total is collected.
    pair.run(5_000);
    assert_eq!(pair.read_both("gcounter"), [64, 64]);
}
