//! The encoding of member lists.
//!
//! A replica that joins a large cluster receives thousands of records. Fields that many members
//! share are therefore sent once, and a list stays encoded in memory and is decoded during
//! iteration.

use crate::config::is_name;
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};
use crate::time::Timestamp;
use crate::wire::record::{Member, MemberRecord, apply_zigzag_diff, read_label, zigzag_diff};

/// An encoded list of members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Each member starts with the fields that many members share: host, region, zone and status
    /// flags. These are encoded as the index of an earlier identical set, or as [`NEW`] followed by
    /// the fields. Then come the name, and `incarnation` and `awake_until` as differences from the
    /// previous member.
    bytes: Vec<u8>,
}

const READ: &str = "the member list must decode, because it was encoded locally or validated on receipt";

/// Marks a member whose host, region, zone and flags are written out in full. Otherwise, this byte
/// is the index of an identical combination earlier in the list.
const NEW: u8 = u8::MAX;
/// The maximum number of distinct combinations of host, region, zone and flags that get an index.
/// Further combinations are written in full for each member.
const INDEXED_MAX: usize = NEW as usize;
/// The maximum encoded size of a member: an index byte and two flags; the host, region, zone and
/// name, each with a length byte; and the `incarnation` and `awake_until` numbers.
const MEMBER_MAX_BYTES: usize = 3 + 3 * 33 + 65 + 2 * 9;

impl Roster {
    /// Encodes members from the iterator, and stops when one more member could make the encoding
    /// exceed `fill_bytes`.
    pub fn fill<'a>(members: &mut impl Iterator<Item = (&'a str, Member<'a>)>, fill_bytes: usize) -> Self {
        let (mut context, mut out) = (RosterContext::default(), ByteWriter::new());
        while out.len() + MEMBER_MAX_BYTES <= fill_bytes
            && let Some((name, member)) = members.next()
        {
            context.write(&mut out, name, member);
        }
        Self { bytes: out.into_bytes() }
    }

    /// Encodes all given records. Each is paired with whether that member has finished
    /// bootstrapping.
    pub fn of<'a>(records: impl IntoIterator<Item = &'a (MemberRecord, bool)>) -> Self {
        let members = records.into_iter().map(|(record, complete)| (&*record.name, record.member(*complete)));
        Self::fill(&mut members.into_iter(), usize::MAX)
    }

    /// Returns whether the list has no members.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Decodes the members and their names in list order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Member<'_>)> + '_ {
        let (mut context, mut reader) = (RosterContext::default(), ByteReader::new(&self.bytes));
        std::iter::from_fn(move || {
            let (name, member) = (!reader.is_empty()).then(|| context.read(&mut reader).expect(READ))?;
            Some((str::from_utf8(name).expect(READ), member))
        })
    }

    /// Returns the encoded list.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Validates and copies an encoded list.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CodecError> {
        let (mut context, mut reader) = (RosterContext::default(), ByteReader::new(bytes));
        while !reader.is_empty() {
            let (name, _) = context.read(&mut reader)?;
            if !is_name(name) {
                return Err(CodecError::Malformed("invalid member name"));
            }
        }
        Ok(Self { bytes: bytes.to_vec() })
    }
}

/// The state carried from one member to the next while encoding or decoding a list.
#[derive(Default)]
struct RosterContext<'a> {
    /// The combinations of host, region, zone and flags seen so far, which later members refer to
    /// by index. Each is stored as a `Member` with zero `incarnation` and `awake_until`.
    common: Vec<Member<'a>>,
    incarnation: u64,
    awake_until: u64,
}

impl<'a> RosterContext<'a> {
    fn write(&mut self, out: &mut ByteWriter, name: &str, member: Member<'a>) {
        let common = Member { incarnation: 0, awake_until: Timestamp(0), ..member };
        match self.common.iter().position(|known| *known == common) {
            Some(index) => out.byte(index as u8),
            None => {
                out.byte(NEW);
                out.flag(common.left);
                out.flag(common.complete);
                [common.host, common.region, common.zone].into_iter().for_each(|word| out.text(word));
                self.keep(common);
            }
        }
        out.text(name);
        out.number(zigzag_diff(self.incarnation, member.incarnation));
        out.number(zigzag_diff(self.awake_until, member.awake_until.0));
        (self.incarnation, self.awake_until) = (member.incarnation, member.awake_until.0);
    }

    /// Decodes the next member. The caller must validate its name.
    fn read(&mut self, reader: &mut ByteReader<'a>) -> Result<(&'a [u8], Member<'a>), CodecError> {
        let common = match reader.byte()? {
            NEW => {
                let (left, complete) = (reader.flag()?, reader.flag()?);
                let (host, region, zone) = (read_label(reader)?, read_label(reader)?, read_label(reader)?);
                let common = Member { incarnation: 0, left, awake_until: Timestamp(0), complete, host, region, zone };
                if self.common.contains(&common) {
                    return Err(CodecError::Malformed("duplicate shared member attributes"));
                }
                self.keep(common);
                common
            }
            index => *self.common.get(usize::from(index)).ok_or(CodecError::Malformed(
                "a member list has an out-of-range index into its table of shared attributes",
            ))?,
        };
        let name = reader.bytes()?;
        self.incarnation = apply_zigzag_diff(self.incarnation, reader.number()?);
        self.awake_until = apply_zigzag_diff(self.awake_until, reader.number()?);
        Ok((name, Member { incarnation: self.incarnation, awake_until: Timestamp(self.awake_until), ..common }))
    }

    fn keep(&mut self, common: Member<'a>) {
        if self.common.len() < INDEXED_MAX {
            self.common.push(common);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn zigzag_diff_round_trips(from: u64, to: u64, length in 0..1_000_u64) {
            prop_assert_eq!(apply_zigzag_diff(from, zigzag_diff(from, to)), to);
            prop_assert_eq!(zigzag_diff(from, apply_zigzag_diff(from, to)), to, "the encoding is canonical");
            prop_assert!(zigzag_diff(from, from.wrapping_sub(length)) <= 2 * length);
        }
    }

    /// Encodes more combinations of host, region and zone than the format can index. Each
    /// combination is used by two members, and all strings have maximum length.
    #[test]
    fn unindexed_fields_are_repeated_per_member() {
        let zones: Vec<String> = (0..2 * (INDEXED_MAX + 10)).map(|number| format!("{:032}", number / 2)).collect();
        let name = "n".repeat(64);
        let members = zones.iter().enumerate().map(|(number, zone)| {
            // Alternate between distant timestamps. Each is encoded as the difference from the
            // previous member's, so this maximizes the encoded size.
            let time = if number % 2 == 0 { 0 } else { u64::MAX / 2 };
            let (left, complete) = (false, true);
            let member = Member {
                incarnation: time,
                left,
                awake_until: Timestamp(time),
                complete,
                host: zone,
                region: zone,
                zone,
            };
            (&*name, member)
        });
        let to_record = |(name, member): (&str, Member<'_>)| (member.record(name), member.complete);
        let roster = Roster::fill(&mut members.clone(), usize::MAX);
        assert!(roster.iter().map(to_record).eq(members.clone().map(to_record)));
        assert_eq!(Roster::from_bytes(roster.as_bytes()), Ok(roster));
        for fill_bytes in [0, MEMBER_MAX_BYTES - 1, MEMBER_MAX_BYTES, 4_096] {
            let mut rest = members.clone();
            let part = Roster::fill(&mut rest, fill_bytes);
            assert!(part.as_bytes().len() <= fill_bytes && part.is_empty() == (fill_bytes < MEMBER_MAX_BYTES));
            assert!(
                part.iter().map(to_record).chain(rest.map(to_record)).eq(members.clone().map(to_record)),
                "none is left out"
            );
        }
    }
}
