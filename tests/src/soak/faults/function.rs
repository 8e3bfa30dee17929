//! Faults that kill a random Lambda environment, whether it is frozen, handling a request or
//! still running after its response.

use anyhow::Result;

use super::{FaultContext, FaultGroup, SoakFaultKind};
use crate::soak::write::SoakHost;

pub(super) const KIND: SoakFaultKind = SoakFaultKind {
    name: "function-kill",
    group: FaultGroup::Replicas,
    weight: 4,
    is_long: false,
    inject: |context| inject(context, SoakHost::Lambda),
};
pub(super) const LAYER: SoakFaultKind = SoakFaultKind {
    name: "layer-kill",
    group: FaultGroup::Replicas,
    weight: 2,
    is_long: false,
    inject: |context| inject(context, SoakHost::Layer),
};

fn inject(context: &mut FaultContext<'_>, host: SoakHost) -> Result<Option<String>> {
    let environments = context.fleet.function(host).platform.stats().environments;
    if environments.is_empty() {
        return Ok(None);
    }
    let chosen = &environments[context.rng.below(environments.len() as u64) as usize];
    chosen.pid.kill();
    Ok(Some(if chosen.busy { "a busy environment" } else { "a frozen environment" }.to_owned()))
}
