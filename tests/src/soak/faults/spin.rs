//! Faults for Spin applications: evicting all instances, and freezing or killing the runtime
//! process.

use std::time::Instant;

use anyhow::Result;

use super::kill::ABSENCE_MS;
use super::{Kind, Scene, Whom, start};

pub(super) const EVICTION: Kind =
    Kind { name: "spin-eviction", whom: Whom::Replicas, times: 3, is_long: false, strike: evict };
pub(super) const FREEZE: Kind =
    Kind { name: "spin-freeze", whom: Whom::Replicas, times: 2, is_long: false, strike: freeze };
pub(super) const KILL: Kind = Kind { name: "spin-kill", whom: Whom::Replicas, times: 2, is_long: false, strike: kill };

/// The range of a freeze's duration in milliseconds.
const FREEZE_MS: (u64, u64) = (500, 9_000);

fn some(scene: &mut Scene<'_>) -> usize {
    let (_, spins) = scene.fleet.sizes();
    scene.chance.below(spins as u64) as usize
}

fn evict(scene: &mut Scene<'_>) -> Result<Option<String>> {
    let slot = some(scene);
    let place = scene.fleet.spin(slot);
    let Some(application) = place.application.as_ref().filter(|_| !place.is_frozen) else { return Ok(None) };
    application.evict()?;
    Ok(Some(format!("all instances of application {slot}")))
}

fn freeze(scene: &mut Scene<'_>) -> Result<Option<String>> {
    let (slot, lasts) = (some(scene), scene.between(FREEZE_MS));
    let mut place = scene.fleet.spin(slot);
    let Some(application) = place.application.as_ref().filter(|_| !place.is_frozen) else { return Ok(None) };
    application.freeze()?;
    place.is_frozen = true;
    drop(place);
    let since = Instant::now();
    scene.later(lasts, move |fleet| {
        let mut place = fleet.spin(slot);
        let Some(application) = place.application.as_ref().filter(|_| place.is_frozen) else {
            return Ok(format!("application {slot} was killed while it was frozen"));
        };
        application.thaw()?;
        fleet.timeline.returned_after(since.elapsed());
        place.is_frozen = false;
        Ok(format!("application {slot} is resumed"))
    });
    Ok(Some(format!("application {slot} for {:.1} s", lasts.as_secs_f64())))
}

fn kill(scene: &mut Scene<'_>) -> Result<Option<String>> {
    let (slot, absence) = (some(scene), scene.between(ABSENCE_MS));
    let mut place = scene.fleet.spin(slot);
    if !place.is_frozen {
        let stats = place.application.as_ref().and_then(|application| application.stats().ok());
        place.former_instances += stats.map_or(0, |stats| stats["started"].as_u64().unwrap_or(0));
    }
    let Some(application) = place.application.take() else { return Ok(None) };
    application.kill()?;
    drop(place);
    scene.later(absence, move |fleet| {
        start(|| fleet.start_application(slot))?;
        Ok(format!("application {slot} has started"))
    });
    Ok(Some(format!("application {slot}")))
}
