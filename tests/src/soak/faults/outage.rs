//! A fault that stops the broker gracefully and restarts it.

use std::thread;

use anyhow::Result;

use super::{FaultContext, FaultGroup, SoakFaultKind};
use crate::control::control;

pub(super) const KIND: SoakFaultKind =
    SoakFaultKind { name: "broker-restart", group: FaultGroup::Broker, weight: 2, is_long: false, inject };

/// The range of the broker's downtime in milliseconds.
const DOWNTIME_MS: (u64, u64) = (500, 8_000);

fn inject(context: &mut FaultContext<'_>) -> Result<Option<String>> {
    let downtime = context.between(DOWNTIME_MS);
    let _outage = context.fleet.outages.begin();
    control(&["-q", "stop_app"])?;
    context.fleet.log.record("the broker is stopped");
    thread::sleep(downtime);
    control(&["-q", "start_app"])?;
    Ok(Some(format!("the broker was down for {:.1} s", downtime.as_secs_f64())))
}
