//! Converts the arguments of `dayfly update`, such as `increment 3`, to an operation in the JSON
//! format of the HTTP API.

use serde::de::IgnoredAny;
use serde_json::{Number, Value};

use super::exact::JsonFields;
use super::text::printable;

/// Converts command-line arguments to a JSON operation, or returns a usage message. Accepts:
///
/// - `increment [N]` and `decrement [N]`, where `N` defaults to 1
/// - `add V…`, `remove V…`, `set V`, `enable`, `disable` and `unlock`
/// - `expire`, optionally followed by elements or field names
/// - `update JSON`, for a map
/// - `fst` or `snd`, for a pair, followed by a type and its operation or by a JSON object
/// - a complete operation as a JSON object
///
/// A value is sent as JSON if it parses as JSON and `as_text` is false, and as a string otherwise.
/// Numbers that would not read back as typed (see [`is_lossy_number`]) and field names removed from
/// a map are always strings.
pub fn parse(type_name: &str, words: &[String], as_text: bool) -> Result<String, String> {
    let (verb, rest) = words.split_first().ok_or("missing operation, such as `increment 3`")?;
    if verb.trim_start().starts_with('{') {
        return match rest {
            [] => raw(verb),
            [extra, ..] => Err(format!(
                "a JSON operation must be a single argument: put it in single quotes (unexpected argument `{}`)",
                printable(extra)
            )),
        };
    }
    let as_text = as_text || (matches!(type_name, "map" | "pair") && matches!(&**verb, "remove" | "expire"));
    if !as_text && matches!(&**verb, "add" | "set") {
        rest.iter().try_for_each(|word| reject_broken_json(word))?;
    }
    let value = |word: &String| {
        let text = Value::from(word.as_str()).to_string();
        match is_json(word) && !as_text {
            // A set would normalize a number like `8.10`, so the `add` command sends it as a
            // string. The set may also contain it as a number, so `remove` sends both the string
            // and the number.
            true if is_lossy_number(type_name, word)
                && matches!(&**verb, "remove" | "expire")
                && serde_json::from_str::<Number>(word).is_ok() =>
            {
                format!("{text},{word}")
            }
            _ => element(type_name, word, as_text),
        }
    };
    match verb.as_str() {
        "increment" | "decrement" => match rest {
            [] => Ok(format!(r#"{{"{verb}":1}}"#)),
            [amount] => match parse_integer(amount) {
                Some(amount) => Ok(format!(r#"{{"{verb}":{amount}}}"#)),
                None => {
                    Err(format!("`{verb}` takes a whole number from 0 to {}, not `{}`", u64::MAX, printable(amount)))
                }
            },
            _ => Err(format!("`{verb}` takes one number")),
        },
        "expire" if rest.is_empty() => Ok(r#"{"expire":true}"#.to_owned()),
        "add" | "remove" | "expire" => match rest {
            [] => Err(format!("`{verb}` takes at least one value")),
            values => Ok(format!(r#"{{"{verb}":[{}]}}"#, values.iter().map(value).collect::<Vec<_>>().join(","))),
        },
        "set" => match rest {
            [single] => Ok(format!(r#"{{"set":{}}}"#, value(single))),
            _ => Err("`set` takes one value; put a string that contains spaces in quotes".to_owned()),
        },
        "enable" | "disable" | "unlock" => match rest {
            [] => Ok(format!(r#"{{"{verb}":true}}"#)),
            _ => Err(format!("`{verb}` takes no value")),
        },
        "update" => match rest {
            [fields] if is_json(fields) => Ok(format!(r#"{{"update":{fields}}}"#)),
            _ => Err(r#"`update` takes the fields as one JSON object: '{"visits":{"type":"gcounter","increment":1}}'"#
                .to_owned()),
        },
        "fst" | "snd" => match rest {
            [field] if is_json(field) => Ok(format!(r#"{{"{verb}":{field}}}"#)),
            [type_name, words @ ..] if !words.is_empty() => {
                let operation = parse(type_name, words, as_text)?;
                let members = operation.trim_start().strip_prefix('{').unwrap_or_default();
                Ok(format!(r#"{{"{verb}":{{"type":{},{members}}}"#, Value::from(type_name.as_str())))
            }
            _ => Err(format!("`{verb}` takes a type and its operation, such as `{verb} gcounter increment 3`")),
        },
        "delete" => Err("to delete a key, use `dayfly delete`".to_owned()),
        other => Err(format!(
            "unknown operation `{}`: expected increment, decrement, add, remove, set, enable, disable, update, \
             fst, snd, unlock, expire, or JSON",
            printable(other)
        )),
    }
}

/// Returns the JSON that `add` or `set` sends for the argument `word`. JSON is passed through
/// verbatim, to preserve `1.0` and large numbers.
pub fn element(type_name: &str, word: &str, as_text: bool) -> String {
    if !as_text && is_json(word) && !is_lossy_number(type_name, word) {
        word.to_owned()
    } else {
        Value::from(word).to_string()
    }
}

/// Fails if `word` begins like a JSON object with a member or an array of those, but is not JSON.
fn reject_broken_json(word: &str) -> Result<(), String> {
    let start: String = word.chars().filter(|character| !character.is_whitespace()).take(2).collect();
    match serde_json::from_str::<IgnoredAny>(word) {
        Err(error) if ["{\"", "{'", "[\"", "['", "[{"].contains(&&*start) => {
            Err(format!("the value is not valid JSON: {error}; to store it as a string, pass --text"))
        }
        _ => Ok(()),
    }
}

/// Parses an unsigned integer. Accepts a zero fraction such as `3.0`, which spreadsheets export.
fn parse_integer(word: &str) -> Option<u64> {
    let (number, fraction) = word.split_once('.').unwrap_or((word, "0"));
    let is_whole = !fraction.is_empty() && fraction.bytes().all(|digit| digit == b'0');
    number.parse().ok().filter(|_| is_whole)
}

/// Returns a note about each argument that is sent as a string, although it looks like JSON.
pub fn notes(type_name: &str, words: &[String], as_text: bool) -> Vec<String> {
    let note = |word: &String| {
        let reason = match is_json(word) {
            true if is_lossy_number(type_name, word) => "storing it as a number would change its digits or format",
            false if word.trim_start().starts_with(['{', '[', '"']) => "it is not valid JSON",
            false if ["true", "false"].contains(&&*word.to_ascii_lowercase()) => "JSON's booleans are in lower case",
            _ => return None,
        };
        Some(format!("{} is sent as a string, because {reason}", printable(word)))
    };
    match words {
        [verb, type_name, words @ ..] if matches!(verb.as_str(), "fst" | "snd") => notes(type_name, words, as_text),
        [verb, values @ ..] if !as_text && matches!(verb.as_str(), "add" | "set") => {
            values.iter().filter_map(note).collect()
        }
        _ => Vec::new(),
    }
}

/// Returns whether the JSON value `word` is a number that would not read back as typed from a key
/// of this type. That happens if it is out of range, or if a set would normalize it (`8.10`,
/// `1e5`).
fn is_lossy_number(type_name: &str, word: &str) -> bool {
    let is_number = word.trim_start().starts_with(|first: char| first == '-' || first.is_ascii_digit());
    if !is_number || matches!(type_name, "maxregister" | "minregister") {
        return false;
    }
    let Ok(number) = serde_json::from_str::<Number>(word) else { return true };
    let may_be_normalized = word.contains(['e', 'E']) || (word.contains('.') && word.ends_with('0'));
    matches!(type_name, "gset" | "orset" | "rwset" | "twopset") && may_be_normalized && number.to_string() != word
}

fn is_json(text: &str) -> bool {
    serde_json::from_str::<IgnoredAny>(text).is_ok()
}

fn raw(text: &str) -> Result<String, String> {
    // An object must contain exactly one operation. `expires_in` and `expires_at` only set that
    // operation's TTL, so they are not counted.
    let is_operation = |(name, _): &&(String, _)| !matches!(&**name, "expires_in" | "expires_at" | "ttl_if_none");
    match serde_json::from_str::<JsonFields<'_>>(text)
        .map(|JsonFields(members)| members.iter().filter(is_operation).count())
    {
        Ok(1) => Ok(text.to_owned()),
        Ok(count) => {
            Err(format!("an operation must have exactly one field, such as {{\"increment\":3}}; this has {count}"))
        }
        Err(error) => Err(format!("the operation is not a JSON object: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(type_name: &str, words: &[&str], as_text: bool) -> Result<String, String> {
        parse(type_name, &words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>(), as_text)
    }

    #[test]
    fn arguments_are_converted_to_json() {
        let cases: &[(&str, &[&str], &str)] = &[
            ("gcounter", &["increment"], r#"{"increment":1}"#),
            ("gcounter", &["increment", "18446744073709551615"], r#"{"increment":18446744073709551615}"#),
            ("pncounter", &["decrement", "0"], r#"{"decrement":0}"#),
            (
                "orset",
                &["add", "a", "7", "\"7\"", "null", "[1, 2]", "two words"],
                r#"{"add":["a",7,"7",null,[1, 2],"two words"]}"#,
            ),
            ("orset", &["remove", "a"], r#"{"remove":["a"]}"#),
            ("lwwregister", &["set", "it's \"so\""], r#"{"set":"it's \"so\""}"#),
            ("lwwregister", &["set", "{\"b\":1, \"a\":2}"], r#"{"set":{"b":1, "a":2}}"#),
            ("maxregister", &["set", "-5"], r#"{"set":-5}"#),
            ("maxregister", &["set", "1.0"], r#"{"set":1.0}"#),
            ("lwwregister", &["set", ""], r#"{"set":""}"#),
            ("ewflag", &["enable"], r#"{"enable":true}"#),
            ("dwflag", &["disable"], r#"{"disable":true}"#),
            (
                "map",
                &["update", r#"{"n":{"type":"gcounter","increment":1}}"#],
                r#"{"update":{"n":{"type":"gcounter","increment":1}}}"#,
            ),
            ("map", &["remove", "7", "true"], r#"{"remove":["7","true"]}"#),
            ("ivar", &["expire"], r#"{"expire":true}"#),
            ("map", &["expire", "7"], r#"{"expire":["7"]}"#),
            ("orset", &["expire", "7", "a"], r#"{"expire":[7,"a"]}"#),
            ("bcounter", &["unlock"], r#"{"unlock":true}"#),
            ("twopset", &["add", "8.10"], r#"{"add":["8.10"]}"#),
            ("pair", &["fst", "gcounter", "increment"], r#"{"fst":{"type":"gcounter","increment":1}}"#),
            ("pair", &["snd", "map", "remove", "7"], r#"{"snd":{"type":"map","remove":["7"]}}"#),
            ("pair", &["snd", r#"{"type":"gset","add":[1]}"#], r#"{"snd":{"type":"gset","add":[1]}}"#),
            ("gset", &[r#" {"add": [1]}"#], r#" {"add": [1]}"#),
            ("gset", &[r#"{"add":[1],"expires_in":3}"#], r#"{"add":[1],"expires_in":3}"#),
        ];
        for (type_name, words, json) in cases {
            assert_eq!(parsed(type_name, words, false).as_deref(), Ok(*json), "{words:?}");
        }
    }

    #[test]
    fn lossy_numbers_are_sent_as_strings() {
        for (type_name, word, json) in [
            ("lwwregister", "8.10", "8.10"),
            ("lwwregister", "12e4567", "\"12e4567\""),
            ("lwwregister", "10769150350006150715113082367", "10769150350006150715113082367"),
            ("maxregister", "12e4567", "12e4567"),
        ] {
            assert_eq!(parsed(type_name, &["set", word], false), Ok(format!("{{\"set\":{json}}}")), "{word}");
        }
        for (word, added, removed) in [
            ("8.1", "8.1", "8.1"),
            ("1.0", "1.0", "1.0"),
            ("-5", "-5", "-5"),
            ("8.10", "\"8.10\"", "\"8.10\",8.10"),
            ("1e5", "\"1e5\"", "\"1e5\",1e5"),
            ("12e4567", "\"12e4567\"", "\"12e4567\""),
            ("10769150350006150715113082367", "10769150350006150715113082367", "10769150350006150715113082367"),
            ("[8.10]", "[8.10]", "[8.10]"),
        ] {
            assert_eq!(parsed("orset", &["add", word], false), Ok(format!("{{\"add\":[{added}]}}")), "{word}");
            assert_eq!(parsed("orset", &["remove", word], false), Ok(format!("{{\"remove\":[{removed}]}}")), "{word}");
        }
        let words = ["add", "8.10", "7", "x"].map(str::to_owned);
        assert!(matches!(&notes("orset", &words, false)[..], [note] if note.starts_with("8.10 is")));
        assert_eq!(notes("orset", &words, true), [""; 0]);
    }

    #[test]
    fn text_flag_sends_values_as_strings() {
        assert_eq!(parsed("orset", &["add", "7", "null"], true).as_deref(), Ok(r#"{"add":["7","null"]}"#));
        assert_eq!(parsed("gcounter", &["increment", "7"], true).as_deref(), Ok(r#"{"increment":7}"#));
    }

    #[test]
    fn strings_that_resemble_json_cause_a_note() {
        let words = ["add", "{value:false}", "False", "text", "{}"].map(String::from);
        assert_eq!((notes("orset", &words, false).len(), notes("orset", &words, true).len()), (2, 0));
    }

    #[test]
    fn invalid_arguments_are_rejected_with_reason() {
        let cases: &[(&[&str], &str)] = &[
            (&[], "missing"),
            (&["increment", "-1"], "0 to 18446744073709551615"),
            (&["increment", "18446744073709551616"], "0 to"),
            (&["increment", "1", "2"], "one number"),
            (&["add"], "at least one"),
            (&["set"], "one value"),
            (&["set", "two", "words"], "quotes"),
            (&["enable", "true"], "no value"),
            (&["update", "n"], "one JSON object"),
            (&["fst", "gcounter"], "a type and its operation"),
            (&["snd", "gset", "add"], "at least one"),
            (&["delete"], "dayfly delete"),
            (&["incremnt", "1"], "unknown operation `incremnt`"),
            (&["{\"increment\":1", "}"], "single quotes"),
            (&["{\"increment\":1"], "not a JSON object"),
            (&["{\"increment\":1} x"], "not a JSON object"),
            (&["set", r#"{"value":false,"rollout":[]"#], "not valid JSON: EOF"),
            (&["add", "a", "[ 'b' ]"], "pass --text"),
            (&["{}"], "this has 0"),
            (&["{\"increment\":1,\"decrement\":1}"], "this has 2"),
        ];
        for (words, part) in cases {
            let error = parsed("orset", words, false).expect_err("rejected");
            assert!(error.contains(part), "{words:?}: {error}");
        }
    }
}
