//! The host's call that carries an HTTP request.

use super::Replica;
use crate::api::{self, ApiResponse};
use crate::http::{Request, Response};
use crate::time::Turn;

impl Replica {
    /// Handles an HTTP request and returns the response.
    pub fn invoke(&mut self, request: &Request, turn: &mut Turn<'_>) -> Response {
        self.begin(turn);
        self.node.apply_folds();
        self.corrections.make_before_request(&mut self.node, &mut self.idempotency, turn);
        self.node.store.begin_request();
        let admitted = self.claims.await_broker(&self.node, api::claim(&request.headers), turn.now);
        let call = admitted.and_then(|()| api::parse(request));
        let (mut response, after) = match call.and_then(|call| self.handle_call(call, turn)) {
            Ok(result) => result,
            Err(error) => (ApiResponse::error(&error), None),
        };
        let is_complete = self.node.can_serve() && !response.is_backfilling;
        if response.etag().is_some_and(|etag| api::if_none_match(&request.headers, etag)) {
            response = response.not_modified();
        }
        if request.is_head() {
            response.body.clear();
        }
        response.headers.extend(response.token.take().map(|token| ("dayfly-context".into(), token.to_text())));
        response.headers.push(("dayfly-replica".into(), self.node.name.clone()));
        if !is_complete {
            response.headers.push(("dayfly-complete".into(), "false".into()));
        }
        self.work(turn);
        self.corrections.make(&mut self.node, &mut self.idempotency, turn.now, turn);
        let ApiResponse { status, headers, body, .. } = response;
        Response { status, headers, body, after, effects: self.effects(turn) }
    }
}
