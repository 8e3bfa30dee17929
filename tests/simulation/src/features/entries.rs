//! Logs how the stored entries of one key change at each replica. This is only a debugging aid for
//! violations; the model never reads it.

use std::collections::BTreeSet;

use dayfly_core::catalog::SystemCatalog;
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::dot::Dot;
use dayfly_core::payload::baseline::Baseline;
use dayfly_core::payload::expiry::{Cover, ExpiryPayload};
use dayfly_core::payload::fold::Fold;
use dayfly_core::payload::listed::Listed;
use dayfly_core::payload::total;
use dayfly_core::store::Store;
use dayfly_core::time::Timestamp;

use super::scenario::FeatureScenario;

/// The index of the traced key, and its most recently logged entries at each replica.
#[derive(Debug)]
pub struct EntryTrace {
    key: usize,
    entries: Vec<BTreeSet<String>>,
}

impl EntryTrace {
    pub fn new(key: usize) -> Self {
        Self { key, entries: Vec::new() }
    }
}

impl FeatureScenario<'_> {
    /// Logs the entries that each replica has added or removed since the last call.
    pub fn trace_entries(&mut self) {
        let Some(mut trace) = self.entry_trace.take() else { return };
        trace.entries.resize(self.cluster.nodes.len(), BTreeSet::new());
        for node in self.cluster.living() {
            let Some(store) = self.cluster.node(node).instance.store() else { continue };
            let entries = self.describe_entries(store, trace.key);
            let former = std::mem::replace(&mut trace.entries[node.0], entries.clone());
            let removed = former.difference(&entries).filter_map(|it| Some(format!("-{}", it.split(' ').next()?)));
            let changes: Vec<String> = removed.chain(entries.difference(&former).map(|it| format!("+{it}"))).collect();
            if !changes.is_empty() {
                self.note(Some(trace.key), format!("    r{}: {}", node.0, changes.join("; ")));
            }
        }
        self.entry_trace = Some(trace);
    }

    fn describe_entries(&self, store: &Store, key: usize) -> BTreeSet<String> {
        let name = format!("k{key:x}");
        let leases = store.find(&SystemCatalog::Rights.cell(&name));
        let cells = DataType::ALL.into_iter().flat_map(|data_type| store.cells_of_key(&name, data_type));
        let cells = cells.map(|(_, found)| found).chain(leases);
        let describe = |entry| {
            let cell = store.cell_of(entry);
            let path: String = cell.path.iter().map(|field| format!("{field}/")).collect();
            let generation = (cell.generation > 0).then(|| format!(" in {}", self.elapsed(cell.generation)));
            let payload = self.describe_payload(cell, store.payload(entry));
            format!("{} {path}{payload}{}", self.describe_dot(store.dot(entry)), generation.unwrap_or_default())
        };
        cells.flat_map(|found| store.entries(found)).map(describe).collect()
    }

    fn describe_payload(&self, cell: &Cell, payload: &[u8]) -> String {
        let time = |at: Timestamp| self.elapsed(at.0).max(-1);
        match (cell.leaf, Baseline::parse(payload)) {
            (leaf, _) if leaf.is_counter() => format!("total {}", total::amount(leaf, payload)),
            (DataType::Baseline | DataType::Repeat, Ok(Baseline { up_to, total, .. })) => {
                format!("{} {total} of {}", cell.leaf.name(), self.describe_dot(up_to))
            }
            (DataType::Fold, _) => match Fold::parse(payload) {
                Ok(Fold::CounterSum(sum)) => {
                    format!("sum {} on {:03x}", sum.totals - sum.deducted, sum.anchor.0 & 0xfff)
                }
                other => format!("{other:?}"),
            },
            (DataType::Expiry, _) => match ExpiryPayload::of_payload(payload) {
                ExpiryPayload::Deadline(expiry, span) => {
                    let deadline = if expiry.is_lifted { "never".into() } else { time(expiry.at).to_string() };
                    let span = span.map(|it| format!("{}..{}", time(it.born), time(it.written)));
                    let span = span.as_deref().unwrap_or("plain");
                    format!("statement {span} until {deadline} set at {}", time(expiry.stamp.time()))
                }
                ExpiryPayload::Cover(Cover { time: at, is_weak, listed, .. }) => {
                    let describe =
                        |it: Listed| it.value().map_or_else(|| format!("{it:?}"), |dot| self.describe_dot(dot));
                    let dots: Vec<String> = listed.into_iter().map(describe).collect();
                    format!("{}cover at {} of {}", if is_weak { "weak " } else { "" }, time(at), dots.join(","))
                }
            },
            _ => {
                let text = payload.iter().rev().take_while(|byte| byte.is_ascii_graphic()).count().max(1);
                payload[payload.len().saturating_sub(text)..].escape_ascii().to_string()
            }
        }
    }

    /// Formats a dot with the last digits of its writer id. `!` marks an id used while disconnected
    /// from the broker, and `~` an id in the format of an older release.
    fn describe_dot(&self, Dot { writer, seq }: Dot) -> String {
        if writer.0 == 0 {
            return format!("generation-{}", self.elapsed(seq.0));
        }
        let (offline, old) =
            (if writer.is_offline() { "!" } else { "" }, if writer.has_generations() { "" } else { "~" });
        format!("{:03x}{offline}{old}:{}", writer.0 & 0xfff, seq.0)
    }
}
