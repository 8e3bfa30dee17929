//! A deleted TTL stays with the values that survive the deletion, and applies to no others.

use super::trio::Trio;
use crate::values::cell::DataType::{self, GCounter, Map, MvRegister, OrSet};

/// Items and whole keys whose reads show all concurrent values.
const TYPES: [DataType; 4] = [GCounter, MvRegister, OrSet, Map];

#[test]
fn ttl_that_is_set_concurrently_with_a_deletion_applies_only_to_the_survivor() {
    for (survivor_ttl, new_ttl, remaining) in [(10, 100, 4), (100, 10, 2)] {
        for data_type in TYPES {
            let mut trio = Trio::new(data_type);
            trio.write_for(0, 1, 50).merge().at(1).delete(0).write_for(0, 4, new_ttl);
            assert_eq!(trio.at(2).write_for(1, 2, survivor_ttl).merge().numbers(), [2, 4]);
            assert_eq!(trio.at(60).numbers(), [remaining]);
            assert_eq!(trio.at(102).value(), None);
        }
    }
}

#[test]
fn survivors_of_two_deletions_each_keep_their_own_deadline() {
    for (first_ttl, second_ttl, remaining) in [(10, 100, 8), (100, 10, 2)] {
        for data_type in TYPES {
            let mut trio = Trio::new(data_type);
            trio.write_for(0, 1, first_ttl).sync(0, 1).write(1, 2).delete(0);
            trio.at(1).write_for(0, 4, second_ttl).sync(0, 2).write(2, 8).delete(0).at(2).write(0, 16).merge();
            assert_eq!(trio.at(11).numbers(), [remaining, 16]);
            assert_eq!(trio.at(101).numbers(), [16]);
        }
    }
}

#[test]
fn first_ttl_of_a_renewed_key_captures_no_write_after_its_deletion() {
    for data_type in TYPES {
        let mut trio = Trio::new(data_type);
        // The deletion leaves the entries of the first TTL, which has passed, to collection.
        trio.write_for(0, 1, 10).at(5).expire(0, 100).merge().at(30).write(1, 2).delete(0).write(0, 4).merge();
        assert_eq!(trio.numbers(), [2, 4]);
        assert_eq!(trio.at(105).numbers(), [4]);
    }
}

#[test]
fn deletion_does_not_restore_a_deadline_that_was_overruled() {
    for data_type in TYPES {
        let mut trio = Trio::new(data_type);
        trio.write_for(0, 1, 10).merge().at(1).write(1, 2).expire(0, 99).merge().write(2, 4).delete(0).merge();
        assert_eq!((trio.at(50).numbers(), trio.deadline()), (vec![4], Some(100)));
    }
}

#[test]
fn write_in_the_millisecond_of_a_deleted_ttl_does_not_let_it_capture() {
    let mut trio = Trio::new(MvRegister);
    trio.write_for(0, 1, 10).merge().write(1, 2).at(1).delete(0).write(0, 4).merge();
    assert_eq!(trio.at(10).numbers(), [4]);
}

#[test]
fn value_that_overtakes_a_deletion_is_not_captured() {
    let mut trio = Trio::new(MvRegister);
    trio.write_for(1, 1, 100).merge().at(1).write(2, 2).write(1, 4).delete(1).write(1, 8).send(1, 0);
    assert_eq!(trio.merge().at(100).numbers(), [8]);
}

#[test]
fn item_that_is_deleted_and_recreated_within_a_millisecond_keeps_its_new_ttl() {
    for data_type in TYPES {
        let mut trio = Trio::new(data_type);
        trio.write_for(0, 1, 10).merge().write(1, 2).delete(0).write_for(0, 4, 100).merge();
        assert!(trio.at(99).numbers().contains(&4));
        assert_eq!(trio.at(100).value(), None);
    }
}

#[test]
fn new_ttl_is_reported_although_a_faster_clock_began_the_deleted_one() {
    let mut trio = Trio::new(GCounter);
    trio.clock(1, 1).write_for(1, 1, 20).clock(1, 2).expire(1, 20).merge();
    trio.write(2, 2).delete(0).write_for(0, 4, 100).merge();
    assert_eq!((trio.numbers(), trio.deadline()), (vec![2, 4], Some(102)));
}

#[test]
fn stale_expire_spares_a_value_whose_ttl_began_in_the_same_millisecond() {
    let mut trio = Trio::new(MvRegister);
    trio.write_for(0, 1, 50).merge().delete(0).write_for(0, 2, 100).at(1).expire(1, 9).merge();
    assert_eq!((trio.at(20).numbers(), trio.deadline()), (vec![2], Some(100)));
}
