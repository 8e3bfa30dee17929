//! Follows the entries with deleted counter amounts, which a replica writes without a request.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::{Result, bail, ensure};
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::dot::{Dot, Seq, WriterId};
use dayfly_core::payload::baseline::Baseline;
use dayfly_core::payload::deleted_totals;
use dayfly_core::store::{EntryRef, Store};

use super::{ObservedCall, SimOracle, model_write};
use crate::history::RecordedWrite;
use crate::model::ModelEntry;
use crate::types::{EntryContent, SimOperation, UNKNOWN_STAMP};

impl SimOracle {
    /// Records the entries that a node wrote at the end of the call.
    pub(super) fn record_baselines(&mut self, call: ObservedCall<'_>) -> Result<()> {
        let Some(writer) = self.writer_of_call(call) else { return Ok(()) };
        let mut entries = self.unrecorded_dots(call, writer).into_iter().filter_map(|dot| call.store.entry_of(dot));
        entries.try_for_each(|entry| self.record_correction(call, entry))
    }

    /// Records the baselines that a node wrote before it applied `operations` in the same call.
    pub(super) fn record_baselines_before(
        &mut self,
        call: ObservedCall<'_>,
        operations: &[SimOperation],
    ) -> Result<()> {
        let Some(writer) = self.writer_of_call(call) else { return Ok(()) };
        for dot in self.unrecorded_dots(call, writer) {
            match call.store.entry_of(dot) {
                Some(entry) if call.store.cell_of(entry).leaf == DataType::Baseline => {
                    self.record_correction(call, entry)?;
                }
                None if self.has_removed_new_baseline(call, dot, operations) => {
                    self.record_dot(call.node, dot, BTreeMap::new());
                }
                _ => break,
            }
        }
        Ok(())
    }

    /// Returns whether `operations` remove entries, and leave one of the dots from `first` on
    /// unexplained. They have then removed a baseline of the same call.
    fn has_removed_new_baseline(&self, call: ObservedCall<'_>, first: Dot, operations: &[SimOperation]) -> bool {
        let view = &self.nodes[call.node].view;
        let Ok(transaction) = model_write(view, &self.history, first, UNKNOWN_STAMP, operations) else { return false };
        let unrecorded = self.unrecorded_dots(call, first.writer);
        let others = unrecorded.iter().filter(|dot| !is_correction(call.store, **dot)).count() as u64;
        !transaction.drops.is_empty() && first.seq.0 + others > transaction.next()
    }

    fn writer_of_call(&self, ObservedCall { node, store, .. }: ObservedCall<'_>) -> Option<WriterId> {
        let new = store.context().map(|(writer, _)| writer).find(|writer| !self.model.knows_writer(*writer));
        new.or(self.nodes[node].writer)
    }

    fn unrecorded_dots(&self, ObservedCall { node, store, .. }: ObservedCall<'_>, writer: WriterId) -> Vec<Dot> {
        let last = store.seen(writer).map_or(0, |seen| seen.max());
        (self.nodes[node].view.max_seq(writer) + 1..=last).map(|seq| Dot { writer, seq: Seq(seq) }).collect()
    }

    /// Records an entry, and checks that some write really deleted each of its amounts.
    fn record_correction(&mut self, ObservedCall { node, store, .. }: ObservedCall<'_>, entry: EntryRef) -> Result<()> {
        let (dot, cell) = (store.dot(entry), store.cell_of(entry).clone());
        let content = EntryContent::of_payload(cell.leaf, store.payload(entry));
        let (content, amounts) = match content {
            Some(content @ EntryContent::Baseline(leaf, up_to, total)) => {
                *(if up_to.writer == dot.writer { &mut self.own_baselines } else { &mut self.baselines }) += 1;
                (content, vec![(Cell { leaf, ..cell.clone() }, Baseline { leaf, up_to, total })])
            }
            Some(EntryContent::DeletedTotals(totals)) if !totals.is_empty() => {
                self.model.let_expire(dot);
                (EntryContent::DeletedTotals(totals.clone()), totals)
            }
            _ => bail!("the replica wrote {content:?} into {cell:?} without a request"),
        };
        for (counter, Baseline { up_to, total, .. }) in amounts {
            ensure!(self.history.was_deleted(up_to, &counter, total), "no write deleted {total} of {counter:?}");
        }
        self.record_dot(node, dot, [(dot, Rc::new(ModelEntry { cell, content }))].into());
        Ok(())
    }

    fn record_dot(&mut self, node: usize, dot: Dot, puts: BTreeMap<Dot, Rc<ModelEntry>>) {
        let (node_model, writer) = (&mut self.nodes[node], dot.writer);
        let (seqs, drops) = (dot.seq.0..dot.seq.0 + 1, BTreeSet::new());
        self.model.record_write(writer, seqs.clone(), &puts, &drops);
        node_model.view.write(writer, seqs.clone(), &puts, &drops);
        node_model.writer = Some(writer);
        node_model.unsent_writes.push(self.history.add(RecordedWrite {
            operations: Vec::new(),
            writer,
            seqs,
            puts,
            drops,
            found: BTreeSet::new(),
            confirmed: false,
        }));
    }
}

fn is_correction(store: &Store, dot: Dot) -> bool {
    let cell = store.entry_of(dot).map(|entry| store.cell_of(entry));
    cell.is_some_and(|cell| cell.leaf == DataType::Baseline || deleted_totals::is_cell(cell))
}
