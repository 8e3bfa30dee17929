//! The state of one repair session, and the construction of its next request.

use crate::ids::digest::Digest;
use crate::ids::dot::Dot;
use crate::ids::intervals::DotSet;
use crate::store::{DotRange, DotRanges, Store};
use crate::time::Timestamp;
use crate::wire::frame::{RepairQuery, RepairResponse};
use crate::wire::short_dots::{ShortDotLayout, ShortDots};

/// The number of symbols in a set reconciliation sketch. 46 symbols take 468 bytes and recover 20
/// differences between two states in 97% of cases.
const SKETCH_SYMBOLS: usize = 46;
/// The maximum number of gaps in the causal context that one repair request lists. With more gaps,
/// the replica sends an exact description of its state instead.
const GAPS_MAX: usize = 2_000;
/// The number of symbols in the set reconciliation sketch of a fast-path repair request. This
/// recovers 20 differences between two states in 91% of cases.
const FAST_PATH_SYMBOLS: usize = 40;
/// The maximum number of missing dots that a fast-path repair request lists.
const FAST_PATH_DOTS_MAX: u64 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RepairKind {
    Fetch,
    Sketch,
    Describe,
}

/// Whether a [`RepairKind::Sketch`] session sends a full request or the compact fast-path request
/// for nearly equal states.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum RepairRequestForm {
    /// The compact repair request for nearly equal states. Holds the requested dots, since the
    /// response refers to them by index.
    FastPath(Vec<Dot>),
    Full,
}

#[derive(Clone, Debug)]
pub(super) struct RepairSession {
    pub(super) id: u64,
    pub(super) kind: RepairKind,
    pub(super) form: RepairRequestForm,
    /// The peer to query, or `None` to let the broker pick any bootstrapped replica.
    pub(super) peer: Option<String>,
    /// The ranges that no response has covered yet. Never empty.
    pub(super) pending: DotRanges,
    /// When to retry the request if no piece arrives.
    pub(super) retry_at: Timestamp,
    pub(super) timeout_ms: u64,
    pub(super) tries: u32,
    /// Whether any response piece has changed the local state.
    pub(super) useful: bool,
    pub(super) is_begun: bool,
    pub(super) members: bool,
    /// The responding peer and its digest, or `None` if the pieces came from several peers or
    /// states.
    pub(super) source: Option<(String, Digest)>,
}

impl RepairSession {
    /// Returns the session id to put in the next request. The lowest bit is flipped if the request
    /// goes to the queue that all peers share instead of one peer's inbox, so that a response shows
    /// which route its request took.
    pub(super) fn request_id(&self) -> u64 {
        self.id ^ u64::from(self.peer.is_none())
    }

    pub(super) fn matches_response(&self, response: &RepairResponse) -> bool {
        self.id | 1 == response.session | 1
    }

    /// Builds the query for the next request.
    pub(super) fn next_query(&mut self, store: &Store) -> RepairQuery {
        if let RepairRequestForm::FastPath(requested) = &mut self.form {
            match fast_path_query(store) {
                Some((query, dots)) => {
                    *requested = dots;
                    return query;
                }
                None => self.form = RepairRequestForm::Full,
            }
        }
        match self.kind {
            RepairKind::Fetch => RepairQuery::All { ranges: self.pending.clone(), members: self.members },
            RepairKind::Sketch => {
                let gaps = some_gaps(store);
                RepairQuery::Sketched { sketch: store.sketch(SKETCH_SYMBOLS, &gaps), gaps }
            }
            RepairKind::Describe => {
                let mut ranges = self.pending.iter();
                let first = ranges.next().expect("a session without pending ranges is closed");
                let range = DotRange { low: first.low, high: ranges.next_back().map_or(first.high, |last| last.high) };
                RepairQuery::Described { range, description: store.describe(range) }
            }
        }
    }
}

/// Builds a compact repair query and returns it with the dots that it lists. It lists the dots
/// missing from the causal context or, if none are missing, holds a set reconciliation sketch.
/// Returns `None` if too many are missing.
fn fast_path_query(store: &Store) -> Option<(RepairQuery, Vec<Dot>)> {
    let gaps = store.gaps();
    if gaps.is_empty() {
        let (layout, sketch) = store.compact_sketch(FAST_PATH_SYMBOLS);
        return Some((RepairQuery::FastRepair { layout, sketch }, Vec::new()));
    }
    if gaps.dot_count() > FAST_PATH_DOTS_MAX {
        return None;
    }
    let dots: Vec<Dot> = gaps.dots().collect();
    let greatest = dots.iter().map(|dot| dot.seq.0).max().unwrap_or(0);
    Some((RepairQuery::Missed(ShortDots::of(ShortDotLayout::for_seqs_to(greatest), &dots)), dots))
}

/// Returns whether the causal context has more gaps than one request can list.
pub(super) fn has_too_many_gaps(store: &Store) -> bool {
    store.gaps().iter().map(|(_, spans)| spans.interval_count()).sum::<usize>() > GAPS_MAX
}

/// Returns the first `GAPS_MAX` gaps of the causal context.
fn some_gaps(store: &Store) -> DotSet {
    let gaps = store.gaps();
    let mut some = DotSet::default();
    let spans = gaps.iter().flat_map(|(writer, spans)| spans.iter().map(move |span| (writer, span)));
    for (writer, (low, high)) in spans.take(GAPS_MAX) {
        some.insert_span(writer, low, high);
    }
    some
}
