//! Broadcasts the values on which a write relies without having written them.
//!
//! A write can be acknowledged although none of its entries holds its value: an equal or winning
//! value was already there, or the write is a retry and has been overwritten. If that other value
//! came from a bootstrap or repair, the broker may never have had it, and it could die with the two
//! replicas that hold it.

use std::collections::BTreeSet;

use super::Node;
use crate::ids::dot::Dot;
use crate::store::{EntryRef, Store, Write};
use crate::time::Turn;
use crate::types::operation::Operation;
use crate::values::cell::{Cell, DataType};
use crate::wire::chunk::{INTERVAL_BYTES, PART_BYTES, entry_wire_bytes};

/// The values and TTL metadata of one item.
pub struct FoundValue {
    dots: Vec<Dot>,
    /// An upper bound on what they add to a delta.
    wire_bytes: usize,
}

/// Returns the items that `operations` set and that have a value other than those that `is_own`
/// accepts.
pub fn find(
    store: &Store,
    operations: &[(String, DataType, Operation)],
    is_own: impl Fn(Dot) -> bool,
) -> Vec<FoundValue> {
    let mut items = BTreeSet::new();
    for (name, data_type, operation) in operations {
        operation.add_written_items(Cell::of_key(name, *data_type), &mut items);
    }
    let wire_bytes = |it: &EntryRef| {
        PART_BYTES + INTERVAL_BYTES + entry_wire_bytes(Some(store.cell_of(*it)), store.payload(*it).len())
    };
    let found = items.iter().map(|item| store.entries_of_item(item)).filter(|entries| {
        let mut values = entries.iter().filter(|it| store.cell_of(**it).leaf != DataType::Expiry);
        !values.all(|it| is_own(store.dot(*it)))
    });
    let describe = |entries: Vec<EntryRef>| FoundValue {
        wire_bytes: entries.iter().map(wire_bytes).sum(),
        dots: entries.into_iter().map(|it| store.dot(it)).collect(),
    };
    found.map(describe).collect()
}

/// Includes the values that `write` has found in its delta, as long as that stays within
/// `wire_bytes_max`. Returns the others.
pub fn include(
    write: &mut Write<'_>,
    operations: &[(String, DataType, Operation)],
    wire_bytes_max: usize,
) -> Vec<FoundValue> {
    let mut rest = Vec::new();
    for value in find(write.store(), operations, |dot| dot.writer == write.writer()) {
        match write.wire_bytes() + value.wire_bytes <= wire_bytes_max {
            true => value.dots.into_iter().for_each(|dot| write.include_dot(dot)),
            false => rest.push(value),
        }
    }
    rest
}

impl Node {
    /// Sends the write batch if it passes values on. Must precede a join, which could replace them:
    /// the frame would then show their removal without the new values.
    pub fn send_found_values(&mut self, turn: &Turn<'_>) {
        if self.outbox.batch_has_included() {
            self.flush_all(turn);
        }
    }

    /// Adds `values` to the write batch. Each stays in one frame if it fits. They can be much
    /// larger than the request, so this stops when the outbox is full.
    pub fn pass_on(&mut self, values: &[FoundValue], turn: &mut Turn<'_>) {
        for FoundValue { dots, wire_bytes } in values {
            if self.outbox.is_busy() {
                return;
            }
            let fits = *wire_bytes <= self.config.frame_bytes as usize;
            dots.chunks(if fits { dots.len() } else { 1 }).for_each(|dots| self.pass_on_dots(dots, turn));
        }
    }

    /// Adds dots of earlier writes to the write batch, all in one frame.
    pub fn pass_on_dots(&mut self, dots: &[Dot], turn: &mut Turn<'_>) {
        let include = |write: &mut Write<'_>| {
            dots.iter().for_each(|dot| write.include_dot(*dot));
            Ok(())
        };
        self.correct(include, turn);
    }
}
