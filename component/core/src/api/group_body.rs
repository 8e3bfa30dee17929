//! Parses the body of a group into its calls, in one pass.

use std::borrow::Cow;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{DeserializeSeed, MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::http::Request;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CallBody<'b> {
    method: String,
    #[serde(borrow)]
    path: Cow<'b, str>,
    #[serde(default, deserialize_with = "headers")]
    headers: Vec<(String, String)>,
    /// Kept as text, so that an idempotency key names the same request in a group and alone.
    body: Option<&'b RawValue>,
}

/// Appends the calls in `text` to `calls`. After an error, the next call is the invalid one.
pub fn parse(text: &str, calls: &mut Vec<Request>) -> serde_json::Result<()> {
    let mut parser = serde_json::Deserializer::from_str(text);
    parser.deserialize_seq(CallsVisitor(calls))?;
    parser.end()
}

struct CallsVisitor<'c>(&'c mut Vec<Request>);

impl<'b> Visitor<'b> for CallsVisitor<'_> {
    type Value = ();

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an array")
    }

    fn visit_seq<A: SeqAccess<'b>>(self, mut items: A) -> Result<(), A::Error> {
        while let Some(call) = items.next_element_seed(CallVisitor)? {
            self.0.push(call);
        }
        Ok(())
    }
}

/// Accepts only an object. The derived parser of `CallBody` would also accept an array.
struct CallVisitor;

impl<'b> DeserializeSeed<'b> for CallVisitor {
    type Value = Request;

    fn deserialize<D: Deserializer<'b>>(self, parser: D) -> Result<Request, D::Error> {
        parser.deserialize_map(self)
    }
}

impl<'b> Visitor<'b> for CallVisitor {
    type Value = Request;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'b>>(self, members: A) -> Result<Request, A::Error> {
        let CallBody { method, path, headers, body } = CallBody::deserialize(MapAccessDeserializer::new(members))?;
        let (path, query) = path.split_once('?').unwrap_or((&path, ""));
        let body = body.map_or_else(Vec::new, |body| body.get().into());
        Ok(Request { method, path: path.to_owned(), query: query.to_owned(), headers, body })
    }
}

fn headers<'b, D: Deserializer<'b>>(parser: D) -> Result<Vec<(String, String)>, D::Error> {
    parser.deserialize_map(HeadersVisitor)
}

struct HeadersVisitor;

impl<'b> Visitor<'b> for HeadersVisitor {
    type Value = Vec<(String, String)>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object of strings")
    }

    fn visit_map<A: MapAccess<'b>>(self, mut members: A) -> Result<Self::Value, A::Error> {
        let mut headers = Vec::new();
        while let Some(header) = members.next_entry()? {
            headers.push(header);
        }
        Ok(headers)
    }
}
