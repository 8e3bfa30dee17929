//! Lowercase hexadecimal encoding, used for tokens and cursors because it needs no escaping in
//! headers or query strings.

/// Encodes each byte as two digits. `hex::encode` is slower, since it collects characters, and this
/// runs for the response to every write.
pub fn encode(bytes: &[u8]) -> String {
    let mut digits = vec![0; 2 * bytes.len()];
    hex::encode_to_slice(bytes, &mut digits).expect("there are two digits per byte");
    String::from_utf8(digits).expect("digits are ASCII")
}

/// Decodes the output of [`encode`]. Uppercase digits are rejected, so that each value has exactly
/// one encoding.
pub fn decode(text: &str) -> Option<Vec<u8>> {
    let mut bytes = vec![0; text.len() / 2];
    hex::decode_to_slice(text, &mut bytes).ok()?;
    (!text.bytes().any(|byte| byte.is_ascii_uppercase())).then_some(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn only_pairs_of_lower_case_digits_are_decoded() {
        assert_eq!(encode(&[0, 9, 0xa0, 0xff]), "0009a0ff");
        assert_eq!(decode("0009a0ff"), Some(vec![0, 9, 0xa0, 0xff]));
        assert_eq!(decode(""), Some(Vec::new()));
        for text in ["0", "000", "0A", "g0", "0x", " 00", "00 ", "é", "0é0", "-1", "+1"] {
            assert_eq!(decode(text), None, "{text:?}");
        }
    }

    proptest! {
        #[test]
        fn encoding_round_trips_and_is_canonical(bytes in any::<Vec<u8>>(), text in "[0-9a-fA-F]{0,8}") {
            prop_assert_eq!(decode(&encode(&bytes)), Some(bytes));
            if let Some(bytes) = decode(&text) {
                prop_assert_eq!(encode(&bytes), text);
            }
        }
    }
}
