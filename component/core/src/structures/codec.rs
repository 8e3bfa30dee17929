//! Binary encoding primitives. This is the only module that uses `bincode`, which is no longer
//! maintained (RUSTSEC-2025-0141).
//!
//! Variable-length data is stored in columns: byte strings of numbers and text that a
//! [`ByteReader`] consumes sequentially. Decoding thus allocates only for data that it has actually
//! read, and a short malicious input cannot cause a huge allocation. Numbers use bincode 2's
//! variable-length encoding. Overlong encodings are rejected, so each value has exactly one.

use bincode::config::{Configuration, standard};
use bincode::error::DecodeError;

const CONFIG: Configuration = standard();
/// The greatest number that is encoded as a single byte. Greater first bytes are tags that give the
/// length of the number that follows.
const ONE_BYTE_MAX: u8 = 250;

/// An error from decoding binary data. The input is rejected as a whole.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// The input ended in the middle of a value.
    #[error("unexpected end of data")]
    Truncated,
    /// The input has extra bytes after the last value.
    #[error("unexpected trailing bytes")]
    TrailingBytes,
    /// The input is not a valid encoding. The string describes the invalid part.
    #[error("malformed data: {0}")]
    Malformed(&'static str),
    /// The input has a format version that this replica does not support.
    #[error("unsupported format version {0}; upgrade this replica")]
    Version(u8),
}

/// Decodes values sequentially from a byte slice.
#[derive(Clone, Debug)]
pub struct ByteReader<'a> {
    rest: &'a [u8],
}

impl<'a> ByteReader<'a> {
    /// Creates a reader positioned at the start of `bytes`.
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { rest: bytes }
    }

    /// Returns whether all input has been consumed.
    pub fn is_empty(&self) -> bool {
        self.rest.is_empty()
    }

    /// Returns the number of unread bytes.
    pub fn len(&self) -> usize {
        self.rest.len()
    }

    /// Checks that all input has been consumed, and returns an error otherwise.
    pub fn end(&self) -> Result<(), CodecError> {
        if self.is_empty() { Ok(()) } else { Err(CodecError::TrailingBytes) }
    }

    /// Reads one byte.
    pub fn byte(&mut self) -> Result<u8, CodecError> {
        let (first, rest) = self.rest.split_first().ok_or(CodecError::Truncated)?;
        self.rest = rest;
        Ok(*first)
    }

    /// Reads exactly `count` bytes.
    pub fn take(&mut self, count: usize) -> Result<&'a [u8], CodecError> {
        let (taken, rest) = self.rest.split_at_checked(count).ok_or(CodecError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    /// Reads a variable-length unsigned integer.
    #[inline]
    pub fn number(&mut self) -> Result<u64, CodecError> {
        // Fast path: nearly all numbers are encoded as a single byte.
        if let Some((&first @ 0..=ONE_BYTE_MAX, rest)) = self.rest.split_first() {
            self.rest = rest;
            return Ok(first.into());
        }
        self.long_number()
    }

    #[cold]
    fn long_number(&mut self) -> Result<u64, CodecError> {
        let (number, used): (u64, usize) =
            bincode::decode_from_slice(self.rest, CONFIG).map_err(|error| match error {
                DecodeError::UnexpectedEnd { .. } => CodecError::Truncated,
                _ => CodecError::Malformed("invalid number"),
            })?;
        if used != number_bytes(number) {
            return Err(CodecError::Malformed("a variable-length integer is not in its shortest encoding"));
        }
        self.rest = &self.rest[used..];
        Ok(number)
    }

    /// Reads a variable-length integer that must fit in a `u32`.
    pub fn small(&mut self) -> Result<u32, CodecError> {
        u32::try_from(self.number()?).map_err(|_| CodecError::Malformed("an encoded integer is too large for its type"))
    }

    /// Reads a fixed-width, big-endian `u128`.
    pub fn wide(&mut self) -> Result<u128, CodecError> {
        let bytes = self.take(16)?;
        Ok(u128::from_be_bytes(bytes.try_into().expect("16 bytes were taken")))
    }

    /// Reads a length-prefixed byte string.
    pub fn bytes(&mut self) -> Result<&'a [u8], CodecError> {
        let count = usize::try_from(self.number()?).map_err(|_| CodecError::Truncated)?;
        self.take(count)
    }

    /// Reads a length-prefixed UTF-8 string.
    pub fn text(&mut self) -> Result<&'a str, CodecError> {
        str::from_utf8(self.bytes()?).map_err(|_| CodecError::Malformed("a string is not UTF-8"))
    }

    /// Reads a boolean, encoded as the byte 0 or 1.
    pub fn flag(&mut self) -> Result<bool, CodecError> {
        match self.byte()? {
            0 => Ok(false),
            1 => Ok(true),
            _ => Err(CodecError::Malformed("invalid flag")),
        }
    }
}

/// Encodes values into a byte buffer, in the format that [`ByteReader`] decodes.
#[derive(Clone, Debug, Default)]
pub struct ByteWriter {
    bytes: Vec<u8>,
}

impl ByteWriter {
    /// Creates a writer with an empty buffer.
    pub fn new() -> Self {
        Self::default()
    }

    /// Creates a writer whose buffer has the given capacity in bytes.
    pub fn with_capacity(bytes: usize) -> Self {
        Self { bytes: Vec::with_capacity(bytes) }
    }

    /// Consumes the writer and returns the encoded bytes.
    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Returns the number of bytes written so far.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Returns whether no bytes have been written.
    pub fn is_empty(&self) -> bool {
        self.bytes.is_empty()
    }

    /// Writes one byte.
    pub fn byte(&mut self, byte: u8) {
        self.bytes.push(byte);
    }

    /// Writes bytes without a length prefix.
    pub fn raw(&mut self, bytes: &[u8]) {
        self.bytes.extend_from_slice(bytes);
    }

    /// Writes a variable-length unsigned integer.
    pub fn number(&mut self, number: u64) {
        if number <= ONE_BYTE_MAX.into() {
            return self.byte(number as u8);
        }
        let mut buffer = [0; 9];
        let used = bincode::encode_into_slice(number, &mut buffer, CONFIG).expect("a number takes at most 9 bytes");
        self.raw(&buffer[..used]);
    }

    /// Writes a fixed-width, big-endian `u128`.
    pub fn wide(&mut self, number: u128) {
        self.raw(&number.to_be_bytes());
    }

    /// Writes a length-prefixed byte string.
    pub fn bytes(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.raw(bytes);
    }

    /// Writes a length-prefixed UTF-8 string.
    pub fn text(&mut self, text: &str) {
        self.bytes(text.as_bytes());
    }

    /// Writes the contents of another writer as a length-prefixed byte string.
    pub fn column(&mut self, column: Self) {
        self.bytes(&column.bytes);
    }

    /// Writes a boolean as the byte 0 or 1.
    pub fn flag(&mut self, flag: bool) {
        self.byte(flag.into());
    }
}

/// Maximum encoded length of a `u32`, in bytes.
pub const U32_BYTES_MAX: usize = 5;

/// Encodes a `u32` like [`ByteWriter`] does, but without allocating. Returns the encoded length and
/// the bytes, padded with zeros.
#[inline]
pub fn encode_u32(number: u32) -> (usize, [u8; U32_BYTES_MAX]) {
    match u8::try_from(number) {
        Ok(byte @ ..=ONE_BYTE_MAX) => (1, [byte, 0, 0, 0, 0]),
        _ => encode_long_u32(number),
    }
}

#[cold]
fn encode_long_u32(number: u32) -> (usize, [u8; U32_BYTES_MAX]) {
    let (length, first) = if number <= 0xffff { (3, 251) } else { (5, 252) };
    let [a, b, c, d] = number.to_le_bytes();
    (length, [first, a, b, c, d])
}

/// Decodes a `u32` from its zero-padded variable-length encoding.
#[inline]
pub fn decode_u32(bytes: [u8; U32_BYTES_MAX]) -> u32 {
    let [length, a, b, c, d] = bytes;
    if length <= ONE_BYTE_MAX { length.into() } else { u32::from_le_bytes([a, b, c, d]) }
}

/// Returns the length in bytes of the variable-length encoding of `number`.
fn number_bytes(number: u64) -> usize {
    match number {
        0..=250 => 1,
        251..=0xffff => 3,
        0x1_0000..=0xffff_ffff => 5,
        0x1_0000_0000.. => 9,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encode_u32_matches_byte_writer() {
        for number in [0, 1, 250, 251, 255, 256, 0xffff, 0x1_0000, 0x0102_0304, u32::MAX] {
            let mut out = ByteWriter::new();
            out.number(number.into());
            let (length, bytes) = encode_u32(number);
            assert_eq!(out.into_bytes(), bytes[..length]);
            assert_eq!(decode_u32(bytes), number);
        }
    }
}
