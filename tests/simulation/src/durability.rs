//! Checks that no acknowledged write is lost, under faults that `features` cannot predict.
//!
//! The checks see only requests, responses and confirms, and are stated in real time, so they need
//! no knowledge of what a replica has received. `history` holds the invariants, `clients` the
//! workload and `run` the faults. One complete replica always stays connected to the broker, but it
//! may be busy, and need not have read its inbox when the others die.

mod clients;
mod history;
mod run;
mod situation;

pub use history::Invariant;
pub use run::{DurabilityReport, run_bucket_seeds, run_home_seeds, run_seeds, run_seeds_with_long_ttls};
pub use situation::DurabilitySituation;
