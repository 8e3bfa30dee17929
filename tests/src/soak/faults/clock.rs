//! A fault that runs one native replica with its clock ahead or behind, using libfaketime.

use std::env;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result};

use super::{Kind, Scene, Whom, leave, start};
use crate::process::program_file;

pub(super) const KIND: Kind = Kind { name: "clock", whom: Whom::Replicas, times: 2, is_long: false, strike };

/// The environment variable with the path of libfaketime. Set by xtask/src/faketime.rs.
const LIBRARY_VARIABLE: &str = "DAYFLY_TEST_FAKETIME";
/// The maximum clock offset in seconds.
const OFF_MAX: u64 = 30;
/// The range of the skewed replica's lifetime in milliseconds.
const LIFE_MS: (u64, u64) = (3_000, 12_000);

/// Replaces a node with one whose clock is skewed, and schedules that node's graceful shutdown.
fn strike(scene: &mut Scene<'_>) -> Result<Option<String>> {
    let library = env::var_os(LIBRARY_VARIABLE)
        .with_context(|| format!("{LIBRARY_VARIABLE} names no file: run the tests by `cargo xtask test`"))?;
    let (slot, lasts) = (scene.mortal(), scene.between(LIFE_MS));
    let sign = if scene.chance.below(2) == 0 { '-' } else { '+' };
    let seconds = 1 + scene.chance.below(OFF_MAX);
    let (off, ahead) = (format!("{sign}{seconds}"), Duration::from_secs(if sign == '+' { seconds } else { 0 }));
    let Some(former) = scene.take_awake(slot) else { return Ok(None) };
    former.kill()?;
    let fleet = scene.fleet;
    let wrong_clock = fleet.timeline.begin_wrong_clock();
    start(|| {
        let mut command = Command::new(program_file()?);
        command.env("LD_PRELOAD", &library).env("FAKETIME", &off).env("FAKETIME_DONT_FAKE_MONOTONIC", "1");
        fleet.start_native_by(slot, command, &[])
    })?;
    let name = fleet.native(slot).node.as_ref().context("the node was just started")?.name().to_owned();
    let told = format!("the clock of {name} is off by {off} s, for {:.1} s", lasts.as_secs_f64());
    scene.later(lasts, move |fleet| {
        let mut place = fleet.native(slot);
        let (is_frozen, overslept) = (place.frozen.is_some(), place.overslept);
        let Some(node) = place.node.take_if(|node| node.name() == name) else {
            fleet.timeline.end_wrong_clock(wrong_clock, ahead);
            return Ok(format!("{name} has already stopped"));
        };
        drop(place);
        let ended = if is_frozen {
            node.kill()?;
            format!("{name} is killed")
        } else {
            leave::end(fleet, node, overslept, false)?
        };
        fleet.timeline.end_wrong_clock(wrong_clock, ahead);
        start(|| fleet.start_native(slot))?;
        Ok(ended)
    });
    Ok(Some(told))
}
