//! Lists of members in frames. A newcomer of a large cluster receives thousands, so fields that many share are sent
//! once, and a list stays encoded: nobody needs all of its members at once.

use crate::config::is_name;
use crate::structures::codec::{CodecError, Reader, Writer};
use crate::time::Timestamp;
use crate::wire::record::{Member, Record, end, read_word, way};

/// A list of members.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Roster {
    /// Each member is encoded as the number of its shared fields, or [`NEW`] and these fields; then its name; then the
    /// differences of incarnation and lease from the member before.
    bytes: Vec<u8>,
}

const READ: &str = "it was written here, or read to its end";

/// Marks fields that were not sent before.
const NEW: u8 = u8::MAX;
/// The most shared fields with a number. Later ones are repeated for each member.
const PLACES_MAX: usize = NEW as usize;
/// The most bytes of a member: number and two flags, three words and a name with their lengths, and two numbers.
const MEMBER_MAX_BYTES: usize = 3 + 3 * 33 + 65 + 2 * 9;

impl Roster {
    /// Takes members from the front, as many as certainly fit.
    pub fn fill<'a>(members: &mut impl Iterator<Item = (&'a str, Member<'a>)>, fill_bytes: usize) -> Self {
        let (mut before, mut out) = (Before::default(), Writer::new());
        while out.len() + MEMBER_MAX_BYTES <= fill_bytes
            && let Some((name, member)) = members.next()
        {
            before.write(&mut out, name, member);
        }
        Self { bytes: out.into_bytes() }
    }

    /// These members, each with whether it is complete.
    pub fn of<'a>(records: impl IntoIterator<Item = &'a (Record, bool)>) -> Self {
        let members = records.into_iter().map(|(record, complete)| (&*record.name, record.member(*complete)));
        Self::fill(&mut members.into_iter(), usize::MAX)
    }

    /// Whether nobody is in it.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// The members with their names, in the order of the list.
    pub fn iter(&self) -> impl Iterator<Item = (&str, Member<'_>)> + '_ {
        let (mut before, mut reader) = (Before::default(), Reader::new(&self.bytes));
        std::iter::from_fn(move || {
            let (name, member) = (!reader.is_empty()).then(|| before.read(&mut reader).expect(READ))?;
            Some((str::from_utf8(name).expect(READ), member))
        })
    }

    /// Its encoding.
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The list that these bytes are.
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

/// The context of a member: those before it.
#[derive(Default)]
struct Before<'a> {
    /// Their shared fields: members without times.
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

    /// The next member. Its name is yet to be checked.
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
            prop_assert_eq!(way(from, end(from, to)), to, "there is one way");
            prop_assert!(way(from, from.wrapping_sub(length)) <= 2 * length);
        }
    }

    /// More than have places, each of two members, and with the longest of all words.
    #[test]
    fn what_has_no_place_stands_with_each_member() {
        let zones: Vec<String> = (0..2 * (PLACES_MAX + 10)).map(|number| format!("{:032}", number / 2)).collect();
        let name = "n".repeat(64);
        let members = zones.iter().enumerate().map(|(number, zone)| {
            // As far from the last as can be.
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
