//! Text templates for scenario files. A template is a string or a list of pieces, and `${name}`
//! expands to a variable.
//!
//! Generated pieces let a small file describe a 2 MiB body, 10,000 levels of nesting or invalid
//! UTF-8.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;

/// Template variables by name: values captured by earlier steps, and each replica's name under its
/// label.
pub type Variables = BTreeMap<String, String>;

/// Maximum size of an expanded template in bytes, so that a typo in a scenario cannot exhaust
/// memory.
pub const TEXT_BYTES_MAX: usize = 64 << 20;

/// A text template from a scenario file, before expansion.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "a string, or an array of strings, {each, times, join} and {hex}")]
pub enum Text {
    /// A literal string, in which only variables are expanded.
    Plain(String),
    /// A list of pieces that are concatenated.
    Pieces(Vec<TextPiece>),
}

/// One element of a concatenated text template.
#[derive(Clone, Debug, Deserialize)]
#[serde(untagged, expecting = "a string, {each, times, join} or {hex}")]
pub enum TextPiece {
    /// A literal string, in which only variables are expanded.
    Plain(String),
    /// A string that is repeated a given number of times.
    Each(Each),
    /// Raw bytes, written in hexadecimal.
    Hex(Hex),
}

/// A repeated string, in which `{n}` expands to the zero-based repetition number.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Each {
    /// The string to repeat.
    pub each: String,
    /// The number of repetitions.
    pub times: usize,
    /// The separator between repetitions.
    #[serde(default)]
    pub join: String,
}

/// A template piece of raw bytes, which need not be valid UTF-8.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Hex {
    /// The bytes, as two hexadecimal digits each.
    pub hex: String,
}

impl Text {
    /// Expands the template to bytes. Fails if a variable is unknown or a piece is malformed.
    pub fn bytes(&self, variables: &Variables) -> Result<Vec<u8>> {
        let mut out = Vec::new();
        match self {
            Self::Plain(text) => out.extend_from_slice(expand(text, variables)?.as_bytes()),
            Self::Pieces(pieces) => {
                for piece in pieces {
                    piece.append(&mut out, variables)?;
                    ensure!(out.len() <= TEXT_BYTES_MAX, "the generated text exceeds {TEXT_BYTES_MAX} bytes");
                }
            }
        }
        Ok(out)
    }

    /// Expands the template to a string. Also fails if the result is not valid UTF-8.
    pub fn string(&self, variables: &Variables) -> Result<String> {
        String::from_utf8(self.bytes(variables)?).context("the expanded template is not valid UTF-8")
    }
}

impl TextPiece {
    fn append(&self, out: &mut Vec<u8>, variables: &Variables) -> Result<()> {
        match self {
            Self::Plain(text) => out.extend_from_slice(expand(text, variables)?.as_bytes()),
            Self::Each(piece) => {
                let text = expand(&piece.each, variables)?;
                ensure!(
                    (text.len() + piece.join.len()).saturating_mul(piece.times) <= TEXT_BYTES_MAX,
                    "the generated text exceeds {TEXT_BYTES_MAX} bytes"
                );
                for number in 0..piece.times {
                    if number > 0 {
                        out.extend_from_slice(piece.join.as_bytes());
                    }
                    out.extend_from_slice(text.replace("{n}", &number.to_string()).as_bytes());
                }
            }
            Self::Hex(piece) => out.extend_from_slice(&from_hex(&piece.hex)?),
        }
        Ok(())
    }
}

/// Replaces each `${name}` in `text` with the variable's value. Fails if a variable is unknown.
pub fn expand(text: &str, variables: &Variables) -> Result<String> {
    let mut out = String::with_capacity(text.len());
    let mut rest = text;
    while let Some(at) = rest.find("${") {
        out.push_str(&rest[..at]);
        let from = &rest[at + 2..];
        let Some(end) = from.find('}') else { bail!("`${{` has no closing `}}` in the template {text:?}") };
        let name = &from[..end];
        out.push_str(variables.get(name).with_context(|| format!("unknown variable {name:?}"))?);
        rest = &from[end + 1..];
    }
    out.push_str(rest);
    Ok(out)
}

fn from_hex(text: &str) -> Result<Vec<u8>> {
    hex::decode(text).with_context(|| format!("not hexadecimal: {text:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(toml: &str) -> Text {
        toml::from_str::<BTreeMap<String, Text>>(toml).expect("toml").remove("t").expect("t")
    }

    #[test]
    fn pieces_are_concatenated() {
        let variables = Variables::from([("x".to_owned(), "ü".to_owned())]);
        let pieces = text("t = ['[', { each = '${x}{n}', times = 3, join = ',' }, { hex = 'ff00' }, ']']");
        assert_eq!(pieces.bytes(&variables).expect("bytes"), b"[\xc3\xbc0,\xc3\xbc1,\xc3\xbc2\xff\x00]");
        assert!(pieces.string(&variables).is_err(), "0xff is not valid UTF-8");
    }

    #[test]
    fn malformed_templates_are_rejected() {
        let none = Variables::new();
        assert!(text("t = '${gone}'").bytes(&none).is_err());
        assert!(text("t = '${open'").bytes(&none).is_err());
        assert!(text("t = [{ hex = 'f' }]").bytes(&none).is_err());
        assert!(text("t = [{ each = 'aaaa', times = 99999999999 }]").bytes(&none).is_err());
        assert!(toml::from_str::<BTreeMap<String, Text>>("t = [{ hex = '00', odd = 1 }]").is_err());
    }
}
