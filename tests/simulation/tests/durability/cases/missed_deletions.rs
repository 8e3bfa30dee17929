//! A replica misses the deletion of a value, and receives a later frame that removes its deadline.

use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::Chunk;
use dayfly_core::frame::{Frame, FrameBody};
use dayfly_core::intervals::DotSet;
use dayfly_core::store::Store;
use serde_json::{Value, json};

use super::{Pair, batch};

/// Returns the dots of the TTL entries of the key `k`.
fn ttl_dots(store: &Store) -> DotSet {
    let first = Cell::of_key("k", DataType::ALL[0]);
    let cells = store.cells_from(&first).filter(|(cell, _)| &*cell.name == "k" && cell.leaf == DataType::Expiry);
    cells.flat_map(|(_, found)| store.entries(found)).map(|entry| store.dot(entry)).collect()
}

/// Deletes the key at the other replica, and delivers only the removal of its TTL entries.
fn deliver_removal_of_ttl(pair: &mut Pair, data_type: &str) {
    let deletion = batch(data_type, &[json!({"delete": true})], &[]);
    let sent = pair.cluster.with_core(pair.other, |replica, turn| -> (Vec<u8>, Chunk) {
        let ttls = ttl_dots(replica.store());
        let frames = [replica.invoke(&deletion, turn).effects.frames, replica.send_burst(turn).frames].concat();
        (frames[0].body.clone(), replica.store().extract(&ttls))
    });
    let ((body, removal), cluster) = (sent.expect("a call"), pair.cluster.plan.config.cluster.clone());
    assert!(!removal.is_empty() && removal.entry_count() == 0, "the deletion removes the TTL");
    let frame = Frame { body: FrameBody::Delta(removal), ..Frame::decode(&body, &cluster).expect("a frame") };
    pair.cluster.receive(pair.active, &[frame.encode(&cluster)]).expect("a call");
}

#[test]
fn value_expires_on_time_although_the_removal_of_its_deadline_came_first() {
    let whole_key = json!({"expire": true, "expires_in": 5});
    for (data_type, operations) in [
        ("gcounter", vec![json!({"increment": 1, "expires_in": 5})]),
        ("gset", vec![json!({"add": [1], "expires_in": 5})]),
        ("maxregister", vec![json!({"set": 1, "expires_in": 5})]),
        ("orset", vec![json!({"add": [1]}), whole_key.clone()]),
        ("map", vec![json!({"update": {"n": {"type": "gcounter", "increment": 1}}}), whole_key]),
    ] {
        let mut pair = Pair::new();
        pair.write(pair.other, data_type, &operations);
        pair.run(4_850);
        deliver_removal_of_ttl(&mut pair, data_type);
        pair.run(100);
        assert_eq!(pair.read(pair.active, data_type), Value::Null, "{data_type}");
        pair.run(10_000);
        let entries = pair.cluster.with_core(pair.active, |replica, _| replica.store().entry_count());
        assert_eq!(entries.expect("a call"), 0, "repair removes the entries of the {data_type}");
    }
}
