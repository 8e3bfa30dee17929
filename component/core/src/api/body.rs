//! Parses JSON request bodies. Limits are enforced during parsing, so that a body cannot cause
//! unbounded allocation or recursion deeper than [`NESTING_MAX`].

use serde_json::value::RawValue;

use crate::api::header;
use crate::error::{BatchLimit, RequestError};
use crate::http::Request;
use crate::types::operation::{Operation, parse_batch_item, take_key};
use crate::values::cell::DataType;
use crate::values::json::{self, Json, NESTING_MAX};
use crate::values::number;

pub const BODY_MAX_BYTES: usize = 2 * 1024 * 1024;
pub const BATCH_MAX_OPERATIONS: usize = 10_000;
/// Maximum size of a view or trigger definition, chosen so that the definition and its name fit in
/// the smallest frame.
const DEFINITION_MAX_BYTES: usize = 8 * 1024;
/// Maximum number of keys in one `POST /v1/read` request.
const KEYS_MAX: usize = 1_000;

/// Memory limit for the parsed JSON of one operation, in bytes. A parsed object can be a hundred
/// times larger than its text, so a body of many small objects could otherwise exhaust the
/// instance's memory. The largest valid payload is far below this limit.
pub const PARSED_MAX_BYTES: usize = 32 * 1024 * 1024;

pub fn require_empty(request: &Request) -> Result<(), RequestError> {
    if request.body.is_empty() {
        return Ok(());
    }
    Err(RequestError::BadRequest(format!("a {} takes no body; send operations with POST", request.method)))
}

/// Parses the body of a single-key write into an operation.
pub fn operation(request: &Request, data_type: DataType) -> Result<Operation, RequestError> {
    let Json::Object(members) = Json::read(validated_json(request)?, NESTING_MAX, PARSED_MAX_BYTES)? else {
        return Err(RequestError::BadRequest("the body must be an object with exactly one operation".into()));
    };
    Operation::parse(data_type, members, false)
}

/// Parses the body of a batch. Operations are parsed one at a time, so that only one JSON tree is
/// in memory at once.
pub fn batch(request: &Request) -> Result<Vec<(String, DataType, Operation)>, RequestError> {
    let Some(items) = json::elements(validated_json(request)?) else {
        return Err(RequestError::BadRequest("the body must be an array of operations".into()));
    };
    if items.is_empty() {
        return Err(RequestError::BadRequest(format!(
            "a batch must have 1 to {BATCH_MAX_OPERATIONS} operations, not 0"
        )));
    }
    if items.len() > BATCH_MAX_OPERATIONS {
        return Err(RequestError::BatchTooLarge(BatchLimit::Operations(BATCH_MAX_OPERATIONS)));
    }
    let operation = |(index, item)| keyed_operation(item).map_err(|why| RequestError::InBatch(index, Box::new(why)));
    items.into_iter().enumerate().map(operation).collect()
}

/// Parses the list of keys in the body of `POST /v1/read`.
pub fn keys(request: &Request) -> Result<Vec<(String, DataType)>, RequestError> {
    let wrong =
        || RequestError::BadRequest(format!("the body must be an array of 1 to {KEYS_MAX} objects with type and key"));
    let items = json::elements(validated_json(request)?).filter(|items| (1..=KEYS_MAX).contains(&items.len()));
    let key = |(index, item): (usize, &RawValue)| {
        let key = || match Json::read(item, NESTING_MAX - 1, PARSED_MAX_BYTES)? {
            Json::Object(mut members) => {
                let (name, data_type) = take_key(&mut members)?;
                if members.is_empty() { Ok((name, data_type)) } else { Err(wrong()) }
            }
            _ => Err(wrong()),
        };
        key().map_err(|why| RequestError::InBatch(index, Box::new(why)))
    };
    items.ok_or_else(wrong)?.into_iter().enumerate().map(key).collect()
}

/// Checks the body's size, content type, encoding and JSON syntax, and returns it as raw JSON.
pub fn validated_json(request: &Request) -> Result<&RawValue, RequestError> {
    json::check(text(request)?)
}

/// Checks the body's size, content type and encoding, and returns its text.
pub fn text(request: &Request) -> Result<&str, RequestError> {
    if request.body.len() > BODY_MAX_BYTES {
        return Err(RequestError::BodyTooLarge);
    }
    header::check_content_type(&request.headers)?;
    // RFC 8259 allows parsers to ignore a byte order mark, and files from Windows often have one.
    let text = match request.body.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&request.body) {
        [0xff, 0xfe, ..] | [0xfe, 0xff, ..] => Err("the encoding is UTF-16; send the body as UTF-8".to_owned()),
        [0x1f, 0x8b, ..] => Err("the data is compressed; send it uncompressed".to_owned()),
        body => str::from_utf8(body).map_err(|error| format!("invalid UTF-8 after {} bytes", error.valid_up_to())),
    };
    text.map_err(|what| RequestError::BadJson(format!("the body is not JSON: {what}")))
}

fn keyed_operation(item: &RawValue) -> Result<(String, DataType, Operation), RequestError> {
    parse_batch_item(Json::read(item, NESTING_MAX - 1, PARSED_MAX_BYTES)?)
}

/// Returns the body of a view or trigger definition as canonical JSON.
pub fn definition(request: &Request) -> Result<String, RequestError> {
    canonical_definition(&Json::read(validated_json(request)?, NESTING_MAX, PARSED_MAX_BYTES)?)
}

/// Returns a view or trigger definition as canonical JSON, unless it is too large.
pub fn canonical_definition(definition: &Json<'_>) -> Result<String, RequestError> {
    let text = definition.canonical(number::written);
    if text.len() > DEFINITION_MAX_BYTES {
        return Err(RequestError::BadRequest(format!(
            "a definition must be at most {DEFINITION_MAX_BYTES} bytes, not {}",
            text.len()
        )));
    }
    Ok(text)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use serde_json::{Number, Value};

    use super::*;

    fn request(body: impl Into<Vec<u8>>) -> Request {
        Request { method: "POST".into(), body: body.into(), ..Request::default() }
    }

    fn set(body: impl Into<Vec<u8>>) -> Result<Operation, RequestError> {
        operation(&request(body), DataType::MvRegister)
    }

    fn many(body: &str) -> Result<Vec<(String, DataType, Operation)>, RequestError> {
        batch(&request(body))
    }

    fn message_of_bad_json<T: std::fmt::Debug>(result: Result<T, RequestError>) -> String {
        match result {
            Err(RequestError::BadJson(message)) => message,
            other => panic!("expected a BadJson error, got {other:?}"),
        }
    }

    #[test]
    fn syntax_error_reports_line_and_column() {
        for (body, place) in [
            ("", "line 1 column 0"),
            (" ", "line 1 column 1"),
            ("{", "line 1 column 1"),
            (r#"{"set":}"#, "line 1 column 8"),
            ("{\n \"set\": 1,\n}", "line 3 column 1"),
            (r#"{"set":1} x"#, "line 1 column 11"),
            (r#"{"set":1}{"set":1}"#, "line 1 column 10"),
            (r#"{"set":01}"#, "line 1 column 9"),
            (r#"{"set":NaN}"#, "line 1 column 8"),
            (r#"{"set":'x'}"#, "line 1 column 8"),
            (r#"{set:1}"#, "line 1 column 2"),
            ("{\"set\":\"\n\"}", "line 1 column 8"),
            (r#"{"set":"\x"}"#, "line 1 column 10"),
            ("\u{feff}\u{feff}{\"set\":1}", "line 1 column 1"),
            (r#"{"set":[1,2}"#, "line 1 column 12"),
            (r#"{"set":1}]"#, "line 1 column 10"),
        ] {
            let message = message_of_bad_json(set(body));
            assert!(message.starts_with("the body is not JSON: ") && message.contains(place), "{body:?}: {message}");
        }
        assert_eq!(set("\u{feff}{\"set\":1}"), Ok(Operation::Set("1".into())));
        assert!(message_of_bad_json(set(b"\xff\xfe{\0}\0".to_vec())).contains("UTF-16"));
        let mut bytes = br#"{"set":"x"}"#.to_vec();
        bytes[8] = 0xff;
        assert!(message_of_bad_json(set(bytes)).contains("invalid UTF-8 after 8 bytes"));
        assert!(message_of_bad_json(many("[")).contains("line 1 column 1"));
        assert!(message_of_bad_json(many("")).contains("line 1 column 0"));
    }

    #[test]
    fn unrepresentable_json_is_rejected_with_reason() {
        for (value, reason) in [
            (r#""Great tune \ud83c""#, r#"the text "Great tune \ud83c" holds half of a surrogate pair"#),
            (r#""Great tune \ud83c!""#, r"\ud83c"),
            (r#""\uD83C\n""#, r"\uD83C"),
            (r#""\ud83c\ud83c\udfb5""#, r"\ud83c"),
            (r#""\udfb5 great""#, r"\udfb5"),
            (r#"{"\udfb5":1}"#, r"\udfb5"),
            ("12e4567", "12e4567 is beyond 1.8e308"),
            ("-1e309", "-1e309 is beyond"),
            ("1e-99999999999999999999", "has an exponent with too many digits"),
            (&"9".repeat(310), "is beyond"),
        ] {
            let message = message_of_bad_json(set(format!(r#"{{"set":[{value}]}}"#)));
            assert!(message.contains(reason) && !message.contains("not JSON"), "{value}: {message}");
            assert!(message.len() < 300, "{value}: {message}");
            let good = r#"{"type":"gset","key":"k","add":[1]}"#;
            let result = many(&format!(r#"[{good},{{"type":"gset","key":"k","add":[{value}]}}]"#));
            assert!(matches!(&result, Err(RequestError::InBatch(1, _))), "{value}: {result:?}");
        }
    }

    #[test]
    fn body_must_hold_exactly_one_operation() {
        assert_eq!(set(r#" { "set" : [ 1 ] } "#), Ok(Operation::Set("[1]".into())));
        for body in ["null", "1", "[]", r#"[{"set":1}]"#, r#""set""#, "{}", r#"{"set":1,"x":1}"#, r#"{"type":"gset"}"#]
        {
            assert!(matches!(set(body), Err(RequestError::BadRequest(_))), "{body}");
        }
        assert!(
            matches!(set(r#"{"delete":true}"#), Err(RequestError::BadRequest(_))),
            "single keys are deleted with DELETE"
        );
    }

    #[test]
    fn duplicate_members_are_rejected_at_any_depth() {
        for (data_type, body) in [
            (DataType::GCounter, r#"{"increment":1,"increment":1}"#),
            (DataType::MvRegister, r#"{"set":[{"a":1,"\u0061":2}]}"#),
            (DataType::Map, r#"{"update":{"f":{"type":"gcounter","increment":1},"f":{"type":"orset","add":[]}}}"#),
        ] {
            let result = operation(&request(body), data_type);
            assert!(matches!(&result, Err(RequestError::BadRequest(text)) if text.contains("twice")), "{result:?}");
        }
        let result = many(r#"[{"type":"gset","key":"k","add":[]},{"type":"gset","key":"k","key":"l","add":[]}]"#);
        assert!(
            matches!(result, Err(RequestError::InBatch(1, inner)) if matches!(*inner, RequestError::BadRequest(_)))
        );
    }

    #[test]
    fn body_is_limited_to_2_mib() {
        let padded = |length: usize| {
            let body = br#"{"set":1}"#.to_vec();
            let space = vec![b' '; length - body.len()];
            [body, space].concat()
        };
        assert!(set(padded(BODY_MAX_BYTES)).is_ok());
        assert_eq!(set(padded(BODY_MAX_BYTES + 1)), Err(RequestError::BodyTooLarge));
        assert_eq!(batch(&request(padded(BODY_MAX_BYTES + 1))), Err(RequestError::BodyTooLarge));
    }

    #[test]
    fn the_content_type_is_checked() {
        let typed = |body: &str| Request {
            headers: vec![("content-type".into(), "text/csv".into())],
            ..request(body.as_bytes())
        };
        assert_eq!(operation(&typed(r#"{"set":1}"#), DataType::MvRegister), Err(RequestError::BadContentType));
        assert_eq!(batch(&typed("[]")), Err(RequestError::BadContentType));
    }

    #[test]
    fn json_nests_at_most_64_deep() {
        let nested = |open: &str, close: &str, depth: usize| {
            // The enclosing operation object counts as the first nesting level.
            format!(r#"{{"set":{}1{}}}"#, open.repeat(depth - 1), close.repeat(depth - 1))
        };
        for (open, close) in [("[", "]"), (r#"{"a":"#, "}")] {
            assert!(set(nested(open, close, NESTING_MAX)).is_ok());
            let message = message_of_bad_json(set(nested(open, close, NESTING_MAX + 1)));
            assert!(message.contains("nested more than 64 levels deep"), "{message}");
            message_of_bad_json(set(nested(open, close, 10_000)));
            assert!(set(nested(open, close, 300_000)).is_err());
            let item = |depth: usize| many(&format!("[{}]", nested(open, close, depth)));
            let too_deep = |result| matches!(result, Err(RequestError::InBatch(0, why)) if matches!(*why, RequestError::BadJson(_)));
            assert!(!too_deep(item(NESTING_MAX - 1)) && too_deep(item(NESTING_MAX)));
        }
        let unclosed = format!("{{\n\"set\":{}", "[".repeat(1_000_000));
        assert!(message_of_bad_json(set(unclosed)).contains("not JSON"));
    }

    #[test]
    fn brackets_in_strings_do_not_count_as_nesting() {
        let brackets = "[{".repeat(1000);
        for text in [brackets.clone(), format!(r#"\"{brackets}"#), format!(r#"\\\"{brackets}\\"#)] {
            assert!(set(format!(r#"{{"set":"{text}"}}"#)).is_ok(), "{}", &text[..8]);
        }
        // An escaped backslash does not escape the closing quote, so these brackets are outside the
        // string.
        message_of_bad_json(set(format!(r#"{{"set":["\\",{brackets}"#)));
        // Sibling arrays and objects do not add to the depth.
        assert!(set(format!(r#"{{"set":[{}1]}}"#, "[],{},".repeat(1000))).is_ok());
    }

    #[test]
    fn many_small_objects_do_not_exhaust_the_memory() {
        let small = r#"{"":0},"#.repeat(250_000);
        let elements = format!(r#"{{"add":[{small}0]}}"#);
        assert_eq!(operation(&request(elements), DataType::GSet), Err(RequestError::PayloadTooLarge));
        let item = format!(r#"[{{"type":"gset","key":"k","add":[]}},{{"type":"gset","key":"k","add":[{small}0]}}]"#);
        assert_eq!(many(&item), Err(RequestError::InBatch(1, RequestError::PayloadTooLarge.into())));
        let numbers = "0,".repeat(BODY_MAX_BYTES / 2 - 10);
        let numbers = format!(r#"{{"add":[{numbers}0]}}"#);
        assert_eq!(operation(&request(numbers), DataType::GSet), Err(RequestError::PayloadTooLarge));
        // An operation of about the maximum payload size stays within the memory limit.
        let most: Vec<String> = (0..7000).map(|n| format!(r#"{{"":{n}}}"#)).collect();
        assert!(most.iter().map(String::len).sum::<usize>() > 60_000);
        assert!(operation(&request(format!(r#"{{"add":[{}]}}"#, most.join(","))), DataType::GSet).is_ok());
    }

    #[test]
    fn memory_limit_applies_per_operation() {
        let item = |key: usize| {
            let elements: Vec<String> = (0..2000).map(|n| format!(r#"{{"":{n}}}"#)).collect();
            format!(r#"{{"type":"gset","key":"{key}","add":[{}]}}"#, elements.join(","))
        };
        let body = format!("[{}]", (0..80).map(item).collect::<Vec<_>>().join(","));
        assert_eq!(many(&body).map(|operations| operations.len()), Ok(80));
        let together = format!(r#"{{"set":{body}}}"#);
        assert_eq!(set(together), Err(RequestError::PayloadTooLarge), "as one operation they exceed the limit");
    }

    #[test]
    fn a_batch_keeps_its_order() {
        let body = r#"[
            {"type":"gcounter","key":"a/%2F é","increment":1},
            {"set":null,"key":"b","type":"lwwregister"},
            {"key":"a","delete":true,"type":"map"}
        ]"#;
        assert_eq!(
            many(body),
            Ok(vec![
                ("a/%2F é".into(), DataType::GCounter, Operation::Increment(1)),
                ("b".into(), DataType::LwwRegister, Operation::Set("null".into())),
                ("a".into(), DataType::Map, Operation::Delete),
            ])
        );
    }

    #[test]
    fn a_batch_is_an_array_of_1_to_10000_operations() {
        for body in ["null", "{}", "1", r#""x""#, r#"{"type":"gset","key":"k","add":[]}"#, "[]"] {
            assert!(matches!(many(body), Err(RequestError::BadRequest(_))), "{body}");
        }
        let long = format!("\"{}\"", "x".repeat(1 << 20));
        assert!(many(&long).unwrap_err().message().len() < 300);
        let of = |count: usize| {
            let item = r#"{"type":"gcounter","key":"k","increment":1}"#;
            format!("[{}]", vec![item; count].join(","))
        };
        assert_eq!(many(&of(1)).map(|operations| operations.len()), Ok(1));
        assert_eq!(many(&of(10_000)).map(|operations| operations.len()), Ok(10_000));
        assert_eq!(many(&of(10_001)), Err(RequestError::BatchTooLarge(BatchLimit::Operations(10_000))));
    }

    #[test]
    fn batch_error_reports_operation_index() {
        let good = r#"{"type":"gcounter","key":"k","increment":1}"#;
        let long_key = format!(r#"{{"type":"gset","key":"{}","add":[]}}"#, "x".repeat(1025));
        for (bad, code) in [
            ("1", "bad_request"),
            ("[]", "bad_request"),
            ("{}", "bad_request"),
            (r#"{"key":"k","increment":1}"#, "bad_request"),
            (r#"{"type":"gcounter","increment":1}"#, "bad_request"),
            (r#"{"type":"gcounter","key":"k"}"#, "bad_request"),
            (r#"{"type":"gcounter","key":"k","increment":1,"value":1}"#, "bad_request"),
            (r#"{"type":"pncounter","key":"k","increment":1,"decrement":1}"#, "bad_request"),
            (r#"{"type":"gcounter","key":"k","bump":1}"#, "bad_request"),
            (r#"{"type":1,"key":"k","increment":1}"#, "bad_request"),
            (r#"{"type":"gcounter","key":1,"increment":1}"#, "bad_request"),
            (r#"{"type":"gcounter","key":null,"increment":1}"#, "bad_request"),
            (r#"{"type":"gcounter","key":"","increment":1}"#, "bad_key"),
            (&long_key, "bad_key"),
            (r#"{"type":"counter","key":"k","increment":1}"#, "unknown_type"),
            (r#"{"type":"gcounter","key":"k","decrement":1}"#, "wrong_operation"),
            (r#"{"type":"gcounter","key":"k","increment":-1}"#, "bad_value"),
            (r#"{"type":"gcounter","key":"k","delete":false}"#, "bad_value"),
        ] {
            let error = many(&format!("[{good},{good},{bad},{good}]")).unwrap_err();
            assert!(matches!(error, RequestError::InBatch(2, _)), "{bad}: {error:?}");
            assert_eq!(error.status_and_code().1, code, "{bad}");
            assert!(error.message().starts_with("operation 2: "), "{}", error.message());
        }
        // A syntax error is reported by line and column, not by operation index.
        assert!(matches!(many(&format!("[{good},{{]")), Err(RequestError::BadJson(_))));
    }

    #[test]
    fn require_empty_rejects_any_body() {
        assert_eq!(require_empty(&request("")), Ok(()));
        for body in ["x", " ", "{}"] {
            assert!(matches!(require_empty(&request(body)), Err(RequestError::BadRequest(_))), "{body:?}");
        }
    }

    fn value() -> impl Strategy<Value = Value> {
        let leaf = prop_oneof![
            Just(Value::Null),
            any::<bool>().prop_map(Value::from),
            any::<u64>().prop_map(Value::from),
            any::<i64>().prop_map(Value::from),
            any::<f64>().prop_filter_map("finite", |number| Number::from_f64(number).map(Value::Number)),
            any::<String>().prop_map(Value::from),
            r#"[\[\]{}"\\]{0,8}"#.prop_map(Value::from),
        ];
        leaf.prop_recursive(6, 64, 6, |inner| {
            prop_oneof![
                prop::collection::vec(inner.clone(), 0..6).prop_map(Value::from),
                prop::collection::btree_map(any::<String>(), inner, 0..6)
                    .prop_map(|members| Value::Object(members.into_iter().collect())),
            ]
        })
    }

    fn depth(value: &Value) -> usize {
        match value {
            Value::Array(values) => 1 + values.iter().map(depth).max().unwrap_or(0),
            Value::Object(members) => 1 + members.values().map(depth).max().unwrap_or(0),
            _ => 0,
        }
    }

    proptest! {
        #[test]
        fn values_are_parsed_unchanged(value in value()) {
            let body = format!(r#"{{"set":{value}}}"#);
            prop_assert_eq!(set(body), Ok(Operation::Set(value.to_string())));
        }

        /// Wraps a value in arrays up to exactly the nesting limit, and then in one more.
        #[test]
        fn nesting_is_counted_from_the_whole_body(value in value()) {
            let wrapped = |times: usize| format!(r#"{{"set":{}{value}{}}}"#, "[".repeat(times), "]".repeat(times));
            let room = NESTING_MAX - 1 - depth(&value);
            prop_assert!(set(wrapped(room)).is_ok());
            prop_assert!(matches!(set(wrapped(room + 1)), Err(RequestError::BadJson(_))));
        }

        #[test]
        fn arbitrary_bodies_never_panic(bytes in any::<Vec<u8>>(), text in r#"[\[\]{}"\\:, 0-9a-z]{0,60}"#) {
            for body in [bytes, text.into_bytes()] {
                let _ = set(body.clone());
                let _ = batch(&request(body));
            }
        }
    }
}
