//! Renders sets and maps as JSON, a bounded number of bytes at a time.
//!
//! A page holds whole *items*: set elements, and the other leaves of a map. Items come in the order
//! of their cells and elements, so a position stays valid while the value changes.

use std::hash::{DefaultHasher, Hasher};
use std::rc::Rc;

use super::{leaf, map, set};
use crate::refusal::Refusal;
use crate::store::{CellRef, Store};
use crate::values::cell::{Cell, DataType};
use crate::values::json;
use crate::values::payload::as_text;

/// How much of an element a position holds, since it must fit into a URL.
pub const ELEMENT_PREFIX_BYTES: usize = 512;

/// The first item of a page.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Position {
    /// The fields from the root of a map to the item.
    pub path: Vec<Rc<str>>,
    /// The type of the item, or of its set.
    pub leaf: DataType,
    /// In a set, the beginning of the element.
    pub element: Vec<u8>,
    /// The hash of the element, if `element` is not all of it.
    pub digest: Option<u64>,
}

/// Which items to render.
#[derive(Clone, Copy, Debug)]
pub struct Window<'a> {
    /// Of a map, only these fields, which must be sorted.
    pub fields: Option<&'a [String]>,
    /// `None` for the first page.
    pub from: Option<&'a Position>,
    /// The page ends before the item that would take it beyond this, but has at least one.
    pub max_bytes: usize,
}

/// A value, or a part of it.
#[derive(Debug, PartialEq, Eq)]
pub struct Page {
    /// `None` if the window has nothing.
    pub json: Option<String>,
    /// Where the next page begins, if there is one.
    pub next: Option<Position>,
}

impl Position {
    fn new(cell: &Cell, element: &[u8]) -> Self {
        let prefix = &element[..element.len().min(ELEMENT_PREFIX_BYTES)];
        let digest = (prefix.len() < element.len()).then(|| digest(element));
        Self { path: cell.path.clone(), leaf: cell.leaf, element: prefix.to_vec(), digest }
    }

    /// The lower bound of the elements that are still to be read in the set at this position.
    fn least_element<'a>(&'a self, store: &'a Store, set: CellRef) -> Result<&'a [u8], Refusal> {
        let Some(wanted) = self.digest else { return Ok(&self.element) };
        let similar = store.entries_with(set, &self.element).map(|entry| self.leaf.element(store.payload(entry)));
        let mut similar = similar.peekable();
        if similar.peek().is_none() {
            return Ok(&self.element);
        }
        // Without that element it is unknown which of the similar ones were read already.
        similar.find(|element| digest(element) == wanted).ok_or_else(|| {
            Refusal::BadRequest(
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

/// Renders the beginning of a key's value.
pub fn read_first(store: &Store, name: &str, key_type: DataType, max_bytes: usize) -> Page {
    let window = Window { fields: None, from: None, max_bytes };
    read(store, name, key_type, window).expect("only a position can be rejected")
}

/// Renders a window of a key's value. A key that is neither a set nor a map is a single item.
pub fn read(store: &Store, name: &str, key_type: DataType, window: Window<'_>) -> Result<Page, Refusal> {
    let mut text = String::new();
    let mut writer = Writer::new(store, &mut text, window.max_bytes);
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
        writer.push_map(paths.flat_map(|path| map::under_from(store, name, key_type, path, start.as_ref())), 0)
    } else {
        store.find_value(&key).is_some_and(|found| writer.push_leaf(&key, found))
    };
    let next = writer.next;
    Ok(Page { json: exists.then_some(text), next })
}

/// Appends the map that these cells form below the first `depth` fields of their paths. Returns
/// false, and appends nothing, if none of them is visible.
pub(super) fn render_map<'s>(
    store: &'s Store,
    cells: impl Iterator<Item = (&'s Cell, CellRef)>,
    depth: usize,
    json: &mut String,
) -> bool {
    Writer::new(store, json, usize::MAX).push_map(cells, depth)
}

struct Writer<'a> {
    store: &'a Store,
    json: &'a mut String,
    max_bytes: usize,
    /// The set in which the page begins, and the lower bound of its elements.
    resumed: Option<(CellRef, &'a [u8])>,
    has_item: bool,
    /// The item that did not fit.
    next: Option<Position>,
}

impl<'a> Writer<'a> {
    fn new(store: &'a Store, json: &'a mut String, max_bytes: usize) -> Self {
        Self { store, json, max_bytes, resumed: None, has_item: false, next: None }
    }

    /// Cells are sorted by path, so the nesting follows from each path and the one before it.
    fn push_map<'c>(&mut self, cells: impl Iterator<Item = (&'c Cell, CellRef)>, depth: usize) -> bool {
        let mut open: &[Rc<str>] = &[];
        for (cell, found) in map::leaves(cells) {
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

    /// Moves from within the field at `open` to within the field at `path`.
    fn open_field(&mut self, open: &[Rc<str>], path: &[Rc<str>]) {
        let shared = open.iter().zip(path).take_while(|(one, other)| one == other).count();
        let is_sibling = shared < open.len();
        if is_sibling {
            // Each field is an object, and so is each nested map between two fields.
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

    /// Appends the value of a cell. After false the caller discards what was appended.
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

    /// Whether an item fits, of which `bytes` are still to be appended. If not, it is the next.
    fn admit(&mut self, cell: &Cell, element: &[u8], bytes: usize) -> bool {
        let closing = 2 * cell.path.len() + usize::from(bytes > 0);
        if std::mem::replace(&mut self.has_item, true) && self.json.len() + bytes + closing > self.max_bytes {
            self.next = Some(Position::new(cell, element));
        }
        self.next.is_none()
    }
}

/// Appends the map as JSON; false if it has no leaf.
pub fn read_map(store: &Store, name: &str, key_type: DataType, json: &mut String) -> bool {
    render_map(store, store.cells_of_key(name, key_type), 0, json)
}
