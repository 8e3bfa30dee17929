//! A fault that makes clients close their connections before they receive a response.

use std::sync::atomic::Ordering;

use anyhow::Result;

use super::{FaultContext, FaultGroup, SoakFaultKind};

pub(super) const KIND: SoakFaultKind =
    SoakFaultKind { name: "hurry", group: FaultGroup::Replicas, weight: 2, is_long: false, inject };

/// The range of the fault's duration in milliseconds.
const DURATION_MS: (u64, u64) = (500, 3_000);

fn inject(context: &mut FaultContext<'_>) -> Result<Option<String>> {
    let duration = context.between(DURATION_MS);
    if context.fleet.clients_disconnect_early.swap(true, Ordering::Relaxed) {
        return Ok(None);
    }
    context.later(duration, |fleet| {
        fleet.clients_disconnect_early.store(false, Ordering::Relaxed);
        Ok("clients wait for responses again".to_owned())
    });
    Ok(Some(format!("clients disconnect during their requests for {:.1} s", duration.as_secs_f64())))
}
