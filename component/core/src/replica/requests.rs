//! Requests of the HTTP API.

use std::rc::Rc;

use super::Replica;
use super::spreading::Way;
use crate::api::{
    Answer, Call, ClockView, CombiningView, Extent, Kind, LeasesView, LogView, Look, MemberView, Part, RepairView,
    StatusView, Token, TriggersView, UsageView, WriteAnswer, observed, openapi,
};
use crate::config::FRAME_SLACK_BYTES;
use crate::effect::{FrameId, Route};
use crate::ids::clock::Stamp;
use crate::ids::dot::{Dot, Seq, WriterId};
use crate::ids::observed::Observed;
use crate::member::Presence;
use crate::refusal::Refusal;
use crate::spread::outbox::Written;
use crate::store::Write;
use crate::time::{Timestamp, Turn};
use crate::types::once::Once;
use crate::types::operation::Operation;
use crate::types::{self, rights};
use crate::values::catalog::Catalog;
use crate::values::cell::DataType;
use crate::wire::formats::Formats;
use crate::wire::frame::Body;

/// What became of operations that were applied.
pub(super) struct Applied {
    /// The frame that will have them; none if they changed nothing.
    pub after: Option<FrameId>,
    /// Whether each of them changed anything.
    pub changed: Vec<bool>,
}

impl Replica {
    pub(super) fn answer(&mut self, call: Call, turn: &mut Turn<'_>) -> Result<(Answer, Option<FrameId>), Refusal> {
        let mut claim = call.claim;
        let answered = self.answer_with(call, &mut claim, turn);
        if let Some(number) = claim.filter(|_| !matches!(answered, Err(Refusal::Leasing(_)))) {
            self.end_claim(number, turn);
        }
        self.counts.leases_refused += u64::from(matches!(answered, Err(Refusal::NoRights | Refusal::Insufficient(_))));
        answered
    }

    /// `claim`: the number of the claim for rights that the request has, or gets.
    fn answer_with(
        &mut self,
        call: Call,
        claim: &mut Option<u64>,
        turn: &mut Turn<'_>,
    ) -> Result<(Answer, Option<FrameId>), Refusal> {
        if self.is_locked_out(turn.now) && call.kind != Kind::Status {
            return Err(Refusal::WrongKey);
        }
        if call.has_token() && !self.has_all_of(call.awaited(), turn.now) {
            self.watches.note_unmet(&call);
            return Err(Refusal::NotYet);
        }
        let answer = match call.kind {
            Kind::Write { operations, answer } => {
                let once = match call.scope {
                    Some(scope) => {
                        call.once.map(|it| it.in_scope(&scope, &self.store, self.has_older_members(turn.now)))
                    }
                    None => call.once,
                };
                return self.write(operations, answer, call.context, (call.observed, once, claim), turn);
            }
            Kind::Read { name, data_type, look } => {
                let answer = self.read(&name, data_type, &look, turn.now)?.tagged();
                match look.part {
                    // It would cover writes to earlier pages that the client has not seen.
                    Part::All if matches!(look.extent, Extent::PageFrom(_)) => answer,
                    Part::All => self.with_context(answer, (call.context, call.after), [(&*name, data_type)], turn.now),
                    // A token cannot tell a part of a map from the rest.
                    Part::Fields(_) | Part::Top(_) => answer,
                }
            }
            Kind::ReadEach(keys) => {
                let answer = Answer::each(&self.store, &keys)?.tagged();
                let keys = keys.iter().map(|(name, data_type)| (&**name, *data_type));
                self.with_context(answer, (call.context, call.after), keys, turn.now)
            }
            Kind::Values(page) => Answer::values(&self.store, &page).tagged(),
            Kind::Keys(page) => Answer::keys(&self.store, &page).tagged(),
            Kind::Usage(query) => Answer::usage(&self.store, &query).tagged(),
            Kind::Members(page) => {
                let views = self.members.current(turn.now).map(|(name, member)| MemberView {
                    name,
                    state: match self.members.presence(member, turn.now) {
                        Presence::Awake => "awake",
                        Presence::Dormant => "dormant",
                        Presence::Gone => "gone",
                    },
                    host: Formats::of_host(member.host).0,
                    region: member.region,
                    zone: member.zone,
                    awake_until: member.awake_until.0,
                    incarnation: member.incarnation,
                    agrees: self.agrees_with(name),
                });
                Answer::members(views, &page)
            }
            Kind::View { name, until } => self.read_view(&name, until.as_deref(), turn)?.tagged(),
            Kind::Trigger(name) => {
                let trigger = self.show_trigger(&name).ok_or(Refusal::NoSuchTrigger)?;
                Answer::json(200, trigger.into_bytes()).tagged()
            }
            Kind::Definitions(within, page) => self.list(within, &page).tagged(),
            Kind::OpenApi => Answer::json(200, openapi::document()).tagged(),
            Kind::Status => Answer::status(&self.status(turn)),
            Kind::Snapshot if self.config.log_bytes == 0 => {
                return Err(Refusal::BadRequest("this replica has no log to write a snapshot into".into()));
            }
            Kind::Snapshot => {
                self.log.make_due();
                self.send(Route::Combiner, Body::SnapshotDue, None, turn);
                Answer::no_content()
            }
        };
        Ok((answer, None))
    }

    fn read(&self, name: &str, data_type: DataType, look: &Look, now: Timestamp) -> Result<Answer, Refusal> {
        if look.until.as_ref().is_some_and(|bound| !bound.is_reached(&self.store, name, data_type)) {
            return Err(Refusal::NotYet);
        }
        let locked = if data_type == DataType::BCounter { rights::locked(&self.store, name, now) } else { 0 };
        Ok(Answer::read(&self.store, name, data_type, look)?.with_locked(locked))
    }

    /// Adds the `dayfly-context` of a read to its answer, unless some member would not understand it.
    fn with_context<'k>(
        &self,
        mut answer: Answer,
        (mut context, after): (Token, Option<Token>),
        keys: impl IntoIterator<Item = (&'k str, DataType)>,
        now: Timestamp,
    ) -> Answer {
        if self.members.without(Formats::WITH_OBSERVED, now).is_none()
            && after.is_none_or(|after| context.join(&after).is_ok())
            && let Some(token) = observed::token(&self.store, &context, keys)
        {
            answer.headers.push(("dayfly-context".into(), token));
        }
        answer
    }

    /// Refuses what some member would not understand, and so drop with all else in the frame. Has what is to end begin now.
    pub(super) fn check_formats(
        &self,
        operations: &mut [(String, DataType, Operation)],
        of_headers: Formats,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        let formats = operations.iter().map(|(_, data_type, operation)| operation.formats(*data_type));
        if let Some(member) = self.members.without(formats.fold(of_headers, Formats::max), now) {
            return Err(Refusal::NotAllUnderstand(member.to_owned()));
        }
        operations.iter_mut().try_for_each(|(_, _, operation)| operation.begin(now))
    }

    pub(super) fn write(
        &mut self,
        operations: Vec<(String, DataType, Operation)>,
        kind: WriteAnswer,
        mut context: Token,
        (observed, once, claim): (Option<Rc<Observed>>, Option<Once>, &mut Option<u64>),
        turn: &mut Turn<'_>,
    ) -> Result<(Answer, Option<FrameId>), Refusal> {
        // Looked up before any check, since a retry succeeds even where the write would now fail.
        let maybe_used = once.as_ref().filter(|once| !once.is_newest(&self.store));
        let earlier = maybe_used.and_then(|once| once.first(&self.store));
        if earlier.is_none() && (self.outbox.is_busy() || self.log.is_full()) {
            return Err(Refusal::Busy);
        }
        let writer = self.own_writer(turn);
        let dependencies = self.abridge(&mut context, turn.now);
        // Refused before anything is applied.
        let can_abridge_later = || !self.repair.is_complete() && self.is_folding_understood(turn.now);
        context.check_room(writer).map_err(|full| if can_abridge_later() { Refusal::NotYet } else { full })?;
        let first = operations.first().map(|(name, data_type, _)| (name.clone(), *data_type));
        let (count, key) = (operations.len(), once.as_ref().map(|once| once.key.clone()));
        let is_batch = matches!(kind, WriteAnswer::Batch { .. });
        let (mut after, changed) = match earlier {
            Some((_, false)) => return Err(Refusal::KeyReused),
            None if maybe_used.is_some_and(|once| once.is_outdated(&self.store)) => {
                return Err(Refusal::KeyOutdated);
            }
            Some((first, true)) => {
                if let Some(once) = once.filter(|once| once.needs_extension(&self.store, self.key_retention)) {
                    let (stamp, retention) = (self.clock.tick(turn.now), self.key_retention);
                    self.correct(|write| once.extend(write, stamp, retention), turn);
                }
                context.check_room(first.writer)?;
                context.insert(first.writer, first.seq);
                context.check_room(writer)?;
                (None, vec![false; count])
            }
            None => {
                let applied = self.check_and_apply(operations, (observed, once, claim), is_batch, turn);
                let Applied { after, changed } = applied.map_err(|error| match key.clone() {
                    Some(key) => self.reject(key, error, claim, turn),
                    None => error,
                })?;
                (after, changed)
            }
        };
        key.iter().for_each(|key| self.rejections.remove(key));
        if !dependencies.is_empty() {
            self.add_dependencies(writer, &dependencies, turn);
            after = after.or(self.outbox.last_with_writes());
        }
        // What had nothing to change relies on what was written before, which the broker may not have yet.
        let after = after.or_else(|| self.last_unconfirmed(turn));
        let (name, data_type) = first.expect("a parsed write has an operation");
        let mut answer = match kind {
            WriteAnswer::Value => Answer::written(&self.store, &name, data_type),
            WriteAnswer::Minimal => Answer::no_content(),
            WriteAnswer::Batch { changes } => Answer::applied(count, changes.then_some(&changed)),
        };
        if let Some(seen) = self.store.seen(writer) {
            context.insert(writer, Seq(seen.max()));
        }
        answer.headers.push(("dayfly-context".into(), context.to_text()));
        Ok((answer, after))
    }

    /// Applies a write of a client that is not a retry, as far as this replica knows.
    fn check_and_apply(
        &mut self,
        mut operations: Vec<(String, DataType, Operation)>,
        (observed, once, claim): (Option<Rc<Observed>>, Option<Once>, &mut Option<u64>),
        is_batch: bool,
        turn: &mut Turn<'_>,
    ) -> Result<Applied, Refusal> {
        let of_headers = match (&once, &observed) {
            (Some(_), _) => Formats::WITH_REPEATS,
            (None, Some(_)) => Formats::WITH_OBSERVED,
            (None, None) => Formats::default(),
        };
        self.check_formats(&mut operations, of_headers, turn.now)?;
        if let [(name, _, Operation::Record(within, Some(definition)))] = &operations[..] {
            self.check_definition(*within, name, definition)?;
        }
        self.cover(&mut operations, claim, turn)?;
        self.apply(operations, observed, once, is_batch, turn)
    }

    /// The last frame with own writes that are not confirmed. What has failed is sent again at once, so that there is one.
    fn last_unconfirmed(&mut self, turn: &Turn<'_>) -> Option<FrameId> {
        if self.outbox.has_failed_writes() {
            self.send_again(Timestamp(u64::MAX), turn);
        }
        self.outbox.last_with_writes()
    }

    /// Applies all operations or none.
    pub(super) fn apply(
        &mut self,
        operations: Vec<(String, DataType, Operation)>,
        observed: Option<Rc<Observed>>,
        once: Option<Once>,
        is_batch: bool,
        turn: &mut Turn<'_>,
    ) -> Result<Applied, Refusal> {
        let (bound, is_partial) = (self.frame_max_bytes(), self.repair.is_partial());
        let retention = self.key_retention;
        // A batch is visible as a whole, so it must fit one frame. A single removal may take several.
        let may_cut = !is_batch && matches!(operations[..], [(.., Operation::Delete | Operation::RemoveFields(_))]);
        let is_too_large = |write: &Write<'_>| write.wire_bytes() > bound || (write.is_cut() && !may_cut);
        let run = |write: &mut Write<'_>, stamp| {
            write.cut_at(if may_cut { bound - FRAME_SLACK_BYTES as usize } else { bound });
            let mut changed = Vec::with_capacity(operations.len());
            for (index, (name, data_type, operation)) in operations.iter().enumerate() {
                let changes = write.changes();
                types::apply(write, name, *data_type, operation, stamp)
                    .map_err(|refusal| if is_batch { Refusal::InBatch(index, Box::new(refusal)) } else { refusal })?;
                if is_too_large(write) {
                    return Err(Refusal::BatchTooLarge);
                }
                changed.push(write.changes() > changes);
            }
            if is_partial && once.is_some() && write.dropped_values().any(|(dot, ..)| dot.writer != write.writer()) {
                // That value may be newer than a first attempt whose record has not arrived yet.
                return Err(Refusal::NotYet);
            }
            once.as_ref().map_or(Ok(()), |once| once.remember(write, stamp, retention))?;
            if is_too_large(write) { Err(Refusal::BatchTooLarge) } else { Ok(changed) }
        };
        if observed.is_some() {
            // What is deleted now has half a retention to reach the replica that sums.
            self.store.expect_sums(self.round(turn.now).until(self.pace().wait_ms / 2));
        }
        if may_cut && operations.iter().any(|(name, data_type, _)| self.store.is_large(name, *data_type)) {
            // Otherwise the transaction would be undone and run again, to send the burst first.
            self.flush_all(turn);
        }
        let writer = self.own_writer(turn);
        let (made, changed) = self.transact(writer, observed.as_deref(), run, turn)?;
        let after = made.map(|made| self.outbox.add(Written { operations, observed, once, ..made }));
        Ok(Applied { after, changed })
    }

    /// Runs a transaction, which is to be added to the outbox then; `None` if it changed nothing.
    pub(super) fn transact<T>(
        &mut self,
        writer: WriterId,
        observed: Option<&Observed>,
        run: impl Fn(&mut Write<'_>, Stamp) -> Result<T, Refusal>,
        turn: &mut Turn<'_>,
    ) -> Result<(Option<Written>, T), Refusal> {
        let stamp = self.clock.tick(turn.now);
        self.store.ttl_format = self.ttl_format(turn.now);
        let limit = usize::try_from(self.config.store_bytes).unwrap_or(usize::MAX);
        let fill = self.config.frame_bytes as usize;
        let before = self.store.root();
        let (made, outcome) = loop {
            let mut write = Write::begin(&mut self.store, writer, limit).observing(observed);
            let outcome = run(&mut write, stamp)?;
            let wire_bytes = if write.is_cut() { fill } else { write.wire_bytes() };
            let told_bytes = self.outbox.burst_bytes() + wire_bytes;
            let is_full = self.overlay.as_ref().is_some_and(|overlay| overlay.is_full_for(told_bytes, fill));
            if !is_full && !self.outbox.is_full_for(wire_bytes, fill) {
                if !writer.is_for_folding() {
                    if self.outbox.burst_bytes() == 0 {
                        self.former_totals.are_sent_before(write.first());
                    }
                    self.former_totals.note(writer, write.counts());
                }
                let (first, counts) = (Dot { writer, seq: Seq(write.first()) }, write.take_counts());
                let (earlier, last) = write.commit_pieces();
                for piece in earlier {
                    self.outbox.add(Written::of_piece(piece, first));
                    self.flush_all(turn);
                }
                break (Written { counts, ..Written::of_piece(last, first) }, outcome);
            }
            // The burst is sent without this write: a frame that confirms earlier writes must still have the entries
            // that this one replaces, since the next frame may get lost.
            drop(write);
            self.flush_all(turn);
        };
        if made.dots.is_empty() {
            return Ok((None, outcome));
        }
        self.recent_roots.note_own(before, self.store.root(), turn.now);
        if let Some(overlay) = &mut self.overlay {
            overlay.expect(turn.now);
        }
        Ok((Some(made), outcome))
    }

    /// Makes writes of an earlier incarnation again that no replica has seen.
    pub(super) fn redo(&mut self, turn: &mut Turn<'_>) {
        for written in std::mem::take(&mut self.to_redo) {
            let is_repeated = written.once.as_ref().is_some_and(|once| once.first(&self.store).is_some());
            let is_lost =
                self.store.is_retired(written.first.writer) && self.was_folded_without(written.first) == Some(true);
            // A trigger whose run is lost fires again, unless another replica has done it meanwhile.
            let is_run = matches!(written.operations.last(), Some((.., Operation::Record(Catalog::Runs, _))));
            if is_run || is_repeated || (self.store.has_seen_all(&written.dots) && !is_lost) {
                // Its client has sent it again meanwhile, or it was published after all.
                continue;
            }
            // There is no client any more to report a refusal to (a counter at its bound, a full store), so it is counted.
            match self.apply(written.operations, written.observed, written.once, false, turn) {
                Ok(_) => self.counts.redone += 1,
                Err(_) => self.counts.redo_refused += 1,
            }
        }
    }

    pub(super) fn status(&self, turn: &Turn<'_>) -> StatusView<'_> {
        let (counts, (waiting, due)) = (&self.counts, self.triggers.counts());
        StatusView {
            name: &self.name,
            cluster: &self.config.cluster,
            root: self.store.root().to_string(),
            entries: self.store.entry_count() as u64,
            keys: self.store.visible_key_count() as u64,
            writers: self.store.writer_count() as u64,
            members: self.members.len() as u64,
            complete: self.repair.is_complete(),
            incarnation: self.incarnation,
            host: &self.config.host,
            region: &self.config.region,
            zone: &self.config.zone,
            component: &self.config.component_hash,
            version: env!("CARGO_PKG_VERSION"),
            awake_until: self.awake_until.0,
            now: turn.now.0,
            store_bytes: self.store.bytes() as u64,
            usage: UsageView {
                store: self.store.usage(),
                views: self.views.total_bytes(),
                limit: self.config.store_bytes,
                caller_keys_limit: self.key_retention.budget_bytes,
            },
            unsettled: self.outbox.unsettled_writes() as u64,
            redone: counts.redone,
            redo_refused: counts.redo_refused,
            repair: RepairView {
                sessions: self.repair.session_count() as u64,
                pending_ranges: self.repair.pending_ranges() as u64,
                expected_entries: match self.repair.is_complete() {
                    true => self.store.entry_count() as u64,
                    false => self.repair.expected_entries,
                },
                received_bytes: self.repair.received_bytes,
                asked: self.repair.asked,
                answered: counts.asks_answered,
            },
            clocks_off: self
                .clocks
                .off_by_more_than(self.config.skew_ms)
                .filter(|(name, _)| self.members.get(name).is_none_or(|member| !member.left))
                .map(|(name, ahead_ms)| ClockView { name, ahead_ms })
                .collect(),
            dropped: counts.dropped,
            combining: CombiningView {
                active: self.way(turn.now) == Way::Combined,
                shares: counts.shares,
                sent: counts.combined,
            },
            log: LogView {
                bound_bytes: self.config.log_bytes,
                new_bytes: self.log.mark().bytes,
                snapshot: self.log.mark().snapshot,
                written: self.log.written,
                replaying: self.repair.wants_replay(),
                checking: !self.log_check.is_done(),
            },
            folding: self.folding_status(turn.now),
            views: self.views.status(),
            triggers: TriggersView { waiting, due, fired: counts.fired, failed: counts.fire_failed },
            leases: LeasesView {
                open: self.claims.len(),
                granted: counts.leases_granted,
                refused: counts.leases_refused,
            },
            sent: counts.sent,
            received: counts.received,
        }
    }
}
