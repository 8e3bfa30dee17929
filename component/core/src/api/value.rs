//! Builds responses that contain the value of one key, paging the value if it exceeds the response
//! size limit.

use crate::api::answer::ANSWER_MAX_BYTES;
use crate::api::answer::Answer;
use crate::api::cursor;
use crate::api::look::{Extent, Look, Part};
use crate::refusal::Refusal;
use crate::store::Store;
use crate::types::paging::{self, Page, Window};
use crate::types::{self, map};
use crate::values::cell::DataType;

/// Size of one page of a large value. It is below the response size limit, so that building a page
/// delays other clients less.
const PAGE_BYTES: usize = 1 << 20;

impl Answer {
    /// Builds the response to a single-key read.
    pub fn read(store: &Store, name: &str, data_type: DataType, look: &Look) -> Result<Self, Refusal> {
        let fields = match &look.part {
            Part::All => None,
            Part::Fields(fields) => Some(&fields[..]),
            Part::Top(count) => {
                let top = map::top(store, name, *count).or(look.or_empty.then(Vec::new));
                return Ok(Self::top(name, &top.ok_or(Refusal::NoSuchKey)?));
            }
        };
        let (from, max_bytes) = match &look.extent {
            Extent::Whole => (None, ANSWER_MAX_BYTES),
            Extent::FirstPage => (None, PAGE_BYTES),
            Extent::PageFrom(position) => (Some(position), PAGE_BYTES),
        };
        let page = paging::read(store, name, data_type, Window { fields, from, max_bytes })?;
        if look.extent == Extent::Whole && page.next.is_some() {
            return Err(Refusal::ValueTooLarge);
        }
        // If a key is deleted between two pages, return an empty last page instead of 404.
        let may_be_empty =
            look.or_empty || from.is_some() || (fields.is_some() && store.has_visible_key(name, data_type));
        if page.json.is_none() && !may_be_empty {
            return Err(Refusal::NoSuchKey);
        }
        Ok(Self::page(store, name, data_type, page))
    }

    /// Builds the response to a single-key write. The write has already been applied, so an
    /// oversized value is not an error: the response contains its first page.
    pub fn written(store: &Store, name: &str, data_type: DataType) -> Self {
        let mut page = paging::read_first(store, name, data_type, ANSWER_MAX_BYTES);
        if page.next.is_some() {
            page = paging::read_first(store, name, data_type, PAGE_BYTES);
        }
        Self::page(store, name, data_type, page)
    }

    fn page(store: &Store, name: &str, data_type: DataType, page: Page) -> Self {
        let mut answer = Self::value(name, data_type, page.json.as_deref(), types::end(store, name, data_type));
        if let Some(next) = page.next {
            answer.body.pop();
            answer.body.extend(format!(r#","next":"{}"}}"#, cursor::to_text(&next)).bytes());
        }
        answer
    }
}
