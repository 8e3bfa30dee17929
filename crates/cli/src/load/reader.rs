//! The thread that reads and parses the input. It passes lines on in groups over a bounded channel,
//! which limits read-ahead.

use std::io::{self, Read};
use std::sync::mpsc::SyncSender;

use super::csv_input::CsvReader;
use super::csv_row::CsvOptions;
use super::item::{self, LoadOperation};
use crate::input::{InputLine, LineReader};

/// A group of lines is passed on once it reaches this many input bytes.
const GROUP_BYTES: u64 = 64 * 1024;

pub const GROUPS_AHEAD: usize = 4;

#[derive(Clone, Debug)]
pub enum LoadFormat {
    Lines,
    Csv(CsvOptions),
}

/// The input of a load: JSON Lines, or CSV in which each row counts as one line.
pub enum LoadInput<R> {
    Lines(Box<LineReader<R>>),
    Csv(Box<CsvReader<R>>),
}

impl<R: Read> LoadInput<R> {
    pub fn new(input: R, format: LoadFormat) -> io::Result<Self> {
        match format {
            LoadFormat::Csv(options) => Ok(Self::Csv(Box::new(CsvReader::new(input, options)?))),
            LoadFormat::Lines => match LineReader::new(input)? {
                lines if lines.has_array() => Err(io::Error::other(
                    "the file is a JSON array instead of one operation per line: use `jq -c '.[]' FILE | dayfly load -`",
                )),
                lines => Ok(Self::Lines(Box::new(lines))),
            },
        }
    }

    fn take_notes(&mut self) -> Vec<String> {
        match self {
            Self::Lines(_) => Vec::new(),
            Self::Csv(rows) => std::mem::take(&mut rows.notes),
        }
    }

    /// Returns whether the next line is known to be buffered, so that reading it will not block.
    pub fn ready(&self) -> bool {
        match self {
            Self::Lines(lines) => lines.ready(),
            Self::Csv(_) => false,
        }
    }

    pub fn next(&mut self) -> io::Result<Option<InputLine>> {
        match self {
            Self::Lines(lines) => lines.next(),
            Self::Csv(rows) => rows.next(),
        }
    }
}

#[derive(Debug)]
pub struct ParsedLine {
    pub number: u64,
    pub bytes: u64,
    pub content: Result<Option<LoadOperation>, String>,
}

/// Parses a line into its operation. Returns `None` for a blank line or a comment.
pub fn content(line: InputLine) -> Result<Option<LoadOperation>, String> {
    item::parse(line.number, line.text?)
}

#[derive(Debug)]
pub enum ReaderMessage {
    /// The number of bytes skipped before the first line to load.
    Skipped(u64),
    Lines(Vec<ParsedLine>),
    /// A remark for the user about how the input is interpreted.
    Note(String),
    /// The reader reached `--to-line` or the end of the input. Contains the number of lines read.
    End(u64),
    Failed(String),
}

/// Reads the lines `from..=to` and sends them to `messages`. Stops early if the receiver is
/// dropped.
pub fn read(input: impl Read, format: LoadFormat, from: u64, to: Option<u64>, messages: &SyncSender<ReaderMessage>) {
    let mut lines = match LoadInput::new(input, format) {
        Ok(lines) => lines,
        // Report the input error. If sending fails, the load has already stopped and needs no
        // report.
        Err(error) => return drop(messages.send(ReaderMessage::Failed(error.to_string()))),
    };
    let mut skipped = 0;
    let mut count = 0;
    let mut group = Vec::new();
    let mut group_bytes = 0;
    let end = loop {
        if to.is_some_and(|to| count >= to) {
            break ReaderMessage::End(count);
        }
        let line = match lines.next() {
            Ok(Some(line)) => line,
            Ok(None) => break ReaderMessage::End(count),
            Err(error) => break ReaderMessage::Failed(error.to_string()),
        };
        if lines.take_notes().into_iter().any(|note| messages.send(ReaderMessage::Note(note)).is_err()) {
            return;
        }
        count = line.number;
        if line.number < from {
            skipped += line.bytes;
            continue;
        }
        if line.number == from && skipped > 0 && messages.send(ReaderMessage::Skipped(skipped)).is_err() {
            return;
        }
        group_bytes += line.bytes;
        group.push(ParsedLine { number: line.number, bytes: line.bytes, content: content(line) });
        // Flush before a read that may block, so that slow input does not delay the buffered lines.
        if group_bytes >= GROUP_BYTES || !lines.ready() {
            group_bytes = 0;
            if messages.send(ReaderMessage::Lines(std::mem::take(&mut group))).is_err() {
                return;
            }
        }
    };
    // Flush the last group. Send errors are ignored, because the load has then already stopped.
    if group.is_empty() || messages.send(ReaderMessage::Lines(group)).is_ok() {
        let _ = messages.send(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::sync_channel;

    /// Runs the reader, and returns the line numbers it sent, the bytes it skipped and its final
    /// line count.
    fn read_all(input: &'static [u8], from: u64, to: Option<u64>) -> (Vec<u64>, u64, Option<u64>) {
        let (sender, messages) = sync_channel(GROUPS_AHEAD);
        let reader = std::thread::spawn(move || read(input, LoadFormat::Lines, from, to, &sender));
        let (mut numbers, mut bytes, mut end) = (Vec::new(), 0, None);
        for message in messages {
            match message {
                ReaderMessage::Skipped(skipped) => bytes += skipped,
                ReaderMessage::Lines(entries) => numbers.extend(entries.iter().map(|entry| entry.number)),
                ReaderMessage::End(count) => end = Some(count),
                ReaderMessage::Note(reason) | ReaderMessage::Failed(reason) => panic!("a slice can be read: {reason}"),
            }
        }
        reader.join().expect("the reader ends");
        (numbers, bytes, end)
    }

    #[test]
    fn a_range_of_lines_is_read() {
        let input = b"#1\n#2\n#3\n#4\n#5";
        assert_eq!(read_all(input, 1, None), (vec![1, 2, 3, 4, 5], 0, Some(5)));
        assert_eq!(read_all(input, 3, None), (vec![3, 4, 5], 6, Some(5)));
        assert_eq!(read_all(input, 2, Some(3)), (vec![2, 3], 3, Some(3)));
        assert_eq!(read_all(input, 5, Some(99)), (vec![5], 12, Some(5)));
        assert_eq!(read_all(input, 9, None), (vec![], 0, Some(5)));
    }
}
