//! A fault that runs one native replica with its clock ahead or behind, using libfaketime.

use std::env;
use std::process::Command;

use anyhow::{Context, Result};

use super::{FaultContext, FaultGroup, SoakFaultKind, leave, start};
use crate::process::program_file;
use crate::soak::write::SoakHost;

pub(super) const KIND: SoakFaultKind =
    SoakFaultKind { name: "clock", group: FaultGroup::Replicas, weight: 2, is_long: false, inject };

/// The environment variable with the path of libfaketime. Set by xtask/src/faketime.rs.
const LIBRARY_VARIABLE: &str = "DAYFLY_TEST_FAKETIME";
/// The maximum clock offset in seconds.
const OFFSET_MAX_S: u64 = 30;
/// The range of the skewed replica's lifetime in milliseconds.
const LIFE_MS: (u64, u64) = (3_000, 12_000);

/// Replaces a node with one whose clock is skewed, and schedules that node's graceful shutdown.
fn inject(context: &mut FaultContext<'_>) -> Result<Option<String>> {
    let library = env::var_os(LIBRARY_VARIABLE)
        .with_context(|| format!("{LIBRARY_VARIABLE} names no file: run the tests by `cargo xtask test`"))?;
    let (slot, duration) = (context.killable_slot(SoakHost::Native), context.between(LIFE_MS));
    let sign = if context.rng.below(2) == 0 { '-' } else { '+' };
    let seconds = 1 + context.rng.below(OFFSET_MAX_S);
    let offset = format!("{sign}{seconds}");
    let Some(previous) = context.take_awake(slot) else { return Ok(None) };
    previous.kill()?;
    let fleet = context.fleet;
    start(|| {
        let mut command = Command::new(program_file()?);
        command.env("LD_PRELOAD", &library).env("FAKETIME", &offset).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        fleet.start_native_by(slot, command, &[])
    })?;
    let name = fleet.slot(slot).node.as_ref().context("the node was just started")?.name().to_owned();
    let description = format!("the clock of {name} is off by {offset} s, for {:.1} s", duration.as_secs_f64());
    context.later(duration, move |fleet| {
        let mut guard = fleet.slot(slot);
        let (is_frozen, overslept) = (guard.frozen.is_some(), guard.exceeded_retention);
        let Some(node) = guard.node.take_if(|node| node.name() == name) else {
            return Ok(format!("{name} has already stopped"));
        };
        drop(guard);
        let ended = if is_frozen {
            node.kill()?;
            format!("{name} is killed")
        } else {
            leave::shut_down(fleet, node, overslept, false)?
        };
        start(|| fleet.start_node(slot))?;
        Ok(ended)
    });
    Ok(Some(description))
}
