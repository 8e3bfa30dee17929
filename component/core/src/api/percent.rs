//! Percent-decoding (RFC 3986, section 2.1). Malformed escapes are rejected, and unescaped
//! characters pass through unchanged.

/// A percent-decoding error. Its `Display` text has no subject, so callers prefix one such as "the
/// key".
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PercentDecodeError {
    #[error("has a % that is not followed by two hexadecimal digits; write a literal % as %25")]
    Escape,
    #[error("is not UTF-8 once percent-decoded")]
    NotUtf8,
}

/// Decodes a path segment. `+` is a literal plus sign.
pub fn decode(text: &str) -> Result<String, PercentDecodeError> {
    if !text.as_bytes().contains(&b'%') {
        return Ok(text.to_owned());
    }
    // The library would pass a malformed escape through.
    let is_escape = |rest: &str| rest.get(..2).is_some_and(|digits| digits.bytes().all(|it| it.is_ascii_hexdigit()));
    if !text.split('%').skip(1).all(is_escape) {
        return Err(PercentDecodeError::Escape);
    }
    String::from_utf8(percent_encoding::percent_decode_str(text).collect()).map_err(|_| PercentDecodeError::NotUtf8)
}

/// Decodes a query parameter's name or value. `+` is a space, as in form encoding: browsers,
/// Python, Go and Java all encode a space as `+` and a plus sign as `%2B`.
pub fn decode_query(text: &str) -> Result<String, PercentDecodeError> {
    decode(&text.replace('+', " "))
}

#[cfg(test)]
pub mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Percent-encodes every byte outside RFC 3986's unreserved set.
    pub fn encode(text: &str) -> String {
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~".contains(&byte);
        let escape = |byte: u8| if plain(byte) { char::from(byte).to_string() } else { format!("%{byte:02X}") };
        text.bytes().map(escape).collect()
    }

    #[test]
    fn only_escapes_are_decoded() {
        for (text, decoded) in [
            ("", ""),
            ("visits", "visits"),
            ("a%2Fb", "a/b"),
            ("a%2fb", "a/b"),
            ("100%25", "100%"),
            ("%2525", "%25"),
            ("a+b", "a+b"),
            ("%00", "\0"),
            ("%C3%A9é", "éé"),
            ("%F0%9F%A6%8B", "🦋"),
            ("a b?c#d", "a b?c#d"),
        ] {
            assert_eq!(decode(text).as_deref(), Ok(decoded));
        }
    }

    #[test]
    fn malformed_escapes_are_rejected() {
        for text in ["%", "a%", "%4", "%4g", "%g4", "%%41", "% 41", "%+4", "%-1", "%é", "%C3%"] {
            assert_eq!(decode(text), Err(PercentDecodeError::Escape), "{text}");
        }
    }

    #[test]
    fn invalid_utf8_is_rejected() {
        // An invalid byte, truncated sequences, a surrogate, an overlong slash, and a code point
        // above U+10FFFF.
        for text in ["%FF", "%C3", "%C3x", "%ED%A0%80", "%C0%AF", "%F4%90%80%80"] {
            assert_eq!(decode(text), Err(PercentDecodeError::NotUtf8), "{text}");
        }
    }

    #[test]
    fn in_a_query_a_plus_is_a_space() {
        assert_eq!(decode_query("a+b%2Bc%20d").as_deref(), Ok("a b+c d"));
        assert_eq!(decode_query("%+1"), Err(PercentDecodeError::Escape));
    }

    proptest! {
        #[test]
        fn encoding_round_trips(text in any::<String>()) {
            prop_assert_eq!(decode(&encode(&text)), Ok(text.clone()));
            prop_assert_eq!(decode_query(&encode(&text)), Ok(text));
        }

        #[test]
        fn arbitrary_input_never_panics(text in "[%0-9a-fA-F+é]{0,40}") {
            if let Ok(decoded) = decode(&text) {
                prop_assert!(decoded.len() <= text.len());
                prop_assert_eq!(decode(&encode(&decoded)), Ok(decoded));
            }
        }
    }
}
