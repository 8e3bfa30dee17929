//! A replica: the composition of the layers. Calls in, effects out.

#[path = "replica/node/barrier.rs"]
mod barrier;
#[path = "replica/repair/compare.rs"]
mod comparing;
mod corrections;
mod deadlines;
mod expiry;
#[path = "replica/triggers.rs"]
mod firing;
mod folding;
#[path = "replica/node/former_totals.rs"]
mod former_totals;
#[path = "replica/node/writer_id.rs"]
mod identity;
#[path = "replica/node/inbox_check.rs"]
mod inbox_check;
mod incoming;
#[path = "replica/node/join.rs"]
mod joining;
mod journal;
#[path = "replica/leases.rs"]
mod leasing;
#[path = "replica/node/members.rs"]
mod members;
mod moving;
#[path = "replica/repair/near.rs"]
mod near;
#[path = "replica/folding/rescue.rs"]
mod outage;
mod outgoing;
#[path = "replica/views.rs"]
mod programs;
#[path = "replica/idempotency.rs"]
mod rejections;
#[path = "replica/repair.rs"]
mod repairing;
mod requests;
mod sealing;
#[path = "replica/node/broadcast.rs"]
mod spreading;
mod stored;
mod tokens;
#[path = "replica/watches.rs"]
mod watching;

use crate::api::{self, Answer, DroppedView, TrafficView};
use crate::config::{Config, ConfigError, KeyLimits};
use crate::effect::{Effects, Frame as Outgoing, Receipt};
pub use crate::effect::{Part, Saved};
use crate::http::{Request, Response};
use crate::ids::clock::Clock;
use crate::ids::dot::WriterId;
use crate::member::clocks::Clocks;
use crate::member::{LEASE_MAX_MS, Members, name_from};
use crate::repair::recent_roots::RecentRoots;
use crate::repair::{Bounds, Repair};
use crate::spread::combining::Gathering;
use crate::spread::log_check::LogCheck;
use crate::spread::outbox::{Outbox, Written};
use crate::spread::overlay::Overlay;
use crate::spread::share_watch::ShareWatch;
use crate::spread::snapshot::Log;
use crate::store::Store;
use crate::time::{Timestamp, Turn};
use crate::triggers::Triggers;
use crate::types::once::Retention;
use crate::views::{TICK_ROWS, Views};
use crate::wire::frame::Body;
use crate::wire::tally::Tally;
use barrier::Barrier;
use corrections::Corrections;
use expiry::Collector;
use firing::Firing;
use folding::Folding;
use former_totals::FormerTotals;
use identity::Spares;
use inbox_check::InboxCheck;
use journal::Journal;
use leasing::Claims;
use outage::Outage;
use rejections::Rejections;
pub use sealing::KeyState;
use sealing::Sealing;
use watching::Watches;

/// After a longer pause between calls a replica reads its inbox before it repeats any request.
const STILL_MS: u64 = 1_000;
/// How long after waking a replica sends its root: time to drain its inbox, and less than a repair of the others waits.
const WAKE_BEAT_MS: u64 = 250;
/// A live replica.
pub struct Replica {
    config: Config,
    key_retention: Retention,
    name: String,
    incarnation: u64,
    store: Store,
    recent_roots: RecentRoots,
    members: Members,
    clock: Clock,
    writer: Option<WriterId>,
    spares: Spares,
    folding: Folding,
    outage: Outage,
    former_totals: FormerTotals,
    corrections: Corrections,
    collector: Collector,
    outbox: Outbox,
    journal: Journal,
    repair: Repair,
    gathering: Gathering,
    share_watch: ShareWatch,
    clocks: Clocks,
    /// The state from before a freeze beyond the retention. It is kept until this replica is complete again.
    asleep: Option<Store>,
    /// When to announce again that stored state is being loaded; `None`: none is.
    tell_loading_at: Option<Timestamp>,
    /// Tallies with writers that are unknown here, until repair brings these writers.
    unread: Vec<Tally>,
    log: Log,
    log_check: LogCheck,
    /// `None`: it sends to everyone.
    overlay: Option<Overlay>,
    /// The greatest frame number in an earlier overlay.
    link_numbers: u64,
    /// How many messages were received since the start.
    messages: u64,
    /// The end of its lease.
    awake_until: Timestamp,
    is_awake: bool,
    has_left: bool,
    /// The time of the last call. After a pause beyond the retention the replica starts anew.
    last_call: Timestamp,
    /// When it asked to be called next; `None` while it is asleep.
    wants_call: Option<Timestamp>,
    /// Whether repair has changed the state since it was last idle.
    has_gained: bool,
    /// When to send lease and root again.
    beat_at: Option<Timestamp>,
    /// Whether it has announced that it is complete. Until then no other replica compares roots with it.
    has_told_complete: bool,
    /// Writes of an earlier incarnation, to be made again once this replica is complete, unless they were published after all.
    to_redo: Vec<Written>,
    /// The frames of this call so far.
    frames: Vec<Outgoing>,
    /// Whether this call came after too long a pause.
    started_anew: bool,
    sealing: Sealing,
    watches: Watches,
    views: Views,
    triggers: Triggers,
    firing: Firing,
    claims: Claims,
    rejections: Rejections,
    barrier: Barrier,
    inbox_check: InboxCheck,
    counts: Counts,
}

/// What `/v1/status` counts.
#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    dropped: DroppedView,
    sent: TrafficView,
    received: TrafficView,
    asks_answered: u64,
    shares: u64,
    combined: u64,
    redone: u64,
    redo_refused: u64,
    rescued: u64,
    inherited: u64,
    fired: u64,
    fire_failed: u64,
    leases_granted: u64,
    leases_refused: u64,
}

impl Replica {
    /// Begins an incarnation.
    pub fn start(config: Config, turn: &mut Turn<'_>) -> Result<(Self, Effects), ConfigError> {
        config.check()?;
        let name = config.name.clone().unwrap_or_else(|| name_from((turn.chance)()));
        let mut replica = Self {
            key_retention: Retention::new(KeyLimits::default(), config.store_bytes),
            name,
            incarnation: turn.now.0,
            store: Store::new(),
            recent_roots: RecentRoots::default(),
            members: Members::new(config.retention_ms, config.skew_ms),
            clock: Clock::default(),
            writer: None,
            spares: Spares::default(),
            folding: Folding::default(),
            outage: Outage::default(),
            former_totals: FormerTotals::new(config.store_bytes),
            corrections: Corrections::default(),
            collector: Collector::default(),
            outbox: Outbox::default(),
            journal: Journal::default(),
            repair: Self::new_repair(&config),
            gathering: Gathering::default(),
            share_watch: ShareWatch::default(),
            clocks: Clocks::default(),
            asleep: None,
            tell_loading_at: None,
            unread: Vec::new(),
            log: Log::new(config.log_bytes),
            log_check: LogCheck::default(),
            overlay: None,
            link_numbers: 0,
            messages: 0,
            awake_until: turn.now,
            is_awake: false,
            has_left: false,
            last_call: turn.now,
            wants_call: None,
            has_gained: false,
            beat_at: None,
            has_told_complete: config.bootstrap_ms == 0,
            to_redo: Vec::new(),
            frames: Vec::new(),
            started_anew: false,
            sealing: Sealing::default(),
            watches: Watches::default(),
            views: Views::new(config.store_bytes),
            triggers: Triggers::default(),
            firing: Firing::default(),
            claims: Claims::default(),
            rejections: Rejections::default(),
            barrier: Barrier::default(),
            inbox_check: InboxCheck::new(config.bootstrap_ms == 0),
            counts: Counts::default(),
            config,
        };
        let effects = replica.effects(turn);
        Ok((replica, effects))
    }

    fn bounds(config: &Config) -> Bounds {
        Bounds {
            repair_bytes: config.repair_bytes,
            bootstrap_ms: config.bootstrap_ms.into(),
            has_log: config.log_bytes > 0,
        }
    }

    fn new_repair(config: &Config) -> Repair {
        let bounds = Self::bounds(config);
        if config.bootstrap_ms == 0 { Repair::founder(bounds) } else { Repair::newcomer(bounds) }
    }

    /// Sets the window and the budget of the idempotency keys that it records from now on.
    pub fn limit_keys(&mut self, limits: KeyLimits) {
        self.key_retention = Retention::new(limits, self.config.store_bytes);
    }

    /// The replica's name.
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Greater than in any earlier incarnation of the same name, as far as clocks are right.
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The state. For tests.
    pub fn store(&self) -> &Store {
        &self.store
    }

    /// Begins or prolongs an awake period.
    pub fn wake(&mut self, awake_until: Timestamp, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        let was_awake = self.is_awake;
        self.is_awake = true;
        self.tell_loading_at = None;
        if std::mem::take(&mut self.has_left) {
            // The farewell was that of the incarnation, so a new one begins.
            self.incarnation = turn.now.0.max(self.incarnation + 1);
            // It had no inbox meanwhile.
            self.inbox_check.doubt();
        }
        self.awake_until = awake_until.min(turn.now.plus_ms(LEASE_MAX_MS)).max(turn.now);
        let own = self.record();
        self.members.observe(&own, turn.now);
        let is_new_period = !was_awake || self.started_anew;
        let body = if is_new_period { Body::Wake } else { Body::Beat };
        self.announce(body, turn);
        if is_new_period {
            self.repair.wake(turn, &self.store);
            // By then the inbox is drained, and the root can be compared. A combiner sends its root in any case.
            self.beat_at = self.is_direct(turn.now).then(|| turn.now.plus_ms(WAKE_BEAT_MS));
        }
        self.work(turn);
        self.effects(turn)
    }

    /// Does what is due.
    pub fn tick(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        self.work(turn);
        self.make_corrections(turn.now, turn);
        self.follow_changes(TICK_ROWS, turn);
        self.effects(turn)
    }

    /// Sends the burst of writes without waiting for more.
    pub fn send_burst(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        if self.overlay.is_none() {
            self.flush(turn);
        }
        self.work(turn);
        self.effects(turn)
    }

    /// Ends an awake period.
    pub fn suspend(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        self.send_waiting(turn);
        if self.beat_at.take().is_some() {
            self.announce(Body::Beat, turn);
        }
        self.log.abandon();
        self.is_awake = false;
        self.effects(turn)
    }

    /// Sends all that waits, before a freeze or a farewell: it may be the last chance.
    fn send_waiting(&mut self, turn: &mut Turn<'_>) {
        // Failed frames, before their time.
        self.send_again(Timestamp(u64::MAX), turn);
        // As combiner, the shares of others.
        self.send_gathered(turn);
        // Leases, so that no rights are locked.
        self.end_claims(true, turn);
        // Bounds that perhaps no other replica has seen reached.
        self.ask_to_fire(true, turn);
        // Own writes.
        self.make_corrections(Timestamp(u64::MAX), turn);
        self.flush_all(turn);
    }

    /// Says farewell.
    pub fn leave(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        self.send_waiting(turn);
        self.hand_over_writers(turn);
        self.log.abandon();
        self.is_awake = false;
        self.has_left = true;
        let own = self.record();
        self.members.observe(&own, turn.now);
        self.announce(Body::Beat, turn);
        self.effects(turn)
    }

    /// Takes in frames.
    pub fn receive(&mut self, bodies: &[Vec<u8>], turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        for body in bodies {
            self.messages += 1;
            if let Some(plain) = self.unseal_received(body, turn)
                && let Some((frame, writes)) = self.open(&plain)
            {
                self.take_in(frame, writes, body.len(), turn);
            }
        }
        self.subtract_deleted(turn);
        self.work(turn);
        self.make_corrections(turn.now, turn);
        self.effects(turn)
    }

    /// Takes in the outcomes of publishes.
    pub fn settle(&mut self, receipts: &[Receipt], turn: &mut Turn<'_>) -> Effects {
        self.begin(turn);
        for receipt in receipts {
            self.note_verdict(receipt.verdict, turn.now);
            if let Some(gone) = self.outbox.settle(*receipt, turn.now) {
                self.lose(&gone, turn);
            }
            self.repair.settle(*receipt, turn.now);
            self.settle_leases(*receipt, turn);
            if self.log.settle(*receipt, turn.now) {
                // Announces the new snapshot.
                self.beat_at = Some(turn.now);
            }
        }
        self.work(turn);
        self.effects(turn)
    }

    /// Answers a request.
    pub fn invoke(&mut self, request: &Request, turn: &mut Turn<'_>) -> Response {
        self.begin(turn);
        self.follow_ledger();
        let (mut answer, after) = match api::parse(request).and_then(|call| self.answer(call, turn)) {
            Ok(answered) => answered,
            Err(refusal) => (Answer::refusal(&refusal), None),
        };
        let is_complete = self.repair.is_complete() && !answer.is_filling;
        if answer.etag().is_some_and(|etag| api::has_already(&request.headers, etag)) {
            answer = answer.not_modified();
        }
        if request.is_head() {
            answer.body.clear();
        }
        answer.headers.push(("dayfly-replica".into(), self.name.clone()));
        if !is_complete {
            answer.headers.push(("dayfly-complete".into(), "false".into()));
        }
        self.work(turn);
        self.make_corrections(turn.now, turn);
        let effects = self.effects(turn);
        Response { status: answer.status, headers: answer.headers, body: answer.body, after, effects }
    }

    // --- what every call does ---

    /// Begins a call: after too long a pause the replica starts anew.
    fn begin(&mut self, turn: &mut Turn<'_>) {
        let pause_ms = turn.now.since_ms(self.last_call);
        self.last_call = turn.now;
        self.started_anew = pause_ms > self.config.retention_ms;
        if !self.started_anew {
            self.notice_silence(turn.now);
            if pause_ms > STILL_MS {
                self.repair.stood_still(turn.now);
                if self.wants_call.is_none_or(|at| turn.now.since_ms(at) > STILL_MS) {
                    self.clocks.resume(turn.now);
                }
            }
            if let Some(overlay) = &mut self.overlay {
                overlay.look_at_clock(turn.now);
            }
            self.advance_time(turn.now);
            return;
        }
        self.incarnation = turn.now.0.max(self.incarnation + 1);
        // Not `Store::default()`, whose first changes no checkpoint would include.
        let asleep = std::mem::replace(&mut self.store, Store::new());
        self.collector = Collector::default();
        self.advance_time(turn.now);
        if !self.watches.is_empty() {
            self.store.note_all_changed();
        }
        if !asleep.is_empty() {
            self.asleep = Some(asleep);
        }
        self.recent_roots = RecentRoots::default();
        self.journal = Journal::default();
        (self.views, self.triggers) = (Views::new(self.config.store_bytes), Triggers::default());
        self.members = Members::new(self.config.retention_ms, self.config.skew_ms);
        self.writer = None;
        let unsettled = self.outbox.start_anew();
        self.claims.start_anew(&unsettled);
        self.inbox_check.doubt();
        self.to_redo.extend(unsettled);
        // A founder is a newcomer now.
        let bootstrap_ms = self.config.bootstrap_ms.max(1000);
        self.repair = Self::new_repair(&Config { bootstrap_ms, ..self.config.clone() });
        // The successor as combiner has the unacknowledged messages.
        self.gathering = Gathering::default();
        self.share_watch = ShareWatch::default();
        self.unread.clear();
        self.log.abandon();
        if !self.log_check.is_done() {
            self.log_check.doubt();
        }
        if let Some(overlay) = &mut self.overlay {
            overlay.start_anew(&self.name, turn.now);
        }
        self.beat_at = None;
        self.has_told_complete = false;
        if self.is_awake {
            self.repair.wake(turn, &self.store);
        }
    }

    /// Whether nothing is unfinished here, or waited for by others.
    fn has_nothing_under_way(&self) -> bool {
        self.repair.is_complete()
            && self.repair.is_idle()
            && self.outbox.is_settled()
            && self.gathering.due().is_none()
            && self.log.first_message().is_none()
            && !self.log_check.is_urgent()
            && self.to_redo.is_empty()
            && self.corrections.due.is_none()
            && !self.collector.is_waiting()
            && self.claims.is_empty()
            && self.rejections.is_empty()
            && self.firing.is_idle()
            && !(self.inbox_check.is_pending() && self.triggers.has_unchecked())
            && (self.folding.probe.is_none() || !self.can_decide())
    }

    /// Ends a call: what the host has to do.
    fn effects(&mut self, turn: &mut Turn<'_>) -> Effects {
        self.plan_corrections(turn);
        self.run_programs(turn);
        if !self.frames.is_empty() {
            self.outage.note_publish(turn.now);
        }
        let next_tick = self.next_tick(turn.now);
        self.wants_call = next_tick.filter(|_| self.is_awake);
        let open = [self.gathering.first_message(), self.outbox.first_message(), self.log.first_message()];
        let done_with = open.into_iter().flatten().min().map_or(self.messages, |first| first - 1);
        Effects {
            frames: std::mem::take(&mut self.frames).into_iter().map(|frame| self.seal_frame(frame, turn)).collect(),
            next_tick,
            serve_anyone: self.is_awake && self.repair.is_complete(),
            quiet: !self.repair.is_suspicious()
                && self.beat_at.is_none()
                && self.has_nothing_under_way()
                && !self.views.are_behind()
                && !self.triggers.is_imminent(turn.now)
                && self.overlay.as_ref().is_none_or(|overlay| overlay.is_idle() && overlay.agrees()),
            started_anew: self.started_anew,
            replay: self.is_awake
                && (self.repair.wants_replay() || self.log.wants_replay() || self.log_check.wants_replay()),
            done_with,
        }
    }
}
