//! Finds the header row of CSV input, and derives the separator and the columns from it.

use std::io::{self, BufRead, Read};

use csv::{ByteRecord, ReaderBuilder};

use super::csv_row::Table;
use crate::client::text::excerpt;
use crate::input::LINE_BYTES;

/// The column names, which may appear in any order. `ttl` is another name for `expires_in`.
const COLUMNS: [&str; 6] = ["type", "key", "operation", "value", "expires_in", "expires_at"];
/// The number of leading [`COLUMNS`] that every file must have.
const REQUIRED: usize = 3;
/// The positions in [`COLUMNS`] of the two that a [`Table`] has.
const KEY: usize = 1;
const VALUE: usize = 3;
/// Field separators that are detected. Spreadsheets choose one depending on the locale.
const SEPARATORS: [u8; 4] = *b",;\t|";
/// The maximum number of rows above the header.
const TITLE_ROWS_MAX: u64 = 10;

/// The header's line, and a description of the input before it.
#[derive(Default)]
pub struct CsvPreamble {
    pub header: Vec<u8>,
    pub separator: u8,
    pub skipped_bytes: u64,
    /// The number of rows above the header. A `sep=` line is not a row, as in a spreadsheet.
    pub title_rows: u64,
}

impl CsvPreamble {
    /// Reads up to the first line that names at least two columns.
    pub fn read(input: &mut impl BufRead, table: Option<&Table>) -> io::Result<Self> {
        let (mut preamble, mut separators, mut first_row) = (Self::default(), SEPARATORS.to_vec(), None);
        while preamble.title_rows <= TITLE_ROWS_MAX {
            let line = read_line(input)?;
            if line.is_empty() {
                break;
            }
            if let Some(separator) = separators.iter().copied().find(|it| is_header(&line, *it, table)) {
                return Ok(Self { header: line, separator, ..preamble });
            }
            preamble.skipped_bytes += line.len() as u64;
            match line.strip_prefix(b"\"").unwrap_or(&line).to_ascii_lowercase().strip_prefix(b"sep=") {
                Some([separator, ..]) => separators = vec![*separator],
                _ if line.trim_ascii().is_empty() => {}
                _ => {
                    preamble.title_rows += 1;
                    first_row.get_or_insert_with(|| excerpt(String::from_utf8_lossy(&line).trim(), 80));
                }
            }
        }
        let found = first_row.map_or("the file is empty".to_owned(), |row| format!("the first row is `{row}`"));
        Err(header_error(&found, table))
    }
}

/// Reads up to and including the next CR or LF.
fn read_line(input: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    for byte in input.bytes().take(LINE_BYTES) {
        line.push(byte?);
        if matches!(line.last(), Some(b'\r' | b'\n')) {
            break;
        }
    }
    Ok(line)
}

fn is_header(line: &[u8], separator: u8, table: Option<&Table>) -> bool {
    let mut rows = ReaderBuilder::new().delimiter(separator).from_reader(line);
    rows.byte_headers().is_ok_and(|names| names.iter().filter_map(|name| column(&normalized(name), table)).count() >= 2)
}

fn normalized(name: &[u8]) -> String {
    String::from_utf8_lossy(name).trim().to_lowercase().replace([' ', '-'], "_")
}

/// Returns the position in [`COLUMNS`] of the column with this normalized name.
fn column(name: &str, table: Option<&Table>) -> Option<usize> {
    if let Some(Table { key_column, value_column, .. }) = table {
        let named = [(key_column, KEY), (value_column, VALUE)];
        return named.into_iter().find(|(given, _)| normalized(given.as_bytes()) == name).map(|(_, column)| column);
    }
    let name = if name == "ttl" { "expires_in" } else { name };
    COLUMNS.iter().position(|column| *column == name)
}

fn header_error(what: &str, table: Option<&Table>) -> io::Error {
    io::Error::other(match table {
        Some(Table { key_column, value_column, .. }) => {
            format!("{what}: the header row must name the columns {key_column:?} and {value_column:?}")
        }
        None => format!(
            "{what}: the header row must name the columns type, key, operation and value. To load any other table, \
             pass --key-column NAME and --value-column NAME"
        ),
    })
}

/// The meaning of each column.
#[derive(Default)]
pub struct CsvColumns {
    /// The position of each of [`COLUMNS`] in a row.
    pub positions: [Option<usize>; COLUMNS.len()],
    /// The names of all other columns.
    pub ignored: Vec<String>,
    /// The number of columns, up to the last one that has a name.
    pub named: usize,
}

impl CsvColumns {
    pub fn of(header: &ByteRecord, table: Option<&Table>) -> io::Result<Self> {
        let mut columns = Self::default();
        for (at, raw) in header.iter().enumerate() {
            let (name, shown) = (normalized(raw), excerpt(String::from_utf8_lossy(raw).trim(), 40));
            match column(&name, table) {
                Some(column) if columns.positions[column].is_some() => {
                    return Err(io::Error::other(format!("the column {shown:?} appears twice: remove or rename one")));
                }
                Some(column) => columns.positions[column] = Some(at),
                None if name.is_empty() => continue,
                // Ignoring a misnamed TTL column would keep data that was meant to expire.
                None if table.is_none() && (name.starts_with("ttl") || name.starts_with("expir")) => {
                    return Err(io::Error::other(format!(
                        "the column {shown:?} looks like a TTL: name it ttl (seconds) or expires_at (milliseconds \
                         since 1970), or remove it"
                    )));
                }
                None => columns.ignored.push(shown),
            }
            columns.named = at + 1;
        }
        let required = if table.is_some() { 0 } else { REQUIRED };
        match COLUMNS.iter().zip(columns.positions).take(required).find(|(_, position)| position.is_none()) {
            Some((name, _)) => Err(header_error(&format!("the column {name:?} is missing"), table)),
            None => Ok(columns),
        }
    }
}
