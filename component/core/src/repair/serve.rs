//! The answering side of repair: a function of the state and the request, without any state of its own.

use crate::ids::intervals::DotSet;
use crate::store::{Range, Store};
use crate::wire::chunk::Chunk;
use crate::wire::frame::{Answer, Ask, Want};

/// The most bytes of a response, whatever the request says: what a host can send at once.
pub const ANSWER_MAX_BYTES: usize = 16 << 20;
/// The number of parts of an outline.
const OUTLINE_PARTS: usize = 8;

pub struct Served {
    /// The pieces, newest dots first, without their chunks, which [`Store::write_chunk`] writes.
    pub answers: Vec<Answer>,
    /// The dots that they cover; `None`: all in their ranges.
    pub only: Option<DotSet>,
    /// Whether the request shows writes that are unknown here.
    pub knows_more: bool,
}

/// Answers a request from this state, in frames filled to `fill_bytes`.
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
                // An outline of the rest: the other pieces of this response are under way.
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
        // Answered in `replica/repair/near.rs`, since such a request may change the state here.
        Want::Missed(_) | Want::Near { .. } => Served { answers: Vec::new(), only: None, knows_more: false },
    }
}

/// Appends the pieces of a range, up to the budget.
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
        // Full frames but the last: counting frames bounds the bytes.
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

/// Bounds that split these ranges into parts of about equal weight.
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
