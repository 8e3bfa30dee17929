//! Sends the amounts of deleted counter totals along with their deletion, in records that stay for
//! as long as a concurrent increment can arrive.

use super::Node;
use super::writes::REMOVALS_MAX;
use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, ERA_MS, LATE_WRITE_MS, WriterId};
use crate::time::{Timestamp, Turn};
use crate::values::cell::DataType;
use crate::values::payload::deleted_totals::{self, DeletedTotal};
use crate::values::payload::expiry::Expiry;

impl Node {
    /// Writes the records of `totals`, which the latest write has deleted.
    pub(super) fn record_deleted_totals(&mut self, mut totals: Vec<DeletedTotal>, turn: &mut Turn<'_>) {
        let writer_of = |(_, total): &DeletedTotal| total.up_to.writer;
        let until = self.store.fold_state().progress.until;
        let is_displaced = |writer: WriterId| self.store.has_many_deletion_records() && writer.rank() < until;
        totals.retain(|it| !self.writer.former_ids.contains(&writer_of(it)) && !is_displaced(writer_of(it)));
        totals.sort_by_key(writer_of);
        // A writer with other live entries is never retired, so its records must expire. Each
        // expiry changes the state digest, so let many records expire at once.
        let at = Timestamp(turn.now.plus_ms(LATE_WRITE_MS).0.next_multiple_of(ERA_MS));
        let expiry = Expiry { stamp: Stamp::at(turn.now), at, is_lifted: false };
        for element in totals.chunk_by(|a, b| writer_of(a) == writer_of(b)).flat_map(deleted_totals::elements) {
            let payload = expiry.payload(DataType::GSet, element.as_bytes());
            self.correct(|write| Ok(write.put(&deleted_totals::cell(), &payload)?), turn);
        }
    }

    /// A writer cannot add to a total after it has applied that total's deletion. This removes the
    /// records of such deletions for the local writers, once there are enough for a transaction.
    pub fn release_deletion_records(&mut self, turn: &mut Turn<'_>) {
        if !self.can_decide() || !self.store.take_has_new_deletion_records() {
            return;
        }
        let own = self.writer.id.iter().chain(&self.writer.former_ids);
        let records = own.flat_map(|writer| self.store.deletion_records(*writer..=*writer));
        if records.clone().nth(REMOVALS_MAX).is_none() {
            return;
        }
        let applied = records.filter(|(_, record)| self.store.has_applied_deletion(*record));
        let dots: Vec<Dot> = applied.map(|(_, record)| self.store.dot(record)).collect();
        let writer = self.own_writer(turn);
        self.drop_entries(writer, &dots, turn);
    }
}
