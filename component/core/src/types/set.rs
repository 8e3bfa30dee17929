//! Sets, stored as one entry per element. The add-wins `orset` is the optimized OR-set of Bieniusa
//! et al., *An optimized conflict-free replicated set* (2012). The remove-wins `rwset` and the
//! two-phase set also store removals as entries. In a two-phase set, an addition never replaces a
//! removal.

use std::iter;

use crate::error::RequestError;
use crate::store::{CellRef, EntryRef, Store, StoreFull, Write};
use crate::values::cell::{Cell, DataType};
use crate::values::json;
use crate::values::payload::as_text;

/// Tag bytes that start each payload in an `rwset` or two-phase set.
const REMOVED: u8 = 0;
const ADDED: u8 = 1;

/// Adds `elements`, which are canonical JSON. A `gset` normally skips elements that it already has.
/// If `renews` is set, it rewrites them to extend their TTL.
pub fn add(write: &mut Write<'_>, cell: &Cell, elements: &[String], renews: bool) -> Result<(), RequestError> {
    for element in elements {
        match cell.leaf {
            DataType::GSet if !renews && !observed(write.store(), cell, element).is_empty() => {
                write.skip(cell, element.as_bytes())
            }
            _ if is_finally_removed(write.store(), cell, element) => write.skip(cell, element.as_bytes()),
            DataType::RwSet | DataType::TwoPSet => write_tagged(write, cell, element, ADDED)?,
            _ => write.replace(cell, element.as_bytes())?,
        }
    }
    Ok(())
}

/// Removes `elements`, which are canonical JSON. Older versions stored numbers rounded to 64 bits,
/// so if an element is not found, its rounded form is removed as well.
pub fn remove(write: &mut Write<'_>, cell: &Cell, elements: &[String]) -> Result<(), RequestError> {
    for element in elements {
        let rounded = (!has_add_entry(write.store(), cell, element)).then(|| json::rounded(element));
        let rounded = rounded.filter(|rounded| rounded != element && has_add_entry(write.store(), cell, rounded));
        for element in iter::once(element).chain(&rounded) {
            match cell.leaf {
                DataType::RwSet | DataType::TwoPSet => write_tagged(write, cell, element, REMOVED)?,
                _ => write.remove_element(cell, element.as_bytes()),
            }
        }
    }
    Ok(())
}

/// Appends the set's elements to `json` as an array.
pub fn read(store: &Store, cell: CellRef, json: &mut String) {
    json.push('[');
    for (index, element) in elements(store, cell, &[]).enumerate() {
        json.extend([if index == 0 { "" } else { "," }, as_text(element)]);
    }
    json.push(']');
}

/// Returns the elements in order, starting at `least`. Skips elements that have a live removal
/// entry.
pub(super) fn elements<'s>(store: &'s Store, cell: CellRef, least: &[u8]) -> impl Iterator<Item = &'s [u8]> + use<'s> {
    let leaf = store.cell_at(cell).leaf;
    let is_removal = move |payload: &[u8]| leaf.keeps_removals() && payload[0] != ADDED;
    let mut payloads = store.visible_from(cell, least).map(|entry| store.payload(entry)).peekable();
    iter::from_fn(move || {
        loop {
            let first = payloads.next()?;
            let (element, mut is_removed) = (leaf.element(first), is_removal(first));
            // Concurrent writes of one element leave several adjacent entries. Any removal among
            // them wins.
            while let Some(other) = payloads.next_if(|other| leaf.element(other) == element) {
                is_removed |= is_removal(other);
            }
            if !is_removed {
                return Some(element);
            }
        }
    })
}

fn observed(store: &Store, cell: &Cell, element: &str) -> Vec<EntryRef> {
    let found = store.find(cell).into_iter();
    found.flat_map(|found| store.visible_of_element(found, element.as_bytes())).collect()
}

/// Returns whether the set contains `element`, which is canonical JSON.
pub fn has(store: &Store, cell: CellRef, leaf: DataType, element: &str) -> bool {
    let mut found = store.visible_of_element(cell, element.as_bytes()).peekable();
    found.peek().is_some() && (!leaf.keeps_removals() || found.all(|entry| store.payload(entry)[0] == ADDED))
}

/// Returns whether `element` was removed from a two-phase set, which makes later additions no-ops.
pub fn is_finally_removed(store: &Store, cell: &Cell, element: &str) -> bool {
    cell.leaf == DataType::TwoPSet
        && observed(store, cell, element).iter().any(|entry| store.payload(*entry)[0] == REMOVED)
}

/// Returns whether `element` has an entry that adds it. This also works for set types whose
/// payloads have no leading added/removed byte, because JSON never starts with the `REMOVED` byte.
fn has_add_entry(store: &Store, cell: &Cell, element: &str) -> bool {
    observed(store, cell, element).into_iter().any(|entry| store.payload(entry)[0] != REMOVED)
}

fn write_tagged(write: &mut Write<'_>, cell: &Cell, element: &str, tag: u8) -> Result<(), StoreFull> {
    write.replace(cell, &[&[tag], element.as_bytes()].concat())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::prelude::*;

    use super::*;
    use crate::types::test_replica::TestReplica;

    const SETS: [DataType; 3] = [DataType::GSet, DataType::OrSet, DataType::RwSet];

    #[test]
    fn elements_are_any_json_in_canonical_form_and_order() {
        for leaf in SETS {
            let mut replica = TestReplica::new(1);
            replica
                .run(leaf, r#"{"add":["b", 1, 1.0, null, {"z": [ ], "a": true}, [2, "é"], "a", "\u0061"]}"#)
                .unwrap();
            let expected = r#"["a","b",1,1.0,[2,"é"],null,{"a":true,"z":[]}]"#;
            assert_eq!(replica.read(leaf).as_deref(), Some(expected), "{leaf:?}");
        }
    }

    #[test]
    fn duplicate_elements_are_stored_once() {
        for leaf in SETS {
            let mut replica = TestReplica::new(1);
            replica.run(leaf, r#"{"add":[{"a":1,"b":2},"x",{"b":2,"a":1},"x"]}"#).unwrap();
            assert_eq!(replica.store.entry_count(), 2, "{leaf:?}");
        }
    }

    #[test]
    fn no_op_writes_nothing() {
        let mut replica = TestReplica::new(1);
        for leaf in SETS {
            assert!(replica.run(leaf, r#"{"add":[]}"#).unwrap().is_empty(), "{leaf:?}");
            assert_eq!(replica.read(leaf), None, "{leaf:?}");
        }
        assert!(replica.run(DataType::OrSet, r#"{"remove":["absent"]}"#).unwrap().is_empty());
        assert!(replica.run(DataType::OrSet, r#"{"remove":[]}"#).unwrap().is_empty());
        assert!(replica.run(DataType::RwSet, r#"{"remove":[]}"#).unwrap().is_empty());
        assert!(replica.store.is_empty());
        replica.run(DataType::GSet, r#"{"add":["x"]}"#).unwrap();
        assert!(replica.run(DataType::GSet, r#"{"add":["x"]}"#).unwrap().is_empty(), "a gset has it already");
    }

    #[test]
    fn gset_merges_by_union() {
        let (mut left, mut right) = TestReplica::pair(DataType::GSet, &[r#"{"add":["a"]}"#]);
        left.run(DataType::GSet, r#"{"add":["b","d"]}"#).unwrap();
        right.run(DataType::GSet, r#"{"add":["b","c"]}"#).unwrap();
        assert_eq!(
            TestReplica::converge(&mut left, &mut right, DataType::GSet).as_deref(),
            Some(r#"["a","b","c","d"]"#)
        );
    }

    #[test]
    fn in_an_orset_the_add_wins() {
        let (mut left, mut right) = TestReplica::pair(DataType::OrSet, &[r#"{"add":["x","y"]}"#]);
        left.run(DataType::OrSet, r#"{"remove":["x","y"]}"#).unwrap();
        right.run(DataType::OrSet, r#"{"add":["x"]}"#).unwrap();
        assert_eq!(TestReplica::converge(&mut left, &mut right, DataType::OrSet).as_deref(), Some(r#"["x"]"#));
        left.run(DataType::OrSet, r#"{"remove":["x"]}"#).unwrap();
        assert_eq!(TestReplica::converge(&mut left, &mut right, DataType::OrSet), None, "emptied, it does not exist");
    }

    #[test]
    fn in_an_rwset_the_removal_wins() {
        let (mut left, mut right) = TestReplica::pair(DataType::RwSet, &[r#"{"add":["x","y"]}"#]);
        left.run(DataType::RwSet, r#"{"remove":["x"]}"#).unwrap();
        right.run(DataType::RwSet, r#"{"add":["x"]}"#).unwrap();
        assert_eq!(TestReplica::converge(&mut left, &mut right, DataType::RwSet).as_deref(), Some(r#"["y"]"#));
        right.run(DataType::RwSet, r#"{"add":["x"]}"#).unwrap();
        let value = TestReplica::converge(&mut left, &mut right, DataType::RwSet);
        assert_eq!(value.as_deref(), Some(r#"["x","y"]"#), "an add that saw the removal undoes it");
    }

    #[test]
    fn rwset_records_removal_of_absent_element() {
        let (mut left, mut right) = TestReplica::pair(DataType::RwSet, &[]);
        assert!(!left.run(DataType::RwSet, r#"{"remove":["x"]}"#).unwrap().is_empty());
        right.run(DataType::RwSet, r#"{"add":["x"]}"#).unwrap();
        // The removal is a live entry, so the key exists and reads as an empty set.
        assert_eq!(TestReplica::converge(&mut left, &mut right, DataType::RwSet).as_deref(), Some("[]"));
    }

    #[test]
    fn large_numbers_stay_distinct() {
        let ids = ["10769150350006150715113082367", "10769150350006150715113082368", "10769150350006150715113082369"];
        for leaf in [DataType::OrSet, DataType::RwSet] {
            let mut replica = TestReplica::new(1);
            replica.run(leaf, &format!(r#"{{"add":[{}]}}"#, ids.join(","))).unwrap();
            assert_eq!(replica.read(leaf), Some(format!("[{}]", ids.join(","))));
            replica.run(leaf, &format!(r#"{{"remove":[{}]}}"#, ids[1])).unwrap();
            assert_eq!(replica.read(leaf), Some(format!("[{},{}]", ids[0], ids[2])));
        }
    }

    #[test]
    fn remove_finds_numbers_rounded_by_older_versions() {
        for (sent, stored) in [
            ("1.0", "1.0"),
            ("1e2", "100.0"),
            ("8.10", "8.1"),
            ("0.10000000000000001", "0.1"),
            ("10769150350006150715113082367", "1.076915035000615e+28"),
            (r#"[{"id":10769150350006150715113082367}]"#, r#"[{"id":1.076915035000615e+28}]"#),
        ] {
            for leaf in [DataType::OrSet, DataType::RwSet] {
                let mut replica = TestReplica::new(1);
                replica.run(leaf, &format!(r#"{{"add":[{stored},"x"]}}"#)).unwrap();
                assert!(replica.read(leaf).is_some_and(|value| value.contains(stored)), "{stored} has that form still");
                replica.run(leaf, &format!(r#"{{"remove":[{sent}]}}"#)).unwrap();
                assert_eq!(replica.read(leaf).as_deref(), Some(r#"["x"]"#), "{leaf:?} {sent}");
            }
        }
    }

    #[test]
    fn exact_match_does_not_remove_rounded_form() {
        for leaf in [DataType::OrSet, DataType::RwSet] {
            let mut replica = TestReplica::new(1);
            replica.run(leaf, r#"{"add":[0.1,0.10000000000000001]}"#).unwrap();
            replica.run(leaf, r#"{"remove":[0.10000000000000001]}"#).unwrap();
            assert_eq!(replica.read(leaf).as_deref(), Some("[0.1]"), "{leaf:?}");
        }
    }

    #[test]
    fn an_element_added_on_both_sides_reads_once() {
        for leaf in SETS {
            let (mut left, mut right) = TestReplica::pair(leaf, &[]);
            left.run(leaf, r#"{"add":["x"]}"#).unwrap();
            right.run(leaf, r#"{"add":["x"]}"#).unwrap();
            assert_eq!(TestReplica::converge(&mut left, &mut right, leaf).as_deref(), Some(r#"["x"]"#), "{leaf:?}");
        }
    }

    #[test]
    fn concurrent_add_survives_delete() {
        for leaf in SETS {
            let (mut left, mut right) = TestReplica::pair(leaf, &[r#"{"add":["seen"]}"#]);
            left.run(leaf, r#"{"delete":true}"#).unwrap();
            assert_eq!(left.read(leaf), None, "{leaf:?}");
            right.run(leaf, r#"{"add":["beside"]}"#).unwrap();
            assert_eq!(
                TestReplica::converge(&mut left, &mut right, leaf).as_deref(),
                Some(r#"["beside"]"#),
                "{leaf:?}"
            );
        }
    }

    proptest! {
        /// Three isolated replicas add and remove one element, then merge. An `orset` contains it
        /// if any replica's last operation was an add, and an `rwset` if no replica's last
        /// operation was a remove.
        #[test]
        fn each_set_follows_its_plain_model(steps in prop::collection::vec((0..3_usize, any::<bool>()), 1..12)) {
            for leaf in [DataType::OrSet, DataType::RwSet] {
                let mut replicas = [TestReplica::new(1), TestReplica::new(2), TestReplica::new(3)];
                let mut last = [None; 3];
                for (at, add) in &steps {
                    let name = if *add { "add" } else { "remove" };
                    replicas[*at].run(leaf, &format!(r#"{{"{name}":["x"]}}"#)).unwrap();
                    last[*at] = Some(*add);
                }
                let [mut first, second, third] = replicas;
                first.merge_from(&second);
                first.merge_from(&third);
                let last_operations: BTreeSet<bool> = last.into_iter().flatten().collect();
                let expected = match leaf {
                    DataType::OrSet => last_operations.contains(&true).then_some("[\"x\"]"),
                    _ => Some(if last_operations.contains(&false) { "[]" } else { "[\"x\"]" }),
                };
                let value = first.read(leaf);
                prop_assert_eq!(value.as_deref(), expected, "{:?}", leaf);
            }
        }
    }
}
