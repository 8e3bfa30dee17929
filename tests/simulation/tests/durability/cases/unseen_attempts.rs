//! A retry reaches a replica that has not received the frame of its first attempt.

use dayfly_simulation::client::header;
use serde_json::{Value, json};

use super::{Pair, batch};
use crate::join;

const KEY: (&str, &str) = ("idempotency-key", "dayfly-seq:0123456789abcdef:1");

#[test]
fn extension_of_a_record_brings_its_unconfirmed_write() {
    let mut pair = Pair::new();
    let (active, other, set) = (pair.active, pair.other, [json!({"set": "new"})]);
    pair.write(active, "mvregister", &[json!({"set": "old"})]);
    let (first, retry) =
        (batch("mvregister", &set, &[KEY]), batch("mvregister", &set, &[KEY, ("dayfly-retry", "true")]));
    // The frame of the first attempt is lost, and its replica dies before it learns of that.
    let frames = pair.cluster.with_core(active, |replica, turn| {
        assert_eq!(replica.invoke(&first, turn).status, 200);
        replica.send_burst(turn);
        [replica.invoke(&retry, turn).effects.frames, replica.send_burst(turn).frames].concat()
    });
    pair.cluster.kill(active);
    let bodies: Vec<_> = frames.expect("a call").into_iter().map(|it| it.body).collect();
    pair.cluster.receive(other, &bodies).expect("a call");
    assert_eq!(pair.send(other, "mvregister", &set, &[KEY]), Value::Null);
    assert_eq!(pair.read(other, "mvregister"), json!(["new"]));
}

#[test]
fn retry_is_not_rejected_while_its_first_attempt_is_at_the_combiner() {
    let mut pair = Pair::with(|config| config.combine_above = 0);
    let (combiner, other, third) = (pair.active, pair.other, join(&mut pair.cluster, "third", false));
    pair.run(2_000);
    pair.write(third, "ivar", &[json!({"set": "old"})]);
    pair.run(2_000);
    // This rejection compares the replica's state with its peers', so the retry starts no repair.
    assert_eq!(set_while_held(&mut pair, ("idempotency-key", "rejected"), |_| {}), 409);

    pair.cluster.stall(combiner);
    pair.write(third, "ivar", &[json!({"delete": true})]);
    assert_eq!(pair.send(third, "ivar", &[json!({"set": "new"})], &[KEY]), Value::Null);
    assert_eq!(pair.read(other, "ivar"), "old");
    assert_eq!(set_while_held(&mut pair, KEY, |pair| pair.cluster.thaw(combiner).expect("a thaw")), 200);
    assert_eq!(pair.read(other, "ivar"), "new");
}

/// Sets the `ivar` at the other replica, and repeats the request while it is held, as a host does.
/// Calls `later` after 200 ms. Returns the status.
fn set_while_held(pair: &mut Pair, key: (&str, &str), later: impl Fn(&mut Pair)) -> u16 {
    let set = [json!({"set": "new"})];
    let mut request = batch("ivar", &set, &[key]);
    for waited_ms in (0..5_000).step_by(10) {
        let response = pair.cluster.query(pair.other, &request).expect("a call");
        let Some(id) = header(&response, "dayfly-lease") else { return response.status };
        request = batch("ivar", &set, &[key, ("dayfly-lease", id)]);
        if waited_ms == 200 {
            later(pair);
        }
        pair.run(10);
    }
    panic!("the request is held for too long");
}
