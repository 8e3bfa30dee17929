//! Tests the journals of a directory, and its migration from the part files of older binaries.

use dayfly_common::storage::journal;
use proptest::test_runner::RngSeed;
use sha2::{Digest, Sha256};

use super::shared::{seeded_store, start, step, write_and_compact};
use super::*;

fn directory(seed: u64, fails: bool) -> MockKeyValueStore {
    MockKeyValueStore { is_directory: true, ..seeded_store(seed, fails) }
}

fn names(store: &MockKeyValueStore) -> Vec<String> {
    store.values.borrow().keys().cloned().collect()
}

fn add(store: &MockKeyValueStore, path: &str, contents: impl Into<Vec<u8>>) {
    store.values.borrow_mut().insert(path.to_owned(), contents.into());
}

fn dots_of(writers: impl IntoIterator<Item = u8>) -> Dots {
    writers.into_iter().map(|writer| ((writer, 1), true)).collect()
}

/// Adds a file that holds one write, and returns its path.
fn add_part(store: &MockKeyValueStore, subdirectory: &str, writer: u8, extension: &str) -> String {
    let (path, chunk) = (format!("{subdirectory}{writer:032x}-0.{extension}"), encode(&dots_of([writer])));
    add(store, &path, [b"dayfly-part-1\n", &Sha256::digest(&chunk)[..], &chunk].concat());
    path
}

/// Adds what a killed `dayfly up` has left. It has the writes of the writers 100 to 103.
fn add_old_cluster(store: &MockKeyValueStore) {
    add(store, "lock", "7 data\n");
    add(store, "local-1/lock", "7 local-1\n");
    add(store, "local-2~7.0/lock", "7 local-2\n");
    add(store, "local-2~7.0/commit", "");
    add(store, "local-3/lock", "7 local-3\n");
    for (subdirectory, writer, extension) in [
        ("local-1/", 100, "part"),
        ("local-1/", 101, "part"),
        ("local-1/", 199, "torn"),
        ("local-2~7.0/", 101, "part"),
        ("local-2~7.0/", 102, "part"),
        ("local-2~7.0/", 103, "torn"),
    ] {
        add_part(store, subdirectory, writer, extension);
    }
}

fn compact(store: &MockKeyValueStore) {
    let (checkpoints, mut replica) = block_on(start(store, "compactor", 2)).unwrap();
    while block_on(step(&checkpoints, &mut replica, u64::MAX)).unwrap() {}
}

fn records() -> impl Strategy<Value = Vec<Vec<BundlePart>>> {
    let part =
        prop::collection::vec(1..=u8::MAX, 0..700).prop_map(|chunk| BundlePart { key: "01-delta".into(), chunk });
    prop::collection::vec(prop::collection::vec(part, 1..3), 2..4)
}

fn journal_of(records: &[Vec<BundlePart>]) -> Vec<u8> {
    records.iter().cloned().flat_map(journal::encode).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 12, ..ProptestConfig::default() })]

    /// Each start seals the journals of the running instances.
    #[test]
    fn acknowledged_writes_survive_kills_failures_and_the_migration(seed: u64, fails: bool, is_old: bool) {
        let store = directory(seed, fails);
        if is_old {
            add_old_cluster(&store);
        }
        check_interleavings(&store, |store, acknowledged, number| {
            Box::pin(async move { drop(write_and_compact(store, acknowledged, number).await) })
        })?;
    }

    #[test]
    fn unfinished_append_is_ignored(records in records()) {
        let earlier = &records[..records.len() - 1];
        let (file, begin) = (journal_of(&records), journal_of(earlier).len());
        prop_assert_eq!(journal::decode(&file, None), Some(records.concat()));
        for end in begin..file.len() {
            prop_assert_eq!(journal::decode(&file[..end], None), Some(earlier.concat()));
        }
        for sector in begin / 512..file.len().div_ceil(512) {
            let mut torn = file.clone();
            torn[begin.max(512 * sector)..file.len().min(512 * (sector + 1))].fill(0);
            prop_assert_eq!(journal::decode(&torn, None), Some(earlier.concat()));
        }
    }

    #[test]
    fn damage_is_not_taken_for_an_unfinished_append(records in records()) {
        let file = journal_of(&records);
        for at in 0..file.len() {
            let mut flipped = file.clone();
            flipped[at] ^= 1 << (at % 8);
            prop_assert_eq!(journal::decode(&flipped, None), None);
            prop_assert_eq!(journal::decode(&file[..at], Some(file.len())), None);
        }
        let mut wiped = [file.clone(), file.clone()].concat();
        wiped[journal_of(&records[..1]).len()..file.len()].fill(0);
        prop_assert_eq!(journal::decode(&wiped, None), None);
    }
}

#[test]
fn writes_are_appended_and_compacted_by_their_bytes() {
    let store = directory(1, false);
    let (checkpoints, mut replica) = block_on(start(&store, "i", usize::MAX)).unwrap();
    let (mut steps, mut bytes_max) = (0, 0);
    for _ in 0..200 {
        let write: Dots = (0..500).map(|seq| ((1, seq), true)).collect();
        join(&mut replica.dots, &write);
        block_on(checkpoints.store_delta(delta(&write), true)).unwrap();
        steps += usize::from(block_on(step(&checkpoints, &mut replica, 0)).unwrap());
        bytes_max = bytes_max.max(store.values.borrow().values().map(Vec::len).sum());
        assert!(names(&store).len() <= 2);
    }
    assert!(steps == 3 && bytes_max < 600_000, "{steps} steps, {bytes_max} bytes");
    assert_eq!(state_of(&store), replica.dots);
}

#[test]
fn failed_append_moves_to_a_new_journal_and_deleted_files_are_written_again() {
    let store = directory(1, false);
    let (checkpoints, mut replica) = block_on(start(&store, "i", usize::MAX)).unwrap();
    for writer in 1..=2 {
        store.values.borrow_mut().clear();
        join(&mut replica.dots, &dots_of([writer]));
        block_on(checkpoints.store_delta(delta(&dots_of([writer])), true)).unwrap();
    }
    assert_eq!(state_of(&store), dots_of([2]));
    assert!(block_on(step(&checkpoints, &mut replica, 0)).unwrap());
    assert_eq!(state_of(&store), dots_of(1..=2));
}

#[test]
fn subdirectories_of_replicas_are_replaced_and_others_are_kept() {
    let store = directory(1, false);
    add_old_cluster(&store);
    add(&store, "local-9/lock", "7 local-1\n");
    add(&store, "films/new.part", "");
    add(&store, "local-8/lock", "8 local-8\n");
    let of_node = add_part(&store, "local-8/", 105, "part");
    let copied = add_part(&store, "local-9/", 104, "part");
    compact(&store);
    let others = Vec::from_iter(names(&store).into_iter().filter(|name| !name.starts_with("dayfly+c+state+")));
    assert_eq!(others, ["films/new.part", &of_node, "local-8/lock", &copied, "local-9/lock", "lock"]);
    store.values.borrow_mut().retain(|path, _| !path.contains('/'));
    assert_eq!(state_of(&store), dots_of(100..=105));
}

#[test]
fn corrupt_part_with_an_intact_copy_does_not_count() {
    for at in [0, 20, 50] {
        let store = directory(1, false);
        add_old_cluster(&store);
        let path = add_part(&store, "local-1/", 101, "part");
        store.values.borrow_mut().get_mut(&path).unwrap()[at] ^= 1;
        compact(&store);
        assert_eq!((state_of(&store), names(&store).contains(&path)), (dots_of(100..=103), false));
    }
}

#[test]
fn step_of_a_sibling_is_read_together_with_its_open_journal() {
    let store = directory(1, false);
    let (reader, (writer, mut replica)) = (store.open("reader"), block_on(start(&store, "writer", 1)).unwrap());
    replica.dots = dots_of(1..=2);
    writer.replace_all();
    assert!(block_on(step(&writer, &mut replica, 0)).unwrap());
    let overwrite = Dots::from([((1, 1), false), ((1, 2), true)]);
    join(&mut replica.dots, &overwrite);
    block_on(writer.store_delta(delta(&overwrite), true)).unwrap();
    let loaded = block_on(reader.load_new()).unwrap();
    assert!(loaded.chunks().any(|chunk| decode(chunk).contains_key(&(1, 2))));
}

#[test]
fn key_rotation_also_replaces_the_steps_of_an_interrupted_pass() {
    let store = directory(1, false);
    let (killed, mut replica) = block_on(start(&store, "killed", 1)).unwrap();
    replica.dots = dots_of(1..=3);
    block_on(killed.store_delta(delta(&replica.dots), true)).unwrap();
    killed.replace_all();
    assert!(block_on(step(&killed, &mut replica, 0)).unwrap());
    let (next, mut replica) = block_on(start(&store, "next", 1)).unwrap();
    next.replace_all();
    while block_on(step(&next, &mut replica, 0)).unwrap() {}
    assert!(names(&store).iter().all(|name| !name.contains("killed")), "{:?}", names(&store));
    assert_eq!(state_of(&store), dots_of(1..=3));
}

#[test]
fn subdirectory_of_a_node_is_never_loaded() {
    let store = directory(1, false);
    add_part(&store, "", 1, "part");
    let nested = add_part(&store, "node-2/", 2, "part");
    compact(&store);
    assert_eq!(state_of(&store), dots_of([1]));
    assert_eq!(Vec::from_iter(names(&store).into_iter().filter(|name| name.ends_with(".part"))), [nested]);
}

#[test]
fn damaged_file_names_its_writer() {
    let store = directory(1, false);
    store_one_write(&store.open("i"), 1);
    add_part(&store, "", 2, "part");
    store.values.borrow_mut().values_mut().for_each(|file| *file.last_mut().unwrap() ^= 1);
    let broken = block_on(store.open("reader").load()).unwrap().broken;
    let part_keys = Vec::from_iter(broken.into_iter().filter_map(|it| it.part_key));
    assert_eq!(part_keys, [format!("{:032x}-0", 2), "01-0".to_owned()]);
}

#[test]
fn another_database_does_not_pass_for_an_empty_one() {
    for (path, cause) in [("dayfly+other+state+1-0", "the cluster other"), ("node-1/dayfly+c+state+1-0", "node-1/")] {
        let store = directory(1, false);
        add(&store, path, "");
        let error = block_on(store.open("i").load()).unwrap_err();
        assert!(error.contains(cause), "{error}");
    }
}
