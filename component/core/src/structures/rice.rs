//! Bit-packs columns of small numbers. Each number is stored as its distance from the column's base
//! value, in a Rice code (Rice and Plaunt, *Adaptive variable-length coding for efficient
//! compression of spacecraft television data*, 1971).
//!
//! A Rice code with parameter `k` writes `n >> k` in unary (that many zeros, then a one), followed
//! by the low `k` bits. It is within a few hundredths of a bit of optimal when small distances are
//! more frequent than large ones. After [`UNARY_MAX`] zeros the full number follows in 32 bits,
//! which bounds the cost of an outlier.

use crate::structures::codec::{ByteReader, ByteWriter, CodecError};

/// Length of the run of zeros that escapes to a full 32-bit number.
const UNARY_MAX: u32 = 23;
/// The greatest Rice parameter, with which any number takes at most 33 bits.
const PARAMETER_MAX: u32 = 31;
/// Maximum encoded length of one number, in bits.
const NUMBER_BITS_MAX: u32 = UNARY_MAX + 1 + 32;
/// Minimum number of bits in the reader's buffer after a refill.
const REFILL_BITS: u32 = 56;
const _: () = assert!(NUMBER_BITS_MAX <= REFILL_BITS && UNARY_MAX + 1 + PARAMETER_MAX <= REFILL_BITS);

/// The encoding parameters for one column of numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Column {
    /// The value from which the distances of all numbers are measured.
    base: u32,
    encoding: ColumnEncoding,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum ColumnEncoding {
    /// All numbers equal the base value, and take no bits.
    #[default]
    Constant,
    /// No number is below the base value. Distances are Rice-coded with the given parameter.
    Above(u32),
    /// Numbers lie on both sides of the base value. Distances are zigzag-encoded, then Rice-coded
    /// with the given parameter.
    Around(u32),
    /// Distances are uniformly distributed from 0 to the given maximum. They use a truncated binary
    /// code, in which the smallest distances take one bit less unless the range is a power of two.
    Uniform(u32),
}

impl Column {
    /// Chooses the encoding that stores `numbers` in the fewest bits. Sorts the slice as a side
    /// effect.
    pub fn of(numbers: &mut [u32]) -> Self {
        numbers.sort_unstable();
        let (Some(least), Some(greatest)) = (numbers.first(), numbers.last()) else { return Self::default() };
        if least == greatest {
            return Self { base: *least, encoding: ColumnEncoding::Constant };
        }
        let median = numbers[numbers.len() / 2];
        let parameters = 0..=PARAMETER_MAX;
        let above =
            parameters.clone().map(|parameter| Self { base: *least, encoding: ColumnEncoding::Above(parameter) });
        let around = parameters.map(|parameter| Self { base: median, encoding: ColumnEncoding::Around(parameter) });
        let bits = |column: &Self| numbers.iter().map(|number| u64::from(column.bits(*number))).sum::<u64>();
        let uniform = Self { base: *least, encoding: ColumnEncoding::Uniform(greatest - least) };
        above.chain(around).chain([uniform]).min_by_key(bits).expect("there is at least one candidate")
    }

    /// Returns the encoded length of `number` in bits.
    fn bits(self, number: u32) -> u32 {
        if let ColumnEncoding::Uniform(max) = self.encoding {
            let (short, first) = uniform(max);
            return short + u32::from(u64::from(number - self.base) >= first);
        }
        let Some((code, parameter)) = self.code(number) else { return 0 };
        let zeros = code >> parameter;
        if zeros < UNARY_MAX { zeros + 1 + parameter } else { NUMBER_BITS_MAX }
    }

    /// Returns the value that all rows share, or `None` if the column is not constant.
    pub fn only(self) -> Option<u32> {
        (self.encoding == ColumnEncoding::Constant).then_some(self.base)
    }

    /// Returns the value to Rice-code for `number`, and the Rice parameter. Returns `None` if this
    /// column does not use a Rice code.
    fn code(self, number: u32) -> Option<(u32, u32)> {
        let distance = number.wrapping_sub(self.base);
        match self.encoding {
            ColumnEncoding::Constant | ColumnEncoding::Uniform(_) => None,
            ColumnEncoding::Above(parameter) => Some((distance, parameter)),
            // Zigzag encoding: invert the bits of a negative distance, and put the sign in the
            // lowest bit.
            ColumnEncoding::Around(parameter) => Some((distance << 1 ^ ((distance as i32) >> 31) as u32, parameter)),
        }
    }

    /// Writes the encoding parameters in the format that [`Self::read`] parses.
    pub fn write(self, out: &mut ByteWriter) {
        out.number(self.base.into());
        out.byte(match self.encoding {
            ColumnEncoding::Constant => 0,
            ColumnEncoding::Above(parameter) => 1 + parameter as u8,
            ColumnEncoding::Around(parameter) => 1 + (PARAMETER_MAX + 1 + parameter) as u8,
            ColumnEncoding::Uniform(_) => UNIFORM_TAG,
        });
        if let ColumnEncoding::Uniform(max) = self.encoding {
            out.number(max.into());
        }
    }

    /// Reads the encoding parameters of a column.
    pub fn read(reader: &mut ByteReader<'_>) -> Result<Self, CodecError> {
        let base = reader.small()?;
        let encoding = match reader.byte()? {
            0 => ColumnEncoding::Constant,
            UNIFORM_TAG => match reader.small()? {
                max @ 1.. => ColumnEncoding::Uniform(max),
                0 => return Err(CodecError::Malformed("invalid constant column")),
            },
            tag if tag < UNIFORM_TAG => match u32::from(tag) - 1 {
                parameter @ 0..=PARAMETER_MAX => ColumnEncoding::Above(parameter),
                parameter => ColumnEncoding::Around(parameter - PARAMETER_MAX - 1),
            },
            _ => return Err(CodecError::Malformed("invalid column encoding")),
        };
        Ok(Self { base, encoding })
    }
}

/// The wire tag of [`ColumnEncoding::Uniform`]. All other encodings have smaller tags.
const UNIFORM_TAG: u8 = 2 * (PARAMETER_MAX as u8 + 1) + 1;

/// Returns the parameters of the truncated binary code for distances up to `max`: the length of a
/// short code in bits, and the first distance that needs one more bit.
fn uniform(max: u32) -> (u32, u64) {
    let count = u64::from(max) + 1;
    let short = count.ilog2();
    (short, (2 << short) - count)
}

/// Returns the exclusive limit on the number of leading zeros in an ordinary Rice code. This is
/// [`UNARY_MAX`], or less if `parameter` is so large that more zeros would overflow 32 bits.
fn unary_end(parameter: u32) -> u32 {
    UNARY_MAX.min((u32::MAX >> parameter).saturating_add(1))
}

/// Bit-packs columns of numbers into bytes, least significant bit first.
#[derive(Clone, Debug, Default)]
pub struct BitWriter {
    bytes: Vec<u8>,
    /// Pending bits that do not fill a whole byte yet.
    rest: u64,
    rest_bits: u32,
}

impl BitWriter {
    /// Writes `numbers` with the encoding `column`, which must have been computed from the same
    /// numbers.
    pub fn column(&mut self, column: Column, numbers: impl Iterator<Item = u32>) {
        if let ColumnEncoding::Uniform(max) = column.encoding {
            let (short, first) = uniform(max);
            return numbers.map(|number| u64::from(number - column.base)).for_each(|distance| {
                if distance < first {
                    self.bits(distance, short);
                } else {
                    // Write the high bits first. Their value is at least `first`, which signals to
                    // the reader that one more bit follows.
                    let code = distance + first;
                    self.bits(code >> 1, short);
                    self.bits(code & 1, 1);
                }
            });
        }
        for (code, parameter) in numbers.filter_map(|number| column.code(number)) {
            let zeros = code >> parameter;
            if zeros < UNARY_MAX {
                self.bits(1 << zeros, zeros + 1);
                self.bits(u64::from(code) & ((1 << parameter) - 1), parameter);
            } else {
                self.bits(1 << UNARY_MAX, UNARY_MAX + 1);
                self.bits(code.into(), 32);
            }
        }
    }

    fn bits(&mut self, bits: u64, count: u32) {
        self.rest |= bits << self.rest_bits;
        self.rest_bits += count;
        while self.rest_bits >= 8 {
            self.bytes.push(self.rest as u8);
            self.rest >>= 8;
            self.rest_bits -= 8;
        }
    }

    /// Returns the encoded bytes, with the last byte padded with zero bits.
    pub fn into_bytes(mut self) -> Vec<u8> {
        if self.rest_bits > 0 {
            self.bytes.push(self.rest as u8);
        }
        self.bytes
    }
}

/// Decodes the columns that a [`BitWriter`] wrote.
#[derive(Clone, Copy)]
pub struct BitReader<'a> {
    bytes: &'a [u8],
    /// Buffered input bits, with the next bit in the least significant position.
    buffer: u64,
    buffer_bits: u32,
    /// Number of input bytes loaded into the bit buffer so far.
    taken: usize,
    /// Whether an invalid or non-canonical code has been read.
    is_malformed: bool,
}

impl<'a> BitReader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, buffer: 0, buffer_bits: 0, taken: 0, is_malformed: false }
    }

    /// Decodes one number per row, and folds over the rows and their numbers with `visit`. Reading
    /// past the end of the input yields zero bits, and makes [`Self::end`] return an error.
    pub fn column<T, A>(
        &mut self,
        column: Column,
        rows: &mut [T],
        start: A,
        mut visit: impl FnMut(A, &mut T, u32) -> A,
    ) -> A {
        let Column { base, encoding } = column;
        // Work on a local copy, so that the reader's state stays in registers during the loop.
        let mut reader = *self;
        let rows = rows.iter_mut();
        let all = match encoding {
            ColumnEncoding::Constant => rows.fold(start, |all, row| visit(all, row, base)),
            ColumnEncoding::Above(parameter) => {
                let end = unary_end(parameter);
                rows.fold(start, |all, row| visit(all, row, base.wrapping_add(reader.code(parameter, end))))
            }
            ColumnEncoding::Around(parameter) => {
                let end = unary_end(parameter);
                rows.fold(start, |all, row| {
                    let code = reader.code(parameter, end);
                    visit(all, row, base.wrapping_add(code >> 1 ^ (code & 1).wrapping_neg()))
                })
            }
            ColumnEncoding::Uniform(max) => {
                let (short, first) = uniform(max);
                rows.fold(start, |all, row| {
                    reader.refill();
                    let code = reader.buffer & ((1 << short) - 1);
                    reader.skip(short);
                    let distance = if code < first {
                        code
                    } else {
                        let last = reader.buffer & 1;
                        reader.skip(1);
                        (code << 1 | last) - first
                    };
                    // The cast is lossless because a decoded distance never exceeds the column's
                    // 32-bit maximum.
                    visit(all, row, base.wrapping_add(distance as u32))
                })
            }
        };
        *self = reader;
        all
    }

    /// Decodes the next Rice code. `unary_end` must be the result of [`unary_end`] for `parameter`.
    #[inline(always)]
    fn code(&mut self, parameter: u32, unary_end: u32) -> u32 {
        let mut zeros = self.buffer.trailing_zeros();
        if zeros + 1 + parameter > self.buffer_bits || zeros >= unary_end {
            self.refill();
            zeros = self.buffer.trailing_zeros();
            if zeros >= unary_end {
                let code = (self.buffer >> (UNARY_MAX + 1)) as u32;
                self.is_malformed |= zeros != UNARY_MAX || code >> parameter < UNARY_MAX;
                self.skip(NUMBER_BITS_MAX);
                return code;
            }
        }
        let code = (self.buffer >> (zeros + 1)) as u32 & ((1 << parameter) - 1);
        self.skip(zeros + 1 + parameter);
        zeros << parameter | code
    }

    #[inline(always)]
    fn skip(&mut self, bits: u32) {
        self.buffer >>= bits;
        self.buffer_bits -= bits;
    }

    #[inline(always)]
    fn refill(&mut self) {
        let next = match self.bytes.get(self.taken..).and_then(<[u8]>::first_chunk) {
            Some(next) => u64::from_le_bytes(*next),
            None => last_bytes(self.bytes, self.taken),
        };
        self.buffer |= next << self.buffer_bits;
        // Advance by the whole bytes that fitted into the buffer, which now holds 56 to 63 bits.
        self.taken += ((63 - self.buffer_bits) / 8) as usize;
        self.buffer_bits |= REFILL_BITS;
    }

    /// Finishes decoding. Returns an error if a code or the padding was invalid, or if the input
    /// was too short or too long.
    pub fn end(self) -> Result<(), CodecError> {
        let read_bits = 8 * self.taken - self.buffer_bits as usize;
        if read_bits > 8 * self.bytes.len() {
            return Err(CodecError::Truncated);
        }
        if read_bits.div_ceil(8) < self.bytes.len() {
            return Err(CodecError::TrailingBytes);
        }
        let last_bits = read_bits % 8;
        let is_zero_padded = self.bytes.last().is_none_or(|last| last_bits == 0 || last >> last_bits == 0);
        if self.is_malformed || !is_zero_padded {
            Err(CodecError::Malformed("invalid bit-packed number"))
        } else {
            Ok(())
        }
    }
}

/// Loads the last bytes of the input, fewer than eight, as a zero-padded little-endian word.
#[cold]
#[inline(never)]
fn last_bytes(bytes: &[u8], taken: usize) -> u64 {
    bytes.get(taken..).unwrap_or_default().iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn written(column: Column, numbers: &[u32]) -> Vec<u8> {
        let mut out = BitWriter::default();
        out.column(column, numbers.iter().copied());
        out.into_bytes()
    }

    fn read(column: Column, count: usize, bytes: &[u8]) -> Result<Vec<u32>, CodecError> {
        let (mut reader, mut numbers) = (BitReader::new(bytes), vec![0; count]);
        reader.column(column, &mut numbers, (), |(), row, number| *row = number);
        reader.end().map(|()| numbers)
    }

    proptest! {
        #[test]
        fn columns_round_trip(numbers in prop::collection::vec(prop_oneof![
            0..8_u32, 1000..1100_u32, any::<u32>(),
        ], 0..200)) {
            let column = Column::of(&mut numbers.clone());
            let mut head = ByteWriter::new();
            column.write(&mut head);
            let head = head.into_bytes();
            prop_assert_eq!(Column::read(&mut ByteReader::new(&head)), Ok(column));
            let bytes = written(column, &numbers);
            let bits: u32 = numbers.iter().map(|number| column.bits(*number)).sum();
            prop_assert_eq!(bytes.len(), bits.div_ceil(8) as usize);
            prop_assert_eq!(read(column, numbers.len(), &bytes), Ok(numbers.clone()));
            if let Some((_, shorter)) = bytes.split_last() {
                prop_assert!(read(column, numbers.len(), shorter).is_err());
            }
            let longer = [&bytes[..], &[0]].concat();
            prop_assert_eq!(read(column, numbers.len(), &longer), Err(CodecError::TrailingBytes));
        }

        /// Encodings are canonical: any input that decodes successfully re-encodes to the same
        /// bytes.
        #[test]
        fn encoding_is_canonical(
            bytes in prop::collection::vec(prop_oneof![Just(0_u8), any::<u8>()], 0..40),
            base in any::<u32>(),
            encoding in 1..=65_u8,
            count in 0..60_usize,
        ) {
            let mut head = ByteWriter::new();
            head.number(base.into());
            head.byte(encoding);
            head.number(u64::from(base >> 16) + 1);
            let column = Column::read(&mut ByteReader::new(&head.into_bytes())).expect("the header is valid");
            if let Ok(numbers) = read(column, count, &bytes) {
                prop_assert_eq!(written(column, &numbers), bytes);
            }
        }
    }

    /// With parameter 29, a unary prefix of eight zeros would decode to 2^32, which overflows a
    /// `u32`.
    #[test]
    fn rejects_numbers_above_32_bits() {
        let column = Column { base: 0, encoding: ColumnEncoding::Above(29) };
        assert_eq!(read(column, 1, &[0x80, 0, 0, 0, 0]), Ok(vec![7 << 29]));
        assert!(read(column, 1, &[0, 1, 0, 0, 0]).is_err());
    }

    #[test]
    fn similar_numbers_take_few_bits() {
        let bytes = |numbers: &[u32]| written(Column::of(&mut numbers.to_vec()), numbers).len();
        assert_eq!(bytes(&[77; 800]), 0);
        let around: Vec<u32> = (0..800).map(|n| 1_000 + n % 3).collect();
        assert!(bytes(&around) <= 200, "{} bytes", bytes(&around));
        let with_outlier = [&around[..], &[1, u32::MAX]].concat();
        assert!(bytes(&with_outlier) <= 215, "{} bytes", bytes(&with_outlier));
    }
}
