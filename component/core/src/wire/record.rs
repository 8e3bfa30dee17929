//! Member records: the information that a replica gossips about itself, and its encoding.

use std::rc::Rc;

use crate::config::is_name;
use crate::ids::dot::Era;
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};
use crate::time::Timestamp;

/// The record that a replica gossips about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberRecord {
    /// The replica's name.
    pub name: String,
    /// The replica's incarnation number, which increases with each restart.
    pub incarnation: u64,
    /// Whether this incarnation has shut down gracefully.
    pub left: bool,
    /// The time until which the replica has announced that it stays awake.
    pub awake_until: Timestamp,
    /// The kind of host, followed by a version number that indicates which features the replica can
    /// decode, as in `native+6`.
    pub host: Rc<str>,
    /// The region in which the replica runs.
    pub region: Rc<str>,
    /// The availability zone in which the replica runs.
    pub zone: Rc<str>,
}

impl MemberRecord {
    /// Appends the encoding of the record. Times are relative to the frame's `era`.
    pub fn write(&self, era: Era, out: &mut ByteWriter) {
        out.text(&self.name);
        out.number(zigzag_diff(era.start().0, self.incarnation));
        out.flag(self.left);
        out.number(zigzag_diff(self.incarnation, self.awake_until.0));
        out.text(&self.host);
        out.text(&self.region);
        out.text(&self.zone);
    }

    /// Decodes a record, and checks its strings against the same limits as the configuration.
    pub fn read(era: Era, reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        let name = checked_name(reader.bytes()?)?.to_owned();
        let incarnation = apply_zigzag_diff(era.start().0, reader.number()?);
        Ok(Self {
            name,
            incarnation,
            left: reader.flag()?,
            awake_until: Timestamp(apply_zigzag_diff(incarnation, reader.number()?)),
            host: read_label(reader)?.into(),
            region: read_label(reader)?.into(),
            zone: read_label(reader)?.into(),
        })
    }

    /// Returns a borrowed view of the record with the given bootstrap status.
    pub fn member(&self, complete: bool) -> Member<'_> {
        let Self { name: _, incarnation, left, awake_until, host, region, zone } = self;
        Member { incarnation: *incarnation, left: *left, awake_until: *awake_until, complete, host, region, zone }
    }
}

/// A borrowed view of a member's record and bootstrap status, without its name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member<'a> {
    /// The member's incarnation number, which increases with each restart.
    pub incarnation: u64,
    /// Whether this incarnation has shut down gracefully.
    pub left: bool,
    /// The time until which the member has announced that it stays awake.
    pub awake_until: Timestamp,
    /// Whether the member had finished bootstrapping, as last reported.
    pub complete: bool,
    /// The kind of host, followed by a version number that indicates which features the member can
    /// decode, as in `native+6`.
    pub host: &'a str,
    /// The region in which the member runs.
    pub region: &'a str,
    /// The availability zone in which the member runs.
    pub zone: &'a str,
}

impl Member<'_> {
    /// Converts the view to an owned record with the given name.
    pub fn record(&self, name: &str) -> MemberRecord {
        MemberRecord {
            name: name.to_owned(),
            incarnation: self.incarnation,
            left: self.left,
            awake_until: self.awake_until,
            host: self.host.into(),
            region: self.region.into(),
            zone: self.zone.into(),
        }
    }

    /// Returns the sort key that decides which of two records for one member wins a merge. The
    /// higher incarnation wins, then a record with `left` set, then the later `awake_until`.
    pub fn order(&self) -> (u64, bool, Timestamp) {
        (self.incarnation, self.left, self.awake_until)
    }
}

/// Validates a member name from a frame.
fn checked_name(bytes: &[u8]) -> Result<&str, CodecError> {
    let name = is_name(bytes).then(|| str::from_utf8(bytes).ok()).flatten();
    name.ok_or(CodecError::Malformed("invalid member name"))
}

/// Reads a member's host, region or zone.
pub(super) fn read_label<'a>(reader: &mut ByteReader<'a>) -> Result<&'a str, CodecError> {
    let label = reader.text()?;
    if label.len() <= 32 { Ok(label) } else { Err(CodecError::Malformed("invalid member host, region or zone")) }
}

/// Returns the zigzag encoding of `to - from`, modulo 2^64.
pub(super) fn zigzag_diff(from: u64, to: u64) -> u64 {
    let diff = to.wrapping_sub(from) as i64;
    ((diff << 1) ^ (diff >> 63)) as u64
}

/// Adds a zigzag-encoded difference to `from`. This is the inverse of `zigzag_diff`.
pub(super) fn apply_zigzag_diff(from: u64, diff: u64) -> u64 {
    from.wrapping_add((diff >> 1) ^ (diff & 1).wrapping_neg())
}
