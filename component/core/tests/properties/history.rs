//! Proptest strategies for random histories: sequences of writes and state transfers among several
//! replicas.

use dayfly_core::cell::DataType;
use dayfly_core::time::Timestamp;
use dayfly_core::types::expiry::TtlSpec;
use dayfly_core::types::operation::Operation;
use proptest::prelude::*;
use proptest::sample::select;

/// Number of replicas in an execution.
pub const REPLICAS: usize = 4;

/// A key name, its data type and an operation on it.
pub type KeyedOperation = (String, DataType, Operation);

/// One step of a history.
#[derive(Clone, Debug)]
pub enum HistoryStep {
    /// A replica applies `operations` atomically at clock value `stamp`. If `fresh` is set, it
    /// first switches to a new writer id.
    Write { replica: usize, fresh: bool, stamp: u64, operations: Vec<KeyedOperation> },
    /// Replica `to` receives the entire state of replica `from`.
    Sync { from: usize, to: usize, method: SyncMethod },
    /// Replica `to` receives only a part of the state of replica `from`.
    PartialSync { from: usize, to: usize, part: PartialTransfer },
}

/// How a test transfers one replica's full state to another.
#[derive(Clone, Debug)]
pub enum SyncMethod {
    /// Sends the whole state as one chunk.
    Whole,
    /// Sends the state in pieces, shuffled and with duplicates.
    Pieces { fill_bytes: usize, order: u64 },
    /// Sends the deltas of the individual writes, shuffled and with duplicates.
    Deltas { order: u64 },
    /// Finds the difference with a sketch, and sends only that.
    Sketch,
    /// Compares the dots of the two stores range by range, and sends only the differing dots.
    /// `weight` is the approximate size of each range.
    Description { weight: usize },
}

/// Selects the part of a state that a partial sync transfers.
#[derive(Clone, Debug)]
pub enum PartialTransfer {
    /// The delta of one write that the sender has seen.
    Delta { which: prop::sample::Index },
    /// Splits the state into chunks of about `fill_bytes`, and sends a random subset of them,
    /// selected by the seed `keep`.
    Pieces { fill_bytes: usize, keep: u64 },
    /// A random subset of the state's dots, selected by the seed `keep`.
    Dots { keep: u64 },
}

/// All data types, with maps repeated so that they are chosen more often, since they can contain
/// the other types.
const MIXED: [DataType; 20] = {
    let mut types = [DataType::Map; 20];
    let mut at = 0;
    while at < DataType::ALL.len() {
        types[at] = DataType::ALL[at];
        at += 1;
    }
    types
};

/// Generates histories with only full syncs, so that every replica's state is causally closed.
pub fn causal_history() -> impl Strategy<Value = Vec<HistoryStep>> {
    causal_history_of(&MIXED)
}

/// Generates causally closed histories on keys of only `types`, which makes conflicts more likely.
pub fn causal_history_of(types: &'static [DataType]) -> impl Strategy<Value = Vec<HistoryStep>> {
    prop::collection::vec(prop_oneof![3 => write_step(types), 2 => sync_step()], 0..24)
}

/// Generates histories that also contain TTLs and partial syncs, so states can have causal gaps.
pub fn any_history() -> impl Strategy<Value = Vec<HistoryStep>> {
    let write = (write_step(&MIXED), ttls()).prop_map(|(step, ttls)| match step {
        HistoryStep::Write { replica, fresh, stamp, operations } => {
            HistoryStep::Write { replica, fresh, stamp, operations: with_ttls(operations, ttls) }
        }
        other => other,
    });
    prop::collection::vec(prop_oneof![4 => write, 1 => sync_step(), 2 => partial_sync_step()], 0..24)
}

/// Generates a bit mask and an expiry time. The mask selects which operations of a write get that
/// expiry time.
fn ttls() -> impl Strategy<Value = (u8, u64)> {
    (any::<u8>(), 1..100_u64)
}

/// Adds a deadline to the selected operations. The clock never advances in these tests, so expiry
/// entries are created but nothing expires.
fn with_ttls(operations: Vec<KeyedOperation>, (which, at): (u8, u64)) -> Vec<KeyedOperation> {
    let with_ttl = |(index, (name, data_type, operation)): (usize, KeyedOperation)| {
        let can_expire = !matches!(operation, Operation::Remove(_) | Operation::RemoveFields(_) | Operation::Delete);
        let operation = match can_expire && which >> (index % 8) & 1 == 1 {
            true => Operation::WithTtl(Box::new(operation), TtlSpec::At(Timestamp(at))),
            false => operation,
        };
        (name, data_type, operation)
    };
    operations.into_iter().enumerate().map(with_ttl).collect()
}

fn write_step(types: &'static [DataType]) -> impl Strategy<Value = HistoryStep> {
    (0..REPLICAS, prop::bool::weighted(0.1), 0..4_u64, batch(types))
        .prop_map(|(replica, fresh, stamp, operations)| HistoryStep::Write { replica, fresh, stamp, operations })
}

/// Generates the operations of one write, on keys of `types`.
pub fn batch(types: &'static [DataType]) -> impl Strategy<Value = Vec<KeyedOperation>> {
    prop::collection::vec(operation(types), 1..4)
}

/// Generates the operations of one write on keys of any type, some with a TTL.
pub fn any_batch() -> impl Strategy<Value = Vec<KeyedOperation>> {
    (batch(&MIXED), ttls()).prop_map(|(operations, ttls)| with_ttls(operations, ttls))
}

fn sync_step() -> impl Strategy<Value = HistoryStep> {
    (0..REPLICAS, 0..REPLICAS, method()).prop_map(|(from, to, method)| HistoryStep::Sync { from, to, method })
}

fn partial_sync_step() -> impl Strategy<Value = HistoryStep> {
    let part = prop_oneof![
        2 => any::<prop::sample::Index>().prop_map(|which| PartialTransfer::Delta { which }),
        1 => (fill_bytes(), any::<u64>()).prop_map(|(fill_bytes, keep)| PartialTransfer::Pieces { fill_bytes, keep }),
        1 => any::<u64>().prop_map(|keep| PartialTransfer::Dots { keep }),
    ];
    (0..REPLICAS, 0..REPLICAS, part).prop_map(|(from, to, part)| HistoryStep::PartialSync { from, to, part })
}

fn method() -> impl Strategy<Value = SyncMethod> {
    prop_oneof![
        Just(SyncMethod::Whole),
        (fill_bytes(), any::<u64>()).prop_map(|(fill_bytes, order)| SyncMethod::Pieces { fill_bytes, order }),
        any::<u64>().prop_map(|order| SyncMethod::Deltas { order }),
        Just(SyncMethod::Sketch),
        (1..40_usize).prop_map(|weight| SyncMethod::Description { weight }),
    ]
}

/// Generates a target chunk size in bytes for splitting a state. The sizes range from one entry per
/// chunk to the whole state in one chunk.
pub fn fill_bytes() -> impl Strategy<Value = usize> {
    prop_oneof![4 => 1..400_usize, 1 => 400..4000_usize, 1 => Just(usize::MAX)]
}

/// Generates an operation on one of three key names, so that writes often conflict.
fn operation(types: &'static [DataType]) -> impl Strategy<Value = KeyedOperation> {
    (select(&["k", "kk", "l"][..]), select(types)).prop_flat_map(|(name, data_type)| {
        let operation = prop_oneof![12 => on_type(data_type, 3), 1 => Just(Operation::Delete)];
        operation.prop_map(move |operation| (name.to_owned(), data_type, operation))
    })
}

/// Generates a valid operation for `data_type`. Maps nest at most `depth` levels.
fn on_type(data_type: DataType, depth: usize) -> BoxedStrategy<Operation> {
    match data_type {
        // Only increment a bounded counter. A decrement requires coordination between replicas,
        // which these tests of bare stores do not simulate.
        DataType::GCounter | DataType::BCounter => amount().prop_map(Operation::Increment).boxed(),
        DataType::PnCounter | DataType::LexCounter => {
            prop_oneof![amount().prop_map(Operation::Increment), amount().prop_map(Operation::Decrement)].boxed()
        }
        DataType::GSet => elements().prop_map(Operation::Add).boxed(),
        DataType::OrSet | DataType::RwSet | DataType::TwoPSet => {
            prop_oneof![3 => elements().prop_map(Operation::Add), 2 => elements().prop_map(Operation::Remove)].boxed()
        }
        DataType::LwwRegister | DataType::MvRegister | DataType::IVar => {
            select(&ELEMENTS[..]).prop_map(|value| Operation::Set(value.to_owned())).boxed()
        }
        DataType::MaxRegister | DataType::MinRegister => {
            select(&NUMBERS[..]).prop_map(|value| Operation::Set(value.to_owned())).boxed()
        }
        DataType::EwFlag | DataType::DwFlag => any::<bool>().prop_map(Operation::Flag).boxed(),
        DataType::Map | DataType::Pair => on_map(depth),
        DataType::Expiry | DataType::Baseline | DataType::Repeat | DataType::Fold | DataType::Catalog => {
            unreachable!("no key has this type")
        }
    }
}

fn on_map(depth: usize) -> BoxedStrategy<Operation> {
    let field = move |name: String| {
        let plain: Vec<_> = DataType::ALL.into_iter().filter(|it| it.can_be_field() && !it.has_fields()).collect();
        let types = prop_oneof![5 => select(plain), 2 => Just(DataType::Map)];
        types.prop_flat_map(move |inner| {
            let inner = if depth == 0 { DataType::OrSet } else { inner };
            let name = name.clone();
            on_type(inner, depth.saturating_sub(1)).prop_map(move |operation| (name.clone(), inner, operation))
        })
    };
    // Field names are sorted and unique, as they are after parsing a JSON object.
    let update = prop::collection::btree_set(field_name(), 0..3)
        .prop_flat_map(move |names| names.into_iter().map(field).collect::<Vec<_>>())
        .prop_map(Operation::Update);
    let remove = prop::collection::btree_set(field_name(), 0..3)
        .prop_map(|names| Operation::RemoveFields(names.into_iter().collect()));
    prop_oneof![4 => update, 1 => remove].boxed()
}

fn field_name() -> impl Strategy<Value = String> {
    select(&["f", "ff", "g"][..]).prop_map(str::to_owned)
}

/// Generates mostly small amounts, and occasionally ones that can overflow a counter.
fn amount() -> impl Strategy<Value = u64> {
    prop_oneof![8 => 0..4_u64, 1 => Just(1 << 62), 1 => Just(i64::MAX as u64), 1 => Just(u64::MAX)]
}

/// Canonical JSON values, including similar but distinct ones such as `1` and `1.0`.
const ELEMENTS: [&str; 7] =
    ["1", "1.0", "\"a\"", "\"an element that is longer than twenty-two\"", "[]", "null", "{\"a\":1}"];

/// Numbers in ascending order. Different spellings of the same value are ordered by their text.
pub const NUMBERS: [&str; 16] = [
    "-1e+300",
    "-9223372036854775808",
    "-1.5",
    "-1",
    "-0.0",
    "0",
    "0.0",
    "0.5",
    "1",
    "1.0",
    "9007199254740992",
    "9007199254740992.0",
    "9007199254740993",
    "18446744073709551615",
    "1.8446744073709552e+19",
    "1e+300",
];

/// Generates sorted, distinct set elements, as the request parser produces them.
fn elements() -> impl Strategy<Value = Vec<String>> {
    let some = prop::collection::btree_set(select(&ELEMENTS[..]), 0..3);
    some.prop_map(|texts| texts.into_iter().map(str::to_owned).collect())
}
