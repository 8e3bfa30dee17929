//! A fault that makes clients close their connections before they receive a response.

use std::sync::atomic::Ordering;

use anyhow::Result;

use super::{Kind, Scene, Whom};

pub(super) const KIND: Kind = Kind { name: "hurry", whom: Whom::Replicas, times: 2, is_long: false, strike };

/// The range of the fault's duration in milliseconds.
const LASTS_MS: (u64, u64) = (500, 3_000);

fn strike(scene: &mut Scene<'_>) -> Result<Option<String>> {
    let lasts = scene.between(LASTS_MS);
    if scene.fleet.are_clients_in_a_hurry.swap(true, Ordering::Relaxed) {
        return Ok(None);
    }
    scene.later(lasts, |fleet| {
        fleet.are_clients_in_a_hurry.store(false, Ordering::Relaxed);
        Ok("clients wait for responses again".to_owned())
    });
    Ok(Some(format!("clients disconnect during their requests for {:.1} s", lasts.as_secs_f64())))
}
