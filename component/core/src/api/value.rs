//! Responses with the value of one key, within the size limit for responses.

use crate::api::answer::ANSWER_MAX_BYTES;
use crate::api::answer::Answer;
use crate::api::cursor;
use crate::api::look::{Extent, Look, Part};
use crate::refusal::Refusal;
use crate::store::Store;
use crate::types::paging::{self, Page, Window};
use crate::types::{self, map};
use crate::values::cell::DataType;

/// The size of a page of one value. It is below the limit so that other clients wait less for it.
const PAGE_BYTES: usize = 1 << 20;

impl Answer {
    /// The response to a read of a key.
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
        // A key that is deleted between two pages ends with an empty one.
        let may_be_empty =
            look.or_empty || from.is_some() || (fields.is_some() && store.has_visible_key(name, data_type));
        if page.json.is_none() && !may_be_empty {
            return Err(Refusal::NoSuchKey);
        }
        Ok(Self::page(store, name, data_type, page))
    }

    /// The response to a write. The write is applied, so a value that is too large is not an error:
    /// the response has its first page.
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
