//! Tests the lifetime and memory limits of idempotency records.

use proptest::prelude::*;

use super::*;
use crate::time::Timestamp;
use crate::types::apply;
use crate::types::operation::Operation;
use crate::types::test_replica::TestReplica;

const COUNTER: DataType = DataType::GCounter;
const RETENTION: IdempotencyRetention =
    IdempotencyRetention { window_ms: 3_600_000, budget_bytes: 2_000, sequenced_bytes: usize::MAX };
const START: Timestamp = Timestamp(1_800_000_000_000);

fn replica(number: u64) -> TestReplica {
    let mut replica = TestReplica::new(WriterId::generate(START, &mut || number << 32).with_generations().0);
    replica.set_clock(START);
    replica
}

fn idempotency_key(key: &str) -> IdempotencyKey {
    IdempotencyKey::new(key.into(), 1, false)
}

fn sequenced(number: u64) -> IdempotencyKey {
    idempotency_key(&format!("dayfly-seq:0123456789abcdef:{number}"))
}

fn run(
    replica: &mut TestReplica,
    idempotency_key: Option<&IdempotencyKey>,
    operation: &Operation,
    limit: usize,
) -> Result<(), RequestError> {
    let mut write = Write::begin(&mut replica.store, replica.writer, limit);
    apply(&mut write, "key", COUNTER, operation, replica.stamp)?;
    idempotency_key
        .map_or(Ok(()), |idempotency_key| idempotency_key.write_record(&mut write, replica.stamp, RETENTION))?;
    write.commit();
    replica.store.assert_invariants();
    Ok(())
}

fn increment(replica: &mut TestReplica, idempotency_key: &IdempotencyKey) {
    run(replica, Some(idempotency_key), &Operation::Increment(1), usize::MAX).unwrap();
}

#[test]
fn full_store_accepts_idempotent_delete() {
    for idempotency_key in [idempotency_key("chosen"), sequenced(1)] {
        let mut replica = replica(1);
        replica.run(COUNTER, r#"{"increment":1}"#).unwrap();
        assert_eq!(run(&mut replica, Some(&idempotency_key), &Operation::Delete, 0), Ok(()));
    }
}

#[test]
fn sequenced_client_keeps_one_record() {
    let mut replica = replica(1);
    (1..=120).for_each(|number| increment(&mut replica, &sequenced(number)));
    assert_eq!(replica.store.entry_count(), 2, "a total and a record");
    assert_eq!(sequenced(120).first_record(&replica.store).map(|(_, is_same)| is_same), Some(true));
    assert!(sequenced(12).is_outdated(&replica.store) && !sequenced(121).is_outdated(&replica.store));
}

#[test]
fn sequenced_key_is_collected_after_its_deadline() {
    let mut replica = replica(1);
    increment(&mut replica, &sequenced(1));
    replica.set_clock(START.plus_ms(10 * SEQUENCED_MS));
    assert!(!replica.store.remove_expired_records(), "a retry may still be in the inbox");
    assert!(!replica.store.collect_expired(START.plus_ms(SEQUENCED_MS - 1)));
    assert!(replica.store.collect_expired(START.plus_ms(SEQUENCED_MS)));
    assert_eq!(replica.store.sequenced_key_bytes(), 0);
}

#[test]
fn retry_extends_record_to_full_window() {
    let retry = IdempotencyKey { is_retry: true, ..sequenced(1) };
    for is_applied_twice in [false, true] {
        let (mut first, mut second) = (replica(1), replica(2));
        increment(&mut first, &sequenced(1));
        if is_applied_twice {
            increment(&mut second, &retry);
            first.merge_from(&second);
        } else {
            assert!(retry.needs_extension(&first.store, RETENTION));
            let mut write = Write::begin(&mut first.store, first.writer, usize::MAX);
            retry.extend(&mut write, first.stamp, RETENTION).unwrap();
            write.commit();
        }
        assert!(!retry.needs_extension(&first.store, RETENTION));
        increment(&mut first, &sequenced(2));
        first.set_time(START.plus_ms(RETENTION.window_ms - 1));
        first.merge_attempts();
        assert_eq!((records_for_key(&first.store, &retry.key).len(), first.read(COUNTER).as_deref()), (2, Some("2")));
        first.set_time(START.plus_ms(RETENTION.window_ms));
        assert_eq!(first.store.sequenced_key_bytes(), 0);
    }
}

#[test]
fn caller_keys_use_a_separate_budget() {
    let (mut replica, limit, one) = (replica(1), 1_500, Operation::Increment(1));
    let error =
        (0..100).find_map(|number| run(&mut replica, Some(&idempotency_key(&format!("{number}"))), &one, limit).err());
    assert_eq!(error, Some(RequestError::KeysFull));
    assert!(replica.store.bytes() > limit);
    assert_eq!(run(&mut replica, None, &one, limit), Ok(()));
    assert_eq!(run(&mut replica, Some(&sequenced(1)), &one, limit), Ok(()));
    assert_eq!(run(&mut replica, Some(&idempotency_key("deletion")), &Operation::Delete, limit), Ok(()));
    replica.set_clock(START.plus_ms(RETENTION.window_ms));
    assert!(replica.store.remove_expired_records());
    assert_eq!(replica.store.caller_key_bytes(), 0);
}

proptest! {
    #[test]
    fn a_record_has_the_kind_of_its_key(
        key in r#"(dayfly-seq:|\x00trigger |\x00ab )?[a-b_]{14,18}[:"\\é]?[+0-9]{0,21}["\\ ]?"#,
    ) {
        let payload = idempotency_key(&key).record(None, Stamp(1), 1).unwrap();
        prop_assert_eq!(IdempotencyKeyKind::of_payload(&payload), IdempotencyKeyKind::of(&key));
    }
}
