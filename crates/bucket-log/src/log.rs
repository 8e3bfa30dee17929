//! One replica's access to the log. It has at most one request for the head in flight.

mod access;
mod catching_up;
mod compaction;
mod replies;

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use dayfly_amqp::{BrokerOutcome, Route};
use dayfly_common::Rng;
use dayfly_driver::{FrameId, Now, StoreCondition};

use self::access::WriteAccess;
use self::catching_up::CatchUp;
use self::compaction::Compaction;
use crate::conditions::EtagForm;
use crate::contention::Contention;
use crate::copy::{SliceRequest, SnapshotKind};
use crate::head::{Head, LogLimits, count_within};
use crate::home::StoreKind;
use crate::object::{HEAD_KEY, ObjectRequest};
use crate::opening::Opening;

/// The arguments of `bucket.merge`.
#[derive(Debug, Default)]
pub struct LogBatch {
    /// Parts of a snapshot.
    pub parts: Vec<Vec<u8>>,
    /// Frames of the log.
    pub frames: Vec<Vec<u8>>,
    /// Set on the last batch of a read.
    pub end: Option<LogEnd>,
}

/// A read that has reached the end of the log.
#[derive(Clone, Copy, Debug)]
pub struct LogEnd {
    /// When the read began, in Unix milliseconds.
    pub read_at: u64,
    /// The time of the response on the store's clock.
    pub bucket_time: Option<u64>,
}

/// Why the log cannot be used.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogFailure {
    /// The bucket does not respond.
    Unreachable(String),
    /// The bucket rejects the requests, for example because of their credentials.
    Rejected(String),
    /// Continuing could lose data, so the replica must stop.
    Fatal(String),
}

/// What the host must do next. Handle each event before asking for another.
#[derive(Debug)]
pub enum LogEvent {
    /// Send this request, and pass its reply to [`BucketLog::complete`] with this id.
    Request(u64, ObjectRequest),
    /// Call `bucket.merge`.
    Merge(LogBatch),
    /// The replica has every frame that was confirmed before this time.
    Synced(Now),
    /// Report these outcomes to `outbox.settle`.
    Settled(Vec<(FrameId, BrokerOutcome)>),
    /// Pass this frame to `inbox.receive`.
    Returned(Vec<u8>),
    /// Take this snapshot, publish its frames, and pass its parts to [`BucketLog::snapshot`].
    Snapshot(SnapshotKind),
    /// Call `bucket.copy`, publish its frames, and pass its slice to [`BucketLog::copied`].
    Copy(SliceRequest),
    /// Call `bucket.discard`.
    Discard,
    /// The unsettled frames have been dropped, and may or may not be in the log.
    Failed(LogFailure),
    /// Log this warning.
    Warning(String),
}

/// The database that a replica has read, and the version of its latest head.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogIdentity {
    database: u64,
    version: u64,
}

/// A request for the head.
#[derive(Clone, Copy, Debug)]
struct Exchange {
    /// The id of the request.
    id: u64,
    began: Now,
    /// How many probes had been published by then.
    probes: usize,
    date_ms: Option<u64>,
}

#[derive(Debug)]
enum Purpose {
    Open,
    Check,
    Read(Exchange),
    /// Holds the new head, and the number of queued frames that it settles.
    Write(Exchange, Box<Head>, usize),
    Fetch(String),
    Compact,
    /// The record of a snapshot's upload, whose outcome does not matter.
    Record,
}

impl Purpose {
    /// Returns whether no request for the head may run beside this one.
    fn is_exclusive(&self) -> bool {
        !matches!(self, Self::Fetch(_) | Self::Compact | Self::Record)
    }
}

#[derive(Debug)]
struct QueuedFrame {
    /// `None` for a slice of a copy, whose outcome the replica does not await.
    id: Option<FrameId>,
    body: Vec<u8>,
    /// Whether it is appended to the log, as opposed to returned to the replica.
    is_logged: bool,
}

/// The state machine that reads, appends to and compacts the log.
#[derive(Debug)]
pub struct BucketLog {
    /// The kind of store. Set it before the first read.
    pub store: StoreKind,
    limits: LogLimits,
    rng: Rng,
    opening: Opening,
    identity: Option<LogIdentity>,
    access: WriteAccess,
    /// Whether the replica has published a write since it loaded its state.
    has_published_writes: bool,
    /// The head whose frames the replica has, and its ETag.
    head: Option<(Head, String)>,
    /// When that head was last found to be current. `None` if it is probably not.
    synced_at: Option<Duration>,
    /// Whether the store has reported that the head has another ETag.
    is_replaced: bool,
    /// The head of a write that got no response since the last read.
    in_doubt: Option<Box<Head>>,
    /// A read must begin at or after this time.
    wanted: Option<Duration>,
    catch_up: CatchUp,
    queue: VecDeque<QueuedFrame>,
    probes: Vec<(FrameId, Vec<u8>)>,
    /// The outcomes that have not been reported yet.
    settled: Vec<(FrameId, BrokerOutcome)>,
    compaction: Compaction,
    contention: Contention,
    pending: BTreeMap<u64, Purpose>,
    last_id: u64,
    failures: u32,
    /// How many reads in a row have shown damage, which a stale response may only feign.
    suspect_reads: u32,
    /// Since when the requests for the head have been without a response.
    silent_since: Option<Duration>,
    retry_at: Duration,
    has_stopped: bool,
    events: VecDeque<LogEvent>,
}

impl BucketLog {
    /// Creates a log that has read nothing. With an `identity`, it accepts only that database.
    pub fn new(limits: LogLimits, identity: Option<LogIdentity>, seed: u64) -> Self {
        Self {
            store: StoreKind::default(),
            limits,
            rng: Rng::new(seed),
            opening: Opening::default(),
            identity,
            access: WriteAccess::new(EtagForm::default()),
            has_published_writes: false,
            head: None,
            synced_at: None,
            is_replaced: false,
            in_doubt: None,
            wanted: None,
            catch_up: CatchUp::default(),
            queue: VecDeque::new(),
            probes: Vec::new(),
            settled: Vec::new(),
            compaction: Compaction::default(),
            contention: Contention::default(),
            pending: BTreeMap::new(),
            last_id: 0,
            failures: 0,
            suspect_reads: 0,
            silent_since: None,
            retry_at: Duration::ZERO,
            has_stopped: false,
            events: VecDeque::new(),
        }
    }

    /// Returns the database that has been read.
    pub fn identity(&self) -> Option<LogIdentity> {
        self.identity
    }

    /// Returns how many frames of the log have been read.
    pub fn position(&self) -> u64 {
        self.head.as_ref().map_or(0, |(head, _)| head.end())
    }

    /// Returns whether writes have been losing to those of other replicas for a long time.
    pub fn is_overloaded(&self) -> bool {
        self.contention.is_overloaded()
    }

    /// Returns until when a late write is due to lost races, on the monotonic clock. This outlasts
    /// the commit, whose confirm may wait for a compaction, and a freeze.
    pub fn contended_until(&self) -> Duration {
        self.contention.delays_until
    }

    /// Returns how the store has responded lately.
    pub fn condition(&self) -> StoreCondition {
        StoreCondition {
            silent_since: self.silent_since,
            throttling: self.contention.throttling.clone(),
            write_rejection: self.access.rejection.as_ref().map(|(reason, _)| reason.clone()),
            check_after: self.access.check_after(),
            snapshot_requests: self.compaction.requests(),
        }
    }

    /// Asks for a read that begins at or after `since`, on the monotonic clock.
    pub fn read(&mut self, since: Duration) {
        self.wanted = self.wanted.max(Some(since).filter(|since| self.synced_at < Some(*since)));
    }

    /// Takes a frame of the replica. `wit/bucket.wit` defines the routes.
    pub fn publish<N>(&mut self, id: FrameId, route: &Route<N>, body: Vec<u8>) {
        self.has_published_writes |= matches!(route, Route::Everyone);
        match route {
            Route::One(_) => self.probes.push((id, body)),
            // A read-only replica keeps its corrections to itself, and fires no trigger.
            _ if self.access.rejection.is_some() => self.settled.push((id, BrokerOutcome::Confirmed)),
            Route::Everyone => self.queue.push_back(QueuedFrame { id: Some(id), body, is_logged: true }),
            Route::Anyone | Route::Combiner => {
                self.queue.push_back(QueuedFrame { id: Some(id), body, is_logged: false })
            }
            Route::Log => self.compaction.requested.push(id),
        }
    }

    /// Drops the unsettled frames and the request for the head, before a freeze.
    pub fn pause(&mut self) {
        if self.has_writes() {
            self.synced_at = None;
        }
        self.pause_compaction();
        self.pending.retain(|_, purpose| !purpose.is_exclusive());
        self.queue.clear();
        self.probes.clear();
        self.settled.clear();
        self.contention.give_up();
        (self.wanted, self.in_doubt, self.catch_up.target, self.failures) = (None, None, None, 0);
        (self.silent_since, self.access.is_check_wanted) = (None, false);
    }

    /// Begins again at the snapshot, because the replica has discarded its state.
    pub fn reset(&mut self) {
        let fresh = Self::new(self.limits, self.identity, self.rng.next_u64());
        let Self { store, last_id, has_stopped, access, .. } = std::mem::replace(self, fresh);
        (self.store, self.last_id, self.has_stopped, self.access) = (store, last_id, has_stopped, access);
    }

    /// Returns the next event, or `None` until a reply arrives or [`Self::due`].
    pub fn next(&mut self, now: Now) -> Option<LogEvent> {
        if self.events.is_empty() && !self.has_stopped {
            if self.returns_frame() {
                self.settle_queued(0);
            }
            self.advance_compaction();
            if !self.settled.is_empty() && self.compaction.holds_until().is_none_or(|at| at <= now.steady) {
                self.events.push_back(LogEvent::Settled(std::mem::take(&mut self.settled)));
            }
            if self.events.is_empty() && self.request_due().is_some_and(|at| at <= now.steady) {
                self.send_next(now);
            }
        }
        self.events.pop_front()
    }

    /// Returns when to call [`Self::next`] again, on the monotonic clock.
    pub fn due(&self) -> Option<Duration> {
        let settles = (!self.settled.is_empty()).then(|| self.compaction.holds_until().unwrap_or_default());
        let at_once = (self.returns_frame() || !self.events.is_empty()).then_some(Duration::ZERO);
        [at_once, settles, self.request_due()].into_iter().flatten().min().filter(|_| !self.has_stopped)
    }

    /// Returns whether the next queued frame goes back to the replica. It asks to fire a trigger,
    /// so the replica must be able to record that.
    fn returns_frame(&self) -> bool {
        self.queue.front().is_some_and(|it| !it.is_logged) && self.access.check.has_passed()
    }

    fn must_read(&self) -> bool {
        self.wanted.is_some() || !self.probes.is_empty()
    }

    fn has_writes(&self) -> bool {
        !self.queue.is_empty() || self.compaction.is_uploaded()
    }

    /// Returns whether there is something to write, and room for it.
    fn can_write(&self) -> bool {
        self.has_writes() && (!self.is_head_full() || self.compaction.is_uploaded())
    }

    fn is_head_full(&self) -> bool {
        self.head.as_ref().is_some_and(|(head, _)| head.frame_bytes() >= self.limits.full_bytes())
    }

    fn request_due(&self) -> Option<Duration> {
        if self.pending.values().any(Purpose::is_exclusive) || self.catch_up.target.is_some() {
            return None;
        }
        let must_write = self.can_write() || self.access.is_check_wanted;
        let at = if self.must_read() { Some(Duration::ZERO) } else { must_write.then_some(self.contention.write_at) };
        Some(at?.max(self.retry_at))
    }

    fn send_next(&mut self, now: Now) {
        self.silent_since.get_or_insert(now.steady);
        if self.identity.is_none() {
            let request = self.opening.request(self.rng.next_u64());
            return self.send(Purpose::Open, request);
        }
        let exchange = Exchange { id: self.last_id + 1, began: now, probes: self.probes.len(), date_ms: None };
        let is_current = self.synced_at.is_some_and(|at| at >= self.contention.read_at);
        let writes = self.can_write() && self.contention.write_at <= now.steady && is_current;
        let checks = writes || (self.access.is_check_wanted && !self.must_read());
        match (self.access.check.request().filter(|_| checks), self.head.as_ref().filter(|_| writes).cloned()) {
            (Some(request), _) => self.send(Purpose::Check, request),
            (None, Some((head, etag))) => self.write_head(exchange, head, &etag),
            (None, None) => {
                let known = self.head.as_ref().map(|(_, etag)| etag.clone());
                self.send(Purpose::Read(exchange), ObjectRequest::Get { key: HEAD_KEY.to_owned(), known, bytes: 0 });
            }
        }
    }

    fn write_head(&mut self, exchange: Exchange, mut head: Head, etag: &str) {
        let sizes = self.queue.iter().map(|it| it.body.len() as u64);
        let count = count_within(sizes, self.limits.full_bytes()).max(1).min(self.queue.len());
        self.compaction.adopt(&mut head, count, self.limits);
        self.queue.iter().take(count).filter(|it| it.is_logged).for_each(|it| head.append(&it.body));
        head.version += 1;
        let request = ObjectRequest::Put(HEAD_KEY.to_owned(), head.encode(), self.access.form.condition(etag));
        self.send(Purpose::Write(exchange, Box::new(head), count), request);
    }

    fn send(&mut self, purpose: Purpose, request: ObjectRequest) {
        self.last_id += 1;
        self.pending.insert(self.last_id, purpose);
        self.events.push_back(LogEvent::Request(self.last_id, request));
    }

    fn set_head(&mut self, head: Head, etag: String) {
        self.identity = Some(LogIdentity { database: head.database, version: head.version });
        self.head = Some((head, etag));
    }

    /// Reports that the head was current during `exchange`. `last` completes the replica's state.
    fn finish_exchange(&mut self, Exchange { began, probes, date_ms, .. }: Exchange, last: LogBatch) {
        let end = LogEnd { read_at: began.wall.as_millis() as u64, bucket_time: date_ms };
        self.events.extend([LogEvent::Merge(LogBatch { end: Some(end), ..last }), LogEvent::Synced(began)]);
        (self.synced_at, self.suspect_reads) = (Some(began.steady), 0);
        self.wanted.take_if(|since| *since <= began.steady);
        if !self.has_writes() {
            self.failures = 0;
        }
        for (id, body) in self.probes.drain(..probes) {
            self.settled.push((id, BrokerOutcome::Confirmed));
            self.events.push_back(LogEvent::Returned(body));
        }
    }

    /// Settles the first `count` queued frames, and those after them that only return.
    fn settle_queued(&mut self, count: usize) {
        let count = count + self.queue.iter().skip(count).take_while(|it| !it.is_logged).count();
        self.compaction.note_settled(count);
        for QueuedFrame { id, body, is_logged } in self.queue.drain(..count) {
            self.settled.extend(id.map(|id| (id, BrokerOutcome::Confirmed)));
            self.events.extend((!is_logged).then_some(LogEvent::Returned(body)));
        }
    }
}
