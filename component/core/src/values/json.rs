//! Parses JSON (RFC 8259) from clients without losing numeric precision. `serde_json` validates the
//! syntax, but numbers keep their original text, because `serde_json::Value` would round them to 64
//! bits.

mod reader;

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use self::reader::JsonReader;
use crate::error::{RequestError, excerpt};
use crate::values::number;

/// Maximum nesting depth of arrays and objects.
pub const NESTING_MAX: usize = 64;

/// The members of a JSON object, sorted by name and without duplicate names.
pub type JsonMembers<'j> = Vec<(Cow<'j, str>, Json<'j>)>;

/// A parsed JSON value that borrows from the input and preserves the exact text of numbers.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Json<'j> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number, in its original notation.
    Number(&'j str),
    /// A string, with escape sequences decoded.
    Text(Cow<'j, str>),
    /// An array.
    Array(Vec<Json<'j>>),
    /// An object, with its members sorted by name.
    Object(JsonMembers<'j>),
}

/// Validates that `text` is well-formed JSON of any depth, and returns it unparsed.
pub fn check(text: &str) -> Result<&RawValue, RequestError> {
    serde_json::from_str(text).map_err(|error| RequestError::BadJson(format!("the body is not JSON: {error}")))
}

/// Splits a JSON array into its unparsed elements. Returns `None` if the value is not an array.
pub fn elements(array: &RawValue) -> Option<Vec<&RawValue>> {
    serde_json::from_str(array.get()).ok()
}

/// Returns the unparsed member `name` of a JSON object or, if `name` is an index, that element of
/// an array. `value` must be well-formed JSON.
pub fn member<'j>(value: &'j str, name: &str) -> Option<&'j str> {
    let found = match value.as_bytes().first()? {
        b'[' => *serde_json::from_str::<Vec<&RawValue>>(value).ok()?.get(name.parse::<usize>().ok()?)?,
        b'{' => {
            let Members::<&RawValue>(parts) = serde_json::from_str(value).ok()?;
            parts.into_iter().find(|(known, _)| unescaped(known.get()).is_ok_and(|known| known == name))?.1
        }
        _ => return None,
    };
    Some(found.get())
}

/// Encodes `content` as a JSON string literal.
pub fn text(content: &str) -> String {
    serde_json::to_string(content).expect("serialising a string cannot fail")
}

/// Appends `content` to `json` as a string literal, without a temporary allocation if nothing needs
/// escaping.
pub fn push_text(json: &mut String, content: &str) {
    if needs_escapes(content) {
        json.push_str(&text(content));
    } else {
        json.push('"');
        json.push_str(content);
        json.push('"');
    }
}

/// Checks eight bytes at a time.
fn needs_escapes(content: &str) -> bool {
    let each = |byte: u8| u64::from_le_bytes([byte; 8]);
    let has_below = |word: u64, limit: u8| word.wrapping_sub(each(limit)) & !word & each(0x80) != 0;
    let is_escaped = |word| has_below(word, b' ') | has_below(word ^ each(b'"'), 1) | has_below(word ^ each(b'\\'), 1);
    let (words, rest) = content.as_bytes().as_chunks();
    words.iter().map(|word| u64::from_le_bytes(*word)).any(is_escaped)
        || rest.iter().any(|byte| matches!(byte, ..b' ' | b'"' | b'\\'))
}

/// Parses JSON without depth or memory limits. The caller must know that the input is bounded.
pub fn read(text: &str) -> Result<Json<'_>, RequestError> {
    Json::read(check(text)?, usize::MAX, usize::MAX)
}

/// Converts canonical JSON to the form that older versions stored, with numbers rounded to 64 bits.
pub fn rounded(text: &str) -> String {
    read(text).expect("canonical JSON can be read").canonical(number::rounded)
}

/// Rewrites each number in well-formed JSON with [`number::normal`], and borrows the input if none
/// changes. It scans instead of parsing, because views call it for every row.
pub fn with_normal_numbers(text: &str) -> Cow<'_, str> {
    let (mut rewritten, mut copied, mut at, mut is_in_string) = (String::new(), 0, 0, false);
    while let Some(byte) = text.as_bytes().get(at) {
        let start = at;
        at += 1;
        match byte {
            b'"' => is_in_string = !is_in_string,
            b'\\' => at += 1,
            b'-' | b'0'..=b'9' if !is_in_string => {
                at += text[at..].bytes().take_while(|byte| byte.is_ascii_digit() || b"+-.eE".contains(byte)).count();
                let normal = number::normal(&text[start..at]);
                if *normal != text[start..at] {
                    rewritten.extend([&text[copied..start], &normal]);
                    copied = at;
                }
            }
            _ => {}
        }
    }
    if copied == 0 { Cow::Borrowed(text) } else { Cow::Owned(rewritten + &text[copied..]) }
}

impl<'j> Json<'j> {
    /// Parses a value, and rejects it if it nests deeper than `levels` or needs more than
    /// `max_bytes` of memory.
    pub fn read(value: &'j RawValue, levels: usize, max_bytes: usize) -> Result<Self, RequestError> {
        JsonReader::new(value, max_bytes).value(levels)
    }

    /// Serialises the value canonically: without whitespace, with members sorted by name, and with
    /// minimal string escapes. The function `number` formats each number.
    pub fn canonical(&self, number: fn(&str) -> Cow<'_, str>) -> String {
        let mut text = String::new();
        self.write(number, &mut text);
        text
    }

    fn write(&self, number: fn(&str) -> Cow<'_, str>, text: &mut String) {
        match self {
            Self::Null => text.push_str("null"),
            Self::Bool(value) => text.push_str(if *value { "true" } else { "false" }),
            Self::Number(written) => text.push_str(&number(written)),
            Self::Text(content) => push_text(text, content),
            Self::Array(values) => {
                text.push('[');
                for (index, value) in values.iter().enumerate() {
                    text.push_str(if index == 0 { "" } else { "," });
                    value.write(number, text);
                }
                text.push(']');
            }
            Self::Object(members) => {
                text.push('{');
                for (index, (name, value)) in members.iter().enumerate() {
                    text.push_str(if index == 0 { "" } else { "," });
                    push_text(text, name);
                    text.push(':');
                    value.write(number, text);
                }
                text.push('}');
            }
        }
    }
}

/// Decodes a well-formed JSON string literal, removing the quotes and escape sequences.
pub fn unescaped(json: &str) -> Result<Cow<'_, str>, RequestError> {
    if !json.contains('\\') {
        return Ok(Cow::Borrowed(&json[1..json.len() - 1]));
    }
    // The syntax check accepts `\u` followed by any four hex digits, so an unpaired surrogate is
    // only detected here.
    serde_json::from_str(json).map(Cow::Owned).map_err(|_| {
        RequestError::BadJson(format!(
            "the text {} holds half of a surrogate pair, perhaps from truncating an emoji; \
                truncate strings at character boundaries",
            excerpt(json)
        ))
    })
}

/// The names and values of a JSON object, in input order and including duplicates.
#[derive(Default)]
pub struct Members<T>(pub Vec<(T, T)>);

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Members<T> {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        json.deserialize_map(Self(Vec::new()))
    }
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for Members<T> {
    type Value = Self;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(mut self, mut members: A) -> Result<Self, A::Error> {
        while let Some(member) = members.next_entry()? {
            self.0.push(member);
        }
        Ok(self)
    }
}

#[cfg(test)]
mod tests;
