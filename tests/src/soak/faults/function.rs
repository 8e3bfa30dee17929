//! A fault that kills a random Lambda environment, whether it is frozen, handling a request or
//! still running after its response.

use anyhow::Result;

use super::{FaultContext, FaultGroup, SoakFaultKind};

pub(super) const KIND: SoakFaultKind =
    SoakFaultKind { name: "function-kill", group: FaultGroup::Replicas, weight: 4, is_long: false, inject };

fn inject(context: &mut FaultContext<'_>) -> Result<Option<String>> {
    let environments = context.fleet.functions.stats().environments;
    if environments.is_empty() {
        return Ok(None);
    }
    let chosen = &environments[context.rng.below(environments.len() as u64) as usize];
    chosen.pid.kill();
    Ok(Some(if chosen.busy { "a busy environment" } else { "a frozen environment" }.to_owned()))
}
