//! Faults that freeze a native replica with SIGSTOP at an arbitrary moment, and resume it later.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::{FaultContext, FaultGroup, SoakFaultKind};
use crate::soak::settings::SoakSettings;

pub(super) const SHORT: SoakFaultKind = SoakFaultKind {
    name: "freeze",
    group: FaultGroup::Replicas,
    weight: 4,
    is_long: false,
    inject: |context| inject(context, (500, 12_000)),
};

/// A freeze that outlasts the retention (how long peers wait for a silent replica), so that the
/// cluster forgets the replica.
pub(super) const LONG: SoakFaultKind = SoakFaultKind {
    name: "long-freeze",
    group: FaultGroup::Replicas,
    weight: 1,
    is_long: true,
    inject: |context| {
        inject(context, (1_000 * SoakSettings::RETENTION_S + 5_000, 1_000 * SoakSettings::RETENTION_S + 20_000))
    },
};

fn inject(context: &mut FaultContext<'_>, ms: (u64, u64)) -> Result<Option<String>> {
    let (natives, _) = context.fleet.sizes();
    let slot = context.rng.below(natives as u64) as usize;
    let duration = context.between(ms);
    stop(context, slot, duration)
}

/// Freezes the node in `slot` for `duration`. At most half of the native replicas are unavailable
/// at a time, so that new replicas have a peer to bootstrap from.
pub(super) fn stop(context: &mut FaultContext<'_>, slot: usize, duration: Duration) -> Result<Option<String>> {
    let (natives, _) = context.fleet.sizes();
    let away = (0..natives).filter(|slot| {
        let guard = context.fleet.native(*slot);
        guard.frozen.is_some() || guard.node.is_none()
    });
    if away.count() >= natives / 2 {
        return Ok(None);
    }
    let mut guard = context.fleet.native(slot);
    let Some(node) = guard.node.as_ref().filter(|_| guard.frozen.is_none()) else { return Ok(None) };
    node.freeze()?;
    let name = node.name().to_owned();
    guard.frozen = Some(Instant::now());
    drop(guard);
    let description = format!("{name} for {:.1} s", duration.as_secs_f64());
    context.later(duration, move |fleet| {
        let mut guard = fleet.native(slot);
        let (Some(node), Some(since)) = (guard.node.as_ref().filter(|node| node.name() == name), guard.frozen) else {
            return Ok(format!("{name} was killed while it was frozen"));
        };
        node.thaw()?;
        fleet.timeline.returned_after(since.elapsed());
        guard.exceeded_retention |= since.elapsed() >= Duration::from_secs(SoakSettings::RETENTION_S);
        guard.frozen = None;
        Ok(format!("{name} is resumed"))
    });
    Ok(Some(description))
}
