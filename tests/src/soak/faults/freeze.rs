//! Faults that freeze a node with SIGSTOP at an arbitrary moment, and resume it later.

use std::time::{Duration, Instant};

use anyhow::Result;

use super::{FaultContext, FaultGroup, SoakFaultKind};
use crate::soak::settings::SoakSettings;
use crate::soak::write::SoakHost;

pub(super) const SHORT: SoakFaultKind = SoakFaultKind {
    name: "freeze",
    group: FaultGroup::Replicas,
    weight: 4,
    is_long: false,
    inject: |context| inject(context, SoakHost::Native, SHORT_MS),
};
pub(super) const LONG: SoakFaultKind = SoakFaultKind {
    name: "long-freeze",
    group: FaultGroup::Replicas,
    weight: 1,
    is_long: true,
    inject: |context| inject(context, SoakHost::Native, LONG_MS),
};
pub(super) const EMBEDDED: SoakFaultKind = SoakFaultKind {
    name: "embedded-freeze",
    group: FaultGroup::Replicas,
    weight: 2,
    is_long: false,
    inject: |context| inject(context, SoakHost::Embedded, SHORT_MS),
};
pub(super) const EMBEDDED_LONG: SoakFaultKind = SoakFaultKind {
    name: "embedded-long-freeze",
    group: FaultGroup::Replicas,
    weight: 1,
    is_long: true,
    inject: |context| inject(context, SoakHost::Embedded, LONG_MS),
};

/// The range of an ordinary freeze's duration in milliseconds.
const SHORT_MS: (u64, u64) = (500, 12_000);
/// A long freeze outlasts the retention, so that the cluster forgets the replica.
const LONG_MS: (u64, u64) = (1_000 * SoakSettings::RETENTION_S + 5_000, 1_000 * SoakSettings::RETENTION_S + 20_000);

fn inject(context: &mut FaultContext<'_>, host: SoakHost, ms: (u64, u64)) -> Result<Option<String>> {
    let slot = context.any_of(context.fleet.slots(host));
    let duration = context.between(ms);
    stop(context, slot, duration)
}

/// Freezes the node in `slot` for `duration`. At most half of a host's nodes are unavailable at a
/// time, so that new replicas have a peer to bootstrap from.
pub(super) fn stop(context: &mut FaultContext<'_>, slot: usize, duration: Duration) -> Result<Option<String>> {
    let slots = context.fleet.slots(context.fleet.host_of(slot));
    let away = slots.clone().filter(|slot| {
        let guard = context.fleet.slot(*slot);
        guard.frozen.is_some() || guard.node.is_none()
    });
    if away.count() >= slots.len() / 2 {
        return Ok(None);
    }
    let mut guard = context.fleet.slot(slot);
    let Some(node) = guard.node.as_ref().filter(|_| guard.frozen.is_none()) else { return Ok(None) };
    node.freeze()?;
    let name = node.name().to_owned();
    guard.frozen = Some(Instant::now());
    drop(guard);
    let description = format!("{name} for {:.1} s", duration.as_secs_f64());
    context.later(duration, move |fleet| {
        let mut guard = fleet.slot(slot);
        let (Some(node), Some(since)) = (guard.node.as_ref().filter(|node| node.name() == name), guard.frozen) else {
            return Ok(format!("{name} was killed while it was frozen"));
        };
        node.thaw()?;
        guard.exceeded_retention |= since.elapsed() >= Duration::from_secs(SoakSettings::RETENTION_S);
        guard.frozen = None;
        Ok(format!("{name} is resumed"))
    });
    Ok(Some(description))
}
