//! Faults that raise RabbitMQ's memory or disk alarm, which blocks all publishers until it clears.

use std::thread;

use anyhow::Result;

use super::{FaultContext, FaultGroup, SoakFaultKind};
use crate::control::control;

pub(super) const MEMORY: SoakFaultKind = SoakFaultKind {
    name: "memory-alarm",
    group: FaultGroup::Broker,
    weight: 1,
    is_long: false,
    inject: |context| {
        inject(context, ["set_vm_memory_high_watermark", "0.0001"], ["set_vm_memory_high_watermark", "0.4"])
    },
};
pub(super) const DISK: SoakFaultKind = SoakFaultKind {
    name: "disk-alarm",
    group: FaultGroup::Broker,
    weight: 1,
    is_long: false,
    inject: |context| inject(context, ["set_disk_free_limit", "1000000GB"], ["set_disk_free_limit", "100MB"]),
};

/// The range of an alarm's duration in milliseconds.
const DURATION_MS: (u64, u64) = (1_000, 8_000);

fn inject(context: &mut FaultContext<'_>, raise: [&str; 2], end: [&str; 2]) -> Result<Option<String>> {
    let duration = context.between(DURATION_MS);
    let _outage = context.fleet.outages.begin();
    control(&raise)?;
    context.fleet.log.record(format!("the broker's alarm is raised: {}", raise.join(" ")));
    thread::sleep(duration);
    control(&end)?;
    Ok(Some(format!("it lasted for {:.1} s", duration.as_secs_f64())))
}
