//! A value keeps its TTL although a replica that lacks it writes or deletes (rule 7).

use super::trio::Trio;
use crate::types::{idempotency, retries};
use crate::values::cell::DataType::{GCounter, MaxRegister, OrSet};

#[test]
fn write_and_deletion_keep_the_first_ttl_of_a_value_that_is_still_missing() {
    for data_type in [GCounter, MaxRegister, OrSet] {
        let mut trio = Trio::new(data_type);
        trio.write(0, 4).expire(0, 30).send(0, 1).at(1).write_for(1, 1, 5).delete(1).merge();
        assert_eq!((trio.numbers(), trio.deadline()), (vec![4], Some(30)));
    }
}

#[test]
fn write_keeps_the_cover_of_a_generation_that_is_still_missing() {
    let mut trio = Trio::new(GCounter);
    trio.hit(0, 1, 10).at(1).hit(1, 2, 10).send(1, 2).sync(0, 1).expire(1, 99).send(1, 2).write(2, 4);
    assert_eq!(trio.merge().at(50).numbers(), [1, 2, 4]);
}

#[test]
fn value_whose_deletion_was_missed_does_not_outlive_its_deadline() {
    for requests in [&[r#""add":[2],"expires_in":10"#][..], &[r#""add":[2]"#, r#""expire":[2],"expires_in":10"#]] {
        let mut trio = Trio::new(OrSet);
        trio.write(0, 1);
        for members in requests {
            trio.run(0, members).send(0, 1);
        }
        // Replica 1 lacks the first write, so only its second removal includes the TTL.
        trio.run(1, r#""remove":[2]"#).sync(0, 1).run(1, r#""remove":[2]"#).send(1, 0);
        assert_eq!(trio.at(10).numbers(), [1], "{requests:?}");
    }
}

#[test]
fn cancelling_a_deleted_increment_spares_the_ttl_of_a_total_in_transit() {
    let (mut trio, request) = (Trio::new(GCounter), r#""increment":1,"expires_in":10"#);
    trio.attempt(0, request).at(1).attempt(1, request).sync(1, 2).write(2, 2).delete(0).sync(0, 1).merge();
    assert_eq!((trio.numbers(), trio.deadline()), (vec![2], Some(11)));
}

#[test]
fn total_that_is_passed_on_for_a_retry_brings_its_ttl() {
    let (mut trio, request) = (Trio::new(GCounter), r#""increment":1,"expires_in":10"#);
    // The second increment replaces the total and the deadline of the attempt.
    let [receiver, sender, _] = &mut trio.attempt(1, request).at(1).write_for(1, 2, 99).replicas;
    let key = format!("{{{request}}}");
    let (_, record) = idempotency::records_for_key(&sender.store, &key).into_keys().next().unwrap();
    let remains = retries::remains_of_attempt(&sender.store, &key, record);
    receiver.store.join(&sender.store.extract(&remains.into_iter().collect()));
    assert_eq!((trio.numbers(), trio.deadline()), (vec![1, 2], Some(100)));
}
