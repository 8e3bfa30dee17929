//! Which free values a TTL captures (rule 8).

use super::trio::Trio;
use crate::values::cell::DataType::{EwFlag, GCounter, IVar, Map, MvRegister, OrSet};

#[test]
fn capture_does_not_count_if_the_ttl_had_been_shortened_and_had_passed() {
    // A write records its time only if it follows an expired value.
    for follows_expiry in [false, true] {
        for data_type in [GCounter, OrSet] {
            let mut trio = Trio::new(data_type);
            if follows_expiry {
                trio.write_for(1, 4, 1);
            }
            trio.at(2).write_for(0, 1, 100).sync(0, 2).at(3).expire(2, 3);
            assert_eq!(trio.at(10).write(1, 2).at(11).sync(1, 0).deadline(), Some(102));
            assert_eq!(trio.merge().numbers(), [2], "follows an expiry: {follows_expiry}");
        }
    }
}

#[test]
fn value_that_a_faster_clock_wrote_after_the_deadline_is_not_captured() {
    let mut trio = Trio::new(GCounter);
    let [slow, fast, _] = &mut trio.write_for(1, 4, 1).at(2).write_for(0, 1, 10).clock(1, 13).write(1, 2).replicas;
    slow.merge_from(fast);
    // Such a capture would not count, so the replica would repeat it for ever.
    assert!(!slow.capture());
}

#[test]
fn peer_with_a_slower_clock_does_not_capture_a_write_that_followed_the_deadline() {
    for data_type in [GCounter, OrSet, Map] {
        let mut trio = Trio::new(data_type);
        trio.write_for(0, 1, 10).merge().at(9).clock(0, 11).write(0, 2).sync(0, 1);
        assert_eq!(trio.at(12).merge().numbers(), [2]);
    }
}

#[test]
fn ttl_whose_values_have_expired_under_another_one_captures_nothing() {
    let mut trio = Trio::new(GCounter);
    trio.write(1, 1).merge().write_for(0, 2, 3).at(4).expire(1, 30).write(0, 4).merge();
    assert_eq!((trio.numbers(), trio.deadline()), (vec![4], None));
}

#[test]
fn ttl_of_a_map_captures_nothing_if_the_successor_of_its_total_has_expired() {
    let mut trio = Trio::new(Map);
    trio.write(2, 1).merge().expire(1, 100).write(2, 2).at(1).expire(0, 10).sync(2, 1);
    trio.at(31).run(0, r#""update":{"m":{"type":"gcounter","increment":8}}"#).merge();
    assert_eq!((trio.numbers(), trio.deadline()), (vec![8], None));
}

#[test]
fn ttl_that_has_a_value_captures_although_it_lists_an_expired_one() {
    let mut trio = Trio::new(GCounter);
    trio.write(2, 1).sync(2, 1).write_for(2, 2, 10).at(11).write(2, 4).at(12).write_for(1, 8, 5).merge();
    assert_eq!((trio.numbers(), trio.deadline()), (vec![4, 8], Some(17)));
    assert_eq!(trio.at(17).value(), None);
}

#[test]
fn ivar_is_not_captured_by_the_ttl_of_a_write_that_lost() {
    let mut trio = Trio::new(IVar);
    assert_eq!(trio.write(0, 1).at(1).write_for(1, 2, 10).merge().deadline(), None);
    assert_eq!(trio.at(20).numbers(), [1]);
}

#[test]
fn captured_flag_that_has_lost_does_not_expire_with_the_winner() {
    let mut trio = Trio::new(EwFlag);
    trio.run(0, r#""disable":true,"expires_in":10"#).run(0, r#""enable":true"#).at(1).run(1, r#""disable":true"#);
    trio.run(2, r#""disable":true,"expires_in":100"#).sync(1, 2).merge();
    assert_eq!(trio.value().as_deref(), Some("true"));
    assert_eq!((trio.at(10).value().as_deref(), trio.deadline()), (Some("false"), Some(101)));
}

#[test]
fn captured_value_keeps_a_ttl_that_was_then_set_on_it() {
    for data_type in [GCounter, MvRegister, OrSet] {
        let mut trio = Trio::new(data_type);
        trio.write_for(0, 1, 10).at(1).write(1, 2).sync(0, 1).expire(1, 100).delete(0).merge();
        assert_eq!((trio.numbers(), trio.deadline()), (vec![2], Some(101)));
    }
}
