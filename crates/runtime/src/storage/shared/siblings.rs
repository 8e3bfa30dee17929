//! Keeps *siblings*, the instances that share a store, from storing each other's writes again.
//!
//! An instance stores a write batch first, and then publishes it with the stamp of its latest
//! delta. A receiver that has found one such delta in its own store knows that the sender is a
//! sibling, and omits the sender's stamped frames from its journal.

use std::collections::BTreeMap;
use std::time::Duration;

use dayfly_common::storage::{DeltaStamp, ReceivedStamps};

use super::turns::WritingSiblings;
use crate::context::Context;
use crate::storage::job::{Job, job, poll_job};
use crate::storage::saves::SaveQueue;
use crate::storage::values::Values;

/// How long a sibling counts as writing after its latest frame. It outlasts an ordinary standby.
const WRITING_FOR: Duration = Duration::from_secs(1);
/// How often to look for an instance's deltas. One may have been compacted already.
const LOOKUPS_MAX: u8 = 3;
/// How many instances are remembered. Beyond that, all are looked up again.
const INSTANCES_MAX: usize = 1_024;

/// Whether another instance uses this instance's store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kinship {
    /// It does.
    Sibling {
        /// When it was last seen writing.
        seen_at: Duration,
        /// Whether it has the same address, and so can take this instance's requests.
        is_local: bool,
    },
    /// This many lookups have not found a delta that it announced.
    Unproven(u8),
}

impl Kinship {
    /// Describes an instance whose delta is in the store. Its next frame will show its address.
    fn found(now: Duration) -> Self {
        Self::Sibling { seen_at: now, is_local: false }
    }
}

/// The result of looking for a delta of the instance with this id.
struct SiblingLookup {
    instance: String,
    is_found: bool,
    /// The frame that named the delta.
    body: Vec<u8>,
}

#[derive(Default)]
pub struct Siblings {
    /// The instances that have announced deltas, by id.
    instances: BTreeMap<String, Kinship>,
    /// The frames that arrived before the broker last failed, or so far if it has recovered.
    pub(super) received: ReceivedStamps,
    lookups: Vec<Option<Job<SiblingLookup>>>,
    /// The address from which this instance reaches the broker.
    pub local_address: String,
}

impl Siblings {
    /// Returns the local siblings that compete for requests and the store.
    pub(super) fn writing(&self, saves: &SaveQueue<Values>, now: Duration) -> WritingSiblings {
        let own = saves.last_stamp.as_ref().map_or("", DeltaStamp::instance);
        let mut writing = WritingSiblings::default();
        for (id, kinship) in &self.instances {
            if matches!(kinship, Kinship::Sibling { seen_at, is_local: true } if now < *seen_at + WRITING_FOR) {
                writing.count += 1;
                writing.with_lower_id += u32::from(id.as_str() < own);
            }
        }
        writing
    }

    /// Handles a frame with the label `STAMP@ADDRESS`. Its sender stored it in the delta with that
    /// stamp, or in an earlier one.
    pub(super) fn note_frame(
        &mut self,
        cx: &mut Context,
        saves: &SaveQueue<Values>,
        label: &str,
        body: &[u8],
        has_outage: bool,
    ) {
        let (stamp, address) = label.split_once('@').unwrap_or((label, ""));
        let stamp = DeltaStamp(stamp.to_owned());
        let instance = stamp.instance().to_owned();
        if saves.last_stamp.as_ref().is_some_and(|own| own.instance() == instance) {
            return;
        }
        if !has_outage {
            self.received.note(&stamp);
        }
        if self.instances.len() >= INSTANCES_MAX {
            self.instances.clear();
        }
        match self.instances.entry(instance.clone()).or_insert(Kinship::Unproven(0)) {
            known @ Kinship::Sibling { .. } => {
                *known = Kinship::Sibling { seen_at: cx.clock.steady(), is_local: address == self.local_address };
                cx.replica.note_stored_frame(body);
            }
            Kinship::Unproven(LOOKUPS_MAX..) => {}
            Kinship::Unproven(lookups) => {
                *lookups += 1;
                let body = body.to_vec();
                self.lookups.push(Some(job(&saves.layout.checkpoints, async move |it| SiblingLookup {
                    instance,
                    is_found: it.has_delta(&stamp).await == Ok(true),
                    body,
                })));
            }
        }
    }

    /// Handles the deltas that were stored while this instance loaded, and so after its inbox was
    /// created. With one from a complete replica, the store and the inbox have all that a bootstrap
    /// could fetch.
    pub(super) fn note_running(&mut self, cx: &mut Context, stamps: &[DeltaStamp]) {
        let found = Kinship::found(cx.clock.steady());
        self.instances.extend(stamps.iter().map(|stamp| (stamp.instance().to_owned(), found)));
        if stamps.iter().any(DeltaStamp::is_from_complete_replica) {
            cx.call(|replica| replica.finish_bootstrap());
        }
    }

    /// Finishes lookups, and publishes the frames that have waited. Returns whether there were any.
    pub(super) fn advance(&mut self, cx: &mut Context, saves: &SaveQueue<Values>) -> bool {
        for lookup in self.lookups.iter_mut().filter_map(poll_job).filter(|lookup| lookup.is_found) {
            self.instances.insert(lookup.instance, Kinship::found(cx.clock.steady()));
            cx.replica.note_stored_frame(&lookup.body);
        }
        self.lookups.retain(Option::is_some);
        let mut has_published = false;
        while let Some((frame, is_stored)) = cx.deltas.release_frame(cx.clock.steady()) {
            let stamp = saves.last_stamp.as_ref().filter(|_| is_stored);
            let label = stamp.map(|DeltaStamp(stamp)| format!("{stamp}@{}", self.local_address));
            cx.link.publish(frame, label.as_deref(), &cx.clock);
            has_published = true;
        }
        has_published
    }
}
