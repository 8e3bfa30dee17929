//! Handles HTTP requests for views. `ViewRegistry` owns their state.

use std::rc::Rc;

use super::node::Node;
use crate::api::{ApiResponse, NamesPage};
use crate::error::RequestError;
use crate::time::Turn;
use crate::types::catalog;
use crate::values::catalog::SystemCatalog;
use crate::values::json;
use crate::views::ViewRegistry;
use crate::views::query::Query;

pub fn read(
    node: &Node,
    views: &mut ViewRegistry,
    name: &str,
    until: Option<&str>,
    turn: &mut Turn<'_>,
) -> Result<ApiResponse, RequestError> {
    // During bootstrap, a minimum or top-k over partial data may be arbitrarily wrong.
    let is_complete = node.can_serve();
    let view = match views.read(name, &node.store, turn.now) {
        Err(RequestError::NoSuchView) if until.is_some() && !is_complete => return Err(RequestError::NotYet),
        view => view?,
    };
    if let Some(until) = until
        && !(view.has_reached(until)? && is_complete)
    {
        return Err(RequestError::NotYet);
    }
    ApiResponse::view(name, view, view.is_behind() || !is_complete)
}

pub fn list(node: &Node, views: &ViewRegistry, page: &NamesPage) -> ApiResponse {
    let names = catalog::names_after(&node.store, SystemCatalog::Views, &page.after);
    let view = |name: &Rc<str>| {
        let definition = catalog::read(&node.store, SystemCatalog::Views, name)?;
        Some(format!(r#"{{"view":{},"definition":{definition},"bytes":{}}}"#, json::text(name), views.bytes(name)))
    };
    ApiResponse::name_page("views", names, view, page)
}

/// Validates a definition together with the views that it builds on.
pub fn check(node: &Node, name: &str, text: &str) -> Result<(), RequestError> {
    let view = |name: &str| catalog::read(&node.store, SystemCatalog::Views, name);
    Query::of_view(name, &|other| if other == name { Some(text) } else { view(other) }).map(drop)
}
