//! No request, collection or removal of a duplicate restores an expired value (rule 4).

use super::DELETE;
use super::trio::Trio;
use crate::values::cell::DataType::{GCounter, Map, MaxRegister, MvRegister, OrSet};

#[test]
fn write_does_not_restore_a_captured_value() {
    let mut trio = Trio::new(MaxRegister);
    assert_eq!(trio.write(0, 4).write_for(1, 8, 3).merge().at(10).write_for(0, 2, 100).numbers(), [2]);
}

#[test]
fn increment_is_not_added_to_a_total_that_was_captured_and_has_expired() {
    let mut trio = Trio::new(GCounter);
    trio.write_for(0, 16, 1).at(2).write(0, 1).sync(0, 1).write(1, 2).at(3).write_for(2, 4, 10).sync(0, 2);
    assert_eq!(trio.at(20).merge().numbers(), [2]);
    assert_eq!(trio.write(0, 8).numbers(), [2, 8]);
}

#[test]
fn removal_of_observed_values_does_not_restore_a_captured_one() {
    let mut trio = Trio::new(MvRegister);
    trio.write_for(1, 1, 10).write(2, 2).merge().at(11);
    assert_eq!(trio.run_observing(0, DELETE, 1).value(), None);

    let mut trio = Trio::new(Map);
    trio.write_for(1, 1, 10).run(2, r#""update":{"m":{"type":"gcounter","increment":2}}"#).merge().at(11);
    assert_eq!(trio.run_observing(0, r#""remove":["n"]"#, 1).value(), None);
}

#[test]
fn removing_a_duplicate_does_not_restore_a_captured_value() {
    for data_type in [MvRegister, OrSet] {
        let mut trio = Trio::new(data_type);
        let request = trio.writing(1);
        trio.attempt(1, &request).attempt(2, &request).expire(2, 10).write(0, 2).sync(2, 0).delete(1);
        assert_eq!((trio.numbers(), trio.deadline()), (vec![1, 2], Some(10)));
        assert_eq!(trio.at(11).sync(1, 0).value(), None);
    }
}

#[test]
fn collection_does_not_restore_a_captured_value() {
    let mut trio = Trio::new(OrSet);
    trio.run(0, r#""add":[1],"expires_in":10"#).expire(0, 5).expire(0, 20).write(1, 2);
    assert_eq!(trio.merge().at(25).value(), None);
    assert_eq!(trio.collect(0).value(), None);
}
