//! Captures published frames and computes traffic statistics from them.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_core::chunk::ChunkEntry;
use dayfly_core::effect::Route;
use dayfly_core::frame::{FastRepairResult, Frame, FrameBody};

use super::cluster::{PublishedFrame, SimCluster};
use super::node::SimNodeId;

/// Frame and byte counts of repair traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepairTraffic {
    /// Number of repair requests.
    pub requests: u64,
    /// Total size of the repair requests, in bytes.
    pub request_bytes: u64,
    /// Number of response frames. One response may span several frames.
    pub responses: u64,
    /// Total size of the response frames, in bytes.
    pub response_bytes: u64,
    /// Number of entries in the responses.
    pub entries: u64,
    /// Total payload size of the entries in the responses, in bytes.
    pub entry_bytes: u64,
    /// Highest number of sequential round trips by one node. Simultaneous requests count as one.
    pub rounds: u64,
}

impl RepairTraffic {
    fn add<'a>(&mut self, entries: impl Iterator<Item = &'a ChunkEntry>) {
        for entry in entries {
            self.entries += 1;
            self.entry_bytes += entry.payload.len() as u64;
        }
    }

    /// Returns the protocol overhead: all repair bytes except the entries' payloads.
    pub fn overhead_bytes(self) -> u64 {
        self.request_bytes + self.response_bytes - self.entry_bytes
    }
}

impl SimCluster<'_> {
    /// Starts capturing published frames, discarding any earlier capture.
    pub fn start_capture(&mut self) {
        self.published = Some(Vec::new());
    }

    /// Returns the frames published since [`Self::start_capture`], each with its decoded form.
    pub fn captured(&self) -> Vec<(&PublishedFrame, Frame)> {
        let published = self.published.iter().flatten();
        let decoded =
            |frame: &PublishedFrame| Frame::decode(&frame.body, &self.plan.config.cluster).expect("frames decode");
        published.map(|frame| (frame, decoded(frame))).collect()
    }

    /// Counts the frames published since [`Self::start_capture`]. Excludes heartbeats between
    /// neighbours, and the frames that request, carry or announce a snapshot for the broker log.
    pub fn count_foreground_frames(&self) -> usize {
        let mut is_written = false;
        let is_other = |(published, frame): &(&PublishedFrame, Frame)| {
            is_written |= published.route == Route::Log;
            match &frame.body {
                FrameBody::SnapshotDue => false,
                FrameBody::Heartbeat => !is_written,
                FrameBody::Share(chunk) => !(is_written && chunk.is_empty()),
                FrameBody::Combined(combined) => !is_written || combined.has_writes(),
                FrameBody::Delta(_) => published.route != Route::Log,
                // Replicas that send deltas to neighbours (an overlay) use empty frames as
                // heartbeats, so count only frames with data.
                FrameBody::Link(link) => !link.chunk.is_empty(),
                // Ignore member lists if replicas forward deltas along a tree instead of
                // broadcasting. A late heartbeat makes them rebuild the tree and resend the member
                // list, even in an idle cluster.
                FrameBody::Members(_) => self.plan.overlay_ms.is_none(),
                FrameBody::Wake
                | FrameBody::RepairRequest(_)
                | FrameBody::RepairResponse(_)
                | FrameBody::FastRepair(_)
                | FrameBody::Probe(_)
                | FrameBody::Handover(_)
                | FrameBody::Lease(_)
                | FrameBody::Fire(..) => true,
            }
        };
        self.captured().into_iter().filter(is_other).count()
    }

    /// Measures the repair traffic since [`Self::start_capture`]. If `of` names a node, counts only
    /// the exchanges that this node started.
    pub fn repairs(&self, of: Option<SimNodeId>) -> RepairTraffic {
        let mut count = RepairTraffic::default();
        let mut sessions = BTreeSet::new();
        let mut times: BTreeMap<SimNodeId, BTreeSet<u64>> = BTreeMap::new();
        for (published, frame) in self.captured() {
            match frame.body {
                FrameBody::RepairRequest(request) if of.is_none_or(|of| of == published.from) => {
                    sessions.insert(request.session);
                    times.entry(published.from).or_default().insert(published.at);
                    count.requests += 1;
                    count.request_bytes += published.body.len() as u64;
                }
                FrameBody::RepairResponse(response) if sessions.contains(&response.session) => {
                    count.responses += 1;
                    count.response_bytes += published.body.len() as u64;
                    count.add(response.chunk.parts.iter().flat_map(|part| &part.entries));
                }
                FrameBody::FastRepair(near) if sessions.contains(&near.session) => {
                    count.responses += 1;
                    count.response_bytes += published.body.len() as u64;
                    if let FastRepairResult::Missed(chunk) | FastRepairResult::Lacking { chunk, .. } = &near.result {
                        count.add(chunk.parts.iter().flat_map(|(.., entries)| entries));
                    }
                }
                FrameBody::RepairRequest(_)
                | FrameBody::RepairResponse(_)
                | FrameBody::Heartbeat
                | FrameBody::Wake
                | FrameBody::Delta(_)
                | FrameBody::Members(_) => {}
                FrameBody::Share(_)
                | FrameBody::Combined(..)
                | FrameBody::SnapshotDue
                | FrameBody::Link(_)
                | FrameBody::FastRepair(_) => {}
                FrameBody::Probe(_) | FrameBody::Handover(_) | FrameBody::Lease(_) | FrameBody::Fire(..) => {}
            }
        }
        count.rounds = times.values().map(|times| times.len() as u64).max().unwrap_or(0);
        count
    }
}
