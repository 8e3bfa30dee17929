//! `GET /v1/export`, which returns the lines of an export in pages.
//!
//! Keys come first, then views, then triggers. A trigger whose write is in the export is therefore
//! exported as done, and an import defines waiting triggers only once the data is complete.

use serde::Serialize;

use super::export_line::ExportLine;
use super::page::{KeyCursor, parse_boolean};
use super::{ApiResponse, cursor, hex, query};
use crate::error::RequestError;
use crate::store::Store;
use crate::triggers::StoredTrigger;
use crate::types::catalog;
use crate::types::export::{self, ExportPiece, ExportValue};
use crate::types::paging::PagePosition;
use crate::values::catalog::SystemCatalog;
use crate::values::cell::{Cell, DataType};

/// Even if escaping doubles a page here and again in a Lambda response, it stays below 6 MiB.
const PAGE_BYTES: usize = 512 << 10;

/// The query parameters of `GET /v1/export`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportQuery {
    pub prefix: String,
    /// Whether to include the views and triggers whose names start with `prefix`.
    pub definitions: bool,
    from: Option<ExportCursor>,
}

/// The first line of a page. It stays valid on any replica, and while the data changes.
#[derive(Clone, Debug, PartialEq, Eq)]
enum ExportCursor {
    Piece(KeyCursor, PagePosition),
    View(String),
    Trigger(String),
}

impl ExportQuery {
    pub const QUERY: [&str; 3] = ["prefix", "after", "definitions"];

    pub fn parse(query: &str) -> Result<Self, RequestError> {
        let [prefix, after, definitions] = query::parameters(query, Self::QUERY)?;
        let prefix = prefix.unwrap_or_default();
        let invalid = || RequestError::BadRequest("`after` must be the `next` cursor of the previous page".into());
        let from = after.filter(|text| !text.is_empty()).map(|text| ExportCursor::parse(&text).ok_or_else(invalid));
        let definitions =
            if definitions.is_some() { parse_boolean("definitions", definitions)? } else { prefix.is_empty() };
        Ok(Self { prefix, definitions, from: from.transpose()? })
    }

    /// Returns the cell and the set element at which the page starts, or `None` if it has no keys.
    fn first_item<'a>(&'a self, store: &'a Store) -> Option<(Cell, &'a [u8])> {
        match &self.from {
            // A key outside `prefix` is not looked up, since the access token may not cover it.
            Some(ExportCursor::Piece(key, at)) if key.name.starts_with(&self.prefix) => {
                let cell = Cell { path: at.path.clone(), leaf: at.leaf, ..Cell::of_key(&key.name, key.data_type) };
                // If the element is gone, start at its prefix. Importing an element twice is
                // harmless.
                let exact =
                    store.find(&cell).filter(|_| at.leaf.is_set()).and_then(|set| at.least_element(store, set).ok());
                Some((cell, exact.unwrap_or(&at.element)))
            }
            Some(ExportCursor::Piece(key, _)) if key.name > self.prefix => None,
            Some(ExportCursor::View(_) | ExportCursor::Trigger(_)) => None,
            None | Some(ExportCursor::Piece(..)) => Some((Cell::of_key(&self.prefix, DataType::ALL[0]), &[])),
        }
    }

    fn definition_lines<'a>(&'a self, store: &'a Store) -> impl Iterator<Item = ExportLine> + 'a {
        let (first_view, first_trigger) = match &self.from {
            _ if !self.definitions => (None, None),
            None | Some(ExportCursor::Piece(..)) => (Some(""), Some("")),
            Some(ExportCursor::View(name)) => (Some(&**name), Some("")),
            Some(ExportCursor::Trigger(name)) => (None, Some(&**name)),
        };
        let names = move |catalog_kind, first: Option<&'a str>| {
            let names = catalog::names_after(store, catalog_kind, "").map(|name| &**name);
            names.filter(move |name| first.is_some_and(|first| *name >= first) && name.starts_with(&self.prefix))
        };
        let views = names(SystemCatalog::Views, first_view).filter_map(move |name| {
            let definition = catalog::read(store, SystemCatalog::Views, name)?.to_owned();
            Some(ExportLine::View { name: name.to_owned(), definition })
        });
        views.chain(names(SystemCatalog::Triggers, first_trigger).filter_map(move |name| {
            let StoredTrigger { id, definition, run, .. } = StoredTrigger::load(store, name)?;
            Some(ExportLine::Trigger { name: name.to_owned(), id, definition: definition.to_owned(), run })
        }))
    }
}

impl ExportCursor {
    /// Returns the position of `line`, or `None` if no page may start there.
    fn of(line: &ExportLine) -> Option<Self> {
        match line {
            // The values of an `mvregister` must all be read at the same time.
            ExportLine::Header
            | ExportLine::End
            | ExportLine::Piece(ExportPiece { value: ExportValue::Concurrent(_), .. }) => None,
            ExportLine::Piece(piece @ ExportPiece { cell, .. }) => {
                let element = if cell.leaf.is_set() { piece.values()[0].as_bytes() } else { &[] };
                let key = KeyCursor { name: cell.name.to_string(), data_type: cell.key_type };
                Some(Self::Piece(key, PagePosition::new(cell, element)))
            }
            ExportLine::View { name, .. } => Some(Self::View(name.clone())),
            ExportLine::Trigger { name, .. } => Some(Self::Trigger(name.clone())),
        }
    }

    fn to_text(&self) -> String {
        match self {
            Self::Piece(key, position) => format!("{}-{}", key.to_text(), cursor::to_text(position)),
            Self::View(name) => format!("view-{}", hex::encode(name.as_bytes())),
            Self::Trigger(name) => format!("trigger-{}", hex::encode(name.as_bytes())),
        }
    }

    fn parse(text: &str) -> Option<Self> {
        let name = |text| String::from_utf8(hex::decode(text)?).ok();
        match text.split_once('-')? {
            ("view", rest) => name(rest).map(Self::View),
            ("trigger", rest) => name(rest).map(Self::Trigger),
            (key, rest) => {
                let key = KeyCursor::from_text(key).ok()?;
                cursor::from_text(rest, key.data_type).ok().map(|position| Self::Piece(key, position))
            }
        }
    }
}

impl ApiResponse {
    /// Builds one page of an export. The lines are strings, so that no client rounds their numbers.
    pub fn export(store: &Store, query: &ExportQuery) -> Self {
        #[derive(Default, Serialize)]
        struct ExportBody {
            lines: Vec<String>,
            #[serde(skip_serializing_if = "Option::is_none")]
            next: Option<String>,
        }
        let first = query.first_item(store);
        let pieces = first.iter().flat_map(|(cell, least)| export::pieces(store, &query.prefix, cell, least));
        let lines = query.from.is_none().then_some(ExportLine::Header).into_iter().chain(pieces.map(ExportLine::Piece));
        let (mut body, mut bytes) = (ExportBody::default(), 0);
        for line in lines.chain(query.definition_lines(store)).chain([ExportLine::End]) {
            if bytes >= PAGE_BYTES
                && let Some(next) = ExportCursor::of(&line)
            {
                body.next = Some(next.to_text());
                break;
            }
            let text = line.to_text();
            bytes += text.len();
            body.lines.push(text);
        }
        Self::serialize(200, &body)
    }
}
