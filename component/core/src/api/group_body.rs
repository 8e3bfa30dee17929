//! Parses the body of a group into its calls, in one pass.

use std::borrow::Cow;
use std::fmt;

use serde::de::value::MapAccessDeserializer;
use serde::de::{MapAccess, Visitor};
use serde::{Deserialize, Deserializer};
use serde_json::value::RawValue;

use crate::error::quoted;
use crate::http::Request;
use crate::values::json::{self, Members};

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CallBody<'b> {
    method: String,
    #[serde(borrow)]
    path: Cow<'b, str>,
    #[serde(default)]
    headers: Members<String>,
    /// Kept as text, so that an idempotency key names the same request in a group and alone.
    body: Option<&'b RawValue>,
}

/// Is parsed only from an object. The derived parser of `CallBody` would also accept an array.
#[derive(Default)]
struct Call(Request);

pub fn parse(text: &str) -> Option<Vec<Request>> {
    Some(serde_json::from_str::<Vec<Call>>(text).ok()?.into_iter().map(|Call(request)| request).collect())
}

/// Describes the first invalid call of a body that is an array.
pub fn describe_invalid_call(body: &RawValue) -> Option<String> {
    json::elements(body)?.into_iter().enumerate().find_map(|(index, call)| {
        let error = serde_json::from_str::<Call>(call.get()).err()?;
        Some(format!("call {index}: {}", quoted(&error.to_string())))
    })
}

impl<'b> Deserialize<'b> for Call {
    fn deserialize<D: Deserializer<'b>>(parser: D) -> Result<Self, D::Error> {
        parser.deserialize_map(Self::default())
    }
}

impl<'b> Visitor<'b> for Call {
    type Value = Self;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("an object")
    }

    fn visit_map<A: MapAccess<'b>>(self, members: A) -> Result<Self, A::Error> {
        let CallBody { method, path, headers, body } = CallBody::deserialize(MapAccessDeserializer::new(members))?;
        let (path, query) = path.split_once('?').unwrap_or((&path, ""));
        let body = body.map_or_else(Vec::new, |body| body.get().into());
        Ok(Self(Request { method, path: path.to_owned(), query: query.to_owned(), headers: headers.0, body }))
    }
}
