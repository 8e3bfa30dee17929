//! Bit-packs columns of small numbers. Each number is stored as its distance from the column's base
//! value, in a Rice code (Rice and Plaunt, *Adaptive variable-length coding for efficient
//! compression of spacecraft television data*, 1971).
//!
//! A Rice code with parameter `k` writes `n >> k` in unary (that many zeros, then a one), followed
//! by the low `k` bits. It is within a few hundredths of a bit of optimal when small distances are
//! more frequent than large ones. After [`UNARY_MAX`] zeros the full number follows in 32 bits,
//! which bounds the cost of an outlier.

use crate::structures::codec::{CodecError, Reader, Writer};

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
    usual: u32,
    form: Form,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Form {
    /// All numbers equal the base value, and take no bits.
    #[default]
    Same,
    /// No number is below the base value. Distances are Rice-coded with the given parameter.
    Above(u32),
    /// Numbers lie on both sides of the base value. Distances are zigzag-encoded, then Rice-coded
    /// with the given parameter.
    Around(u32),
    /// Distances are uniformly distributed from 0 to the given maximum. They use a truncated binary
    /// code, in which the smallest distances take one bit less unless the range is a power of two.
    Even(u32),
}

impl Column {
    /// Chooses the encoding that stores `numbers` in the fewest bits. Sorts the slice as a side
    /// effect.
    pub fn of(numbers: &mut [u32]) -> Self {
        numbers.sort_unstable();
        let (Some(least), Some(greatest)) = (numbers.first(), numbers.last()) else { return Self::default() };
        if least == greatest {
            return Self { usual: *least, form: Form::Same };
        }
        let median = numbers[numbers.len() / 2];
        let parameters = 0..=PARAMETER_MAX;
        let above = parameters.clone().map(|parameter| Self { usual: *least, form: Form::Above(parameter) });
        let around = parameters.map(|parameter| Self { usual: median, form: Form::Around(parameter) });
        let bits = |column: &Self| numbers.iter().map(|number| u64::from(column.bits(*number))).sum::<u64>();
        let even = Self { usual: *least, form: Form::Even(greatest - least) };
        above.chain(around).chain([even]).min_by_key(bits).expect("there is at least one candidate")
    }

    /// Returns the encoded length of `number` in bits.
    fn bits(self, number: u32) -> u32 {
        if let Form::Even(most) = self.form {
            let (short, first) = even(most);
            return short + u32::from(u64::from(number - self.usual) >= first);
        }
        let Some((code, parameter)) = self.code(number) else { return 0 };
        let zeros = code >> parameter;
        if zeros < UNARY_MAX { zeros + 1 + parameter } else { NUMBER_BITS_MAX }
    }

    /// Returns the value that all rows share, or `None` if the column is not constant.
    pub fn only(self) -> Option<u32> {
        (self.form == Form::Same).then_some(self.usual)
    }

    /// Returns the value to Rice-code for `number`, and the Rice parameter. Returns `None` if this
    /// column does not use a Rice code.
    fn code(self, number: u32) -> Option<(u32, u32)> {
        let distance = number.wrapping_sub(self.usual);
        match self.form {
            Form::Same | Form::Even(_) => None,
            Form::Above(parameter) => Some((distance, parameter)),
            // Zigzag encoding: invert the bits of a negative distance, and put the sign in the
            // lowest bit.
            Form::Around(parameter) => Some((distance << 1 ^ ((distance as i32) >> 31) as u32, parameter)),
        }
    }

    /// Writes the encoding parameters in the format that [`Self::read`] parses.
    pub fn write(self, out: &mut Writer) {
        out.number(self.usual.into());
        out.byte(match self.form {
            Form::Same => 0,
            Form::Above(parameter) => 1 + parameter as u8,
            Form::Around(parameter) => 1 + (PARAMETER_MAX + 1 + parameter) as u8,
            Form::Even(_) => EVEN,
        });
        if let Form::Even(most) = self.form {
            out.number(most.into());
        }
    }

    /// Reads the encoding parameters of a column.
    pub fn read(reader: &mut Reader<'_>) -> Result<Self, CodecError> {
        let usual = reader.small()?;
        let form = match reader.byte()? {
            0 => Form::Same,
            EVEN => match reader.small()? {
                most @ 1.. => Form::Even(most),
                0 => return Err(CodecError::Broken("invalid constant column")),
            },
            tag if tag < EVEN => match u32::from(tag) - 1 {
                parameter @ 0..=PARAMETER_MAX => Form::Above(parameter),
                parameter => Form::Around(parameter - PARAMETER_MAX - 1),
            },
            _ => return Err(CodecError::Broken("invalid column encoding")),
        };
        Ok(Self { usual, form })
    }
}

/// The wire tag of [`Form::Even`]. All other encodings have smaller tags.
const EVEN: u8 = 2 * (PARAMETER_MAX as u8 + 1) + 1;

/// Returns the parameters of the truncated binary code for distances up to `max`: the length of a
/// short code in bits, and the first distance that needs one more bit.
fn even(most: u32) -> (u32, u64) {
    let count = u64::from(most) + 1;
    let short = count.ilog2();
    (short, (2 << short) - count)
}

/// Returns the number of zeros at which a unary prefix stops being a regular code. This is
/// [`UNARY_MAX`], or less if `parameter` is so large that a longer prefix would overflow 32 bits.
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
        if let Form::Even(most) = column.form {
            let (short, first) = even(most);
            return numbers.map(|number| u64::from(number - column.usual)).for_each(|distance| {
                if distance < first {
                    self.bits(distance, short);
                } else {
                    // Write the high bits first, since they signal to the reader that one more bit
                    // follows.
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
    held: u64,
    held_bits: u32,
    /// Number of input bytes loaded into the bit buffer so far.
    taken: usize,
    /// Whether an invalid or non-canonical code has been read.
    is_broken: bool,
}

impl<'a> BitReader<'a> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { bytes, held: 0, held_bits: 0, taken: 0, is_broken: false }
    }

    /// Decodes one number per row, and folds over the rows and their numbers with `visit`. Reading
    /// past the end of the input yields zero bits, and makes [`Self::end`] return an error.
    pub fn column<T, A>(
        &mut self,
        column: Column,
        rows: &mut [T],
        start: A,
        mut give: impl FnMut(A, &mut T, u32) -> A,
    ) -> A {
        let Column { usual, form } = column;
        // Work on a local copy, so that the reader's state stays in registers during the loop.
        let mut reader = *self;
        let rows = rows.iter_mut();
        let all = match form {
            Form::Same => rows.fold(start, |all, row| give(all, row, usual)),
            Form::Above(parameter) => {
                let end = unary_end(parameter);
                rows.fold(start, |all, row| give(all, row, usual.wrapping_add(reader.code(parameter, end))))
            }
            Form::Around(parameter) => {
                let end = unary_end(parameter);
                rows.fold(start, |all, row| {
                    let code = reader.code(parameter, end);
                    give(all, row, usual.wrapping_add(code >> 1 ^ (code & 1).wrapping_neg()))
                })
            }
            Form::Even(most) => {
                let (short, first) = even(most);
                rows.fold(start, |all, row| {
                    reader.refill();
                    let code = reader.held & ((1 << short) - 1);
                    reader.skip(short);
                    let distance = if code < first {
                        code
                    } else {
                        let last = reader.held & 1;
                        reader.skip(1);
                        (code << 1 | last) - first
                    };
                    // The cast is lossless because a decoded distance never exceeds the column's
                    // 32-bit maximum.
                    give(all, row, usual.wrapping_add(distance as u32))
                })
            }
        };
        *self = reader;
        all
    }

    /// Decodes the next Rice code. `unary_end` must be the result of [`unary_end`] for `parameter`.
    #[inline(always)]
    fn code(&mut self, parameter: u32, unary_end: u32) -> u32 {
        let mut zeros = self.held.trailing_zeros();
        if zeros + 1 + parameter > self.held_bits || zeros >= unary_end {
            self.refill();
            zeros = self.held.trailing_zeros();
            if zeros >= unary_end {
                let code = (self.held >> (UNARY_MAX + 1)) as u32;
                self.is_broken |= zeros != UNARY_MAX || code >> parameter < UNARY_MAX;
                self.skip(NUMBER_BITS_MAX);
                return code;
            }
        }
        let code = (self.held >> (zeros + 1)) as u32 & ((1 << parameter) - 1);
        self.skip(zeros + 1 + parameter);
        zeros << parameter | code
    }

    #[inline(always)]
    fn skip(&mut self, bits: u32) {
        self.held >>= bits;
        self.held_bits -= bits;
    }

    #[inline(always)]
    fn refill(&mut self) {
        let next = match self.bytes.get(self.taken..).and_then(<[u8]>::first_chunk) {
            Some(next) => u64::from_le_bytes(*next),
            None => last_bytes(self.bytes, self.taken),
        };
        self.held |= next << self.held_bits;
        // Advance by the whole bytes that fitted into the buffer, which now holds 56 to 63 bits.
        self.taken += ((63 - self.held_bits) / 8) as usize;
        self.held_bits |= REFILL_BITS;
    }

    /// Finishes decoding. Returns an error if a code or the padding was invalid, or if the input
    /// was too short or too long.
    pub fn end(self) -> Result<(), CodecError> {
        let read_bits = 8 * self.taken - self.held_bits as usize;
        if read_bits > 8 * self.bytes.len() {
            return Err(CodecError::Short);
        }
        if read_bits.div_ceil(8) < self.bytes.len() {
            return Err(CodecError::Long);
        }
        let last_bits = read_bits % 8;
        let is_filled_up = self.bytes.last().is_none_or(|last| last_bits == 0 || last >> last_bits == 0);
        if self.is_broken || !is_filled_up { Err(CodecError::Broken("invalid bit-packed number")) } else { Ok(()) }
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
        fn what_was_written_is_read(numbers in prop::collection::vec(prop_oneof![
            0..8_u32, 1000..1100_u32, any::<u32>(),
        ], 0..200)) {
            let column = Column::of(&mut numbers.clone());
            let mut head = Writer::new();
            column.write(&mut head);
            let head = head.into_bytes();
            prop_assert_eq!(Column::read(&mut Reader::new(&head)), Ok(column));
            let bytes = written(column, &numbers);
            let bits: u32 = numbers.iter().map(|number| column.bits(*number)).sum();
            prop_assert_eq!(bytes.len(), bits.div_ceil(8) as usize);
            prop_assert_eq!(read(column, numbers.len(), &bytes), Ok(numbers.clone()));
            if let Some((_, shorter)) = bytes.split_last() {
                prop_assert!(read(column, numbers.len(), shorter).is_err());
            }
            let longer = [&bytes[..], &[0]].concat();
            prop_assert_eq!(read(column, numbers.len(), &longer), Err(CodecError::Long));
        }

        /// Encodings are canonical: any input that decodes successfully re-encodes to the same
        /// bytes.
        #[test]
        fn there_is_one_encoding(
            bytes in prop::collection::vec(prop_oneof![Just(0_u8), any::<u8>()], 0..40),
            usual in any::<u32>(),
            form in 1..=65_u8,
            count in 0..60_usize,
        ) {
            let mut head = Writer::new();
            head.number(usual.into());
            head.byte(form);
            head.number(u64::from(usual >> 16) + 1);
            let column = Column::read(&mut Reader::new(&head.into_bytes())).expect("the header is valid");
            if let Ok(numbers) = read(column, count, &bytes) {
                prop_assert_eq!(written(column, &numbers), bytes);
            }
        }
    }

    /// With parameter 29, a unary prefix of eight zeros would decode to 2^32, which overflows a
    /// `u32`.
    #[test]
    fn a_number_of_more_than_32_bits_is_none() {
        let column = Column { usual: 0, form: Form::Above(29) };
        assert_eq!(read(column, 1, &[0x80, 0, 0, 0, 0]), Ok(vec![7 << 29]));
        assert!(read(column, 1, &[0, 1, 0, 0, 0]).is_err());
    }

    #[test]
    fn numbers_that_are_alike_take_few_bits() {
        let bytes = |numbers: &[u32]| written(Column::of(&mut numbers.to_vec()), numbers).len();
        assert_eq!(bytes(&[77; 800]), 0);
        let around: Vec<u32> = (0..800).map(|n| 1_000 + n % 3).collect();
        assert!(bytes(&around) <= 200, "{} bytes", bytes(&around));
        let with_outlier = [&around[..], &[1, u32::MAX]].concat();
        assert!(bytes(&with_outlier) <= 215, "{} bytes", bytes(&with_outlier));
    }
}
