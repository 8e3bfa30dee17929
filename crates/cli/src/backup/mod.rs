//! `dayfly export` and `dayfly import`. Replicas write and parse the lines of an export, so these
//! commands only move them between a file and the cluster.

pub mod export;
mod file;
pub mod import;
mod late_triggers;
