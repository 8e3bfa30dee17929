//! Generates random operations. They use only a few elements, fields and values, so that concurrent
//! writes conflict.

use dayfly_core::cell::DataType;

use super::types::Deed;
use crate::chance::Chance;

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
pub fn pick<T: Copy>(chance: &mut Chance, choices: &[T]) -> T {
    choices[chance.below(choices.len() as u64) as usize]
}

/// Generates a random action for a key or field of this type. `deletes` allows removing map fields.
/// `depth` is the nesting level, 0 for a key.
pub fn deed(chance: &mut Chance, data_type: DataType, deletes: bool, depth: u32) -> Deed {
    match data_type {
        // Never decrement a `bcounter` here: that needs a counter lease, which the bounded counter
        // tests cover.
        DataType::GCounter | DataType::BCounter => Deed::Count(chance.below(10) as i64),
        DataType::PnCounter | DataType::LexCounter => Deed::Count(chance.below(20) as i64 - 10),
        DataType::GSet => Deed::Add(some(chance, &ELEMENTS)),
        DataType::OrSet | DataType::RwSet | DataType::TwoPSet => match chance.below(3) {
            0 => Deed::Remove(some(chance, &ELEMENTS)),
            _ => Deed::Add(some(chance, &ELEMENTS)),
        },
        DataType::LwwRegister | DataType::MvRegister | DataType::IVar => Deed::Set(value(chance)),
        DataType::EwFlag | DataType::DwFlag => Deed::Flag(chance.below(2) == 0),
        DataType::MaxRegister | DataType::MinRegister => Deed::Set(pick(chance, &NUMBERS).to_owned()),
        DataType::Map if deletes && chance.below(6) == 0 => Deed::RemoveFields(some(chance, &FIELDS)),
        DataType::Map => {
            let leaves = if depth < 2 { &LEAVES[..] } else { &LEAVES[..LEAVES.len() - 1] };
            let mut names: Vec<&str> = FIELDS.to_vec();
            names.truncate(1 + chance.below(2) as usize);
            let field = |name: &str| {
                let leaf = pick(chance, leaves);
                (name.to_owned(), leaf, deed(chance, leaf, deletes, depth + 1))
            };
            Deed::Update(names.into_iter().map(field).collect())
        }
        DataType::Pair => {
            let (half, leaf) = (pick(chance, &["fst", "snd"]), pick(chance, &LEAVES));
            Deed::Half(half, leaf, Box::new(deed(chance, leaf, deletes, depth + 1)))
        }
        DataType::Expiry | DataType::Baseline | DataType::Repeat | DataType::Fold | DataType::Catalog => {
            unreachable!("no key has this type")
        }
    }
}

fn some(chance: &mut Chance, choices: &[&str]) -> Vec<String> {
    let count = 1 + chance.below(2);
    (0..count).map(|_| pick(chance, choices).to_owned()).collect()
}

fn value(chance: &mut Chance) -> String {
    let number = chance.below(100);
    match chance.below(3) {
        0 => number.to_string(),
        1 => format!("{{\"n\":{number}}}"),
        _ => "\"text\"".to_owned(),
    }
}
