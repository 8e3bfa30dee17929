//! Reads JSON Lines input one line at a time, using bounded memory.

use std::io::{self, BufRead, BufReader, Read};

/// Maximum length of an input line in bytes, excluding the newline. This is 16 times the size limit
/// of a stored value.
pub const LINE_BYTES: usize = 1 << 20;

const BUFFER_BYTES: usize = 64 * 1024;

pub const BYTE_ORDER_MARK: &[u8] = b"\xef\xbb\xbf";

#[derive(Debug, PartialEq, Eq)]
pub struct InputLine {
    pub number: u64,
    /// The line's size in the file, including the newline.
    pub bytes: u64,
    /// The content without the newline or a byte-order mark, or the reason why it is invalid.
    pub text: Result<Vec<u8>, String>,
}

/// Rejects input whose first bytes indicate UTF-16, ZIP or gzip instead of UTF-8 text.
pub fn check_encoding(begin: &[u8]) -> io::Result<()> {
    match begin {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] | [0, ..] | [_, 0, ..] => {
            Err(io::Error::other("the file is UTF-16: save it as UTF-8"))
        }
        [b'P', b'K', 3, 4, ..] => Err(io::Error::other("the file is a workbook or a ZIP archive: save it as CSV")),
        [0x1f, 0x8b, ..] => Err(io::Error::other("the file is compressed: use `zcat FILE | dayfly load -`")),
        _ => Ok(()),
    }
}

/// A buffered line reader. The last line does not need a trailing newline.
pub struct LineReader<R> {
    input: BufReader<R>,
    number: u64,
}

impl<R: Read> LineReader<R> {
    pub fn new(input: R) -> Self {
        Self { input: BufReader::with_capacity(BUFFER_BYTES, input), number: 0 }
    }

    /// Returns whether a complete line is buffered, so that reading it will not block.
    pub fn ready(&self) -> bool {
        self.input.buffer().contains(&b'\n')
    }

    /// Returns the next line, or `None` at the end of the input. Fails on the first line if the
    /// input is UTF-16, gzip or a JSON array.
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
        if self.number == 1 {
            check_encoding(&text)?;
            if text.starts_with(BYTE_ORDER_MARK) {
                text.drain(..BYTE_ORDER_MARK.len());
            }
            if text.trim_ascii_start().starts_with(b"[") {
                let hint = "use `jq -c '.[]' FILE | dayfly load -`";
                return Err(io::Error::other(format!(
                    "the file is a JSON array instead of one operation per line: {hint}"
                )));
            }
        }
        let text = if is_too_long { Err(format!("longer than {LINE_BYTES} bytes")) } else { Ok(text) };
        Ok(Some(InputLine { number: self.number, bytes: bytes as u64, text }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(input: &[u8]) -> Vec<(u64, u64, Option<usize>)> {
        let mut lines = LineReader::new(input);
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
        assert_eq!(read(b"\xef\xbb\xbfab\n\xef\xbb\xbf"), [(1, 6, Some(2)), (2, 3, Some(3))]);
    }

    #[test]
    fn unsupported_formats_are_detected() {
        for (input, part) in [
            (&b"\xff\xfe{\0\"\0"[..], "UTF-16"),
            (b"\xfe\xff\0{", "UTF-16"),
            (b"{\0\"\0", "UTF-16"),
            (b"\0{", "UTF-16"),
            (b"\x1f\x8b\x08", "compressed"),
            (b" [{\"type\":", "jq -c"),
        ] {
            let error = LineReader::new(input).next().expect_err("it is rejected");
            assert!(error.to_string().contains(part), "{input:?}: {error}");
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
        let mut lines = LineReader::new(&b"a\nb\nc"[..]);
        assert!(!lines.ready(), "nothing is read yet");
        lines.next().expect("a slice can be read");
        assert!(lines.ready());
        lines.next().expect("a slice can be read");
        assert!(!lines.ready(), "the end of line 3 is missing");
    }
}
