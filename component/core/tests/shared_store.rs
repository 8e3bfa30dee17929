//! Checks what replicas with a shared store rely on: skipping stored changes, merging deltas, and
//! scanning the state in steps.

use dayfly_core::chunk::Chunk;
use dayfly_core::keys::ClusterKeys;
use dayfly_core::replica::Replica;
use dayfly_core::store::Store;
use serde_json::json;

use crate::stepped::{SteppedReplica, bodies};

/// Sets a register, and returns the frames.
fn set(stepped: &mut SteppedReplica, key: usize, bytes: usize) -> Vec<Vec<u8>> {
    let body = json!({"set": format!("{key:0bytes$}")}).to_string();
    let response = stepped.request(1, "POST", &format!("/v1/data/lwwregister/{key}"), &body);
    assert_eq!(response.status, 200);
    bodies(&response.effects)
}

fn take_delta(stepped: &mut SteppedReplica) -> Vec<Vec<u8>> {
    stepped.replica.take_journal().expect("the delta is small").into_iter().map(|part| part.chunk).collect()
}

fn joined<'a>(chunks: impl IntoIterator<Item = &'a Vec<u8>>) -> Store {
    let mut store = Store::new();
    for chunk in chunks {
        store.join(&Chunk::decode(chunk).expect("the chunk is valid"));
    }
    store
}

#[test]
fn journal_omits_exactly_the_stored_frames() {
    for keys in [String::new(), format!("a:{}", "0123456789abcdef".repeat(4))] {
        let [mut a, mut b] = [("a", 1), ("b", 2)].map(|(name, seed)| SteppedReplica::start(name, 32, seed));
        if !keys.is_empty() {
            for it in [&mut a, &mut b] {
                it.replica.set_cluster_keys(ClusterKeys::parse(&keys).expect("a key"));
            }
        }
        set(&mut b, 0, 10);
        let mut stored = take_delta(&mut b);
        for round in 0..20 {
            let (frames, is_stored) = (set(&mut a, round % 3, 10), round % 4 != 3);
            let delta = take_delta(&mut a);
            if is_stored {
                stored.extend(delta);
                frames.iter().for_each(|frame| b.call(1, |replica, turn| replica.note_stored_frame(frame, turn.now)));
            }
            b.call(1, |replica, turn| replica.receive(&frames, turn));
            let delta = take_delta(&mut b);
            assert_eq!(delta.is_empty(), is_stored, "round {round}");
            stored.extend(delta);
            assert_eq!(joined(&stored).root(), b.replica.store().root(), "round {round}");
        }
    }
}

#[test]
fn merged_delta_drops_overwritten_values_and_keeps_removals() {
    let mut stepped = SteppedReplica::start("a", 32, 1);
    (0..5).for_each(|key| drop(set(&mut stepped, key, 100)));
    let (base, mut deltas) = (take_delta(&mut stepped), Vec::new());
    for round in 0..40 {
        set(&mut stepped, round % 2, 100 + round);
        deltas.extend(take_delta(&mut stepped));
    }
    let merged = stepped.replica.merge_parts(&deltas).expect("the deltas are valid");
    assert!(merged.len() < 400, "{} bytes for two values", merged.len());
    assert_eq!(joined(base.iter().chain([&merged])).root(), stepped.replica.store().root());
    assert!(stepped.replica.merge_parts(&[vec![0xff]]).is_err());
}

#[test]
fn scan_covers_the_state_in_bounded_steps_at_any_replica() {
    const STEP_BYTES: usize = 4_000;
    let mut replicas = [1, 2, 3].map(|seed| SteppedReplica::start(&format!("r{seed}"), 32, seed));
    for key in 0..300 {
        let frames = set(&mut replicas[key % 3], key % 200, 10 + key);
        replicas.iter_mut().for_each(|it| drop(it.call(1, |replica, turn| replica.receive(&frames, turn))));
    }
    let (mut cursors, mut chunks) = (vec![None], Vec::new());
    for replica in replicas.iter().map(|it| &it.replica).cycle() {
        let scanned = Replica::scan(replica, cursors.last().and_then(Option::as_deref), STEP_BYTES);
        assert!(scanned.parts.iter().map(|part| part.chunk.len()).sum::<usize>() <= STEP_BYTES);
        chunks.extend(scanned.parts.into_iter().map(|part| part.chunk));
        let Some(next) = scanned.next else { break };
        cursors.push(Some(next));
    }
    assert!(cursors.len() > 10 && cursors[1..].is_sorted_by(|one, next| one > next), "{cursors:?}");
    assert_eq!(joined(&chunks).root(), replicas[0].replica.store().root());
}
