//! Enable-wins and disable-wins flags. Each write replaces the entries that it has seen, so only
//! concurrent writes coexist.

use crate::error::RequestError;
use crate::store::{CellRef, Store, Write};
use crate::values::cell::Cell;

/// Enables or disables the flag, replacing all existing entries.
pub fn set(write: &mut Write<'_>, cell: &Cell, on: bool) -> Result<(), RequestError> {
    write.drop_cell(cell);
    Ok(write.put(cell, &[on.into()])?)
}

/// Appends the flag's value to `json`. If concurrent writes disagree, the value is `wins`.
pub fn read(store: &Store, cell: CellRef, wins: bool, json: &mut String) {
    let is_enabled = |entry| store.payload(entry) == [1];
    let on = if wins { store.visible(cell).any(is_enabled) } else { store.visible(cell).all(is_enabled) };
    json.push_str(if on { "true" } else { "false" });
}

#[cfg(test)]
mod tests {
    use crate::types::test_replica::TestReplica;
    use crate::values::cell::DataType;

    const ENABLE: &str = r#"{"enable":true}"#;
    const DISABLE: &str = r#"{"disable":true}"#;

    #[test]
    fn flag_exists_after_first_write() {
        for leaf in [DataType::EwFlag, DataType::DwFlag] {
            let mut replica = TestReplica::new(1);
            assert_eq!(replica.read(leaf), None, "{leaf:?}");
            replica.run(leaf, DISABLE).unwrap();
            assert_eq!(replica.read(leaf).as_deref(), Some("false"), "{leaf:?}");
            replica.run(leaf, ENABLE).unwrap();
            assert_eq!(replica.read(leaf).as_deref(), Some("true"), "{leaf:?}");
            assert_eq!(replica.store.entry_count(), 1, "{leaf:?}");
            replica.run(leaf, r#"{"delete":true}"#).unwrap();
            assert_eq!(replica.read(leaf), None, "{leaf:?}");
        }
    }

    #[test]
    fn conflict_is_resolved_by_flag_type() {
        for before in [&[][..], &[ENABLE], &[DISABLE]] {
            for (leaf, value) in [(DataType::EwFlag, "true"), (DataType::DwFlag, "false")] {
                let (mut left, mut right) = TestReplica::pair(leaf, before);
                left.run(leaf, ENABLE).unwrap();
                right.run(leaf, DISABLE).unwrap();
                assert_eq!(
                    TestReplica::converge(&mut left, &mut right, leaf).as_deref(),
                    Some(value),
                    "{leaf:?} {before:?}"
                );
            }
        }
    }

    #[test]
    fn later_write_replaces_observed_writes() {
        for (leaf, losing, value) in [(DataType::EwFlag, DISABLE, "false"), (DataType::DwFlag, ENABLE, "true")] {
            let (mut left, mut right) = TestReplica::pair(leaf, &[]);
            left.run(leaf, ENABLE).unwrap();
            right.run(leaf, DISABLE).unwrap();
            TestReplica::converge(&mut left, &mut right, leaf);
            right.run(leaf, losing).unwrap();
            assert_eq!(TestReplica::converge(&mut left, &mut right, leaf).as_deref(), Some(value), "{leaf:?}");
        }
    }

    #[test]
    fn equal_concurrent_writes_keep_their_value() {
        for leaf in [DataType::EwFlag, DataType::DwFlag] {
            for (operation, value) in [(ENABLE, "true"), (DISABLE, "false")] {
                let (mut left, mut right) = TestReplica::pair(leaf, &[]);
                left.run(leaf, operation).unwrap();
                right.run(leaf, operation).unwrap();
                assert_eq!(TestReplica::converge(&mut left, &mut right, leaf).as_deref(), Some(value), "{leaf:?}");
            }
        }
    }
}
