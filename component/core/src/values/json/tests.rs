//! Tests for JSON parsing and canonical serialisation, using `serde_json` as the reference.

use proptest::prelude::*;
use serde_json::Value;

use super::*;

fn round_tripped(text: &str) -> String {
    read(text).unwrap_or_else(|why| panic!("{text}: {why:?}")).canonical(number::written)
}

#[test]
fn numbers_keep_their_original_text() {
    for number in [
        "10769150350006150715113082367",
        "363896575396806667",
        "1000000000000000000000",
        "1512060373.222988",
        "8.10",
        "1E5",
        "-0",
        "3.14159265358979323846264338327950288",
    ] {
        assert_eq!(round_tripped(number), number);
        let with_whitespace = format!(r#" {{ "b" : [ {number} ] , "a" : {number}}} "#);
        assert_eq!(round_tripped(&with_whitespace), format!(r#"{{"a":{number},"b":[{number}]}}"#));
    }
}

#[test]
fn unnecessary_escapes_are_removed() {
    for (sent, expected) in [
        (r#""\u0061\/\u00e9\ud83c\udfb5""#, "\"a/é🎵\""),
        (r#""\b\f\n\r\t\"\\\u0000\u001F""#, r#""\b\f\n\r\t\"\\\u0000\u001f""#),
        ("\"\u{7f}\u{2028}\"", "\"\u{7f}\u{2028}\""),
    ] {
        assert_eq!(round_tripped(sent), expected);
    }
}

#[test]
fn parsing_enforces_memory_limit() {
    for text in ["[[1],[2],[3]]", r#"{"a":{"b":1}}"#, "[1,2]"] {
        let read = |bytes| Json::read(check(text).unwrap(), NESTING_MAX, bytes).map(|_| ());
        assert_eq!((read(150), read(10_000)), (Err(RequestError::PayloadTooLarge), Ok(())), "{text}");
    }
}

#[test]
fn excerpt_keeps_start_and_end_of_long_value() {
    assert_eq!(excerpt(r#""short""#), r#""short""#);
    let long = format!("\"é{}\\ud83c\"", "x".repeat(1000));
    assert_eq!(excerpt(&long), format!("\"é{}…{}\\ud83c\"", "x".repeat(22), "x".repeat(17)));
    for length in 0..60 {
        let shown = excerpt(&"1".repeat(length)).chars().count();
        assert_eq!(shown, length.min(49));
    }
}

fn value() -> impl Strategy<Value = Value> {
    let leaf = prop_oneof![
        Just(Value::Null),
        any::<bool>().prop_map(Value::from),
        any::<u64>().prop_map(Value::from),
        any::<i64>().prop_map(Value::from),
        any::<f64>().prop_map(Value::from),
        any::<String>().prop_map(Value::from),
    ];
    leaf.prop_recursive(6, 64, 6, |inner| {
        prop_oneof![
            prop::collection::vec(inner.clone(), 0..6).prop_map(Value::from),
            prop::collection::btree_map(any::<String>(), inner, 0..6)
                .prop_map(|members| Value::Object(members.into_iter().collect())),
        ]
    })
}

proptest! {
    #[test]
    fn push_text_matches_serde_json(content in "[a\"\\\\/\\x00\\x1f \\x7fé\\u{2028}]{0,3}") {
        let mut json = String::new();
        push_text(&mut json, &content);
        prop_assert_eq!(json, text(&content));
    }

    /// Older versions stored the output of `serde_json`, so the canonical form must match it for
    /// all 64-bit numbers.
    #[test]
    fn canonical_form_matches_serde_json_for_64_bit_numbers(value in value()) {
        let numbers: [fn(&str) -> Cow<'_, str>; 3] = [number::written, number::canonical, number::rounded];
        let compact = value.to_string();
        let with_whitespace = serde_json::to_string_pretty(&value).unwrap();
        for text in [&compact, &with_whitespace] {
            for number in numbers {
                prop_assert_eq!(&read(text).unwrap().canonical(number), &compact);
            }
        }
    }

    /// The parser accepts the same inputs as `serde_json`, apart from duplicate names. Well-formed
    /// input that is rejected gets a specific error message.
    #[test]
    fn accepts_the_same_input_as_serde_json(
        text in r#"([\[\]{}":, \\]|\\u[dD][89a-fA-F][0-9a-f]{2}|\\[bnu"x]|-?[01]{1,2}(\.[0-9]{0,2})?([eE][+-]?[0-9]{0,3})?|null|tru|e|"a":){0,12}"#,
    ) {
        let reference = serde_json::from_str::<Value>(&text);
        match read(&text) {
            Ok(read) => {
                let round_tripped = read.canonical(number::written);
                prop_assert_eq!(serde_json::from_str::<Value>(&round_tripped).ok(), reference.ok());
            }
            Err(RequestError::BadJson(why)) if why.contains("not JSON") => prop_assert!(reference.is_err()),
            Err(RequestError::BadJson(why)) => {
                prop_assert!(reference.is_err() && (why.contains("surrogate") || why.contains("beyond")), "{}", why);
            }
            Err(other) => prop_assert!(other.message().contains("twice"), "{:?}", other),
        }
    }
}

#[test]
fn each_character_is_escaped_at_each_position() {
    for (character, position) in ('\0'..='\u{100}').flat_map(|character| (0..19).map(move |at| (character, at))) {
        let mut content = "#]!".repeat(6);
        content.insert(position, character);
        let mut json = String::new();
        push_text(&mut json, &content);
        assert_eq!(json, serde_json::to_string(&content).unwrap());
    }
}
