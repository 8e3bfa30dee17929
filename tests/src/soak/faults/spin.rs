//! Faults for Spin applications: evicting all instances, and freezing or killing the runtime
//! process.

use anyhow::Result;

use super::kill::ABSENCE_MS;
use super::{FaultContext, FaultGroup, SoakFaultKind, start};
use crate::soak::write::SoakHost;

pub(super) const EVICTION: SoakFaultKind =
    SoakFaultKind { name: "spin-eviction", group: FaultGroup::Replicas, weight: 3, is_long: false, inject: evict };
pub(super) const FREEZE: SoakFaultKind =
    SoakFaultKind { name: "spin-freeze", group: FaultGroup::Replicas, weight: 2, is_long: false, inject: freeze };
pub(super) const KILL: SoakFaultKind =
    SoakFaultKind { name: "spin-kill", group: FaultGroup::Replicas, weight: 2, is_long: false, inject: kill };

/// The range of a freeze's duration in milliseconds.
const FREEZE_MS: (u64, u64) = (500, 9_000);

fn random_slot(context: &mut FaultContext<'_>) -> usize {
    context.any_of(context.fleet.slots(SoakHost::Spin))
}

fn evict(context: &mut FaultContext<'_>) -> Result<Option<String>> {
    let slot = random_slot(context);
    let guard = context.fleet.spin(slot);
    let Some(application) = guard.application.as_ref().filter(|_| !guard.is_frozen) else { return Ok(None) };
    application.evict()?;
    Ok(Some(format!("all instances of application {slot}")))
}

fn freeze(context: &mut FaultContext<'_>) -> Result<Option<String>> {
    let (slot, duration) = (random_slot(context), context.between(FREEZE_MS));
    let mut guard = context.fleet.spin(slot);
    let Some(application) = guard.application.as_ref().filter(|_| !guard.is_frozen) else { return Ok(None) };
    application.freeze()?;
    guard.is_frozen = true;
    drop(guard);
    context.later(duration, move |fleet| {
        let mut guard = fleet.spin(slot);
        let Some(application) = guard.application.as_ref().filter(|_| guard.is_frozen) else {
            return Ok(format!("application {slot} was killed while it was frozen"));
        };
        application.thaw()?;
        guard.is_frozen = false;
        Ok(format!("application {slot} is resumed"))
    });
    Ok(Some(format!("application {slot} for {:.1} s", duration.as_secs_f64())))
}

fn kill(context: &mut FaultContext<'_>) -> Result<Option<String>> {
    let (slot, absence) = (random_slot(context), context.between(ABSENCE_MS));
    let mut guard = context.fleet.spin(slot);
    if !guard.is_frozen {
        let stats = guard.application.as_ref().and_then(|application| application.stats().ok());
        guard.former_instances += stats.map_or(0, |stats| stats["started"].as_u64().unwrap_or(0));
    }
    let Some(application) = guard.application.take() else { return Ok(None) };
    application.kill()?;
    drop(guard);
    context.later(absence, move |fleet| {
        start(|| fleet.start_application(slot))?;
        Ok(format!("application {slot} has started"))
    });
    Ok(Some(format!("application {slot}")))
}
