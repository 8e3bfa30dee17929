//! Compact storage for the member table, sorted by name.
//!
//! In a large cluster this table dominates a replica's memory. Fields that many members share are
//! therefore stored once, which leaves 21 bytes per member.

use std::cmp::Ordering;

use crate::structures::blocks::{BlockPosition, Blocks};
use crate::time::Timestamp;
use crate::wire::record::Member;

/// The maximum number of members. Further records are counted and dropped.
pub const MEMBERS_MAX: usize = 65_536;

/// The number of bytes of a member's name that are stored inline, enough for a generated name. A
/// longer name takes about 150 bytes of extra memory.
pub(super) const HEAD_BYTES: usize = 11;

#[derive(Clone, Debug, Default)]
pub(super) struct MemberDirectory {
    rows: Blocks<MemberRow, 128>,
    /// The last modified row, used as a search hint. Member lists arrive sorted, so the next lookup
    /// is usually close by.
    hint: BlockPosition,
    pool: SharedFieldPool,
}

#[derive(Clone, Copy, Debug)]
#[repr(Rust, packed)]
struct MemberRow {
    /// The first bytes of the name, padded with zeros. A name never contains a zero byte.
    head: [u8; HEAD_BYTES],
    incarnation: u32,
    /// The low 32 bits of the time until which the member has announced that it will run.
    awake_until: u32,
    /// The index of the member's shared fields.
    common: u16,
}

/// The fields that many members have in common, stored once with a reference count.
#[derive(Clone, Debug, Default)]
struct SharedMemberFields {
    members: u32,
    /// The high 32 bits of the member's incarnation number. That number is a time in milliseconds,
    /// so these bits change only every 50 days.
    incarnation: u64,
    /// The high 32 bits of the time until which the member has announced that it will run.
    awake_until: u64,
    left: bool,
    complete: bool,
    host: String,
    region: String,
    zone: String,
    /// The member's full name if it is too long to store inline, otherwise empty. If it is set,
    /// these fields belong to that member alone.
    long_name: String,
}

const LOWER_HALF: u64 = u32::MAX as u64;

impl SharedMemberFields {
    fn of(member: Member<'_>, long_name: &str) -> Self {
        Self {
            members: 0,
            incarnation: member.incarnation & !LOWER_HALF,
            awake_until: member.awake_until.0 & !LOWER_HALF,
            left: member.left,
            complete: member.complete,
            host: member.host.to_owned(),
            region: member.region.to_owned(),
            zone: member.zone.to_owned(),
            long_name: long_name.to_owned(),
        }
    }

    fn member(&self, incarnation: u32, awake_until: u32) -> Member<'_> {
        Member {
            incarnation: self.incarnation | u64::from(incarnation),
            left: self.left,
            awake_until: Timestamp(self.awake_until | u64::from(awake_until)),
            complete: self.complete,
            host: &self.host,
            region: &self.region,
            zone: &self.zone,
        }
    }
}

/// A slab of reference-counted shared fields.
#[derive(Clone, Debug, Default)]
struct SharedFieldPool {
    all: Vec<SharedMemberFields>,
    free: Vec<u16>,
    /// The indices of the field sets that further members with equal values may share, at most
    /// [`SHARED_MAX`].
    shared: Vec<u16>,
}

const _: () = assert!(MEMBERS_MAX <= 1 << 16, "MEMBERS_MAX is too large for each member to have its own 16-bit index");
/// The maximum number of field sets that members can share, limited because the sets are searched
/// linearly. It allows 64 zones with every combination of the `complete` and `left` flags. Beyond
/// it, each member gets its own copy.
const SHARED_MAX: usize = 256;

impl SharedFieldPool {
    fn get(&self, index: u16) -> &SharedMemberFields {
        &self.all[usize::from(index)]
    }

    /// Returns the index of shared fields that match `member`, or `Err` with new fields to insert.
    fn find(&self, member: Member<'_>, long_name: &str) -> Result<u16, SharedMemberFields> {
        let (incarnation, awake_until) = lower_halves(member);
        let is_match = |index: &u16| self.get(*index).member(incarnation, awake_until) == member;
        let found = self.shared.iter().copied().find(is_match).filter(|_| long_name.is_empty());
        found.ok_or_else(|| SharedMemberFields::of(member, long_name))
    }

    /// Takes a reference to the result of `find`, inserting the fields if they are new. Returns
    /// their index.
    fn acquire(&mut self, found: Result<u16, SharedMemberFields>) -> u16 {
        let index = found.unwrap_or_else(|common| {
            let index = self.free.pop().unwrap_or_else(|| {
                self.all.push(SharedMemberFields::default());
                u16::try_from(self.all.len() - 1).expect("there are at most MEMBERS_MAX")
            });
            if common.long_name.is_empty() && self.shared.len() < SHARED_MAX {
                self.shared.push(index);
            }
            self.all[usize::from(index)] = common;
            index
        });
        self.all[usize::from(index)].members += 1;
        index
    }

    /// Releases a reference to shared fields, and frees the slot if it was the last.
    fn release(&mut self, index: u16) {
        let common = &mut self.all[usize::from(index)];
        common.members -= 1;
        if common.members == 0 {
            *common = SharedMemberFields::default();
            self.free.push(index);
            self.shared.retain(|other| *other != index);
        }
    }
}

fn lower_halves(member: Member<'_>) -> (u32, u32) {
    (member.incarnation as u32, member.awake_until.0 as u32)
}

/// Splits a name into its inline prefix and the full name, which is empty if the prefix holds all
/// of it.
fn parts(name: &str) -> ([u8; HEAD_BYTES], &str) {
    match name.as_bytes().first_chunk() {
        Some(head) => (*head, if name.len() > HEAD_BYTES { name } else { "" }),
        None => {
            let mut head = [0; HEAD_BYTES];
            head[..name.len()].copy_from_slice(name.as_bytes());
            (head, "")
        }
    }
}

/// Loads an inline name as two overlapping words, little-endian to match WebAssembly memory.
fn words(head: [u8; HEAD_BYTES]) -> [u64; 2] {
    let [first, last] = [head.first_chunk(), head.last_chunk()];
    [first, last].map(|word| u64::from_le_bytes(*word.expect("a head has more than eight bytes")))
}

/// Compares two inline names lexicographically.
fn compare(one: [u64; 2], other: [u64; 2]) -> Ordering {
    let word = usize::from(one[0] == other[0]);
    let (one, other) = (one[word], other[word]);
    // Find the offset of the first differing byte. If the words are equal, any byte will do.
    let bits = (one ^ other).trailing_zeros() & !7;
    (one.wrapping_shr(bits) as u8).cmp(&(other.wrapping_shr(bits) as u8))
}

impl MemberDirectory {
    pub fn len(&self) -> usize {
        self.rows.len()
    }

    /// Returns the position of a member, or `Err` with the position at which to insert it. The
    /// position is valid until the next insertion or removal.
    pub fn find(&self, name: &str) -> Result<BlockPosition, BlockPosition> {
        let (head, long_name) = parts(name);
        let sought = words(head);
        self.rows.search_near(self.hint, |row| {
            let order = compare(words(row.head), sought);
            // A short name sorts before the long names of which it is a prefix.
            order.then_with(|| self.pool.get(row.common).long_name.as_str().cmp(long_name))
        })
    }

    /// Returns the host strings of members that have not left, possibly with duplicates.
    pub fn hosts(&self) -> impl Iterator<Item = &str> + '_ {
        self.pool.all.iter().filter(|common| common.members > 0 && !common.left).map(|common| &*common.host)
    }

    pub fn get(&self, name: &str) -> Option<Member<'_>> {
        self.find(name).ok().map(|at| self.at(at))
    }

    pub fn at(&self, at: BlockPosition) -> Member<'_> {
        self.member(self.row(at))
    }

    fn row(&self, at: BlockPosition) -> MemberRow {
        self.rows.get(at).expect("a member was found there")
    }

    fn member(&self, row: MemberRow) -> Member<'_> {
        self.pool.get(row.common).member(row.incarnation, row.awake_until)
    }

    /// Inserts a member at the position that [`Self::find`] returned.
    pub fn insert(&mut self, at: BlockPosition, name: &str, member: Member<'_>) {
        let (head, long_name) = parts(name);
        let (incarnation, awake_until) = lower_halves(member);
        let common = self.pool.acquire(self.pool.find(member, long_name));
        self.rows.insert_at(at, MemberRow { head, incarnation, awake_until, common });
        self.hint = at;
    }

    pub fn set(&mut self, at: BlockPosition, member: Member<'_>) {
        let mut row = self.row(at);
        (row.incarnation, row.awake_until) = lower_halves(member);
        if self.member(row) != member {
            let found = self.pool.find(member, &self.pool.get(row.common).long_name);
            self.pool.release(row.common);
            row.common = self.pool.acquire(found);
        }
        self.rows.replace_at(at, row);
        self.hint = at;
    }

    pub fn set_complete(&mut self, at: BlockPosition, complete: bool) {
        let mut row = self.row(at);
        let member = self.member(row);
        if member.complete != complete {
            let found = self.pool.find(Member { complete, ..member }, &self.pool.get(row.common).long_name);
            self.pool.release(row.common);
            row.common = self.pool.acquire(found);
            self.rows.replace_at(at, row);
        }
        self.hint = at;
    }

    pub fn remove(&mut self, name: &str) {
        if let Ok(at) = self.find(name) {
            self.pool.release(self.rows.remove_at(at).common);
        }
    }

    pub fn retain(&mut self, keep: impl Fn(Member<'_>) -> bool) {
        let Self { rows, pool, .. } = self;
        rows.retain(rows.start(), rows.end(), |row| {
            let stays = keep(pool.get(row.common).member(row.incarnation, row.awake_until));
            if !stays {
                pool.release(row.common);
            }
            stays
        });
    }

    pub fn iter(&self) -> impl Iterator<Item = (&str, Member<'_>)> + '_ {
        self.rows.slices().flatten().map(|row| (self.name(row), self.member(*row)))
    }

    fn name<'a>(&'a self, row: &'a MemberRow) -> &'a str {
        let long_name = &self.pool.get(row.common).long_name;
        if !long_name.is_empty() {
            return long_name;
        }
        let len = row.head.iter().position(|byte| *byte == 0).unwrap_or(HEAD_BYTES);
        str::from_utf8(&row.head[..len]).expect("names are valid UTF-8")
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    /// Creates a member whose fields derive from `number`, so that equal numbers share fields.
    fn member(number: u64, zone: &str) -> Member<'_> {
        Member {
            incarnation: number.rotate_left(7),
            left: number.is_multiple_of(5),
            awake_until: Timestamp(number),
            complete: number.is_multiple_of(3),
            host: "native",
            region: "",
            zone,
        }
    }

    proptest! {
        /// The table behaves like a `BTreeMap` under any sequence of insertions, updates and
        /// removals.
        #[test]
        fn behaves_like_a_map(
            steps in prop::collection::vec((0..400_u64, 0..5_u8, prop_oneof![0..9_u64, any::<u64>()]), 0..1_000),
        ) {
            let (mut directory, mut map) = (MemberDirectory::default(), BTreeMap::new());
            for (number, act, content) in steps {
                let name = format!("{:0width$}", number, width = 1 + number as usize % 20);
                match act {
                    0 => {
                        directory.remove(&name);
                        map.remove(&name);
                    }
                    1 if number % 16 == 0 => {
                        directory.retain(|member| member.awake_until.0 % 3 > 0);
                        map.retain(|_, (content, _, _)| *content % 3 > 0);
                    }
                    2 => {
                        if let Ok(at) = directory.find(&name) {
                            directory.set_complete(at, content % 2 == 0);
                        }
                        map.entry(name).and_modify(|(_, _, complete)| *complete = content % 2 == 0);
                    }
                    _ => {
                        let zone = format!("{}", content % 1_000);
                        match directory.find(&name) {
                            Ok(at) => directory.set(at, member(content, &zone)),
                            Err(at) => directory.insert(at, &name, member(content, &zone)),
                        }
                        map.insert(name, (content, zone, content % 3 == 0));
                    }
                }
                prop_assert_eq!(directory.len(), map.len());
                let SharedFieldPool { all, free, shared } = &directory.pool;
                prop_assert!(shared.len() <= SHARED_MAX);
                prop_assert_eq!(all.iter().map(|common| common.members as usize).sum::<usize>(), map.len());
                prop_assert_eq!(all.iter().filter(|common| common.members == 0).count(), free.len());
            }
            let expected: Vec<(&str, Member<'_>)> = map
                .iter()
                .map(|(name, (content, zone, complete))| (&**name, Member { complete: *complete, ..member(*content, zone) }))
                .collect();
            prop_assert!(expected.iter().all(|(name, member)| directory.get(name) == Some(*member)));
            prop_assert!(directory.iter().eq(expected));
        }
    }

    #[test]
    fn row_takes_21_bytes() {
        assert_eq!(size_of::<MemberRow>(), 21);
    }
}
