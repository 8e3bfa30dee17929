//! Reads CSV input, which has a header row and one operation per row. Each row is converted to the
//! equivalent JSON line.

use std::io::{self, Chain, Cursor, Read};

use csv::{ByteRecord, Reader, ReaderBuilder};

use super::csv_header::{CsvColumns, CsvPreamble};
use super::csv_row::{CsvDialect, CsvOptions, Table};
use super::quotes::QuoteCheckingReader;
use crate::client::text::{counted, excerpt};
use crate::input::{self, InputLine, LINE_BYTES, TextReader};

/// The header's line, followed by the rest of the input.
type FromHeader<R> = Chain<Cursor<Vec<u8>>, TextReader<R>>;

pub struct CsvReader<R> {
    rows: Reader<QuoteCheckingReader<FromHeader<R>>>,
    dialect: CsvDialect,
    columns: CsvColumns,
    table: Option<Table>,
    /// Whether the header has a space after each separator, which is then stripped from all rows.
    is_spaced: bool,
    /// The number of cells in the header, including unnamed ones.
    width: usize,
    row: ByteRecord,
    /// The size of the input before the first row, until it has been counted with that row.
    skipped_bytes: u64,
    /// Byte offset of the next row, counted from the header.
    at: u64,
    number: u64,
    /// Remarks for the user that have not been printed yet.
    pub notes: Vec<String>,
    has_noted_number: bool,
    has_noted_key: bool,
}

impl<R: Read> CsvReader<R> {
    /// Reads the input up to the header, which counts as a row.
    pub fn new(input: R, CsvOptions { decimal, table }: CsvOptions) -> io::Result<Self> {
        let mut input = input::text(input)?;
        let CsvPreamble { header, separator, skipped_bytes, title_rows } =
            CsvPreamble::read(&mut input, table.as_ref())?;
        let mut rows = ReaderBuilder::new()
            .delimiter(separator)
            .flexible(true)
            .has_headers(false)
            .from_reader(QuoteCheckingReader::new(Cursor::new(header).chain(input)));
        let mut row = ByteRecord::new();
        rows.read_byte_record(&mut row)?;
        let at = rows.position().byte();
        rows.get_mut().check(at, separator).map_err(|reason| io::Error::other(format!("in the header, {reason}")))?;
        let columns = CsvColumns::of(&row, table.as_ref())?;
        let mut notes = Vec::from_iter(columns.ignored.iter().map(|name| format!("ignoring the column {name:?}")));
        notes.extend((title_rows > 0).then(|| format!("ignoring {} above the header", counted(title_rows, "row"))));
        Ok(Self {
            rows,
            dialect: CsvDialect { separator, decimal, ignores_columns: !columns.ignored.is_empty() },
            is_spaced: row.iter().take(columns.named).skip(1).all(|name| name.starts_with(b" ")),
            columns,
            table,
            width: row.len(),
            row,
            skipped_bytes: skipped_bytes + at,
            at,
            number: title_rows + 1,
            notes,
            has_noted_number: false,
            has_noted_key: false,
        })
    }

    pub fn next(&mut self) -> io::Result<Option<InputLine>> {
        if !self.rows.read_byte_record(&mut self.row)? {
            return Ok(None);
        }
        self.number += 1;
        let end = self.rows.position().byte();
        let bytes = end - std::mem::replace(&mut self.at, end);
        let quotes = self.rows.get_mut().check(bytes, self.dialect.separator);
        let text = quotes.and_then(|()| self.check_size()).and_then(|()| self.operation()).map(String::into_bytes);
        Ok(Some(InputLine { number: self.number, bytes: bytes + std::mem::take(&mut self.skipped_bytes), text }))
    }

    /// Rejects a row that is too long, or in which an unquoted separator may have split a cell.
    /// Trailing separators are otherwise allowed.
    fn check_size(&self) -> Result<(), String> {
        let is_filled = |cell: &[u8]| !cell.trim_ascii().is_empty();
        if self.is_value_split() || self.row.iter().skip(self.columns.named).any(is_filled) {
            return Err(format!(
                "the row has {} columns, but the header has {}: name every column, and quote any field that contains \
                 the separator",
                self.row.len(),
                self.columns.named
            ));
        }
        if self.row.as_slice().len() > LINE_BYTES {
            return Err(format!("longer than {LINE_BYTES} bytes"));
        }
        Ok(())
    }

    /// Returns whether a row has an extra cell that may come from an unquoted value such as `1,5`
    /// or `red, green`, whose second half has moved into the next column.
    fn is_value_split(&self) -> bool {
        let [_, _, _, Some(value), ..] = self.columns.positions else { return false };
        if self.row.len() <= self.width {
            return false;
        }
        match (&self.row[value], &self.row[value + 1]) {
            ([.., b'0'..=b'9'], [b'0'..=b'9', ..]) => self.dialect.separator == b',',
            (_, [b' ', _, ..]) => !self.is_spaced,
            _ => false,
        }
    }

    fn operation(&mut self) -> Result<String, String> {
        let mut cells = self.columns.positions.map(|_| None);
        for (cell, position) in cells.iter_mut().zip(self.columns.positions) {
            let Some(position) = position else { continue };
            let bytes = self.row.get(position).unwrap_or_default();
            let bytes = bytes.strip_prefix(b" ").filter(|_| self.is_spaced && position > 0).unwrap_or(bytes);
            *cell = Some(str::from_utf8(bytes).map_err(|_| "the row is not valid UTF-8: save the file as UTF-8")?);
        }
        if let (Some(table), true) = (&self.table, cells.iter().flatten().any(|cell| !cell.trim().is_empty())) {
            (cells[0], cells[2]) = (Some(table.type_name.as_str()), Some(table.operation()));
        }
        let operation = self.dialect.operation(cells)?;
        if let (false, [_, Some(key), ..]) = (self.has_noted_key || operation.is_empty(), cells)
            && key.trim() != key
        {
            let (number, key) = (self.number, excerpt(key, 40));
            self.notes.push(format!("line {number}: keys like \"{key}\" keep the spaces around them"));
            self.has_noted_key = true;
        }
        if let (false, [_, _, _, Some(value), ..]) = (self.has_noted_number, cells)
            && let Some(note) = self.dialect.number_note(value)
        {
            self.notes.push(format!("line {}: {note}", self.number));
            self.has_noted_number = true;
        }
        Ok(operation)
    }
}

#[cfg(test)]
mod tests {
    use dayfly_common::Rng;

    use super::*;
    use crate::client::text::grouped;
    use crate::load::csv_number::DecimalSeparator;

    fn read(table: &str) -> io::Result<Vec<(u64, Result<String, String>)>> {
        let mut reader = CsvReader::new(table.as_bytes(), CsvOptions::default())?;
        let (mut rows, mut bytes) = (Vec::new(), 0);
        while let Some(line) = reader.next()? {
            bytes += line.bytes;
            rows.push((line.number, line.text.map(|text| String::from_utf8(text).expect("UTF-8"))));
        }
        assert_eq!(bytes, table.trim_start_matches('\u{feff}').len() as u64, "every byte belongs to a row");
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
    fn python_booleans_and_bare_fractions_keep_their_meaning() {
        for (cell, json) in [
            ("True", "true"),
            ("False", "false"),
            (".75", "0.75"),
            ("-.500", "-0.5"),
            (".0", "0"),
            (".", r#"".""#),
            (".7z", r#"".7z""#),
            ("Truer", r#""Truer""#),
        ] {
            let rows = read(&format!("type,key,operation,value\nivar,k,set,{cell}\n")).expect("valid CSV");
            assert_eq!(rows, [(2, Ok(format!(r#"{{"type":"ivar","key":"k","set":{json}}}"#)))]);
        }
    }

    #[test]
    fn ordinary_table_loads_by_the_names_of_two_columns() {
        let text = "Census\ntype;Town name;expiry;People\ncity;Northby ;1;1200\n;;;\n";
        for (type_name, write) in [("lwwregister", r#""set":1200"#), ("gcounter", r#""increment":1200"#)] {
            let table =
                Table { key_column: "town name".into(), value_column: "people".into(), type_name: type_name.into() };
            let options = CsvOptions { decimal: None, table: Some(table) };
            let mut reader = CsvReader::new(text.as_bytes(), options).expect("valid CSV");
            let rows =
                std::iter::from_fn(|| reader.next().expect("valid CSV")).map(|line| line.text.expect("valid row"));
            let expected = format!(r#"{{"type":"{type_name}","key":"Northby ",{write}}}"#);
            assert_eq!(Vec::from_iter(rows), [expected.into_bytes(), Vec::new()]);
            assert!(reader.notes.last().is_some_and(|note| note.starts_with("line 3: keys like \"Northby \"")));
        }
    }

    #[test]
    fn column_order_and_separator_are_detected() {
        for table in [
            "\u{feff}Key;Value;Type;Operation\nn;3;gcounter;increment\n",
            "key\tvalue\ttype\toperation\nn\t3\tgcounter\tincrement",
            "\u{feff}sep=;\r\ntype;key;operation;value\r\ngcounter;n;increment;3",
            "\"sep=:\"\ntype:key:operation:value\ngcounter:n:increment:3\n",
            "type;key;operation;value;\ngcounter;n;increment;3;\n",
            "type,key,operation,value\rgcounter,n,increment,3,\r",
            "type;key;notes, a, b, c, d, e;operation;value\nGCounter;n;1.200;INCREMENT; 3 \n",
            ",type,key,operation,value,ttl\n0,gcounter,n,increment,3,\n",
        ] {
            let rows = read(table).expect("valid CSV");
            assert_eq!(rows, [(2, Ok(r#"{"type":"gcounter","key":"n","increment":3}"#.to_owned()))], "{table:?}");
        }
    }

    #[test]
    fn ttls_are_converted_and_ignored_input_is_noted() {
        let table = "Prices\ntype;key;operation;value;TTL;Expires at;notes\ngset;s;add;1,5;60\ngset;s;add;0.125;Never\nmap;m;remove;TRUE;;7";
        let mut reader = CsvReader::new(table.as_bytes(), CsvOptions::default()).expect("valid CSV");
        for (number, end) in (3..).zip([
            r#""expires_in":60,"add":["1,5"]}"#,
            r#""expires_in":null,"add":[0.125]}"#,
            r#""expires_at":7,"remove":["TRUE"]}"#,
        ]) {
            let line = reader.next().expect("valid CSV").expect("a row");
            assert!(line.number == number && line.text.expect("valid row").ends_with(end.as_bytes()), "{end}");
        }
        assert_eq!(reader.notes[..2], ["ignoring the column \"notes\"", "ignoring 1 row above the header"]);
        assert!(reader.notes[2].starts_with("line 3: values like 1,5 are loaded as text"));
    }

    #[test]
    fn formatted_numbers_never_become_other_numbers() {
        let mut rng = Rng::new(1200);
        for _ in 0..2_000 {
            let limit = 10_u64.pow(1 + rng.below(9) as u32);
            let (sign, fraction) = (["", "-"][rng.below(2) as usize], ["", ".5", ".250"][rng.below(3) as usize]);
            let english = format!("{sign}{}{fraction}", grouped(rng.below(limit)));
            let german = english.replace(',', "_").replace('.', ",").replace('_', ".");
            let line = |value: &str| Ok(format!(r#"{{"type":"ivar","key":"k","set":{value}}}"#));
            for (cell, decimal) in [(&english, DecimalSeparator::Point), (&german, DecimalSeparator::Comma)] {
                let cells = ["ivar", "k", "set", cell, "", ""].map(Some);
                let convert =
                    |decimal| CsvDialect { separator: b';', decimal, ignores_columns: false }.operation(cells);
                let (exact, guessed) = (line(&english.replace(',', "")), convert(None));
                assert_eq!(convert(Some(decimal)), exact);
                assert!(guessed.is_err() || guessed == exact || guessed == line(&format!("{cell:?}")), "{guessed:?}");
            }
        }
    }

    #[test]
    fn negative_notations_are_numbers_but_codes_are_not() {
        for cell in ["\u{2212}1\u{a0}200,5", "(1.200,5)", "1200,5-"] {
            assert_eq!(DecimalSeparator::Comma.read(cell).as_deref(), Some("-1200.5"), "{cell}");
        }
        for cell in ["", "-", "007", "1.2.3", "24.12.2026", "555 123 456", "-1-"] {
            assert_eq!(DecimalSeparator::Comma.read(cell), None, "{cell}");
        }
    }

    #[test]
    fn random_input_yields_json_or_an_error() {
        let pieces = [
            "type;key;operation;value;ttl\n",
            "\ngset;k;add;",
            "sep=",
            "\u{feff}",
            "\"",
            ";",
            ",",
            "\r",
            "1",
            ".",
            "é",
        ];
        let (mut rng, mut operations) = (Rng::new(8), 0);
        for _ in 0..500 {
            let table: String = (0..20).map(|_| pieces[rng.below(pieces.len() as u64) as usize]).collect();
            let Ok(mut reader) = CsvReader::new(table.as_bytes(), CsvOptions::default()) else { continue };
            while let Some(line) = reader.next().expect("a slice can be read") {
                let Some(text) = line.text.ok().filter(|text| !text.is_empty()) else { continue };
                assert!(serde_json::from_slice::<serde_json::Value>(&text).is_ok(), "{table:?}");
                operations += 1;
            }
        }
        assert!(operations > 20, "{operations}");
    }

    #[test]
    fn errors_are_reported_with_row_number() {
        for (table, part) in [
            ("", "the file is empty"),
            ("key,value\n", "\"type\" is missing"),
            ("type,key,operation,value,TTL (min)\n", "looks like a TTL"),
            ("type,key,operation,value,Value\n", "appears twice"),
            ("type,key,operation,value,\"notes\ngset,s,add,1\n", "is not closed"),
            ("{\"type\":\"gcounter\",\"key\":\"n\",\"increment\":1}\n", "the first row is `{"),
            ("town,people\nNorthby,1200\n", "--key-column"),
            ("t\0y\0p\0e\0", "not text"),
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
            ("type;key;operation;value\nlwwregister;n;set;1.200\n", "ambiguous"),
            ("type\tkey\toperation\tvalue\norset\tn\tadd\t-123.456\n", "ambiguous"),
            ("type;key;operation;value;ttl\ngset;n;add;a;3.600\n", "ambiguous"),
            ("type;key;operation;value\nmaxregister;n;set;1,5\n", "--decimal"),
            ("type,key,operation,value\ngcounter,n,increment,\n", "the value is empty"),
            ("type,key,operation,value\npncounter,n,decrement\n", "the value is empty"),
            ("type,key,operation,amount\ngcounter,n,increment,5\n", "a column named value"),
            ("type,key,operation,value,\ngcounter,n,increment,1,200\n", "5 columns"),
            ("type,key,operation,value,notes\ngcounter,n,increment,1,200,\n", "6 columns"),
            ("type,key,operation,value,notes\ngset,s,add,red, green,\n", "6 columns"),
            ("type,key,operation,value,ttl\ngset,n,add,a,1h\n", "number of seconds"),
            ("type,key,operation,value,expires_at\ngset,n,add,a,1.8E+12\n", "in full"),
        ] {
            let rows = read(table).expect("valid CSV");
            assert!(matches!(&rows[..], [(2, Err(why))] if why.contains(part)), "{rows:?}");
        }
        assert!(rows[0].0 == 2 && rows[0].1.as_ref().is_err_and(|why| why.contains("not `x`")), "{rows:?}");
        assert!(rows[1].1.as_ref().is_err_and(|why| why.contains("5 columns, but the header has 4")), "{rows:?}");
        assert!(rows[2].1.is_ok(), "{rows:?}");
    }
}
