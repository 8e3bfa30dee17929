//! A fault that kills the broker with SIGKILL, and waits for its supervisor to restart it.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::{FaultContext, FaultGroup, SoakFaultKind};
use crate::control::control;

pub(super) const KIND: SoakFaultKind =
    SoakFaultKind { name: "broker-kill", group: FaultGroup::Broker, weight: 1, is_long: false, inject };

/// The time allowed for the broker to restart.
const TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(250);

fn inject(context: &mut FaultContext<'_>) -> Result<Option<String>> {
    let _outage = context.fleet.outages.begin();
    let id = process()?;
    let killed = Command::new("kill").args(["-KILL", &id]).status()?;
    ensure!(killed.success(), "the broker cannot be killed");
    context.fleet.log.record("the broker is killed");
    let began = Instant::now();
    loop {
        let is_up = process().is_ok_and(|other| other != id) && control(&["-q", "await_startup"]).is_ok();
        if is_up {
            return Ok(Some(format!("the broker was down for {:.1} s", began.elapsed().as_secs_f64())));
        }
        ensure!(began.elapsed() < TIMEOUT, "the broker did not restart");
        thread::sleep(POLL);
    }
}

/// Returns the broker's process id.
fn process() -> Result<String> {
    let output = control(&["-q", "eval", "os:getpid()."])?;
    let id = output.trim().trim_matches('"');
    id.parse::<u32>().with_context(|| format!("not a process id: {output}"))?;
    Ok(id.to_owned())
}
