//! The state of one repair session, and the construction of its next request.

use crate::ids::digest::Digest;
use crate::ids::dot::Dot;
use crate::ids::intervals::DotSet;
use crate::store::{Range, Ranges, Store};
use crate::time::Timestamp;
use crate::wire::frame::{Answer, Want};
use crate::wire::words::{Layout, Words};

/// The number of symbols in a sketch. 46 symbols take 468 bytes and decode a difference of 20 in 97
/// % of cases.
const SKETCH_SYMBOLS: usize = 46;
/// The maximum number of gaps that one request lists. With more gaps, the replica sends an exact
/// description instead.
const GAPS_MAX: usize = 2_000;
/// The number of symbols in the sketch of a fast-path request. This decodes a difference of 20 in
/// 91 % of cases.
const BRIEF_SYMBOLS: usize = 40;
/// The maximum number of missing dots that a fast-path request lists.
const BRIEF_DOTS_MAX: u64 = 64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Fetch,
    Sketch,
    Describe,
}

/// The request form that a [`Kind::Sketch`] session uses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Wording {
    /// The fast-path form. Holds the requested dots, since the response refers to them by index.
    Brief(Vec<Dot>),
    /// The full form, after a fast-path request timed out. The peer's version may lack the fast
    /// path.
    Unheard,
    Full,
}

#[derive(Clone, Debug)]
pub(super) struct Session {
    pub(super) id: u64,
    pub(super) kind: Kind,
    pub(super) wording: Wording,
    /// The peer to query, or `None` to use the shared queue `anyone`.
    pub(super) peer: Option<String>,
    /// The ranges that no response has covered yet. Never empty.
    pub(super) pending: Ranges,
    /// When to retry the request if no piece arrives.
    pub(super) renew_at: Timestamp,
    pub(super) patience_ms: u64,
    pub(super) tries: u32,
    /// Whether any response piece has changed the local state.
    pub(super) useful: bool,
    pub(super) is_begun: bool,
    pub(super) members: bool,
    /// The responding peer and its digest, or `None` if the pieces came from several peers or
    /// states.
    pub(super) source: Option<(String, Digest)>,
}

impl Session {
    /// Returns the session id to put in the next request. The lowest bit is flipped for a request
    /// to `anyone`, which distinguishes its responses from those to requests through an inbox.
    pub(super) fn question_id(&self) -> u64 {
        self.id ^ u64::from(self.peer.is_none())
    }

    pub(super) fn is_answered_by(&self, answer: &Answer) -> bool {
        self.id | 1 == answer.session | 1
    }

    /// Builds the query for the next request.
    pub(super) fn want(&mut self, store: &Store) -> Want {
        if let Wording::Brief(asked) = &mut self.wording {
            match brief_want(store) {
                Some((want, dots)) => {
                    *asked = dots;
                    return want;
                }
                None => self.wording = Wording::Full,
            }
        }
        match self.kind {
            Kind::Fetch => Want::All { ranges: self.pending.clone(), members: self.members },
            Kind::Sketch => {
                let gaps = some_gaps(store);
                Want::Sketched { sketch: store.sketch(SKETCH_SYMBOLS, &gaps), gaps }
            }
            Kind::Describe => {
                let mut ranges = self.pending.iter();
                let first = ranges.next().expect("a session without pending ranges is closed");
                let range = Range { low: first.low, high: ranges.next_back().map_or(first.high, |last| last.high) };
                Want::Described { range, description: store.describe(range) }
            }
        }
    }
}

/// Builds a fast-path query and returns it with the dots that it lists. The query holds the gaps,
/// or a sketch if there are none. Returns `None` if there are too many gaps.
fn brief_want(store: &Store) -> Option<(Want, Vec<Dot>)> {
    let gaps = store.gaps();
    if gaps.is_empty() {
        let (layout, sketch) = store.brief_sketch(BRIEF_SYMBOLS);
        return Some((Want::Near { layout, sketch }, Vec::new()));
    }
    if gaps.dot_count() > BRIEF_DOTS_MAX {
        return None;
    }
    let dots: Vec<Dot> = gaps.dots().collect();
    let greatest = dots.iter().map(|dot| dot.seq.0).max().unwrap_or(0);
    Some((Want::Missed(Words::of(Layout::for_seqs_to(greatest), &dots)), dots))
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
