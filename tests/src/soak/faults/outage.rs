//! A fault that stops the broker gracefully and restarts it.

use std::thread;

use anyhow::Result;

use super::{Kind, Scene, Whom};
use crate::control::control;

pub(super) const KIND: Kind = Kind { name: "broker-restart", whom: Whom::Broker, times: 2, is_long: false, strike };

/// The range of the broker's downtime in milliseconds.
const AWAY_MS: (u64, u64) = (500, 8_000);

fn strike(scene: &mut Scene<'_>) -> Result<Option<String>> {
    let away = scene.between(AWAY_MS);
    let _outage = scene.fleet.outages.begin();
    control(&["-q", "stop_app"])?;
    scene.fleet.diary.tell("the broker is stopped");
    thread::sleep(away);
    control(&["-q", "start_app"])?;
    Ok(Some(format!("the broker was down for {:.1} s", away.as_secs_f64())))
}
