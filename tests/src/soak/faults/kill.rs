//! Faults that kill a node with SIGKILL, whether it is frozen or awake.

use anyhow::Result;

use super::{FaultContext, FaultGroup, SoakFaultKind};
use crate::soak::write::SoakHost;

pub(super) const KIND: SoakFaultKind = SoakFaultKind {
    name: "kill",
    group: FaultGroup::Replicas,
    weight: 3,
    is_long: false,
    inject: |context| inject(context, SoakHost::Native),
};
pub(super) const EMBEDDED: SoakFaultKind = SoakFaultKind {
    name: "embedded-kill",
    group: FaultGroup::Replicas,
    weight: 2,
    is_long: false,
    inject: |context| inject(context, SoakHost::Embedded),
};

/// The range of the delay before a replacement starts, in milliseconds.
pub(super) const ABSENCE_MS: (u64, u64) = (0, 3_000);

fn inject(context: &mut FaultContext<'_>, host: SoakHost) -> Result<Option<String>> {
    let (slot, absence) = (context.killable_slot(host), context.between(ABSENCE_MS));
    let Some(node) = context.fleet.slot(slot).node.take() else { return Ok(None) };
    let name = node.name().to_owned();
    node.kill()?;
    context.start_later(absence, slot);
    Ok(Some(name))
}
