//! Parses one input line into an operation, with the validation that is possible without a server.

use crate::client::exact::JsonFields;
use crate::client::text;

const KEY_BYTES: usize = 1024;
/// The years 2001 to 2286 in seconds since 1970. As milliseconds these times would be in 1970, and
/// the entry would be skipped as expired.
const TIMES_IN_SECONDS: std::ops::Range<f64> = 1e9..1e10;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LoadOperation {
    pub line: u64,
    pub json: String,
    /// Whether the operation is safe to send twice, even if later lines update the same key.
    ///
    /// Counter updates are not, because they would count twice. Neither are writes that a later
    /// line can undo (`orset`, `rwset`, `mvregister`, flags): if the first copy is delayed, the
    /// later line undoes only the second copy, and the first copy then restores the value. The same
    /// race exists with a later deletion of the whole key, but is tolerated and documented in the
    /// help text.
    pub idempotent: bool,
}

/// Parses a line of JSON. Returns `None` for a blank line or a `#` comment, and a user-facing
/// message on error.
pub fn parse(line: u64, bytes: Vec<u8>) -> Result<Option<LoadOperation>, String> {
    let text = String::from_utf8(bytes)
        .map_err(|error| format!("invalid UTF-8 after {} bytes", error.utf8_error().valid_up_to()))?;
    // Concatenated files can have a byte-order mark at the start of any line.
    let json = text.trim().trim_start_matches('\u{feff}');
    if json.is_empty() || json.starts_with('#') {
        return Ok(None);
    }
    // Drop the position from serde's message: it always says line 1, not the line in the file.
    let describe =
        |error: &serde_json::Error| error.to_string().split(" at line ").next().unwrap_or_default().to_owned();
    let JsonFields(members) = serde_json::from_str(json).map_err(|error| match error.is_data() {
        true => describe(&error),
        false if is_header(json) => "not a JSON object: use --csv for CSV input".to_owned(),
        false => format!("not a JSON object: {}, at byte {}", describe(&error), error.column()),
    })?;
    let (mut type_name, mut key, mut operation) = (None, None, None);
    for (name, value) in members {
        let field: &mut Option<String> = match name.as_str() {
            "type" => &mut type_name,
            "key" => &mut key,
            "expires_at" if value.get().parse::<f64>().is_ok_and(|at| TIMES_IN_SECONDS.contains(&at)) => {
                return Err("expires_at looks like seconds, but it takes milliseconds since 1970".to_owned());
            }
            // A line must contain exactly one operation. These fields only set that operation's
            // TTL, so skip them.
            "expires_in" | "expires_at" | "ttl_if_none" => continue,
            _ => {
                if let Some(first) = &operation {
                    let [first, second] = [first, &name].map(|name| text::excerpt(name, 40));
                    return Err(format!("a line must have one operation, not \"{first}\" and \"{second}\""));
                }
                operation = Some(name);
                continue;
            }
        };
        if field.replace(serde_json::from_str(value.get()).map_err(|error| describe(&error))?).is_some() {
            return Err(format!("the field \"{name}\" appears twice"));
        }
    }
    let type_name = type_name.ok_or("the field \"type\" is missing")?;
    let key = key.ok_or("the field \"key\" is missing")?;
    let operation = operation.ok_or("the operation is missing: add a field such as \"increment\":1")?;
    if !(1..=KEY_BYTES).contains(&key.len()) {
        return Err(format!("a key must have 1 to {KEY_BYTES} bytes, but this key has {}", key.len()));
    }
    let idempotent = idempotent(&type_name, &operation);
    let json = if json.len() == text.len() { text } else { json.to_owned() };
    Ok(Some(LoadOperation { line, json, idempotent }))
}

/// Returns whether a line looks like a CSV header.
fn is_header(line: &str) -> bool {
    let line = line.to_lowercase();
    line.starts_with("sep=") || ["type", "key", "operation"].iter().all(|column| line.contains(column))
}

/// Computes [`LoadOperation::idempotent`]. Unknown types and operations are assumed not to be
/// idempotent.
fn idempotent(type_name: &str, operation: &str) -> bool {
    matches!(
        (type_name, operation),
        ("gset", "add")
            | ("twopset", "add" | "remove")
            | ("orset" | "map", "remove")
            | ("lwwregister" | "maxregister" | "minregister", "set")
            | (_, "delete")
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(line: &str) -> Result<Option<LoadOperation>, String> {
        parse(7, line.as_bytes().to_vec())
    }

    #[test]
    fn valid_line_is_kept_verbatim() {
        let json = r#"{"key":"k","type":"maxregister", "set":1.0e0}"#;
        let item = parsed(&format!("  \u{feff}{json}\r")).expect("good").expect("an operation");
        assert_eq!(item, LoadOperation { line: 7, json: json.to_owned(), idempotent: true });
    }

    #[test]
    fn blank_lines_and_comments_are_skipped() {
        for line in ["", "  \t\r", "# a comment", "  # another"] {
            assert_eq!(parsed(line), Ok(None), "{line:?}");
        }
    }

    #[test]
    fn invalid_line_is_rejected_with_reason() {
        let long_key = format!(r#"{{"type":"gset","key":"{}","add":[1]}}"#, "k".repeat(1025));
        let cases = [
            ("{\"type\":\"gset\"", "not a JSON object"),
            ("[1]", "expected an object such as"),
            ("Type\tKey\tOperation\tValue", "use --csv for CSV input"),
            ("{\"type\":\"gset\",\"key\":\"k\",\"add\":[1]} x", "not a JSON object: trailing characters"),
            ("{\"type\":\"gset\",\"key\":\"k\",\"add\":[01]}", "not a JSON object"),
            ("{\"key\":\"k\",\"add\":[1]}", "\"type\" is missing"),
            ("{\"type\":\"gset\",\"add\":[1]}", "\"key\" is missing"),
            ("{\"type\":\"gset\",\"key\":\"k\"}", "operation is missing"),
            ("{\"type\":\"gset\",\"key\":\"k\",\"add\":[1],\"remove\":[1]}", "not \"add\" and \"remove\""),
            ("{\"type\":\"gset\",\"type\":\"gset\",\"key\":\"k\",\"add\":[1]}", "\"type\" appears twice"),
            ("{\"type\":\"gset\",\"key\":\"\",\"add\":[1]}", "this key has 0"),
            ("{\"type\":\"gset\",\"key\":7,\"add\":[1]}", "expected a string"),
            (r#"{"type":"gset","key":"k","add":[1],"expires_at":1900000000}"#, "looks like seconds"),
            (&long_key, "this key has 1025"),
        ];
        for (line, part) in cases {
            let error = parsed(line).expect_err("rejected");
            assert!(error.contains(part) && !error.contains("line 1"), "{line}: {error}");
        }
        assert_eq!(parse(1, b"{\xff}".to_vec()), Err("invalid UTF-8 after 1 bytes".to_owned()));
    }

    #[test]
    fn deep_nesting_does_not_overflow_the_stack() {
        let deep =
            format!(r#"{{"type":"lwwregister","key":"k","set":{}{}}}"#, "[".repeat(100_000), "]".repeat(100_000));
        assert!(parsed(&deep).expect("well formed").is_some());
    }

    #[test]
    fn operations_are_classified_by_idempotence() {
        let cases = [
            (r#"{"type":"gset","key":"k","add":[1]}"#, true),
            (r#"{"type":"gset","key":"k","expires_in":60,"add":[1]}"#, true),
            (r#"{"type":"lwwregister","key":"k","set":1}"#, true),
            (r#"{"type":"orset","key":"k","remove":[1]}"#, true),
            (r#"{"type":"gcounter","key":"k","delete":true}"#, true),
            (r#"{"type":"gcounter","key":"k","increment":1}"#, false),
            (r#"{"type":"twopset","key":"k","add":[1]}"#, true),
            (r#"{"type":"bcounter","key":"k","decrement":1}"#, false),
            (r#"{"type":"orset","key":"k","add":[1]}"#, false),
            (r#"{"type":"rwset","key":"k","remove":[1]}"#, false),
            (r#"{"type":"mvregister","key":"k","set":1}"#, false),
            (r#"{"type":"ewflag","key":"k","enable":true}"#, false),
            (r#"{"type":"map","key":"k","update":{}}"#, false),
            (r#"{"type":"unheard-of","key":"k","add":[1]}"#, false),
        ];
        for (line, expected) in cases {
            assert_eq!(parsed(line).expect("good").expect("an operation").idempotent, expected, "{line}");
        }
    }
}
