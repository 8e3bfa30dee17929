//! The stamps that identify stored values: `INSTANCE-COUNTER-crcCHECKSUM`, all in hexadecimal.
//!
//! The checksum is the value's CRC-32. Versions before 0.4 omit and ignore it. It is part of the
//! key, so that they can read the value, and so that no damage to a value can hide its checksum.

use std::collections::BTreeMap;

use super::keys;

const CHECKSUM_MARK: &str = "-crc";
const CHECKSUM_DIGITS: usize = 8;

/// Returns the stamp of a value.
pub(super) fn of_value(id: &str, value: &[u8]) -> String {
    format!("{id}{CHECKSUM_MARK}{}", checksum(value))
}

/// Returns whether a value matches the checksum in its key, or the key has none.
pub(super) fn is_intact(key: &str, value: &[u8]) -> bool {
    keys::stamp(key).split_once(CHECKSUM_MARK).is_none_or(|(_, rest)| rest.starts_with(&checksum(value)))
}

fn checksum(value: &[u8]) -> String {
    format!("{:0CHECKSUM_DIGITS$x}", crc32fast::hash(value))
}

/// The part of a delta's key that identifies it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DeltaStamp(pub String);

impl DeltaStamp {
    /// Returns the id of the instance that stored the delta.
    pub fn instance(&self) -> &str {
        self.0.split('-').next().unwrap_or_default()
    }

    /// Returns whether that instance's replica had finished bootstrapping.
    pub fn is_from_complete_replica(&self) -> bool {
        self.0.ends_with(keys::COMPLETE_MARK)
    }
}

/// How many instances [`ReceivedStamps`] remembers. Beyond that, it starts again.
const INSTANCES_MAX: usize = 1_024;

/// The latest stamp in the frames of each instance. A replica that has received those frames has
/// the writes in that instance's earlier values.
#[derive(Clone, Debug, Default)]
pub struct ReceivedStamps(BTreeMap<String, u64>);

impl ReceivedStamps {
    /// Records the stamp of a received frame.
    pub fn note(&mut self, stamp: &DeltaStamp) {
        if self.0.len() >= INSTANCES_MAX {
            self.0.clear();
        }
        self.0.extend(parse(&stamp.0).map(|(instance, counter)| (instance.to_owned(), counter)));
    }

    pub(super) fn covers(&self, stamp: &str) -> bool {
        parse(stamp).is_some_and(|(instance, counter)| self.0.get(instance).is_some_and(|latest| counter <= *latest))
    }
}

fn parse(stamp: &str) -> Option<(&str, u64)> {
    let mut fields = stamp.split('-');
    Some((fields.next()?, u64::from_str_radix(fields.next()?, 16).ok()?))
}
