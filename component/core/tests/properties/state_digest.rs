//! Tests that the state digest distinguishes states that differ only in their causal context.

use dayfly_core::cell::{Cell, DataType};
use dayfly_core::dot::WriterId;
use dayfly_core::store::{DotRange, Store, Write};

#[test]
fn removed_dots_affect_the_digest() {
    let mut store = Store::new();
    let cell = Cell::of_key("k", DataType::OrSet);
    let mut write = Write::begin(&mut store, WriterId(1), usize::MAX);
    write.put(&cell, b"x").expect("there is room");
    write.commit();
    let mut behind = Store::new();
    behind.join(&store.extract(&store.describe(DotRange::ALL).seen));
    assert_eq!(store.root(), behind.root());
    // Give one store one removed dot and the other store two. Their readable values stay equal.
    let mut gone = Store::new();
    for _ in 0..3 {
        let mut write = Write::begin(&mut gone, WriterId(2), usize::MAX);
        write.replace(&cell, b"y").expect("there is room");
        write.commit();
    }
    let mut dots = dayfly_core::intervals::DotSet::default();
    dots.insert_span(WriterId(2), 1, 1);
    behind.join(&gone.extract(&dots));
    dots.insert_span(WriterId(2), 2, 2);
    store.join(&gone.extract(&dots));
    assert_eq!(store.entry_count(), behind.entry_count());
    assert_ne!(store.root(), behind.root());
}
