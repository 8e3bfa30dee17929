//! Renders sets and maps as JSON, in pages of bounded size.
//!
//! A page holds whole *items*: set elements, or non-set fields of a map. Items are ordered by cell
//! and element, so a position stays valid while the value changes.

use std::hash::{DefaultHasher, Hasher};
use std::rc::Rc;

use super::{expiry, leaf, set, subtree};
use crate::error::RequestError;
use crate::store::{CellRef, Store};
use crate::values::cell::{Cell, DataType};
use crate::values::json;
use crate::values::payload::as_text;

/// A pagination cursor holds at most this many bytes of a set element, because the cursor has to
/// fit in a URL.
pub const ELEMENT_PREFIX_BYTES: usize = 512;

/// Identifies the item at which a page starts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PagePosition {
    /// The field names from the map's root to the item. Empty if the key is not a map.
    pub path: Vec<Rc<str>>,
    /// The data type of the item, or of the set that contains it.
    pub leaf: DataType,
    /// For a set, the first `ELEMENT_PREFIX_BYTES` of the element. Otherwise empty.
    pub element: Vec<u8>,
    /// Hash of the full element, present only if `element` is truncated.
    pub digest: Option<u64>,
}

/// Selects the items to render on one page.
#[derive(Clone, Copy, Debug)]
pub struct PageWindow<'a> {
    /// If set, only these map fields are rendered. Must be sorted.
    pub fields: Option<&'a [String]>,
    /// Where the page starts, or `None` for the first page.
    pub from: Option<&'a PagePosition>,
    /// Size limit of the page. The first item is always included, even if it exceeds the limit.
    pub max_bytes: usize,
    /// Maximum number of elements of a set, or of top-level field names of a map. At least 1.
    pub max_count: usize,
    /// Whether to list the items' own TTLs, which count towards `max_bytes`.
    pub has_ttls: bool,
}

/// One rendered page of a value.
#[derive(Debug, PartialEq, Eq)]
pub struct ValuePage {
    /// The page as JSON, or `None` if there are no items to render.
    pub json: Option<String>,
    /// The TTLs of the page's items as comma-separated JSON objects, if they were requested.
    pub ttls: Option<String>,
    /// Where the next page starts, or `None` if this is the last page.
    pub next: Option<PagePosition>,
}

impl PagePosition {
    pub(crate) fn new(cell: &Cell, element: &[u8]) -> Self {
        let prefix = &element[..element.len().min(ELEMENT_PREFIX_BYTES)];
        let digest = (prefix.len() < element.len()).then(|| digest(element));
        Self { path: cell.path.clone(), leaf: cell.leaf, element: prefix.to_vec(), digest }
    }

    /// Returns the element (or prefix) of `set` from which reading resumes.
    pub(crate) fn least_element<'a>(&'a self, store: &'a Store, set: CellRef) -> Result<&'a [u8], RequestError> {
        let Some(wanted) = self.digest else { return Ok(&self.element) };
        let similar =
            store.entries_with_prefix(set, &self.element).map(|entry| self.leaf.element(store.payload(entry)));
        let mut similar = similar.peekable();
        if similar.peek().is_none() {
            return Ok(&self.element);
        }
        // The cursor holds only a prefix and a hash of the element. If that element was removed,
        // there is no way to know which elements with the same prefix were already returned.
        similar.find(|element| digest(element) == wanted).ok_or_else(|| {
            RequestError::BadRequest(
                "the element at which this page starts was removed; read the key again from the first page".into(),
            )
        })
    }
}

fn digest(element: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(element);
    hasher.finish()
}

/// Renders the first page of a key's value.
pub fn read_first(store: &Store, name: &str, key_type: DataType, max_bytes: usize) -> ValuePage {
    let window = PageWindow { fields: None, from: None, max_bytes, max_count: usize::MAX, has_ttls: false };
    read(store, name, key_type, window).expect("only a position can be rejected")
}

/// Renders one page of a key's value. A key that is neither a set nor a map is a single item.
pub fn read(store: &Store, name: &str, key_type: DataType, window: PageWindow<'_>) -> Result<ValuePage, RequestError> {
    let mut text = String::new();
    let mut writer = PageWriter { remaining: window.max_count, ..PageWriter::new(store, &mut text, window.max_bytes) };
    writer.ttls = window.has_ttls.then(String::new);
    let key = Cell::of_key(name, key_type);
    let start = window.from.map(|from| Cell { path: from.path.clone(), leaf: from.leaf, ..key.clone() });
    if let (Some(from), Some(cell)) = (window.from, &start)
        && let Some(set) = store.find(cell).filter(|_| cell.leaf.is_set())
    {
        writer.resumed = Some((set, from.least_element(store, set)?));
    }
    let exists = if key_type.has_fields() {
        let fields = window.fields.into_iter().flatten().map(|field| vec![field.as_str().into()]);
        let paths = window.fields.is_none().then(Vec::new).into_iter().chain(fields);
        writer.push_map(paths.flat_map(|path| subtree::unexpired_from(store, name, key_type, path, start.as_ref())), 0)
    } else {
        store.find_value(&key).is_some_and(|found| writer.push_leaf(&key, found))
    };
    let PageWriter { next, ttls, .. } = writer;
    Ok(ValuePage { json: exists.then_some(text), ttls, next })
}

/// Appends `cells` to `json` as a map, omitting the first `depth` fields of each path. Returns
/// false, and appends nothing, if no cell is visible.
pub(super) fn render_map<'s>(
    store: &'s Store,
    cells: impl Iterator<Item = (&'s Cell, CellRef)>,
    depth: usize,
    json: &mut String,
) -> bool {
    PageWriter::new(store, json, usize::MAX).push_map(cells, depth)
}

struct PageWriter<'a> {
    store: &'a Store,
    json: &'a mut String,
    max_bytes: usize,
    /// If the page starts in the middle of a set, the set's cell and the element from which to
    /// resume.
    resumed: Option<(CellRef, &'a [u8])>,
    /// How many more elements or top-level field names the page may hold.
    remaining: usize,
    /// The top-level field of the latest item, if the key has fields.
    field: Option<Rc<str>>,
    ttls: Option<String>,
    has_item: bool,
    /// The first item that did not fit on the page.
    next: Option<PagePosition>,
}

impl<'a> PageWriter<'a> {
    fn new(store: &'a Store, json: &'a mut String, max_bytes: usize) -> Self {
        Self {
            store,
            json,
            max_bytes,
            resumed: None,
            remaining: usize::MAX,
            field: None,
            ttls: None,
            has_item: false,
            next: None,
        }
    }

    /// Appends `cells` as a map and returns whether any was visible. Cells are sorted by path, so
    /// comparing each path with the previous one determines the nesting.
    fn push_map<'c>(&mut self, cells: impl Iterator<Item = (&'c Cell, CellRef)>, depth: usize) -> bool {
        let mut open: &[Rc<str>] = &[];
        for (cell, found) in subtree::leaves(cells) {
            let (path, length) = (&cell.path[depth..], self.json.len());
            self.open_field(open, path);
            self.json.extend(["\"", cell.leaf.name(), "\":"]);
            if self.push_leaf(cell, found) {
                open = path;
            } else {
                self.json.truncate(length);
            }
            if self.next.is_some() {
                break;
            }
        }
        self.close(2 * open.len());
        !open.is_empty()
    }

    /// Emits the braces and field names that lead from the currently open path to `path`.
    fn open_field(&mut self, open: &[Rc<str>], path: &[Rc<str>]) {
        let shared = open.iter().zip(path).take_while(|(one, other)| one == other).count();
        let is_sibling = shared < open.len();
        if is_sibling {
            // Each path level has two JSON objects to close: the field and its nested map. The
            // shared parent map stays open.
            self.close(2 * (open.len() - shared) - 1);
        }
        self.json.push(if open.is_empty() { '{' } else { ',' });
        for (level, field) in path.iter().enumerate().skip(shared) {
            if level > 0 && !(is_sibling && level == shared) {
                self.json.push_str("\"map\":{");
            }
            json::push_text(self.json, field);
            self.json.push_str(":{");
        }
    }

    fn close(&mut self, objects: usize) {
        self.json.extend(std::iter::repeat_n('}', objects));
    }

    /// Appends the value of a cell. If this returns false, the caller must discard the appended
    /// text.
    fn push_leaf(&mut self, cell: &Cell, found: CellRef) -> bool {
        if !cell.leaf.is_set() {
            return leaf::read(self.store, found, cell.leaf, self.json) && self.admit(cell, &[], 0);
        }
        if !self.store.is_visible(found) {
            return false;
        }
        let least = self.resumed.filter(|(set, _)| *set == found).map_or(&[][..], |(_, least)| least);
        self.json.push('[');
        let mut is_empty = true;
        for element in set::elements(self.store, found, least) {
            let separator = if is_empty { "" } else { "," };
            if !self.admit(cell, element, separator.len() + element.len()) {
                break;
            }
            self.json.extend([separator, as_text(element)]);
            is_empty = false;
        }
        self.json.push(']');
        !is_empty || (self.next.is_none() && self.admit(cell, &[], 0))
    }

    /// Returns whether an item that needs `bytes` more bytes fits on the page. If not, records it
    /// as the start of the next page.
    fn admit(&mut self, cell: &Cell, element: &[u8], bytes: usize) -> bool {
        let closing = 2 * cell.path.len() + usize::from(bytes > 0);
        let ttl = self.ttls.as_ref().and_then(|_| render_ttl(self.store, cell, element));
        let bytes = bytes + self.ttls.iter().chain(&ttl).map(String::len).sum::<usize>();
        let is_too_long =
            std::mem::replace(&mut self.has_item, true) && self.json.len() + bytes + closing > self.max_bytes;
        let counts = cell.path.is_empty() || cell.path.first() != self.field.as_ref();
        if is_too_long || (counts && self.remaining == 0) {
            self.next = Some(PagePosition::new(cell, element));
        } else if counts {
            self.remaining -= 1;
            self.field = cell.path.first().cloned();
        }
        if let (Some(ttls), Some(ttl), None) = (&mut self.ttls, ttl, &self.next) {
            ttls.extend([if ttls.is_empty() { "" } else { "," }, &ttl]);
        }
        self.next.is_none()
    }
}

/// Renders an item's own TTL as a JSON object, if it has one.
fn render_ttl(store: &Store, cell: &Cell, element: &[u8]) -> Option<String> {
    let at = expiry::item_deadline(store, cell, element)?.0;
    let path = cell.path.iter().map(|field| json::text(field)).collect::<Vec<_>>().join(",");
    let element = if cell.leaf.is_set() { format!(r#","element":{}"#, as_text(element)) } else { String::new() };
    Some(format!(r#"{{"path":[{path}],"type":"{}"{element},"expires_at":{at}}}"#, cell.leaf.name()))
}

/// Appends an entire map to `json`. Returns false if it has no visible field.
pub fn read_map(store: &Store, name: &str, key_type: DataType, json: &mut String) -> bool {
    render_map(store, store.unexpired_cells(name, key_type), 0, json)
}
