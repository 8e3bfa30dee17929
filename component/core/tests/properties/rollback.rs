//! Property tests that an uncommitted or failed write is rolled back completely.

use dayfly_core::clock::Stamp;
use dayfly_core::store::Write;
use dayfly_core::types;
use proptest::prelude::*;

use crate::properties::contents::Contents;
use crate::properties::execution::{Execution, NO_LIMIT};
use crate::properties::history::{REPLICAS, any_batch, any_history};

proptest! {
    /// Dropping a write without committing it leaves the store's contents, state digest and size
    /// statistics unchanged, whether or not the writer has written before.
    #[test]
    fn a_dropped_write_leaves_no_trace(
        history in any_history(), replica in 0..REPLICAS, batch in any_batch(), fresh in any::<bool>(), after in any_batch(),
    ) {
        let mut execution = Execution::of(&history);
        if fresh {
            execution.renew_writer(replica);
        }
        let peer = &mut execution.peers[replica];
        let before = Contents::of(&peer.store);
        {
            let mut write = Write::begin(&mut peer.store, peer.writer, NO_LIMIT);
            for (name, data_type, operation) in &batch {
                if types::apply(&mut write, name, *data_type, operation, Stamp(9)).is_err() {
                    break;
                }
            }
        }
        prop_assert_eq!(&Contents::of(&peer.store), &before);

        // The next write must have the same result as on a store that never saw the dropped write.
        let mut other = Execution::of(&history);
        if fresh {
            other.renew_writer(replica);
        }
        let written = execution.write(replica, 9, &after);
        prop_assert_eq!(&written, &other.write(replica, 9, &after));
        let [one, other] = [execution, other].map(|execution| Contents::of(&execution.peers[replica].store));
        prop_assert_eq!(one, other);
    }

    /// When a full store rejects a write, the write's earlier operations are rolled back.
    #[test]
    fn full_store_rejects_and_rolls_back(history in any_history(), replica in 0..REPLICAS, batch in any_batch()) {
        let mut execution = Execution::of(&history);
        let peer = &mut execution.peers[replica];
        let before = Contents::of(&peer.store);
        let limit = peer.store.bytes();
        let mut write = Write::begin(&mut peer.store, peer.writer, limit);
        let outcome = batch
            .iter()
            .try_for_each(|(name, data_type, operation)| types::apply(&mut write, name, *data_type, operation, Stamp(9)));
        if outcome.is_err() {
            drop(write);
            prop_assert_eq!(&Contents::of(&peer.store), &before);
        } else {
            write.commit();
            // The store was already at its size limit, so a write may succeed only if it adds very
            // few bytes.
            prop_assert!(peer.store.bytes() <= limit + 600, "{} bytes, of {limit} at most", peer.store.bytes());
        }
    }
}
