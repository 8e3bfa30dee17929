//! Faults that raise RabbitMQ's memory or disk alarm, which blocks all publishers until it clears.

use std::thread;

use anyhow::Result;

use super::{Kind, Scene, Whom};
use crate::control::control;

pub(super) const MEMORY: Kind = Kind {
    name: "memory-alarm",
    whom: Whom::Broker,
    times: 1,
    is_long: false,
    strike: |scene| strike(scene, ["set_vm_memory_high_watermark", "0.0001"], ["set_vm_memory_high_watermark", "0.4"]),
};
pub(super) const DISK: Kind = Kind {
    name: "disk-alarm",
    whom: Whom::Broker,
    times: 1,
    is_long: false,
    strike: |scene| strike(scene, ["set_disk_free_limit", "1000000GB"], ["set_disk_free_limit", "100MB"]),
};

/// The range of an alarm's duration in milliseconds.
const LASTS_MS: (u64, u64) = (1_000, 8_000);

fn strike(scene: &mut Scene<'_>, raise: [&str; 2], end: [&str; 2]) -> Result<Option<String>> {
    let lasts = scene.between(LASTS_MS);
    let _outage = scene.fleet.outages.begin();
    control(&raise)?;
    scene.fleet.diary.tell(format!("the broker's alarm is raised: {}", raise.join(" ")));
    thread::sleep(lasts);
    control(&end)?;
    Ok(Some(format!("it lasted for {:.1} s", lasts.as_secs_f64())))
}
