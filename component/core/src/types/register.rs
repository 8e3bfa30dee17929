//! Registers. A write replaces the entries that it has seen, and the types differ in how they
//! resolve concurrent writes. `mvregister` returns all of them, and `lwwregister` the one with the
//! latest hybrid logical timestamp. The write-once `ivar` returns the earliest, and rejects later
//! writes of a different value.

use crate::error::RequestError;
use crate::ids::clock::Stamp;
use crate::store::{CellRef, EntryRef, Store, Write};
use crate::values::cell::{Cell, DataType};
use crate::values::payload::as_text;

/// Replaces all entries of the register with `value`, which is canonical JSON.
pub fn set(write: &mut Write<'_>, cell: &Cell, value: &str, stamp: Stamp) -> Result<(), RequestError> {
    write.drop_cell(cell);
    match cell.leaf {
        DataType::LwwRegister => write.put(cell, &[&stamp.to_bytes(), value.as_bytes()].concat())?,
        _ => write.put(cell, value.as_bytes())?,
    }
    Ok(())
}

/// Sets a write-once register (`ivar`). Fails if it already has a different value. Setting the same
/// value again is a no-op, unless `renews` is set, which rewrites it under a new dot.
pub fn claim(write: &mut Write<'_>, cell: &Cell, value: &str, renews: bool, stamp: Stamp) -> Result<(), RequestError> {
    let Some(found) = write.store().find(cell).filter(|found| write.store().is_visible(*found)) else {
        return Ok(write.put(cell, &[&stamp.to_bytes(), value.as_bytes()].concat())?);
    };
    let first = first(write.store(), found).to_vec();
    let set = as_text(&first[Stamp::BYTES..]);
    if set != value {
        return Err(RequestError::AlreadySet(set.to_owned()));
    }
    if renews {
        write.drop_entries(write.store().visible(found).collect::<Vec<_>>());
        write.put(cell, &first)?;
    } else {
        write.skip(cell, &[]);
    }
    Ok(())
}

/// Appends the value with the earliest timestamp to `json`. The lowest writer id breaks ties.
pub fn read_first(store: &Store, cell: CellRef, json: &mut String) {
    json.push_str(as_text(&first(store, cell)[Stamp::BYTES..]));
}

fn first(store: &Store, cell: CellRef) -> &[u8] {
    store.payload(winning_claim(store, cell).expect("the caller has checked that the cell is visible"))
}

/// Returns the entry that holds an `ivar`'s value, or `None` if all of its entries have expired.
pub fn winning_claim(store: &Store, cell: CellRef) -> Option<EntryRef> {
    let order = |entry: &_| (&store.payload(*entry)[..Stamp::BYTES], store.dot(*entry));
    store.visible(cell).min_by_key(order)
}

/// Returns the unexpired entry with the latest timestamp. The highest writer id breaks ties.
pub fn last_write(store: &Store, cell: CellRef) -> Option<EntryRef> {
    // Timestamps are stored big-endian, so they can be compared as bytes.
    let order = |entry: &_| (&store.payload(*entry)[..Stamp::BYTES], store.dot(*entry));
    store.visible(cell).max_by_key(order)
}

/// Appends the value of the last write to `json`.
pub fn read_last(store: &Store, cell: CellRef, json: &mut String) {
    let last = last_write(store, cell).expect("a visible cell has an entry");
    json.push_str(as_text(&store.payload(last)[Stamp::BYTES..]));
}

/// Appends all distinct concurrent values to `json`, as a sorted array.
pub fn read_all(store: &Store, cell: CellRef, json: &mut String) {
    let mut values: Vec<&str> = store.visible(cell).map(|entry| as_text(store.payload(entry))).collect();
    values.sort_unstable();
    values.dedup();
    json.push('[');
    json.push_str(&values.join(","));
    json.push(']');
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::test_replica::TestReplica;

    #[test]
    fn any_json_value_is_preserved() {
        for (leaf, open, close) in [(DataType::LwwRegister, "", ""), (DataType::MvRegister, "[", "]")] {
            for (sent, read) in [
                ("null", "null"),
                ("false", "false"),
                ("1e2", "1e2"),
                ("8.10", "8.10"),
                ("10769150350006150715113082367", "10769150350006150715113082367"),
                ("-9223372036854775808", "-9223372036854775808"),
                ("18446744073709551615", "18446744073709551615"),
                (r#""\u00e9\n\"""#, r#""é\n\"""#),
                (r#"{"b": [1, {}], "a": ""}"#, r#"{"a":"","b":[1,{}]}"#),
            ] {
                let mut replica = TestReplica::new(1);
                replica.run(leaf, &format!(r#"{{"set":{sent}}}"#)).unwrap();
                assert_eq!(replica.read(leaf), Some(format!("{open}{read}{close}")), "{leaf:?}");
            }
        }
    }

    #[test]
    fn latest_timestamp_wins() {
        let (mut left, mut right) = TestReplica::pair(DataType::LwwRegister, &[r#"{"set":"old"}"#]);
        left.stamp = Stamp(1000);
        left.run(DataType::LwwRegister, r#"{"set":"later"}"#).unwrap();
        right.stamp = Stamp(999);
        right.run(DataType::LwwRegister, r#"{"set":"earlier"}"#).unwrap();
        assert_eq!(TestReplica::converge(&mut left, &mut right, DataType::LwwRegister).as_deref(), Some(r#""later""#));
        assert_eq!(left.store.entry_count(), 2, "concurrent values stay until replaced");
        // A write replaces every value that it has seen, even those with later timestamps.
        right.stamp = Stamp(1);
        right.run(DataType::LwwRegister, r#"{"set":"new"}"#).unwrap();
        assert_eq!(TestReplica::converge(&mut left, &mut right, DataType::LwwRegister).as_deref(), Some(r#""new""#));
        assert_eq!(left.store.entry_count(), 1);
    }

    #[test]
    fn highest_writer_id_breaks_ties() {
        let (mut left, mut right) = TestReplica::pair(DataType::LwwRegister, &[]);
        left.run(DataType::LwwRegister, r#"{"set":"z, but of writer 1"}"#).unwrap();
        right.run(DataType::LwwRegister, r#"{"set":"a, but of writer 2"}"#).unwrap();
        let value = TestReplica::converge(&mut left, &mut right, DataType::LwwRegister);
        assert_eq!(value.as_deref(), Some(r#""a, but of writer 2""#));
    }

    #[test]
    fn earliest_ivar_write_wins() {
        let (mut left, mut right) = TestReplica::pair(DataType::IVar, &[]);
        left.stamp = Stamp(1_000);
        left.run(DataType::IVar, r#"{"set":"later"}"#).unwrap();
        right.stamp = Stamp(999);
        right.run(DataType::IVar, r#"{"set":"earlier"}"#).unwrap();
        assert_eq!(TestReplica::converge(&mut left, &mut right, DataType::IVar).as_deref(), Some(r#""earlier""#));
        assert!(
            matches!(left.run(DataType::IVar, r#"{"set":"later"}"#), Err(RequestError::AlreadySet(value)) if value.contains("earlier"))
        );
        assert!(left.run(DataType::IVar, r#"{"set":"earlier"}"#).unwrap().is_empty(), "it may be claimed again");
        left.run(DataType::IVar, r#"{"delete":true}"#).unwrap();
        left.run(DataType::IVar, r#"{"set":"new"}"#).unwrap();
        assert_eq!(TestReplica::converge(&mut left, &mut right, DataType::IVar).as_deref(), Some(r#""new""#));
    }

    #[test]
    fn mvregister_keeps_concurrent_values() {
        let (mut left, mut right) = TestReplica::pair(DataType::MvRegister, &[r#"{"set":"old"}"#]);
        left.run(DataType::MvRegister, r#"{"set":"b"}"#).unwrap();
        right.run(DataType::MvRegister, r#"{"set":"passing"}"#).unwrap();
        right.run(DataType::MvRegister, r#"{"set":{"a":1}}"#).unwrap();
        assert_eq!(
            TestReplica::converge(&mut left, &mut right, DataType::MvRegister).as_deref(),
            Some(r#"["b",{"a":1}]"#)
        );
        left.run(DataType::MvRegister, r#"{"set":"all"}"#).unwrap();
        assert_eq!(TestReplica::converge(&mut left, &mut right, DataType::MvRegister).as_deref(), Some(r#"["all"]"#));
    }

    #[test]
    fn equal_concurrent_values_read_once() {
        let (mut left, mut right) = TestReplica::pair(DataType::MvRegister, &[]);
        left.run(DataType::MvRegister, r#"{"set":1}"#).unwrap();
        right.run(DataType::MvRegister, r#"{"set":1}"#).unwrap();
        assert_eq!(TestReplica::converge(&mut left, &mut right, DataType::MvRegister).as_deref(), Some("[1]"));
    }

    #[test]
    fn concurrent_set_survives_delete() {
        for (leaf, value) in [(DataType::LwwRegister, "2"), (DataType::MvRegister, "[2]")] {
            let (mut left, mut right) = TestReplica::pair(leaf, &[r#"{"set":1}"#]);
            left.run(leaf, r#"{"delete":true}"#).unwrap();
            assert_eq!(left.read(leaf), None, "{leaf:?}");
            right.run(leaf, r#"{"set":2}"#).unwrap();
            assert_eq!(TestReplica::converge(&mut left, &mut right, leaf).as_deref(), Some(value), "{leaf:?}");
        }
    }
}
