//! A fault that kills a random Lambda environment, whether it is frozen, lingering or handling a
//! request.

use anyhow::Result;

use super::{Kind, Scene, Whom};

pub(super) const KIND: Kind = Kind { name: "function-kill", whom: Whom::Replicas, times: 4, is_long: false, strike };

fn strike(scene: &mut Scene<'_>) -> Result<Option<String>> {
    let environments = scene.fleet.functions.standing().environments;
    if environments.is_empty() {
        return Ok(None);
    }
    let chosen = &environments[scene.chance.below(environments.len() as u64) as usize];
    chosen.pid.kill();
    Ok(Some(if chosen.busy { "a busy environment" } else { "a frozen environment" }.to_owned()))
}
