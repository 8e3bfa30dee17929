//! Serves `POST /v1/watch`: runs each listed read, and returns those whose responses have changed.

use super::Replica;
use crate::api::watch::{WatchCursor, WatchList, WatchedPath, bare_etag};
use crate::api::{ApiResponse, CallKind};
use crate::error::RequestError;
use crate::time::Turn;

/// Bounds the bytes that one request renders, as the store bounds the items that it scans. The next
/// request continues with the remaining reads, because the ETags of the earlier ones are cached.
const WORK_MAX_BYTES: usize = 16 << 20;

impl Replica {
    pub(super) fn poll_watches(&mut self, list: &WatchList, turn: &mut Turn<'_>) -> Result<ApiResponse, RequestError> {
        // Like an event stream, a watch never shows the partial data of a bootstrapping replica.
        if !self.node.can_serve() {
            return Err(RequestError::NotYet);
        }
        self.follow_changes(0, turn);
        self.watches.collect(&mut self.node.store);
        let is_lagging = list.is_ahead_of(&self.node.store, turn.now);
        let (mut changes, mut work) = (list.changes(), 0);
        for (index, watch) in list.watches.iter().enumerate() {
            if watch.etag.as_ref().is_some_and(|etag| is_lagging || self.watches.is_current(&watch.path, etag)) {
                continue;
            }
            let response = match self.read_if_changed(watch, &mut work, turn) {
                Ok(Some(response)) => response,
                Ok(None) | Err(RequestError::NotYet) => continue,
                Err(error) => ApiResponse::error(&error),
            };
            // A value that is too large took as much work as a full response.
            if !changes.push(index, &response) || response.status == 413 || self.is_out_of_budget(work) {
                changes.is_partial = true;
                break;
            }
        }
        Ok(changes.finish(|| (!is_lagging).then(|| WatchCursor::of(&self.node.store, turn.now))))
    }

    fn is_out_of_budget(&self, rendered_bytes: usize) -> bool {
        rendered_bytes > WORK_MAX_BYTES || self.node.store.has_worked_long()
    }

    /// The read that exceeds the work limit counts as changed, so that the client polls again.
    fn read_if_changed(
        &mut self,
        watch: &WatchedPath,
        work: &mut usize,
        turn: &mut Turn<'_>,
    ) -> Result<Option<ApiResponse>, RequestError> {
        if let Some(response) = watch.etag.as_ref().and_then(|_| self.watches.cached_response(&watch.path)) {
            return Ok(Some(response.clone()));
        }
        let call = watch.parse()?;
        let kind = call.kind.clone();
        let (response, _) = self.handle_call(call, turn)?;
        if response.is_backfilling {
            return Ok(None);
        }
        *work += response.body.len();
        let etag = bare_etag(response.etag().unwrap_or_default());
        // Changes may be pending in a view, so that its cached response could be older than the
        // one that a client has from another replica.
        let is_view = matches!(kind, CallKind::View { .. });
        self.watches.cache_etag(&mut self.node.store, (&watch.path, kind), etag, turn.now);
        if !is_view && watch.etag.as_ref().is_some_and(|old| old != etag) {
            self.watches.cache_response(&watch.path, &response);
        }
        Ok((watch.etag.as_deref() != Some(etag) || self.is_out_of_budget(*work)).then_some(response))
    }
}
