//! Tests key-value checkpoints with concurrent instances, random interleavings, crashes and store
//! failures.
//!
//! The component is modeled as a set of dots that are live or removed, where removal wins on a
//! join. As in the real component, each instance splits its state into parts differently.

mod damage;
mod shared;

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::future::Future;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};

use dayfly_common::Rng;
use dayfly_common::storage::{
    BUNDLE_BYTES_MAX, BundlePart, KeyValueBackend, KeyValueCheckpoints, LoadedValues, SavedParts, WRITES_MAX,
};
use proptest::prelude::*;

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

/// A model of the component's checkpointed state.
#[derive(Default)]
struct ModelComponent {
    dots: Dots,
    /// The version at which each part last changed. Each writer's dots are split into two parts at
    /// sequence number `cut`, so the key is (writer, whether it is the upper part).
    changed: BTreeMap<(u8, bool), u64>,
    version: u64,
    cut: u32,
    /// Whether the state also has a large constant part. Without it, every compaction would be a
    /// full rewrite.
    is_large: bool,
}

impl ModelComponent {
    fn join(&mut self, dots: &Dots) {
        for (writer, seq) in join(&mut self.dots, dots) {
            self.changed.insert((writer, seq >= self.cut), self.version);
        }
    }

    fn save(&mut self, since: u64) -> SavedParts {
        let mut parts = Vec::new();
        for (&(writer, is_high), _) in self.changed.iter().filter(|(_, at)| since == 0 || **at > since) {
            let all = self.dots.range((writer, 0)..=(writer, u32::MAX)).map(|(dot, live)| (*dot, *live));
            let dots: Dots = all.filter(|(dot, _)| (dot.1 >= self.cut) == is_high).collect();
            if !dots.is_empty() {
                parts.push(BundlePart { key: format!("{writer:02x}-{}", u8::from(is_high)), chunk: encode(&dots) });
            }
        }
        if self.is_large && since == 0 {
            parts.push(BundlePart { key: "large-0".to_owned(), chunk: vec![0; BUNDLE_BYTES_MAX] });
        }
        self.version += 1;
        SavedParts { version: self.version - 1, parts }
    }
}

/// A shared mock store. Each operation yields before and after it takes effect. If `fails` is set,
/// it may fail at either point.
#[derive(Clone)]
struct MockKeyValueStore {
    values: Rc<RefCell<BTreeMap<String, Vec<u8>>>>,
    rng: Rc<RefCell<Rng>>,
    fails: bool,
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
        self.operate(|values| values.keys().cloned().collect()).await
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
    let whole = MockKeyValueStore { fails: false, ..store.clone() };
    let loaded = block_on(KeyValueCheckpoints::new(whole, "c", "reader").load()).expect("this store works");
    assert_eq!(loaded.broken, Vec::<String>::new());
    let mut dots = Dots::new();
    for chunk in loaded.parts.iter().chain(&loaded.deltas).map(|(_, chunk)| chunk).chain(&loaded.writes) {
        join(&mut dots, &decode(chunk));
    }
    dots
}

/// Runs one instance: it loads the state, then writes and checkpoints at random.
async fn live(store: MockKeyValueStore, acknowledged: Rc<RefCell<Dots>>, number: u8) {
    let draw = |bound| store.rng.borrow_mut().below(bound);
    let checkpoints = KeyValueCheckpoints::new(store.clone(), "c", &format!("i{number}"));
    let cut = u32::try_from(draw(12)).expect("it is small");
    let mut component = ModelComponent { version: 1, cut, is_large: draw(4) > 0, ..ModelComponent::default() };
    let (before, loaded) = loop {
        let before = acknowledged.borrow().clone();
        match checkpoints.load().await {
            Ok(loaded) => break (before, loaded),
            // After a failed load, sometimes continue with an empty state, as a real instance may
            // when it reloads after a long pause.
            Err(_) if draw(2) == 0 => break (Dots::new(), LoadedValues::default()),
            Err(_) => {}
        }
    };
    loaded.parts.iter().for_each(|(_, part)| component.join(&decode(part)));
    checkpoints.note_version(component.save(u64::MAX).version);
    loaded.deltas.iter().for_each(|(_, delta)| component.join(&decode(delta)));
    loaded.writes.iter().for_each(|write| component.join(&decode(write)));
    assert_eq!(missing_dots(&component.dots, &before), vec![], "a concurrent compaction hid writes from the load");
    let mut seq = 0;
    for _ in 0..draw(60) {
        match draw(10) {
            // Write a new dot, and remove up to two live ones.
            0..7 => {
                seq += 1;
                let mut write = Dots::from([((number, seq), true)]);
                let live: Vec<_> = component.dots.iter().filter(|(_, live)| **live).map(|(dot, _)| *dot).collect();
                for _ in 0..draw(3).min(live.len() as u64) {
                    write.insert(live[draw(live.len() as u64) as usize], false);
                }
                component.join(&write);
                if checkpoints.store_delta(delta(&write), true).await.is_ok() {
                    join(&mut acknowledged.borrow_mut(), &write);
                }
            }
            // Receive a peer's change that is not in the store.
            7 => component
                .join(&Dots::from([((200 + number % 8, u32::try_from(draw(40)).expect("small")), draw(2) == 0)])),
            _ => drop(checkpoints.bundle(|since| component.save(since), |_| Vec::new()).await),
        }
    }
}

fn missing_dots(state: &Dots, acknowledged: &Dots) -> Vec<(u8, u32)> {
    let has = |(dot, live): (&(u8, u32), &bool)| state.get(dot).is_some_and(|known| *live || !known);
    acknowledged.iter().filter(|(dot, live)| !has((dot, live))).map(|(dot, _)| *dot).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, ..ProptestConfig::default() })]

    /// At any moment, a new instance must load every acknowledged write.
    #[test]
    fn acknowledged_writes_are_never_lost(seed in any::<u64>(), fails in any::<bool>()) {
        check_interleavings(seed, fails, |store, acknowledged, number| Box::pin(live(store, acknowledged, number)))?;
    }
}

type Instance = Pin<Box<dyn Future<Output = ()>>>;

/// Runs instances in random order, kills some, and checks the store after each of its changes.
fn check_interleavings(
    seed: u64,
    fails: bool,
    start: impl Fn(MockKeyValueStore, Rc<RefCell<Dots>>, u8) -> Instance,
) -> Result<(), TestCaseError> {
    let rng = Rc::new(RefCell::new(Rng::new(seed)));
    let store = MockKeyValueStore { values: Rc::default(), rng: Rc::clone(&rng), fails };
    let acknowledged = Rc::new(RefCell::new(Dots::new()));
    let mut tasks: Vec<Instance> = Vec::new();
    let mut started = 0;
    // Values are never overwritten, so the stored state changes only with the keys.
    let (mut keys, mut state) = (Vec::new(), Dots::new());
    while started < 20 || !tasks.is_empty() {
        let draw = |bound| rng.borrow_mut().below(bound);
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
        if !store.values.borrow().keys().eq(&keys) {
            keys = store.values.borrow().keys().cloned().collect();
            state = state_of(&store);
        }
        prop_assert_eq!(missing_dots(&state, &acknowledged.borrow()), vec![]);
    }
    Ok(())
}

#[test]
fn long_run_leaves_few_values_and_little_waste() {
    let rng = Rc::new(RefCell::new(Rng::new(1)));
    let store = MockKeyValueStore { values: Rc::default(), rng, fails: false };
    let checkpoints = KeyValueCheckpoints::new(store.clone(), "c", "i");
    let mut component = ModelComponent { version: 1, cut: 100, ..ModelComponent::default() };
    let mut bundled = 0;
    for seq in 1..=20_000_u32 {
        // Each write removes the previous write's dot, except that every hundredth dot is kept.
        let mut write = Dots::from([((1, seq), true)]);
        if seq % 100 != 1 {
            write.insert((1, seq - 1), false);
        }
        component.join(&write);
        block_on(checkpoints.store_delta(delta(&write), true)).expect("it is stored");
        if checkpoints.has_many_writes() {
            bundled +=
                block_on(checkpoints.bundle(|since| component.save(since), |_| Vec::new())).expect("it is bundled");
        }
    }
    let state: usize = component.dots.len() * 6;
    let values = store.values.borrow().clone();
    let bytes: usize = values.values().map(Vec::len).sum();
    assert!(values.len() <= WRITES_MAX + 8, "{} values", values.len());
    assert!(bytes <= 3 * state + BUNDLE_BYTES_MAX, "{bytes} bytes for a state of {state}");
    assert!(bundled > state);
    assert_eq!(state_of(&store), component.dots);
}

#[test]
fn a_small_state_is_stored_without_outdated_copies() {
    let store = MockKeyValueStore { values: Rc::default(), rng: Rc::new(RefCell::new(Rng::new(1))), fails: false };
    let checkpoints = KeyValueCheckpoints::new(store.clone(), "c", "i");
    let mut component = ModelComponent { version: 1, cut: 100, ..ModelComponent::default() };
    component.join(&(0..10).flat_map(|writer| (1..=200).map(move |seq| ((writer, seq), true))).collect());
    for writer in 0..10 {
        component.join(&Dots::from([((writer, 1), false)]));
        block_on(checkpoints.bundle(|since| component.save(since), |_| Vec::new())).expect("it is bundled");
        let (bytes, state) = (store.values.borrow().values().map(Vec::len).sum::<usize>(), component.dots.len() * 6);
        assert!(bytes <= state + state / 16, "{bytes} bytes for a state of {state}");
    }
    assert_eq!(state_of(&store), component.dots);
}

#[test]
fn rejected_values_are_preserved() {
    let store = MockKeyValueStore { values: Rc::default(), rng: Rc::new(RefCell::new(Rng::new(1))), fails: false };
    store_one_write(&KeyValueCheckpoints::new(store.clone(), "c", "newer"), 1);
    let checkpoints = KeyValueCheckpoints::new(store.clone(), "c", "i");
    let loaded = block_on(checkpoints.load()).expect("the store works");
    assert_eq!(loaded.parts.len(), 1);
    checkpoints.preserve(&loaded.parts[0].0);
    store_one_write(&checkpoints, 2);
    assert_eq!(state_of(&store), Dots::from([((1, 1), true), ((2, 1), true)]));
}

/// Stores a checkpoint that contains one write by `writer`.
fn store_one_write(checkpoints: &KeyValueCheckpoints<MockKeyValueStore>, writer: u8) {
    let mut component = ModelComponent { version: 1, cut: 5, ..ModelComponent::default() };
    component.join(&Dots::from([((writer, 1), true)]));
    block_on(checkpoints.bundle(|since| component.save(since), |_| Vec::new())).expect("it is bundled");
}

#[test]
fn legacy_keys_are_replaced_by_portable_keys() {
    let store = MockKeyValueStore { values: Rc::default(), rng: Rc::new(RefCell::new(Rng::new(1))), fails: false };
    store_one_write(&KeyValueCheckpoints::new(store.clone(), "c", "earlier"), 1);
    let renamed = store.values.borrow().iter().map(|(key, value)| (key.replace(':', "/"), value.clone())).collect();
    *store.values.borrow_mut() = renamed;
    let checkpoints = KeyValueCheckpoints::new(store.clone(), "c", "i");
    let loaded = block_on(checkpoints.load()).expect("the store works");
    assert!(loaded.parts.len() + loaded.writes.len() > 0 && loaded.broken.is_empty(), "legacy keys must be loaded");
    let mut component = ModelComponent { version: 1, cut: 5, ..ModelComponent::default() };
    component.join(&Dots::from([((1, 1), true), ((2, 1), true)]));
    block_on(checkpoints.bundle(|since| component.save(since), |_| Vec::new())).expect("it is bundled");
    for key in store.values.borrow().keys() {
        // Azure Cosmos DB rejects these characters in an id.
        assert!(!key.contains(['/', '\\', '?', '#']), "{key}");
        // DynamoDB limits an item, including its key, to 400 KB.
        assert!(key.len() + BUNDLE_BYTES_MAX < 400_000, "{key}");
    }
}

#[test]
fn foreign_values_are_preserved_and_corrupt_ones_replaced() {
    let store = MockKeyValueStore { values: Rc::default(), rng: Rc::new(RefCell::new(Rng::new(1))), fails: false };
    let foreign = [("dayfly/c", "x"), ("dayfly/c/other/1", "x"), ("dayfly/cc/state/1", "x"), ("app", "x")];
    for (key, value) in foreign {
        store.values.borrow_mut().insert(key.to_owned(), value.as_bytes().to_vec());
    }
    store.values.borrow_mut().insert("dayfly/c/state/odd".to_owned(), vec![9]);
    let checkpoints = KeyValueCheckpoints::new(store.clone(), "c", "i");
    let loaded = block_on(checkpoints.load()).expect("the store works");
    assert_eq!((loaded.parts.len(), loaded.writes.len(), loaded.broken), (0, 0, vec!["dayfly/c/state/odd".to_owned()]));
    let mut component = ModelComponent { version: 1, cut: 5, ..ModelComponent::default() };
    component.join(&Dots::from([((1, 1), true)]));
    block_on(checkpoints.bundle(|since| component.save(since), |_| Vec::new())).expect("it is bundled");
    assert_eq!(store.values.borrow().len(), foreign.len() + 1);
    assert_eq!(state_of(&store), component.dots);
}

#[test]
fn bundle_with_retired_writer_is_replaced() {
    let store = MockKeyValueStore { values: Rc::default(), rng: Rc::new(RefCell::new(Rng::new(1))), fails: false };
    let checkpoints = KeyValueCheckpoints::new(store.clone(), "c", "i");
    let mut component = ModelComponent { version: 1, cut: 5, ..ModelComponent::default() };
    component.join(&Dots::from([((1, 1), true), ((2, 1), true)]));
    block_on(checkpoints.bundle(|since| component.save(since), |_| Vec::new())).expect("it is bundled");
    component.dots.remove(&(1, 1));
    let retired = |named: &[String]| named.iter().filter(|writer| *writer == "01").cloned().collect();
    let mut stored_bytes = || block_on(checkpoints.bundle(|since| component.save(since), retired)).expect("a save");
    assert!(stored_bytes() > 0);
    assert_eq!(stored_bytes(), 0, "no stored value has the retired writer");
    assert_eq!(state_of(&store), Dots::from([((2, 1), true)]));
}

#[test]
fn legacy_write_frames_are_loaded_and_replaced() {
    let store = MockKeyValueStore { values: Rc::default(), rng: Rc::new(RefCell::new(Rng::new(1))), fails: false };
    let (key, write) = ("dayfly:c:write:earlier-0", Dots::from([((1, 1), true)]));
    store.values.borrow_mut().insert(key.to_owned(), encode(&write));
    let checkpoints = KeyValueCheckpoints::new(store.clone(), "c", "i");
    assert_eq!(block_on(checkpoints.load()).expect("the store works").writes, [encode(&write)]);
    let mut component = ModelComponent { version: 1, cut: 5, ..ModelComponent::default() };
    component.join(&write);
    block_on(checkpoints.bundle(|since| component.save(since), |_| Vec::new())).expect("it is bundled");
    assert!(!store.values.borrow().contains_key(key));
    assert_eq!(state_of(&store), write);
}

#[test]
fn small_writers_do_not_rewrite_large_ones() {
    let store = MockKeyValueStore { values: Rc::default(), rng: Rc::new(RefCell::new(Rng::new(1))), fails: false };
    let checkpoints = KeyValueCheckpoints::new(store.clone(), "c", "i");
    let part = |key: String, bytes| BundlePart { key, chunk: vec![0; bytes] };
    // Give each writer one checkpoint part that fills a stored value, and one small part. In key
    // order, each small part lies between two full ones, so it is stored as a value of its own.
    let large = |writer| [part(format!("a{writer}-0"), BUNDLE_BYTES_MAX), part(format!("a{writer}-1"), 45_000)];
    let mut parts: Vec<BundlePart> = (0..20).flat_map(large).collect();
    let checkpoint = |parts: &[BundlePart]| {
        let save = |since| SavedParts { version: parts.len() as u64, parts: parts[since as usize..].to_vec() };
        block_on(checkpoints.bundle(save, |_| Vec::new())).expect("it is bundled")
    };
    checkpoint(&parts);
    for writer in 0..100 {
        parts.push(part(format!("b{writer}-0"), 100));
        assert!(checkpoint(&parts) < 12_000, "with writer {writer}");
        assert!(store.values.borrow().len() <= 40 + 7, "with writer {writer}");
    }
    assert_eq!(block_on(checkpoints.load()).expect("the store works").parts.len(), parts.len());
}

#[test]
fn load_reads_many_values_in_one_round_trip() {
    let store = MockKeyValueStore { values: Rc::default(), rng: Rc::new(RefCell::new(Rng::new(1))), fails: false };
    let checkpoints = KeyValueCheckpoints::new(store, "c", "i");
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
