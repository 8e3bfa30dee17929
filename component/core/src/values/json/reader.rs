//! Builds the tree of a JSON text in one pass. The text is well-formed, so this checks no syntax.

use std::borrow::Cow;

use serde_json::value::RawValue;

use super::{Json, JsonMembers, NESTING_MAX, unescaped};
use crate::error::{RequestError, quoted};
use crate::values::number;

/// Estimated memory of one parsed value in bytes, excluding its text.
const VALUE_BYTES: usize = 64;
/// Estimated spare capacity in the vector of an array or object, in bytes.
const VECTOR_BYTES: usize = 64;

pub struct JsonReader<'j> {
    rest: &'j str,
    remaining_bytes: usize,
}

impl<'j> JsonReader<'j> {
    pub fn new(value: &'j RawValue, max_bytes: usize) -> Self {
        Self { rest: value.get(), remaining_bytes: max_bytes }
    }

    /// Reads the next value, which may nest `levels` deep.
    pub fn value(&mut self, levels: usize) -> Result<Json<'j>, RequestError> {
        let first = self.peek();
        let cost = VALUE_BYTES + if matches!(first, b'[' | b'{') { VECTOR_BYTES } else { 0 };
        self.remaining_bytes = self.remaining_bytes.checked_sub(cost).ok_or(RequestError::PayloadTooLarge)?;
        match first {
            b'[' | b'{' if levels == 0 => {
                Err(RequestError::BadJson(format!("arrays and objects are nested more than {NESTING_MAX} levels deep")))
            }
            b'[' => self.elements(levels - 1).map(Json::Array),
            b'{' => self.members(levels - 1).map(Json::Object),
            b'"' => self.string().map(Json::Text),
            _ => self.literal(),
        }
    }

    fn elements(&mut self, levels: usize) -> Result<Vec<Json<'j>>, RequestError> {
        let mut values = Vec::new();
        self.take(1);
        while self.peek() != b']' {
            values.push(self.value(levels)?);
        }
        self.take(1);
        Ok(values)
    }

    fn members(&mut self, levels: usize) -> Result<JsonMembers<'j>, RequestError> {
        let mut members = JsonMembers::new();
        self.take(1);
        while self.peek() != b'}' {
            members.push((self.string()?, self.value(levels)?));
        }
        self.take(1);
        members.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        // With duplicate names, one of the values would be lost silently.
        if let Some(pair) = members.windows(2).find(|pair| pair[0].0 == pair[1].0) {
            let twice = format!("the property {} appears twice in one object", quoted(&pair[0].0));
            return Err(RequestError::BadRequest(twice));
        }
        Ok(members)
    }

    fn string(&mut self) -> Result<Cow<'j, str>, RequestError> {
        let (bytes, mut at) = (self.rest.as_bytes(), 1);
        loop {
            at += memchr::memchr2(b'"', b'\\', &bytes[at..]).expect("the grammar was checked");
            if bytes[at] == b'"' {
                return unescaped(self.take(at + 1));
            }
            at += 2;
        }
    }

    fn literal(&mut self) -> Result<Json<'j>, RequestError> {
        let is_part = |byte: &u8| byte.is_ascii_alphanumeric() || matches!(byte, b'+' | b'-' | b'.');
        match self.take(self.rest.bytes().take_while(is_part).count()) {
            "null" => Ok(Json::Null),
            "true" => Ok(Json::Bool(true)),
            "false" => Ok(Json::Bool(false)),
            text => number::check(text).map(|()| Json::Number(text)).map_err(RequestError::BadJson),
        }
    }

    /// Skips whitespace and separators, and returns the first byte of the next token.
    fn peek(&mut self) -> u8 {
        let is_skipped = |byte: &u8| byte.is_ascii_whitespace() || matches!(byte, b',' | b':');
        self.take(self.rest.bytes().take_while(is_skipped).count());
        self.rest.as_bytes()[0]
    }

    fn take(&mut self, length: usize) -> &'j str {
        let (taken, rest) = self.rest.split_at(length);
        self.rest = rest;
        taken
    }
}
