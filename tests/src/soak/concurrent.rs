//! The concurrent workload of the soak test, in which all clients write batches to the same keys.
//!
//! Each batch also adds a unique marker to its client's set. After convergence, the markers show
//! which batches were applied, and that determines the shared values for any interleaving. This
//! detects lost writes, partial batches and duplicated increments.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use serde_json::{Value, json};

use super::finding::{Finding, FindingKind, Key, Reading};
use super::fleet::ReplicaIdentity;
use super::write::{ExpectedVisibility, SoakWriteAttempt, SoakWriteOutcome};
use crate::rng::SimRng;
use crate::simulation::client::write_request;
use crate::simulation::types::{KeyAction, SimOperation};

/// The names of two set-valued map fields that a write always updates together.
const PAIR: [&str; 2] = ["left", "right"];
/// The maximum amount of one counter update.
const AMOUNT_MAX: u64 = 20;
/// The exclusive upper bound of the numbers written to the max and min registers.
const NUMBER_MAX: u64 = 1_000_000;

/// The updates that one batch makes to the keys that all clients share. Each batch has a unique
/// marker string, its *element*, which is the value that it writes to sets and registers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ConcurrentUpdates {
    /// The amount added to the `gcounter`.
    count: u64,
    /// The amount added to the `pncounter`.
    balance: i64,
    /// Whether the batch adds its unique marker string to the `orset` and the `rwset`.
    adds: bool,
    /// The number of an earlier batch whose marker string this batch removes from the `orset` and
    /// the `rwset`.
    removes: Option<u64>,
    /// The number written to the `maxregister` and the `minregister`.
    number: Option<u64>,
    /// Whether the batch writes its unique marker string to the `lwwregister` and the `mvregister`.
    sets: bool,
    /// The number of the client's earlier register write that this batch has seen and replaces.
    replaces: Option<u64>,
    /// Whether the batch adds its unique marker string to the set-valued map fields `left` and
    /// `right`.
    pair: bool,
}

/// A batch that has been generated but not yet sent.
#[derive(Clone, Debug)]
pub struct ConcurrentBatch {
    number: u64,
    parts: ConcurrentUpdates,
    after: Option<String>,
}

impl ConcurrentBatch {
    /// Returns the amount that the batch adds to the `gcounter`.
    pub fn count(&self) -> u64 {
        self.parts.count
    }
}

/// A batch that was sent, with its outcome.
#[derive(Clone, Debug)]
struct ConcurrentWrite {
    number: u64,
    parts: ConcurrentUpdates,
    attempt: SoakWriteAttempt,
}

/// The history of one client's writes to the keys that all clients write concurrently.
#[derive(Clone, Debug)]
pub struct ConcurrentHistory {
    generation: u64,
    client: usize,
    next: u64,
    writes: Vec<ConcurrentWrite>,
    /// The number and session token of each confirmed batch whose marker string has not been
    /// removed from the `orset` and the `rwset`.
    removable: Vec<(u64, String)>,
    last_set: Option<(u64, String)>,
    last: Option<(u64, String)>,
}

/// Returns the key name that all clients write to in test round `generation`.
pub fn common_name(generation: u64) -> String {
    format!("g{generation}.concurrent")
}

impl ConcurrentHistory {
    /// Creates an empty write history for `client` in test round `generation`.
    pub fn new(generation: u64, client: usize) -> Self {
        Self { generation, client, next: 1, writes: Vec::new(), removable: Vec::new(), last_set: None, last: None }
    }

    /// Returns the name of the set to which each of this client's batches adds a unique marker.
    pub fn marks_name(&self) -> String {
        format!("g{}.c{}.marks", self.generation, self.client)
    }

    /// Returns the key name that all clients write to. There is one such key per data type.
    pub fn common_name(&self) -> String {
        common_name(self.generation)
    }

    /// Returns the string that uniquely identifies this client's last confirmed batch, and the
    /// session token of that batch.
    pub fn last(&self) -> Option<(String, &str)> {
        self.last.as_ref().map(|(number, token)| (self.element(*number), token.as_str()))
    }

    /// Generates a random batch.
    pub fn generate(&mut self, rng: &mut SimRng) -> ConcurrentBatch {
        let mut parts =
            ConcurrentUpdates { pair: rng.below(3) == 0, adds: rng.below(2) == 0, ..ConcurrentUpdates::default() };
        let mut after = None;
        if rng.below(2) == 0 {
            parts.count = 1 + rng.below(AMOUNT_MAX);
        }
        if rng.below(2) == 0 {
            parts.balance = rng.below(2 * AMOUNT_MAX) as i64 - AMOUNT_MAX as i64;
        }
        if rng.below(3) == 0 {
            parts.number = Some(rng.below(NUMBER_MAX));
        }
        match rng.below(4) {
            0 if !self.removable.is_empty() => {
                let (number, token) = self.removable.swap_remove(rng.below(self.removable.len() as u64) as usize);
                (parts.removes, after) = (Some(number), Some(token));
            }
            1 => {
                parts.sets = true;
                if let Some((number, token)) = self.last_set.clone() {
                    (parts.replaces, after) = (Some(number), Some(token));
                }
            }
            _ => {}
        }
        self.next += 1;
        ConcurrentBatch { number: self.next - 1, parts, after }
    }

    /// Builds the request for a batch.
    pub fn request(&self, draft: &ConcurrentBatch) -> Request {
        let mut request = write_request(&self.operations(draft));
        request.headers.extend(draft.after.clone().map(|token| ("dayfly-after".to_owned(), token)));
        request
    }

    /// Records the outcome of a batch.
    pub fn record(&mut self, draft: ConcurrentBatch, attempt: SoakWriteAttempt) {
        let ConcurrentBatch { number, parts, after } = draft;
        match &attempt.outcome {
            SoakWriteOutcome::Confirmed { token: Some(token) } => {
                self.last = Some((number, token.clone()));
                if parts.adds {
                    self.removable.push((number, token.clone()));
                }
                if parts.sets {
                    self.last_set = Some((number, token.clone()));
                }
            }
            // The removal was not applied, so a later batch can remove the element.
            SoakWriteOutcome::Rejected | SoakWriteOutcome::TokenFull => self.removable.extend(parts.removes.zip(after)),
            SoakWriteOutcome::Confirmed { token: None }
            | SoakWriteOutcome::Unconfirmed(_)
            | SoakWriteOutcome::NoResponse => {}
        }
        self.writes.push(ConcurrentWrite { number, parts, attempt });
    }

    fn element(&self, number: u64) -> String {
        format!("c{}-{number}", self.client)
    }

    fn operations(&self, draft: &ConcurrentBatch) -> Vec<SimOperation> {
        let ConcurrentBatch { number, parts, .. } = draft;
        let element = json!(self.element(*number)).to_string();
        let name = self.common_name();
        let mut operations = vec![SimOperation {
            name: self.marks_name(),
            data_type: DataType::GSet,
            action: KeyAction::Add(vec![element.clone()]),
        }];
        let mut also =
            |data_type, operation| operations.push(SimOperation { name: name.clone(), data_type, action: operation });
        if parts.count > 0 {
            also(DataType::GCounter, KeyAction::Count(parts.count as i64));
        }
        if parts.balance != 0 {
            also(DataType::PnCounter, KeyAction::Count(parts.balance));
        }
        for set in [DataType::OrSet, DataType::RwSet] {
            if parts.adds {
                also(set, KeyAction::Add(vec![element.clone()]));
            }
            if let Some(removed) = parts.removes {
                also(set, KeyAction::Remove(vec![json!(self.element(removed)).to_string()]));
            }
        }
        if let Some(number) = parts.number {
            also(DataType::MaxRegister, KeyAction::Set(number.to_string()));
            also(DataType::MinRegister, KeyAction::Set(number.to_string()));
        }
        if parts.sets {
            also(DataType::LwwRegister, KeyAction::Set(element.clone()));
            also(DataType::MvRegister, KeyAction::Set(element.clone()));
        }
        if parts.pair {
            let field = |field: &str| (field.to_owned(), DataType::GSet, KeyAction::Add(vec![element.clone()]));
            also(DataType::Map, KeyAction::Update(PAIR.map(field).to_vec()));
        }
        operations
    }
}

/// Compares two set-valued map fields that are always written together. Describes the elements that
/// are in only one of them, or returns `None` if they are equal.
pub fn torn_pair(value: &Value) -> Option<String> {
    let [left, expected_reading] = PAIR.map(|field| elements(&value[field]["gset"]));
    let alone: Vec<&String> = left.symmetric_difference(&expected_reading).collect();
    (!alone.is_empty()).then(|| format!("{alone:?} in only one of the two fields"))
}

/// Checks the values in `reading` against all clients' histories, and returns the violations.
pub fn check(
    histories: &[&ConcurrentHistory],
    reading: &Reading,
    is_alive: &dyn Fn(&ReplicaIdentity) -> bool,
) -> Vec<Finding> {
    let Some(first) = histories.first() else { return Vec::new() };
    let mut findings = Vec::new();
    let mut applied = BTreeMap::new();
    for history in histories {
        applied.extend(applied_of(history, reading, is_alive, &mut findings));
    }
    let concurrent = ConcurrentChecker { name: first.common_name(), histories, reading, applied };
    concurrent.check_counters(&mut findings);
    concurrent.check_sets(&mut findings);
    concurrent.check_numbers(&mut findings);
    concurrent.check_registers(&mut findings);
    findings
}

/// Returns the writes of one client that were applied. Each write adds a unique marker to a set, so
/// a marker that is present identifies an applied write. Reports a violation if the presence or
/// absence of a marker contradicts the outcome that the client saw.
fn applied_of<'l>(
    history: &'l ConcurrentHistory,
    reading: &Reading,
    is_alive: &dyn Fn(&ReplicaIdentity) -> bool,
    findings: &mut Vec<Finding>,
) -> Vec<(String, &'l ConcurrentWrite)> {
    let key: Key = (history.marks_name(), DataType::GSet);
    let mut marks = elements(reading.get(&key).unwrap_or(&Value::Null));
    let mut applied = Vec::new();
    for write in &history.writes {
        let element = history.element(write.number);
        let is_there = marks.remove(&element);
        match write.attempt.outcome.visibility(is_alive) {
            ExpectedVisibility::Applied if !is_there => {
                findings.push(Finding::of_key(
                    FindingKind::Lost,
                    &key,
                    format!("{element} is missing: {}", write.attempt),
                ));
            }
            ExpectedVisibility::NotApplied if is_there => {
                findings.push(Finding::of_key(
                    FindingKind::Surplus,
                    &key,
                    format!("{element} is unexpectedly present: {}", write.attempt),
                ));
            }
            _ => {}
        }
        if is_there {
            applied.push((element, write));
        }
    }
    findings.extend(
        marks.iter().map(|mark| Finding::of_key(FindingKind::Surplus, &key, format!("no client wrote {mark}"))),
    );
    applied
}

fn elements(value: &Value) -> BTreeSet<String> {
    let text = |element: &Value| element.as_str().map_or_else(|| element.to_string(), str::to_owned);
    value.as_array().into_iter().flatten().map(text).collect()
}

/// Checks the keys that all clients write against the batches that were applied. Each batch adds a
/// unique marker to a per-client set, so those sets show which batches were applied.
struct ConcurrentChecker<'l> {
    name: String,
    histories: &'l [&'l ConcurrentHistory],
    reading: &'l Reading,
    applied: BTreeMap<String, &'l ConcurrentWrite>,
}

impl ConcurrentChecker<'_> {
    fn key(&self, data_type: DataType) -> Key {
        (self.name.clone(), data_type)
    }

    fn read(&self, data_type: DataType) -> &Value {
        self.reading.get(&self.key(data_type)).unwrap_or(&Value::Null)
    }

    fn finding(&self, kind: FindingKind, data_type: DataType, message: String) -> Finding {
        Finding::of_key(kind, &self.key(data_type), message)
    }

    /// Describes the write that added `element`, for a violation report.
    fn describe_write(&self, element: &str) -> String {
        let of = |history: &&ConcurrentHistory| {
            let write = history.writes.iter().find(|write| history.element(write.number) == element)?;
            Some(write.attempt.to_string())
        };
        self.histories.iter().find_map(of).unwrap_or_else(|| "no client wrote it".to_owned())
    }

    fn check_counters(&self, findings: &mut Vec<Finding>) {
        let parts = || self.applied.values().map(|write| &write.parts);
        let count: i64 = parts().map(|parts| parts.count as i64).sum();
        let balance: i64 = parts().map(|parts| parts.balance).sum();
        for (data_type, sum) in [(DataType::GCounter, count), (DataType::PnCounter, balance)] {
            let read = self.read(data_type).as_i64().unwrap_or(0);
            if read == sum {
                continue;
            }
            let kind = match data_type {
                DataType::GCounter if read > sum => FindingKind::CountedTwice,
                DataType::GCounter => FindingKind::Lost,
                _ => FindingKind::Wrong,
            };
            let number = self.applied.len();
            findings.push(self.finding(kind, data_type, format!("{read} instead of {sum}, by {number} writes")));
        }
    }

    fn check_sets(&self, findings: &mut Vec<Finding>) {
        let with = |has: fn(&ConcurrentUpdates) -> bool| -> BTreeSet<String> {
            let applied = self.applied.iter().filter(|(_, write)| has(&write.parts));
            applied.map(|(element, _)| element.clone()).collect()
        };
        let (added, paired) = (with(|parts| parts.adds), with(|parts| parts.pair));
        let removed = self.removed();
        let left: BTreeSet<String> = added.difference(&removed).cloned().collect();
        let map = self.read(DataType::Map);
        for (data_type, read, expected) in [
            (DataType::OrSet, elements(self.read(DataType::OrSet)), &left),
            (DataType::RwSet, elements(self.read(DataType::RwSet)), &left),
            (DataType::Map, elements(&map[PAIR[0]]["gset"]), &paired),
            (DataType::Map, elements(&map[PAIR[1]]["gset"]), &paired),
        ] {
            for missing in expected.difference(&read) {
                let message = format!("{missing} is missing from an applied batch: {}", self.describe_write(missing));
                findings.push(self.finding(FindingKind::Torn, data_type, message));
            }
            for surplus in read.difference(expected) {
                let kind = match (removed.contains(surplus), self.describe_write(surplus)) {
                    (true, _) => FindingKind::Resurrected,
                    (false, description) if description == "no client wrote it" => FindingKind::Surplus,
                    (false, _) => FindingKind::Torn,
                };
                findings.push(self.finding(
                    kind,
                    data_type,
                    format!("{surplus} is unexpectedly present: {}", self.describe_write(surplus)),
                ));
            }
        }
    }

    /// Returns the elements that the applied writes removed.
    fn removed(&self) -> BTreeSet<String> {
        let of = |history: &&ConcurrentHistory| {
            let applied =
                history.writes.iter().filter(|write| self.applied.contains_key(&history.element(write.number)));
            applied.filter_map(|write| Some(history.element(write.parts.removes?))).collect::<Vec<_>>()
        };
        self.histories.iter().flat_map(of).collect()
    }

    fn check_numbers(&self, findings: &mut Vec<Finding>) {
        let numbers = || self.applied.values().filter_map(|write| write.parts.number);
        for (data_type, extreme) in [(DataType::MaxRegister, numbers().max()), (DataType::MinRegister, numbers().min())]
        {
            let read = self.read(data_type).as_u64();
            if read != extreme {
                findings.push(self.finding(FindingKind::Wrong, data_type, format!("{read:?} instead of {extreme:?}")));
            }
        }
    }

    /// Checks that no register holds a value that its client later overwrote. The remaining writes
    /// are concurrent, so any of them may have won.
    fn check_registers(&self, findings: &mut Vec<Finding>) {
        let of = |history: &&ConcurrentHistory| {
            let applied = |write: &&ConcurrentWrite| self.applied.contains_key(&history.element(write.number));
            let sets: Vec<&ConcurrentWrite> =
                history.writes.iter().filter(applied).filter(|write| write.parts.sets).collect();
            let replaced: BTreeSet<u64> = sets.iter().filter_map(|write| write.parts.replaces).collect();
            let left = sets.iter().filter(|write| !replaced.contains(&write.number));
            left.map(|write| history.element(write.number)).collect::<Vec<_>>()
        };
        let candidates: BTreeSet<String> = self.histories.iter().flat_map(of).collect();
        let last = self.read(DataType::LwwRegister).as_str().map(str::to_owned);
        let values = elements(self.read(DataType::MvRegister));
        for (data_type, read) in [(DataType::LwwRegister, BTreeSet::from_iter(last)), (DataType::MvRegister, values)] {
            if !read.is_subset(&candidates) || (read.is_empty() && !candidates.is_empty()) {
                let message = format!("{read:?} instead of one or more of {candidates:?}");
                findings.push(self.finding(FindingKind::Wrong, data_type, message));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::soak::write::SoakHost;

    fn attempt(outcome: SoakWriteOutcome) -> SoakWriteAttempt {
        SoakWriteAttempt { host: SoakHost::Lambda, replica: None, at_ms: 2_000, outcome }
    }

    fn confirmed() -> SoakWriteAttempt {
        attempt(SoakWriteOutcome::Confirmed { token: Some("token".to_owned()) })
    }

    fn write(history: &mut ConcurrentHistory, parts: ConcurrentUpdates, attempt: SoakWriteAttempt) {
        let draft = ConcurrentBatch { number: history.next, parts, after: None };
        history.next += 1;
        history.record(draft, attempt);
    }

    /// Builds the histories of two clients. Client 0 added elements 1 and 2, removed 1, and got no
    /// response when adding 3. Client 1 has one confirmed batch that updates most types, and one
    /// rejected batch.
    fn histories() -> [ConcurrentHistory; 2] {
        let mut first = ConcurrentHistory::new(1, 0);
        write(
            &mut first,
            ConcurrentUpdates { adds: true, count: 1, sets: true, ..ConcurrentUpdates::default() },
            confirmed(),
        );
        let second = ConcurrentUpdates {
            adds: true,
            removes: Some(1),
            sets: true,
            replaces: Some(1),
            ..ConcurrentUpdates::default()
        };
        write(&mut first, second, confirmed());
        let doubtful = ConcurrentUpdates { adds: true, count: 7, balance: 3, ..ConcurrentUpdates::default() };
        write(&mut first, doubtful, attempt(SoakWriteOutcome::NoResponse));
        let mut other = ConcurrentHistory::new(1, 1);
        let all = ConcurrentUpdates {
            adds: true,
            count: 10,
            number: Some(5),
            sets: true,
            pair: true,
            ..ConcurrentUpdates::default()
        };
        write(&mut other, all, confirmed());
        write(
            &mut other,
            ConcurrentUpdates { adds: true, ..ConcurrentUpdates::default() },
            attempt(SoakWriteOutcome::Rejected),
        );
        [first, other]
    }

    /// Returns the values expected after the batches in `histories()`, assuming that the batch that
    /// got no response was not applied.
    fn expected_reading() -> Reading {
        let concurrent = |data_type| (common_name(1), data_type);
        Reading::from([
            (("g1.c0.marks".to_owned(), DataType::GSet), json!(["c0-1", "c0-2"])),
            (("g1.c1.marks".to_owned(), DataType::GSet), json!(["c1-1"])),
            (concurrent(DataType::GCounter), json!(11)),
            (concurrent(DataType::OrSet), json!(["c0-2", "c1-1"])),
            (concurrent(DataType::RwSet), json!(["c0-2", "c1-1"])),
            (concurrent(DataType::MaxRegister), json!(5)),
            (concurrent(DataType::MinRegister), json!(5)),
            (concurrent(DataType::LwwRegister), json!("c1-1")),
            (concurrent(DataType::MvRegister), json!(["c0-2", "c1-1"])),
            (concurrent(DataType::Map), json!({"left": {"gset": ["c1-1"]}, "right": {"gset": ["c1-1"]}})),
        ])
    }

    fn found(reading: &Reading) -> Vec<FindingKind> {
        let histories = histories();
        let findings = check(&[&histories[0], &histories[1]], reading, &|_| false);
        findings.into_iter().map(|finding| finding.kind).collect()
    }

    fn with(data_type: DataType, value: Value) -> Reading {
        let mut reading = expected_reading();
        reading.insert((common_name(1), data_type), value);
        reading
    }

    fn with_marks(marks: Value) -> Reading {
        let mut reading = expected_reading();
        reading.insert(("g1.c0.marks".to_owned(), DataType::GSet), marks);
        reading
    }

    #[test]
    fn values_that_match_the_markers_pass() {
        assert_eq!(found(&expected_reading()), []);
        assert_eq!(found(&with(DataType::LwwRegister, json!("c0-2"))), []);
        assert_eq!(found(&with(DataType::MvRegister, json!(["c0-2"]))), []);
    }

    #[test]
    fn write_in_doubt_must_be_atomic() {
        let mut reading = with_marks(json!(["c0-1", "c0-2", "c0-3"]));
        reading.insert((common_name(1), DataType::GCounter), json!(18));
        reading.insert((common_name(1), DataType::PnCounter), json!(3));
        let elements = json!(["c0-2", "c0-3", "c1-1"]);
        reading.insert((common_name(1), DataType::OrSet), elements.clone());
        assert_eq!(found(&reading), [FindingKind::Torn]);
        reading.insert((common_name(1), DataType::RwSet), elements);
        assert_eq!(found(&reading), []);
        // Every batch records its id in a per-client set. `c0-3` is in the `orset` but missing from
        // that per-client set, so the batch was only partly applied.
        assert_eq!(found(&with(DataType::OrSet, json!(["c0-2", "c0-3", "c1-1"]))), [FindingKind::Torn]);
    }

    #[test]
    fn a_lost_element_is_found() {
        assert_eq!(found(&with(DataType::OrSet, json!(["c0-2"]))), [FindingKind::Torn]);
        let of_marks = found(&with_marks(json!(["c0-2"])));
        assert!(of_marks.contains(&FindingKind::Lost), "{of_marks:?}");
    }

    #[test]
    fn doubled_or_lost_increment_is_found() {
        assert_eq!(found(&with(DataType::GCounter, json!(21))), [FindingKind::CountedTwice]);
        assert_eq!(found(&with(DataType::GCounter, json!(10))), [FindingKind::Lost]);
        assert_eq!(found(&with(DataType::PnCounter, json!(1))), [FindingKind::Wrong]);
    }

    #[test]
    fn a_resurrected_element_is_found() {
        assert_eq!(found(&with(DataType::OrSet, json!(["c0-1", "c0-2", "c1-1"]))), [FindingKind::Resurrected]);
        assert_eq!(found(&with(DataType::RwSet, json!(["c0-1", "c0-2", "c1-1"]))), [FindingKind::Resurrected]);
    }

    #[test]
    fn stale_or_lost_register_value_is_found() {
        assert_eq!(found(&with(DataType::LwwRegister, json!("c0-1"))), [FindingKind::Wrong]);
        assert_eq!(found(&with(DataType::MvRegister, json!(["c0-1", "c1-1"]))), [FindingKind::Wrong]);
        assert_eq!(found(&with(DataType::MvRegister, Value::Null)), [FindingKind::Wrong]);
        assert_eq!(found(&with(DataType::MaxRegister, Value::Null)), [FindingKind::Wrong]);
    }

    #[test]
    fn unwritten_or_rejected_element_is_found() {
        assert_eq!(found(&with(DataType::OrSet, json!(["c0-2", "c1-1", "x"]))), [FindingKind::Surplus]);
        let mut reading = expected_reading();
        reading.insert(("g1.c1.marks".to_owned(), DataType::GSet), json!(["c1-1", "c1-2"]));
        assert_eq!(found(&reading)[0], FindingKind::Surplus);
    }

    #[test]
    fn unequal_map_fields_are_found() {
        assert_eq!(torn_pair(&json!({"left": {"gset": ["a"]}, "right": {"gset": ["a"]}})), None);
        assert_eq!(torn_pair(&Value::Null), None);
        assert!(torn_pair(&json!({"left": {"gset": ["a", "b"]}, "right": {"gset": ["a"]}})).is_some());
    }

    #[test]
    fn generated_batches_start_with_their_marker() {
        let (mut history, mut rng) = (ConcurrentHistory::new(1, 0), SimRng::new(1, "concurrent"));
        let mut removals = 0;
        for _ in 0..200 {
            let draft = history.generate(&mut rng);
            let operations = history.operations(&draft);
            assert_eq!(operations[0].name, history.marks_name());
            removals += usize::from(draft.parts.removes.is_some());
            history.record(draft, confirmed());
        }
        assert!(removals > 10, "{removals}");
    }
}
