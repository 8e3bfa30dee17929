//! Faults that shut a node down gracefully at an arbitrary moment, even during a broker outage.
//! Exit code 0 means that it published every write it had accepted, including unconfirmed ones.

use anyhow::{Result, ensure};

use super::kill::ABSENCE_MS;
use super::{FaultContext, FaultGroup, SoakFaultKind};
use crate::node::NodeProcess;
use crate::soak::fleet::Fleet;
use crate::soak::write::SoakHost;

pub(super) const KIND: SoakFaultKind = SoakFaultKind {
    name: "leave",
    group: FaultGroup::Replicas,
    weight: 3,
    is_long: false,
    inject: |context| inject(context, SoakHost::Native),
};
pub(super) const EMBEDDED: SoakFaultKind = SoakFaultKind {
    name: "embedded-leave",
    group: FaultGroup::Replicas,
    weight: 1,
    is_long: false,
    inject: |context| inject(context, SoakHost::Embedded),
};

fn inject(context: &mut FaultContext<'_>, host: SoakHost) -> Result<Option<String>> {
    let (slot, absence) = (context.killable_slot(host), context.between(ABSENCE_MS));
    let (overslept, is_disk_full) = {
        let guard = context.fleet.slot(slot);
        (guard.exceeded_retention, guard.is_disk_full)
    };
    let Some(node) = context.take_awake(slot) else { return Ok(None) };
    context.start_later(absence, slot);
    shut_down(context.fleet, node, overslept, is_disk_full).map(Some)
}

/// Shuts a node down gracefully. If it exits with code 0, all writes that it accepted must survive,
/// even those that the broker had not confirmed. Any other exit code is an error, unless the disk
/// was full or the broker had an outage.
pub(super) fn shut_down(fleet: &Fleet, node: NodeProcess, overslept: bool, is_disk_full: bool) -> Result<String> {
    let (name, outages) = (node.name().to_owned(), fleet.outages.count());
    fleet.log.record(format!("{name} is shutting down"));
    let status = node.shut_down()?;
    if status.success() && !overslept {
        fleet.record_clean_exit(&name);
    }
    let has_excuse = is_disk_full || fleet.outages.occurred_since(outages);
    ensure!(status.success() || has_excuse, "{name} exited with {status}, without a full disk or a broker outage");
    Ok(format!("{name} exited with {status}"))
}
