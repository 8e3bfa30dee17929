//! The encoding of member lists.
//!
//! A replica that joins a large cluster receives thousands of records. Fields that many members
//! share are therefore sent once, and a list stays encoded in memory and is decoded during
//! iteration.

use crate::config::is_name;
use crate::structures::codec::{CodecError, Reader, Writer};
use crate::time::Timestamp;
use crate::wire::record::{Member, Record, end, read_word, way};

/// An encoded list of members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Each member is encoded as the index of its shared fields (or [`NEW`] and the fields
    /// themselves), then its name, then its incarnation and awake period as differences from the
    /// previous member.
    bytes: Vec<u8>,
}

const READ: &str = "the list was encoded locally or validated";

/// Marks shared fields that follow inline because they have no index yet.
const NEW: u8 = u8::MAX;
/// The maximum number of indexed sets of shared fields. Further sets are repeated for each member.
const PLACES_MAX: usize = NEW as usize;
/// The maximum encoded size of a member: an index and two flags, three labels and a name with their
/// lengths, and two numbers.
const MEMBER_MAX_BYTES: usize = 3 + 3 * 33 + 65 + 2 * 9;

impl Roster {
    /// Encodes members from the iterator for as long as another is certain to fit in `fill_bytes`.
    pub fn fill<'a>(members: &mut impl Iterator<Item = (&'a str, Member<'a>)>, fill_bytes: usize) -> Self {
        let (mut before, mut out) = (Before::default(), Writer::new());
        while out.len() + MEMBER_MAX_BYTES <= fill_bytes
            && let Some((name, member)) = members.next()
        {
            before.write(&mut out, name, member);
        }
        Self { bytes: out.into_bytes() }
    }

    /// Encodes all given records, each paired with its `complete` flag.
    pub fn of<'a>(records: impl IntoIterator<Item = &'a (Record, bool)>) -> Self {
        let members = records.into_iter().map(|(record, complete)| (&*record.name, record.member(*complete)));
        Self::fill(&mut members.into_iter(), usize::MAX)
    }

    /// Returns whether the list has no members.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Decodes the members and their names in list order.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Member<'_>)> + '_ {
        let (mut before, mut reader) = (Before::default(), Reader::new(&self.bytes));
        std::iter::from_fn(move || {
            let (name, member) = (!reader.is_empty()).then(|| before.read(&mut reader).expect(READ))?;
            Some((str::from_utf8(name).expect(READ), member))
        })
    }

    /// Returns the encoded list.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Validates and copies an encoded list.
    pub fn from_bytes(bytes: &[u8]) -> Result<Self, CodecError> {
        let (mut before, mut reader) = (Before::default(), Reader::new(bytes));
        while !reader.is_empty() {
            let (name, _) = before.read(&mut reader)?;
            if !is_name(name) {
                return Err(CodecError::Broken("invalid member name"));
            }
        }
        Ok(Self { bytes: bytes.to_vec() })
    }
}

/// The state that encoding or decoding a member takes from the preceding members.
#[derive(Default)]
struct Before<'a> {
    /// The indexed sets of shared fields, stored as members with zeroed times.
    common: Vec<Member<'a>>,
    incarnation: u64,
    awake_until: u64,
}

impl<'a> Before<'a> {
    fn write(&mut self, out: &mut Writer, name: &str, member: Member<'a>) {
        let common = Member { incarnation: 0, awake_until: Timestamp(0), ..member };
        match self.common.iter().position(|known| *known == common) {
            Some(place) => out.byte(place as u8),
            None => {
                out.byte(NEW);
                out.flag(common.left);
                out.flag(common.complete);
                [common.host, common.region, common.zone].into_iter().for_each(|word| out.text(word));
                self.keep(common);
            }
        }
        out.text(name);
        out.number(way(self.incarnation, member.incarnation));
        out.number(way(self.awake_until, member.awake_until.0));
        (self.incarnation, self.awake_until) = (member.incarnation, member.awake_until.0);
    }

    /// Decodes the next member. The caller must validate its name.
    fn read(&mut self, reader: &mut Reader<'a>) -> Result<(&'a [u8], Member<'a>), CodecError> {
        let common = match reader.byte()? {
            NEW => {
                let (left, complete) = (reader.flag()?, reader.flag()?);
                let (host, region, zone) = (read_word(reader)?, read_word(reader)?, read_word(reader)?);
                let common = Member { incarnation: 0, left, awake_until: Timestamp(0), complete, host, region, zone };
                if self.common.contains(&common) {
                    return Err(CodecError::Broken("duplicate shared member attributes"));
                }
                self.keep(common);
                common
            }
            place => *self
                .common
                .get(usize::from(place))
                .ok_or(CodecError::Broken("invalid reference to shared member attributes"))?,
        };
        let name = reader.bytes()?;
        self.incarnation = end(self.incarnation, reader.number()?);
        self.awake_until = end(self.awake_until, reader.number()?);
        Ok((name, Member { incarnation: self.incarnation, awake_until: Timestamp(self.awake_until), ..common }))
    }

    fn keep(&mut self, common: Member<'a>) {
        if self.common.len() < PLACES_MAX {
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
        fn a_way_leads_where_it_should(from: u64, to: u64, length in 0..1_000_u64) {
            prop_assert_eq!(end(from, way(from, to)), to);
            prop_assert_eq!(way(from, end(from, to)), to, "the encoding is canonical");
            prop_assert!(way(from, from.wrapping_sub(length)) <= 2 * length);
        }
    }

    /// Uses more sets of shared fields than can be indexed, each for two members, with strings of
    /// maximum length.
    #[test]
    fn what_has_no_place_stands_with_each_member() {
        let zones: Vec<String> = (0..2 * (PLACES_MAX + 10)).map(|number| format!("{:032}", number / 2)).collect();
        let name = "n".repeat(64);
        let members = zones.iter().enumerate().map(|(number, zone)| {
            // Alternate the times to get the largest possible differences.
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
        let told = |(name, member): (&str, Member<'_>)| (member.record(name), member.complete);
        let roster = Roster::fill(&mut members.clone(), usize::MAX);
        assert!(roster.iter().map(told).eq(members.clone().map(told)));
        assert_eq!(Roster::from_bytes(roster.as_bytes()), Ok(roster));
        for fill_bytes in [0, MEMBER_MAX_BYTES - 1, MEMBER_MAX_BYTES, 4_096] {
            let mut rest = members.clone();
            let part = Roster::fill(&mut rest, fill_bytes);
            assert!(part.as_bytes().len() <= fill_bytes && part.is_empty() == (fill_bytes < MEMBER_MAX_BYTES));
            assert!(part.iter().map(told).chain(rest.map(told)).eq(members.clone().map(told)), "none is left out");
        }
    }
}
