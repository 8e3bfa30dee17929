//! Measures the bytes that repair spends on finding the differences between two replicas.

use anyhow::Result;
use dayfly_simulation::stock::{Kind, Stock, reconcile};
use serde::Serialize;

/// The shared state: 100,000 entries from 100 writers.
const STOCK: Stock = Stock { writers: 100, each: 1_000 };
/// Number of entries in which the two replicas differ.
const DIFFERENCES: u64 = 20;

/// Repair overhead in bytes per difference, excluding the entries themselves.
#[derive(Serialize)]
pub struct Reconciling {
    pub missed: f64,
    pub removed: f64,
    pub both: f64,
}

/// Simulates a repair for each kind of difference and counts the bytes in its frames.
pub fn count() -> Result<Reconciling> {
    let bytes = |kind| anyhow::Ok(reconcile(STOCK, kind, DIFFERENCES)?.beyond() as f64 / DIFFERENCES as f64);
    Ok(Reconciling { missed: bytes(Kind::Missed)?, removed: bytes(Kind::Removed)?, both: bytes(Kind::Both)? })
}
