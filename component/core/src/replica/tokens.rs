//! Issues session tokens, checks that their writes have arrived, and keeps them short.
//!
//! A token lists one dot per writer. When a replica responds to a write, it shortens a long token:
//! the dots that it has seen move into the store as *dependency* entries, and the `ABRIDGED` marker
//! takes their place. These entries replicate with the write. A replica that receives a token with
//! the marker waits for the dots in all dependency entries. Clients share the entries, so there is
//! only one per writer.

use super::node::Node;
use crate::api::{ApiResponse, SessionToken, TOKEN_MAX_WRITERS, observed};
use crate::config::{FoldTiming, WRITER_MAX_MS};
use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::store::Write;
use crate::time::{Timestamp, Turn};
use crate::values::cell::DataType;
use crate::values::payload::dependency;
use crate::values::payload::expiry::Expiry;

/// A reserved writer id that marks a session token as shortened. The writes omitted from such a
/// token are listed in the store instead.
const ABRIDGED: WriterId = WriterId(0);

/// A session token that lists more writers than this is shortened. This is half the maximum, which
/// leaves room for the token to grow on bootstrapping replicas, since they cannot shorten it.
const ABRIDGE_ABOVE: usize = TOKEN_MAX_WRITERS / 2;

/// Returns whether the writes in a session token have arrived, along with all earlier writes of the
/// same writers.
pub fn has_all_of(node: &mut Node, mut token: impl Iterator<Item = (WriterId, Seq)>, now: Timestamp) -> bool {
    // While a repair is partly applied, a write can be in the causal context although the entries
    // that it removed are still present.
    if node.repair.is_partial() {
        return false;
    }
    token.all(|(writer, seq)| match writer {
        ABRIDGED => node.store.meets_dependencies(),
        _ => node.store.has_seen_up_to(writer, seq) || is_past(node, writer, now),
    })
}

/// Returns whether no more writes can arrive from `writer`: it was folded, or it is so old that the
/// broker no longer holds any of its frames.
fn is_past(node: &Node, writer: WriterId, now: Timestamp) -> bool {
    let span_ms = WRITER_MAX_MS + node.config.retention_ms + node.config.skew_ms;
    node.store.is_retired(writer) || writer.era().end().plus_ms(span_ms) < now
}

/// Adds the `dayfly-context` header to a read response.
pub fn attach<'k>(
    node: &Node,
    mut response: ApiResponse,
    (mut context, after): (SessionToken, Option<SessionToken>),
    keys: impl IntoIterator<Item = (&'k str, DataType)>,
) -> ApiResponse {
    if after.is_none_or(|after| context.join(&after).is_ok())
        && let Some(token) = observed::token(&node.store, &context, keys)
    {
        response.headers.push(("dayfly-context".into(), token));
    }
    response
}

/// Shortens a long session token, and returns the dots removed from it. The caller must write them
/// to the store with `add_dependencies`, and then add the latest local dot to the token so that it
/// covers that write.
pub fn abridge(node: &Node, token: &mut SessionToken, now: Timestamp) -> Vec<Dot> {
    let mut moved = Vec::new();
    if token.iter().count() <= ABRIDGE_ABOVE || !node.is_folding_supported(now) {
        return moved;
    }
    for (writer, seq) in std::mem::take(token).iter() {
        if writer != ABRIDGED && is_past(node, writer, now) {
            continue;
        }
        if node.store.has_seen_up_to(writer, seq) {
            moved.push(Dot { writer, seq });
            token.insert(ABRIDGED, Seq(1));
        } else {
            token.insert(writer, seq);
        }
    }
    moved
}

pub fn add_dependencies(node: &mut Node, writer: WriterId, dots: &[Dot], turn: &mut Turn<'_>) {
    // These entries stand in for writes that were removed from session tokens. Round their deadline
    // up so that many expire at once. Otherwise each expiry would change the state digest, even in
    // an idle cluster.
    let FoldTiming { wait_ms, age_ms, .. } = node.fold_timing();
    let (cell, at) = (dependency::cell(), Timestamp(turn.now.plus_ms(wait_ms).0.next_multiple_of(age_ms)));
    let expiry = Expiry { stamp: Stamp::at(turn.now), at, is_lifted: false };
    let add = |write: &mut Write<'_>| {
        for dot in dots {
            let (store, prefix) = (write.store(), dependency::prefix(dot.writer));
            let earlier: Vec<_> =
                store.find(&cell).into_iter().flat_map(|it| store.entries_with_prefix(it, &prefix)).collect();
            let last = earlier.iter().filter_map(|entry| dependency::parse(store.payload(*entry))).fold(*dot, Dot::max);
            earlier.into_iter().for_each(|entry| write.drop_entry(entry));
            write.put(&cell, &expiry.payload(DataType::GSet, dependency::element(last).as_bytes()))?;
        }
        Ok(())
    };
    node.write_as(writer, add, turn);
}
