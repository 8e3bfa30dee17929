//! Properties of export and import over random databases. The oracle is the source cluster, read
//! through the ordinary routes.

use dayfly_common::Rng;
use dayfly_core::cell::DataType;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use serde_json::json;

use crate::store::cluster::StoreHarness;

const NAMES: [&str; 3] = [r#""a""#, r#""a/\n\"é😀""#, r#""\u0000views""#];
const NUMBERS: [&str; 5] = ["1", "1.0", "1e2", "1.00000000000000000001", "-123456789012345678901234567890"];
const OTHERS: [&str; 4] = ["null", r#""\u2028\\""#, "[]", r#"{"b":[8.10],"a":{}}"#];

fn pick<T: Copy>(rng: &mut Rng, all: &[T]) -> T {
    all[(rng.next_u64() % all.len() as u64) as usize]
}

/// Returns the members of a random operation, including `type`.
fn operation(rng: &mut Rng, data_type: DataType, has_ttls: bool) -> String {
    let (is_negative, value) = (pick(rng, &[false, false, true]), pick(rng, &[&NUMBERS[..], &OTHERS].concat()));
    let amount = pick(rng, &[1, 1, 1, 7, i64::MAX as u64, u64::MAX]);
    let field = |rng: &mut Rng| {
        let types = DataType::ALL.into_iter().filter(|it| it.can_be_field()).chain([DataType::Map; 5]);
        let data_type = pick(rng, &types.collect::<Vec<_>>());
        format!("{{{}}}", operation(rng, data_type, has_ttls))
    };
    let action = match data_type {
        _ if rng.next_u64().is_multiple_of(8) => r#""expire":true"#.to_owned(),
        DataType::PnCounter | DataType::LexCounter if is_negative => format!(r#""decrement":{amount}"#),
        _ if data_type.is_counter() => format!(r#""increment":{amount}"#),
        _ if data_type.is_set() => format!(r#""{}":[{value}]"#, if is_negative { "remove" } else { "add" }),
        DataType::EwFlag | DataType::DwFlag => format!(r#""{}":true"#, if is_negative { "disable" } else { "enable" }),
        DataType::MaxRegister | DataType::MinRegister => format!(r#""set":{}"#, pick(rng, &NUMBERS)),
        DataType::Map => format!(r#""update":{{{}:{}}}"#, pick(rng, &NAMES), field(rng)),
        DataType::Pair => format!(r#""{}":{}"#, pick(rng, &["fst", "snd"]), field(rng)),
        _ => format!(r#""set":{value}"#),
    };
    // The TTLs end before the export, before the import, and after it.
    let ttl = pick(rng, &[None, None, None, None, Some("115"), Some("130"), Some("400"), Some("500"), Some("null")]);
    let ttl = ttl.filter(|_| has_ttls).map(|seconds| format!(r#","expires_in":{seconds}"#)).unwrap_or_default();
    format!(r#""type":"{}",{action}{ttl}"#, data_type.name())
}

/// Returns a batch of one random write. Some are invalid or overflow.
fn write(rng: &mut Rng, has_ttls: bool) -> String {
    let data_type = pick(rng, &[&DataType::ALL[..], &[DataType::Map; 6]].concat());
    format!(r#"[{{"key":{},{}}}]"#, pick(rng, &NAMES), operation(rng, data_type, has_ttls))
}

fn random_database(rng: &mut Rng) -> StoreHarness {
    let mut cluster = StoreHarness::of_two();
    for _ in 0..250 {
        if pick(rng, &[true, false]) {
            cluster.lose_broadcast(0);
        }
        cluster.post(pick(rng, &[0, 1]), "/v1/batch", &write(rng, true));
    }
    cluster.converge();
    cluster
}

/// Like `random_database`, but TTLs race with nothing. Each item then has one deadline, which is
/// all that a line can hold.
fn database_with_ordered_ttls(rng: &mut Rng) -> StoreHarness {
    let mut cluster = StoreHarness::of_two();
    for _ in 0..125 {
        if pick(rng, &[true, false]) {
            cluster.lose_broadcast(0);
        }
        cluster.post(pick(rng, &[0, 1]), "/v1/batch", &write(rng, false));
    }
    cluster.converge();
    for _ in 0..125 {
        cluster.post(pick(rng, &[0, 1]), "/v1/batch", &write(rng, true));
    }
    cluster.converge();
    cluster
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 32,
        rng_seed: RngSeed::Fixed(1),
        max_shrink_iters: 0,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn interrupted_and_repeated_import_reproduces_the_source(seed in any::<u64>(), batch in 1..40_usize) {
        let rng = &mut Rng::new(seed);
        let (mut source, mut target) = (database_with_ordered_ttls(rng), StoreHarness::of_two());
        let lines = source.export();
        source.advance(20_000);
        target.advance(source.now() - target.now());
        // The first import is interrupted, and the replica that repeats it has missed some of it.
        for part in lines.chunks(batch).take(rng.next_u64() as usize % (lines.len() / batch + 2)) {
            if pick(rng, &[true, false]) {
                target.lose_broadcast(0);
            }
            target.import(0, part);
        }
        for part in lines.chunks(batch) {
            target.import(1, part);
        }
        for _ in 0..4 {
            source.converge();
            target.converge();
            prop_assert_eq!(target.text(0, "/v1/data"), source.text(0, "/v1/data"));
            prop_assert_eq!(target.export(), source.export());
        }
        // Later writes reveal state that reads do not, such as final removals.
        for key in NAMES {
            let all = [&NUMBERS[..], &OTHERS].concat().join(",");
            let add = format!(r#"[{{"type":"twopset","key":{key},"add":[{all}]}}]"#);
            prop_assert_eq!([&mut source, &mut target].map(|it| it.post(0, "/v1/batch", &add).status), [200; 2]);
        }
        prop_assert_eq!(target.text(0, "/v1/data"), source.text(0, "/v1/data"));
    }

    #[test]
    fn import_replaces_the_values_and_ttls_of_another_database(seed in any::<u64>()) {
        let rng = &mut Rng::new(seed);
        let (lines, mut target) = (random_database(rng).export(), random_database(rng));
        target.import(0, &lines);
        let merged = target.export();
        // The elements of a set are merged with the existing ones, so its lines differ.
        for line in lines.iter().filter(|line| !line.contains("set\"")) {
            prop_assert!(merged.contains(line), "{line} is not in {merged:#?}");
        }
    }

    #[test]
    fn replace_makes_each_key_equal_to_its_export(seed in any::<u64>(), batch in 1..40_usize) {
        let rng = &mut Rng::new(seed);
        let (mut source, mut target) = (database_with_ordered_ttls(rng), random_database(rng));
        target.advance(source.now() - target.now());
        let (lines, mut after) = (source.export(), String::new());
        for part in lines.chunks(batch) {
            if pick(rng, &[true, false]) {
                // The response is lost, and the request is repeated at the other replica.
                target.replace(1, part, after.clone());
            }
            after = target.replace(0, part, after);
        }
        let key_of = |line: &String| {
            let line: serde_json::Value = serde_json::from_str(line).unwrap();
            [line["type"].clone(), line["key"].clone()]
        };
        let keys: Vec<_> = lines.iter().map(key_of).collect();
        let mut restored = target.export();
        restored.retain(|line| keys.contains(&key_of(line)));
        prop_assert_eq!(restored, lines);
    }

    #[test]
    fn damaged_lines_are_rejected_or_give_valid_data(seed in any::<u64>()) {
        let rng = &mut Rng::new(seed);
        let (lines, mut target) = (random_database(rng).export(), StoreHarness::of_two());
        let tokens: Vec<&str> = lines.iter().flat_map(|line| line.split_inclusive([':', ','])).collect();
        for line in lines.iter().cycle().take(400) {
            let old = pick(rng, &line.split_inclusive([':', ',']).collect::<Vec<_>>());
            let damaged = line.replacen(old, pick(rng, &tokens), 1);
            let status = target.post(0, "/v1/import", &json!([damaged]).to_string()).status;
            prop_assert!(matches!(status, 200 | 400 | 422), "{status} for {damaged}");
        }
        target.converge();
        let exported = json!(target.export()).to_string();
        prop_assert_eq!(target.post(0, "/v1/import?dry_run=true", &exported).status, 200);
    }
}
