//! Faults that freeze a native replica with SIGSTOP at an arbitrary moment, and resume it later.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::{Kind, Scene, Whom};
use crate::soak::settings::Settings;

pub(super) const SHORT: Kind = Kind {
    name: "freeze",
    whom: Whom::Replicas,
    times: 4,
    is_long: false,
    strike: |scene| strike(scene, (500, 12_000)),
};

/// A freeze that outlasts the retention, so that the cluster forgets the replica.
pub(super) const LONG: Kind = Kind {
    name: "long-freeze",
    whom: Whom::Replicas,
    times: 1,
    is_long: true,
    strike: |scene| strike(scene, (1_000 * Settings::RETENTION_S + 5_000, 1_000 * Settings::RETENTION_S + 20_000)),
};

fn strike(scene: &mut Scene<'_>, ms: (u64, u64)) -> Result<Option<String>> {
    let (natives, _) = scene.fleet.sizes();
    let slot = scene.chance.below(natives as u64) as usize;
    let lasts = scene.between(ms);
    stop(scene, slot, lasts)
}

/// Freezes the node in `slot` for `duration`. At most half of the native replicas are unavailable
/// at a time, so that new replicas have a peer to bootstrap from.
pub(super) fn stop(scene: &mut Scene<'_>, slot: usize, lasts: Duration) -> Result<Option<String>> {
    let (natives, _) = scene.fleet.sizes();
    let away = (0..natives).filter(|slot| {
        let place = scene.fleet.native(*slot);
        place.frozen.is_some() || place.node.is_none()
    });
    if away.count() >= natives / 2 {
        return Ok(None);
    }
    let mut place = scene.fleet.native(slot);
    let Some(node) = place.node.as_ref().filter(|_| place.frozen.is_none()) else { return Ok(None) };
    node.freeze()?;
    let name = node.name().to_owned();
    place.frozen = Some(Instant::now());
    drop(place);
    let told = format!("{name} for {:.1} s", lasts.as_secs_f64());
    scene.later(lasts, move |fleet| {
        let mut place = fleet.native(slot);
        let (Some(node), Some(since)) = (place.node.as_ref().filter(|node| node.name() == name), place.frozen) else {
            return Ok(format!("{name} was killed while it was frozen"));
        };
        node.thaw()?;
        fleet.timeline.returned_after(since.elapsed());
        place.overslept |= since.elapsed() >= Duration::from_secs(Settings::RETENTION_S);
        place.frozen = None;
        Ok(format!("{name} is resumed"))
    });
    Ok(Some(told))
}
