//! When the deadline of a retry yields to a TTL that was set between the attempts.

use super::trio::{Trio, expire_in};
use crate::values::cell::DataType::{self, GCounter, Map, MvRegister, OrSet};

/// Returns replicas that share a value with a long TTL. At 1 s, replica 0 has applied `request`.
fn after_first_attempt(data_type: DataType, request: &str) -> Trio {
    let mut trio = Trio::new(data_type);
    trio.write_for(2, 1, 500).merge().at(1).attempt(0, request);
    trio
}

#[test]
fn retry_does_not_yield_to_a_ttl_from_before_the_first_attempt() {
    let mut trio = Trio::new(GCounter);
    trio.write_for(2, 1, 10).merge().at(1).attempt(0, &expire_in(50)).at(2).attempt(1, &expire_in(50));
    assert_eq!(trio.merge().at(50).numbers(), [1]);
}

#[test]
fn retry_yields_to_a_longer_ttl_with_the_same_stamp() {
    let mut trio = after_first_attempt(GCounter, &expire_in(50));
    assert_eq!(trio.at(2).expire(0, 98).attempt(1, &expire_in(50)).merge().deadline(), Some(100));
}

#[test]
fn retry_that_has_yielded_follows_a_ttl_that_turns_out_to_be_shortened() {
    for data_type in [GCounter, OrSet] {
        let mut trio = after_first_attempt(data_type, &expire_in(50));
        trio.at(2).expire(0, 98).sync(0, 2).at(3).attempt(1, &expire_in(50)).at(4).expire(2, 6);
        assert_eq!(trio.at(20).sync(1, 0).deadline(), Some(100));
        assert_eq!(trio.merge().value(), None);
    }
}

#[test]
fn retry_does_not_yield_to_a_ttl_that_had_passed() {
    let mut trio = after_first_attempt(GCounter, &expire_in(50));
    assert_eq!(trio.at(2).expire(0, 3).at(8).attempt(1, &expire_in(50)).merge().deadline(), Some(58));
}

#[test]
fn retry_does_not_yield_to_a_ttl_that_does_not_apply_to_its_values() {
    let mut trio = Trio::new(OrSet);
    trio.write(0, 1).write(1, 2).at(1).attempt(0, &expire_in(50)).at(2).expire(0, 10);
    assert_eq!(trio.at(3).attempt(1, &expire_in(50)).merge().at(20).numbers(), [2]);
    assert_eq!(trio.at(53).value(), None);
}

#[test]
fn retry_does_not_yield_to_an_older_ttl_than_it_replaced() {
    let mut trio = after_first_attempt(GCounter, &expire_in(50));
    trio.at(2).expire(0, 100).at(3).expire(1, 10).at(4).attempt(1, &expire_in(50));
    assert_eq!(trio.merge().deadline(), Some(54));
}

#[test]
fn retry_does_not_yield_to_the_retry_of_an_earlier_request() {
    let (earlier, later) = (expire_in(50), expire_in(90));
    let mut trio = after_first_attempt(GCounter, &earlier);
    trio.at(2).attempt(1, &later).at(3).attempt(1, &earlier).at(4).attempt(0, &later);
    assert_eq!(trio.merge().deadline(), Some(94));
}

#[test]
fn retry_does_not_yield_to_the_retry_of_a_request_before_the_ttl_that_it_replaced() {
    let (first, second) = (expire_in(90), expire_in(50));
    let mut trio = after_first_attempt(GCounter, &first);
    trio.at(2).attempt(0, &second).at(3).expire(2, 200).at(4).attempt(1, &second).at(5).attempt(2, &first);
    assert_eq!(trio.merge().deadline(), Some(95));
}

#[test]
fn retry_keeps_a_deadline_that_only_repeats_the_ttl_of_another_request() {
    let mut trio = after_first_attempt(GCounter, r#""increment":2"#);
    trio.at(2).expire(0, 50).at(3).write_for(1, 4, 10).at(4).attempt(1, r#""increment":2"#).merge();
    assert_eq!((trio.numbers(), trio.deadline()), (vec![1, 2, 4], Some(13)));
}

#[test]
fn retry_keeps_the_only_deadline_of_its_value() {
    let request = r#""set":2,"expires_in":50"#;
    let mut trio = after_first_attempt(MvRegister, request);
    assert_eq!(trio.at(2).expire(0, 10).at(3).attempt(1, request).merge().numbers(), [2]);
    assert_eq!(trio.at(53).value(), None);
}

#[test]
fn retry_keeps_the_deadline_of_its_writers_other_increments() {
    let request = r#""increment":2,"expires_in":50"#;
    let mut trio = after_first_attempt(GCounter, request);
    trio.at(2).expire(0, 10).at(3).write(1, 4).attempt(1, request).sync(0, 1).delete(0);
    assert_eq!(trio.merge().numbers(), [4]);
    assert_eq!(trio.at(53).value(), None);
}

#[test]
fn retry_keeps_its_deadline_if_a_peer_may_have_collected_the_other() {
    let request = r#""increment":2,"expires_in":100"#;
    let mut trio = after_first_attempt(GCounter, request);
    trio.at(2).expire(0, 10).at(3).write(1, 4).attempt(1, request).at(30).sync(0, 1).collect(0).at(50).collect(0);
    assert!(trio.merge().numbers().contains(&4));
    assert_eq!(trio.at(103).value(), None);
}

#[test]
fn collecting_a_cancelled_attempt_spares_the_other_one() {
    let (mut trio, request) = (Trio::new(GCounter), r#""increment":1,"expires_in":10"#);
    trio.attempt(1, request).at(30).attempt(0, request).merge().collect(0);
    assert_eq!((trio.numbers(), trio.deadline()), (vec![1], Some(40)));
}

#[test]
fn removal_applies_to_both_attempts_after_another_field_of_them_was_collected() {
    let request = r#""update":{"a":{"type":"gcounter","increment":1,"expires_in":10},
        "b":{"type":"gcounter","increment":2}}"#;
    let mut trio = Trio::new(Map);
    assert_eq!(trio.attempt(0, request).attempt(1, request).sync(1, 0).at(30).collect(0).numbers(), [2]);
    assert!(trio.run(1, r#""remove":["b"]"#).merge().numbers().is_empty());
}
