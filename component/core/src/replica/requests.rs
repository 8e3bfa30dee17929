//! Executes parsed HTTP requests against the replica: reads, writes and status.

use std::rc::Rc;

use super::node::broadcast::BroadcastMode;
use super::node::writes::AppliedWrite;
use super::repair::compare;
use super::{Replica, folding, idempotency, tokens, triggers, views};
use crate::api::{
    ApiCall, ApiResponse, CallKind, ClockView, CombiningView, LeasesView, LogView, MemberView, RESPONSE_MAX_BYTES,
    ReadExtent, ReadOptions, ReadSelection, RepairView, SessionToken, StatusView, TriggersView, UsageView,
    WriteResponseKind, explain_missing_key, observed, openapi,
};
use crate::effect::{FrameId, Route};
use crate::error::{DELETING, RequestError};
use crate::ids::dot::Seq;
use crate::ids::observed::ObservedContext;
use crate::member::MemberPresence;
use crate::time::{Timestamp, Turn};
use crate::triggers::TRIGGERS_MAX;
use crate::types::idempotency::IdempotencyKey;
use crate::types::operation::Operation;
use crate::types::{catalog, rights};
use crate::values::catalog::SystemCatalog;
use crate::values::cell::DataType;
use crate::values::payload::request::IdempotencyKeyKind;
use crate::views::VIEWS_MAX;
use crate::wire::formats::Formats;
use crate::wire::frame::FrameBody;

impl Replica {
    pub(super) fn handle_call(
        &mut self,
        call: ApiCall,
        turn: &mut Turn<'_>,
    ) -> Result<(ApiResponse, Option<FrameId>), RequestError> {
        let mut claim = call.claim;
        let result = self.execute_call(call, &mut claim, turn);
        if let Some(number) =
            claim.filter(|number| !matches!(result, Err(RequestError::LeasePending(held)) if held == *number))
        {
            self.claims.end(&mut self.node, number, turn);
        }
        self.node.counts.leases_rejected +=
            u64::from(matches!(result, Err(RequestError::NoRights | RequestError::Insufficient(_))));
        result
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
        if call.has_token() && !tokens::has_all_of(&mut self.node, call.required_writes(), turn.now) {
            self.watches.note_unmet(&call);
            return Err(RequestError::NotYet);
        }
        // The instance has memory for several copies of the store.
        let store_bytes = usize::try_from(self.node.config.store_bytes).unwrap_or(usize::MAX).max(RESPONSE_MAX_BYTES);
        let max_bytes = call.response_max_bytes.map_or(store_bytes, |it| it.min(store_bytes));
        let response = match call.kind {
            CallKind::Write { operations, response } => {
                let once = match call.scope {
                    Some(scope) => call
                        .idempotency_key
                        .map(|it| it.in_scope(&scope, &self.node.store, self.node.has_older_members(turn.now))),
                    None => call.idempotency_key,
                };
                if let Some(once) = once.as_ref().filter(|_| *claim != Some(DELETING)) {
                    self.idempotency.admit(&mut self.node, once, (call.broker, *claim), turn.now)?;
                }
                return self.write(operations, (response, max_bytes), call.context, (call.observed, once, claim), turn);
            }
            CallKind::Read { name, data_type, options: look } => {
                let response = match self.read(&name, data_type, &look, max_bytes, turn.now) {
                    Err(RequestError::NoSuchKey) if call.scope.is_none() && !look.or_empty => {
                        return Err(explain_missing_key(&self.node.store, &name, data_type));
                    }
                    result => result?.with_etag(),
                };
                match look.part {
                    // Omit the session token after the first page. A token issued now would also
                    // cover writes made to earlier pages since the client read them.
                    ReadSelection::All if matches!(look.extent, ReadExtent::PageFrom(_)) => response,
                    ReadSelection::All if look.limit.is_none() => {
                        self.with_context(response, (call.context, call.after), [(&*name, data_type)], turn.now)
                    }
                    // Omit the session token, which cannot describe only a part of a value.
                    ReadSelection::All | ReadSelection::Fields(_) | ReadSelection::Summary(_) => response,
                }
            }
            CallKind::ReadMany(keys) => {
                let response = ApiResponse::read_many(&self.node.store, &keys)?.with_etag();
                let keys = keys.iter().map(|(name, data_type)| (&**name, *data_type));
                self.with_context(response, (call.context, call.after), keys, turn.now)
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
            CallKind::Import(batch) => return self.import(&batch, call.context, claim, turn),
            CallKind::Usage(query) => ApiResponse::usage(&self.node.store, &query).with_etag(),
            CallKind::Members(page) => {
                let views = self.node.members.current(turn.now).map(|(name, member)| MemberView {
                    name,
                    state: match self.node.members.presence(member, turn.now) {
                        MemberPresence::Awake => "awake",
                        MemberPresence::Dormant => "dormant",
                        MemberPresence::Gone => "gone",
                    },
                    host: Formats::of_host(member.host).0,
                    region: member.region,
                    zone: member.zone,
                    awake_until: member.awake_until.0,
                    incarnation: member.incarnation,
                    agrees: compare::agrees_with(&self.node, name),
                });
                ApiResponse::members(views, &page)
            }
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
            CallKind::OpenApi => ApiResponse::json(200, openapi::document()).with_etag(),
            CallKind::Status => ApiResponse::status(&self.status(turn)),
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
        look: &ReadOptions,
        max_bytes: usize,
        now: Timestamp,
    ) -> Result<ApiResponse, RequestError> {
        if look.until.as_ref().is_some_and(|bound| !bound.is_reached(&self.node.store, name, data_type)) {
            return Err(RequestError::NotYet);
        }
        let locked = if data_type == DataType::BCounter { rights::locked(&self.node.store, name, now) } else { 0 };
        Ok(ApiResponse::read(&self.node.store, name, data_type, look, max_bytes)?.with_locked(locked))
    }

    /// Adds the `dayfly-context` header to a read response, unless some member's version cannot
    /// parse it.
    fn with_context<'k>(
        &self,
        mut response: ApiResponse,
        (mut context, after): (SessionToken, Option<SessionToken>),
        keys: impl IntoIterator<Item = (&'k str, DataType)>,
        now: Timestamp,
    ) -> ApiResponse {
        if self.node.members.member_lacking(Formats::WITH_OBSERVED, now).is_none()
            && after.is_none_or(|after| context.join(&after).is_ok())
            && let Some(token) = observed::token(&self.node.store, &context, keys)
        {
            response.headers.push(("dayfly-context".into(), token));
        }
        response
    }

    pub(super) fn write(
        &mut self,
        operations: Vec<(String, DataType, Operation)>,
        (kind, max_bytes): (WriteResponseKind, usize),
        mut context: SessionToken,
        (observed, once, claim): (Option<Rc<ObservedContext>>, Option<IdempotencyKey>, &mut Option<u64>),
        turn: &mut Turn<'_>,
    ) -> Result<(ApiResponse, Option<FrameId>), RequestError> {
        // Look up the idempotency key first: a retry of an applied write must succeed even if a new
        // write would now be rejected.
        let maybe_used = once.as_ref().filter(|once| !once.is_newest(&self.node.store));
        let earlier = maybe_used.and_then(|once| once.first_record(&self.node.store));
        if earlier.is_none() && *claim != Some(DELETING) && (self.node.outbox.is_busy() || self.node.log.is_full()) {
            return Err(RequestError::Busy);
        }
        let writer = self.node.own_writer(turn);
        let dependencies = tokens::abridge(&self.node, &mut context, turn.now);
        // If the session token has no room for this writer, reject the request before anything is
        // applied.
        let can_abridge_later = || !self.node.repair.is_complete() && self.node.is_folding_supported(turn.now);
        context.check_room(writer).map_err(|full| if can_abridge_later() { RequestError::NotYet } else { full })?;
        let first = operations.first().map(|(name, data_type, _)| (name.clone(), *data_type));
        let (count, key) = (operations.len(), once.as_ref().map(|once| once.key.clone()));
        let is_batch = matches!(kind, WriteResponseKind::Batch { .. });
        let has_expire = operations.first().is_some_and(|(.., operation)| operation.has_expire());
        let (mut after, changed) = match earlier {
            Some((_, false)) => return Err(RequestError::KeyReused),
            None if maybe_used.is_some_and(|once| once.is_outdated(&self.node.store)) => {
                return Err(RequestError::KeyOutdated);
            }
            Some((first, true)) => {
                once.iter().for_each(|once| idempotency::repeat_attempt(&mut self.node, once, first, turn));
                context.check_room(first.writer)?;
                context.insert(first.writer, first.seq);
                context.check_room(writer)?;
                (None, vec![false; count])
            }
            None => {
                let applied = self.check_and_apply(operations, (observed, once, claim), is_batch, turn);
                let AppliedWrite { after, changed } = applied.map_err(|error| match key.clone() {
                    Some(key) => self.idempotency.reject(&mut self.node, key, error, *claim, turn),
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
        let (name, data_type) = first.expect("a parsed write has an operation");
        let mut response = match kind {
            WriteResponseKind::Value => {
                // The client libraries that send sequenced keys also read the remaining pages.
                let reads_pages = key.is_some_and(|key| IdempotencyKeyKind::of(&key) == IdempotencyKeyKind::Sequenced);
                ApiResponse::written(
                    &self.node.store,
                    &name,
                    data_type,
                    has_expire,
                    (!reads_pages).then_some(max_bytes),
                )
            }
            WriteResponseKind::Minimal => ApiResponse::no_content(),
            WriteResponseKind::Batch { changes } => ApiResponse::applied(count, changes.then_some(&changed)),
        };
        if let Some(seen) = self.node.store.seen(writer) {
            context.insert(writer, Seq(seen.max()));
        }
        response.headers.push(("dayfly-context".into(), context.to_text()));
        Ok((response, after))
    }

    /// Validates and applies a client write that is not a known retry.
    fn check_and_apply(
        &mut self,
        mut operations: Vec<(String, DataType, Operation)>,
        (observed, once, claim): (Option<Rc<ObservedContext>>, Option<IdempotencyKey>, &mut Option<u64>),
        is_batch: bool,
        turn: &mut Turn<'_>,
    ) -> Result<AppliedWrite, RequestError> {
        let header_formats = match (&once, &observed) {
            (Some(_), _) => Formats::WITH_IDEMPOTENCY,
            (None, Some(_)) => Formats::WITH_OBSERVED,
            (None, None) => Formats::default(),
        };
        self.node.check_formats(&mut operations, header_formats, turn.now)?;
        if let [(name, _, Operation::Record(within, Some(definition)))] = &operations[..] {
            self.check_definition(*within, name, definition, turn.now)?;
        }
        self.claims.acquire(&mut self.node, &self.corrections, &mut operations, claim, turn)?;
        if observed.is_some() {
            folding::expect_sums(&mut self.node, turn.now);
        }
        if let ([operation], false) = (&operations[..], is_batch) {
            self.deletions.admit(&self.node, operation, observed.as_ref(), *claim)?;
        }
        self.node.apply(&operations, observed.as_deref(), once, is_batch, turn)
    }

    fn status(&self, turn: &Turn<'_>) -> StatusView<'_> {
        let (counts, (waiting, due)) = (&self.node.counts, self.triggers.conditions().counts());
        let awake_peers = || self.node.members.awake_peers(&self.node.name, turn.now);
        let peers = |complete| awake_peers().filter(|(_, member)| member.complete == complete).count() as u64;
        StatusView {
            name: &self.node.name,
            cluster: &self.node.config.cluster,
            root: self.node.store.root().to_string(),
            entries: self.node.store.entry_count() as u64,
            keys: self.node.store.visible_key_count() as u64,
            writers: self.node.store.writer_count() as u64,
            members: self.node.members.len() as u64,
            complete: self.node.repair.is_complete(),
            incarnation: self.node.incarnation,
            host: &self.node.config.host,
            region: &self.node.config.region,
            zone: &self.node.config.zone,
            component: &self.node.config.component_hash,
            version: env!("CARGO_PKG_VERSION"),
            awake_until: self.node.awake_until.0,
            now: turn.now.0,
            store_bytes: self.node.store.bytes() as u64,
            full: self.node.store.is_full(self.node.config.store_bytes),
            usage: UsageView {
                store: self.node.store.usage(),
                views: self.views.total_bytes(),
                limit: self.node.config.store_bytes,
                caller_keys_limit: self.node.writer.key_retention.budget_bytes,
            },
            unsettled: self.node.outbox.unsettled_writes() as u64,
            redone: counts.redone,
            redo_refused: counts.redo_rejected,
            repair: RepairView {
                sessions: self.node.repair.session_count() as u64,
                pending_ranges: self.node.repair.pending_ranges() as u64,
                expected_entries: match self.node.repair.is_complete() {
                    true => self.node.store.entry_count() as u64,
                    false => self.node.repair.expected_entries,
                },
                received_bytes: self.node.repair.received_bytes,
                asked: self.node.repair.requests_sent,
                answered: counts.repair_requests_served,
                bootstrapping_peers: peers(false),
                complete_peers: peers(true),
            },
            clocks_off: self
                .node
                .clocks
                .off_by_more_than(self.node.config.skew_ms)
                .filter(|(name, _)| self.node.members.get(name).is_none_or(|member| !member.left))
                .map(|(name, ahead_ms)| ClockView { name, ahead_ms })
                .collect(),
            dropped: counts.dropped,
            combining: CombiningView {
                active: self.node.broadcast_mode(turn.now) == BroadcastMode::Combined,
                shares: counts.shares,
                sent: counts.combined,
            },
            log: LogView {
                bound_bytes: self.node.config.log_bytes,
                new_bytes: self.node.log.mark().bytes,
                snapshot: self.node.log.mark().snapshot,
                written: self.node.log.written,
                replaying: self.node.repair.wants_replay(),
                checking: !self.log_check.is_done(),
            },
            folding: self.folding.status(&self.node, turn.now),
            views: self.views.status(),
            triggers: TriggersView { waiting, due, fired: counts.fired, failed: counts.fire_failed },
            leases: LeasesView {
                open: self.claims.len(),
                granted: counts.leases_granted,
                refused: counts.leases_rejected,
            },
            sent: counts.sent,
            received: counts.received,
        }
    }

    /// Validates a view or trigger definition against the local state, which request parsing cannot
    /// do.
    fn check_definition(
        &self,
        within: SystemCatalog,
        name: &str,
        text: &str,
        now: Timestamp,
    ) -> Result<(), RequestError> {
        let (most, what) =
            if within == SystemCatalog::Views { (VIEWS_MAX, "views") } else { (TRIGGERS_MAX, "triggers") };
        if catalog::read(&self.node.store, within, name).is_none()
            && catalog::names_after(&self.node.store, within, "").count() >= most
        {
            return Err(RequestError::BadRequest(format!(
                "the limit of {most} {what} has been reached; delete one first"
            )));
        }
        if within == SystemCatalog::Views {
            views::check(&self.node, name, text, now)
        } else {
            self.triggers.check(&self.node, text)
        }
    }
}
