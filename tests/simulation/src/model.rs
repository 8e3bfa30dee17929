//! The reference model of replicated state: every dot ever created, and each replica's expected
//! state as plain sets that are joined dot by dot. The oracle feeds it every write and received
//! chunk, and compares it with the real store after each call.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::{Chunk, ChunkEntry, ChunkPart};
use dayfly_core::compact::WriterPrefix;
use dayfly_core::dot::{Dot, Seq, WriterId};
use dayfly_core::frame::Combined;
use dayfly_core::payload::total;
use dayfly_core::store::Store;
use serde_json::Value;

use super::types::EntryContent;
use super::value::{self, Cells};

/// The entry that was written under one dot.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ModelEntry {
    /// The location of the entry.
    pub cell: Cell,
    /// The decoded payload of the entry.
    pub content: EntryContent,
}

/// Every dot created in the run, with its entry and the writes that removed it.
#[derive(Clone, Debug, Default)]
pub struct DotModel {
    /// The entry of each dot. `None` for the dot of a write that only removed entries.
    facts: BTreeMap<Dot, Option<Rc<ModelEntry>>>,
    /// For each removed dot, the writes that removed it, identified by writer and sequence numbers.
    dropped: BTreeMap<Dot, Vec<(WriterId, std::ops::Range<u64>)>>,
}

impl DotModel {
    /// Records a write: the dots that it created, the entries that it added and the dots that it
    /// removed.
    pub fn record_write(
        &mut self,
        writer: WriterId,
        seqs: std::ops::Range<u64>,
        puts: &BTreeMap<Dot, Rc<ModelEntry>>,
        drops: &BTreeSet<Dot>,
    ) {
        for dot in seqs.clone().map(|seq| Dot { writer, seq: Seq(seq) }) {
            let before = self.facts.insert(dot, puts.get(&dot).cloned());
            assert!(before.is_none(), "the dot {dot:?} was made twice");
        }
        for dot in drops {
            self.dropped.entry(*dot).or_default().push((writer, seqs.clone()));
        }
    }

    /// Allows the entry of `dot` to be removed without a write.
    pub fn let_expire(&mut self, dot: Dot) {
        self.dropped.entry(dot).or_default().push((dot.writer, dot.seq.0..dot.seq.0 + 1));
    }

    /// Returns whether this writer has created any dot.
    pub fn knows_writer(&self, writer: WriterId) -> bool {
        self.facts.range(Dot { writer, seq: Seq(0) }..).next().is_some_and(|(dot, _)| dot.writer == writer)
    }

    /// Returns the entry that was written under `dot`, if any.
    pub fn fact(&self, dot: Dot) -> Option<&Rc<ModelEntry>> {
        self.facts.get(&dot)?.as_ref()
    }

    /// Returns the number of dots created.
    pub fn len(&self) -> usize {
        self.facts.len()
    }

    /// Returns whether no dot has been created.
    pub fn is_empty(&self) -> bool {
        self.facts.is_empty()
    }

    /// Checks a chunk against the model: every dot must exist, live entries must have their
    /// original content, and missing entries must have been removed by some write.
    pub fn check(&self, chunk: &Chunk) -> Result<()> {
        for part in &chunk.parts {
            let mut entries = part.entries.iter().peekable();
            for seq in part.context.iter().flat_map(|(low, high)| low..=high) {
                let dot = Dot { writer: part.writer, seq: Seq(seq) };
                let fact = self
                    .facts
                    .get(&dot)
                    .with_context(|| format!("a chunk contains {dot:?}, which was never created"))?;
                match (entries.next_if(|entry| entry.seq == seq), fact) {
                    (Some(entry), Some(fact)) => {
                        let cell = &chunk.cells[entry.cell as usize];
                        let content = EntryContent::of_payload(cell.leaf, &entry.payload);
                        ensure!(
                            *cell == fact.cell && content.as_ref().is_some_and(|content| fact.content.matches(content)),
                            "a chunk says {dot:?} put {content:?} into {cell:?}; it was {fact:?}"
                        );
                    }
                    (Some(_), None) => bail!("a chunk has an entry for {dot:?}, whose write only removed entries"),
                    (None, Some(fact)) => {
                        ensure!(
                            self.dropped.contains_key(&dot),
                            "a chunk marks {dot:?} as removed, but no write removed {fact:?}"
                        );
                    }
                    (None, None) => {}
                }
            }
            ensure!(entries.next().is_none(), "a chunk has an entry outside its context");
        }
        Ok(())
    }
}

/// The expected state of one replica: its causal context and its live entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExpectedState {
    seen: BTreeMap<WriterId, BTreeSet<u64>>,
    live: BTreeMap<Dot, Rc<ModelEntry>>,
    cells: BTreeMap<Cell, BTreeSet<Dot>>,
}

impl ExpectedState {
    /// Returns whether `dot` is in the causal context.
    pub fn has_seen(&self, dot: Dot) -> bool {
        self.seen.get(&dot.writer).is_some_and(|seen| seen.contains(&dot.seq.0))
    }

    /// Returns whether the entry of `dot` is live.
    pub fn is_live(&self, dot: Dot) -> bool {
        self.live.contains_key(&dot)
    }

    /// Returns the highest sequence number seen from `writer`, or 0 if there is none.
    pub fn max_seq(&self, writer: WriterId) -> u64 {
        self.seen.get(&writer).and_then(BTreeSet::last).copied().unwrap_or(0)
    }

    /// Returns the known writer whose id starts with `head`, or `None` unless exactly one matches.
    pub fn writer_with(&self, head: WriterPrefix) -> Option<WriterId> {
        let mut found = self.seen.keys().copied().filter(|writer| WriterPrefix::of(*writer) == head);
        found.next().filter(|_| found.next().is_none())
    }

    /// Expands a broadcast that carries only a prefix of each writer id into a delta with full ids,
    /// as a replica with this state would. Each prefix stands for the first known writer that
    /// matches. Returns `None` if a prefix matches no writer or the frame's checksum shows a wrong
    /// match.
    pub fn expand_combined(&self, combined: &Combined) -> Option<Chunk> {
        let Combined { members: _, packed, chunk } = combined;
        let mut expanded = Chunk { cells: [&chunk.cells[..], &packed.cells].concat(), parts: chunk.parts.clone() };
        for group in &packed.groups {
            let mut check = 0_u32;
            for (prefix, count) in group.prefixes.iter().zip(&group.counts) {
                let has_prefix = |writer: &WriterId| {
                    let random = format!("{:096b}", writer.0 & u128::MAX >> 32);
                    let head = u32::from_str_radix(&random[..usize::from(group.prefix_bits)], 2);
                    writer.era() == group.era && head == Ok(*prefix)
                };
                let writer = self.seen.keys().copied().find(has_prefix)?;
                check = check.wrapping_add(writer.0 as u32);
                let cell = chunk.cells.len() as u32 + u32::from(count.cell);
                let payload = total::payload(expanded.cells[cell as usize].leaf, count.total.into());
                let seq = u64::from(count.seq);
                let first = seq - u64::from(count.reach);
                let context = if group.covers_span { [(first, seq), (seq, seq)] } else { [(first, first), (seq, seq)] };
                let entries = [ChunkEntry { seq, cell, payload }].into();
                expanded.parts.push(ChunkPart { writer, context: context.into_iter().collect(), entries });
            }
            if check != group.check {
                return None;
            }
        }
        expanded.parts.sort_by_key(|part| part.writer);
        expanded.put_cells_in_order();
        Some(expanded)
    }

    /// Returns all dots in the causal context.
    pub fn dots(&self) -> impl Iterator<Item = Dot> + '_ {
        let of = |(writer, seqs): (&WriterId, &BTreeSet<u64>)| {
            let writer = *writer;
            seqs.iter().map(move |seq| Dot { writer, seq: Seq(*seq) }).collect::<Vec<_>>()
        };
        self.seen.iter().flat_map(of)
    }

    /// Returns the live entries at the location `cell` (a key and a path within it).
    pub fn of_cell(&self, cell: &Cell) -> impl Iterator<Item = (Dot, &Rc<ModelEntry>)> + use<'_> {
        let dots = self.cells.get(cell).into_iter().flatten();
        dots.map(|dot| (*dot, &self.live[dot]))
    }

    /// Returns the locations (a key and a path within it) that have live entries.
    pub fn cells(&self) -> impl Iterator<Item = &Cell> + '_ {
        self.cells.keys()
    }

    /// Returns the expected value of a key, or `None` if the key does not exist.
    pub fn read(&self, name: &str, data_type: DataType) -> Option<Value> {
        value::of_key(data_type, &self.cells_of(name, data_type))
    }

    /// Returns whether joining `other` would change nothing.
    pub fn includes(&self, other: &Self) -> bool {
        other.dots().all(|dot| self.has_seen(dot) && (other.is_live(dot) || !self.is_live(dot)))
    }

    /// Returns the live entries of a key.
    pub fn cells_of(&self, name: &str, data_type: DataType) -> Cells {
        let of_key = |cell: &&Cell| *cell.name == *name && cell.key_type == data_type;
        let entries = |cell: &Cell| self.of_cell(cell).map(|(dot, fact)| (dot, fact.content.clone())).collect();
        self.cells().filter(of_key).map(|cell| (cell.clone(), entries(cell))).collect()
    }

    /// Returns whether this counter may read too low. After a deletion, reads subtract the deleted
    /// amount from its writer's running total. That is wrong if the writer has since begun counting
    /// from zero again, and the entry that records this has not arrived.
    pub fn may_lack_a_restart(&self, name: &str, data_type: DataType) -> bool {
        self.of_cell(&Cell::of_key(name, data_type).baselines()).any(|(_, fact)| match fact.content {
            EntryContent::Baseline(_, Dot { writer, seq }, _) => {
                (seq.0 + 1..self.max_seq(writer)).any(|seq| !self.has_seen(Dot { writer, seq: Seq(seq) }))
            }
            _ => false,
        })
    }

    /// Applies a local write of this replica.
    pub fn write(
        &mut self,
        writer: WriterId,
        seqs: std::ops::Range<u64>,
        puts: &BTreeMap<Dot, Rc<ModelEntry>>,
        drops: &BTreeSet<Dot>,
    ) {
        if seqs.is_empty() {
            return;
        }
        self.seen.entry(writer).or_default().extend(seqs);
        drops.iter().for_each(|dot| self.unlink(*dot));
        for (dot, fact) in puts.iter().filter(|(dot, _)| !drops.contains(dot)) {
            self.link(*dot, fact.clone());
        }
    }

    /// Joins a chunk that has already been checked against the model.
    pub fn join(&mut self, model: &DotModel, chunk: &Chunk) {
        let dead = self.join_live_entries(model, chunk);
        dead.iter().for_each(|dot| self.mark_removed(*dot));
    }

    /// Joins only the live entries of a chunk, and returns the dots that the chunk marks as
    /// removed.
    pub fn join_live_entries(&mut self, model: &DotModel, chunk: &Chunk) -> BTreeSet<Dot> {
        let mut dead = BTreeSet::new();
        for part in &chunk.parts {
            for seq in part.context.iter().flat_map(|(low, high)| low..=high) {
                let dot = Dot { writer: part.writer, seq: Seq(seq) };
                if part.entries.binary_search_by_key(&seq, |entry| entry.seq).is_err() {
                    dead.insert(dot);
                } else if self.seen.entry(part.writer).or_default().insert(seq) {
                    self.link(dot, model.fact(dot).expect("a live entry was made").clone());
                }
            }
        }
        dead
    }

    /// Removes those dots in `dead` that the real `store` has already removed, and returns the
    /// other dots.
    pub fn follow_removals(&mut self, dead: BTreeSet<Dot>, store: &Store) -> BTreeSet<Dot> {
        let mut live: BTreeMap<WriterId, BTreeSet<u64>> = BTreeMap::new();
        for dot in &dead {
            live.entry(dot.writer).or_insert_with(|| store.live(dot.writer).collect());
        }
        let is_dead = |dot: &Dot| store.has_seen(*dot) && !live[&dot.writer].contains(&dot.seq.0);
        let (known, held): (BTreeSet<Dot>, BTreeSet<Dot>) = dead.into_iter().partition(is_dead);
        known.iter().for_each(|dot| self.mark_removed(*dot));
        held
    }

    /// Copies from `other` the changes that the real `store` has also applied: entries that are
    /// live in both, and removals that both have seen.
    pub fn follow_view(&mut self, other: &Self, store: &Store) {
        for (writer, seqs) in &other.seen {
            let live: BTreeSet<u64> = store.live(*writer).collect();
            for dot in seqs.iter().map(|seq| Dot { writer: *writer, seq: Seq(*seq) }) {
                match other.live.get(&dot) {
                    Some(fact) if live.contains(&dot.seq.0) && !self.has_seen(dot) => {
                        self.seen.entry(*writer).or_default().insert(dot.seq.0);
                        self.link(dot, fact.clone());
                    }
                    None if store.has_seen(dot) && !live.contains(&dot.seq.0) => self.mark_removed(dot),
                    Some(_) | None => {}
                }
            }
        }
    }

    fn mark_removed(&mut self, dot: Dot) {
        self.seen.entry(dot.writer).or_default().insert(dot.seq.0);
        self.unlink(dot);
    }

    /// Returns the part of this state that concerns `dots`.
    pub fn restricted_to(&self, dots: &BTreeSet<Dot>) -> Self {
        let mut part = Self::default();
        for dot in dots.iter().filter(|dot| self.has_seen(**dot)) {
            part.seen.entry(dot.writer).or_default().insert(dot.seq.0);
            self.live.get(dot).into_iter().for_each(|fact| part.link(*dot, fact.clone()));
        }
        part
    }

    /// Joins the expected state of another replica.
    pub fn join_view(&mut self, other: &Self) {
        for (writer, seqs) in &other.seen {
            for seq in seqs {
                let dot = Dot { writer: *writer, seq: Seq(*seq) };
                let is_new = self.seen.entry(*writer).or_default().insert(*seq);
                match other.live.get(&dot) {
                    Some(fact) if is_new => self.link(dot, fact.clone()),
                    Some(_) => {}
                    None => self.unlink(dot),
                }
            }
        }
    }

    fn link(&mut self, dot: Dot, fact: Rc<ModelEntry>) {
        self.cells.entry(fact.cell.clone()).or_default().insert(dot);
        self.live.insert(dot, fact);
    }

    fn unlink(&mut self, dot: Dot) {
        let Some(fact) = self.live.remove(&dot) else { return };
        let dots = self.cells.get_mut(&fact.cell).expect("a live entry is in its cell");
        dots.remove(&dot);
        if dots.is_empty() {
            self.cells.remove(&fact.cell);
        }
    }

    /// Checks that for each removed entry, this state has seen the removing write or a write that
    /// superseded it. Otherwise the removal could spread to other replicas while the entry's
    /// replacement is lost.
    pub fn check_removal_causes(&self, model: &DotModel) -> Result<()> {
        for dot in self.dots().filter(|dot| !self.is_live(*dot) && model.fact(*dot).is_some()) {
            ensure!(
                self.has_removal_cause(model, dot, &mut BTreeSet::new()),
                "{dot:?} is removed, but the removing write is unknown"
            );
        }
        Ok(())
    }

    /// Returns whether this state has seen a write that removed `dot`, directly or transitively.
    /// `visited` holds the dots already examined.
    fn has_removal_cause(&self, model: &DotModel, dot: Dot, visited: &mut BTreeSet<Dot>) -> bool {
        visited.insert(dot)
            && model.dropped.get(&dot).into_iter().flatten().any(|(writer, seqs)| {
                let mut own = seqs.clone().map(|seq| Dot { writer: *writer, seq: Seq(seq) });
                own.clone().any(|own| self.has_seen(own)) || own.any(|own| self.has_removal_cause(model, own, visited))
            })
    }

    /// Checks that `store` has exactly this causal context and these live dots.
    pub fn check(&self, model: &DotModel, store: &Store) -> Result<()> {
        let writers = store.context().map(|(writer, _)| writer);
        ensure!(writers.eq(self.seen.keys().copied()), "the store's writers differ from the model's");
        for (writer, seen) in store.context() {
            let expected = &self.seen[&writer];
            let seqs = seen.iter().flat_map(|(low, high)| low..=high);
            ensure!(seqs.eq(expected.iter().copied()), "of {writer:?} the store has seen {seen:?}, not {expected:?}");
            let expected = self.live_of(writer).map(|dot| dot.seq.0);
            if !store.live(writer).eq(expected) {
                let live: BTreeSet<Dot> = store.live(writer).map(|seq| Dot { writer, seq: Seq(seq) }).collect();
                let expected: BTreeSet<Dot> = self.live_of(writer).collect();
                let differing: Vec<_> =
                    live.symmetric_difference(&expected).map(|dot| (dot, model.fact(*dot))).collect();
                bail!("of {writer:?} other dots are live in the store than should be: {differing:?}");
            }
        }
        Ok(())
    }

    fn live_of(&self, writer: WriterId) -> impl Iterator<Item = Dot> + '_ {
        let range = Dot { writer, seq: Seq(0) }..=Dot { writer, seq: Seq(u64::MAX) };
        self.live.range(range).map(|(dot, _)| *dot)
    }

    /// Checks that the entries in `store` have exactly the expected locations and payloads.
    pub fn check_contents(&self, store: &Store) -> Result<()> {
        let mut count = 0;
        for (cell, found) in store.cells_from(&Cell::of_key("", DataType::ALL[0])) {
            for entry in store.entries(found) {
                let dot = store.dot(entry);
                let content = EntryContent::of_payload(cell.leaf, store.payload(entry));
                let fact = self.live.get(&dot).with_context(|| format!("{dot:?} is live in the store"))?;
                ensure!(
                    *cell == fact.cell && content.as_ref().is_some_and(|content| fact.content.matches(content)),
                    "{dot:?} holds {content:?} in {cell:?} of the store, not {fact:?}"
                );
                count += 1;
            }
        }
        ensure!(count == self.live.len(), "the store's cells hold {count} entries, not {}", self.live.len());
        Ok(())
    }
}
