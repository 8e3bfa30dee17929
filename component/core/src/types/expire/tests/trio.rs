//! Three replicas whose writes are delivered one at a time, for races that need a third party.

use super::START_MS;
use crate::ids::dot::{Seq, WriterId};
use crate::ids::intervals::DotSet;
use crate::ids::observed::ObservedContext;
use crate::store::GRACE_MS;
use crate::time::Timestamp;
use crate::types::expires_at;
use crate::types::test_replica::TestReplica;
use crate::values::cell::DataType;
use crate::wire::chunk::Chunk;

/// Three replicas with one key. All times are in seconds, and replica 0 has the oldest writer.
pub struct Trio {
    pub replicas: [TestReplica; 3],
    /// The delta of each replica's latest request.
    deltas: [Option<Chunk>; 3],
    data_type: DataType,
}

/// Returns the JSON members of an `expire` of the whole key.
pub fn expire_in(seconds: u64) -> String {
    format!(r#""expire":true,"expires_in":{seconds}"#)
}

impl Trio {
    pub fn new(data_type: DataType) -> Self {
        println!("{data_type:?}");
        let writer = |number: u64| WriterId::generate(Timestamp(START_MS), &mut || number << 32).with_generations();
        let replicas = [1, 2, 3].map(|number| TestReplica::new(writer(number).0));
        let mut trio = Self { replicas, deltas: Default::default(), data_type };
        trio.at(0);
        trio
    }

    /// Sets all clocks.
    pub fn at(&mut self, seconds: u64) -> &mut Self {
        self.clock(0, seconds).clock(1, seconds).clock(2, seconds)
    }

    pub fn clock(&mut self, replica: usize, seconds: u64) -> &mut Self {
        self.replicas[replica].set_clock(Timestamp(START_MS + 1_000 * seconds));
        self
    }

    pub fn run(&mut self, replica: usize, members: &str) -> &mut Self {
        let dots = self.replicas[replica].run(self.data_type, &format!("{{{members}}}")).unwrap();
        self.keep_delta(replica, &dots)
    }

    /// Like `run`, with an idempotency key. Equal `members` are attempts of one request.
    pub fn attempt(&mut self, replica: usize, members: &str) -> &mut Self {
        let dots = self.replicas[replica].run_idempotent(self.data_type, &format!("{{{members}}}"));
        self.keep_delta(replica, &dots)
    }

    /// Like `run`, for a client that has read only the writes of the replica `read`.
    pub fn run_observing(&mut self, replica: usize, members: &str, read: usize) -> &mut Self {
        let TestReplica { store, writer, .. } = &self.replicas[read];
        let (_, last) = store.seen(*writer).unwrap().iter().last().unwrap();
        let observed = ObservedContext { writers: [(*writer, Seq(last))].into(), ..ObservedContext::default() };
        let dots = self.replicas[replica].run_observing(self.data_type, &format!("{{{members}}}"), Some(&observed));
        self.keep_delta(replica, &dots.unwrap())
    }

    fn keep_delta(&mut self, replica: usize, dots: &DotSet) -> &mut Self {
        self.deltas[replica] = Some(self.replicas[replica].store.extract(dots));
        self
    }

    /// Returns the JSON members of a write of `number`. A map counts it in the field `n`.
    pub fn writing(&self, number: u64) -> String {
        match self.data_type {
            DataType::Map => format!(r#""update":{{"n":{{"type":"gcounter","increment":{number}}}}}"#),
            it if it.is_counter() => format!(r#""increment":{number}"#),
            it if it.is_set() => format!(r#""add":[{number}]"#),
            _ => format!(r#""set":{number}"#),
        }
    }

    pub fn write(&mut self, replica: usize, number: u64) -> &mut Self {
        self.run(replica, &self.writing(number))
    }

    /// Writes `number` and sets a TTL: that of the whole key for a set or map, else the item's.
    pub fn write_for(&mut self, replica: usize, number: u64, seconds: u64) -> &mut Self {
        if self.data_type.is_set() || self.data_type == DataType::Map {
            return self.write(replica, number).expire(replica, seconds);
        }
        self.run(replica, &format!(r#"{},"expires_in":{seconds}"#, self.writing(number)))
    }

    /// Writes `number` with `ttl_if_none`, as a rate limiter does.
    pub fn hit(&mut self, replica: usize, number: u64, seconds: u64) -> &mut Self {
        self.run(replica, &format!(r#"{},"expires_in":{seconds},"ttl_if_none":true"#, self.writing(number)))
    }

    pub fn expire(&mut self, replica: usize, seconds: u64) -> &mut Self {
        self.run(replica, &expire_in(seconds))
    }

    pub fn delete(&mut self, replica: usize) -> &mut Self {
        self.run(replica, super::DELETE)
    }

    /// Delivers only the latest request of `from`.
    pub fn send(&mut self, from: usize, to: usize) -> &mut Self {
        self.replicas[to].store.join(self.deltas[from].as_ref().unwrap());
        self.finish_delivery(from, to)
    }

    /// Delivers the whole state of `from`.
    pub fn sync(&mut self, from: usize, to: usize) -> &mut Self {
        let [sender, receiver] = self.replicas.get_disjoint_mut([from, to]).unwrap();
        receiver.merge_from(sender);
        self.finish_delivery(from, to)
    }

    /// Advances the receiver's logical clock and makes its corrections, as a real replica does.
    fn finish_delivery(&mut self, from: usize, to: usize) -> &mut Self {
        let [sender, receiver] = self.replicas.get_disjoint_mut([from, to]).unwrap();
        receiver.stamp = receiver.stamp.max(sender.stamp);
        receiver.merge_attempts();
        receiver.capture();
        self
    }

    /// Delivers everything to replica 0, and then its state to the others.
    pub fn merge(&mut self) -> &mut Self {
        self.sync(1, 0).sync(2, 0).sync(0, 1).sync(0, 2)
    }

    /// Collects what had expired a grace period ago.
    pub fn collect(&mut self, replica: usize) -> &mut Self {
        let collector = &mut self.replicas[replica];
        collector.store.collect_expired(Timestamp(collector.store.now().0 - GRACE_MS));
        collector.merge_attempts();
        self
    }

    /// Returns the numbers that replica 0 shows. Those of a counter are the powers of two in its
    /// value, so that one test can check several types.
    pub fn numbers(&self) -> Vec<u64> {
        let json = self.value().unwrap_or_default();
        let numbers = json.split(|it: char| !it.is_ascii_digit()).filter_map(|digits| digits.parse().ok());
        let powers = |sum: u64| (0..u64::BITS).map(|bit| 1 << bit).filter(move |power| sum & power != 0);
        let mut numbers: Vec<u64> = numbers.flat_map(powers).collect();
        numbers.sort_unstable();
        numbers
    }

    /// Returns the value at replica 0.
    pub fn value(&self) -> Option<String> {
        self.replicas[0].read(self.data_type)
    }

    /// Returns the deadline that replica 0 reports.
    pub fn deadline(&self) -> Option<u64> {
        expires_at(&self.replicas[0].store, "key", self.data_type).map(|at| (at.0 - START_MS) / 1_000)
    }
}
