//! Measures the bytes that repair spends on finding the differences between two replicas.

use anyhow::Result;
use dayfly_simulation::bulk::{BulkSet, DivergenceKind, reconcile};
use serde::Serialize;

/// The shared state: 100,000 entries from 100 writers.
const DATASET: BulkSet = BulkSet { writers: 100, per_writer: 1_000 };
/// Number of entries in which the two replicas differ.
const DIFFERENCES: u64 = 20;

/// Repair overhead in bytes per difference, excluding the entries themselves.
#[derive(Serialize)]
pub struct RepairOverhead {
    pub missed: f64,
    pub removed: f64,
    pub both: f64,
}

/// Simulates a repair for each kind of difference and counts the bytes in its frames.
pub fn count() -> Result<RepairOverhead> {
    let bytes = |kind| anyhow::Ok(reconcile(DATASET, kind, DIFFERENCES)?.overhead_bytes() as f64 / DIFFERENCES as f64);
    Ok(RepairOverhead {
        missed: bytes(DivergenceKind::Missed)?,
        removed: bytes(DivergenceKind::Removed)?,
        both: bytes(DivergenceKind::Both)?,
    })
}
