//! Formatting helpers for terminal output: escaping untrusted text and formatting counts.

use indicatif::HumanCount;
use serde_json::Value;

/// Returns `text` unchanged, or as a quoted JSON string if it contains control characters. This
/// prevents stored data from injecting terminal escape sequences or line breaks.
pub fn printable(text: &str) -> String {
    if text.chars().any(is_control) { quoted(text) } else { text.to_owned() }
}

/// Truncates `text` to `chars` characters and makes it printable. Appends `…` if it was truncated.
pub fn excerpt(text: &str, chars: usize) -> String {
    match text.char_indices().nth(chars) {
        Some((cut, _)) => format!("{}…", printable(&text[..cut])),
        None => printable(text),
    }
}

/// Quotes `text` as a JSON string, escaping non-ASCII control characters too.
pub fn quoted(text: &str) -> String {
    escaped(&Value::from(text).to_string())
}

/// Replaces control characters in JSON text with `\u` escapes. Newlines between tokens are kept.
pub fn escaped(json: &str) -> String {
    let mut escaped = String::with_capacity(json.len());
    for c in json.chars() {
        // `\u` with four hex digits is enough, because every character that `is_control` matches is
        // below U+10000.
        if is_control(c) && c != '\n' { escaped.push_str(&format!("\\u{:04x}", u32::from(c))) } else { escaped.push(c) }
    }
    escaped
}

/// Returns whether `c` is a control character, a Unicode line separator or a bidirectional text
/// control.
fn is_control(c: char) -> bool {
    c.is_control() || matches!(c, '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Formats a number with thousands separators, such as `1,234,567`.
pub fn grouped(number: u64) -> String {
    HumanCount(number).to_string()
}

/// Formats a count with a pluralized noun, such as `1 bad line` or `1,200 bad lines`.
pub fn counted(number: u64, noun: &str) -> String {
    format!("{} {noun}{}", grouped(number), if number == 1 { "" } else { "s" })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_escaped() {
        assert_eq!(printable("café \"x\""), "café \"x\"");
        assert_eq!(printable("a\nb"), r#""a\nb""#);
        assert_eq!(printable("\u{1b}[2J"), r#""\u001b[2J""#);
        assert_eq!(printable("\u{7f}\u{9b}\u{202e}"), r#""\u007f\u009b\u202e""#);
    }

    #[test]
    fn excerpt_truncates_at_char_boundary() {
        assert_eq!(excerpt("éé", 2), "éé");
        assert_eq!(excerpt("ééé", 2), "éé…");
    }

    #[test]
    fn thousands_are_separated() {
        let cases = [(0, "0"), (999, "999"), (1000, "1,000"), (1_234_567, "1,234,567")];
        for (number, text) in cases {
            assert_eq!(grouped(number), text);
        }
    }
}
