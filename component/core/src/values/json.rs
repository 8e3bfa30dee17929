//! JSON (RFC 8259) as clients send it. `serde_json` checks the grammar and finds the parts; each number stays the text that
//! was sent, where its own `Value` would round it to 64 bits.

use std::borrow::Cow;
use std::fmt;

use serde::de::{Deserialize, Deserializer, MapAccess, Visitor};
use serde_json::value::RawValue;

use crate::refusal::{Refusal, excerpt, quoted};
use crate::values::number;

/// How deep arrays and objects may nest.
pub const NESTING_MAX: usize = 64;

/// What a value takes in memory, in bytes, beside its text.
const VALUE_BYTES: usize = 64;

/// The members of an object, by name; each name once.
pub type Members<'j> = Vec<(Cow<'j, str>, Json<'j>)>;

/// A JSON value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Json<'j> {
    /// `null`.
    Null,
    /// `true` or `false`.
    Bool(bool),
    /// A number, as it was written.
    Number(&'j str),
    /// A text, without its escapes.
    Text(Cow<'j, str>),
    /// An array.
    Array(Vec<Json<'j>>),
    /// An object.
    Object(Members<'j>),
}

/// Checks the grammar of a whole text, at any depth, and leaves it as it is.
pub fn check(text: &str) -> Result<&RawValue, Refusal> {
    serde_json::from_str(text).map_err(|error| Refusal::BadJson(format!("the body is not JSON: {error}")))
}

/// The parts of an array whose grammar was checked; none if it is something else.
pub fn elements(array: &RawValue) -> Option<Vec<&RawValue>> {
    serde_json::from_str(array.get()).ok()
}

/// The member of an object, or the element of an array, whose grammar was checked.
pub fn member<'j>(value: &'j str, name: &str) -> Option<&'j str> {
    let found = match value.as_bytes().first()? {
        b'[' => *serde_json::from_str::<Vec<&RawValue>>(value).ok()?.get(name.parse::<usize>().ok()?)?,
        b'{' => {
            let Parts(parts) = serde_json::from_str(value).ok()?;
            parts.into_iter().find(|(known, _)| unescaped(known.get()).is_ok_and(|known| known == name))?.1
        }
        _ => return None,
    };
    Some(found.get())
}

/// A text as JSON.
pub fn text(content: &str) -> String {
    serde_json::to_string(content).expect("every text can be JSON")
}

/// Appends the same, without a copy if nothing needs an escape.
pub fn push_text(json: &mut String, content: &str) {
    if content.bytes().any(|byte| byte < b' ' || byte == b'"' || byte == b'\\') {
        json.push_str(&text(content));
    } else {
        json.push('"');
        json.push_str(content);
        json.push('"');
    }
}

/// Reads a text whose depth and length are known to be bounded.
pub fn read(text: &str) -> Result<Json<'_>, Refusal> {
    Json::read(check(text)?, usize::MAX, usize::MAX)
}

/// What earlier versions made of a value, which is canonical JSON: they rounded its numbers.
pub fn rounded(text: &str) -> String {
    read(text).expect("canonical JSON can be read").canonical(number::rounded)
}

impl<'j> Json<'j> {
    /// Reads a value in which arrays and objects may nest so deep, and which may take so much memory.
    pub fn read(value: &'j RawValue, levels: usize, mut most_bytes: usize) -> Result<Self, Refusal> {
        Self::read_part(value, levels, &mut most_bytes)
    }

    fn read_part(value: &'j RawValue, levels: usize, left_bytes: &mut usize) -> Result<Self, Refusal> {
        let text = value.get();
        let is_nested = text.starts_with(['[', '{']);
        // Arrays and objects are searched for their parts at each depth, so their length bounds the work as well.
        let cost = VALUE_BYTES + if is_nested { text.len() } else { 0 };
        *left_bytes = left_bytes.checked_sub(cost).ok_or(Refusal::PayloadTooLarge)?;
        if is_nested && levels == 0 {
            return Err(Refusal::BadJson(format!("arrays and objects are nested more than {NESTING_MAX} levels deep")));
        }
        Ok(match text.as_bytes()[0] {
            b'n' => Self::Null,
            b't' => Self::Bool(true),
            b'f' => Self::Bool(false),
            b'"' => Self::Text(unescaped(text)?),
            b'[' => {
                let parts = elements(value).expect("the grammar was checked").into_iter();
                Self::Array(parts.map(|part| Self::read_part(part, levels - 1, left_bytes)).collect::<Result<_, _>>()?)
            }
            b'{' => {
                let Parts(parts) = serde_json::from_str(text).expect("the grammar was checked");
                let mut read = |(name, value): (&'j RawValue, &'j RawValue)| {
                    Ok((unescaped(name.get())?, Self::read_part(value, levels - 1, left_bytes)?))
                };
                let mut members: Members<'j> = parts.into_iter().map(&mut read).collect::<Result<_, Refusal>>()?;
                members.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
                if let Some(pair) = members.windows(2).find(|pair| pair[0].0 == pair[1].0) {
                    // One of them would be dropped in silence.
                    let twice = format!("the property {} appears twice in one object", quoted(&pair[0].0));
                    return Err(Refusal::BadRequest(twice));
                }
                Self::Object(members)
            }
            _ => {
                number::check(text).map_err(Refusal::BadJson)?;
                Self::Number(text)
            }
        })
    }

    /// The value without white space, members in the order of their names, texts with the fewest escapes, and numbers in
    /// the form that `number` gives them.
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
            Self::Text(content) => write_text(content, text),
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
                    write_text(name, text);
                    text.push(':');
                    value.write(number, text);
                }
                text.push('}');
            }
        }
    }
}

fn write_text(content: &str, text: &mut String) {
    text.push_str(&self::text(content));
}

/// The content of a text whose grammar was checked.
pub fn unescaped(json: &str) -> Result<Cow<'_, str>, Refusal> {
    if !json.contains('\\') {
        return Ok(Cow::Borrowed(&json[1..json.len() - 1]));
    }
    // By the grammar, `\u` may stand before any four digits.
    serde_json::from_str(json).map(Cow::Owned).map_err(|_| {
        Refusal::BadJson(format!(
            "the text {} holds half of a surrogate pair, perhaps from truncating an emoji; \
                truncate strings at character boundaries",
            excerpt(json)
        ))
    })
}

/// The members of an object as they stand there.
struct Parts<'j>(Vec<(&'j RawValue, &'j RawValue)>);

impl<'de> Deserialize<'de> for Parts<'de> {
    fn deserialize<D: Deserializer<'de>>(json: D) -> Result<Self, D::Error> {
        struct Collect;
        impl<'de> Visitor<'de> for Collect {
            type Value = Parts<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("an object")
            }

            fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Parts<'de>, A::Error> {
                let mut parts = Vec::new();
                while let Some(part) = members.next_entry()? {
                    parts.push(part);
                }
                Ok(Parts(parts))
            }
        }
        json.deserialize_map(Collect)
    }
}

#[cfg(test)]
mod tests;
