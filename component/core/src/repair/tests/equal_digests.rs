//! When the equal digest of a complete peer finishes a bootstrap. Both replicas may lack a write
//! that came after that digest.

use super::*;

/// Returns a bootstrap that has just received an equal digest, at [`BEHIND_MS`].
fn with_equal_digest() -> Repair {
    let mut repair = Repair::joiner(RepairLimits { bootstrap_ms: 10 * BEHIND_MS, ..BOUNDS });
    repair.wake(&mut Turn { now: Timestamp(0), chance: &mut || 3 }, &Store::new());
    repair.agree("peer", true, Timestamp(BEHIND_MS));
    repair
}

#[test]
fn equal_digest_does_not_finish_a_bootstrap_while_a_complete_peer_runs() {
    let mut repair = with_equal_digest();
    tick(&mut repair, BEHIND_MS + DRAIN_MS, peers(&members(&["peer"])));
    assert!(!repair.is_complete());
}

#[test]
fn equal_digest_finishes_a_bootstrap_only_after_the_rest_of_the_inbox() {
    let (mut repair, none) = (with_equal_digest(), members(&[]));
    tick(&mut repair, BEHIND_MS + DRAIN_MS - 1, peers(&none));
    assert!(!repair.is_complete());
    tick(&mut repair, BEHIND_MS + DRAIN_MS, peers(&none));
    assert!(repair.is_complete());
}
