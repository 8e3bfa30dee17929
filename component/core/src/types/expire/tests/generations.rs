//! Which generation a value is in, and which TTL it follows (rules 1 to 5).

use super::trio::Trio;
use crate::values::cell::DataType::{GCounter, LwwRegister, MvRegister, OrSet};

#[test]
fn first_ttl_and_free_write_of_one_millisecond_stay_apart() {
    for data_type in [GCounter, OrSet] {
        let mut trio = Trio::new(data_type);
        trio.write_for(0, 1, 3).merge().at(5).write(0, 2).write_for(1, 4, 10);
        assert_eq!(trio.at(20).merge().numbers(), [2]);
    }
}

#[test]
fn generation_starts_after_one_from_a_clock_that_is_far_ahead() {
    let mut trio = Trio::new(GCounter);
    trio.write(0, 1).clock(1, 10).hit(1, 2, 100).hit(1, 4, 100).sync(1, 0);
    assert_eq!(trio.hit(0, 8, 5).deadline(), Some(15));
}

#[test]
fn shorter_of_two_ttls_with_the_same_stamp_applies() {
    for (shorter, longer) in [(0, 1), (1, 0)] {
        let mut trio = Trio::new(LwwRegister);
        trio.write_for(2, 1, 100).merge().at(1).expire(shorter, 9).expire(longer, 50).merge();
        assert_eq!(trio.deadline(), Some(10));
    }
}

#[test]
fn register_reports_the_deadline_of_the_winner() {
    let mut trio = Trio::new(LwwRegister);
    trio.write_for(0, 1, 100).at(1).write_for(1, 2, 9).at(2).write(0, 4).merge();
    assert_eq!((trio.numbers(), trio.deadline()), (vec![4], Some(100)));
}

#[test]
fn generation_does_not_take_over_a_value_that_had_expired_when_it_began() {
    for data_type in [GCounter, MvRegister, OrSet] {
        let mut trio = Trio::new(data_type);
        assert_eq!(trio.write(0, 1).merge().expire(0, 10).at(30).expire(1, 100).merge().value(), None);
    }
}

#[test]
fn new_ttl_spares_the_earlier_values_of_its_writer_that_were_extended() {
    for data_type in [GCounter, OrSet] {
        let mut trio = Trio::new(data_type);
        trio.write(0, 1).expire(0, 10).merge().at(5).expire(1, 95).at(12).write_for(0, 2, 5).merge();
        assert_eq!((trio.at(20).numbers(), trio.deadline()), (vec![1], Some(100)));
    }
}

#[test]
fn new_ttl_keeps_an_expired_value_whose_extension_is_in_transit() {
    let mut trio = Trio::new(OrSet);
    trio.write(0, 1).merge().write_for(0, 2, 100).at(1).expire(1, 9).sync(1, 0).at(5).expire(1, 300);
    assert_eq!(trio.at(11).expire(0, 200).numbers(), [2]);
    assert_eq!(trio.merge().numbers(), [1, 2]);
}

#[test]
fn new_ttl_applies_to_a_concurrent_write_in_another_generation_that_it_saw() {
    let mut trio = Trio::new(MvRegister);
    trio.write_for(0, 1, 10).sync(0, 2).at(1).write_for(1, 2, 20).sync(0, 1).expire(1, 99).at(2).write(2, 4);
    assert_eq!(trio.merge().at(99).numbers(), [2, 4]);
    assert_eq!(trio.at(100).value(), None);
}

#[test]
fn new_ttl_applies_to_a_value_that_a_concurrent_one_moves_to_another_generation() {
    let mut trio = Trio::new(GCounter);
    trio.write(0, 1).sync(0, 2).at(1).expire(0, 10).at(2).expire(2, 10);
    trio.at(3).write_for(1, 2, 10).sync(0, 1).expire(1, 100).merge();
    assert_eq!(trio.at(50).numbers(), [1, 2]);
}

#[test]
fn new_ttl_applies_to_a_concurrent_increment_beside_the_free_total_that_it_saw() {
    let mut trio = Trio::new(GCounter);
    trio.write_for(0, 1, 3).at(5).write(0, 2).merge().at(6).expire(0, 10).write(1, 4);
    // The replicas meet too late for a capture.
    assert_eq!(trio.at(20).merge().value(), None);
}

#[test]
fn ttl_if_none_spares_the_values_that_have_a_ttl() {
    let mut trio = Trio::new(GCounter);
    trio.write_for(0, 1, 100).at(1).run(1, r#""increment":2,"expires_in":null"#).merge().hit(0, 4, 10);
    assert_eq!((trio.at(11).numbers(), trio.deadline()), (vec![1], Some(100)));
}

#[test]
fn key_that_a_late_deadline_hides_for_a_moment_keeps_its_renewal() {
    let mut trio = Trio::new(OrSet);
    trio.write(1, 1).merge().expire(1, 10).sync(1, 2).at(5).expire(1, 95);
    assert_eq!(trio.at(12).sync(2, 0).value(), None);
    assert_eq!((trio.merge().numbers(), trio.deadline()), (vec![1], Some(100)));
}
