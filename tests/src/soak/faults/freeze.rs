//! Native replicas that stand still without notice (SIGSTOP), whatever they are doing, and go on.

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

/// For longer than the absent are remembered.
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

/// Stops the one in this place for so long. At most half of the native replicas are stopped at a time, so that somebody can
/// fill newcomers.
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
        Ok(format!("{name} goes on"))
    });
    Ok(Some(told))
}
