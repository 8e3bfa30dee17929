//! Reads the text that `load` and `import` are given, using bounded memory.

use std::io::{self, BufRead, BufReader, Chain, Cursor, Read};

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

/// Maximum length of an input line in bytes, excluding the newline. This is 16 times the size limit
/// of a stored value.
pub const LINE_BYTES: usize = 1 << 20;

const BUFFER_BYTES: usize = 64 * 1024;

const NOT_TEXT: &str =
    "the file is not text: decompress an archive, and save a workbook or any other encoding as UTF-8";

/// An input as UTF-8, without its byte-order mark.
pub type TextReader<R> = BufReader<Chain<Cursor<Vec<u8>>, DecodeReaderBytes<R, Vec<u8>>>>;

#[derive(Debug, PartialEq, Eq)]
pub struct InputLine {
    pub number: u64,
    /// The line's size in UTF-8, including the newline.
    pub bytes: u64,
    /// The content without the newline, or the reason why it is invalid.
    pub text: Result<Vec<u8>, String>,
}

/// Decodes UTF-8, or UTF-16 with a byte-order mark. Fails if the first line has a null byte.
pub fn text<R: Read>(input: R) -> io::Result<TextReader<R>> {
    let decoder = DecodeReaderBytesBuilder::new().utf8_passthru(true).strip_bom(true).build(input);
    let (mut decoder, mut head) = (BufReader::with_capacity(BUFFER_BYTES, decoder), Vec::new());
    decoder.by_ref().take(BUFFER_BYTES as u64).read_until(b'\n', &mut head)?;
    if head.contains(&0) {
        return Err(io::Error::other(NOT_TEXT));
    }
    head.extend(decoder.buffer());
    let mut text = BufReader::with_capacity(BUFFER_BYTES, Cursor::new(head).chain(decoder.into_inner()));
    text.fill_buf()?;
    Ok(text)
}

/// A buffered line reader. The last line does not need a trailing newline.
pub struct LineReader<R> {
    input: TextReader<R>,
    number: u64,
}

impl<R: Read> LineReader<R> {
    pub fn new(input: R) -> io::Result<Self> {
        Ok(Self { input: text(input)?, number: 0 })
    }

    /// Returns whether the input continues with `[`.
    pub fn has_array(&self) -> bool {
        self.input.buffer().trim_ascii_start().starts_with(b"[")
    }

    /// Returns whether a complete line is buffered, so that reading it will not block.
    pub fn ready(&self) -> bool {
        self.input.buffer().contains(&b'\n')
    }

    /// Returns the next line, or `None` at the end of the input.
    pub fn next(&mut self) -> io::Result<Option<InputLine>> {
        let mut text = Vec::new();
        let mut bytes = self.input.by_ref().take(LINE_BYTES as u64 + 1).read_until(b'\n', &mut text)?;
        if bytes == 0 {
            return Ok(None);
        }
        let is_too_long = text.pop_if(|last| *last == b'\n').is_none() && text.len() > LINE_BYTES;
        if is_too_long {
            text = Vec::new();
            bytes += self.input.skip_until(b'\n')?;
        }
        self.number += 1;
        let text = if is_too_long { Err(format!("longer than {LINE_BYTES} bytes")) } else { Ok(text) };
        Ok(Some(InputLine { number: self.number, bytes: bytes as u64, text }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: &[u8]) -> Vec<(u64, u64, Option<usize>)> {
        let mut lines = LineReader::new(input).expect("it is text");
        let mut read = Vec::new();
        while let Some(line) = lines.next().expect("a slice can be read") {
            read.push((line.number, line.bytes, line.text.ok().map(|text| text.len())));
        }
        read
    }

    #[test]
    fn every_line_is_counted_with_its_bytes() {
        assert_eq!(read(b""), []);
        assert_eq!(read(b"\n"), [(1, 1, Some(0))]);
        assert_eq!(read(b"ab\n\nc"), [(1, 3, Some(2)), (2, 1, Some(0)), (3, 1, Some(1))]);
        assert_eq!(read(b"\xef\xbb\xbfab\n\xef\xbb\xbf"), [(1, 3, Some(2)), (2, 3, Some(3))]);
        assert_eq!(read(b"\xff\xfe\xe9\0\n\0c\0"), [(1, 3, Some(2)), (2, 1, Some(1))]);
        assert_eq!(read(b"\xfe\xff\0\xe9\0\n\0c"), [(1, 3, Some(2)), (2, 1, Some(1))]);
    }

    #[test]
    fn binary_input_is_rejected() {
        for input in [&b"{\0\"\0"[..], b"\0{", b"\x1f\x8b\x08\0\0", b"PK\x03\x04\x14\0"] {
            assert!(text(input).is_err_and(|error| error.to_string() == NOT_TEXT), "{input:?}");
        }
    }

    #[test]
    fn reading_continues_after_an_overlong_line() {
        let mut input = vec![b'x'; LINE_BYTES];
        input.push(b'\n');
        input.extend(vec![b'y'; LINE_BYTES + 1]);
        input.extend(b"\nz\n");
        let longest = LINE_BYTES as u64;
        assert_eq!(read(&input), [(1, longest + 1, Some(LINE_BYTES)), (2, longest + 2, None), (3, 2, Some(1))]);
    }

    #[test]
    fn ready_requires_a_complete_buffered_line() {
        let mut lines = LineReader::new(&b"\xef\xbb\xbfa\nb\nc"[..]).expect("it is text");
        lines.next().expect("a slice can be read");
        assert!(lines.ready());
        lines.next().expect("a slice can be read");
        assert!(!lines.ready(), "the end of line 3 is missing");
    }
}
