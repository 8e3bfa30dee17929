//! Encodes the `dayfly-context` token of a read. When a client sends it back as `dayfly-observed`,
//! a removal affects only the writes that the read observed.
//!
//! The token has three parts: the session token from the request (so that a client can always keep
//! just the latest token), the writers of the entries that were read, and those writers' counter
//! totals.

use std::collections::BTreeMap;

use crate::api::hex;
use crate::api::token::{SessionToken, decode, encode};
use crate::ids::observed::ObservedContext;
use crate::store::{CellRef, Store};
use crate::structures::codec::{ByteReader, ByteWriter};
use crate::values::cell::DataType;
use crate::values::payload::total;

/// Maximum token length. By default, nginx rejects responses with more than 4 KiB of headers.
const CHARS_MAX: usize = 3_000;
/// Upper bounds on the number of writers and of counter totals that fit in `CHARS_MAX`.
const WRITERS_MAX: usize = CHARS_MAX / 34;
const TOTALS_MAX: usize = CHARS_MAX / 14;
const SEPARATOR: char = '-';

/// Returns the token for the current state of `keys`, or `None` if it would be too long.
pub fn token<'k>(
    store: &Store,
    session: &SessionToken,
    keys: impl IntoIterator<Item = (&'k str, DataType)>,
) -> Option<String> {
    let mut observed = ObservedContext::default();
    for (cell, found) in keys.into_iter().flat_map(|(name, data_type)| store.cells_of_key(name, data_type)) {
        if cell.leaf == DataType::Fold {
            continue;
        }
        if cell.leaf.is_counter() && has_too_many_writers(store, found) {
            return None;
        }
        let sums = if cell.leaf.is_counter() { store.effective_sums(cell) } else { Vec::new() };
        for entry in store.entries(found) {
            let dot = store.dot(entry);
            // Listing a dot in the token claims that the client also saw all earlier dots of that
            // writer. So leave out any dot whose predecessors have not all arrived.
            if !observed.covers(dot) && store.has_applied_up_to(dot) {
                observed.writers.insert(dot.writer, dot.seq);
            }
            let is_total = cell.leaf.is_counter() && store.entry_of_writer(found, dot.writer) == Some(entry);
            if is_total && observed.covers(dot) {
                let summed = sums.iter().find(|sum| sum.anchor == dot.writer).map_or(0, |sum| sum.totals);
                let total = total::amount(cell.leaf, store.payload(entry)) + summed;
                u64::try_from(total.unsigned_abs()).ok()?;
                observed.totals.insert((dot.writer, cell.hash()), total);
            }
            if observed.writers.len() > WRITERS_MAX || observed.totals.len() > TOTALS_MAX {
                return None;
            }
        }
    }
    Some(text(session, &observed)).filter(|text| text.len() <= CHARS_MAX)
}

/// Returns whether a counter has more writers than fit in a token, which avoids building a token
/// only to discard it. Relies on each writer's entries being adjacent.
fn has_too_many_writers(store: &Store, counter: CellRef) -> bool {
    let mut previous = None;
    let writers = store.entries(counter).map(|entry| store.dot(entry).writer);
    store.entry_count_of(counter) > WRITERS_MAX
        && writers.filter(|writer| previous.replace(*writer) != Some(*writer)).nth(WRITERS_MAX).is_some()
}

fn text(session: &SessionToken, ObservedContext { writers, totals }: &ObservedContext) -> String {
    let mut bytes = ByteWriter::new();
    for ((writer, cell), total) in totals {
        bytes.number(writers.range(..writer).count() as u64);
        bytes.raw(&cell.to_be_bytes());
        bytes.raw(&total::payload(DataType::PnCounter, *total));
    }
    format!("{}{SEPARATOR}{}{SEPARATOR}{}", session.to_text(), encode(writers), hex::encode(&bytes.into_bytes()))
}

/// Parses a `dayfly-context` token into its session token and, if it came from a read, the observed
/// writes.
pub fn parse(text: &str) -> Option<(SessionToken, Option<ObservedContext>)> {
    let Some((session, read)) = text.split_once(SEPARATOR) else { return Some((SessionToken::from_text(text)?, None)) };
    let (writers, bytes) = read.split_once(SEPARATOR).filter(|_| text.len() <= CHARS_MAX)?;
    let (writers, bytes) = (decode(writers, WRITERS_MAX)?, hex::decode(bytes)?);
    let (mut reader, mut totals) = (ByteReader::new(&bytes), BTreeMap::new());
    while !reader.is_empty() {
        let writer = writers.keys().nth(reader.small().ok()? as usize)?;
        let cell = u32::from_be_bytes(reader.take(4).ok()?.try_into().ok()?);
        totals.insert((*writer, cell), i128::from(reader.number().ok()?) - i128::from(reader.number().ok()?));
    }
    Some((SessionToken::from_text(session)?, Some(ObservedContext { writers, totals })))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::ids::dot::{Dot, Seq, WriterId};
    use crate::types::test_replica::TestReplica;

    const SET: DataType = DataType::OrSet;

    fn observed(replica: &TestReplica) -> ObservedContext {
        let text =
            token(&replica.store, &SessionToken::default(), DataType::ALL.map(|data_type| ("key", data_type))).unwrap();
        parse(&text).unwrap().1.unwrap()
    }

    #[test]
    fn removal_affects_only_observed_writes() {
        for (removal, left) in
            [(r#"{"delete":true}"#, r#"["pears"]"#), (r#"{"remove":["apples","pears"]}"#, r#"["pears"]"#)]
        {
            let (mut phone, mut laptop) = TestReplica::pair(SET, &[r#"{"add":["apples"],"expires_in":9}"#]);
            let read = observed(&phone);
            laptop.run(SET, r#"{"add":["pears"],"expires_in":9}"#).unwrap();
            phone.merge_from(&laptop);
            phone.run_observing(SET, removal, Some(&read)).unwrap();
            assert_eq!(TestReplica::converge(&mut phone, &mut laptop, SET).as_deref(), Some(left), "{removal}");
            assert_eq!(phone.store.entry_count(), 2, "the remaining element keeps its TTL");
        }
    }

    #[test]
    fn write_after_the_read_survives_observed_delete() {
        let mut replica = TestReplica::new(1);
        replica.run(SET, r#"{"add":["a"]}"#).unwrap();
        let read = observed(&replica);
        replica.run_observing(SET, r#"{"add":["b"]}"#, Some(&read)).unwrap();
        assert_eq!(replica.read(SET).as_deref(), Some(r#"["a","b"]"#));
        replica.run_observing(SET, r#"{"delete":true}"#, Some(&read)).unwrap();
        assert_eq!(replica.read(SET).as_deref(), Some(r#"["b"]"#));
    }

    #[test]
    fn token_stops_at_first_gap() {
        let mut writer = TestReplica::new(7);
        let mut reader = TestReplica::new(1);
        for (element, is_lost) in [("a", false), ("b", true), ("c", false)] {
            let dots = writer.run(SET, &format!(r#"{{"add":["{element}"]}}"#)).unwrap();
            if !is_lost {
                reader.store.join(&writer.store.extract(&dots));
            }
        }
        let seen = observed(&reader);
        let covers = |seq| seen.covers(Dot { writer: WriterId(7), seq: Seq(seq) });
        assert_eq!([1, 2, 3].map(covers), [true, false, false]);
    }

    #[test]
    fn oversized_token_is_omitted() {
        let mut all = TestReplica::new(0);
        for writer in 1..=100 {
            let mut replica = TestReplica::new(writer);
            replica.run(SET, &format!(r#"{{"add":[{writer}]}}"#)).unwrap();
            all.merge_from(&replica);
            let token = token(&all.store, &SessionToken::default(), [("key", SET)]);
            assert_eq!(token.is_some(), writer <= 88, "{writer} writers");
            assert!(token.is_none_or(|token| token.len() <= CHARS_MAX && parse(&token).is_some()));
        }
    }

    #[test]
    fn stale_totals_do_not_count_as_writers() {
        let counter = DataType::GCounter;
        let (mut writer, mut all) = (TestReplica::new(1), TestReplica::new(0));
        for number in 0..4 * WRITERS_MAX {
            let dots = writer.run(counter, r#"{"increment":1}"#).unwrap();
            // Lose every second delta. A lost delta would have removed the writer's previous total,
            // so the receiver accumulates outdated totals.
            if number % 2 == 0 {
                all.store.join(&writer.store.extract(&dots));
            }
        }
        assert!(all.store.entry_count() > WRITERS_MAX);
        assert!(token(&all.store, &SessionToken::default(), [("key", counter)]).is_some());
        for writer in 2..=100 {
            let mut replica = TestReplica::new(writer);
            replica.run(counter, r#"{"increment":1}"#).unwrap();
            all.merge_from(&replica);
        }
        assert!(token(&all.store, &SessionToken::default(), [("key", counter)]).is_none());
    }

    #[test]
    fn concurrent_observed_deletes_subtract_once() {
        let counter = DataType::GCounter;
        let (mut laptop, mut phone) = TestReplica::pair(counter, &[r#"{"increment":2}"#]);
        let mut tablet = TestReplica::new(3);
        let two = observed(&phone);
        laptop.run(counter, r#"{"increment":10}"#).unwrap();
        let twelve = observed(&laptop);
        laptop.run(counter, r#"{"increment":100,"expires_in":1}"#).unwrap();
        for (replica, read) in [(&mut phone, &twelve), (&mut tablet, &two)] {
            replica.merge_from(&laptop);
            replica.run_observing(counter, r#"{"delete":true}"#, Some(read)).unwrap();
        }
        assert_eq!(TestReplica::converge(&mut phone, &mut tablet, counter).as_deref(), Some("100"));
        phone.set_time(crate::time::Timestamp(5_000));
        assert_eq!(phone.store.entry_count(), 0, "baselines expire with their counter");
    }

    proptest! {
        /// Compares the counter with a model that stores every increment separately. Writers never
        /// correct their totals after a concurrent deletion, as if they had died.
        #[test]
        fn counter_sums_increments_unseen_by_deletes(
            can_decrement: bool,
            steps in prop::collection::vec((0..3_usize, 0..8, 1..4_i64, any::<prop::sample::Index>()), 0..60),
        ) {
            let counter = if can_decrement { DataType::PnCounter } else { DataType::GCounter };
            let (mut replicas, mut all) = ([1, 2, 3].map(TestReplica::new), TestReplica::new(0));
            let (mut increments, mut deleted) = (Vec::new(), 0);
            let mut reads = vec![(ObservedContext::default(), 0)];
            for (replica, kind, by, pick) in steps {
                let replica = &mut replicas[replica];
                replica.merge_from(&all);
                match kind {
                    0..=3 => {
                        let (name, sign) = if can_decrement && kind < 2 { ("decrement", -1) } else { ("increment", 1) };
                        replica.run(counter, &format!(r#"{{"{name}":{by}}}"#)).unwrap();
                        increments.push(sign * by);
                        reads.push((observed(replica), increments.len()));
                    }
                    4..=6 => {
                        let (read, count) = pick.get(&reads);
                        replica.run_observing(counter, r#"{"delete":true}"#, Some(read)).unwrap();
                        deleted = deleted.max(*count);
                    }
                    _ => {
                        replica.run(counter, r#"{"delete":true}"#).unwrap();
                        deleted = increments.len();
                    }
                }
                all.merge_from(replica);
                let left = &increments[deleted..];
                prop_assert_eq!(all.read(counter), (!left.is_empty()).then(|| left.iter().sum::<i64>().to_string()));
                prop_assert_eq!(all.store.entry_count() == 0, left.is_empty());
            }
        }

        #[test]
        fn parsed_tokens_round_trip(any in "01-01([0-9a-f]{32}0[1-9])?-(00[0-9a-f]{12})?[0-9a-f-]{0,2}") {
            if let Some((session, Some(read))) = parse(&any) {
                prop_assert_eq!(parse(&text(&session, &read)), Some((session, Some(read))));
            }
        }
    }
}
