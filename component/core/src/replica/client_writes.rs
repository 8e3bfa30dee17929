//! Validates and applies a client's write, unless it is a retry, and builds the response.

use std::rc::Rc;

use dayfly_crypto::AccessGrant;

use super::node::writes::{AppliedWrite, FrameSharing};
use super::{Replica, folding, idempotency, tokens, views};
use crate::api::ReturnPreference::{Exists, Minimal, Representation, Values};
use crate::api::{ApiResponse, SessionToken, WriteResponseKind};
use crate::effect::FrameId;
use crate::error::{RequestError, Wait};
use crate::ids::dot::Seq;
use crate::ids::observed::ObservedContext;
use crate::time::Turn;
use crate::triggers::TRIGGERS_MAX;
use crate::types::ceiling::Ceiling;
use crate::types::idempotency::IdempotencyKey;
use crate::types::operation::Operation;
use crate::types::{catalog, rights};
use crate::values::catalog::SystemCatalog;
use crate::values::cell::DataType;
use crate::values::payload::request::IdempotencyKeyKind;
use crate::views::VIEWS_MAX;

impl Replica {
    /// Returns the response to a write whose key is above its ceiling. A write that may have been
    /// applied before is not skipped.
    pub(super) fn skip(
        &mut self,
        ceiling: Option<&Ceiling>,
        (name, data_type, _): &(String, DataType, Operation),
        key: Option<&IdempotencyKey>,
    ) -> Option<ApiResponse> {
        let store = &self.node.store;
        let may_be_applied = |key: &IdempotencyKey| key.first_record(store).is_some() || key.is_outdated(store);
        if !ceiling?.is_exceeded(store, name, *data_type) || key.is_some_and(may_be_applied) {
            return None;
        }
        key.iter().for_each(|key| self.idempotency.release(&key.key));
        Some(ApiResponse::skipped(store, name, *data_type))
    }

    pub(super) fn write(
        &mut self,
        mut operations: Vec<(String, DataType, Operation)>,
        grants: &[AccessGrant],
        (kind, max_bytes): (WriteResponseKind, usize),
        mut context: SessionToken,
        (observed, mut idempotency_key, claim): (Option<Rc<ObservedContext>>, Option<IdempotencyKey>, &mut Option<u64>),
        turn: &mut Turn<'_>,
    ) -> Result<(ApiResponse, Option<FrameId>), RequestError> {
        // Look up the idempotency key first: a retry of an applied write must succeed even if a new
        // write would now be rejected.
        let is_newest = idempotency_key.as_mut().is_some_and(|it| it.look_up(&self.node.store));
        let maybe_used = idempotency_key.as_ref().filter(|_| !is_newest);
        let earlier = maybe_used.and_then(|it| it.first_record(&self.node.store));
        if earlier.is_some() && self.node.writer.sharing != FrameSharing::Off {
            // The response to a retry waits for the frame of its first attempt.
            return Err(RequestError::NotGrouped);
        }
        if earlier.is_none()
            && !Wait::Deletion.is_claimed_by(*claim)
            && (self.node.outbox.is_busy() || self.node.log.is_full())
        {
            return Err(RequestError::Busy);
        }
        let writer = self.node.own_writer(turn);
        let dependencies = tokens::abridge(&self.node, &mut context, turn.now);
        // If the session token has no room for this writer, reject the request before anything is
        // applied.
        let can_abridge_later = || !self.node.repair.is_complete() && self.node.is_folding_supported(turn.now);
        context.check_room(writer).map_err(|full| if can_abridge_later() { RequestError::NotYet } else { full })?;
        let (count, key) = (operations.len(), idempotency_key.as_ref().map(|it| it.key.clone()));
        let is_batch = matches!(kind, WriteResponseKind::Batch(_));
        let (mut after, changed) = match earlier {
            Some((_, false)) => return Err(RequestError::KeyReused),
            None if maybe_used.is_some_and(|it| it.is_outdated(&self.node.store)) => {
                return Err(RequestError::KeyOutdated);
            }
            Some((first, true)) => {
                if let Some(key) = &idempotency_key {
                    idempotency::repeat_attempt(&mut self.node, key, first, &operations, turn)?;
                }
                context.check_room(first.writer)?;
                context.insert(first.writer, first.seq);
                context.check_room(writer)?;
                (None, vec![false; count])
            }
            None => {
                let applied =
                    self.check_and_apply(&mut operations, grants, (observed, idempotency_key, claim), is_batch, turn);
                let AppliedWrite { after, changed } = applied.map_err(|error| match key.clone() {
                    Some(key) => {
                        self.idempotency.reject((&mut self.node, &mut self.fresh_reads), key, error, *claim, turn)
                    }
                    None => error,
                })?;
                (after, changed)
            }
        };
        key.iter().for_each(|key| self.idempotency.release(key));
        if !dependencies.is_empty() {
            tokens::add_dependencies(&mut self.node, writer, &dependencies, turn);
            after = after.or(self.node.outbox.last_with_writes());
        }
        // A write may be a no-op only because an earlier write had the same effect, and that one
        // can still be lost. Respond only once the broker has confirmed earlier writes.
        let after = after.or_else(|| self.node.last_unconfirmed(turn));
        // A later frame can be confirmed although the one with the first attempt fails.
        let after = earlier.and_then(|(first, _)| self.node.outbox.sent_write(first)).map(|(id, _)| id).or(after);
        let (store, (name, data_type, first)) = (&self.node.store, &operations[0]);
        let mut response = match kind {
            WriteResponseKind::Value => {
                // The client libraries that send sequenced keys also read the remaining pages.
                let reads_pages =
                    is_newest || key.is_some_and(|key| IdempotencyKeyKind::of(&key) == IdempotencyKeyKind::Sequenced);
                ApiResponse::written(store, name, *data_type, first.has_expire(), (!reads_pages).then_some(max_bytes))
            }
            WriteResponseKind::Minimal => ApiResponse::no_content(),
            WriteResponseKind::Exists => ApiResponse::existence(store, name, *data_type),
            WriteResponseKind::Batch(Some(Values)) => ApiResponse::applied_with_values(store, &operations, max_bytes),
            WriteResponseKind::Batch(Some(Representation)) => ApiResponse::applied(count, Some(&changed)),
            WriteResponseKind::Batch(None | Some(Minimal | Exists)) => ApiResponse::applied(count, None),
        };
        if let Some(seen) = self.node.store.seen(writer) {
            context.insert(writer, Seq(seen.max()));
        }
        response.token = Some(context);
        Ok((response, after))
    }

    /// Validates and applies a client write that is not a known retry.
    fn check_and_apply(
        &mut self,
        operations: &mut [(String, DataType, Operation)],
        grants: &[AccessGrant],
        (observed, idempotency_key, claim): (Option<Rc<ObservedContext>>, Option<IdempotencyKey>, &mut Option<u64>),
        is_batch: bool,
        turn: &mut Turn<'_>,
    ) -> Result<AppliedWrite, RequestError> {
        self.node.prepare(operations, turn.now)?;
        if let [(name, _, Operation::Record(catalog_kind, Some(definition)))] = &*operations {
            self.check_definition(*catalog_kind, name, definition)?;
        }
        let leases =
            self.claims.acquire(&mut self.node, &self.corrections, rights::needed_by(operations), claim, turn)?;
        rights::attach(operations, &mut leases.into_iter());
        if observed.is_some() {
            folding::expect_sums(&mut self.node, turn.now);
        }
        if let ([operation], false) = (&*operations, is_batch) {
            self.deletions.admit(&self.node, operation, observed.as_ref(), *claim)?;
        }
        self.node.apply(operations, grants, observed.as_deref(), idempotency_key, is_batch, turn)
    }

    /// Validates a view or trigger definition against the local state, which request parsing cannot
    /// do.
    fn check_definition(&self, catalog_kind: SystemCatalog, name: &str, text: &str) -> Result<(), RequestError> {
        let (most, what) =
            if catalog_kind == SystemCatalog::Views { (VIEWS_MAX, "views") } else { (TRIGGERS_MAX, "triggers") };
        if catalog::read(&self.node.store, catalog_kind, name).is_none()
            && catalog::names_after(&self.node.store, catalog_kind, "").count() >= most
        {
            return Err(RequestError::BadRequest(format!(
                "the limit of {most} {what} has been reached; delete one first"
            )));
        }
        if catalog_kind == SystemCatalog::Views {
            views::check(&self.node, name, text)
        } else {
            self.triggers.check(&self.node, text)
        }
    }
}
