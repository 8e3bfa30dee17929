//! Short dots: dots encoded in a few bytes each, for replicas that know nearly the same writers.
//!
//! A short dot is one word that holds the sequence number and a *tag*, a hash of the writer id.
//! Tags can collide or be unknown to the receiver, so a list of short dots carries a checksum over
//! the full ids.

use crate::ids::digest::mix;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};
use crate::wire::compact::writers_checksum;

/// The maximum number of bits in a sequence number. See [`crate::wire::chunk::SEQ_END`].
const SEQ_BITS_MAX: u32 = 36;
/// The minimum number of bits for a sequence number. Even if all known sequence numbers are small,
/// the layout then has room for writes that the peer has seen and this replica has not.
const SEQ_BITS_MIN: u32 = 8;
const TAG_BITS_MAX: u32 = 27;
/// The minimum number of bits in a tag, the hash of a writer id. Among 1,000 writers, the chance of
/// at least one tag collision is 40%. The chance that a collision involves one of 20 given writers
/// is only 2%.
const TAG_BITS_MIN: u32 = 20;

/// The bit layout of a short dot, which packs a sequence number and a hash of the writer id (its
/// tag) into one word. One more bit indicates that the sequence number is the highest one seen from
/// that writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShortDotLayout {
    seq_bits: u32,
    tag_bits: u32,
}

/// The decoded fields of a short dot: a dot whose writer id is replaced by a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShortDot {
    /// The hash of the writer id.
    pub tag: u32,
    /// Whether this is the writer's highest seen sequence number rather than a live dot.
    pub is_tail: bool,
    /// The dot's sequence number.
    pub seq: u64,
}

impl ShortDotLayout {
    /// The widest layout, which can hold any dot.
    pub const WIDE: Self = Self { seq_bits: SEQ_BITS_MAX, tag_bits: TAG_BITS_MAX };

    /// Returns the shortest layout with `seq_bits` bits for sequence numbers, or `None` if
    /// `seq_bits` is out of range.
    pub fn of_bits(seq_bits: u8) -> Option<Self> {
        let seq_bits = u32::from(seq_bits);
        let bytes = (seq_bits + 1 + TAG_BITS_MIN).div_ceil(8);
        let tag_bits = (8 * bytes).saturating_sub(1 + seq_bits).min(TAG_BITS_MAX);
        (1..=SEQ_BITS_MAX).contains(&seq_bits).then_some(Self { seq_bits, tag_bits })
    }

    /// Returns a layout that can hold sequence numbers up to at least twice `greatest`. The
    /// headroom is for a peer that has seen higher sequence numbers than this replica.
    pub fn for_seqs_to(greatest: u64) -> Self {
        let bits = (u64::BITS - greatest.leading_zeros() + 1).max(SEQ_BITS_MIN);
        let bytes = (bits + 1 + TAG_BITS_MIN).div_ceil(8);
        Self::of_bits((8 * bytes - 1 - TAG_BITS_MIN).min(SEQ_BITS_MAX) as u8).expect("the bits are within the bounds")
    }

    /// Returns whether the sequence number fits in this layout.
    pub fn has_room_for(self, seq: u64) -> bool {
        seq >> self.seq_bits == 0
    }

    /// Returns the encoded size of a short dot in bytes.
    pub fn word_bytes(self) -> usize {
        (self.tag_bits + 1 + self.seq_bits).div_ceil(8) as usize
    }

    /// Returns the tag of a writer, a truncated hash of its id.
    pub fn tag(self, writer: WriterId) -> u32 {
        (mix(writer.0 as u64) >> (u64::BITS - self.tag_bits)) as u32
    }

    /// Packs the fields of a short dot into a word.
    pub fn word(self, ShortDot { tag, is_tail, seq }: ShortDot) -> u64 {
        u64::from(tag) << (self.seq_bits + 1) | u64::from(is_tail) << self.seq_bits | seq
    }

    /// Unpacks a word into the fields of a short dot.
    pub fn item(self, word: u64) -> ShortDot {
        let seq = word & ((1 << self.seq_bits) - 1);
        ShortDot { tag: (word >> (self.seq_bits + 1)) as u32, is_tail: word >> self.seq_bits & 1 == 1, seq }
    }

    /// Appends the layout as one byte.
    pub fn write(self, out: &mut ByteWriter) {
        out.byte(self.seq_bits as u8);
    }

    /// Decodes a layout encoded by [`Self::write`].
    pub fn read(reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        Self::of_bits(reader.byte()?).ok_or(CodecError::Malformed("invalid layout byte for a list of abbreviated dots"))
    }
}

/// A list of dots whose writer ids are shortened to tags.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShortDots {
    layout: ShortDotLayout,
    words: Vec<u64>,
    /// The checksum over the full writer ids.
    check: u32,
}

impl ShortDots {
    /// Shortens `dots`, whose sequence numbers must fit in `layout`.
    pub fn of(layout: ShortDotLayout, dots: &[Dot]) -> Self {
        let word = |dot: &Dot| layout.word(ShortDot { tag: layout.tag(dot.writer), is_tail: false, seq: dot.seq.0 });
        Self { layout, words: dots.iter().map(word).collect(), check: writers_checksum(writers_of(dots)) }
    }

    /// Returns the bit layout of the short dots.
    pub fn layout(&self) -> ShortDotLayout {
        self.layout
    }

    /// Restores the full dots in their original order, using `find` to map each writer id hash to a
    /// writer. Returns `None` if a hash is unknown, or if the checksum shows that `find` returned
    /// the wrong writer.
    pub fn resolve(&self, mut find: impl FnMut(u32) -> Option<WriterId>) -> Option<Vec<Dot>> {
        let dot = |word: &u64| {
            let item = self.layout.item(*word);
            Some(Dot { writer: find(item.tag)?, seq: Seq(item.seq) })
        };
        let dots: Vec<Dot> = self.words.iter().map(dot).collect::<Option<_>>()?;
        (writers_checksum(writers_of(&dots)) == self.check).then_some(dots)
    }

    /// Appends the layout, the short dots and the checksum.
    pub fn write(&self, out: &mut ByteWriter) {
        self.layout.write(out);
        let mut column = ByteWriter::new();
        self.words.iter().for_each(|word| column.raw(&word.to_le_bytes()[..self.layout.word_bytes()]));
        out.column(column);
        out.raw(&self.check.to_le_bytes());
    }

    /// Decodes a list encoded by [`Self::write`].
    pub fn read(reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        let layout = ShortDotLayout::read(reader)?;
        let column = reader.bytes()?.chunks(layout.word_bytes());
        let words = column.map(|bytes| {
            let mut word = [0; size_of::<u64>()];
            word[..bytes.len()].copy_from_slice(bytes);
            let word = u64::from_le_bytes(word);
            let is_dot = bytes.len() == layout.word_bytes() && layout.word(layout.item(word)) == word;
            let is_live = !layout.item(word).is_tail && layout.item(word).seq > 0;
            (is_dot && is_live).then_some(word).ok_or(CodecError::Malformed("invalid short dot"))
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
    fn layout_fits_its_range_in_whole_bytes() {
        for bits in 1..=36 {
            let layout = ShortDotLayout::of_bits(bits).expect("numbers have up to 36 bits");
            assert!(layout.tag_bits >= TAG_BITS_MIN, "{layout:?}");
            assert!(layout.has_room_for((1 << bits) - 1) && !layout.has_room_for(1 << bits));
            let greatest = ShortDot { tag: (1 << layout.tag_bits) - 1, is_tail: true, seq: (1 << bits) - 1 };
            assert_eq!(layout.item(layout.word(greatest)), greatest);
            assert!(layout.word_bytes() == 8 || layout.word(greatest) >> (8 * layout.word_bytes()) == 0);
        }
        assert_eq!((ShortDotLayout::of_bits(0), ShortDotLayout::of_bits(37)), (None, None));
        assert_eq!(ShortDotLayout::of_bits(36), Some(ShortDotLayout::WIDE));
        assert_eq!(ShortDotLayout::for_seqs_to(0), ShortDotLayout::for_seqs_to(1_000));
        assert_eq!(ShortDotLayout::for_seqs_to(1_000).word_bytes(), 4);
        assert_eq!(ShortDotLayout::for_seqs_to(u64::MAX), ShortDotLayout::WIDE);
    }

    #[test]
    fn wrongly_resolved_tag_fails_the_checksum() {
        let layout = ShortDotLayout::for_seqs_to(9);
        let dots = [(7, 1), (7, 9), (8, 2)].map(|(writer, seq)| Dot { writer: WriterId(writer), seq: Seq(seq) });
        let words = ShortDots::of(layout, &dots);
        let find = |tag: u32| [7, 8].map(WriterId).into_iter().find(|writer| layout.tag(*writer) == tag);
        assert_eq!(words.resolve(find).as_deref(), Some(&dots[..]));
        assert_eq!(words.resolve(|tag| find(tag).map(|_| WriterId(9))), None);
        assert_eq!(words.resolve(|_| None), None);
    }
}
