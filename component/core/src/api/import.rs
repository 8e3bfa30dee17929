//! Parses `POST /v1/import`, whose body is an array of lines from an export.

use dayfly_crypto::fingerprint;

use super::export_line::ExportLine;
use super::import_position::ImportPosition;
use super::page::parse_boolean;
use super::{body, query};
use crate::error::RequestError;
use crate::http::Request;
use crate::ids::digest::hash;
use crate::types::export::ExportValue;
use crate::views::query::bad_request;

/// Upper bounds on the bytes that one item and its deadline add to a frame, apart from their text.
const ITEM_BYTES: usize = 24;
const DEADLINE_BYTES: usize = 64;
/// An upper bound on the overhead of each further transaction for a counter beyond 64 bits.
const TRANSACTION_BYTES: usize = 384;

/// A line that is to be imported.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportLine {
    /// The line's number in its file, from 1.
    pub number: u64,
    pub content: ExportLine,
}

impl ImportLine {
    /// Adds the line's number to an error.
    pub fn error(&self, cause: RequestError) -> RequestError {
        RequestError::InLine(self.number, Box::new(cause))
    }
}

/// A validated import request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportBatch {
    /// The lines that are not blank, and match the prefix.
    pub lines: Vec<ImportLine>,
    /// The position after the lines, except that none of their keys has been replaced yet.
    pub position: ImportPosition,
    pub is_dry_run: bool,
    /// Whether sets, maps and pairs lose the items that the export lacks.
    pub replaces: bool,
    /// For a dry run, how much the earlier lines of the same export would add to the store.
    pub earlier_bytes: u64,
    /// A cryptographic hash of the lines, which identifies repetitions of this request. It is 0
    /// unless the request writes counters, since only those need an idempotency key.
    pub digest: u64,
    /// An estimate of the frame size that the lines need, whatever the state of the replica.
    pub frame_bytes: usize,
}

impl ImportBatch {
    pub const QUERY: [&str; 6] = ["dry_run", "earlier_bytes", "replace", "prefix", "whole", "after"];

    pub fn parse(request: &Request) -> Result<Self, RequestError> {
        let [dry_run, earlier_bytes, replace, prefix, whole, after] = query::parameters(&request.query, Self::QUERY)?;
        let invalid = |_| bad_request("`earlier_bytes` must be a whole number of bytes");
        let position =
            after.filter(|text| !text.is_empty()).map_or(Some(Default::default()), |it| ImportPosition::parse(&it));
        let mut batch = Self {
            lines: Vec::new(),
            position: position.ok_or_else(|| bad_request("`after` must be the `next` of the previous response"))?,
            is_dry_run: parse_boolean("dry_run", dry_run)?,
            replaces: parse_boolean("replace", replace)?,
            earlier_bytes: earlier_bytes.map_or(Ok(0), |text| text.parse()).map_err(invalid)?,
            digest: 0,
            frame_bytes: 0,
        };
        let is_whole = parse_boolean("whole", whole)?;
        let texts: Vec<String> = serde_json::from_str(body::validated_json(request)?.get())
            .map_err(|_| bad_request("the body must be an array of strings, each a line of an export"))?;
        if is_whole && texts.is_empty() {
            batch.position.check_end()?;
        }
        batch.read_lines(&texts, &prefix.unwrap_or_default(), is_whole)?;
        Ok(batch)
    }

    fn read_lines(&mut self, texts: &[String], prefix: &str, is_whole: bool) -> Result<(), RequestError> {
        let mut selected = String::new();
        for text in texts {
            self.position.lines += 1;
            // Each of several concatenated files may begin with a byte order mark.
            let (number, text) = (self.position.lines, text.trim_start_matches('\u{feff}').trim());
            if text.is_empty() {
                continue;
            }
            let content = if is_whole { self.position.parse_in_whole_file(text) } else { ExportLine::parse(text) };
            let content = content.map_err(|cause| RequestError::InLine(number, Box::new(cause)))?;
            if has_prefix(&content, prefix) {
                selected += text;
                self.frame_bytes = self.frame_bytes.saturating_add(frame_bytes(&content, text.len()));
                self.lines.push(ImportLine { number, content });
            }
        }
        if !self.is_dry_run && self.contents().any(is_count) {
            self.digest = hash([&fingerprint(&selected)[..]]);
        }
        Ok(())
    }

    pub fn contents(&self) -> impl Iterator<Item = &ExportLine> {
        self.lines.iter().map(|line| &line.content)
    }
}

fn is_count(line: &ExportLine) -> bool {
    matches!(line, ExportLine::Piece(piece) if matches!(piece.value, ExportValue::Count(_)))
}

/// As in an export, a prefix selects only keys.
fn has_prefix(line: &ExportLine, prefix: &str) -> bool {
    match line {
        ExportLine::Header | ExportLine::End => true,
        ExportLine::Piece(piece) => piece.cell.name.starts_with(prefix),
        ExportLine::View { .. } | ExportLine::Trigger { .. } => prefix.is_empty(),
    }
}

fn frame_bytes(line: &ExportLine, text_bytes: usize) -> usize {
    let ExportLine::Piece(piece) = line else { return 3 * text_bytes };
    // A deadline repeats the name of its item, and so does a counter's idempotency record.
    let deadlines = piece.deadlines().count();
    let item_bytes = ITEM_BYTES + piece.expires_at.map_or(0, |_| DEADLINE_BYTES);
    let further_bytes = line.total_count().saturating_sub(1) * (TRANSACTION_BYTES + 4 * text_bytes);
    text_bytes * (1 + deadlines + line.total_count().min(1)) + further_bytes + line.item_count() * item_bytes
}
