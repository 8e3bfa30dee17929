//! Reads CSV input, which has a header row and one operation per row. Each row is converted to the
//! equivalent JSON line.

use std::io::{self, BufRead, BufReader, Read};

use csv::{ByteRecord, Reader, ReaderBuilder};
use serde_json::Value;

use super::line::{InputLine, LINE_BYTES, check_encoding};
use super::quotes::QuoteCheckingReader;
use crate::client::operation;

/// The column names, which may appear in any order.
const COLUMNS: [&str; 4] = ["type", "key", "operation", "value"];
/// Supported field separators. Spreadsheets choose one depending on the locale.
const SEPARATORS: [u8; 3] = *b",;\t";

pub struct CsvReader<R> {
    rows: Reader<QuoteCheckingReader<BufReader<R>>>,
    separator: u8,
    /// Whether the header has a space after each separator, which is then stripped from all rows.
    is_spaced: bool,
    /// The position of each of [`COLUMNS`] in a row. Only `value` can be absent.
    positions: [Option<usize>; 4],
    row: ByteRecord,
    /// Byte offset of the next row.
    at: u64,
    number: u64,
}

impl<R: Read> CsvReader<R> {
    /// Reads the header, which counts as row 1, and detects the separator from it.
    pub fn new(input: R) -> io::Result<Self> {
        let mut input = BufReader::new(input);
        let begin = input.fill_buf()?;
        check_encoding(begin)?;
        let header = begin.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let occurrences = |separator: &u8| header.iter().filter(|byte| *byte == separator).count();
        // Pick the most frequent separator. `max_by_key` returns the last maximum, so reversing
        // makes the comma win ties.
        let separator = SEPARATORS.into_iter().rev().max_by_key(occurrences).unwrap_or(b',');
        let columns = || header.split(|byte| *byte == separator).skip(1);
        let is_spaced = columns().count() > 0 && columns().all(|column| column.starts_with(b" "));
        let mut rows = ReaderBuilder::new()
            .delimiter(separator)
            .flexible(true)
            .has_headers(false)
            .from_reader(QuoteCheckingReader::new(input));
        let mut row = ByteRecord::new();
        rows.read_byte_record(&mut row)?;
        Ok(Self { rows, separator, is_spaced, positions: positions(&row)?, row, at: 0, number: 1 })
    }

    pub fn next(&mut self) -> io::Result<Option<InputLine>> {
        if !self.rows.read_byte_record(&mut self.row)? {
            return Ok(None);
        }
        self.number += 1;
        let end = self.rows.position().byte();
        let bytes = end - std::mem::replace(&mut self.at, end);
        let quotes = self.rows.get_mut().check(bytes, self.separator);
        let text = quotes.and_then(|()| self.operation()).map(String::into_bytes);
        Ok(Some(InputLine { number: self.number, bytes, text }))
    }

    fn operation(&self) -> Result<String, String> {
        let columns = self.positions.iter().flatten().count();
        if self.row.len() > columns {
            return Err(format!(
                "the row has {} columns, but the header has {columns}: quote any field that contains the separator",
                self.row.len()
            ));
        }
        if self.row.as_slice().len() > LINE_BYTES {
            return Err(format!("longer than {LINE_BYTES} bytes"));
        }
        let cell = |position: Option<usize>| {
            let bytes = position.and_then(|position| self.row.get(position)).unwrap_or_default();
            let bytes = bytes.strip_prefix(b" ").filter(|_| self.is_spaced && position != Some(0)).unwrap_or(bytes);
            str::from_utf8(bytes).map_err(|_| "the row is not valid UTF-8: save the file as UTF-8".to_owned())
        };
        let [type_name, key, verb, value] = self.positions.map(cell);
        let (type_name, key, verb, value) = (type_name?.trim(), key?, verb?.trim(), value?);
        if type_name.is_empty() && key.is_empty() && verb.is_empty() && value.is_empty() {
            return Ok(String::new());
        }
        // Spreadsheets export booleans in upper case.
        let value = match value {
            "TRUE" => "true",
            "FALSE" => "false",
            value => value,
        };
        let is_number = matches!(verb, "increment" | "decrement") || matches!(type_name, "maxregister" | "minregister");
        if self.separator == b';' && is_number && has_thousands(value) {
            return Err(format!(
                "{value} is ambiguous, because the dot could be a thousands separator or a decimal point: write \
                 it without a dot"
            ));
        }
        let operation = if verb == "delete" {
            if !value.is_empty() {
                return Err("`delete` takes no value, since it deletes the whole key; use `remove` to remove elements"
                    .to_owned());
            }
            r#"{"delete":true}"#.to_owned()
        } else {
            // For operations that require a value, an empty field means the empty string.
            let takes_value = !value.is_empty() || matches!(verb, "set" | "add" | "remove");
            let words: Vec<String> =
                [verb].into_iter().chain(Some(value).filter(|_| takes_value)).map(str::to_owned).collect();
            operation::parse(type_name, &words, false)?
        };
        let members = operation.trim_start().strip_prefix('{').unwrap_or_default();
        Ok(format!(r#"{{"type":{},"key":{},{members}"#, Value::from(type_name), Value::from(key)))
    }
}

/// Returns whether the dots in `number` could be thousands separators, as in `1.000`.
fn has_thousands(number: &str) -> bool {
    let mut parts = number.split('.');
    let first = parts.next().unwrap_or_default();
    let rest: Vec<&str> = parts.collect();
    let is_digits = |part: &&str| part.bytes().all(|byte| byte.is_ascii_digit());
    (1..=3).contains(&first.len()) && !rest.is_empty() && rest.iter().all(|part| part.len() == 3 && is_digits(part))
}

fn positions(header: &ByteRecord) -> io::Result<[Option<usize>; 4]> {
    let header_error =
        |what: String| io::Error::other(format!("{what}: the first row must name the columns {}", COLUMNS.join(", ")));
    if header.is_empty() {
        return Err(header_error("the file is empty".to_owned()));
    }
    let mut positions = [None; 4];
    for (at, name) in header.iter().enumerate() {
        let name = String::from_utf8_lossy(name).trim().to_lowercase();
        let column = COLUMNS.iter().position(|column| *column == name);
        positions[column.ok_or_else(|| header_error(format!("unknown column {name:?}")))?] = Some(at);
    }
    match COLUMNS.iter().zip(positions).find(|(name, position)| position.is_none() && **name != "value") {
        Some((name, _)) => Err(header_error(format!("the column {name:?} is missing"))),
        None => Ok(positions),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(table: &str) -> io::Result<Vec<(u64, Result<String, String>)>> {
        let mut reader = CsvReader::new(table.as_bytes())?;
        let mut rows = Vec::new();
        while let Some(line) = reader.next()? {
            rows.push((line.number, line.text.map(|text| String::from_utf8(text).expect("UTF-8"))));
        }
        assert_eq!(reader.at, table.len() as u64, "every byte belongs to a row");
        Ok(rows)
    }

    #[test]
    fn rows_are_converted_to_json_operations() {
        let table = "type,key,operation,value\r\ngcounter,visits,increment,3\r\nlwwregister,\"a, b\",set,\"two\nlines, \"\"so\"\"\"\r\n\
                     orset,tags,add,007\newflag,on,enable,\ngset,s,delete\n,,,\nlwwregister,e,set,\n";
        let rows: Vec<_> =
            read(table).expect("valid CSV").into_iter().map(|(_, row)| row.expect("valid row")).collect();
        assert_eq!(
            rows,
            [
                r#"{"type":"gcounter","key":"visits","increment":3}"#,
                r#"{"type":"lwwregister","key":"a, b","set":"two\nlines, \"so\""}"#,
                r#"{"type":"orset","key":"tags","add":["007"]}"#,
                r#"{"type":"ewflag","key":"on","enable":true}"#,
                r#"{"type":"gset","key":"s","delete":true}"#,
                "",
                r#"{"type":"lwwregister","key":"e","set":""}"#,
            ]
        );
    }

    #[test]
    fn padding_and_spreadsheet_booleans_are_normalized() {
        let table = "type, key, operation, value\nlwwregister, a b, set, hello\nlwwregister, open, set, FALSE\n";
        let rows: Vec<_> =
            read(table).expect("valid CSV").into_iter().map(|(_, row)| row.expect("valid row")).collect();
        assert_eq!(
            rows,
            [
                r#"{"type":"lwwregister","key":"a b","set":"hello"}"#,
                r#"{"type":"lwwregister","key":"open","set":false}"#
            ]
        );
    }

    #[test]
    fn column_order_and_separator_are_detected() {
        for table in [
            "\u{feff}Key;Value;Type;Operation\nn;3;gcounter;increment\n",
            "key\tvalue\ttype\toperation\nn\t3\tgcounter\tincrement",
        ] {
            let rows = read(table).expect("valid CSV");
            assert_eq!(rows, [(2, Ok(r#"{"type":"gcounter","key":"n","increment":3}"#.to_owned()))], "{table:?}");
        }
    }

    #[test]
    fn errors_are_reported_with_row_number() {
        for (table, part) in [
            ("", "the file is empty"),
            ("key,value\n", "\"type\" is missing"),
            ("type,key,operation,value,ttl\n", "unknown column \"ttl\""),
            ("{\"type\":\"gcounter\",\"key\":\"n\",\"increment\":1}\n", "unknown column"),
            ("t\0y\0p\0e\0", "UTF-16"),
        ] {
            let error = read(table).expect_err(table).to_string();
            assert!(error.contains(part), "{table:?}: {error}");
        }
        let rows = read("type,key,operation,value\ngcounter,n,increment,x\ngset,s,add,a,b\ngcounter,n,increment,1\n");
        let rows = rows.expect("valid CSV");
        for (table, part) in [
            ("type,key,operation,value\norset,tags,delete,red\n", "`delete` takes no value"),
            ("type,key,operation,value\norset,tags,add,\"red\ngcounter,n,increment,1\n", "is not closed"),
            ("type;key;operation;value\ngcounter;n;increment;1.000\n", "thousands"),
        ] {
            let rows = read(table).expect("valid CSV");
            assert!(matches!(&rows[..], [(2, Err(why))] if why.contains(part)), "{rows:?}");
        }
        assert!(rows[0].0 == 2 && rows[0].1.as_ref().is_err_and(|why| why.contains("not `x`")), "{rows:?}");
        assert!(rows[1].1.as_ref().is_err_and(|why| why.contains("5 columns, but the header has 4")), "{rows:?}");
        assert!(rows[2].1.is_ok(), "{rows:?}");
    }
}
