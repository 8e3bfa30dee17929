//! Property tests for the entries that coordinate folding: each must round-trip and have exactly
//! one encoding.

use dayfly_core::cell::DataType;
use dayfly_core::digest::Digest;
use dayfly_core::dot::{RANK_END, WriterId};
use dayfly_core::payload::fold::{CounterSum, CutoffProposal, Fold, GcProgress, Tails};
use dayfly_core::time::Timestamp;
use proptest::prelude::*;

use crate::properties::wire::{mutate, mutations};

fn entry() -> impl Strategy<Value = Fold> {
    let rank = || prop_oneof![1..300_u64, 1..RANK_END, Just(RANK_END - 1)];
    let amount = || prop_oneof![-300..300_i128, -(1_i128 << 95)..1 << 95];
    let spans = prop::collection::vec((rank(), rank()), 0..5);
    (0..5, rank(), spans, [amount(), amount()], any::<(u128, u64, [u64; 2])>()).prop_map(
        |(kind, until, spans, [totals, deducted], (id, number, seen))| {
            let ranks = spans.iter().copied().map(|(one, other)| (one.min(other), one.max(other))).collect();
            match kind {
                0 => Fold::CounterSum(CounterSum {
                    leaf: DataType::PnCounter,
                    anchor: WriterId(id),
                    from: until,
                    totals,
                    deducted,
                }),
                1 => Fold::CutoffProposal(CutoffProposal {
                    at: Timestamp(number),
                    until,
                    seen: Digest(seen),
                    empty: ranks,
                }),
                2 => Fold::GcProgress(GcProgress { until, retired: number, seen: Digest(seen) }),
                3 => Fold::Tails(Tails { from: until / 2, until, last: spans.into_iter().collect() }),
                _ => Fold::Retired { origin: until, ranks },
            }
        },
    )
}

proptest! {
    #[test]
    fn fold_entries_round_trip(entry in entry()) {
        prop_assert_eq!(Fold::parse(&entry.payload()), Ok(entry));
    }

    #[test]
    fn mutated_entries_are_rejected_or_canonical(entry in entry(), damage in mutations()) {
        let mut bytes = entry.payload();
        mutate(&mut bytes, &damage);
        if let Ok(other) = Fold::parse(&bytes) {
            prop_assert_eq!(other.payload(), bytes);
        }
    }
}
