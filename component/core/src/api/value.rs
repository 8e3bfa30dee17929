//! Builds responses that contain the value of one key, or one page of it.

use crate::api::cursor;
use crate::api::read_options::{ReadExtent, ReadOptions, ReadSelection};
use crate::api::response::{ApiResponse, RESPONSE_MAX_BYTES, item};
use crate::error::RequestError;
use crate::store::Store;
use crate::types;
use crate::types::operation::Operation;
use crate::types::paging::{self, PageWindow, ValuePage};
use crate::values::cell::DataType;

/// Size of one page of a large value. It is below the response size limit, so that building a page
/// delays other clients less.
const PAGE_BYTES: usize = 1 << 20;

impl ApiResponse {
    /// Builds the response to a single-key read. A whole value may take up to `whole_max_bytes`.
    pub fn read(
        store: &Store,
        name: &str,
        data_type: DataType,
        options: &ReadOptions,
        whole_max_bytes: usize,
    ) -> Result<Self, RequestError> {
        let fields = match &options.part {
            ReadSelection::All => None,
            ReadSelection::Fields(fields) => Some(&fields[..]),
            ReadSelection::Summary(query) => return Self::summary(store, name, data_type, query, options.or_empty),
        };
        let (from, max_bytes) = match &options.extent {
            ReadExtent::Whole => (None, whole_max_bytes),
            ReadExtent::FirstPage => (None, PAGE_BYTES),
            ReadExtent::PageFrom(position) => (Some(position), PAGE_BYTES),
        };
        let max_count = options.limit.unwrap_or(usize::MAX);
        let page = paging::read(
            store,
            name,
            data_type,
            PageWindow { fields, from, max_bytes, max_count, has_ttls: options.has_ttls },
        )?;
        if options.extent == ReadExtent::Whole && page.next.is_some() {
            return Err(RequestError::ValueTooLarge);
        }
        // If a key is deleted between two pages, return an empty last page instead of 404.
        let may_be_empty =
            options.or_empty || from.is_some() || (fields.is_some() && store.has_visible_key(name, data_type));
        if page.json.is_none() && !may_be_empty {
            return Err(RequestError::NoSuchKey);
        }
        Ok(Self::page(store, name, data_type, page))
    }

    /// Builds the response to a single-key write, which has already been applied. `has_expire` adds
    /// whether the key exists.
    ///
    /// `whole_max_bytes` is `None` for a client that is known to follow `next`. It gets the first
    /// page of a large value.
    pub fn written(
        store: &Store,
        name: &str,
        data_type: DataType,
        has_expire: bool,
        whole_max_bytes: Option<usize>,
    ) -> Self {
        let mut page = paging::read_first(store, name, data_type, whole_max_bytes.unwrap_or(RESPONSE_MAX_BYTES));
        match (&page.next, whole_max_bytes) {
            (Some(_), Some(_)) => return Self::error(&RequestError::WrittenValueTooLarge),
            (Some(_), None) => page = paging::read_first(store, name, data_type, PAGE_BYTES),
            (None, _) => {}
        }
        let exists = has_expire.then(|| page.json.is_some().to_string());
        Self::page(store, name, data_type, page).with_member("exists", exists)
    }

    /// Builds the response to a write that was not applied because of its ceiling.
    pub fn skipped(store: &Store, name: &str, data_type: DataType) -> Self {
        let page = paging::read_first(store, name, data_type, PAGE_BYTES);
        Self::page(store, name, data_type, page).with_member("skipped", Some("true".into()))
    }

    /// Builds the response to a single-key write that returns only whether the key exists.
    pub fn existence(store: &Store, name: &str, data_type: DataType) -> Self {
        let exists = store.has_visible_key(name, data_type);
        Self::json(200, item(name, data_type, None, None).into_bytes()).with_member("exists", Some(exists.to_string()))
    }

    /// Builds the response to an applied batch, with the values of its keys if they fit.
    pub fn applied_with_values(store: &Store, operations: &[(String, DataType, Operation)], max_bytes: usize) -> Self {
        let values = Self::read_many(store, operations.iter().map(|(name, data_type, _)| (&**name, *data_type)));
        match values.map(|it| it.with_member("applied", Some(operations.len().to_string()))) {
            Ok(response) if response.body.len() <= max_bytes => response,
            Ok(_) | Err(_) => Self::applied(operations.len(), None),
        }
    }

    /// Appends a member to the JSON object in the body, if `json` is given.
    fn with_member(mut self, name: &str, json: Option<String>) -> Self {
        if let Some(json) = json {
            self.body.pop();
            let member = format!(r#","{name}":{json}}}"#);
            self.body.reserve_exact(member.len());
            self.body.extend(member.bytes());
        }
        self
    }

    fn page(store: &Store, name: &str, data_type: DataType, page: ValuePage) -> Self {
        Self::value(name, data_type, page.json, types::expires_at(store, name, data_type))
            .with_member("ttls", page.ttls.map(|ttls| format!("[{ttls}]")))
            .with_member("next", page.next.map(|next| format!(r#""{}""#, cursor::to_text(&next))))
    }
}
