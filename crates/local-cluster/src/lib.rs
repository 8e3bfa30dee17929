//! The cluster behind `dayfly up`: many replicas in one process, started, frozen and killed as a
//! serverless platform would do it.
//!
//! [`LocalPlatform`] owns the replicas and dispatches requests to them. [`Keeper`] keeps enough of
//! them alive, [`Estate`] manages their data directories, and [`Reporter`] prints the status line.

mod census;
mod dispatch;
mod end;
mod estate;
mod found;
mod house;
mod keeper;
mod platform;
mod report;
mod slot;
mod waking;

pub use estate::{Estate, replicas_in};
pub use found::FOUNDING_QUIET;
pub use house::Platforms;
pub use keeper::{Keeper, Policy};
pub use platform::{LocalPlatform, Mortality, Region, Settings};
pub use report::Reporter;
