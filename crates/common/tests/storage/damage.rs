//! Tests the checksums of stored values, and the check that ends a recovery.

use dayfly_common::storage::recovery::{self, BootstrappedState, Damage};
use proptest::test_runner::RngSeed;

use super::shared::{start, step};
use super::*;

/// Stores deltas, a checkpoint, and the plan and first step of a pass that omits the checkpoint.
fn store_every_kind(dots: &Dots) -> MockKeyValueStore {
    let store = working_store();
    let (checkpoints, mut replica) = block_on(start(&store, "i", 1)).unwrap();
    replica.dots.clone_from(dots);
    for is_complete in [false, true] {
        block_on(checkpoints.store_delta(delta(dots), is_complete)).unwrap();
    }
    store_one_write(&KeyValueCheckpoints::new(store.clone(), "c", "other"), 1);
    checkpoints.replace_all();
    block_on(step(&checkpoints, &mut replica, 0)).unwrap();
    store
}

/// Returns every truncation of `value`, and every result of flipping one bit.
fn damaged_forms(value: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let flipped = (0..8 * value.len()).map(|bit| {
        let mut bytes = value.to_vec();
        bytes[bit / 8] ^= 1 << (bit % 8);
        bytes
    });
    (0..value.len()).map(|length| value[..length].to_vec()).chain(flipped)
}

fn load_alone(key: &str, value: Vec<u8>) -> LoadedValues {
    let store = working_store();
    store.values.borrow_mut().insert(key.to_owned(), value);
    block_on(KeyValueCheckpoints::new(store, "c", "reader").load()).unwrap()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 8, ..ProptestConfig::default() })]

    #[test]
    fn every_flipped_bit_and_truncation_is_detected(dots in prop::collection::btree_map(any::<(u8, u32)>(), any::<bool>(), 2..4)) {
        let values = store_every_kind(&dots).values.take();
        for (key, value) in values.iter().filter(|(key, _)| key.contains(":state:")) {
            prop_assert_eq!(load_alone(key, value.clone()).broken.len(), 0);
            for damaged in damaged_forms(value) {
                prop_assert_eq!(load_alone(key, damaged), only_corrupt(key));
            }
        }
    }
}

#[test]
fn damaged_plan_deletes_nothing() {
    let store = store_every_kind(&Dots::from([((2, 1), true), ((2, 2), true)]));
    let is_unplanned = |key: &&String| key.contains(":other-");
    let unplanned = store.values.borrow().keys().find(is_unplanned).cloned().unwrap();
    store.values.borrow_mut().iter_mut().find(|(key, _)| key.contains(":plan:")).unwrap().1.extend(unplanned.bytes());
    let (checkpoints, mut replica) = block_on(start(&store, "next", 1)).unwrap();
    while store.values.borrow().keys().any(|key| key.contains(":plan:")) {
        assert!(block_on(step(&checkpoints, &mut replica, 0)).unwrap());
    }
    assert!(store.values.borrow().contains_key(&unplanned));
}

#[test]
fn reread_of_a_damaged_value_keeps_failing() {
    let store = working_store();
    let (reader, _) = block_on(start(&store, "reader", 1)).unwrap();
    store_one_write(&KeyValueCheckpoints::new(store.clone(), "c", "writer"), 1);
    store.values.borrow_mut().values_mut().for_each(|value| value.truncate(1));
    for _ in 0..2 {
        assert!(block_on(reader.load_new()).unwrap_err().contains("state:writer-"));
    }
}

/// A state that has the writers and chunks with these names.
struct NamedState(&'static [&'static str]);

impl BootstrappedState for NamedState {
    fn has_writer(&mut self, part_key: Option<&str>) -> bool {
        self.0.iter().any(|name| part_key.is_none_or(|key| key == *name))
    }

    fn has_seen(&mut self, chunk: &[u8]) -> bool {
        self.0.iter().any(|name| name.as_bytes() == chunk)
    }
}

#[test]
fn recovery_needs_the_damaged_writer_and_all_intact_data() {
    let damaged = [Damage { part_key: Some("writer".to_owned()), ..Damage::corrupt("the file") }];
    let check = |names| recovery::check(&mut NamedState(names), &damaged, [&b"intact"[..]].into_iter());
    assert_eq!(check(&["writer", "intact"]), Ok(()));
    for lacking in [&[][..], &["writer"], &["intact"]] {
        assert!(check(lacking).unwrap_err().starts_with("the file is corrupt"));
    }
}
