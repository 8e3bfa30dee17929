//! The responding side of repair. It is stateless: a response depends only on the store and the
//! request.

use crate::ids::intervals::DotSet;
use crate::store::{Range, Store};
use crate::wire::chunk::Chunk;
use crate::wire::frame::{Answer, Ask, Want};

/// The maximum size of a response regardless of the requested budget. A host can send this much at
/// once.
pub const ANSWER_MAX_BYTES: usize = 16 << 20;
/// The target number of parts into which an outline splits the state.
const OUTLINE_PARTS: usize = 8;

pub struct Served {
    /// The response pieces, newest dots first. Their chunks are empty, and [`Store::write_chunk`]
    /// encodes them later.
    pub answers: Vec<Answer>,
    /// The dots to send, or `None` to send all dots in the ranges of the pieces.
    pub only: Option<DotSet>,
    /// Whether the request shows that the requester has writes that this replica lacks.
    pub knows_more: bool,
}

/// Computes the response to a repair request, split into pieces of about `fill_bytes`.
pub fn serve(store: &Store, ask: &Ask, fill_bytes: usize) -> Served {
    let mut served = find(store, ask, fill_bytes);
    served.answers.iter_mut().for_each(|answer| answer.entries = store.entry_count() as u64);
    served
}

fn find(store: &Store, ask: &Ask, fill_bytes: usize) -> Served {
    let budget = (ask.budget_bytes as usize).min(ANSWER_MAX_BYTES);
    match &ask.want {
        Want::All { ranges, members: _ } => {
            let mut answers = Vec::new();
            for range in ranges.iter().rev() {
                gather(store, ask.session, range, None, fill_bytes, budget, &mut answers);
            }
            let end = answers.last().map(|last| last.covers.low);
            let is_unfinished = end.zip(ranges.iter().next()).is_some_and(|(end, lowest)| lowest.low < end);
            if is_unfinished && let (Some(first), Some(end)) = (answers.first_mut(), end) {
                // Outline the ranges that this response does not cover, so that the requester can
                // fetch them in parallel.
                let rest = ranges.iter().map(|range| Range { high: range.high.min(end), ..range });
                first.outline = outline(store, rest);
            }
            Served { answers: mark_last(answers), only: None, knows_more: false }
        }
        Want::Sketched { sketch, gaps } => match store.lack_by_sketch(sketch, gaps) {
            Some(lack) => {
                let mut answers = Vec::new();
                gather(store, ask.session, Range::ALL, Some(&lack.dots), fill_bytes, budget, &mut answers);
                Served { answers: mark_last(answers), only: Some(lack.dots), knows_more: lack.knows_more }
            }
            None => {
                let mut answers = Vec::new();
                if !gaps.is_empty() {
                    gather(store, ask.session, Range::ALL, Some(gaps), fill_bytes, budget, &mut answers);
                }
                if answers.is_empty() {
                    answers.push(answer(ask.session, Range::ALL));
                }
                answers.iter_mut().for_each(|answer| answer.undecoded = true);
                Served { answers: mark_last(answers), only: Some(gaps.clone()), knows_more: false }
            }
        },
        Want::Described { range, description } => {
            let lack = store.lack_by_description(*range, description);
            let mut answers = Vec::new();
            gather(store, ask.session, *range, Some(&lack.dots), fill_bytes, budget, &mut answers);
            Served { answers: mark_last(answers), only: Some(lack.dots), knows_more: lack.knows_more }
        }
        // `replica/repair/fast_path.rs` handles these requests, since they may change the local
        // state.
        Want::Missed(_) | Want::Near { .. } => Served { answers: Vec::new(), only: None, knows_more: false },
    }
}

/// Appends the response pieces for `range` until the budget is used up.
fn gather(
    store: &Store,
    session: u64,
    range: Range,
    only: Option<&DotSet>,
    fill_bytes: usize,
    budget_bytes: usize,
    answers: &mut Vec<Answer>,
) {
    for covers in store.cut_down(range, only, fill_bytes) {
        // All frames but the last are full, so the number of frames bounds the size.
        if !answers.is_empty() && (answers.len() + 1) * fill_bytes > budget_bytes {
            break;
        }
        answers.push(answer(session, covers));
    }
}

fn answer(session: u64, covers: Range) -> Answer {
    let (outline, chunk) = (Vec::new(), Chunk::default());
    Answer { session, covers, last: false, undecoded: false, entries: 0, outline, chunk }
}

fn mark_last(mut answers: Vec<Answer>) -> Vec<Answer> {
    if let Some(last) = answers.last_mut() {
        last.last = true;
    }
    answers
}

/// Returns the dots that split `ranges` into parts of about equal size.
fn outline(store: &Store, ranges: impl Iterator<Item = Range>) -> Vec<crate::ids::dot::Dot> {
    let weight = store.entry_count() / OUTLINE_PARTS + 1;
    ranges
        .filter(|range| !range.is_empty())
        .flat_map(|range| store.cut(range, weight))
        .skip(1)
        .map(|part| part.low)
        .take(4 * OUTLINE_PARTS)
        .collect()
}
