//! The responding side of repair. It is stateless: a response depends only on the store and the
//! request.

use crate::ids::intervals::DotSet;
use crate::store::{DotRange, PeerMissing, Store, WriterTail};
use crate::wire::chunk::Chunk;
use crate::wire::frame::{RepairQuery, RepairRequest, RepairResponse};

/// The maximum size of a response regardless of the requested budget. A host can send this much at
/// once.
pub const RESPONSE_MAX_BYTES: usize = 16 << 20;
/// The target number of parts into which the responder divides its state, so that a bootstrapping
/// replica can fetch them in parallel.
const OUTLINE_PARTS: usize = 8;

pub struct ServedRepair {
    /// The pieces of the response, newest dots first. They hold no entries yet:
    /// [`Store::write_chunk`] encodes those later.
    pub responses: Vec<RepairResponse>,
    /// The dots to send, or `None` to send every dot in the ranges that `responses` cover.
    pub only: Option<DotSet>,
    /// Whether the request shows that the requester has writes that this replica lacks.
    pub requester_has_more: bool,
    /// The requester's tails that are greater than the local ones.
    pub requester_tails: Vec<WriterTail>,
}

impl ServedRepair {
    /// Returns a response to a request that shows nothing that this replica lacks.
    pub fn new(responses: Vec<RepairResponse>, only: Option<DotSet>) -> Self {
        Self { responses: mark_last(responses), only, requester_has_more: false, requester_tails: Vec::new() }
    }

    fn of_difference(responses: Vec<RepairResponse>, lack: PeerMissing) -> Self {
        let PeerMissing { dots, peer_has_more, peer_tails } = lack;
        Self { requester_has_more: peer_has_more, requester_tails: peer_tails, ..Self::new(responses, Some(dots)) }
    }
}

/// Computes the response to a repair request, split into pieces of about `fill_bytes`.
pub fn serve(store: &Store, request: &RepairRequest, fill_bytes: usize) -> ServedRepair {
    let mut served = find(store, request, fill_bytes);
    served.responses.iter_mut().for_each(|response| response.entries = store.entry_count() as u64);
    served
}

fn find(store: &Store, request: &RepairRequest, fill_bytes: usize) -> ServedRepair {
    let budget = (request.budget_bytes as usize).min(RESPONSE_MAX_BYTES);
    match &request.query {
        RepairQuery::All { ranges, members: _ } => {
            let mut responses = Vec::new();
            for range in ranges.iter().rev() {
                append_pieces(store, request.session, range, None, fill_bytes, budget, &mut responses);
            }
            let end = responses.last().map(|last| last.covers.low);
            let is_unfinished = end.zip(ranges.iter().next()).is_some_and(|(end, lowest)| lowest.low < end);
            if is_unfinished && let (Some(first), Some(end)) = (responses.first_mut(), end) {
                // Suggest split points for the ranges that this response does not cover, so that
                // the requester can fetch the parts in parallel.
                let rest = ranges.iter().map(|range| DotRange { high: range.high.min(end), ..range });
                first.outline = outline(store, rest);
            }
            ServedRepair::new(responses, None)
        }
        RepairQuery::Sketched { sketch, gaps } => match store.missing_by_sketch(sketch, gaps) {
            Some(lack) => {
                let mut responses = Vec::new();
                append_pieces(
                    store,
                    request.session,
                    DotRange::ALL,
                    Some(&lack.dots),
                    fill_bytes,
                    budget,
                    &mut responses,
                );
                ServedRepair::of_difference(responses, lack)
            }
            None => {
                let mut responses = Vec::new();
                if !gaps.is_empty() {
                    append_pieces(
                        store,
                        request.session,
                        DotRange::ALL,
                        Some(gaps),
                        fill_bytes,
                        budget,
                        &mut responses,
                    );
                }
                if responses.is_empty() {
                    responses.push(empty_piece(request.session, DotRange::ALL));
                }
                responses.iter_mut().for_each(|response| response.undecoded = true);
                ServedRepair::new(responses, Some(gaps.clone()))
            }
        },
        RepairQuery::Described { range, description } => {
            let lack = store.missing_by_description(*range, description);
            let mut responses = Vec::new();
            append_pieces(store, request.session, *range, Some(&lack.dots), fill_bytes, budget, &mut responses);
            ServedRepair::of_difference(responses, lack)
        }
        // `replica/repair/fast_path.rs` handles these requests, since they may change the local
        // state.
        RepairQuery::Missed(_) | RepairQuery::FastRepair { .. } => ServedRepair::new(Vec::new(), None),
    }
}

/// Appends the response pieces for `range` until the budget is used up.
fn append_pieces(
    store: &Store,
    session: u64,
    range: DotRange,
    only: Option<&DotSet>,
    fill_bytes: usize,
    budget_bytes: usize,
    responses: &mut Vec<RepairResponse>,
) {
    for covers in store.split_down(range, only, fill_bytes) {
        // Each piece but the last fills one frame, so estimate the response size from the number of
        // pieces.
        if !responses.is_empty() && (responses.len() + 1) * fill_bytes > budget_bytes {
            break;
        }
        responses.push(empty_piece(session, covers));
    }
}

fn empty_piece(session: u64, covers: DotRange) -> RepairResponse {
    let (outline, chunk) = (Vec::new(), Chunk::default());
    RepairResponse { session, covers, last: false, undecoded: false, entries: 0, outline, chunk }
}

fn mark_last(mut responses: Vec<RepairResponse>) -> Vec<RepairResponse> {
    if let Some(last) = responses.last_mut() {
        last.last = true;
    }
    responses
}

/// Returns the dots that split `ranges` into parts of about equal size.
fn outline(store: &Store, ranges: impl Iterator<Item = DotRange>) -> Vec<crate::ids::dot::Dot> {
    let weight = store.entry_count() / OUTLINE_PARTS + 1;
    ranges
        .filter(|range| !range.is_empty())
        .flat_map(|range| store.split_range(range, weight))
        .skip(1)
        .map(|part| part.low)
        .take(4 * OUTLINE_PARTS)
        .collect()
}
