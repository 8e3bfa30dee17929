//! Sends the amounts of deleted counter totals along with their deletion.

use super::Node;
use crate::ids::clock::Stamp;
use crate::store::GRACE_MS;
use crate::time::{Timestamp, Turn};
use crate::values::cell::DataType;
use crate::values::payload::deleted_totals::{self, DeletedTotal};
use crate::values::payload::expiry::Expiry;

/// Once the records take the store's limit divided by this, new ones are kept only briefly.
const STORE_DIVISOR: u64 = 16;

impl Node {
    /// Writes the records of `totals`, which the latest write has deleted.
    pub(super) fn record_deleted_totals(&mut self, totals: &[DeletedTotal], turn: &mut Turn<'_>) {
        let Some(newest) = totals.iter().map(|(_, total)| total.up_to.writer.created_at()).max() else { return };
        // A frozen writer may add to its total before it reads the deletion, for as long as it can
        // use its id. Replicas that start until then need the amounts too.
        let last_write = newest.plus_ms(self.fold_timing().writer_ms).max(turn.now);
        for element in deleted_totals::elements(totals) {
            let has_room = (self.store.deleted_total_bytes() as u64) < self.config.store_bytes / STORE_DIVISOR;
            let until = if has_room { last_write } else { turn.now }.plus_ms(GRACE_MS);
            // Each expiry changes the state digest, so let many records expire at once.
            let at = Timestamp(until.0.next_multiple_of(GRACE_MS));
            let payload =
                Expiry { stamp: Stamp::at(turn.now), at, is_lifted: false }.payload(DataType::GSet, element.as_bytes());
            self.correct(|write| Ok(write.put(&deleted_totals::cell(), &payload)?), turn);
        }
    }
}
