//! Compares the indexes of sizes and rankings with the whole value, in random histories.

use proptest::prelude::*;
use serde_json::{Value, json};

use super::size;
use crate::ids::dot::WriterId;
use crate::store::{GRACE_MS, RankOrder};
use crate::time::Timestamp;
use crate::types::ranking;
use crate::types::test_replica::TestReplica;
use crate::values::cell::DataType;
use crate::values::number;

const START_MS: u64 = 1_800_000_000_000;
const ITEMS: u64 = 40;
const TYPES: [DataType; 5] = [DataType::Map, DataType::OrSet, DataType::RwSet, DataType::TwoPSet, DataType::GSet];
/// The last three round to the same float.
const SCORES: [&str; 8] = ["2", "2.0", "-0", "0", "0.5", "9007199254740993", "9007199254740992", "9007199254740992.5"];

#[derive(Clone, Debug)]
enum Step {
    Write { item: u64, form: usize, ttl: Option<u64> },
    Remove(u64),
    ExpireKey(Option<u64>),
    Delete,
    Refill,
    Merge,
    Wait(i64),
    Collect,
}

fn step() -> impl Strategy<Value = Step> {
    let ttl = || prop::option::of(1..20_u64);
    prop_oneof![
        12 => (0..ITEMS, 0..12_usize, ttl()).prop_map(|(item, form, ttl)| Step::Write { item, form, ttl }),
        4 => (0..ITEMS).prop_map(Step::Remove),
        1 => ttl().prop_map(Step::ExpireKey),
        1 => Just(Step::Delete),
        2 => Just(Step::Refill),
        5 => Just(Step::Merge),
        5 => (-2..8_i64).prop_map(Step::Wait),
        1 => Just(Step::Collect),
    ]
}

fn write(key_type: DataType, item: u64, form: usize, ttl: Option<u64>) -> String {
    let field = match form {
        8 => r#"{"type":"lwwregister","set":"text"}"#.to_owned(),
        9 => r#"{"type":"map","update":{"inner":{"type":"gcounter","increment":1}}}"#.to_owned(),
        10.. => r#"{"type":"pncounter","increment":1}"#.to_owned(),
        _ => format!(r#"{{"type":"lwwregister","set":{}}}"#, SCORES[form]),
    };
    let ttl = ttl.map(|seconds| format!(r#","expires_in":{seconds}"#)).unwrap_or_default();
    match key_type {
        DataType::Map => format!(r#"{{"update":{{"{item}":{field}}}{ttl}}}"#),
        _ => format!(r#"{{"add":["{item}"]{ttl}}}"#),
    }
}

fn apply(step: &Step, key_type: DataType, replica: &mut TestReplica, peer: &TestReplica) {
    let operations = match *step {
        Step::Write { item, form, ttl } => vec![write(key_type, item, form, ttl)],
        Step::Remove(item) if key_type != DataType::GSet => vec![json!({"remove": [item.to_string()]}).to_string()],
        Step::ExpireKey(ttl) => vec![json!({"expire": true, "expires_in": ttl}).to_string()],
        Step::Delete => vec![json!({"delete": true}).to_string()],
        Step::Refill => (0..ITEMS).map(|item| write(key_type, item, item as usize % 12, None)).collect(),
        Step::Remove(_) | Step::Merge | Step::Wait(_) | Step::Collect => Vec::new(),
    };
    for operation in operations {
        replica.run(key_type, &operation).unwrap_or_else(|error| panic!("{operation}: {error:?}"));
    }
    let now = replica.store.now().0;
    match *step {
        Step::Merge => replica.merge_from(peer),
        Step::Wait(seconds) => replica.set_clock(Timestamp(now.saturating_add_signed(1_000 * seconds))),
        Step::Collect => replica.set_time(Timestamp(now + GRACE_MS)),
        _ => {}
    }
}

/// Returns the numeric fields of a map's JSON in the order of a ranking.
fn sorted_scores(map: &str, order: RankOrder) -> Vec<(String, String)> {
    type Fields<'j> =
        std::collections::BTreeMap<String, std::collections::BTreeMap<String, &'j serde_json::value::RawValue>>;
    let mut scores = Vec::new();
    for (name, values) in serde_json::from_str::<Fields<'_>>(map).unwrap() {
        // Counters precede registers among the types.
        let numbers = ["pncounter", "lwwregister"].into_iter().filter_map(|key_type| values.get(key_type));
        scores.extend(numbers.map(|it| (name.clone(), it.get().to_owned())).filter(|(_, it)| !it.starts_with('"')));
    }
    scores.sort_by(|(_, one), (_, other)| match order {
        RankOrder::Ascending => number::compare_values(one, other),
        RankOrder::Descending => number::compare_values(other, one),
    });
    scores
}

fn check(replica: &TestReplica, key_type: DataType) {
    let text = replica.read(key_type).unwrap_or_else(|| "{}".to_owned());
    let value: Value = serde_json::from_str(&text).unwrap();
    let expected = value.as_array().map_or_else(|| value.as_object().unwrap().len(), Vec::len);
    assert_eq!(size(&replica.store, "key", key_type), expected);
    for order in [RankOrder::Ascending, RankOrder::Descending].into_iter().filter(|_| key_type == DataType::Map) {
        let scores = sorted_scores(&text, order);
        ranking::of_fields(&replica.store, "key", |ranking| {
            let top = ranking.top(25, order).into_iter().map(|it| (it.name.to_string(), it.score.into_string()));
            assert_eq!(top.collect::<Vec<_>>(), scores[..scores.len().min(25)]);
            for name in (0..ITEMS).map(|item| item.to_string()) {
                let (standing, place) = (ranking.standing(&name, order), scores.iter().position(|it| it.0 == name));
                assert_eq!(standing.place, place.map(|at| (at + 1, scores[at].1.as_str().into())));
                assert_eq!(standing.total, scores.len());
            }
        });
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn indexes_agree_with_the_whole_value(
        key_type in prop::sample::select(&TYPES[..]),
        steps in prop::collection::vec((any::<bool>(), step(), prop::bool::weighted(0.7)), 1..60),
    ) {
        let [mut one, mut other] = [1_u64, 2].map(|number| {
            let writer = WriterId::generate(Timestamp(START_MS), &mut || number << 32).with_generations();
            let mut replica = TestReplica::new(writer.0);
            replica.set_clock(Timestamp(START_MS));
            replica
        });
        apply(&Step::Refill, key_type, &mut one, &other);
        other.merge_from(&one);
        for (is_first, step, is_read) in steps {
            let (replica, peer) = if is_first { (&mut one, &other) } else { (&mut other, &one) };
            apply(&step, key_type, replica, peer);
            if is_read {
                check(replica, key_type);
            }
        }
    }
}
