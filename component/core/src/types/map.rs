//! Maps. Each leaf field is a separate cell, addressed by its path from the map's root. Fields
//! therefore merge according to their own types, and the map itself needs no entries.

use std::rc::Rc;

use crate::error::RequestError;
use crate::ids::clock::Stamp;
use crate::store::{Store, Write};
use crate::types::expiry::TtlSpec;
use crate::types::operation::Operation;
use crate::types::subtree::{leaves, under};
use crate::types::{check_work, expire, leaf};
use crate::values::cell::{Cell, DataType, PATH_MAX_BYTES, PATH_MAX_FIELDS};

/// Applies an operation to the map or nested map at `at.path`. `ttl` is inherited from the
/// enclosing operation, and applies to fields that set none.
pub fn apply(
    write: &mut Write<'_>,
    at: &Cell,
    operation: &Operation,
    ttl: Option<TtlSpec>,
    stamp: Stamp,
) -> Result<(), RequestError> {
    let (operation, own) = operation.parts();
    let ttl = own.or(ttl);
    if let (Operation::Expire(names), Some(ttl)) = (operation, ttl) {
        return expire::fields(write, at, names.as_deref(), ttl, stamp);
    }
    match operation {
        Operation::Update(fields) => {
            for (field, data_type, operation) in fields {
                let mut inner = at.clone();
                inner.path.push(field.as_str().into());
                inner.leaf = *data_type;
                let path_bytes: usize = inner.path.iter().map(|field| field.len()).sum();
                if inner.path.len() > PATH_MAX_FIELDS || path_bytes > PATH_MAX_BYTES {
                    let bounds = format!("a path may have at most {PATH_MAX_FIELDS} fields and {PATH_MAX_BYTES} bytes");
                    return Err(RequestError::BadValue(format!("the map is nested too deeply: {bounds}")));
                }
                match data_type {
                    DataType::Map => apply(write, &inner, operation, ttl, stamp)?,
                    _ => leaf::apply(write, &inner, operation, ttl, stamp)?,
                }
            }
        }
        Operation::RemoveFields(fields) => {
            for field in fields {
                check_work(write.store())?;
                let path: Vec<Rc<str>> = at.path.iter().cloned().chain([field.as_str().into()]).collect();
                let cells: Vec<Cell> =
                    under(write.store(), &at.name, at.key_type, path).map(|(cell, _)| cell.clone()).collect();
                leaf::remove_all(write, cells)?;
            }
        }
        _ => unreachable!("the parser should have rejected this operation for a map"),
    }
    Ok(())
}

/// Returns the data types under which `field` has entries. `Map` comes last, if present.
pub fn types_of_field(store: &Store, name: &str, key_type: DataType, field: &Rc<str>) -> Vec<DataType> {
    let mut types = Vec::new();
    for (cell, _) in leaves(under(store, name, key_type, vec![Rc::clone(field)])) {
        if cell.path.len() > 1 {
            types.push(DataType::Map);
            break;
        }
        types.push(cell.leaf);
    }
    types
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::test_replica::TestReplica;

    fn update(replica: &mut TestReplica, fields: &str) -> Result<bool, RequestError> {
        let dots = replica.run(DataType::Map, &format!(r#"{{"update":{{{fields}}}}}"#))?;
        Ok(!dots.is_empty())
    }

    fn read_map(replica: &TestReplica) -> Option<String> {
        replica.read(DataType::Map)
    }

    #[test]
    fn map_renders_fields_by_type() {
        let mut replica = TestReplica::new(1);
        update(
            &mut replica,
            r#""visits":{"type":"gcounter","increment":3},
               "tags":{"type":"orset","add":["a"]},
               "by-day":{"type":"map","update":{"mon":{"type":"gcounter","increment":1}}}"#,
        )
        .unwrap();
        let expected = r#"{"by-day":{"map":{"mon":{"gcounter":1}}},"tags":{"orset":["a"]},"visits":{"gcounter":3}}"#;
        assert_eq!(read_map(&replica).as_deref(), Some(expected));
    }

    #[test]
    fn all_field_types_are_supported() {
        let mut replica = TestReplica::new(1);
        for (data_type, operation, value) in [
            (DataType::GCounter, r#""increment":1"#, "1"),
            (DataType::PnCounter, r#""decrement":1"#, "-1"),
            (DataType::GSet, r#""add":[1]"#, "[1]"),
            (DataType::OrSet, r#""add":[1]"#, "[1]"),
            (DataType::RwSet, r#""add":[1]"#, "[1]"),
            (DataType::LwwRegister, r#""set":null"#, "null"),
            (DataType::MvRegister, r#""set":null"#, "[null]"),
            (DataType::EwFlag, r#""enable":true"#, "true"),
            (DataType::DwFlag, r#""disable":true"#, "false"),
            (DataType::MaxRegister, r#""set":7"#, "7"),
            (DataType::MinRegister, r#""set":7"#, "7"),
            (DataType::IVar, r#""set":7"#, "7"),
            (DataType::LexCounter, r#""decrement":1"#, "-1"),
            (DataType::TwoPSet, r#""add":[1]"#, "[1]"),
            (DataType::Map, r#""update":{"in":{"type":"gcounter","increment":1}}"#, r#"{"in":{"gcounter":1}}"#),
        ] {
            let name = data_type.name();
            update(&mut replica, &format!(r#""f":{{"type":"{name}",{operation}}}"#)).unwrap();
            let read = read_map(&replica).unwrap();
            assert!(read.contains(&format!(r#""{name}":{value}"#)), "{name}: {read}");
        }
        let leaves =
            DataType::ALL.into_iter().filter(|data_type| data_type.can_be_field() && *data_type != DataType::Map);
        let types = leaves.chain([DataType::Map]).map(|data_type| format!("\"{}\":", data_type.name()));
        let read = read_map(&replica).unwrap();
        let places: Vec<usize> = types.map(|name| read.find(&name).unwrap()).collect();
        assert_eq!(read.matches("\"f\":").count(), 1, "types under one name share its object");
        // `gcounter` appears twice in the JSON. `find` returns the occurrence in the outer map,
        // because the nested map is rendered last.
        assert!(places.is_sorted(), "types are rendered in order");
    }

    #[test]
    fn names_of_fields_are_escaped() {
        let mut replica = TestReplica::new(1);
        update(&mut replica, r#""a\"\\\n\u0000é{":{"type":"ewflag","enable":true}"#).unwrap();
        let value: serde_json::Value = serde_json::from_str(&read_map(&replica).unwrap()).unwrap();
        assert_eq!(value["a\"\\\n\0é{"]["ewflag"], true);
        // A value that ends in `{` must not suppress the comma before the next field.
        update(&mut replica, r#""b":{"type":"lwwregister","set":"{"},"c":{"type":"ewflag","enable":true}"#).unwrap();
        let value: serde_json::Value = serde_json::from_str(&read_map(&replica).unwrap()).unwrap();
        assert_eq!(value.as_object().unwrap().len(), 3);
    }

    #[test]
    fn no_op_update_writes_nothing() {
        let mut replica = TestReplica::new(1);
        for fields in [
            "",
            r#""f":{"type":"map","update":{}}"#,
            r#""f":{"type":"gcounter","increment":0}"#,
            r#""f":{"type":"orset","add":[]}"#,
            r#""f":{"type":"map","remove":["x"]}"#,
        ] {
            assert!(!update(&mut replica, fields).unwrap(), "{fields}");
        }
        assert!(replica.run(DataType::Map, r#"{"remove":["f"]}"#).unwrap().is_empty());
        assert!(replica.run(DataType::Map, r#"{"remove":[]}"#).unwrap().is_empty());
        assert_eq!(read_map(&replica), None);
        assert!(replica.store.is_empty());
    }

    #[test]
    fn remove_drops_only_the_named_subtree() {
        let mut replica = TestReplica::new(1);
        for name in ["f", "f\u{0}", "fa", "e"] {
            let name = serde_json::Value::from(name);
            update(&mut replica, &format!(r#"{name}:{{"type":"gcounter","increment":1}}"#)).unwrap();
            update(&mut replica, &format!(r#"{name}:{{"type":"orset","add":[1,2]}}"#)).unwrap();
            let inner = r#"{"x":{"type":"map","update":{"f":{"type":"ewflag","enable":true}}}}"#;
            update(&mut replica, &format!(r#"{name}:{{"type":"map","update":{inner}}}"#)).unwrap();
        }
        replica.run(DataType::Map, r#"{"remove":["f"]}"#).unwrap();
        let value: serde_json::Value = serde_json::from_str(&read_map(&replica).unwrap()).unwrap();
        let names: Vec<&String> = value.as_object().unwrap().keys().collect();
        assert_eq!(names, ["e", "f\u{0}", "fa"]);
        assert_eq!(value["fa"]["map"]["x"]["map"]["f"]["ewflag"], true);
        // Remove a field of a nested map.
        update(&mut replica, r#""fa":{"type":"map","remove":["x"]}"#).unwrap();
        let value: serde_json::Value = serde_json::from_str(&read_map(&replica).unwrap()).unwrap();
        assert_eq!(value["fa"].as_object().unwrap().len(), 2, "the map is gone, counter and set are left");
        replica.run(DataType::Map, r#"{"remove":["e","f\u0000","fa"]}"#).unwrap();
        assert_eq!(read_map(&replica), None, "without leaves it does not exist");
    }

    #[test]
    fn fields_merge_by_their_own_types() {
        let (mut left, mut right) =
            TestReplica::pair(DataType::Map, &[r#"{"update":{"n":{"type":"gcounter","increment":1}}}"#]);
        update(&mut left, r#""n":{"type":"gcounter","increment":2},"s":{"type":"rwset","add":["x"]}"#).unwrap();
        update(&mut right, r#""n":{"type":"gcounter","increment":4},"s":{"type":"rwset","remove":["x"]}"#).unwrap();
        let value = TestReplica::converge(&mut left, &mut right, DataType::Map);
        assert_eq!(value.as_deref(), Some(r#"{"n":{"gcounter":7},"s":{"rwset":[]}}"#));
    }

    #[test]
    fn concurrent_write_survives_removal() {
        for removal in [r#"{"remove":["f"]}"#, r#"{"delete":true}"#] {
            let before = r#"{"update":{"f":{"type":"orset","add":["seen"]}}}"#;
            let (mut left, mut right) = TestReplica::pair(DataType::Map, &[before]);
            left.run(DataType::Map, removal).unwrap();
            assert_eq!(read_map(&left), None);
            update(&mut right, r#""f":{"type":"orset","add":["beside"]}"#).unwrap();
            let value = TestReplica::converge(&mut left, &mut right, DataType::Map);
            assert_eq!(value.as_deref(), Some(r#"{"f":{"orset":["beside"]}}"#), "{removal}");
        }
    }

    /// Returns a JSON map operation that increments a counter nested at `path`.
    fn nested(path: &[String]) -> String {
        let mut field = r#"{"type":"gcounter","increment":1}"#.to_owned();
        for (depth, name) in path.iter().enumerate().rev() {
            field = format!(r#"{{"{name}":{field}}}"#);
            if depth > 0 {
                field = format!(r#"{{"type":"map","update":{field}}}"#);
            }
        }
        format!(r#"{{"update":{field}}}"#)
    }

    #[test]
    fn paths_are_bounded() {
        let names = |count: usize, bytes: usize| vec!["f".repeat(bytes); count];
        for (path, fits) in [
            (names(PATH_MAX_FIELDS, 1), true),
            (names(PATH_MAX_FIELDS + 1, 1), false),
            (names(PATH_MAX_FIELDS, PATH_MAX_BYTES / PATH_MAX_FIELDS), true),
            (names(2, PATH_MAX_BYTES / 2), true),
            ([names(2, PATH_MAX_BYTES / 2 - 1), names(1, 3)].concat(), false),
        ] {
            let mut replica = TestReplica::new(1);
            let written = replica.run(DataType::Map, &nested(&path));
            let bytes: usize = path.iter().map(String::len).sum();
            match written {
                Ok(_) => assert!(fits, "{} fields, {bytes} bytes", path.len()),
                Err(RequestError::BadValue(_)) => assert!(!fits, "{} fields, {bytes} bytes", path.len()),
                Err(other) => panic!("{other:?}"),
            }
            assert_eq!(read_map(&replica).is_some(), fits);
        }
    }

    #[test]
    fn one_bad_field_fails_the_whole_update() {
        let mut replica = TestReplica::new(1);
        let good = r#""a":{"type":"gcounter","increment":18446744073709551615}"#;
        update(&mut replica, good).unwrap();
        let before = (replica.store.root(), read_map(&replica));
        let mixed = r#""0":{"type":"orset","add":["x"]},"a":{"type":"gcounter","increment":1}"#;
        assert_eq!(update(&mut replica, mixed), Err(RequestError::Overflow));
        assert_eq!((replica.store.root(), read_map(&replica)), before);
        replica.store.assert_invariants();
    }
}
