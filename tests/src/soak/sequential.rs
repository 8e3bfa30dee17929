//! The sequential workload of the soak test. A *sequence* is a series of writes by one client to
//! keys of all types that share a name.
//!
//! Each write uses `dayfly-after` to wait until its replica has seen all earlier ones, so the
//! result must match a sequential model. Tokens are accumulated through `dayfly-context`, because
//! the last write's token alone would not cover earlier writes at other replicas.
//!
//! A sequence ends when its token cannot hold more writers, or at the first write with an unknown
//! outcome. It therefore has at most two valid final states, and a lost, duplicated or partial
//! write matches neither.

use std::collections::BTreeMap;

use dayfly_core::cell::DataType;
use dayfly_core::dot::WriterId;
use dayfly_core::http::Request;
use serde_json::{Map, Value};

use super::finding::{Finding, FindingKind, Key, Reading};
use super::fleet::ReplicaIdentity;
use super::write::{ExpectedVisibility, SoakWriteAttempt, SoakWriteOutcome};
use crate::simulation::client::write_request;
use crate::simulation::model::ExpectedState;
use crate::simulation::types::{KeyAction, ModelTransaction, SimOperation};

/// The maximum number of writes in a sequence. The limit keeps the
/// sequence's state small.
const STEPS_MAX: usize = 120;
/// The writer id under which the reference model applies all writes, one after another.
const WRITER: WriterId = WriterId(1);
/// The number of recent writes that a violation report lists.
const WRITES_PER_FINDING: usize = 3;

/// One atomic write in a client's sequence of writes, with its outcome.
#[derive(Clone, Debug)]
struct LaneWrite {
    operations: Vec<SimOperation>,
    attempt: SoakWriteAttempt,
}

/// A series of causally ordered writes by one client. The writes go to keys that have the same name
/// but different data types.
#[derive(Clone, Debug)]
pub struct WriteSequence {
    name: String,
    applied: Vec<LaneWrite>,
    doubtful: Option<LaneWrite>,
    token: Option<String>,
    is_full: bool,
}

/// The values of the keys that one write sequence has created. The keys share a name, so they are
/// indexed by data type.
type Values = BTreeMap<DataType, Value>;

impl WriteSequence {
    /// Creates an empty sequence of writes to the keys called `name`, which must be unique.
    pub fn new(name: String) -> Self {
        Self { name, applied: Vec::new(), doubtful: None, token: None, is_full: false }
    }

    /// Returns the name of the keys that this sequence writes. The keys differ only in their data
    /// type.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns whether more writes may be added to this sequence.
    pub fn is_open(&self) -> bool {
        !self.is_full && self.doubtful.is_none() && self.applied.len() < STEPS_MAX
    }

    /// Returns the session token that covers all confirmed writes in this sequence.
    pub fn token(&self) -> Option<&str> {
        self.token.as_deref()
    }

    /// Builds the request for `operations`, causally ordered after the earlier writes in this
    /// sequence.
    pub fn request(&self, operations: &[SimOperation]) -> Request {
        let mut request = write_request(operations);
        if let Some(token) = &self.token {
            request.headers.extend(["dayfly-after", "dayfly-context"].map(|name| (name.to_owned(), token.clone())));
        }
        request
    }

    /// Records the outcome of a write.
    pub fn record(&mut self, operations: Vec<SimOperation>, attempt: SoakWriteAttempt) {
        match &attempt.outcome {
            SoakWriteOutcome::Confirmed { token } => {
                self.token = token.clone().or_else(|| self.token.take());
                self.applied.push(LaneWrite { operations, attempt });
            }
            SoakWriteOutcome::Unconfirmed(_) | SoakWriteOutcome::NoResponse => {
                self.doubtful = Some(LaneWrite { operations, attempt })
            }
            SoakWriteOutcome::Rejected => {}
            SoakWriteOutcome::TokenFull => self.is_full = true,
        }
    }

    /// Returns the expected value of this sequence's key of `data_type` after all confirmed writes,
    /// or `None` if the key should not exist.
    pub fn value(&self, data_type: DataType) -> Option<Value> {
        self.run_model(&self.applied).read(&self.name, data_type)
    }

    /// Checks that the values in `reading` are a valid result of this sequence of writes.
    /// `is_alive` returns whether a replica is guaranteed to have kept the writes that the broker
    /// did not confirm.
    pub fn check(&self, reading: &Reading, is_alive: &dyn Fn(&ReplicaIdentity) -> bool) -> Vec<Finding> {
        let read: Values = self.values(|key| reading.get(&key).cloned());
        let allowed = self.allowed(is_alive);
        if allowed.contains(&read) {
            return Vec::new();
        }
        let differing = |values: &Values| -> Vec<DataType> {
            DataType::ALL.into_iter().filter(|data_type| values.get(data_type) != read.get(data_type)).collect()
        };
        if allowed.len() == 2 && differing(&allowed[0]).iter().all(|of| !differing(&allowed[1]).contains(of)) {
            return vec![self.torn(&allowed, &read)];
        }
        let nearest =
            allowed.iter().min_by_key(|values| differing(values).len()).expect("a sequence has a valid state");
        differing(nearest).into_iter().map(|of| self.finding(of, nearest.get(&of), read.get(&of))).collect()
    }

    fn values(&self, value: impl Fn(Key) -> Option<Value>) -> Values {
        let of = |data_type| Some((data_type, value((self.name.clone(), data_type))?));
        DataType::ALL.into_iter().filter_map(of).collect()
    }

    /// Returns the valid final states. There are two if the last write may or may not be applied:
    /// first the state without it, then the state with it.
    fn allowed(&self, is_alive: &dyn Fn(&ReplicaIdentity) -> bool) -> Vec<Values> {
        let of = |steps: &[LaneWrite]| {
            let view = self.run_model(steps);
            self.values(|(name, data_type)| view.read(&name, data_type))
        };
        let Some(doubtful) = &self.doubtful else { return vec![of(&self.applied)] };
        let with = of(&[&self.applied[..], std::slice::from_ref(doubtful)].concat());
        match doubtful.attempt.outcome.visibility(is_alive) {
            ExpectedVisibility::Applied => vec![with],
            ExpectedVisibility::Either => vec![of(&self.applied), with],
            ExpectedVisibility::NotApplied => vec![of(&self.applied)],
        }
    }

    fn run_model(&self, steps: &[LaneWrite]) -> ExpectedState {
        let mut view = ExpectedState::default();
        let mut next = 1;
        for step in steps {
            let first = next;
            // Use the sequence number as the timestamp too, so that later writes win.
            let mut draft = ModelTransaction::new(&view, WRITER, next, next);
            for operation in &step.operations {
                draft.perform(operation).expect("amounts are small");
            }
            draft.end();
            next = draft.next();
            let (puts, drops) = (std::mem::take(&mut draft.puts), std::mem::take(&mut draft.drops));
            view.write(WRITER, first..next, &puts, &drops);
        }
        view
    }

    /// Reports an atomicity violation: a batch whose outcome is unknown changed some of its keys
    /// but not the others.
    fn torn(&self, allowed: &[Values], read: &Values) -> Finding {
        let doubtful = self.doubtful.as_ref().expect("there are two states");
        let with = |of: &&DataType| allowed[1].get(of) == read.get(of) && allowed[0].get(of) != read.get(of);
        let present: Vec<&str> = DataType::ALL.iter().filter(with).map(|of| of.name()).collect();
        let message = format!("a batch is visible only in {}: {}", present.join(", "), describe(doubtful));
        let (name, data_type) = (self.name.clone(), doubtful.operations[0].data_type);
        Finding::of_key(FindingKind::Torn, &(name, data_type), message)
    }

    fn finding(&self, of: DataType, expected: Option<&Value>, read: Option<&Value>) -> Finding {
        let kind = self.kind(of, expected, read);
        let text = |value: Option<&Value>| value.map_or_else(|| "nothing".to_owned(), Value::to_string);
        let steps = self.applied.iter().chain(&self.doubtful).rev();
        let concerned = steps.filter(|step| step.operations.iter().any(|operation| operation.data_type == of));
        let named: Vec<String> = concerned.take(WRITES_PER_FINDING).map(describe).collect();
        let message = format!("{} instead of {}; last writes: {}", text(read), text(expected), named.join("; "));
        Finding::of_key(kind, &(self.name.clone(), of), message)
    }

    fn kind(&self, of: DataType, expected: Option<&Value>, read: Option<&Value>) -> FindingKind {
        match (expected, read) {
            (Some(_), None) => FindingKind::Lost,
            (None, Some(_)) => FindingKind::Resurrected,
            (Some(Value::Array(expected)), Some(Value::Array(read))) if of != DataType::MvRegister => {
                match expected.iter().any(|element| !read.contains(element)) {
                    true => FindingKind::Lost,
                    false if read.iter().all(|element| self.has_written(of, element)) => FindingKind::Resurrected,
                    false => FindingKind::Surplus,
                }
            }
            (Some(expected), Some(read)) if of == DataType::GCounter => {
                if read.as_u64() > expected.as_u64() {
                    FindingKind::CountedTwice
                } else {
                    FindingKind::Lost
                }
            }
            _ => FindingKind::Wrong,
        }
    }

    /// Returns whether any write in this sequence added `element` to the set of type `of`.
    fn has_written(&self, of: DataType, element: &Value) -> bool {
        let text = element.to_string();
        let adds = |operation: &SimOperation| match &operation.action {
            KeyAction::Add(elements) => operation.data_type == of && elements.contains(&text),
            _ => false,
        };
        self.applied.iter().chain(&self.doubtful).any(|step| step.operations.iter().any(adds))
    }
}

/// Describes a write and its outcome for a violation report.
fn describe(step: &LaneWrite) -> String {
    let operation = |operation: &SimOperation| {
        format!("{} {}", operation.data_type.name(), Value::Object(Map::from_iter(operation.action.to_json())))
    };
    let operations: Vec<String> = step.operations.iter().map(operation).collect();
    format!("{} {}", operations.join(" + "), step.attempt)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::soak::write::SoakHost;

    fn operation(data_type: DataType, action: KeyAction) -> SimOperation {
        SimOperation { name: "sequence".to_owned(), data_type, action }
    }

    fn attempt(outcome: SoakWriteOutcome) -> SoakWriteAttempt {
        SoakWriteAttempt { host: SoakHost::Spin, replica: Some("s1".to_owned()), at_ms: 1_500, outcome }
    }

    fn confirmed() -> SoakWriteAttempt {
        attempt(SoakWriteOutcome::Confirmed { token: Some("token".to_owned()) })
    }

    fn add(element: &str) -> SimOperation {
        operation(DataType::OrSet, KeyAction::Add(vec![format!("\"{element}\"")]))
    }

    /// Returns a series of confirmed writes after which the set contains only `a` (`b` was added
    /// and removed), and the counter and the register are both 2.
    fn sequence() -> WriteSequence {
        let mut sequence = WriteSequence::new("sequence".to_owned());
        sequence.record(vec![add("a"), add("b")], confirmed());
        sequence.record(vec![operation(DataType::OrSet, KeyAction::Remove(vec!["\"b\"".to_owned()]))], confirmed());
        sequence.record(vec![operation(DataType::GCounter, KeyAction::Count(2))], confirmed());
        sequence.record(vec![operation(DataType::LwwRegister, KeyAction::Set("1".to_owned()))], confirmed());
        sequence.record(vec![operation(DataType::LwwRegister, KeyAction::Set("2".to_owned()))], confirmed());
        sequence
    }

    fn reading(values: &[(DataType, Value)]) -> Reading {
        values.iter().map(|(of, value)| (("sequence".to_owned(), *of), value.clone())).collect()
    }

    fn found(sequence: &WriteSequence, set: Value, count: Value, register: Value) -> Vec<FindingKind> {
        let values = [(DataType::OrSet, set), (DataType::GCounter, count), (DataType::LwwRegister, register)];
        let values: Vec<_> = values.into_iter().filter(|(_, value)| !value.is_null()).collect();
        sequence.check(&reading(&values), &|_| false).into_iter().map(|finding| finding.kind).collect()
    }

    #[test]
    fn sequential_result_passes() {
        assert_eq!(found(&sequence(), json!(["a"]), json!(2), json!(2)), []);
    }

    #[test]
    fn violations_are_found_and_classified() {
        let sequence = sequence();
        assert_eq!(found(&sequence, Value::Null, json!(2), json!(2)), [FindingKind::Lost]);
        assert_eq!(found(&sequence, json!(["a", "b"]), json!(2), json!(2)), [FindingKind::Resurrected]);
        assert_eq!(found(&sequence, json!(["a", "x"]), json!(2), json!(2)), [FindingKind::Surplus]);
        assert_eq!(found(&sequence, json!(["a"]), json!(4), json!(2)), [FindingKind::CountedTwice]);
        assert_eq!(found(&sequence, json!(["a"]), json!(1), json!(2)), [FindingKind::Lost]);
        assert_eq!(found(&sequence, json!(["a"]), json!(2), json!(1)), [FindingKind::Wrong]);
        let findings = sequence.check(&reading(&[]), &|_| false);
        assert_eq!(findings.len(), 3, "{findings:?}");
        assert!(findings[0].message.contains("confirmed at 1.500 s by spin (s1)"), "{}", findings[0]);
    }

    #[test]
    fn write_in_doubt_must_be_atomic() {
        let mut sequence = sequence();
        let count = operation(DataType::GCounter, KeyAction::Count(5));
        sequence.record(vec![add("c"), count], attempt(SoakWriteOutcome::NoResponse));
        assert!(!sequence.is_open());
        assert_eq!(found(&sequence, json!(["a"]), json!(2), json!(2)), []);
        assert_eq!(found(&sequence, json!(["a", "c"]), json!(7), json!(2)), []);
        assert_eq!(found(&sequence, json!(["a", "c"]), json!(2), json!(2)), [FindingKind::Torn]);
        assert_eq!(found(&sequence, json!(["a"]), json!(7), json!(2)), [FindingKind::Torn]);
        assert_eq!(found(&sequence, json!(["a", "c"]), json!(12), json!(2)), [FindingKind::CountedTwice]);
    }

    #[test]
    fn unconfirmed_write_must_survive_with_its_replica() {
        let mut sequence = sequence();
        sequence.record(vec![add("c")], attempt(SoakWriteOutcome::Unconfirmed(ReplicaIdentity::Spin { slot: 0 })));
        let without = reading(&[
            (DataType::OrSet, json!(["a"])),
            (DataType::GCounter, json!(2)),
            (DataType::LwwRegister, json!(2)),
        ]);
        assert_eq!(sequence.check(&without, &|_| false), []);
        assert_eq!(sequence.check(&without, &|_| true)[0].kind, FindingKind::Lost);
    }

    #[test]
    fn full_token_closes_the_sequence_unchanged() {
        let mut sequence = sequence();
        sequence.record(vec![add("c")], attempt(SoakWriteOutcome::TokenFull));
        assert!(!sequence.is_open());
        assert_eq!(found(&sequence, json!(["a"]), json!(2), json!(2)), []);
        let headers = sequence.request(&[add("d")]).headers;
        let of = |name: &str| headers.iter().find(|(header, _)| header == name).map(|(_, value)| value.as_str());
        assert_eq!((of("dayfly-after"), of("dayfly-context")), (Some("token"), Some("token")));
    }

    #[test]
    fn rejected_write_must_be_absent() {
        let mut sequence = sequence();
        sequence.record(vec![add("c")], attempt(SoakWriteOutcome::Rejected));
        assert!(sequence.is_open());
        assert_eq!(found(&sequence, json!(["a", "c"]), json!(2), json!(2)), [FindingKind::Surplus]);
    }
}
