//! A store with a writer of its own, for tests: several sites are replicas without a network.

use crate::config::KeyLimits;
use crate::ids::clock::Stamp;
use crate::ids::dot::WriterId;
use crate::ids::intervals::DotSet;
use crate::ids::observed::Observed;
use crate::refusal::Refusal;
use crate::store::{Range, RemovedTotals, Store, Write};
use crate::time::Timestamp;
use crate::types::once::{Once, Retention};
use crate::types::operation::Operation;
use crate::types::retries::Retried;
use crate::types::{apply, read};
use crate::values::cell::DataType;
use crate::values::json::{self, Json};

/// The key that all tests use.
const NAME: &str = "key";

/// A replica as far as types know one.
pub struct Site {
    /// The state.
    pub store: Store,
    /// What its next write is stamped with.
    pub stamp: Stamp,
    /// The writer of its dots.
    pub writer: WriterId,
}

impl Site {
    /// An empty one; a greater number makes a greater writer.
    pub fn new(writer: u128) -> Self {
        let mut store = Store::new();
        store.removed_totals = RemovedTotals::of(WriterId(writer));
        Self { store, stamp: Stamp(1), writer: WriterId(writer) }
    }

    /// Parses and applies an operation. Gives the dots that it wrote or dropped: none if it wrote nothing.
    pub fn run(&mut self, data_type: DataType, operation: &str) -> Result<DotSet, Refusal> {
        self.run_observing(data_type, operation, None)
    }

    /// The same, where removals take away no more than was observed.
    pub fn run_observing(
        &mut self,
        data_type: DataType,
        operation: &str,
        observed: Option<&Observed>,
    ) -> Result<DotSet, Refusal> {
        self.transact(data_type, operation, observed, None)
    }

    /// Applies an operation as an attempt of a request whose idempotency key is its text.
    pub fn run_once(&mut self, data_type: DataType, operation: &str) {
        let once = Once { key: operation.into(), digest: 1, is_retry: false };
        self.transact(data_type, operation, None, Some(once)).expect("the test gives a good operation");
    }

    /// Merges the attempts that the store reports, as a replica does.
    pub fn merge_attempts(&mut self) {
        for (_, retried) in Retried::take_due(&mut self.store) {
            for cancellation in retried.cancellations(&self.store) {
                let mut write = Write::begin(&mut self.store, self.writer, usize::MAX);
                cancellation.write(&mut write).expect("the store has no limit");
                write.commit();
            }
        }
        self.store.assert_sound();
    }

    fn transact(
        &mut self,
        data_type: DataType,
        operation: &str,
        observed: Option<&Observed>,
        once: Option<Once>,
    ) -> Result<DotSet, Refusal> {
        let Json::Object(members) = json::read(operation).expect("the test gives JSON") else {
            panic!("the test gives an object");
        };
        let operation = Operation::parse(data_type, members, true)?;
        let mut write = Write::begin(&mut self.store, self.writer, usize::MAX).observing(observed);
        apply(&mut write, NAME, data_type, &operation, self.stamp)?;
        once.map_or(Ok(()), |once| {
            once.remember(&mut write, self.stamp, Retention::new(KeyLimits::default(), u64::MAX))
        })?;
        self.stamp = Stamp(self.stamp.0 + 1);
        let dots = write.commit();
        self.store.assert_sound();
        Ok(dots)
    }

    /// Sets its clock, which hides expired entries, and collects them at once.
    pub fn set_time(&mut self, now: Timestamp) {
        self.set_clock(now);
        // The first collection may leave statements for the second.
        self.store.collect_expired(now);
        self.store.collect_expired(now);
        self.store.assert_sound();
    }

    /// Sets its clock without collecting anything, like a replica that cannot read its inbox.
    pub fn set_clock(&mut self, now: Timestamp) {
        self.stamp = self.stamp.max(Stamp::at(now));
        self.store.set_time(now);
    }

    /// The value; `None` if the key does not exist.
    pub fn read(&self, data_type: DataType) -> Option<String> {
        let mut json = String::new();
        let exists = read(&self.store, NAME, data_type, &mut json);
        assert_eq!(exists, !json.is_empty(), "what does not exist appends nothing");
        exists.then_some(json)
    }

    /// Joins all that another site knows.
    pub fn take(&mut self, other: &Self) {
        for piece in other.store.walk_down(Range::ALL, None, usize::MAX) {
            self.store.join(&piece.chunk);
        }
        self.store.assert_sound();
    }

    /// Two sites that have both run the same operations so far.
    pub fn pair(data_type: DataType, operations: &[&str]) -> (Self, Self) {
        let (mut left, mut right) = (Self::new(1), Self::new(2));
        for operation in operations {
            left.run(data_type, operation).expect("the test gives a good operation");
        }
        right.take(&left);
        right.stamp = left.stamp;
        (left, right)
    }

    /// Joins two sites, both ways, and gives the value on which they agree.
    pub fn agree(left: &mut Self, right: &mut Self, data_type: DataType) -> Option<String> {
        left.take(right);
        right.take(left);
        assert_eq!(left.store.root(), right.store.root(), "joined both ways, states are equal");
        let value = left.read(data_type);
        assert_eq!(value, right.read(data_type), "equal states read alike");
        value
    }
}
