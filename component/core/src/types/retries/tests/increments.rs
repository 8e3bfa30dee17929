//! Retried increments whose entries arrive, or are collected, one at a time.

use super::*;

const COUNTER: DataType = DataType::GCounter;
const RETRIED: &str = r#"{"increment":5}"#;

fn third_replica(now: Timestamp) -> TestReplica {
    let mut third = TestReplica::new(WriterId::generate(now, &mut || 3 << 32).with_generations().0);
    third.set_clock(now);
    third
}

/// Returns the dot of the only record of [`RETRIED`].
fn record(replica: &TestReplica) -> Dot {
    idempotency::records_for_key(&replica.store, RETRIED).into_keys().next().expect("a record").1
}

#[test]
fn increment_counts_once_before_and_after_it_follows_its_record() {
    for [mut receiver, mut sender] in cases() {
        receiver.run_idempotent(COUNTER, RETRIED);
        sender.run_idempotent(COUNTER, RETRIED);
        receiver.store.join(&sender.store.extract(&DotSet::from_iter([record(&sender)])));
        receiver.merge_attempts();
        assert_eq!(receiver.read(COUNTER).as_deref(), Some("5"));
        receiver.merge_from(&sender);
        receiver.merge_attempts();
        assert_eq!(receiver.read(COUNTER).as_deref(), Some("5"));
    }
}

#[test]
fn total_that_is_passed_on_brings_its_ttl() {
    for is_cancellation in [false, true] {
        let [mut first, mut second] = replicas(true);
        let (start, mut third) = (first.stamp.time(), third_replica(first.stamp.time()));
        first.run(COUNTER, r#"{"increment":100,"expires_in":10}"#).unwrap();
        second.merge_from(&first);
        first.run_idempotent(COUNTER, RETRIED);
        first.run(COUNTER, r#"{"increment":1,"expires_in":600}"#).unwrap();
        if is_cancellation {
            second.run_idempotent(COUNTER, RETRIED);
        }
        third.merge_from(&second);
        second.merge_from(&first);
        let passed_on = if is_cancellation {
            let cancellations = Retried::all(&second.store, RETRIED)[0].cancellations(&second.store);
            let mut write = Write::begin(&mut second.store, second.writer, usize::MAX);
            cancellations[0].write(&mut write).unwrap();
            write.commit()
        } else {
            remains_of_attempt(&second.store, RETRIED, record(&first)).into_iter().collect()
        };
        third.store.join(&second.store.extract(&passed_on));
        third.set_clock(start.plus_ms(60_000));
        assert_eq!(third.read(COUNTER).as_deref(), Some("106"), "cancellation: {is_cancellation}");
    }
}

#[test]
fn cancelling_a_deleted_increment_spares_a_ttl_whose_total_is_in_transit() {
    let [mut first, mut second] = replicas(true);
    let (start, mut third) = (first.stamp.time(), third_replica(first.stamp.time()));
    first.run_idempotent(COUNTER, RETRIED);
    first.run(COUNTER, r#"{"delete":true}"#).unwrap();
    second.run_idempotent(COUNTER, RETRIED);
    let written = third.run(COUNTER, r#"{"increment":1,"expires_in":60}"#).unwrap();
    // The total has the first dot, and its TTL the others.
    second.store.join(&third.store.extract(&written.dots().skip(1).collect()));
    second.merge_from(&first);
    second.merge_attempts();
    assert_eq!(second.read(COUNTER), None);
    assert_eq!(TestReplica::converge(&mut second, &mut third, COUNTER).as_deref(), Some("1"));
    third.set_clock(start.plus_ms(61_000));
    assert_eq!(third.read(COUNTER), None);
}

#[test]
fn collecting_a_cancelled_attempt_spares_the_one_that_counts() {
    let [mut first, mut second] = replicas(true);
    first.run(COUNTER, r#"{"increment":1,"expires_in":600}"#).unwrap();
    second.run(COUNTER, r#"{"increment":100,"expires_in":10}"#).unwrap();
    first.run_idempotent(COUNTER, RETRIED);
    second.run_idempotent(COUNTER, RETRIED);
    assert_eq!(settle(&mut first, &mut second, COUNTER).as_deref(), Some("106"));
    first.set_time(first.stamp.time().plus_ms(60_000));
    first.merge_attempts();
    assert_eq!(first.read(COUNTER).as_deref(), Some("6"));
}

#[test]
fn duplicate_stays_cancelled_if_it_returns_after_both_attempts_were_collected() {
    let [mut first, mut cut_off] = replicas(true);
    let later = first.stamp.time().plus_ms(60_000);
    first.run(COUNTER, r#"{"increment":100,"expires_in":10}"#).unwrap();
    cut_off.merge_from(&first);
    first.run_idempotent(COUNTER, RETRIED);
    cut_off.run_idempotent(COUNTER, RETRIED);
    assert_eq!(settle(&mut first, &mut cut_off, COUNTER).as_deref(), Some("105"));
    // The new total includes the duplicate, and the collection removes the entries that cancel it.
    cut_off.run(COUNTER, r#"{"increment":1,"expires_in":600}"#).unwrap();
    first.set_time(later);
    cut_off.set_clock(later);
    assert_eq!(settle(&mut first, &mut cut_off, COUNTER).as_deref(), Some("1"));
}
