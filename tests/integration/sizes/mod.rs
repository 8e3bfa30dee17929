//! Measures the size of entries in memory and on the wire. The results are deterministic, and are
//! compared with `tests/fixtures/golden/sizes.toml` and with the targets in this file.
//!
//! `cargo xtask test --bless` regenerates the golden file.

mod work;

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell as Slot;
use std::collections::BTreeMap;
use std::path::Path;

use dayfly_core::cell::DataType;
use dayfly_core::clock::Stamp;
use dayfly_core::dot::{Era, WriterId};
use dayfly_core::store::{DotRange, Store, Write};
use dayfly_core::types;
use dayfly_core::types::operation::Operation;

thread_local! {
    static ALLOCATED_BYTES: Slot<usize> = const { Slot::new(0) };
    static ALLOCATIONS: Slot<u64> = const { Slot::new(0) };
}

/// Wraps the system allocator to count each thread's allocations and unfreed bytes.
struct HeapSizeAllocator;

// SAFETY: every call is forwarded unchanged to the system allocator, and counting only touches
// thread-local integers.
unsafe impl GlobalAlloc for HeapSizeAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        ALLOCATIONS.set(ALLOCATIONS.get() + 1);
        ALLOCATED_BYTES.set(ALLOCATED_BYTES.get().wrapping_add(layout.size()));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        ALLOCATED_BYTES.set(ALLOCATED_BYTES.get().wrapping_sub(layout.size()));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(block, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: HeapSizeAllocator = HeapSizeAllocator;

const ENTRIES: u64 = 100_000;
const FRAME_BYTES: usize = 64 * 1024;

/// Builds a store with one `orset` of [`ENTRIES`] elements, and returns it with its heap size.
/// Elements are inserted in random order and take 18 bytes of JSON each.
fn orset(writers: u64) -> (Store, usize) {
    let before = ALLOCATED_BYTES.get();
    let mut store = Store::new();
    for number in 0..ENTRIES {
        let element = format!("\"{:016x}\"", dayfly_core::digest::mix(number));
        write(&mut store, number % writers, "key", DataType::OrSet, &Operation::Add(vec![element]));
    }
    assert_eq!(store.entry_count(), ENTRIES as usize);
    assert_eq!(store.writer_count(), writers as usize);
    let heap_bytes = ALLOCATED_BYTES.get().wrapping_sub(before);
    (store, heap_bytes)
}

/// Returns the encoded size of the state, split into frame-sized chunks.
fn wire_bytes(store: &Store) -> usize {
    store.walk_down(DotRange::ALL, None, FRAME_BYTES).map(|piece| piece.chunk.encode().len()).sum()
}

#[test]
fn entry_sizes_match_the_golden_file() {
    let mut counts = BTreeMap::new();
    for writers in [1, 1_024] {
        let (store, heap_bytes) = orset(writers);
        let wire = wire_bytes(&store);
        for (what, bytes, goal) in [("heap", heap_bytes, 64), ("wire", wire, 26)] {
            assert!(
                bytes <= goal * ENTRIES as usize,
                "{what}: {bytes} bytes for {ENTRIES} entries, {goal} each are the goal"
            );
            counts.insert(format!("orset_{ENTRIES}_entries_{writers}_writers_{what}_bytes"), bytes as u64);
        }
    }
    assert_eq!(counts, golden("sizes", &counts), "if this change is intended, run `cargo xtask test --bless`");
}

/// The store's size estimate enforces its size limit, so it must be within 30 % of real heap use
/// for any shape of data.
#[test]
fn store_size_estimate_is_close_to_heap_use() {
    // The shapes are: many elements, many elements from many writers, one writer per element, many
    // keys, and long values.
    let shapes: [(&str, u64, &str, u64); 5] = [
        ("orset", 100_000, "one", 1),
        ("orset", 100_000, "one", 1_024),
        ("orset", 10_000, "one", 10_000),
        ("gcounter", 20_000, "many", 1),
        ("lwwregister", 5_000, "many", 10),
    ];
    for (type_name, count, keys, writers) in shapes {
        let before = ALLOCATED_BYTES.get();
        let mut store = Store::new();
        for number in 0..count {
            let key = if keys == "many" { format!("a-key-of-the-database/{number}") } else { "key".to_owned() };
            let operation = match type_name {
                "gcounter" => Operation::Increment(number + 1),
                "lwwregister" => Operation::Set(format!("\"{}\"", "x".repeat(500))),
                _ => Operation::Add(vec![format!("\"{number:016}\"")]),
            };
            let data_type = DataType::from_name(type_name).expect("a type");
            write(&mut store, number % writers, &key, data_type, &operation);
        }
        let (estimated, real) = (store.bytes() as f64, ALLOCATED_BYTES.get().wrapping_sub(before) as f64);
        let relative_error = (estimated / real - 1.0).abs();
        assert!(
            relative_error < 0.3,
            "{type_name} {keys} {writers}: the store estimates {estimated} bytes but uses {real}"
        );
    }
}

fn write(store: &mut Store, writer: u64, key: &str, data_type: DataType, operation: &Operation) {
    let writer = WriterId::generate(Era(60_000).start(), &mut || dayfly_core::digest::mix(writer + 1));
    let mut write = Write::begin(store, writer, usize::MAX / 2);
    types::apply(&mut write, key, data_type, operation, Stamp(0)).expect("there is room");
    write.commit();
}

/// Returns the counts in a golden file. With `DAYFLY_BLESS`, first replaces them with `counts`.
fn golden(name: &str, counts: &BTreeMap<String, u64>) -> BTreeMap<String, u64> {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("fixtures/golden/{name}.toml"));
    let text = counts.iter().map(|(name, bytes)| format!("{name} = {bytes}\n"));
    let text: String = ["# Generated by the test `sizes`; regenerate it with DAYFLY_BLESS=1.\n".to_owned()]
        .into_iter()
        .chain(text)
        .collect();
    if std::env::var_os("DAYFLY_BLESS").is_some() {
        std::fs::write(&path, &text).expect("the golden file can be written");
    }
    let expected = std::fs::read_to_string(&path).expect("the golden file can be read");
    toml::from_str(&expected).expect("the golden file is TOML of numbers")
}
