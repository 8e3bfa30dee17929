//! Frames whose publish has failed.

use dayfly_core::effect::{Frame, PublishOutcome, Receipt};
use dayfly_core::http::Request;
use serde_json::{Value, json};

use super::{Pair, RETENTION_MS, batch};
use crate::AWAKE_MS;

/// Returns an atomic batch with an increment of 1, and a later increment of 2.
fn batch_and_increment() -> [Request; 2] {
    let both = json!([
        {"key": "k", "type": "pncounter", "increment": 1},
        {"key": "k", "type": "gset", "add": ["counted"]},
    ]);
    let next = batch("pncounter", &[json!({"increment": 2})], &[]);
    [Request { body: both.to_string().into_bytes(), ..next.clone() }, next]
}

/// Delivers `frames` of the other replica, which then dies. Returns the counter and the set.
fn values_after(pair: &mut Pair, frames: Vec<Frame>) -> [Value; 2] {
    pair.cluster.kill(pair.other);
    let bodies: Vec<_> = frames.into_iter().map(|it| it.body).collect();
    pair.cluster.receive(pair.active, &bodies).expect("a call");
    ["pncounter", "gset"].map(|it| pair.read(pair.active, it))
}

#[test]
fn increment_is_published_only_once_the_batch_in_its_total_is_confirmed() {
    // A write that does not fit forces the pending frame out.
    let large = batch("orset", &[json!({"add": ["x".repeat(4_000)]})], &[]);
    for (verdict, expected) in [
        (PublishOutcome::Failed, [Value::Null, Value::Null]),
        (PublishOutcome::Confirmed, [json!(3), json!(["counted"])]),
    ] {
        for fills_frame in [false, true] {
            let (mut pair, [first, next]) = (Pair::with(|config| config.frame_bytes = 4_096), batch_and_increment());
            let frames = pair.cluster.with_core(pair.other, |replica, turn| {
                let response = replica.invoke(&first, turn);
                let mut frames = [response.effects.frames, replica.send_burst(turn).frames].concat();
                frames.retain(|_| verdict == PublishOutcome::Confirmed);
                for request in [&next].into_iter().chain(fills_frame.then_some(&large)) {
                    frames.extend(replica.invoke(request, turn).effects.frames);
                }
                frames.extend(replica.send_burst(turn).frames);
                let id = response.after.expect("the batch has a frame");
                [frames, replica.settle(&[Receipt { id, verdict }], turn).frames, replica.send_burst(turn).frames]
                    .concat()
            });
            assert_eq!(values_after(&mut pair, frames.expect("a call")), expected, "{verdict:?}, {fills_frame}");
        }
    }
}

#[test]
fn write_on_a_new_connection_does_not_overtake_a_failed_one() {
    let (mut pair, [first, _]) = (Pair::new(), batch_and_increment());
    let next = batch("gset", &[json!({"add": ["next"]})], &[]);
    pair.cluster.disconnect(pair.other);
    pair.write(pair.other, "ewflag", &[json!({"enable": true})]);
    let frames = pair.cluster.with_core(pair.other, |replica, turn| {
        let id = replica.invoke(&first, turn).after.expect("the batch has a frame");
        replica.send_burst(turn);
        replica.reconnected();
        let failure = replica.settle(&[Receipt { id, verdict: PublishOutcome::Failed }], turn);
        [failure.frames, replica.invoke(&next, turn).effects.frames, replica.send_burst(turn).frames].concat()
    });
    assert_eq!(values_after(&mut pair, frames.expect("a call")), [json!(1), json!(["counted", "next"])]);
}

#[test]
fn register_has_a_value_while_the_writes_of_a_long_outage_arrive() {
    // The overwrites either fit in one frame or need several.
    for overwrites in [3, 100] {
        let mut pair = Pair::with(|config| config.frame_bytes = 4_096);
        let (active, other) = (pair.active, pair.other);
        pair.write(active, "lwwregister", &[json!({"set": "acknowledged"})]);
        pair.cluster.disconnect(other);
        for number in 1..=overwrites {
            pair.write(other, "lwwregister", &[json!({"set": number})]);
            pair.write(other, "gset", &[json!({"add": [format!("{number:>900}"), format!("{number:<900}")]})]);
        }
        pair.run(RETENTION_MS * 2 / 3);
        pair.cluster.plan.loss = 1_000;
        pair.cluster.reconnect(other);
        pair.cluster.wake(other, AWAKE_MS).expect("a wake");
        pair.run(200);
        assert_eq!(pair.read(active, "lwwregister"), "acknowledged");
        for frame in pair.cluster.with_core(other, |replica, turn| replica.leave(turn)).expect("a call").frames {
            pair.cluster.receive(active, &[frame.body]).expect("a call");
            assert_ne!(pair.read(active, "lwwregister"), Value::Null, "{overwrites}");
        }
        assert_eq!(pair.read(active, "lwwregister"), overwrites);
    }
}
