//! The lines of an export, as described in `docs/reference/http-api.md`.

use std::rc::Rc;

use super::body::{PARSED_MAX_BYTES, canonical_definition};
use crate::error::{RequestError, quoted};
use crate::time::Timestamp;
use crate::triggers::definition::TriggerDefinition;
use crate::triggers::run::TriggerRun;
use crate::types::collection::is_collection;
use crate::types::export::{ExportPiece, ExportValue};
use crate::types::operation::{PAYLOAD_MAX_BYTES, check_name, take_key, take_text, type_of_name};
use crate::types::restore;
use crate::values::cell::{Cell, DataType};
use crate::values::json::{self, Json, JsonMembers, NESTING_MAX};
use crate::values::number;
use crate::values::payload::expiry::TIME_END;
use crate::views::query::{Query, bad_request, object, reject_unknown_members, take};

const VERSION: u64 = 1;
/// A counter beyond 64 bits is restored under several writer ids, but no more than this.
const TOTALS_MAX: usize = 1024;
const ERROR_MAX_BYTES: usize = 1200;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExportLine {
    Header,
    Piece(ExportPiece),
    View { name: String, definition: String },
    Trigger { name: String, id: u64, definition: String, run: Option<TriggerRun> },
    End,
}

impl ExportLine {
    pub fn to_text(&self) -> String {
        match self {
            Self::Header => format!(r#"{{"dayfly_export":{VERSION}}}"#),
            Self::Piece(piece) => piece_text(piece),
            Self::View { name, definition } => format!(r#"{{"view":{},"definition":{definition}}}"#, json::text(name)),
            Self::Trigger { name, id, definition, run } => {
                let (state, attempts) = run.as_ref().map_or(("waiting", 0), |run| (run.state(), run.attempts));
                let error = optional("error", run.as_ref().and_then(|run| run.error.as_deref()).map(json::text));
                let progress = format!(r#""state":"{state}","attempts":{attempts}{error}"#);
                format!(r#"{{"trigger":{},"id":"{id:016x}",{progress},"definition":{definition}}}"#, json::text(name))
            }
            Self::End => r#"{"end":true}"#.to_owned(),
        }
    }

    pub fn parse(text: &str) -> Result<Self, RequestError> {
        let raw = serde_json::from_str(text).map_err(|error| match error.is_eof() {
            true => RequestError::BadJson("the line is cut off".into()),
            false => RequestError::BadJson(format!("the line is not JSON at column {}", error.column())),
        })?;
        // A line wraps a value in one more level than the request that wrote it.
        let members = &mut object(Some(Json::read(raw, NESTING_MAX + 1, PARSED_MAX_BYTES)?), "a line")?;
        let has = |wanted: &str| members.iter().any(|(name, _)| name == wanted);
        let line = match ["key", "view", "trigger", "dayfly_export"].into_iter().find(|name| has(name)) {
            Some("key") => Self::Piece(parse_piece(members)?),
            Some("view") => {
                let (name, definition) = named_definition(members, "view")?;
                Query::parse(&definition)?;
                Self::View { name, definition }
            }
            Some("trigger") => parse_trigger(members)?,
            Some(header) if take_integer(members, header, u64::MAX)? == Some(VERSION) => Self::Header,
            Some(_) => return Err(bad_request("the export has an unknown format version; upgrade Dayfly")),
            None if take(members, "end") == Some(Json::Bool(true)) => Self::End,
            None => return Err(bad_request("a line of an export needs `key`, `view` or `trigger`")),
        };
        reject_unknown_members(members, "this line").map(|()| line)
    }

    pub fn is_finished_trigger(&self) -> bool {
        matches!(self, Self::Trigger { run: Some(TriggerRun { is_done: true, .. }), .. })
    }

    /// Returns how many writer ids are needed to restore a counter, or 0 for any other line.
    pub fn total_count(&self) -> usize {
        let Self::Piece(ExportPiece { cell, value: ExportValue::Count(count), .. }) = self else { return 0 };
        restore::totals(cell.leaf, *count).count()
    }

    /// Returns how many values, elements or definitions the line holds.
    pub fn item_count(&self) -> usize {
        match self {
            Self::Header | Self::End => 0,
            Self::Piece(piece) => piece.values().len().max(1),
            Self::View { .. } | Self::Trigger { .. } => 1,
        }
    }
}

fn optional(name: &str, value: Option<impl std::fmt::Display>) -> String {
    value.map(|value| format!(r#","{name}":{value}"#)).unwrap_or_default()
}

fn piece_text(piece: &ExportPiece) -> String {
    let Cell { name, key_type, path, leaf, .. } = &piece.cell;
    let mut text = format!(r#"{{"type":"{}","key":{}"#, key_type.name(), json::text(name));
    if !path.is_empty() {
        let fields: Vec<String> = path.iter().map(|field| json::text(field)).collect();
        text += &format!(r#","path":[{}],"field_type":"{}""#, fields.join(","), leaf.name());
    }
    text += &match &piece.value {
        ExportValue::Count(count) => format!(r#","value":{count}"#),
        ExportValue::Single(value) => format!(r#","value":{value}"#),
        ExportValue::Several(all) => format!(r#","value":[{}]"#, all.join(",")),
        ExportValue::Concurrent(all) => format!(r#","concurrent":[{}]"#, all.join(",")),
        ExportValue::Removed(all) => format!(r#","removed":[{}]"#, all.join(",")),
    };
    text += &optional("expires_at", piece.expires_at.map(|at| at.0));
    text += &optional("key_expires_at", piece.key_expires_at.map(|at| at.0));
    text + "}"
}

fn parse_piece(members: &mut JsonMembers<'_>) -> Result<ExportPiece, RequestError> {
    let (name, key_type) = take_key(members)?;
    let mut cell = Cell::of_key(&name, key_type);
    if key_type.has_fields() {
        let field = |field: &Json<'_>| if let Json::Text(text) = field { Some(Rc::from(&**text)) } else { None };
        if let Some(Json::Array(path)) = take(members, "path") {
            cell.path = path.iter().map(field).collect::<Option<_>>().unwrap_or_default();
        }
        cell.leaf = type_of_name(&take_text(members, "field_type")?)?;
        if !cell.is_valid() || (key_type == DataType::Pair && !matches!(&*cell.path[0], "fst" | "snd")) {
            return Err(bad_request(&format!("a {} cannot have this `path` and `field_type`", key_type.name())));
        }
    }
    let expires_at = take_integer(members, "expires_at", TIME_END - 1)?.map(Timestamp);
    let key_expires_at = match is_collection(key_type) {
        true => take_integer(members, "key_expires_at", TIME_END - 1)?.map(Timestamp),
        false => None,
    };
    Ok(ExportPiece { value: parse_value(members, cell.leaf)?, cell, expires_at, key_expires_at })
}

fn parse_value(members: &mut JsonMembers<'_>, leaf: DataType) -> Result<ExportValue, RequestError> {
    let expected = |what: &str| RequestError::BadValue(format!("the value of a {} must be {what}", leaf.name()));
    let text = |value: &Json<'_>| {
        let text = value.canonical(if leaf.is_set() { number::canonical } else { number::written });
        if text.len() > PAYLOAD_MAX_BYTES { Err(RequestError::PayloadTooLarge) } else { Ok(text) }
    };
    let list = |value: Json<'_>| match value {
        Json::Array(all) if !all.is_empty() => all.iter().map(text).collect(),
        _ => Err(expected("a non-empty array")),
    };
    if leaf.keeps_removals()
        && let Some(removed) = take(members, "removed")
    {
        return list(removed).map(ExportValue::Removed);
    }
    if leaf == DataType::MvRegister
        && let Some(concurrent) = take(members, "concurrent")
    {
        return list(concurrent).map(ExportValue::Concurrent);
    }
    let value = take(members, "value").ok_or_else(|| bad_request("the property value is missing"))?;
    match leaf {
        _ if leaf.is_counter() => {
            let is_signed = matches!(leaf, DataType::PnCounter | DataType::LexCounter);
            let fits =
                |count: &i128| (is_signed || *count >= 0) && restore::totals(leaf, *count).nth(TOTALS_MAX).is_none();
            let count = text(&value)?.parse().ok().filter(fits);
            count.map(ExportValue::Count).ok_or_else(|| expected("an integer within the counter's range"))
        }
        _ if leaf.is_set() || leaf == DataType::MvRegister => list(value).map(ExportValue::Several),
        DataType::EwFlag | DataType::DwFlag if !matches!(value, Json::Bool(_)) => Err(expected("true or false")),
        DataType::MaxRegister | DataType::MinRegister if !matches!(value, Json::Number(_)) => Err(expected("a number")),
        _ => text(&value).map(ExportValue::Single),
    }
}

fn parse_trigger(members: &mut JsonMembers<'_>) -> Result<ExportLine, RequestError> {
    let (name, definition) = named_definition(members, "trigger")?;
    TriggerDefinition::parse(&definition)?;
    let id = u64::from_str_radix(&take_text(members, "id")?, 16)
        .map_err(|_| bad_request("the id of a trigger must be 16 hexadecimal digits"))?;
    let attempts = take_integer(members, "attempts", u32::MAX.into())?.unwrap_or(0) as u32;
    // With `at` in the past, an unfinished action is attempted again at once.
    let run = |is_done, error| Some(TriggerRun { is_done, attempts, error, at: 0, id });
    let run = match &*take_text(members, "state")? {
        "waiting" => None,
        "running" => run(false, None),
        "retrying" => {
            let error = take_text(members, "error")?;
            run(false, Some(error[..error.floor_char_boundary(ERROR_MAX_BYTES)].to_owned()))
        }
        "done" => run(true, None),
        other => {
            return Err(bad_request(&format!(
                "state must be waiting, running, retrying or done, not {}",
                quoted(other)
            )));
        }
    };
    Ok(ExportLine::Trigger { name, id, definition, run })
}

fn named_definition(members: &mut JsonMembers<'_>, kind: &str) -> Result<(String, String), RequestError> {
    let name = take_text(members, kind)?.into_owned();
    check_name(&name)?;
    let definition = take(members, "definition").ok_or_else(|| bad_request("the property definition is missing"))?;
    Ok((name, canonical_definition(&definition)?))
}

fn take_integer(members: &mut JsonMembers<'_>, name: &str, most: u64) -> Result<Option<u64>, RequestError> {
    let Some(value) = take(members, name) else { return Ok(None) };
    let integer = if let Json::Number(text) = value { number::whole(text).filter(|it| *it <= most) } else { None };
    integer.map(Some).ok_or_else(|| RequestError::BadValue(format!("{name} must be an integer from 0 to {most}")))
}
