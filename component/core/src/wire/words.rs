//! Dots in a few bytes each, for replicas that know nearly the same writers.
//!
//! A word has the sequence number of a dot and a *tag* for its writer: a hash of the id. Tags can collide, or be
//! unknown to the reader, so a list of words has a check over the full ids.

use crate::ids::digest::mix;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::structures::codec::{CodecError, Reader, Writer};
use crate::wire::brief::check_of;

/// The most bits of a number: [`crate::wire::chunk::SEQ_END`].
const SEQ_BITS_MAX: u32 = 36;
/// Few, but the first dots of a writer soon have followers.
const SEQ_BITS_MIN: u32 = 8;
const TAG_BITS_MAX: u32 = 27;
/// With 1,000 writers, some two share a tag of so many bits in 4 of 10 states, but one of 20 given writers does in 1 of 50.
const TAG_BITS_MIN: u32 = 20;

/// The bits of sequence number and tag in a word. One more bit marks the greatest sequence number seen of a writer, its
/// *tail*.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Layout {
    seq_bits: u32,
    tag_bits: u32,
}

/// What a word says.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Item {
    /// The tag of the writer.
    pub tag: u32,
    /// Whether it is a tail, and not a live dot.
    pub is_tail: bool,
    /// The dot's number.
    pub seq: u64,
}

impl Layout {
    /// Has room for any dot.
    pub const WIDE: Self = Self { seq_bits: SEQ_BITS_MAX, tag_bits: TAG_BITS_MAX };

    /// The shortest layout with so many bits for sequence numbers. `None`: that is out of bounds.
    pub fn of_bits(seq_bits: u8) -> Option<Self> {
        let seq_bits = u32::from(seq_bits);
        let bytes = (seq_bits + 1 + TAG_BITS_MIN).div_ceil(8);
        let tag_bits = (8 * bytes).saturating_sub(1 + seq_bits).min(TAG_BITS_MAX);
        (1..=SEQ_BITS_MAX).contains(&seq_bits).then_some(Self { seq_bits, tag_bits })
    }

    /// For sequence numbers up to at least twice this one, since the other side may have seen more.
    pub fn for_seqs_to(greatest: u64) -> Self {
        let bits = (u64::BITS - greatest.leading_zeros() + 1).max(SEQ_BITS_MIN);
        let bytes = (bits + 1 + TAG_BITS_MIN).div_ceil(8);
        Self::of_bits((8 * bytes - 1 - TAG_BITS_MIN).min(SEQ_BITS_MAX) as u8).expect("the bits are within the bounds")
    }

    /// Whether there is room for this number.
    pub fn has_room_for(self, seq: u64) -> bool {
        seq >> self.seq_bits == 0
    }

    /// How many bytes a word has.
    pub fn word_bytes(self) -> usize {
        (self.tag_bits + 1 + self.seq_bits).div_ceil(8) as usize
    }

    /// The tag of a writer.
    pub fn tag(self, writer: WriterId) -> u32 {
        (mix(writer.0 as u64) >> (u64::BITS - self.tag_bits)) as u32
    }

    /// The word of an item.
    pub fn word(self, Item { tag, is_tail, seq }: Item) -> u64 {
        u64::from(tag) << (self.seq_bits + 1) | u64::from(is_tail) << self.seq_bits | seq
    }

    /// What a word says.
    pub fn item(self, word: u64) -> Item {
        let seq = word & ((1 << self.seq_bits) - 1);
        Item { tag: (word >> (self.seq_bits + 1)) as u32, is_tail: word >> self.seq_bits & 1 == 1, seq }
    }

    /// Appends it.
    pub fn write(self, out: &mut Writer) {
        out.byte(self.seq_bits as u8);
    }

    /// Reads what [`Self::write`] wrote.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        Self::of_bits(reader.byte()?).ok_or(CodecError::Broken("invalid layout of short dots"))
    }
}

/// A list of dots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Words {
    layout: Layout,
    words: Vec<u64>,
    /// Over the full ids of the writers.
    check: u32,
}

impl Words {
    /// These dots, which must fit the layout.
    pub fn of(layout: Layout, dots: &[Dot]) -> Self {
        let word = |dot: &Dot| layout.word(Item { tag: layout.tag(dot.writer), is_tail: false, seq: dot.seq.0 });
        Self { layout, words: dots.iter().map(word).collect(), check: check_of(writers_of(dots)) }
    }

    /// The layout of the words.
    pub fn layout(&self) -> Layout {
        self.layout
    }

    /// The dots in the same order, if `find` gives the right writer for each tag.
    pub fn resolve(&self, mut find: impl FnMut(u32) -> Option<WriterId>) -> Option<Vec<Dot>> {
        let dot = |word: &u64| {
            let item = self.layout.item(*word);
            Some(Dot { writer: find(item.tag)?, seq: Seq(item.seq) })
        };
        let dots: Vec<Dot> = self.words.iter().map(dot).collect::<Option<_>>()?;
        (check_of(writers_of(&dots)) == self.check).then_some(dots)
    }

    /// Appends them.
    pub fn write(&self, out: &mut Writer) {
        self.layout.write(out);
        let mut column = Writer::new();
        self.words.iter().for_each(|word| column.raw(&word.to_le_bytes()[..self.layout.word_bytes()]));
        out.column(column);
        out.raw(&self.check.to_le_bytes());
    }

    /// Reads what [`Self::write`] wrote.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let layout = Layout::read(reader)?;
        let column = reader.bytes()?.chunks(layout.word_bytes());
        let words = column.map(|bytes| {
            let mut word = [0; size_of::<u64>()];
            word[..bytes.len()].copy_from_slice(bytes);
            let word = u64::from_le_bytes(word);
            let is_dot = bytes.len() == layout.word_bytes() && layout.word(layout.item(word)) == word;
            let is_live = !layout.item(word).is_tail && layout.item(word).seq > 0;
            (is_dot && is_live).then_some(word).ok_or(CodecError::Broken("invalid short dot"))
        });
        let words = words.collect::<Result<_, _>>()?;
        let check = u32::from_le_bytes(reader.take(4)?.try_into().expect("4 bytes were taken"));
        Ok(Self { layout, words, check })
    }
}

fn writers_of(dots: &[Dot]) -> impl Iterator<Item = WriterId> {
    dots.iter().map(|dot| dot.writer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layout_takes_whole_bytes_and_has_room_for_what_it_was_made_for() {
        for bits in 1..=36 {
            let layout = Layout::of_bits(bits).expect("numbers have up to 36 bits");
            assert!(layout.tag_bits >= TAG_BITS_MIN, "{layout:?}");
            assert!(layout.has_room_for((1 << bits) - 1) && !layout.has_room_for(1 << bits));
            let greatest = Item { tag: (1 << layout.tag_bits) - 1, is_tail: true, seq: (1 << bits) - 1 };
            assert_eq!(layout.item(layout.word(greatest)), greatest);
            assert!(layout.word_bytes() == 8 || layout.word(greatest) >> (8 * layout.word_bytes()) == 0);
        }
        assert_eq!((Layout::of_bits(0), Layout::of_bits(37)), (None, None));
        assert_eq!(Layout::of_bits(36), Some(Layout::WIDE));
        assert_eq!(Layout::for_seqs_to(0), Layout::for_seqs_to(1_000));
        assert_eq!(Layout::for_seqs_to(1_000).word_bytes(), 4);
        assert_eq!(Layout::for_seqs_to(u64::MAX), Layout::WIDE);
    }

    #[test]
    fn who_takes_a_tag_for_another_writer_notices() {
        let layout = Layout::for_seqs_to(9);
        let dots = [(7, 1), (7, 9), (8, 2)].map(|(writer, seq)| Dot { writer: WriterId(writer), seq: Seq(seq) });
        let words = Words::of(layout, &dots);
        let find = |tag: u32| [7, 8].map(WriterId).into_iter().find(|writer| layout.tag(*writer) == tag);
        assert_eq!(words.resolve(find).as_deref(), Some(&dots[..]));
        assert_eq!(words.resolve(|tag| find(tag).map(|_| WriterId(9))), None);
        assert_eq!(words.resolve(|_| None), None);
    }
}
