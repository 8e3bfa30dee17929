//! Lets a replica whose clock is fast measure how far ahead it is.
//!
//! Every repair request carries its send time. If that is in the future, the receiver sends back an
//! *echo*: an empty request, with that time as its session id. The requester thus learns the peer's
//! time together with the round trip, which bounds the error. An empty request with session 0 asks
//! for an echo.

use super::send_request;
use crate::effect::Route;
use crate::ids::ranges::DotRanges;
use crate::member::clocks::CLOCKS_MAX;
use crate::replica::node::Node;
use crate::time::{Timestamp, Turn};
use crate::wire::frame::{REQUEST_AHEAD_MS, RepairQuery, RepairRequest};

/// Sends `peer` an echo of its `request` if its clock is fast, or asks it for one if ours seems to
/// be. `ahead_ms` is how far the request's time is ahead of ours.
pub fn respond(node: &mut Node, peer: &str, request: &RepairRequest, ahead_ms: i64, turn: &Turn<'_>) {
    let is_off = ahead_ms.unsigned_abs() > node.config.skew_ms;
    let wants_echo = if request.query == empty_query() { request.session == 0 } else { is_off && ahead_ms > 0 };
    if wants_echo {
        send_request(node, Route::One(peer.to_owned()), request.until_ms, empty_query(), turn);
    } else if is_off && request.query != empty_query() && !node.clocks.is_certain(peer) {
        ask(node, peer, turn);
    }
}

/// Returns whether `request` echoes one that this replica sent within the allowed skew.
pub fn is_echo(node: &Node, request: &RepairRequest, now: Timestamp) -> bool {
    let round_trip_ms = now.plus_ms(REQUEST_AHEAD_MS).0.checked_sub(request.session);
    round_trip_ms.is_some_and(|ms| ms <= node.config.skew_ms) && request.query == empty_query()
}

/// Records the offset that an echo shows. The median clock decides, so a replica that turns out to
/// be fast asks its other peers too.
pub fn receive(node: &mut Node, peer: &str, ahead_ms: i64, turn: &Turn<'_>) {
    let seemed_fast = node.clocks.are_mostly_behind(node.config.skew_ms);
    node.clocks.note_echo(peer, ahead_ms, turn.now);
    if seemed_fast {
        return;
    }
    let peers = node.members.awake_peers(&node.name, turn.now).take(CLOCKS_MAX);
    for peer in peers.map(|(name, _)| name.to_owned()).collect::<Vec<_>>() {
        ask_if_fast(node, &peer, turn);
    }
}

/// Asks `peer` for an echo, if this replica's clock seems fast and that peer's is unknown.
pub fn ask_if_fast(node: &mut Node, peer: &str, turn: &Turn<'_>) {
    let Node { clocks, config, .. } = node;
    if clocks.are_mostly_behind(config.skew_ms) && clocks.len() < CLOCKS_MAX && !clocks.is_certain(peer) {
        ask(node, peer, turn);
    }
}

fn ask(node: &mut Node, peer: &str, turn: &Turn<'_>) {
    send_request(node, Route::One(peer.to_owned()), 0, empty_query(), turn);
}

fn empty_query() -> RepairQuery {
    RepairQuery::All { ranges: DotRanges::default(), members: false }
}
