//! Converts the cells of a CSV row to the equivalent JSON line.

use serde_json::{Number, Value};

use super::csv_number::DecimalSeparator::{self, Comma, Point};
use crate::client::operation;
use crate::client::text::excerpt;

const DECIMAL_ADVICE: &str = "use --decimal comma for numbers like 1.200,5 or --decimal point for numbers like 1,200.5";

/// How the user wants a CSV file to be read.
#[derive(Clone, Debug, Default)]
pub struct CsvOptions {
    pub decimal: Option<DecimalSeparator>,
    pub table: Option<Table>,
}

/// An ordinary table, each of whose rows writes one value to a key of the same type.
#[derive(Clone, Debug)]
pub struct Table {
    pub key_column: String,
    pub value_column: String,
    pub type_name: String,
}

impl Table {
    /// Returns the operation that writes a value to the table's type.
    pub fn operation(&self) -> &'static str {
        match &self.type_name {
            name if name.ends_with("counter") => "increment",
            name if name.ends_with("set") => "add",
            _ => "set",
        }
    }
}

/// The properties of a file that affect the meaning of its cells.
pub struct CsvDialect {
    pub separator: u8,
    pub decimal: Option<DecimalSeparator>,
    /// Whether the file has columns that are not loaded. One of them may be a misnamed `value`.
    pub ignores_columns: bool,
}

impl CsvDialect {
    /// Converts a row, in which a cell is `None` if the file lacks its column. Returns an empty
    /// string for an empty row or a repeated header.
    pub fn operation(&self, cells: [Option<&str>; 6]) -> Result<String, String> {
        let [_, key, _, value, ..] = cells;
        let trimmed = cells.map(|cell| cell.unwrap_or_default().trim());
        let [type_name, _, verb, _, expires_in, expires_at] = trimmed;
        let type_name = type_name.to_ascii_lowercase();
        let verb = if verb.starts_with('{') { verb.to_owned() } else { verb.to_ascii_lowercase() };
        if trimmed.iter().all(|cell| cell.is_empty()) || (type_name == "type" && verb == "operation") {
            return Ok(String::new());
        }
        let ttl = self.ttl(expires_in, expires_at)?;
        let operation = match (&*verb, self.argument(&type_name, &verb, value)?) {
            ("", _) => return Err("the operation is empty".to_owned()),
            ("delete", None) => r#"{"delete":true}"#.to_owned(),
            ("delete", Some(_)) => {
                return Err("`delete` takes no value, since it deletes the whole key; use `remove` to remove elements"
                    .to_owned());
            }
            (_, argument) => operation::parse(&type_name, &Vec::from_iter([verb].into_iter().chain(argument)), false)?,
        };
        let members = operation.trim_start().strip_prefix('{').unwrap_or_default();
        Ok(format!(r#"{{"type":{},"key":{},{ttl}{members}"#, Value::from(type_name), Value::from(key)))
    }

    /// Returns a note if `cell` is loaded as text but would be a number with `--decimal`.
    pub fn number_note(&self, cell: &str) -> Option<String> {
        let is_text = self.decimal.is_none() && is_formatted_number(cell);
        is_text.then(|| {
            format!("values like {} are loaded as text; if they are numbers, {DECIMAL_ADVICE}", excerpt(cell, 40))
        })
    }

    /// Converts the `value` cell to an argument of `dayfly update`.
    fn argument(&self, type_name: &str, verb: &str, cell: Option<&str>) -> Result<Option<String>, String> {
        let is_amount = matches!(verb, "increment" | "decrement");
        let takes_value = is_amount || matches!(verb, "set" | "add" | "remove");
        let takes_number = is_amount || (verb == "set" && matches!(type_name, "maxregister" | "minregister"));
        let Some(cell) = cell else {
            // A file without values is a list of events, each of which counts as 1.
            let is_valid = !takes_value || (is_amount && !self.ignores_columns);
            return if is_valid { Ok(None) } else { Err(format!("`{verb}` needs a column named value")) };
        };
        Ok(Some(match cell.trim() {
            "" if takes_number => return Err(format!("the value is empty, but `{verb}` needs a number")),
            "" if !takes_value => return Ok(None),
            number if takes_number => self.required_number(number)?,
            // The cell is a field name or JSON, and is not subject to a spreadsheet's formatting.
            _ if type_name == "map" => cell.to_owned(),
            // Spreadsheets and Python spell booleans with capitals.
            "TRUE" | "FALSE" | "True" | "False" => cell.to_ascii_lowercase(),
            trimmed => self.number(trimmed)?.unwrap_or_else(|| cell.to_owned()),
        }))
    }

    /// Returns the row's TTL as a JSON member with a trailing comma, or an empty string.
    fn ttl(&self, expires_in: &str, expires_at: &str) -> Result<String, String> {
        let (name, cell, unit) = match (expires_in, expires_at) {
            ("", "") => return Ok(String::new()),
            (cell, "") => ("expires_in", cell, "seconds"),
            ("", cell) => ("expires_at", cell, "milliseconds since 1970"),
            _ => return Err("a row cannot have both a ttl and expires_at".to_owned()),
        };
        if cell.eq_ignore_ascii_case("never") {
            return Ok(format!(r#""{name}":null,"#));
        }
        // This also rejects `1.8E+12`, which is a time whose digits a spreadsheet has cut off.
        match Point.read(&self.required_number(cell)?) {
            Some(number) => Ok(format!(r#""{name}":{number},"#)),
            None => Err(format!(
                "the TTL must be a number of {unit} in full, `never` or empty, not `{}`",
                excerpt(cell, 40)
            )),
        }
    }

    fn required_number(&self, cell: &str) -> Result<String, String> {
        match self.number(cell)? {
            Some(number) => Ok(number),
            None if is_formatted_number(cell) => {
                Err(format!("cannot read the number {}: {DECIMAL_ADVICE}", excerpt(cell, 40)))
            }
            None => Ok(cell.to_owned()),
        }
    }

    /// Converts a number according to `--decimal`. Without that flag, only checks that reading the
    /// cell as JSON cannot give another number than the spreadsheet showed.
    fn number(&self, cell: &str) -> Result<Option<String>, String> {
        if let Some(number) = bare_fraction(cell, if self.decimal == Some(Comma) { ',' } else { '.' }) {
            return Ok(Some(number));
        }
        if let Some(decimal) = self.decimal {
            return Ok(decimal.read(cell));
        }
        // Locales with a decimal comma do not use the comma as their field separator.
        if self.separator != b',' && cell.contains('.') && Point.read(cell).is_some() && Comma.read(cell).is_some() {
            return Err(format!(
                "{} is ambiguous, because the dot could be a thousands separator or a decimal point: {DECIMAL_ADVICE}",
                excerpt(cell, 40)
            ));
        }
        Ok(None)
    }
}

/// Converts a number without its leading zero, such as `.75`, to JSON.
fn bare_fraction(cell: &str, decimal: char) -> Option<String> {
    let (sign, rest) = cell.strip_prefix('-').map_or(("", cell), |rest| ("-", rest));
    let digits = rest.strip_prefix(decimal).filter(|it| !it.is_empty() && it.bytes().all(|it| it.is_ascii_digit()))?;
    Some(format!("{sign}0.{digits}").trim_end_matches('0').trim_end_matches('.').to_owned())
}

/// Returns whether `cell` is a number in some locale, but not in JSON.
fn is_formatted_number(cell: &str) -> bool {
    serde_json::from_str::<Number>(cell).is_err() && Point.read(cell).or_else(|| Comma.read(cell)).is_some()
}
