//! The host's calls that carry HTTP requests, alone or in a pipeline.

use super::Replica;
use crate::api::{self, ApiResponse};
use crate::effect::Effects;
use crate::http::{PipelineReply, Request, Response};
use crate::time::Turn;

/// A pipeline ends once its response bodies have this size, which bounds its memory.
const PIPELINE_BYTES_MAX: usize = 256 << 10;
/// A pipeline ends once it has visited this many cells and entries, which bounds its time.
const PIPELINE_VISITS_MAX: u64 = 10_000;

impl Replica {
    /// Handles an HTTP request and returns the response.
    pub fn invoke(&mut self, request: &Request, turn: &mut Turn<'_>) -> Response {
        self.begin_invocation(turn);
        let PipelineReply { status, headers, body, after } = self.serve(request, turn);
        Response { status, headers, body, after, effects: self.end_invocation(turn) }
    }

    /// Handles requests in order, and returns a reply for each one that it has handled. It may stop
    /// after any request, and the host must then pass the remaining ones again.
    pub fn invoke_pipeline(&mut self, requests: &[Request], turn: &mut Turn<'_>) -> (Vec<PipelineReply>, Effects) {
        self.begin_invocation(turn);
        let mut replies = Vec::with_capacity(requests.len());
        let (mut bytes, mut visits) = (0, 0);
        for request in requests {
            let reply = self.serve(request, turn);
            bytes += reply.body.len();
            visits += self.node.store.visits();
            replies.push(reply);
            // After a restart, the host first has to reload the state.
            if bytes > PIPELINE_BYTES_MAX || visits > PIPELINE_VISITS_MAX || self.calls.has_restarted {
                break;
            }
        }
        (replies, self.end_invocation(turn))
    }

    fn begin_invocation(&mut self, turn: &mut Turn<'_>) {
        self.begin(turn);
        self.node.apply_folds();
    }

    fn serve(&mut self, request: &Request, turn: &mut Turn<'_>) -> PipelineReply {
        self.node.store.begin_request();
        let (mut response, after) = match api::parse(request).and_then(|call| self.handle_call(call, turn)) {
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
        PipelineReply { status: response.status, headers: response.headers, body: response.body, after }
    }

    fn end_invocation(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.work(turn);
        self.corrections.make(&mut self.node, &mut self.idempotency, turn.now, turn);
        self.effects(turn)
    }
}
