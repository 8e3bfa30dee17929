//! Tests the storage protocol with concurrent instances, random interleavings, crashes and store
//! failures.
//!
//! The component is modeled as a set of dots that are live or removed, where removal wins on a
//! join.

mod damage;
mod directory;
mod shared;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use dayfly_common::Rng;
use dayfly_common::storage::{
    BUNDLE_BYTES_MAX, BundlePart, CorruptValue, KeyValueBackend, KeyValueCheckpoints, LoadedValues, SavedParts,
    WRITES_MAX,
};
use proptest::prelude::*;

use self::shared::{rewrite, working_store};

type Dots = BTreeMap<(u8, u32), bool>;

fn join(into: &mut Dots, from: &Dots) -> BTreeSet<(u8, u32)> {
    let mut changed = BTreeSet::new();
    for (dot, live) in from {
        let known = into.get(dot).copied();
        if known.is_none() || (known == Some(true) && !live) {
            into.insert(*dot, *live);
            changed.insert(*dot);
        }
    }
    changed
}

fn encode(dots: &Dots) -> Vec<u8> {
    dots.iter()
        .flat_map(|((writer, seq), live)| [vec![*writer, u8::from(*live)], seq.to_le_bytes().into()].concat())
        .collect()
}

/// Builds the parts that `journal.take` would return for these changes.
fn delta(dots: &Dots) -> Vec<BundlePart> {
    let part = |(dot, live): (&(u8, u32), &bool)| BundlePart {
        key: format!("{:02x}-delta", dot.0),
        chunk: encode(&Dots::from([(*dot, *live)])),
    };
    dots.iter().map(part).collect()
}

fn decode(bytes: &[u8]) -> Dots {
    let dot = |bytes: &[u8]| ((bytes[0], u32::from_le_bytes(bytes[2..].try_into().expect("4 bytes"))), bytes[1] == 1);
    bytes.chunks(6).map(dot).collect()
}

/// A shared mock store. Each operation yields before and after it takes effect. If `fails` is set,
/// it may fail at either point.
#[derive(Clone)]
struct MockKeyValueStore {
    values: Rc<RefCell<BTreeMap<String, Vec<u8>>>>,
    rng: Rc<RefCell<Rng>>,
    fails: bool,
    is_directory: bool,
}

/// A future that yields once, so that other tasks can run.
struct YieldOnce(bool);

impl Future for YieldOnce {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<()> {
        if std::mem::replace(&mut self.0, true) { Poll::Ready(()) } else { Poll::Pending }
    }
}

impl MockKeyValueStore {
    fn open(&self, instance: &str) -> KeyValueCheckpoints<Self> {
        let open = if self.is_directory { KeyValueCheckpoints::in_directory } else { KeyValueCheckpoints::new };
        open(self.clone(), "c", instance)
    }

    async fn operate<T>(&self, operate: impl FnOnce(&mut BTreeMap<String, Vec<u8>>) -> T) -> Result<T, String> {
        YieldOnce(false).await;
        let fault = if self.fails { self.rng.borrow_mut().below(40) } else { 2 };
        if fault == 0 {
            return Err("failed before taking effect".to_owned());
        }
        let done = operate(&mut self.values.borrow_mut());
        YieldOnce(false).await;
        if fault == 1 { Err("failed after taking effect".to_owned()) } else { Ok(done) }
    }
}

impl KeyValueBackend for MockKeyValueStore {
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        self.operate(|values| values.get(key).cloned()).await
    }

    async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), String> {
        self.operate(|values| assert!(values.insert(key.to_owned(), value).is_none(), "{key} is overwritten")).await
    }

    async fn delete(&self, key: &str) -> Result<(), String> {
        self.operate(|values| drop(values.remove(key))).await
    }

    async fn keys(&self) -> Result<Vec<String>, String> {
        if self.is_directory {
            return self.keys_in("").await;
        }
        self.operate(|values| values.keys().cloned().collect()).await
    }

    async fn keys_in(&self, subdirectory: &str) -> Result<Vec<String>, String> {
        let name = |path: &String| Some(path.strip_prefix(subdirectory)?.split_inclusive('/').next()?.to_owned());
        self.operate(|values| Vec::from_iter(values.keys().filter_map(name).collect::<BTreeSet<_>>())).await
    }

    /// Writes in two steps, so that a kill or a failure can tear the record.
    async fn append(&self, key: &str, bytes: Vec<u8>) -> Result<(), String> {
        let (first, second) = bytes.split_at(self.rng.borrow_mut().below(bytes.len() as u64) as usize);
        let missing = || "the file does not exist".to_owned();
        self.operate(|values| values.get_mut(key).map(|file| file.extend(first))).await?.ok_or_else(missing)?;
        // An open file follows a renaming.
        let names = [key.to_owned(), key.replace("+journal+", "+sealed+")];
        self.operate(|values| {
            names.iter().for_each(|it| values.get_mut(it).into_iter().for_each(|file| file.extend(second)))
        })
        .await?;
        self.operate(|values| values.get(key).map(drop)).await?.ok_or_else(missing)
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), String> {
        self.operate(|values| drop(values.remove(from).map(|file| values.insert(to.to_owned(), file)))).await
    }
}

/// Polls a future to completion without running other tasks.
fn block_on<T>(future: impl Future<Output = T>) -> T {
    let mut future = Box::pin(future);
    loop {
        if let Poll::Ready(done) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return done;
        }
    }
}

/// Returns the state that a new instance would load now.
fn state_of(store: &MockKeyValueStore) -> Dots {
    let copy = MockKeyValueStore { values: Rc::new((*store.values).clone()), fails: false, ..store.clone() };
    let loaded = block_on(copy.open("reader").load()).expect("this store works");
    assert_eq!(loaded.broken, []);
    let mut dots = Dots::new();
    for chunk in loaded.parts.iter().chain(&loaded.deltas).map(|(_, chunk)| chunk).chain(&loaded.writes) {
        join(&mut dots, &decode(chunk));
    }
    dots
}

fn missing_dots(state: &Dots, acknowledged: &Dots) -> Vec<(u8, u32)> {
    let has = |(dot, live): (&(u8, u32), &bool)| state.get(dot).is_some_and(|known| *live || !known);
    acknowledged.iter().filter(|(dot, live)| !has((dot, live))).map(|(dot, _)| *dot).collect()
}

type Instance = Pin<Box<dyn Future<Output = ()>>>;

/// Runs instances in random order, kills some, and checks the store after each of its changes.
fn check_interleavings(
    store: &MockKeyValueStore,
    start: impl Fn(MockKeyValueStore, Rc<RefCell<Dots>>, u8) -> Instance,
) -> Result<(), TestCaseError> {
    let acknowledged = Rc::new(RefCell::new(state_of(store)));
    let mut tasks: Vec<Instance> = Vec::new();
    let mut started = 0;
    // Values are never overwritten, so the stored state changes only with their keys and sizes.
    let (mut sizes, mut state) = (Vec::new(), Dots::new());
    while started < 20 || !tasks.is_empty() {
        let draw = |bound| store.rng.borrow_mut().below(bound);
        if started < 20 && (tasks.is_empty() || (tasks.len() < 4 && draw(20) == 0)) {
            started += 1;
            tasks.push(start(store.clone(), Rc::clone(&acknowledged), started));
        }
        let index = draw(tasks.len() as u64) as usize;
        let ended = tasks[index].as_mut().poll(&mut Context::from_waker(Waker::noop())).is_ready();
        // Also kill instances at random await points.
        if ended || draw(400) == 0 {
            drop(tasks.swap_remove(index));
        }
        if !store
            .values
            .borrow()
            .iter()
            .map(|(key, value)| (key, value.len()))
            .eq(sizes.iter().map(|(key, bytes)| (key, *bytes)))
        {
            sizes = store.values.borrow().iter().map(|(key, value)| (key.clone(), value.len())).collect();
            state = state_of(store);
        }
        prop_assert_eq!(missing_dots(&state, &acknowledged.borrow()), vec![]);
    }
    Ok(())
}

#[test]
fn rejected_values_are_preserved() {
    let store = working_store();
    store_one_write(&store.open("newer"), 1);
    let checkpoints = store.open("i");
    let loaded = block_on(checkpoints.load()).expect("the store works");
    assert_eq!(loaded.parts.len(), 1);
    checkpoints.preserve(&loaded.parts[0].0);
    rewrite(&checkpoints, Dots::from([((2, 1), true)]));
    assert_eq!(state_of(&store), Dots::from([((1, 1), true), ((2, 1), true)]));
}

/// Stores a checkpoint that contains one write by `writer`.
fn store_one_write(checkpoints: &KeyValueCheckpoints<MockKeyValueStore>, writer: u8) {
    let part = BundlePart { key: format!("{writer:02x}-0"), chunk: encode(&Dots::from([((writer, 1), true)])) };
    block_on(checkpoints.store_checkpoint(SavedParts { version: 1, parts: vec![part] })).expect("it is stored");
}

#[test]
fn legacy_keys_are_replaced_by_portable_keys() {
    let store = working_store();
    store_one_write(&store.open("earlier"), 1);
    let renamed = store.values.borrow().iter().map(|(key, value)| (key.replace(':', "/"), value.clone())).collect();
    *store.values.borrow_mut() = renamed;
    let checkpoints = store.open("i");
    let loaded = block_on(checkpoints.load()).expect("the store works");
    assert!(loaded.parts.len() + loaded.writes.len() > 0 && loaded.broken.is_empty(), "legacy keys must be loaded");
    rewrite(&checkpoints, Dots::from([((1, 1), true), ((2, 1), true)]));
    for key in store.values.borrow().keys() {
        // Azure Cosmos DB rejects these characters in an id.
        assert!(!key.contains(['/', '\\', '?', '#']), "{key}");
        // DynamoDB limits an item, including its key, to 400 KB.
        assert!(key.len() + BUNDLE_BYTES_MAX < 400_000, "{key}");
    }
}

#[test]
fn foreign_values_are_preserved_and_corrupt_ones_replaced() {
    let store = working_store();
    let foreign = [("dayfly/c", "x"), ("dayfly/c/other/1", "x"), ("dayfly/cc/state/1", "x"), ("app", "x")];
    for (key, value) in foreign {
        store.values.borrow_mut().insert(key.to_owned(), value.as_bytes().to_vec());
    }
    store.values.borrow_mut().insert("dayfly/c/state/odd".to_owned(), vec![9]);
    let checkpoints = store.open("i");
    assert_eq!(block_on(checkpoints.load()).expect("the store works"), only_corrupt("dayfly/c/state/odd"));
    store_one_write(&checkpoints, 1);
    assert_eq!(store.values.borrow().len(), foreign.len() + 1);
    assert_eq!(state_of(&store), Dots::from([((1, 1), true)]));
}

fn only_corrupt(key: &str) -> LoadedValues {
    LoadedValues { broken: vec![CorruptValue { key: key.to_owned(), part_key: None }], ..LoadedValues::default() }
}

#[test]
fn legacy_write_frames_are_loaded_and_replaced() {
    let store = working_store();
    let (key, write) = ("dayfly:c:write:earlier-0", Dots::from([((1, 1), true)]));
    store.values.borrow_mut().insert(key.to_owned(), encode(&write));
    let checkpoints = store.open("i");
    assert_eq!(block_on(checkpoints.load()).expect("the store works").writes, [encode(&write)]);
    rewrite(&checkpoints, write.clone());
    assert!(!store.values.borrow().contains_key(key));
    assert_eq!(state_of(&store), write);
}

#[test]
fn load_reads_many_values_in_one_round_trip() {
    let checkpoints = working_store().open("i");
    for seq in 0..64 {
        block_on(checkpoints.store_delta(delta(&Dots::from([((1, seq), true)])), true)).expect("the store works");
    }
    let (mut load, mut polls) = (Box::pin(checkpoints.load()), 0);
    let loaded = block_on(std::future::poll_fn(|context| {
        polls += 1;
        load.as_mut().poll(context)
    }));
    assert_eq!(loaded.expect("the store works").deltas.len(), 64);
    assert!(polls < 16, "{polls} polls, two for each round trip");
}
