//! Detects replicas that write without being asked to. A corrective write that triggers another
//! would otherwise go unnoticed, or run until the machine has no memory left.

use anyhow::{Result, ensure};
use dayfly_core::cell::Cell;
use dayfly_core::dot::{Dot, Seq};
use dayfly_core::intervals::DotSet;
use dayfly_core::store::Store;

use crate::cluster::SimCluster;
use crate::node::SimNodeId;

/// A write that no request has caused.
#[derive(Debug)]
pub struct IdleWrite {
    /// Its first dot.
    pub dot: Dot,
    /// The cell of its entry, unless it only removed entries.
    pub cell: Option<Cell>,
}

impl IdleWrite {
    /// Returns the index of its key, given that test keys are named `k` and a hexadecimal index.
    pub fn key_index(&self) -> Option<usize> {
        usize::from_str_radix(self.cell.as_ref()?.name.strip_prefix('k')?, 16).ok()
    }
}

impl SimCluster<'_> {
    /// Returns the dots that any replica has seen, except those that folding has written. Killed
    /// replicas count, because their last request may reach the bucket much later.
    pub fn written_dots(&self) -> DotSet {
        let mut dots = DotSet::default();
        for store in self.stores() {
            for (writer, seen) in store.context().filter(|(writer, _)| !writer.is_for_folding()) {
                dots.extend_writer(writer, &seen);
            }
        }
        dots
    }

    /// Returns a write that was made since [`Self::written_dots`] returned `earlier`, if any.
    pub fn write_since(&self, earlier: &DotSet) -> Option<IdleWrite> {
        let dot = self.written_dots().dots().find(|dot| !earlier.contains(*dot))?;
        let Dot { writer, seq: Seq(seq) } = dot;
        let cell_in = |store: &Store| store.entries_within(writer, seq, seq).next().map(|it| store.cell_of(it).clone());
        Some(IdleWrite { dot, cell: self.stores().find_map(cell_in) })
    }

    fn stores(&self) -> impl Iterator<Item = &Store> {
        self.nodes.iter().filter_map(|node| node.instance.store())
    }

    /// Fails if a replica has seen more dots than the plan allows. Every entry has a dot, and so
    /// has every removal, so this limits both its memory and its traffic.
    pub(crate) fn check_dot_limit(&self, id: SimNodeId) -> Result<()> {
        let node = self.node(id);
        let (Some(limit), Some(store)) = (self.plan.dots_max, node.instance.store()) else { return Ok(()) };
        let dots: u64 = store.context().map(|(_, seen)| seen.len()).sum();
        ensure!(dots <= limit, "{} has {dots} dots, far more than the requests explain", node.name);
        Ok(())
    }
}
