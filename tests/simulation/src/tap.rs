//! Captures published frames and computes traffic statistics from them.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_core::chunk::ChunkEntry;
use dayfly_core::effect::Route;
use dayfly_core::frame::{Body, Frame, Said};

use super::cluster::{Cluster, Published};
use super::node::NodeId;

/// Frame and byte counts of repair traffic.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Repairs {
    /// Number of repair requests.
    pub asks: u64,
    /// Total size of the repair requests, in bytes.
    pub ask_bytes: u64,
    /// Number of response frames. One response may span several frames.
    pub answers: u64,
    /// Total size of the response frames, in bytes.
    pub answer_bytes: u64,
    /// Number of entries in the responses.
    pub entries: u64,
    /// Total payload size of the entries in the responses, in bytes.
    pub entry_bytes: u64,
    /// Highest number of sequential round trips by one node. Simultaneous requests count as one.
    pub rounds: u64,
}

impl Repairs {
    fn add<'a>(&mut self, entries: impl Iterator<Item = &'a ChunkEntry>) {
        for entry in entries {
            self.entries += 1;
            self.entry_bytes += entry.payload.len() as u64;
        }
    }

    /// Returns the protocol overhead: all repair bytes except the entries' payloads.
    pub fn beyond(self) -> u64 {
        self.ask_bytes + self.answer_bytes - self.entry_bytes
    }
}

impl Cluster<'_> {
    /// Starts capturing published frames, discarding any earlier capture.
    pub fn tap(&mut self) {
        self.published = Some(Vec::new());
    }

    /// Returns the frames published since [`Self::tap`], each with its decoded form.
    pub fn tapped(&self) -> Vec<(&Published, Frame)> {
        let published = self.published.iter().flatten();
        let decoded = |frame: &Published| Frame::decode(&frame.body, &self.plan.config.cluster).expect("frames decode");
        published.map(|frame| (frame, decoded(frame))).collect()
    }

    /// Counts the frames published since [`Self::tap`], except overlay heartbeats and snapshot
    /// traffic (the request, the snapshot itself and the announcements that follow it).
    pub fn tapped_but_snapshots(&self) -> usize {
        let mut is_written = false;
        let is_other = |(published, frame): &(&Published, Frame)| {
            is_written |= published.route == Route::Log;
            match &frame.body {
                Body::SnapshotDue => false,
                Body::Beat => !is_written,
                Body::Share(chunk) => !(is_written && chunk.is_empty()),
                Body::Combined(combined) => !is_written || combined.has_writes(),
                Body::Delta(_) => published.route != Route::Log,
                // Overlay members send empty frames as heartbeats.
                Body::Link(link) => !link.chunk.is_empty(),
                // A late heartbeat makes the overlay rebuild its tree, and re-attached nodes are
                // sent the member list.
                Body::Members(_) => self.plan.overlay_ms.is_none(),
                Body::Wake
                | Body::Ask(_)
                | Body::Answer(_)
                | Body::Near(_)
                | Body::Probe(_)
                | Body::Handover(_)
                | Body::Lease(_)
                | Body::Fire(..) => true,
            }
        };
        self.tapped().into_iter().filter(is_other).count()
    }

    /// Measures the repair traffic since [`Self::tap`]. With `of`, counts only the repair sessions
    /// that this node started.
    pub fn repairs(&self, of: Option<NodeId>) -> Repairs {
        let mut count = Repairs::default();
        let mut sessions = BTreeSet::new();
        let mut times: BTreeMap<NodeId, BTreeSet<u64>> = BTreeMap::new();
        for (published, frame) in self.tapped() {
            match frame.body {
                Body::Ask(ask) if of.is_none_or(|of| of == published.from) => {
                    sessions.insert(ask.session);
                    times.entry(published.from).or_default().insert(published.at);
                    count.asks += 1;
                    count.ask_bytes += published.body.len() as u64;
                }
                Body::Answer(answer) if sessions.contains(&answer.session) => {
                    count.answers += 1;
                    count.answer_bytes += published.body.len() as u64;
                    count.add(answer.chunk.parts.iter().flat_map(|part| &part.entries));
                }
                Body::Near(near) if sessions.contains(&near.session) => {
                    count.answers += 1;
                    count.answer_bytes += published.body.len() as u64;
                    if let Said::Missed(chunk) | Said::Lacking { chunk, .. } = &near.said {
                        count.add(chunk.parts.iter().flat_map(|(.., entries)| entries));
                    }
                }
                Body::Ask(_) | Body::Answer(_) | Body::Beat | Body::Wake | Body::Delta(_) | Body::Members(_) => {}
                Body::Share(_) | Body::Combined(..) | Body::SnapshotDue | Body::Link(_) | Body::Near(_) => {}
                Body::Probe(_) | Body::Handover(_) | Body::Lease(_) | Body::Fire(..) => {}
            }
        }
        count.rounds = times.values().map(|times| times.len() as u64).max().unwrap_or(0);
        count
    }
}
