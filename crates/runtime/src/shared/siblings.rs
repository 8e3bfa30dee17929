//! Keeps *siblings*, the instances that share a store, from storing each other's writes again.
//!
//! An instance stores a write batch first, and then publishes it with the stamp of its latest
//! delta. A receiver that has found one such delta in its own store knows that the sender is a
//! sibling, and omits the sender's stamped frames from its journal.

use std::net::IpAddr;
use std::time::Duration;

use dayfly_common::storage::DeltaStamp;

use crate::clock::steady;
use crate::replica::shared_store;
use crate::replica::types::Frame;
use crate::runtime::HostRuntime;
use crate::state::saves::poll_job;
use crate::state::shared::siblings::{HeldFrame, Kinship, SiblingLookup};
use crate::state::storage::Storage;

/// How long a slow store can delay a frame.
const HOLD_MAX: Duration = Duration::from_millis(250);
/// How often to look for an instance's deltas. One may have been compacted already.
const LOOKUPS_MAX: u8 = 3;
/// How many instances are remembered. Beyond that, all are looked up again.
const INSTANCES_MAX: usize = 1_024;

impl HostRuntime {
    /// Publishes frames in order. Writes whose responses wait for the broker are stored first.
    pub(crate) fn publish_once_stored(&mut self, frames: Vec<Frame>) {
        let Some(store) = self.storage.shared() else { return };
        let is_about_to_store = store.saves.wants_delta && !store.saves.is_behind;
        if !(is_about_to_store && self.driver.unanswered() > 0) && store.siblings.held_frames.is_empty() {
            return frames.into_iter().for_each(|frame| self.link.publish(frame, None));
        }
        let (delta, until) = (store.saves.next_delta(), steady() + HOLD_MAX);
        store.siblings.held_frames.extend(frames.into_iter().map(|frame| HeldFrame { frame, delta, until }));
        store.saves.wants_delta = true;
    }

    /// Reports the address from which the instance reaches the broker.
    pub fn note_local_address(&mut self, address: IpAddr) {
        self.storage.shared().into_iter().for_each(|store| store.siblings.local_address = address.to_string());
    }

    /// Handles a frame with the label `STAMP@ADDRESS`. Its sender stored it in the delta with that
    /// stamp, or in an earlier one.
    pub(crate) fn note_stored_frame(&mut self, label: &str, body: &[u8]) {
        let (stamp, address) = label.split_once('@').unwrap_or((label, ""));
        let stamp = DeltaStamp(stamp.to_owned());
        let Some(store) = self.storage.shared() else { return };
        let siblings = &mut store.siblings;
        let instance = stamp.instance().to_owned();
        if siblings.last_stamp.as_ref().is_some_and(|own| own.instance() == instance) {
            return;
        }
        if !store.missed.has_outage() {
            siblings.received.note(&stamp);
        }
        if siblings.instances.len() >= INSTANCES_MAX {
            siblings.instances.clear();
        }
        let is_local = address == siblings.local_address;
        match siblings.instances.entry(instance.clone()).or_insert(Kinship::Unproven(0)) {
            known @ Kinship::Sibling { .. } => {
                *known = Kinship::Sibling { seen_at: steady(), is_local };
                shared_store::note_frame(body);
            }
            Kinship::Unproven(LOOKUPS_MAX..) => {}
            Kinship::Unproven(lookups) => {
                *lookups += 1;
                let (checkpoints, body) = (store.saves.checkpoints.clone(), body.to_vec());
                siblings.lookups.push(Some(Box::pin(async move {
                    SiblingLookup { instance, is_found: checkpoints.has_delta(&stamp).await == Ok(true), body }
                })));
            }
        }
    }

    /// Handles the deltas that were stored while this instance loaded, and so after its inbox was
    /// created. With one from a complete replica, the store and the inbox have all that a bootstrap
    /// could fetch.
    pub(super) fn note_running_siblings(&mut self, stamps: &[DeltaStamp]) {
        let Some(store) = self.storage.shared() else { return };
        let siblings = stamps.iter().map(|stamp| (stamp.instance().to_owned(), Kinship::found()));
        store.siblings.instances.extend(siblings);
        if stamps.iter().any(DeltaStamp::is_from_complete_replica) {
            self.take(shared_store::finish_bootstrap());
        }
    }

    /// Returns how long the host may stop serving this instance, to leave new requests to its
    /// siblings. Their frames then arrive together, which is much cheaper than one by one.
    pub fn standby_time(&self) -> Option<Duration> {
        let Storage::Shared(store) = &self.storage else { return None };
        let has_work = !self.requests.open.is_empty()
            || !self.operations.is_empty()
            || self.driver.unsettled() > 0
            || store.saves.compaction.is_stepping;
        store.siblings.turns.standby_left(steady()).filter(|_| !has_work && self.is_serving())
    }

    /// Finishes lookups, and publishes the frames that have waited. Returns whether there were any.
    pub(super) fn advance_siblings(&mut self) -> bool {
        let Some(store) = self.storage.shared() else { return false };
        let (saves, siblings) = (&store.saves, &mut store.siblings);
        for lookup in siblings.lookups.iter_mut().filter_map(poll_job).filter(|lookup| lookup.is_found) {
            siblings.instances.insert(lookup.instance, Kinship::found());
            shared_store::note_frame(&lookup.body);
        }
        siblings.lookups.retain(Option::is_some);
        let is_due = |held: &mut HeldFrame| saves.has_stored(held.delta) || saves.is_behind || held.until <= steady();
        let mut has_published = false;
        while let Some(held) = siblings.held_frames.pop_front_if(is_due) {
            let stamp = siblings.last_stamp.as_ref().filter(|_| saves.has_stored(held.delta));
            let label = stamp.map(|DeltaStamp(stamp)| format!("{stamp}@{}", siblings.local_address));
            self.link.publish(held.frame, label.as_deref());
            has_published = true;
        }
        has_published
    }
}
