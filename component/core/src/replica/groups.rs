//! Serves a group: runs its calls in order, and returns the result of each.
//!
//! A response can wait for only one frame, so all writes of a group share one. A call that cannot
//! be part of it, or that would have to wait, is not applied. The client then sends it alone.
//! In a group with writes, the later calls on the keys of a failed call are not run either. They
//! would overtake its retry.
//!
//! The decrements of bounded counters get their leases together, before any call runs.

use std::collections::BTreeSet;

use super::Replica;
use super::node::writes::FrameSharing;
use crate::api::group::{Group, GroupResults};
use crate::api::{ApiCall, ApiResponse, CallKind};
use crate::effect::FrameId;
use crate::error::RequestError;
use crate::http::Request;
use crate::time::Turn;
use crate::types::operation::Operation;
use crate::types::rights;
use crate::values::cell::DataType;

/// Once the results have this size, the remaining calls are not run.
const RESULTS_MAX_BYTES: usize = 2 << 20;
/// An estimate of what a write adds to a frame, apart from its path and body.
const WRITE_OVERHEAD_BYTES: usize = 160;
/// A key's name is in its value's entry, its TTL's entry, and the idempotency record.
const NAME_COPIES: usize = 3;

/// The keys of the calls that have failed.
#[derive(Default)]
struct DeferredKeys(BTreeSet<(String, DataType)>);

impl DeferredKeys {
    fn is_overtaken_by(&self, call: &ApiCall) -> bool {
        !self.0.is_empty() && keys_of(call).iter().any(|key| self.0.contains(key))
    }
}

fn operations_of(call: &ApiCall) -> &[(String, DataType, Operation)] {
    if let CallKind::Write { operations, .. } = &call.kind { operations } else { &[] }
}

fn keys_of(call: &ApiCall) -> Vec<(String, DataType)> {
    match &call.kind {
        CallKind::Read { name, data_type, .. } => vec![(name.clone(), *data_type)],
        CallKind::ReadMany(keys) => keys.clone(),
        _ => operations_of(call).iter().map(|(name, data_type, _)| (name.clone(), *data_type)).collect(),
    }
}

fn first_name(call: &Result<ApiCall, RequestError>) -> &str {
    call.iter().flat_map(operations_of).next().map_or("", |(name, ..)| name)
}

impl Replica {
    /// `shared` has the headers of the group.
    pub(super) fn run_group(
        &mut self,
        group: &Group,
        mut shared: ApiCall,
        claim: &mut Option<u64>,
        turn: &mut Turn<'_>,
    ) -> Result<(ApiResponse, Option<FrameId>), RequestError> {
        let mut calls: Vec<_> = group.calls.iter().map(|request| group.kind.parse_call(request)).collect();
        if group.kind.has_writes() {
            self.attach_leases(&mut calls, claim, turn)?;
            self.make_room_for(&group.calls, turn);
            self.node.store.prefetch(&calls, first_name);
        }
        self.node.writer.sharing = FrameSharing::Undecided;
        let (mut results, mut after, mut has_written) = (GroupResults::default(), None, false);
        let mut deferred = DeferredKeys::default();
        for (request, call) in group.calls.iter().zip(calls) {
            let outcome = match call {
                Ok(call) if deferred.is_overtaken_by(&call) => Err(RequestError::NotGrouped),
                Ok(call) => self.run_grouped(call, &shared, results.bytes(), turn),
                Err(error) => Err(error),
            };
            match outcome {
                Ok((mut response, frame)) => {
                    if let Some(token) = response.token.take() {
                        (shared.context, has_written) = (token, true);
                    }
                    after = frame.or(after);
                    results.push(response);
                }
                Err(error) => {
                    let is_missing = matches!(error, RequestError::NoSuchKey | RequestError::KeyHasOtherType(_));
                    if group.kind.has_writes() && !is_missing {
                        deferred.0.extend(group.kind.parse_call(request).iter().flat_map(keys_of));
                    }
                    results.push(ApiResponse::error(&error));
                }
            }
        }
        if let FrameSharing::Frame(frame, _) = std::mem::take(&mut self.node.writer.sharing) {
            after = Some(frame);
        }
        Ok((ApiResponse { token: has_written.then_some(shared.context), ..results.finish() }, after))
    }

    /// Fails only while the leases are on their way. If a counter cannot cover all decrements now,
    /// none gets a lease, and each is decided alone.
    fn attach_leases(
        &mut self,
        calls: &mut [Result<ApiCall, RequestError>],
        claim: &mut Option<u64>,
        turn: &mut Turn<'_>,
    ) -> Result<(), RequestError> {
        let needs = calls.iter().flatten().flat_map(|call| rights::needed_by(operations_of(call))).collect();
        let mut leases = match self.claims.acquire(&mut self.node, &self.corrections, needs, claim, turn) {
            Ok(leases) => leases.into_iter(),
            Err(RequestError::Pending(wait)) if !self.claims.is_blocked(wait.id()) => {
                return Err(RequestError::Pending(wait));
            }
            Err(_) => return Ok(()),
        };
        for call in calls.iter_mut().flatten() {
            if let CallKind::Write { operations, .. } = &mut call.kind {
                rights::attach(operations, &mut leases);
            }
        }
        Ok(())
    }

    /// Sends the pending writes if those of the group might not fit beside them.
    fn make_room_for(&mut self, calls: &[Request], turn: &mut Turn<'_>) {
        let bytes_of = |call: &Request| NAME_COPIES * call.path.len() + call.body.len() + WRITE_OVERHEAD_BYTES;
        let bytes = calls.iter().map(bytes_of).sum();
        if self.node.outbox.is_full_for(bytes, self.node.config.frame_bytes as usize) {
            self.node.flush_all(turn);
        }
    }

    fn run_grouped(
        &mut self,
        mut call: ApiCall,
        shared: &ApiCall,
        used_bytes: usize,
        turn: &mut Turn<'_>,
    ) -> Result<(ApiResponse, Option<FrameId>), RequestError> {
        if used_bytes > RESULTS_MAX_BYTES
            || self.node.store.has_worked_long()
            || self.may_have_to_wait(operations_of(&call))
        {
            return Err(RequestError::NotGrouped);
        }
        let is_read = !matches!(call.kind, CallKind::Write { .. });
        // The group has been checked against this token. A read adds it to its own.
        call.after = if is_read { shared.after.clone() } else { None };
        call.context = shared.context.clone();
        call.scope = shared.scope.clone();
        call.grants.clone_from(&shared.grants);
        call.broker = shared.broker;
        call.accepts_incomplete = shared.accepts_incomplete;
        call.response_max_bytes = shared.response_max_bytes.map(|max| max.saturating_sub(used_bytes));
        match self.handle_call(call, turn) {
            Err(RequestError::Pending(_)) => Err(RequestError::NotGrouped),
            Err(RequestError::ValueTooLarge) if used_bytes > 0 => Err(RequestError::NotGrouped),
            result => result,
        }
    }

    /// Returns whether a call still needs a counter lease, or begins a deletion in slices.
    fn may_have_to_wait(&self, operations: &[(String, DataType, Operation)]) -> bool {
        let is_sliced = matches!(operations, [operation] if self.deletions.is_sliced(&self.node, operation));
        is_sliced || !rights::needed_by(operations).is_empty()
    }
}
