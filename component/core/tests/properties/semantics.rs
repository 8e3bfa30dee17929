//! Checks each data type against the reference model in `model.rs`, under random concurrent
//! histories.

use std::collections::BTreeMap;

use dayfly_core::cell::DataType;
use dayfly_core::error::RequestError;
use proptest::prelude::*;
use serde_json::Value;

use crate::properties::contents::Contents;
use crate::properties::execution::Execution;
use crate::properties::history::{HistoryStep, NUMBERS, REPLICAS, causal_history, causal_history_of};
use crate::properties::model::{Author, ReferenceModel, SeenEvents};

/// Runs a history on both the real stores and the model, and compares their values after each step.
fn check(history: &[HistoryStep]) -> Result<(), TestCaseError> {
    let mut execution = Execution::new();
    let mut model = ReferenceModel::default();
    let mut views = vec![SeenEvents::new(); REPLICAS];
    for step in history {
        let changed = match step {
            HistoryStep::Write { replica, fresh, stamp, operations } => {
                if *fresh {
                    execution.renew_writer(*replica);
                }
                let author = Author { writer: execution.peers[*replica].writer.0, stamp: *stamp };
                let expected = model.write(&mut views[*replica], author, operations);
                match (execution.write(*replica, *stamp, operations), expected) {
                    (Ok(written), Ok(did)) => prop_assert_eq!(written.is_some(), did, "whether the write did anything"),
                    (Err(RequestError::Overflow | RequestError::AlreadySet(_)), Err(_)) => {}
                    (got, expected) => prop_assert!(false, "{:?}, but expected {:?}", got, expected),
                }
                *replica
            }
            HistoryStep::Sync { from, to, method } => {
                execution.sync(*from, *to, method);
                let learned = views[*from].clone();
                views[*to].extend(learned);
                *to
            }
            HistoryStep::PartialSync { .. } => unreachable!("causal histories have no partial syncs"),
        };
        compare(&execution, &model, &views[changed], changed)?;
    }
    Ok(())
}

fn compare(
    execution: &Execution,
    model: &ReferenceModel,
    view: &SeenEvents,
    replica: usize,
) -> Result<(), TestCaseError> {
    let keys = model.keys(view).into_iter();
    let expected: BTreeMap<(String, DataType), String> =
        keys.filter_map(|key| model.read(view, &key.0, key.1).map(|value| (key, value))).collect();
    let reads = Contents::of(&execution.peers[replica].store).reads;
    prop_assert!(reads.keys().eq(expected.keys()), "keys: {:?}, but expected {:?}", reads, expected);
    for (key, value) in reads {
        if matches!(key.1, DataType::Map | DataType::Pair) {
            // Compare maps as parsed JSON, since field order is not significant.
            let parsed = [&value, &expected[&key]].map(|text| serde_json::from_str::<Value>(text).expect("JSON"));
            prop_assert_eq!(&parsed[0], &parsed[1], "the {} {}", key.1.name(), key.0);
        } else {
            prop_assert_eq!(&value, &expected[&key], "the {} {}", key.1.name(), key.0);
        }
    }
    Ok(())
}

macro_rules! model_tests {
    ($($name:ident: $types:expr;)+) => {
        proptest! {
            $(
                #[test]
                fn $name(history in causal_history_of($types)) {
                    check(&history)?;
                }
            )+
        }
    };
}

model_tests! {
    gcounters_count: &[DataType::GCounter];
    pncounters_count: &[DataType::PnCounter];
    gsets_grow: &[DataType::GSet];
    orsets_add_and_remove: &[DataType::OrSet];
    rwsets_remove_and_add: &[DataType::RwSet];
    lwwregisters_keep_the_last: &[DataType::LwwRegister];
    ivars_keep_the_first: &[DataType::IVar];
    mvregisters_keep_concurrent_values: &[DataType::MvRegister];
    ewflags_prefer_enable: &[DataType::EwFlag];
    dwflags_prefer_disable: &[DataType::DwFlag];
    maxregisters_keep_the_greatest: &[DataType::MaxRegister];
    minregisters_keep_the_least: &[DataType::MinRegister];
    maps_match_the_model: &[DataType::Map];
    pairs_match_the_model: &[DataType::Pair];
}

proptest! {
    #[test]
    fn mixed_types_match_the_model(history in causal_history()) {
        check(&history)?;
    }
}

proptest! {
    /// Without concurrency, each write removes the entries that it replaces, so each key, map field
    /// and set element has at most one entry.
    #[test]
    fn single_replica_keeps_one_entry_per_item(history in causal_history()) {
        let mut execution = Execution::new();
        for step in &history {
            let HistoryStep::Write { stamp, operations, .. } = step else { continue };
            let _ = execution.write(0, *stamp, operations);
            let mut kinds = BTreeMap::new();
            for (cell, payload) in Contents::of(&execution.peers[0].store).entries.into_values() {
                let element = cell.leaf.element(&payload).to_vec();
                let count = kinds.entry((cell, element)).or_insert(0);
                *count += 1;
                prop_assert_eq!(*count, 1, "{:?}", kinds);
            }
        }
    }
}

/// The model compares numbers by their position in `NUMBERS`, so these must be in the canonical
/// form that the API passes to the store.
#[test]
fn the_numbers_of_the_model_are_canonical() {
    for number in NUMBERS {
        let parsed: Value = serde_json::from_str(number).expect("a number");
        assert_eq!(parsed.to_string(), number);
    }
}
