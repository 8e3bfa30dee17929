//! A fault that shuts a native replica down gracefully at an arbitrary moment, even during a broker
//! outage. Exit code 0 means that it published every write it had accepted, including unconfirmed
//! ones.

use anyhow::{Result, ensure};

use super::kill::ABSENCE_MS;
use super::{Kind, Scene, Whom};
use crate::node::Node;
use crate::soak::fleet::Fleet;

pub(super) const KIND: Kind = Kind { name: "leave", whom: Whom::Replicas, times: 3, is_long: false, strike };

fn strike(scene: &mut Scene<'_>) -> Result<Option<String>> {
    let (slot, absence) = (scene.mortal(), scene.between(ABSENCE_MS));
    let (overslept, is_disk_full) = {
        let place = scene.fleet.native(slot);
        (place.overslept, place.is_disk_full)
    };
    let Some(node) = scene.take_awake(slot) else { return Ok(None) };
    scene.start_later(absence, slot);
    end(scene.fleet, node, overslept, is_disk_full).map(Some)
}

/// Shuts a node down gracefully. After exit code 0, the oracle requires its unconfirmed writes to
/// survive. Another code is an error unless the disk was full or the broker had an outage.
pub(super) fn end(fleet: &Fleet, node: Node, overslept: bool, is_disk_full: bool) -> Result<String> {
    let (name, outages) = (node.name().to_owned(), fleet.outages.count());
    fleet.diary.tell(format!("{name} is shutting down"));
    let ended = node.end()?;
    if ended.success() && !overslept {
        fleet.has_ended_well(&name);
    }
    let is_hindered = is_disk_full || fleet.outages.are_since(outages);
    ensure!(ended.success() || is_hindered, "{name} exited with {ended}, without a full disk or a broker outage");
    Ok(format!("{name} exited with {ended}"))
}
