//! Tests the compaction of a shared store, whose steps any instance may take or abandon.

use dayfly_common::storage::ReceivedStamps;
use dayfly_common::storage::shared::{CompactionSource, ScannedParts, StepStart};

use super::*;

type Checkpoints = KeyValueCheckpoints<MockKeyValueStore>;

/// A replica's state, whose scan returns at most `step_dots` dots at a time.
pub(super) struct ModelReplica {
    pub(super) dots: Dots,
    step_dots: usize,
}

impl ModelReplica {
    fn merge_loaded(&mut self, loaded: &LoadedValues) {
        loaded.parts.iter().chain(&loaded.deltas).for_each(|(_, chunk)| drop(join(&mut self.dots, &decode(chunk))));
    }
}

fn cursor_of((writer, seq): (u8, u32)) -> String {
    format!("{writer:02x}-{seq:08x}")
}

impl CompactionSource for ModelReplica {
    fn merge(&mut self, chunks: &[Vec<u8>]) -> Result<Vec<u8>, String> {
        let named = chunks.iter().flat_map(|chunk| decode(chunk).into_keys());
        Ok(encode(&named.map(|dot| (dot, self.dots[&dot])).collect()))
    }

    fn state_bytes(&self) -> usize {
        6 * self.dots.len()
    }

    fn scan(&mut self, cursor: Option<&str>, _: usize) -> ScannedParts {
        let mut rest = self.dots.iter().rev().skip_while(|(dot, _)| cursor.is_some_and(|it| *cursor_of(**dot) > *it));
        let dots: Dots = rest.by_ref().take(self.step_dots).map(|(dot, live)| (*dot, *live)).collect();
        let key = dots.keys().next().map(|dot| cursor_of(*dot)).unwrap_or_default();
        ScannedParts {
            parts: vec![BundlePart { key, chunk: encode(&dots) }],
            next: rest.next().map(|it| cursor_of(*it.0)),
        }
    }
}

pub(super) fn working_store() -> MockKeyValueStore {
    seeded_store(1, false)
}

pub(super) fn seeded_store(seed: u64, fails: bool) -> MockKeyValueStore {
    MockKeyValueStore { values: Rc::default(), rng: Rc::new(RefCell::new(Rng::new(seed))), fails, is_directory: false }
}

/// Replaces the known values with this state.
pub(super) fn rewrite(checkpoints: &Checkpoints, dots: Dots) {
    checkpoints.replace_all();
    assert!(block_on(step(checkpoints, &mut ModelReplica { dots, step_dots: usize::MAX }, 0)).unwrap());
}

pub(super) async fn start(
    store: &MockKeyValueStore,
    name: &str,
    step_dots: usize,
) -> Result<(Checkpoints, ModelReplica), String> {
    let (checkpoints, mut replica) = (store.open(name), ModelReplica { dots: Dots::new(), step_dots });
    replica.merge_loaded(&checkpoints.load().await?);
    Ok((checkpoints, replica))
}

/// Takes a step if one is due, and returns whether it stored one.
pub(super) async fn step(checkpoints: &Checkpoints, replica: &mut ModelReplica, now_ms: u64) -> Result<bool, String> {
    while checkpoints.wants_step() {
        match checkpoints.begin_step(now_ms).await? {
            StepStart::Idle | StepStart::Busy => break,
            StepStart::Behind => replica.merge_loaded(&checkpoints.load_new().await?),
            StepStart::Locked(locked) => {
                return checkpoints.commit_step(checkpoints.build_step(locked, replica)?).await.map(|()| true);
            }
        }
    }
    Ok(false)
}

/// Runs one instance. Its clock is random, so the lock often fails to exclude another.
pub(super) async fn write_and_compact(
    store: MockKeyValueStore,
    acknowledged: Rc<RefCell<Dots>>,
    number: u8,
) -> Result<(), String> {
    let draw = |bound| store.rng.borrow_mut().below(bound);
    let before = acknowledged.borrow().clone();
    let (checkpoints, mut replica) = start(&store, &format!("i{number}"), 20 + draw(200) as usize).await?;
    assert_eq!(missing_dots(&replica.dots, &before), vec![], "a concurrent compaction hid writes from the load");
    for seq in 1..u32::try_from(draw(60)).expect("it is small") {
        let mut write = Dots::from([((number, seq), true)]);
        write.extend(replica.dots.keys().nth(draw(600) as usize).map(|dot| (*dot, false)));
        join(&mut replica.dots, &write);
        if checkpoints.store_delta(delta(&write), true).await.is_ok() {
            join(&mut acknowledged.borrow_mut(), &write);
        }
        if draw(30) == 0 {
            checkpoints.replace_all();
        }
        drop(step(&checkpoints, &mut replica, draw(20_000)).await);
    }
    Ok(())
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 20, ..ProptestConfig::default() })]

    /// Every fifth instance compacts as older versions do.
    #[test]
    fn acknowledged_writes_survive_concurrent_and_abandoned_steps(seed in any::<u64>(), fails in any::<bool>()) {
        check_interleavings(&seeded_store(seed, fails), |store, acknowledged, number| match number % 5 {
            0 => Box::pin(rewrite_as_older_version(store, number)),
            _ => Box::pin(async move { drop(write_and_compact(store, acknowledged, number).await) }),
        })?;
    }
}

/// Stores the whole state as a checkpoint, and deletes all that it has loaded.
async fn rewrite_as_older_version(store: MockKeyValueStore, number: u8) {
    let Ok(mut loaded_keys) = store.keys().await else { return };
    loaded_keys.retain(|key| !key.contains(":lock:"));
    let Ok((checkpoints, replica)) = start(&store, &format!("i{number}"), 0).await else { return };
    let parts = vec![BundlePart { key: "00-0".to_owned(), chunk: encode(&replica.dots) }];
    if checkpoints.store_checkpoint(SavedParts { version: 1, parts }).await.is_ok() {
        for key in loaded_keys {
            drop(store.delete(&key).await);
        }
    }
}

/// Stores a finished pass over `count` dots.
fn store_base(store: &MockKeyValueStore, count: u32, step_dots: usize) {
    let (checkpoints, mut replica) = block_on(start(store, "base", step_dots)).unwrap();
    replica.dots.extend((1..=count).map(|seq| ((0, seq), true)));
    checkpoints.replace_all();
    while block_on(step(&checkpoints, &mut replica, 0)).unwrap() {}
}

#[test]
fn stored_bytes_per_write_do_not_grow_with_the_state() {
    const WRITES: u32 = 2_000;
    let written = [2_000, 50_000].map(|count| {
        let store = working_store();
        store_base(&store, count, 10_000);
        let (checkpoints, mut replica) = block_on(start(&store, "i", 10_000)).unwrap();
        let mut seen: BTreeSet<String> = store.values.borrow().keys().cloned().collect();
        let mut written = 0;
        for seq in 1..=WRITES {
            let write = Dots::from([((1, seq), true), ((0, seq), false)]);
            join(&mut replica.dots, &write);
            block_on(checkpoints.store_delta(delta(&write), true)).unwrap();
            while block_on(step(&checkpoints, &mut replica, 0)).unwrap() {}
            let values = store.values.borrow();
            written += values.iter().filter(|(key, _)| seen.insert((*key).clone())).map(|it| it.1.len()).sum::<usize>();
            assert!(values.len() <= WRITES_MAX + 6, "{} values", values.len());
        }
        assert_eq!(state_of(&store), replica.dots);
        written / WRITES as usize
    });
    // A delta has 39 bytes.
    assert!(written.iter().all(|bytes| *bytes < 4 * 39), "{written:?} bytes per write");
}

#[test]
fn instances_that_take_one_step_each_finish_a_pass() {
    let store = working_store();
    store_base(&store, 1_000, 100);
    let old_keys = BTreeSet::from_iter(store.values.borrow().keys().cloned());
    let state = state_of(&store);
    for number in 0..10 {
        let (checkpoints, mut replica) = block_on(start(&store, &format!("i{number}"), 100)).unwrap();
        if number == 0 {
            checkpoints.replace_all();
        }
        assert!(block_on(step(&checkpoints, &mut replica, 0)).unwrap(), "step {number}");
    }
    assert!(!block_on(start(&store, "last", 100)).unwrap().0.wants_step());
    assert!(store.values.borrow().keys().all(|key| !old_keys.contains(key)));
    assert_eq!(store.values.borrow().len(), 10);
    assert_eq!(state_of(&store), state);
}

#[test]
fn one_instance_compacts_and_the_others_forget_what_it_deleted() {
    let store = working_store();
    store_base(&store, 10_000, 10_000);
    let writer = KeyValueCheckpoints::new(store.clone(), "c", "writer");
    (1..100).for_each(|seq| drop(block_on(writer.store_delta(delta(&Dots::from([((1, seq), true)])), true))));
    let [(first, mut replica), (second, _)] = ["a", "b"].map(|name| block_on(start(&store, name, 10_000)).unwrap());
    let Ok(StepStart::Locked(locked)) = block_on(first.begin_step(0)) else { panic!("a merge is due") };
    assert!(matches!(block_on(second.begin_step(1_000)), Ok(StepStart::Busy)));
    block_on(first.commit_step(first.build_step(locked, &mut replica).unwrap())).unwrap();
    assert!(matches!(block_on(second.begin_step(1_000)), Ok(StepStart::Idle)));
    assert_eq!(store.values.borrow().len(), 2);
}

#[test]
fn lock_of_a_dropped_instance_expires_and_is_deleted() {
    let store = working_store();
    let [(dropped, _), (next, mut replica)] = ["a", "b"].map(|name| block_on(start(&store, name, 10)).unwrap());
    dropped.replace_all();
    next.replace_all();
    assert!(matches!(block_on(dropped.begin_step(0)), Ok(StepStart::Locked(_))));
    assert!(block_on(step(&next, &mut replica, 2_000)).unwrap());
    assert!(store.values.borrow().keys().all(|key| !key.contains("lock")));
}

#[test]
fn pass_is_due_after_a_large_deletion_or_a_fold() {
    let store = working_store();
    store_base(&store, 10_000, 10_000);
    let wants_step = |state_bytes, is_retired: bool| {
        let (checkpoints, _) = block_on(start(&store, "i", 10_000)).unwrap();
        checkpoints.check_outdated(state_bytes, |named| if is_retired { named.to_vec() } else { Vec::new() });
        checkpoints.wants_step()
    };
    assert_eq!([wants_step(50_000, false), wants_step(10_000, false), wants_step(50_000, true)], [false, true, true]);
}

#[test]
fn instance_that_rejects_a_planned_value_does_not_continue_the_pass() {
    let store = working_store();
    store_base(&store, 300, 100);
    let (state, rejected) = (state_of(&store), store.values.borrow().keys().next().cloned().unwrap());
    let (first, mut replica) = block_on(start(&store, "a", 100)).unwrap();
    first.replace_all();
    block_on(step(&first, &mut replica, 0)).unwrap();

    let older = KeyValueCheckpoints::new(store.clone(), "c", "b");
    let (mut loaded, mut partial) =
        (block_on(older.load()).unwrap(), ModelReplica { dots: Dots::new(), step_dots: 100 });
    loaded.parts.retain(|(key, _)| *key != rejected);
    older.preserve(&rejected);
    partial.merge_loaded(&loaded);
    assert!(partial.dots.len() < state.len());
    while block_on(step(&older, &mut partial, 0)).unwrap() {}
    while block_on(step(&first, &mut replica, 0)).unwrap() {}
    assert_eq!(state_of(&store), state);
}

#[test]
fn reread_skips_the_values_whose_frames_have_arrived() {
    let (store, mut received) = (working_store(), ReceivedStamps::default());
    let [reader, heard, unheard] = ["r", "h", "u"].map(|name| block_on(start(&store, name, 1)).unwrap().0);
    let write = |to: &Checkpoints, dot| block_on(to.store_delta(delta(&Dots::from([(dot, true)])), true)).unwrap();
    write(&heard, (1, 1));
    received.note(&write(&heard, (1, 2)).unwrap());
    write(&heard, (1, 3));
    write(&unheard, (2, 1));
    let mut replica = ModelReplica { dots: Dots::new(), step_dots: 1 };
    replica.merge_loaded(&block_on(reader.load_missed(&received)).unwrap());
    assert_eq!(Vec::from_iter(replica.dots.into_keys()), [(1, 3), (2, 1)]);
}

fn stored_bytes(store: &MockKeyValueStore) -> usize {
    store.values.borrow().values().map(Vec::len).sum()
}

fn start_siblings(store: &MockKeyValueStore) -> Vec<(Checkpoints, ModelReplica)> {
    (0..8).map(|number| block_on(start(store, &format!("i{number}"), 40_000)).unwrap()).collect()
}

/// Makes each instance remove 60 dots of the base, and take the steps that are due.
fn write_round(instances: &mut [(Checkpoints, ModelReplica)], round: u32) {
    for (checkpoints, replica) in instances {
        let write: Dots = (1..=60).map(|seq| ((0, round * 60 + seq), false)).collect();
        join(&mut replica.dots, &write);
        let part = BundlePart { key: "00-delta".to_owned(), chunk: encode(&write) };
        block_on(checkpoints.store_delta(vec![part], true)).unwrap();
        while block_on(step(checkpoints, replica, 0)).unwrap() {}
    }
}

#[test]
fn outdated_data_does_not_grow_with_the_number_of_running_instances() {
    let store = working_store();
    store_base(&store, 40_000, 40_000);
    let (base_bytes, mut instances) = (stored_bytes(&store), start_siblings(&store));
    for round in 0..300 {
        write_round(&mut instances, round);
        let bytes = stored_bytes(&store);
        assert!(bytes < 5 * base_bytes / 2, "{bytes} bytes for {base_bytes} in round {round}");
    }
}

#[test]
fn running_instances_finish_the_pass_of_a_dropped_one() {
    let store = working_store();
    store_base(&store, 40_000, 40_000);
    let mut instances = start_siblings(&store);
    let (dropped, mut replica) = block_on(start(&store, "dropped", 100)).unwrap();
    dropped.replace_all();
    block_on(step(&dropped, &mut replica, 0)).unwrap();
    let plan = store.values.borrow().keys().find(|key| key.contains(":plan:")).cloned().unwrap();
    (0..260).for_each(|round| write_round(&mut instances, round));
    assert!(!store.values.borrow().contains_key(&plan), "the store has grown to {} bytes", stored_bytes(&store));
}

#[test]
fn pass_of_a_sibling_is_read_only_once_it_has_stopped_advancing() {
    let store = working_store();
    store_base(&store, 1_000, 100);
    let [(first, mut replica), (second, _)] = ["a", "b"].map(|name| block_on(start(&store, name, 100)).unwrap());
    first.replace_all();
    second.replace_all();
    for _ in 0..3 {
        assert!(block_on(step(&first, &mut replica, 0)).unwrap());
        assert!(matches!(block_on(second.begin_step(0)), Ok(StepStart::Busy)));
    }
    assert!(matches!(block_on(second.begin_step(0)), Ok(StepStart::Behind)));
}

#[test]
fn small_deltas_of_siblings_are_not_read_because_of_a_large_merged_one() {
    let store = working_store();
    store_base(&store, 100_000, 100_000);
    let [(merger, mut replica), (sibling, _)] = ["m", "s"].map(|name| block_on(start(&store, name, 1)).unwrap());
    for round in 0..32 {
        let write: Dots = (1..=1_000).map(|seq| ((0, round * 1_000 + seq), false)).collect();
        let part = BundlePart { key: "00-delta".to_owned(), chunk: encode(&write) };
        block_on(merger.store_delta(vec![part], true)).unwrap();
    }
    assert!(block_on(step(&merger, &mut replica, 0)).unwrap());
    for (writer, checkpoints, count) in [(1, &merger, 32), (2, &sibling, 200)] {
        for seq in 1..=count {
            block_on(checkpoints.store_delta(delta(&Dots::from([((writer, seq), true)])), true)).unwrap();
        }
    }
    assert!(matches!(block_on(merger.begin_step(0)), Ok(StepStart::Locked(_))));
}

#[test]
fn pass_is_loaded_in_ascending_order() {
    let store = working_store();
    store_base(&store, 1_000, 100);
    let loaded = block_on(KeyValueCheckpoints::new(store, "c", "i").load()).unwrap();
    let dots = Vec::from_iter(loaded.parts.iter().flat_map(|(_, chunk)| decode(chunk).into_keys()));
    assert!(dots.len() == 1_000 && dots.is_sorted(), "{dots:?}");
}
