//! A fault that kills a native replica with SIGKILL, whether it is frozen or awake.

use anyhow::Result;

use super::{Kind, Scene, Whom};

pub(super) const KIND: Kind = Kind { name: "kill", whom: Whom::Replicas, times: 3, is_long: false, strike };

/// The range of the delay before a replacement starts, in milliseconds.
pub(super) const ABSENCE_MS: (u64, u64) = (0, 3_000);

fn strike(scene: &mut Scene<'_>) -> Result<Option<String>> {
    let (slot, absence) = (scene.mortal(), scene.between(ABSENCE_MS));
    let Some(node) = scene.fleet.native(slot).node.take() else { return Ok(None) };
    let name = node.name().to_owned();
    node.kill()?;
    scene.start_later(absence, slot);
    Ok(Some(name))
}
