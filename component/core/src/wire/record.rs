//! The record of a replica, as it gossips it, and as others know it.

use std::rc::Rc;

use crate::config::is_name;
use crate::ids::dot::Era;
use crate::structures::codec::{CodecError, Reader, Writer};
use crate::time::Timestamp;

/// The record that a replica gossips about itself.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// Its name.
    pub name: String,
    /// Which of its lives.
    pub incarnation: u64,
    /// It has said farewell in this life.
    pub left: bool,
    /// Until when it is awake.
    pub awake_until: Timestamp,
    /// Kind of host.
    pub host: Rc<str>,
    /// Region.
    pub region: Rc<str>,
    /// Zone.
    pub zone: Rc<str>,
}

impl Record {
    /// Appends the record, in a frame of this era.
    pub fn write(&self, era: Era, out: &mut Writer) {
        out.text(&self.name);
        out.number(way(era.start().0, self.incarnation));
        out.flag(self.left);
        out.number(way(self.incarnation, self.awake_until.0));
        out.text(&self.host);
        out.text(&self.region);
        out.text(&self.zone);
    }

    /// Reads a record; texts are within the bounds of the configuration.
    pub fn read(era: Era, reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let name = checked_name(reader.bytes()?)?.to_owned();
        let incarnation = end(era.start().0, reader.number()?);
        Ok(Self {
            name,
            incarnation,
            left: reader.flag()?,
            awake_until: Timestamp(end(incarnation, reader.number()?)),
            host: read_word(reader)?.into(),
            region: read_word(reader)?.into(),
            zone: read_word(reader)?.into(),
        })
    }

    /// The same as others know it. `complete`: whether it is complete.
    pub fn member(&self, complete: bool) -> Member<'_> {
        let Self { name: _, incarnation, left, awake_until, host, region, zone } = self;
        Member { incarnation: *incarnation, left: *left, awake_until: *awake_until, complete, host, region, zone }
    }
}

/// A member as this replica knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Member<'a> {
    /// Which of its lives.
    pub incarnation: u64,
    /// It has said farewell in this life.
    pub left: bool,
    /// Until when it is awake.
    pub awake_until: Timestamp,
    /// Whether it was complete when last heard.
    pub complete: bool,
    /// Kind of host.
    pub host: &'a str,
    /// Region.
    pub region: &'a str,
    /// Zone.
    pub zone: &'a str,
}

impl Member<'_> {
    /// Its own record.
    pub fn record(&self, name: &str) -> Record {
        Record {
            name: name.to_owned(),
            incarnation: self.incarnation,
            left: self.left,
            awake_until: self.awake_until,
            host: self.host.into(),
            region: self.region.into(),
            zone: self.zone.into(),
        }
    }

    /// The order of the join: a later incarnation, then a farewell, then a longer lease.
    pub fn order(&self) -> (u64, bool, Timestamp) {
        (self.incarnation, self.left, self.awake_until)
    }
}

/// A name as it stands in a frame.
fn checked_name(bytes: &[u8]) -> Result<&str, CodecError> {
    let name = is_name(bytes).then(|| str::from_utf8(bytes).ok()).flatten();
    name.ok_or(CodecError::Broken("invalid member name"))
}

/// Reads a member's host, region or zone.
pub(super) fn read_word<'a>(reader: &mut Reader<'a>) -> Result<&'a str, CodecError> {
    let word = reader.text()?;
    if word.len() <= 32 { Ok(word) } else { Err(CodecError::Broken("invalid member host, region or zone")) }
}

/// The difference of two numbers, modulo 2^64, in zigzag encoding.
pub(super) fn way(from: u64, to: u64) -> u64 {
    let way = to.wrapping_sub(from) as i64;
    ((way << 1) ^ (way >> 63)) as u64
}

/// The number at this difference.
pub(super) fn end(from: u64, way: u64) -> u64 {
    from.wrapping_add((way >> 1) ^ (way & 1).wrapping_neg())
}
