//! Dispatches each parsed HTTP request to the code that serves it.

use super::node::writes::FrameSharing;
use super::{Replica, idempotency, tokens, triggers, views};
use crate::api::{
    ApiCall, ApiResponse, BrokerNeed, CallKind, Freshness, RESPONSE_MAX_BYTES, ReadExtent, ReadOptions, ReadSelection,
    explain_missing_key, openapi,
};
use crate::effect::{FrameId, Route};
use crate::error::{RequestError, Wait};
use crate::time::{Timestamp, Turn};
use crate::types::rights;
use crate::values::catalog::SystemCatalog;
use crate::values::cell::DataType;
use crate::wire::frame::FrameBody;

impl Replica {
    pub(super) fn handle_call(
        &mut self,
        call: ApiCall,
        turn: &mut Turn<'_>,
    ) -> Result<(ApiResponse, Option<FrameId>), RequestError> {
        if let Some(freshness) = call.freshness {
            return self.handle_fresh(ApiCall { freshness: None, ..call }, freshness, turn);
        }
        let mut claim = call.claim;
        self.claims.is_revocable = self.node.bucket.is_some() && !call.broker.is_optional();
        let result = self.execute_call(call, &mut claim, turn);
        if let Some(number) =
            claim.filter(|number| !matches!(result, Err(RequestError::Pending(wait)) if wait.id() == *number))
        {
            self.claims.end(&mut self.node, number, turn);
        }
        self.node.counts.leases_rejected +=
            u64::from(matches!(result, Err(RequestError::NoRights | RequestError::Insufficient(_))));
        result
    }

    /// Serves a request once this replica has the writes that were acknowledged before it.
    fn handle_fresh(
        &mut self,
        call: ApiCall,
        freshness: Freshness,
        turn: &mut Turn<'_>,
    ) -> Result<(ApiResponse, Option<FrameId>), RequestError> {
        // A write that waits for counter leases or for its first attempt was admitted before. With
        // `BestEffort`, that may have been in an outage.
        let claim = call.claim.filter(|number| self.claims.is_open(*number) || *number == Wait::Retry.id());
        let is_fresh = match claim {
            Some(_) => freshness == Freshness::Required,
            None => self.fresh_reads.admit(&mut self.node, (freshness, call.broker), call.claim, turn.now)?,
        };
        let (mut response, after) = match self.handle_call(ApiCall { claim, ..call }, turn) {
            Ok(served) => served,
            Err(error @ RequestError::Pending(_)) => return Err(error),
            Err(error) => (ApiResponse::error(&error), None),
        };
        if response.is_backfilling && freshness == Freshness::Required {
            return Err(RequestError::NotYet);
        }
        response.headers.push(("dayfly-fresh".into(), (is_fresh && !response.is_backfilling).to_string()));
        Ok((response, after))
    }

    /// Executes a request. A request may have to wait for a reservation before it can decrement a
    /// bounded counter. `claim` keeps the id of that reservation between attempts.
    fn execute_call(
        &mut self,
        call: ApiCall,
        claim: &mut Option<u64>,
        turn: &mut Turn<'_>,
    ) -> Result<(ApiResponse, Option<FrameId>), RequestError> {
        if self.sealing.is_locked_out(&self.node, turn.now) && call.kind != CallKind::Status {
            return Err(RequestError::WrongKey);
        }
        if !self.node.can_serve() && call.kind.uses_data() && !call.accepts_incomplete {
            return Err(RequestError::Bootstrapping);
        }
        if call.has_token() && !tokens::has_all_of(&mut self.node, call.required_writes(), turn.now) {
            self.watches.note_unmet(&call);
            return Err(RequestError::NotYet);
        }
        // The instance has memory for several copies of the store.
        let store_bytes = usize::try_from(self.node.config.store_bytes).unwrap_or(usize::MAX).max(RESPONSE_MAX_BYTES);
        let max_bytes = call.response_max_bytes.map_or(store_bytes, |it| it.min(store_bytes));
        if call.kind.is_write() && self.node.writer.sharing == FrameSharing::Off {
            self.maintain_log(turn);
        }
        let response = match call.kind {
            CallKind::Write { operations, response } => {
                let share = call.store_percent.map(|percent| self.node.config.store_bytes / 100 * u64::from(percent));
                if share.is_some_and(|share| self.node.store.limited_bytes() as u64 > share) {
                    return Err(RequestError::AboveStoreShare);
                }
                let key = call.idempotency_key.map(|key| idempotency::scoped(&self.node, key, call.scope.as_deref()));
                if let Some(key) = key.as_ref().filter(|_| !Wait::Deletion.is_claimed_by(*claim)) {
                    self.idempotency.admit(&mut self.node, key, (call.broker, *claim), turn.now)?;
                    if key.is_retry && call.broker != BrokerNeed::Optional {
                        self.retry_barrier.admit(&mut self.node, &mut self.fresh_reads, key, claim, turn.now)?;
                    }
                }
                if let Some(response) = self.skip(call.ceiling.as_ref(), &operations[0], key.as_ref()) {
                    return Ok((ApiResponse { token: Some(call.context), ..response }, None));
                }
                let attempt = (call.observed, key, claim);
                return self.write(operations, &call.grants, (response, max_bytes), call.context, attempt, turn);
            }
            CallKind::Read { name, data_type, options } => {
                let response = match self.read(&name, data_type, &options, max_bytes, turn.now) {
                    Err(RequestError::NoSuchKey) if call.scope.is_none() && !options.or_empty => {
                        return Err(explain_missing_key(&self.node.store, &name, data_type));
                    }
                    result => result?.with_etag(),
                };
                match options.part {
                    // Omit the session token after the first page. A token issued now would also
                    // cover writes made to earlier pages since the client read them.
                    ReadSelection::All if matches!(options.extent, ReadExtent::PageFrom(_)) => response,
                    ReadSelection::All if options.limit.is_none() => {
                        let keys = [(&*name, data_type)];
                        tokens::attach(&self.node, response, (call.context, call.after), keys)
                    }
                    // Omit the session token, which cannot describe only a part of a value.
                    ReadSelection::All | ReadSelection::Fields(_) | ReadSelection::Summary(_) => response,
                }
            }
            CallKind::ReadMany(keys) => {
                let keys = keys.iter().map(|(name, data_type)| (&**name, *data_type));
                let response = ApiResponse::read_many(&self.node.store, keys.clone())?.with_etag();
                let keys = keys.inspect(|(name, _)| self.node.store.return_to(name));
                tokens::attach(&self.node, response, (call.context, call.after), keys)
            }
            CallKind::Group(group) => {
                return self.run_group(&group, ApiCall { kind: CallKind::Status, ..call }, claim, turn);
            }
            CallKind::Watch(list) => self.poll_watches(&list, turn)?,
            CallKind::Values(page) => {
                // A listing must not fail, so it stays well below a platform's limit.
                let max_bytes = call.response_max_bytes.map_or(max_bytes, |_| RESPONSE_MAX_BYTES);
                ApiResponse::values(&self.node.store, &page, max_bytes).with_etag()
            }
            CallKind::Keys(page) => ApiResponse::keys(&self.node.store, &page).with_etag(),
            CallKind::Export(query) => {
                self.require_whole_state().map(|()| ApiResponse::export(&self.node.store, &query))?
            }
            CallKind::Import(batch) => return self.import(&batch, &call.grants, call.context, claim, turn),
            CallKind::Usage(query) => ApiResponse::usage(&self.node.store, &query).with_etag(),
            CallKind::Members(page) => self.list_members(&page, turn.now),
            CallKind::View { name, until } => {
                self.follow_changes(0, turn);
                views::read(&self.node, &mut self.views, &name, until.as_deref(), turn)?.with_etag()
            }
            CallKind::Trigger(name) => {
                let trigger = triggers::show(&self.node, &self.views, &name).ok_or(RequestError::NoSuchTrigger)?;
                ApiResponse::json(200, trigger.into_bytes()).with_etag()
            }
            CallKind::Definitions(SystemCatalog::Views, page) => {
                views::list(&self.node, &self.views, &page).with_etag()
            }
            CallKind::Definitions(_, page) => triggers::list(&self.node, &self.views, &page).with_etag(),
            CallKind::Grants => ApiResponse::grants(call.grants),
            CallKind::OpenApi => ApiResponse::json(200, openapi::document()).with_etag(),
            CallKind::Status => ApiResponse::status(&self.status(turn)),
            CallKind::Snapshot if self.node.bucket.is_some() => {
                let frame = self.node.send(Route::Log, FrameBody::SnapshotDue, None, turn);
                return Ok((ApiResponse::no_content(), Some(frame)));
            }
            CallKind::Snapshot if self.node.config.log_bytes == 0 => {
                return Err(RequestError::BadRequest("cannot write a snapshot: this replica has no broker log".into()));
            }
            CallKind::Snapshot => {
                self.node.log.make_due();
                self.node.send(Route::Combiner, FrameBody::SnapshotDue, None, turn);
                ApiResponse::no_content()
            }
        };
        Ok((response, None))
    }

    fn read(
        &self,
        name: &str,
        data_type: DataType,
        options: &ReadOptions,
        max_bytes: usize,
        now: Timestamp,
    ) -> Result<ApiResponse, RequestError> {
        if options.until.as_ref().is_some_and(|bound| !bound.is_reached(&self.node.store, name, data_type)) {
            return Err(RequestError::NotYet);
        }
        let locked = if data_type == DataType::BCounter { rights::locked(&self.node.store, name, now) } else { 0 };
        Ok(ApiResponse::read(&self.node.store, name, data_type, options, max_bytes)?.with_locked(locked))
    }
}
