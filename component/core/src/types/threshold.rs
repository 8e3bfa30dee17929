//! Thresholds for reads and triggers that wait until a value has grown far enough. See the
//! threshold reads in Kuper and Newton, *LVars: lattice-based data structures for deterministic
//! parallelism* (2013).

use crate::error::RequestError;
use crate::store::{CellRef, Store};
use crate::types::{leaf, set};
use crate::values::cell::{Cell, DataType};
use crate::values::json::{self, Json, NESTING_MAX};
use crate::values::number;

/// A condition on a key's value, parsed from the `until` parameter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Threshold {
    /// A counter or `maxregister` is at least this number, or a `minregister` is at most this
    /// number.
    Number(String),
    /// A set contains all of these elements.
    Elements(Vec<String>),
    /// A register or flag has this value.
    Value(String),
}

impl Threshold {
    /// Parses a JSON threshold and checks that it is valid for `data_type`.
    pub fn parse(data_type: DataType, text: &str) -> Result<Self, RequestError> {
        let invalid = |expected: &str| {
            RequestError::BadRequest(format!("for a {}, `until` must be {expected}", data_type.name()))
        };
        let checked = json::check(text).map_err(|_| invalid("JSON, with strings in quotes: until=\"done\""))?;
        let bound = Json::read(checked, NESTING_MAX, 1 << 20)?;
        match (data_type, bound) {
            (
                DataType::GCounter
                | DataType::PnCounter
                | DataType::BCounter
                | DataType::LexCounter
                | DataType::MaxRegister
                | DataType::MinRegister,
                bound,
            ) => match bound {
                Json::Number(number) => Ok(Self::Number(number.to_owned())),
                _ => Err(invalid("a number")),
            },
            (DataType::GSet | DataType::OrSet | DataType::RwSet | DataType::TwoPSet, Json::Array(elements)) => {
                Ok(Self::Elements(elements.iter().map(|element| element.canonical(number::canonical)).collect()))
            }
            (DataType::GSet | DataType::OrSet | DataType::RwSet | DataType::TwoPSet, _) => {
                Err(invalid("an array of elements"))
            }
            (DataType::EwFlag | DataType::DwFlag, bound @ Json::Bool(_)) => {
                Ok(Self::Value(bound.canonical(number::canonical)))
            }
            (DataType::EwFlag | DataType::DwFlag, _) => Err(invalid("true or false")),
            (DataType::LwwRegister | DataType::MvRegister | DataType::IVar, bound) => {
                Ok(Self::Value(bound.canonical(number::canonical)))
            }
            (
                DataType::Map
                | DataType::Pair
                | DataType::Catalog
                | DataType::Expiry
                | DataType::Baseline
                | DataType::Repeat
                | DataType::Fold,
                _,
            ) => Err(RequestError::BadRequest(format!(
                "a {} does not support `until`; watch the key and check its fields instead",
                data_type.name()
            ))),
        }
    }

    /// Returns whether the key's value has reached this threshold. A missing key never has.
    pub fn is_reached(&self, store: &Store, name: &str, data_type: DataType) -> bool {
        let Some(cell) = store.find_value(&Cell::of_key(name, data_type)).filter(|cell| store.is_visible(*cell)) else {
            return false;
        };
        match self {
            Self::Number(bound) => {
                let order = number::compare_values(&value(store, cell, data_type), bound);
                if data_type == DataType::MinRegister { order.is_le() } else { order.is_ge() }
            }
            Self::Elements(elements) => elements.iter().all(|element| set::has(store, cell, data_type, element)),
            Self::Value(bound) => {
                let value = value(store, cell, data_type);
                let value = json::read(&value).expect("stored values are valid JSON");
                match value {
                    Json::Array(values) if data_type == DataType::MvRegister => {
                        values.iter().any(|value| value.canonical(number::canonical) == *bound)
                    }
                    value => value.canonical(number::canonical) == *bound,
                }
            }
        }
    }
}

fn value(store: &Store, cell: CellRef, data_type: DataType) -> String {
    let mut json = String::new();
    leaf::read(store, cell, data_type, &mut json);
    json
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::test_replica::TestReplica;

    #[test]
    fn thresholds_work_for_each_type() {
        for (data_type, operation, reached, beyond) in [
            (DataType::GCounter, r#"{"increment":3}"#, vec!["0", "3", "2.5", "3.0", "3e0"], vec!["4", "3.1"]),
            (DataType::PnCounter, r#"{"decrement":3}"#, vec!["-3", "-4"], vec!["-2", "0"]),
            (DataType::MaxRegister, r#"{"set":1.5}"#, vec!["1.5", "1"], vec!["2"]),
            (DataType::MinRegister, r#"{"set":1.5}"#, vec!["1.50", "2"], vec!["1"]),
            (DataType::GSet, r#"{"add":["a",1.0]}"#, vec!["[]", r#"["a"]"#, "[1e0]"], vec![r#"["b"]"#, "[1]"]),
            (DataType::OrSet, r#"{"add":["a"]}"#, vec![r#"["a"]"#], vec![r#"["a","b"]"#]),
            (DataType::RwSet, r#"{"add":["a"]}"#, vec![r#"["a"]"#], vec![r#"["b"]"#]),
            (DataType::EwFlag, r#"{"enable":true}"#, vec!["true"], vec!["false"]),
            (DataType::LwwRegister, r#"{"set":{"b":1,"a":2}}"#, vec![r#"{"a":2,"b":1}"#], vec!["null"]),
            (DataType::MvRegister, r#"{"set":"x"}"#, vec![r#""x""#], vec![r#"["x"]"#]),
            (DataType::IVar, r#"{"set":"x"}"#, vec![r#""x""#], vec![r#""y""#]),
        ] {
            let mut replica = TestReplica::new(1);
            let is_reached = |replica: &TestReplica, text: &str| {
                let bound = Threshold::parse(data_type, text).unwrap_or_else(|error| panic!("{}", error.message()));
                bound.is_reached(&replica.store, "key", data_type)
            };
            assert!(!is_reached(&replica, reached[0]), "a key that does not exist has reached nothing");
            replica.run(data_type, operation).unwrap();
            assert!(reached.iter().all(|text| is_reached(&replica, text)), "{data_type:?}");
            assert!(!beyond.iter().any(|text| is_reached(&replica, text)), "{data_type:?}");
        }
    }

    #[test]
    fn concurrently_removed_rwset_element_is_not_reached() {
        let (mut left, mut right) = TestReplica::pair(DataType::RwSet, &[r#"{"add":["a"]}"#]);
        left.run(DataType::RwSet, r#"{"remove":["a"]}"#).unwrap();
        right.run(DataType::RwSet, r#"{"add":["a"]}"#).unwrap();
        left.merge_from(&right);
        assert!(!Threshold::parse(DataType::RwSet, r#"["a"]"#).unwrap().is_reached(
            &left.store,
            "key",
            DataType::RwSet
        ));
    }

    #[test]
    fn threshold_of_wrong_json_type_is_rejected() {
        for (data_type, text) in [
            (DataType::GCounter, r#""3""#),
            (DataType::OrSet, "3"),
            (DataType::EwFlag, "1"),
            (DataType::Map, "{}"),
            (DataType::GCounter, "three"),
            (DataType::GCounter, ""),
        ] {
            assert!(Threshold::parse(data_type, text).is_err(), "{data_type:?} {text}");
        }
    }
}
