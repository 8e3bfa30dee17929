//! Faults that shut down or kill every replica of the recovery cluster, and restart them all at
//! once from their data directories.

use std::sync::PoisonError;

use anyhow::Result;

use super::{Kind, Scene, Whom};
use crate::soak::archive::{Archive, Way};

pub(super) const NODES: Kind = Kind {
    name: "folders-of-nodes",
    whom: Whom::Folders,
    times: 1,
    is_long: false,
    strike: |scene| strike(scene, |archive, scene| archive.restart(Way::Nodes, scene.chance, &scene.fleet.diary)),
};
pub(super) const UP: Kind = Kind {
    name: "folder-of-up",
    whom: Whom::Folders,
    times: 1,
    is_long: false,
    strike: |scene| strike(scene, |archive, scene| archive.restart(Way::Up, scene.chance, &scene.fleet.diary)),
};
pub(super) const CRASH: Kind = Kind {
    name: "folders-crash",
    whom: Whom::Folders,
    times: 2,
    is_long: false,
    strike: |scene| {
        strike(scene, |archive, scene| {
            let way = [Way::Nodes, Way::Up][scene.chance.below(2) as usize];
            archive.crash(way, scene.chance, &scene.fleet.diary)
        })
    },
};

fn strike(
    scene: &mut Scene<'_>,
    restart: impl FnOnce(&mut Archive, &mut Scene<'_>) -> Result<String>,
) -> Result<Option<String>> {
    let fleet = scene.fleet;
    let mut archive = fleet.archive.lock().unwrap_or_else(PoisonError::into_inner);
    let restarted = restart(&mut archive, scene);
    if restarted.is_err() {
        // Start over with a new cluster, so that the same data loss is not reported on every later
        // fault.
        *archive = Archive::new();
    }
    restarted.map(Some)
}
