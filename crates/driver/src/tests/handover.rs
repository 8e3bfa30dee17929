//! Tests that a leaving replica first serves the peers that are bootstrapping.

use super::*;

const TIMEOUT: Duration = Duration::from_secs(20);

/// Returns a complete replica that has begun to leave, with its heartbeat (frame 1) in flight.
fn leaving(peers: PeerStatus) -> Rig {
    let mut rig = Rig::new(STANDING);
    rig.effects.serve_anyone = true;
    rig.driver.linked(0, rig.now());
    rig.driver.begin(rig.now());
    rig.turn();
    (rig.peers, rig.effects.frames) = (peers, vec![1]);
    rig.driver.hand_over(TIMEOUT, rig.now());
    assert!(!has_left(rig.turn()) && rig.driver.is_leaving());
    rig
}

fn has_left(tasks: Vec<String>) -> bool {
    tasks.iter().any(|task| task == "leave")
}

#[test]
fn replica_leaves_once_its_peers_have_bootstrapped() {
    let mut rig = leaving(PeerStatus::default());
    // The new replica's announcement arrives before the heartbeat is confirmed.
    rig.peers.bootstrapping = 1;
    assert!(!has_left(rig.settle(1, BrokerOutcome::Confirmed)));
    assert!(!has_left(rig.advance(10_000)) && rig.driver.takes_messages());
    rig.peers = PeerStatus { bootstrapping: 0, complete: 1, served: 9, is_logged: false };
    assert!(has_left(rig.turn()));
    assert_eq!(rig.driver.stranded_peers(), 0);
}

#[test]
fn only_source_reports_a_peer_that_does_not_finish() {
    let mut rig = leaving(PeerStatus { bootstrapping: 1, ..PeerStatus::default() });
    rig.settle(1, BrokerOutcome::Confirmed);
    assert!(!has_left(rig.advance(19_999)));
    assert!(has_left(rig.advance(1)));
    assert_eq!(rig.driver.stranded_peers(), 1);
}

#[test]
fn silent_peer_is_left_to_other_complete_replicas() {
    let mut rig = leaving(PeerStatus { bootstrapping: 1, complete: 1, ..PeerStatus::default() });
    rig.settle(1, BrokerOutcome::Confirmed);
    rig.peers.served = 1;
    assert!(!has_left(rig.advance(1_500)) && !has_left(rig.advance(1_999)));
    assert!(has_left(rig.advance(1)));
    assert_eq!(rig.driver.stranded_peers(), 0);
}

#[test]
fn silent_peer_is_left_to_the_broker_log_once_it_has_been_checked() {
    for (is_checking, stranded) in [(false, 0), (true, 1)] {
        let number = |at: &str| ["/repair/bootstrapping_peers", "/log/bound_bytes"].contains(&at).then_some(1);
        let mut rig = leaving(PeerStatus::from_fields(number, |_| Some(is_checking)));
        rig.settle(1, BrokerOutcome::Confirmed);
        assert_eq!(has_left(rig.advance(2_000)), !is_checking);
        rig.advance(18_000);
        assert_eq!(rig.driver.stranded_peers(), stranded);
    }
}
