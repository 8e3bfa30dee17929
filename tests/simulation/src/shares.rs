//! The oracle's model of the combiner. A combined frame does not list its shares, so the model
//! checks that it equals the join of some prefix of the pending shares.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use anyhow::{Result, bail, ensure};
use dayfly_core::chunk::Chunk;
use dayfly_core::dot::{Dot, Seq};
use dayfly_core::effect::{Frame, FrameId};

use super::oracle::context_dots;

/// The shares that one replica has received, and the combined frames that it has broadcast.
#[derive(Clone, Debug, Default)]
pub struct CombinerModel {
    /// The received deltas that may not have been forwarded yet, in arrival order. Each is stored
    /// as its causal context and its live dots.
    gathered: VecDeque<(BTreeSet<Dot>, BTreeSet<Dot>)>,
    /// The possible numbers of deltas at the front of `gathered` that were already broadcast. There
    /// can be several, because joining different numbers of deltas often produces the same frame.
    sent: BTreeSet<usize>,
    /// The encoded body and causal context of each broadcast of merged deltas that the broker has
    /// not confirmed.
    unsettled: BTreeMap<FrameId, (Vec<u8>, BTreeSet<Dot>)>,
}

impl CombinerModel {
    /// Records a delta that a peer sent to this replica for merging.
    pub fn add(&mut self, share: &Chunk) {
        if self.sent.is_empty() {
            self.sent.insert(0);
        }
        self.gathered.push_back((context_dots(share), live(share)));
    }

    /// Records a broadcast of merged deltas, whose causal context is `all`. `own` holds the dots
    /// that the merging replica wrote itself.
    ///
    /// # Errors
    /// Fails unless the rest of the frame is the join of the oldest pending deltas, for some number
    /// of them.
    pub fn sent(&mut self, frame: &Frame, chunk: &Chunk, own: &BTreeSet<Dot>, all: &BTreeSet<Dot>) -> Result<()> {
        let (mut ends, mut is_live_wrong) = (BTreeSet::new(), false);
        // A frame with the same bytes as an unconfirmed one may be a retransmission, which forwards
        // no further deltas. It may also be a new merge of identical deltas, which does. Keep both
        // possibilities for the number of deltas forwarded so far.
        if self.unsettled.values().any(|(body, _)| *body == frame.body) {
            ends.extend(&self.sent);
        }
        for begin in &self.sent {
            let (mut covered, mut dead, mut alive) = (own.clone(), BTreeSet::new(), BTreeSet::new());
            for (at, (share, live)) in self.gathered.iter().enumerate().skip(*begin) {
                covered.extend(share);
                dead.extend(share.difference(live));
                alive.extend(live);
                if !covered.is_subset(all) {
                    break;
                }
                if covered == *all {
                    let expected: BTreeSet<Dot> =
                        alive.difference(&dead).filter(|dot| !own.contains(dot)).copied().collect();
                    let found: BTreeSet<Dot> = self::live(chunk).difference(own).copied().collect();
                    if expected == found {
                        ends.insert(at + 1);
                    } else {
                        is_live_wrong = true;
                    }
                }
            }
        }
        ensure!(!ends.is_empty() || !is_live_wrong, "the frame's live dots differ from those of its shares");
        if ends.is_empty() {
            bail!("the frame covers {all:?}, but the shares from {:?} on are {:?}", self.sent, self.gathered);
        }
        let first = *ends.first().expect("`ends` is not empty");
        self.gathered.drain(..first);
        self.sent = ends.into_iter().map(|end| end - first).collect();
        self.unsettled.insert(frame.id, (frame.body.clone(), all.clone()));
        Ok(())
    }

    /// Marks a frame as confirmed and returns the dots that it broadcast.
    pub fn confirmed(&mut self, frame: FrameId) -> BTreeSet<Dot> {
        self.unsettled.remove(&frame).map(|(_, dots)| dots).unwrap_or_default()
    }
}

/// Returns the dots of the live entries in a chunk.
fn live(chunk: &Chunk) -> BTreeSet<Dot> {
    let parts = chunk.parts.iter();
    let entries = parts.flat_map(|part| part.entries.iter().map(|entry| (part.writer, entry.seq)));
    entries.map(|(writer, seq)| Dot { writer, seq: Seq(seq) }).collect()
}
