//! A fault that kills a node and later restarts it from its data directory. Its state then lacks
//! all changes made in between, such as deletions.

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use anyhow::{Context, Result};

use super::{FaultContext, FaultGroup, SoakFaultKind, start};
use crate::application::SpinStateDirectory;
use crate::process::program_file;
use crate::soak::fleet::Fleet;
use crate::soak::write::SoakHost;

pub(super) const KIND: SoakFaultKind =
    SoakFaultKind { name: "old-state", group: FaultGroup::Replicas, weight: 1, is_long: false, inject };

/// The range of the time for which the node runs before it is killed, in milliseconds.
const RUNS_MS: (u64, u64) = (3_000, 6_000);
/// The range of the downtime in milliseconds.
const DOWN_MS: (u64, u64) = (5_000, 30_000);

/// Replaces a node with one that saves its state, and schedules that node's kill and restart.
fn inject(context: &mut FaultContext<'_>) -> Result<Option<String>> {
    let (slot, runs, down) =
        (context.killable_slot(SoakHost::Native), context.between(RUNS_MS), context.between(DOWN_MS));
    let directory = SpinStateDirectory::new()?;
    let Some(previous) = context.take_awake(slot) else { return Ok(None) };
    previous.kill()?;
    let name = start_in(context.fleet, slot, &directory.state())?;
    let description = format!("{name} saves its state for {:.1} s", runs.as_secs_f64());
    let killed_at: Arc<OnceLock<Instant>> = Arc::default();
    let on_kill = Arc::clone(&killed_at);
    context.later(runs, move |fleet| {
        let Some(node) = fleet.slot(slot).node.take_if(|node| node.name() == name) else {
            return Ok(format!("{name} has already stopped"));
        };
        on_kill.get_or_init(Instant::now);
        node.kill()?;
        Ok(format!("{name} is killed"))
    });
    context.later(runs + down, move |fleet| {
        let Some(killed_at) = killed_at.get() else { return Ok(format!("slot {slot} needs no restart")) };
        let name = start_in(fleet, slot, &directory.state())?;
        fleet.slot(slot).directory = Some(directory);
        Ok(format!("{name} has restarted from state that is {:.1} s old", killed_at.elapsed().as_secs_f64()))
    });
    Ok(Some(description))
}

/// Starts a node with this data directory, and returns its name.
fn start_in(fleet: &Fleet, slot: usize, directory: &Path) -> Result<String> {
    let directory = directory.to_str().context("the temporary directory's path is not UTF-8")?;
    let arguments = ["--data", directory, "--save-seconds", "1"];
    start(|| fleet.start_native_by(slot, Command::new(program_file()?), &arguments))?;
    Ok(fleet.slot(slot).node.as_ref().context("the node was just started")?.name().to_owned())
}
