//! JSON wrappers that preserve numbers exactly. Parsing into `serde_json::Value` would round them
//! to 64 bits.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::{MapAccess, Visitor};
use serde::ser::{Error, Serialize, Serializer};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use super::text;

#[derive(Clone, Copy, Debug, Deserialize)]
pub struct ExactJson<'a>(#[serde(borrow)] pub &'a RawValue);

impl ExactJson<'_> {
    pub fn plain(&self) -> String {
        match serde_json::from_str::<String>(self.0.get()) {
            Ok(content) => text::printable(&content),
            Err(_) => text::escaped(&serde_json::to_string(self).unwrap_or_else(|_| self.0.get().to_owned())),
        }
    }

    pub fn elements(&self) -> Option<Vec<ExactJson<'_>>> {
        let elements = serde_json::from_str::<Vec<&RawValue>>(self.0.get()).ok()?;
        Some(elements.into_iter().map(ExactJson).collect())
    }
}

/// Re-serializes arrays and objects element by element, so that the formatter controls their
/// whitespace. Scalars are copied verbatim.
impl Serialize for ExactJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let json = self.0.get();
        match json.as_bytes().first() {
            Some(b'[') => {
                serializer.collect_seq(serde_json::from_str::<Vec<ExactJson<'_>>>(json).map_err(S::Error::custom)?)
            }
            Some(b'{') => serializer
                .collect_map(serde_json::from_str::<BTreeMap<String, ExactJson<'_>>>(json).map_err(S::Error::custom)?),
            _ => self.0.serialize(serializer),
        }
    }
}

/// The fields of a JSON object in their original order, including duplicates.
pub struct JsonFields<'a>(pub Vec<(String, &'a RawValue)>);

impl<'de> Deserialize<'de> for JsonFields<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        struct FieldsVisitor;

        impl<'de> Visitor<'de> for FieldsVisitor {
            type Value = JsonFields<'de>;

            fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(r#"an object such as {"type":"gcounter","key":"k","increment":1}"#)
            }

            fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> Result<JsonFields<'de>, A::Error> {
                std::iter::from_fn(|| map.next_entry().transpose()).collect::<Result<_, _>>().map(JsonFields)
            }
        }

        deserializer.deserialize_map(FieldsVisitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_verbatim() {
        let json = r#"{ "a": [10769150350006150715113082367, 8.10 , "x y"], "b": {}, "c": 1e5 }"#;
        let value: ExactJson<'_> = serde_json::from_str(json).expect("JSON");
        assert_eq!(value.plain(), r#"{"a":[10769150350006150715113082367,8.10,"x y"],"b":{},"c":1e5}"#);
        let control_chars: ExactJson<'_> =
            serde_json::from_str("[\"\u{7f}\", {\"\u{9b}\": \"\u{202e}\"}]").expect("JSON");
        assert_eq!(control_chars.plain(), r#"["\u007f",{"\u009b":"\u202e"}]"#);
        let pretty = serde_json::to_string_pretty(&value).expect("JSON");
        assert!(pretty.contains("\n    10769150350006150715113082367,\n    8.10,\n"), "{pretty}");
    }
}
