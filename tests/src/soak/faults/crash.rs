//! A fault that kills the broker with SIGKILL, and waits for its supervisor to restart it.

use std::process::Command;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::{Kind, Scene, Whom};
use crate::control::control;

pub(super) const KIND: Kind = Kind { name: "broker-kill", whom: Whom::Broker, times: 1, is_long: false, strike };

/// The time allowed for the broker to restart.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(250);

fn strike(scene: &mut Scene<'_>) -> Result<Option<String>> {
    let _outage = scene.fleet.outages.begin();
    let id = process()?;
    let killed = Command::new("kill").args(["-KILL", &id]).status()?;
    ensure!(killed.success(), "the broker cannot be killed");
    scene.fleet.diary.tell("the broker is killed");
    let began = Instant::now();
    loop {
        let is_up = process().is_ok_and(|other| other != id) && control(&["-q", "await_startup"]).is_ok();
        if is_up {
            return Ok(Some(format!("the broker was down for {:.1} s", began.elapsed().as_secs_f64())));
        }
        ensure!(began.elapsed() < PATIENCE, "the broker did not restart");
        thread::sleep(POLL);
    }
}

/// Returns the broker's process id.
fn process() -> Result<String> {
    let told = control(&["-q", "eval", "os:getpid()."])?;
    let id = told.trim().trim_matches('"');
    id.parse::<u32>().with_context(|| format!("not a process id: {told}"))?;
    Ok(id.to_owned())
}
