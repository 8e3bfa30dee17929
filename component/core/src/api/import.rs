//! Parses `POST /v1/import`, whose body is an array of lines from an export.

use dayfly_crypto::fingerprint;

use super::export_line::ExportLine;
use super::page::parse_boolean;
use super::{body, query};
use crate::error::RequestError;
use crate::http::Request;
use crate::ids::digest::hash;

/// Upper bounds on the bytes that one item and its deadline add to a frame, apart from their text.
const ITEM_BYTES: usize = 24;
const DEADLINE_BYTES: usize = 64;
/// An upper bound on the overhead of each further transaction for a counter beyond 64 bits.
const TRANSACTION_BYTES: usize = 384;

/// A validated import request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportBatch {
    pub lines: Vec<ExportLine>,
    pub is_dry_run: bool,
    /// For a dry run, how much the earlier lines of the same export would add to the store.
    pub earlier_bytes: u64,
    /// A cryptographic hash of the lines, which identifies repetitions of this request.
    pub digest: u64,
    /// An estimate of the frame size that the lines need, whatever the state of the replica.
    pub frame_bytes: usize,
}

impl ImportBatch {
    pub const QUERY: [&str; 2] = ["dry_run", "earlier_bytes"];

    pub fn parse(request: &Request) -> Result<Self, RequestError> {
        let [dry_run, earlier_bytes] = query::parameters(&request.query, Self::QUERY)?;
        let is_dry_run = parse_boolean("dry_run", dry_run)?;
        let invalid = |_| RequestError::BadRequest("`earlier_bytes` must be a whole number of bytes".into());
        let earlier_bytes = earlier_bytes.map_or(Ok(0), |text| text.parse()).map_err(invalid)?;
        let texts: Option<Vec<String>> = serde_json::from_str(body::validated_json(request)?.get()).ok();
        let texts = texts.ok_or_else(|| {
            RequestError::BadRequest("the body must be an array of strings, each a line of an export".into())
        })?;
        let line = |(index, text): (usize, &String)| {
            ExportLine::parse(text).map_err(|why| RequestError::InBatch(index, Box::new(why)))
        };
        let lines: Vec<_> = texts.iter().enumerate().map(line).collect::<Result<_, _>>()?;
        let sizes = lines.iter().zip(&texts).map(|(line, text)| frame_bytes(line, text.len()));
        let frame_bytes = sizes.fold(0, usize::saturating_add);
        Ok(Self { lines, is_dry_run, earlier_bytes, digest: hash([&fingerprint(&texts.concat())[..]]), frame_bytes })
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
