//! Generates random operations. They use only a few elements, fields and values, so that concurrent
//! writes conflict.

use dayfly_core::cell::DataType;

use super::types::KeyAction;
use crate::rng::SimRng;

const FIELDS: [&str; 3] = ["f", "g", "h"];
const ELEMENTS: [&str; 5] = ["\"a\"", "\"b\"", "7", "[1,\"x\"]", "{\"y\":null}"];
const NUMBERS: [&str; 6] = ["-3", "0", "2.5", "7", "1000", "-0.25"];
/// The types of map fields. `Map` comes last so that it can be excluded to limit nesting.
const LEAVES: [DataType; 8] = [
    DataType::PnCounter,
    DataType::LexCounter,
    DataType::TwoPSet,
    DataType::OrSet,
    DataType::LwwRegister,
    DataType::MvRegister,
    DataType::EwFlag,
    DataType::Map,
];

/// Returns a random element of `choices`, which must not be empty.
pub fn pick<T: Copy>(rng: &mut SimRng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Generates a random action for a key or field of this type. `deletes` allows removing map fields.
/// `depth` is the nesting level, 0 for a key.
pub fn random_action(rng: &mut SimRng, data_type: DataType, deletes: bool, depth: u32) -> KeyAction {
    match data_type {
        // Never decrement a `bcounter` here. A decrement needs coordination between replicas, which
        // the bounded counter tests cover.
        DataType::GCounter | DataType::BCounter => KeyAction::Count(rng.below(10) as i64),
        DataType::PnCounter | DataType::LexCounter => KeyAction::Count(rng.below(20) as i64 - 10),
        DataType::GSet => KeyAction::Add(pick_some(rng, &ELEMENTS)),
        DataType::OrSet | DataType::RwSet | DataType::TwoPSet => match rng.below(3) {
            0 => KeyAction::Remove(pick_some(rng, &ELEMENTS)),
            _ => KeyAction::Add(pick_some(rng, &ELEMENTS)),
        },
        DataType::LwwRegister | DataType::MvRegister | DataType::IVar => KeyAction::Set(value(rng)),
        DataType::EwFlag | DataType::DwFlag => KeyAction::Flag(rng.below(2) == 0),
        DataType::MaxRegister | DataType::MinRegister => KeyAction::Set(pick(rng, &NUMBERS).to_owned()),
        DataType::Map if deletes && rng.below(6) == 0 => KeyAction::RemoveFields(pick_some(rng, &FIELDS)),
        DataType::Map => {
            let leaves = if depth < 2 { &LEAVES[..] } else { &LEAVES[..LEAVES.len() - 1] };
            let mut names: Vec<&str> = FIELDS.to_vec();
            names.truncate(1 + rng.below(2) as usize);
            let field = |name: &str| {
                let leaf = pick(rng, leaves);
                (name.to_owned(), leaf, random_action(rng, leaf, deletes, depth + 1))
            };
            KeyAction::Update(names.into_iter().map(field).collect())
        }
        DataType::Pair => {
            let (half, leaf) = (pick(rng, &["fst", "snd"]), pick(rng, &LEAVES));
            KeyAction::Half(half, leaf, Box::new(random_action(rng, leaf, deletes, depth + 1)))
        }
        DataType::Expiry | DataType::Baseline | DataType::Repeat | DataType::Fold | DataType::Catalog => {
            unreachable!("no key has this type")
        }
    }
}

fn pick_some(rng: &mut SimRng, choices: &[&str]) -> Vec<String> {
    let count = 1 + rng.below(2);
    (0..count).map(|_| pick(rng, choices).to_owned()).collect()
}

fn value(rng: &mut SimRng) -> String {
    let number = rng.below(100);
    match rng.below(3) {
        0 => number.to_string(),
        1 => format!("{{\"n\":{number}}}"),
        _ => "\"text\"".to_owned(),
    }
}
