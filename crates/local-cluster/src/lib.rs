//! The cluster behind `dayfly up`: many replicas in one process, started, frozen and killed as a
//! serverless platform would do it.
//!
//! [`LocalPlatform`] owns the replicas and dispatches requests to them. [`LocalKeeper`] keeps
//! enough of them alive, and [`StatusLinePrinter`] prints the status line.

mod backend;
mod dispatch;
mod keeper;
mod platform;
mod report;
mod slot;
mod startup;
mod stats;
mod termination;
mod waking;

pub use backend::LocalClusterBackend;
pub use keeper::{LocalKeeper, LocalKeeperPolicy};
pub use platform::{KillPolicy, LocalClusterSettings, LocalPlatform, Region};
pub use report::StatusLinePrinter;
pub use startup::STARTUP_NOTICE_DELAY;
