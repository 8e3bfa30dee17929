//! Validates the quoting of CSV rows according to RFC 4180. The `csv` crate is lenient: after an
//! unclosed quote, it would silently read all following rows as one field.

use std::io::{self, Read};

/// Maximum size of a row. A longer one most likely has an unclosed quote.
const ROW_BYTES_MAX: usize = 64 << 20;

/// A reader adapter that keeps a copy of the raw bytes until their row has been validated.
pub struct QuoteCheckingReader<R> {
    input: R,
    bytes: Vec<u8>,
}

impl<R: Read> QuoteCheckingReader<R> {
    pub fn new(input: R) -> Self {
        Self { input, bytes: Vec::new() }
    }

    /// Validates the quoting of the next row, which is `bytes` long, and discards the copy of it.
    pub fn check(&mut self, bytes: u64, separator: u8) -> Result<(), String> {
        let row: Vec<u8> = self.bytes.drain(..usize::try_from(bytes).expect("a row fits memory")).collect();
        quoting_error(&row, separator).map_or(Ok(()), |quoting_error| Err(quoting_error.to_owned()))
    }
}

impl<R: Read> Read for QuoteCheckingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.bytes.len() > ROW_BYTES_MAX {
            let what =
                format!("a row is longer than {} MiB: check for an unclosed quotation mark", ROW_BYTES_MAX >> 20);
            return Err(io::Error::other(what));
        }
        let count = self.input.read(buffer)?;
        self.bytes.extend_from_slice(&buffer[..count]);
        Ok(count)
    }
}

/// The state of the quote scanner within a CSV field.
enum QuoteState {
    Begin,
    Plain,
    Quoted,
    /// After a quote inside a quoted field: either the closing quote, or the first half of `""`.
    Closed,
}

fn quoting_error(row: &[u8], separator: u8) -> Option<&'static str> {
    let mut state = QuoteState::Begin;
    for byte in row {
        let is_end = *byte == separator || matches!(byte, b'\r' | b'\n');
        state = match state {
            QuoteState::Begin if *byte == b'"' => QuoteState::Quoted,
            QuoteState::Begin | QuoteState::Plain if is_end => QuoteState::Begin,
            QuoteState::Begin | QuoteState::Plain => QuoteState::Plain,
            QuoteState::Quoted if *byte == b'"' => QuoteState::Closed,
            QuoteState::Quoted => QuoteState::Quoted,
            QuoteState::Closed if *byte == b'"' => QuoteState::Quoted,
            QuoteState::Closed if is_end => QuoteState::Begin,
            QuoteState::Closed => {
                return Some(
                    "unexpected text after a closing quotation mark: inside a quoted field, double each quotation mark",
                );
            }
        };
    }
    matches!(state, QuoteState::Quoted).then_some("a quotation mark is not closed")
}

#[cfg(test)]
mod tests {
    use dayfly_common::Rng;

    use super::*;

    #[test]
    fn malformed_quoting_is_detected() {
        for row in ["a,b\r\n", "\"a, b\",c", "\"say \"\"so\"\"\"\n", "5\" pipe,x", "\"\",\"\"", ""] {
            assert_eq!(quoting_error(row.as_bytes(), b','), None, "{row}");
        }
        assert_eq!(quoting_error(b"a,\"red\nb,c\n", b','), Some("a quotation mark is not closed"));
        for row in ["\"5\" pipe\"", "\"a\" ,b", "\"a\";b"] {
            assert!(
                quoting_error(row.as_bytes(), b',')
                    .is_some_and(|quoting_error| quoting_error.contains("unexpected text after")),
                "{row}"
            );
        }
    }

    #[test]
    fn csv_writer_output_is_always_accepted() {
        let mut rng = Rng::new(4180);
        for _ in 0..2_000 {
            let mut writer = csv::Writer::from_writer(Vec::new());
            let cells: Vec<String> = (0..1 + rng.below(4))
                .map(|_| (0..rng.below(6)).map(|_| b"a\", \n\r;"[rng.below(7) as usize] as char).collect())
                .collect();
            writer.write_record(&cells).expect("it can be written");
            let row = writer.into_inner().expect("it is flushed");
            assert_eq!(quoting_error(&row, b','), None, "{:?}", String::from_utf8_lossy(&row));
        }
    }
}
