//! Writes snapshots to the broker log. The log holds all broadcast frames up to a size limit and
//! then drops the oldest, so the full state is appended periodically to cover them.
//!
//! The broker stores more than the body of each message, and the frames of idle replicas are mostly
//! overhead. The size estimate therefore includes this overhead, and the last snapshot itself,
//! which must stay in the log until the next one is complete.
//!
//! A snapshot must contain everything that the broker will drop. The replica that writes it may
//! have missed frames, so it replays the log first.
//!
//! A new replica reads the log from the latest snapshot. Snapshots are therefore also written when
//! the log has grown by a few times the state's size, so that a cold start costs what the state
//! does.
//!
//! Replicas may be too short-lived to observe all log growth since the last snapshot, so they
//! gossip a running estimate. When a snapshot is due, any replica requests it from the combiner.
//! The request stays in the queue until the snapshot is confirmed, so another replica takes over if
//! the combiner dies or cannot read the log. A combiner without a log would ignore the request, so
//! beside such a peer a replica writes the snapshot itself.

use std::collections::BTreeMap;

use crate::effect::{FrameId, PublishOutcome, Receipt};
use crate::store::{DotRange, DotRanges, StatePiece, Store};
use crate::time::{Timestamp, Turn};
pub use crate::wire::frame::LogGrowth;

/// The maximum number of snapshot pieces that may await a broker confirm.
const UNSETTLED_MAX: usize = 8;
/// An upper bound on the broker's overhead per log message. RabbitMQ streams were measured at 210
/// bytes in 3.10 and 170 in 4.0.
const MESSAGE_BYTES: u64 = 256;
/// A snapshot's own size counts towards the log growth that makes the next snapshot due, but only
/// up to `1 / SNAPSHOT_DIVISOR` of the log's capacity. Without this cap, each snapshot in a small
/// log would make the next one due immediately. The cap is never reached with the recommended log
/// size (`log-bytes` in `wit/lifecycle.wit`).
const SNAPSHOT_DIVISOR: u64 = 8;
/// A snapshot is due at the latest when a quarter of the log's capacity has been written since the
/// last one, and urgent at half.
const DUE_DIVISOR: u64 = 4;
const URGENT_DIVISOR: u64 = 2;
/// It is due earlier, once the growth exceeds `GROWTH_MIN_BYTES` plus `GROWTH_STATES` times the
/// store's memory. The growth includes the last snapshot, which is smaller than that memory.
const GROWTH_MIN_BYTES: u64 = 256 << 10;
const GROWTH_STATES: u64 = 3;
/// The maximum random delay before a non-urgent snapshot request, which lets another replica send
/// it first.
const REQUEST_JITTER_MS: u64 = 1_000;
/// The delay before a snapshot request is repeated.
const REQUEST_RETRY_MS: u64 = 10_000;
/// The delay before a snapshot continues after a piece failed to publish.
const RETRY_MS: u64 = 1_000;
/// The longest time for which a replica that could not replay the log begins no snapshot.
const DECLINE_MAX_MS: u64 = 60_000;

/// This replica's estimate of the broker log's growth, and the snapshot that it is writing.
#[derive(Debug)]
pub struct BrokerLog {
    /// The capacity of the log in bytes, or 0 if the log is disabled.
    bound_bytes: u64,
    /// Whether a peer's frames show that it uses a broker log.
    is_used_by_peers: bool,
    /// Whether, since this replica's last snapshot, a peer's frames have shown that it has no log.
    has_peer_without_log: bool,
    mark: LogGrowth,
    /// The memory of this replica's store, or `None` until it has the whole database.
    state_bytes: Option<u64>,
    /// The log space that was replayed for this replica's latest snapshot.
    replayed_bytes: u64,
    request_at: Option<Timestamp>,
    has_requested: bool,
    writing: Option<SnapshotProgress>,
    /// How many replays in a row have ended with a lost connection.
    failed_replays: u32,
    /// Until when no snapshot begins, after such a replay.
    declines_until: Timestamp,
    /// How many snapshots this replica has written.
    pub written: u64,
}

/// The progress of a snapshot that this replica is writing.
#[derive(Debug)]
struct SnapshotProgress {
    request: SnapshotRequest,
    began: Timestamp,
    /// Whether the log has been replayed since the snapshot was requested, so that the local state
    /// includes every logged write.
    has_read: bool,
    /// The bytes logged between the previous snapshot and the start of this one. The broker can
    /// safely drop them once this snapshot is complete.
    covered_bytes: u64,
    /// The log space that the snapshot's pieces take, including resent ones.
    written_bytes: u64,
    /// The part of `written_bytes` that the gossiped growth already includes.
    counted_bytes: u64,
    rest: DotRanges,
    /// The dot range of each piece that the broker has not confirmed yet.
    unsettled: BTreeMap<FrameId, DotRange>,
    /// The earliest time for the next piece, used to back off after a failed publish.
    not_before: Timestamp,
}

/// The request for which a snapshot is being written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SnapshotRequest {
    /// The replica began the snapshot by itself.
    Absent,
    /// The replica holds the received message with this number.
    Held(u64),
    /// A freeze has returned the request to the broker. Several short-lived replicas may each have
    /// begun a snapshot for it, so only the one that holds the request writes.
    Returned,
}

impl SnapshotProgress {
    fn can_send_piece(&self) -> bool {
        self.has_read && self.request != SnapshotRequest::Returned && self.unsettled.len() < UNSETTLED_MAX
    }

    fn message(&self) -> Option<u64> {
        match self.request {
            SnapshotRequest::Held(message) => Some(message),
            SnapshotRequest::Absent | SnapshotRequest::Returned => None,
        }
    }
}

impl BrokerLog {
    /// Creates the state for a log with a capacity of `bound_bytes`. 0 disables the log.
    pub fn new(bound_bytes: u64) -> Self {
        Self {
            bound_bytes,
            is_used_by_peers: false,
            has_peer_without_log: false,
            mark: LogGrowth::default(),
            state_bytes: None,
            replayed_bytes: 0,
            request_at: None,
            has_requested: false,
            writing: None,
            failed_replays: 0,
            declines_until: Timestamp(0),
            written: 0,
        }
    }

    /// Restores the state when the replica moves to a fresh WebAssembly instance. `is_kept` is the
    /// previous instance's [`Self::is_kept`].
    pub fn resumed(bound_bytes: u64, mark: LogGrowth, is_kept: bool, written: u64) -> Self {
        Self { is_used_by_peers: is_kept, mark, written, ..Self::new(bound_bytes) }
    }

    /// Returns the latest snapshot id and the bytes logged since that snapshot, which are gossiped
    /// in frame headers.
    pub fn mark(&self) -> LogGrowth {
        self.mark
    }

    /// Returns whether broadcasts are stored in the broker log. If so, they must not abbreviate
    /// writer ids, since a new replica that replays the log could not expand them.
    pub fn is_kept(&self) -> bool {
        self.bound_bytes > 0 || self.is_used_by_peers
    }

    /// Merges the log growth that a peer has gossiped.
    pub fn merge(&mut self, mark: LogGrowth) {
        self.is_used_by_peers |= mark != LogGrowth::default();
        if self.bound_bytes > 0 {
            // The peer has taken over a snapshot that a freeze interrupted here.
            self.writing.take_if(|writing| writing.message().is_none() && mark.snapshot > self.mark.snapshot);
            self.mark = self.mark.max(mark);
        }
    }

    /// Records that a peer with the whole database runs without a log, as in a cluster that is
    /// gaining one. The log then lacks the earlier writes until its first snapshot.
    pub fn note_peer_without_log(&mut self, now: Timestamp) {
        self.has_peer_without_log = true;
        if self.bound_bytes > 0 && self.mark.snapshot == 0 {
            self.make_due();
            self.hasten_request(now);
        }
    }

    /// Returns whether the combiner may be a replica that ignores snapshot requests.
    pub fn may_be_ignored(&self) -> bool {
        self.has_peer_without_log
    }

    /// Accounts for a broadcast message of `bytes` that was appended to the log.
    pub fn grow(&mut self, bytes: usize) {
        if self.bound_bytes > 0 {
            self.mark.bytes += bytes as u64 + MESSAGE_BYTES;
        }
    }

    /// Makes a snapshot due, however little the log has grown.
    pub fn make_due(&mut self) {
        self.mark.bytes = self.mark.bytes.max(self.bound_bytes / DUE_DIVISOR + 1);
    }

    /// Records the memory of the store, which has the whole database.
    pub fn note_state(&mut self, bytes: usize) {
        self.state_bytes = Some(bytes as u64);
    }

    /// Accounts for a message of `bytes` that was replayed.
    pub fn note_replayed(&mut self, bytes: usize) {
        if self.wants_replay() {
            self.replayed_bytes += bytes as u64 + MESSAGE_BYTES;
        }
    }

    fn is_due(&self) -> bool {
        let for_cold_starts = self.state_bytes.map_or(u64::MAX, |bytes| GROWTH_MIN_BYTES + GROWTH_STATES * bytes);
        // A host that cannot skip to a snapshot replays the whole log for each one.
        let worthwhile = for_cold_starts.max(self.replayed_bytes / DUE_DIVISOR);
        self.bound_bytes > 0 && self.mark.bytes > worthwhile.min(self.bound_bytes / DUE_DIVISOR)
    }

    /// Returns whether writes must be rejected until the next snapshot, because the broker could
    /// drop frames that no snapshot covers. The limit is three quarters of the capacity, which
    /// leaves room for messages in flight and for the snapshot.
    pub fn is_full(&self) -> bool {
        self.bound_bytes > 0 && self.mark.bytes > self.bound_bytes / 4 * 3
    }

    /// Returns when [`Self::poll_request`] or [`Self::next_piece`] next has work to do.
    pub fn due(&self) -> Option<Timestamp> {
        match self.running_snapshot() {
            Some(writing) => (writing.can_send_piece() && !writing.rest.is_empty()).then_some(writing.not_before),
            None => self.is_due().then_some(self.request_at.unwrap_or(Timestamp(0))),
        }
    }

    /// Returns the unfinished snapshot, unless it waits for its request.
    fn running_snapshot(&self) -> Option<&SnapshotProgress> {
        self.writing.as_ref().filter(|writing| writing.request != SnapshotRequest::Returned)
    }

    /// Returns whether to request a snapshot from the combiner now, and schedules the next request.
    pub fn poll_request(&mut self, turn: &mut Turn<'_>) -> bool {
        if !self.is_due() || self.running_snapshot().is_some() {
            (self.request_at, self.has_requested) = (None, false);
            return false;
        }
        match self.request_at {
            None => {
                let is_urgent = self.mark.bytes > self.bound_bytes / URGENT_DIVISOR;
                let wait_ms = if is_urgent { REQUEST_RETRY_MS } else { (turn.chance)() % REQUEST_JITTER_MS };
                self.request_at = Some(turn.now.plus_ms(wait_ms));
                self.has_requested = is_urgent;
                is_urgent
            }
            Some(at) if at <= turn.now => {
                (self.request_at, self.has_requested) = (Some(turn.now.plus_ms(REQUEST_RETRY_MS)), true);
                true
            }
            Some(_) => false,
        }
    }

    /// Ends the random delay of the first request, which a short invocation would never outlast.
    pub fn hasten_request(&mut self, now: Timestamp) {
        if !self.has_requested {
            self.request_at = Some(now);
        }
    }

    /// Starts a snapshot if one is due. `message` is the number of the received request, if any.
    pub fn begin(&mut self, message: Option<u64>, now: Timestamp) {
        let request = message.map_or(SnapshotRequest::Absent, SnapshotRequest::Held);
        if let Some(writing) = &mut self.writing {
            writing.request = writing.message().map_or(request, SnapshotRequest::Held);
        } else if self.is_due() && self.declines_until <= now {
            self.replayed_bytes = 0;
            self.writing = Some(SnapshotProgress {
                request,
                began: now,
                has_read: false,
                covered_bytes: self.mark.bytes,
                written_bytes: 0,
                counted_bytes: 0,
                rest: DotRanges::all(),
                unsettled: BTreeMap::new(),
                not_before: now,
            });
        }
    }

    /// Returns whether the log must be replayed before the snapshot can be written.
    pub fn wants_replay(&self) -> bool {
        self.writing.as_ref().is_some_and(|writing| !writing.has_read)
    }

    /// Records that the log has been replayed to its end. The host makes later readers start
    /// there, so pieces that were sent before are sent again.
    pub fn end_replay(&mut self) {
        self.failed_replays = 0;
        if let Some(writing) = &mut self.writing {
            (writing.has_read, writing.rest, writing.unsettled) = (true, DotRanges::all(), BTreeMap::new());
        }
    }

    /// Abandons a snapshot whose replay has ended with a lost connection. A host drops its
    /// connection if the broker rejects the read, so the next attempt must not follow at once.
    pub fn fail_replay(&mut self, now: Timestamp) {
        if self.writing.take_if(|writing| !writing.has_read).is_some() {
            // The broker redelivers the request, which a single failure is no reason to decline.
            let pause_ms = RETRY_MS.saturating_mul(2_u64.saturating_pow(self.failed_replays) - 1);
            self.declines_until = now.plus_ms(pause_ms.min(DECLINE_MAX_MS));
            self.failed_replays += 1;
        }
    }

    /// Releases the snapshot request before a freeze, so that another replica can take over. The
    /// pieces sent so far stay valid, and this replica continues after them if the request returns.
    pub fn pause(&mut self, now: Timestamp) {
        self.writing.take_if(|writing| !writing.has_read);
        let Some(writing) = &mut self.writing else { return };
        if writing.message().is_some() {
            writing.request = SnapshotRequest::Returned;
            // The broker still has the request, so it need not be repeated at once.
            (self.request_at, self.has_requested) = (Some(now.plus_ms(REQUEST_RETRY_MS)), true);
        }
        // The snapshot may never be finished, but its pieces take space in the log.
        self.mark.bytes += writing.written_bytes - writing.counted_bytes;
        writing.counted_bytes = writing.written_bytes;
    }

    /// Returns whether this replica has an unfinished snapshot.
    pub fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    /// Abandons the current snapshot. The replica that next consumes the request writes it instead.
    pub fn abandon(&mut self) {
        self.writing = None;
    }

    /// Returns the number of the broker message that requested the current snapshot. The message
    /// must stay unacknowledged until the snapshot is complete, so that the broker redelivers it if
    /// this replica dies.
    pub fn first_message(&self) -> Option<u64> {
        self.writing.as_ref()?.message()
    }

    /// Returns the next snapshot piece to send, or `None` if there is none or it has to wait.
    pub fn next_piece(&mut self, store: &Store, fill_bytes: usize, now: Timestamp) -> Option<StatePiece> {
        let writing = self.writing.as_mut().filter(|writing| writing.can_send_piece() && writing.not_before <= now)?;
        let range = writing.rest.iter().next_back()?;
        let piece = store.walk_down(range, None, fill_bytes).next()?;
        writing.rest.remove(piece.covers);
        Some(piece)
    }

    /// Records the frame in which a snapshot piece was sent.
    pub fn sent(&mut self, frame: FrameId, bytes: usize, covers: DotRange) {
        if let Some(writing) = &mut self.writing {
            writing.written_bytes += bytes as u64 + MESSAGE_BYTES;
            writing.unsettled.insert(frame, covers);
        }
    }

    /// Handles a publish outcome, and returns whether it completed the snapshot.
    pub fn settle(&mut self, receipt: Receipt, now: Timestamp) -> bool {
        let Some(writing) = &mut self.writing else { return false };
        let Some(range) = writing.unsettled.remove(&receipt.id) else { return false };
        match receipt.verdict {
            PublishOutcome::Confirmed => {}
            PublishOutcome::Failed => {
                writing.rest.insert(range);
                writing.not_before = now.plus_ms(RETRY_MS);
            }
            PublishOutcome::Unroutable => {
                // The broker has no log, despite the configuration. Abandon the snapshot until the
                // next request.
                self.writing = None;
                return false;
            }
        }
        if !writing.unsettled.is_empty() || !writing.rest.is_empty() {
            return false;
        }
        let own_bytes = writing.written_bytes.min(self.bound_bytes / SNAPSHOT_DIVISOR);
        let bytes = self.mark.bytes.saturating_sub(writing.covered_bytes + writing.counted_bytes) + own_bytes;
        // Make the snapshot id exceed all earlier ones, even if clocks differ.
        self.mark = LogGrowth { snapshot: writing.began.0.max(self.mark.snapshot + 1), bytes };
        self.writing = None;
        (self.request_at, self.has_requested, self.has_peer_without_log) = (None, false, false);
        self.written += 1;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::dot::WriterId;
    use crate::store::Write;
    use crate::values::cell::{Cell, DataType};

    const BOUND: u64 = 16 << 20;
    const DUE: usize = (BOUND / DUE_DIVISOR) as usize;

    fn at<T>(now_ms: u64, act: impl FnOnce(&mut Turn<'_>) -> T) -> T {
        act(&mut Turn { now: Timestamp(now_ms), chance: &mut || 7 })
    }

    fn state() -> Store {
        let mut store = Store::new();
        for number in 0..3_000_u32 {
            let mut write = Write::begin(&mut store, WriterId(1), usize::MAX);
            let cell = Cell::of_key(&format!("key {number}"), DataType::LwwRegister);
            write.put(&cell, &number.to_be_bytes()).expect("there is room");
            write.commit();
        }
        store
    }

    #[test]
    fn snapshot_is_requested_once_at_a_quarter() {
        let mut log = BrokerLog::new(BOUND);
        log.grow(DUE - MESSAGE_BYTES as usize);
        assert!(!at(0, |turn| log.poll_request(turn)) && log.due().is_none());
        log.grow(1);
        assert_eq!(log.due(), Some(Timestamp(0)));
        assert!(!at(0, |turn| log.poll_request(turn)), "the request is delayed by jitter");
        assert_eq!(log.due(), Some(Timestamp(7)));
        assert!(at(7, |turn| log.poll_request(turn)));
        assert!(!at(8, |turn| log.poll_request(turn)));
        log.merge(LogGrowth { snapshot: 5, bytes: 0 });
        assert_eq!(log.due(), None, "a peer has written a snapshot");
    }

    #[test]
    fn urgent_request_is_immediate_and_full_log_blocks_writes() {
        let mut log = BrokerLog::new(BOUND);
        log.grow(2 * DUE);
        assert!(at(0, |turn| log.poll_request(turn)));
        assert!(!log.is_full());
        log.grow(DUE);
        assert!(log.is_full());
        log.merge(LogGrowth { snapshot: 5, bytes: 0 });
        assert!(!log.is_full(), "a snapshot makes room");
    }

    #[test]
    fn growth_includes_broker_overhead_of_heartbeats() {
        // The measured overhead per message in a RabbitMQ 3.10 stream.
        const STORED_BYTES: usize = 210;
        const HEARTBEAT_BYTES: usize = 60;
        let mut log = BrokerLog::new(BOUND);
        let mut stored = 0;
        while !log.is_due() {
            log.grow(HEARTBEAT_BYTES);
            stored += HEARTBEAT_BYTES + STORED_BYTES;
        }
        assert!(stored <= DUE, "{stored} bytes are stored when a snapshot is due at {DUE}");
    }

    #[test]
    fn large_snapshot_does_not_make_next_due_immediately() {
        let mut log = BrokerLog::new(BOUND);
        log.grow(DUE + 1);
        log.begin(Some(1), Timestamp(5));
        log.end_replay();
        let piece = log.next_piece(&state(), usize::MAX, Timestamp(5)).expect("there is room");
        log.sent(FrameId(1), BOUND as usize, piece.covers);
        while let Some(piece) = log.next_piece(&state(), usize::MAX, Timestamp(5)) {
            log.sent(FrameId(2), 0, piece.covers);
        }
        log.settle(Receipt { id: FrameId(2), verdict: PublishOutcome::Confirmed }, Timestamp(5));
        log.settle(Receipt { id: FrameId(1), verdict: PublishOutcome::Confirmed }, Timestamp(5));
        assert_eq!((log.written, log.is_due()), (1, false));
        log.grow(DUE / 2);
        assert!(log.is_due());
    }

    #[test]
    fn without_a_log_nothing_is_counted() {
        let mut log = BrokerLog::new(0);
        log.grow(1 << 40);
        log.merge(LogGrowth { snapshot: 1, bytes: u64::MAX });
        assert_eq!((log.mark(), log.due()), (LogGrowth::default(), None));
        log.begin(Some(1), Timestamp(0));
        assert_eq!(log.first_message(), None);
    }

    #[test]
    fn snapshot_is_complete_despite_failed_pieces() {
        let store = state();
        let mut log = BrokerLog::new(BOUND);
        log.grow(DUE + 1);
        log.begin(Some(3), Timestamp(1_000));
        log.grow(50);
        const PIECE_BYTES: usize = 100;
        assert_eq!(log.first_message(), Some(3));
        assert!(log.wants_replay() && log.next_piece(&store, 4_096, Timestamp(1_000)).is_none());
        log.end_replay();
        let (mut now, mut id, mut failures, mut read) = (1_000, 0, 0, Store::new());
        'writing: loop {
            let mut sent = Vec::new();
            while let Some(piece) = log.next_piece(&store, 4_096, Timestamp(now)) {
                id += 1;
                log.sent(FrameId(id), PIECE_BYTES, piece.covers);
                sent.push((FrameId(id), piece.chunk));
            }
            assert!((1..=UNSETTLED_MAX).contains(&sent.len()), "{} at once", sent.len());
            for (id, chunk) in sent {
                // Every third publish fails.
                let fails = id.0 % 3 == 0;
                failures += usize::from(fails);
                let outcome = if fails { PublishOutcome::Failed } else { PublishOutcome::Confirmed };
                if !fails {
                    read.join(&chunk);
                }
                if log.settle(Receipt { id, verdict: outcome }, Timestamp(now)) {
                    break 'writing;
                }
            }
            now += RETRY_MS;
        }
        assert!(failures > 1);
        assert_eq!(read.root(), store.root());
        let bytes = 50 + MESSAGE_BYTES + id * (PIECE_BYTES as u64 + MESSAGE_BYTES);
        assert_eq!(
            log.mark(),
            LogGrowth { snapshot: 1_000, bytes },
            "the growth includes later frames and the snapshot itself"
        );
        assert_eq!((log.first_message(), log.written), (None, 1));
    }

    #[test]
    fn snapshot_of_a_small_state_is_due_early_and_requested_before_a_freeze() {
        let mut log = BrokerLog::new(BOUND);
        log.grow(300 << 10);
        log.note_state(100 << 10);
        assert_eq!(log.due(), None);
        log.note_state(1 << 10);
        assert!(!at(0, |turn| log.poll_request(turn)));
        for (now, is_sent) in [(1, true), (2, false)] {
            log.hasten_request(Timestamp(now));
            assert_eq!(at(now, |turn| log.poll_request(turn)), is_sent);
        }
    }

    #[test]
    fn paused_snapshot_continues_unless_a_peer_has_written_one() {
        let (store, mut log) = (state(), BrokerLog::new(BOUND));
        log.grow(DUE + 1);
        log.begin(Some(1), Timestamp(0));
        log.end_replay();
        let first = log.next_piece(&store, 4_096, Timestamp(0)).expect("there is room").covers;
        log.pause(Timestamp(0));
        assert_eq!(log.first_message(), None);
        assert!(log.next_piece(&store, 4_096, Timestamp(0)).is_none(), "a peer may hold the request");
        log.begin(Some(2), Timestamp(0));
        assert!(log.next_piece(&store, 4_096, Timestamp(0)).is_some_and(|piece| piece.covers != first));
        log.end_replay();
        assert!(log.next_piece(&store, 4_096, Timestamp(0)).is_some_and(|piece| piece.covers == first));
        log.pause(Timestamp(0));
        log.merge(LogGrowth { snapshot: 5, bytes: 0 });
        assert!(!log.is_writing());
    }

    #[test]
    fn paused_snapshot_counts_its_pieces_once_and_repeats_a_lost_request() {
        let (store, mut log) = (state(), BrokerLog::new(BOUND));
        log.grow(DUE + 1);
        let before = log.mark().bytes;
        log.begin(Some(1), Timestamp(0));
        log.end_replay();
        let piece = log.next_piece(&store, usize::MAX, Timestamp(0)).expect("there is room");
        log.sent(FrameId(1), 1_000, piece.covers);
        for _ in 0..2 {
            log.pause(Timestamp(0));
            assert_eq!(log.mark().bytes, before + 1_000 + MESSAGE_BYTES);
        }
        assert!(!at(REQUEST_RETRY_MS - 1, |turn| log.poll_request(turn)));
        assert!(at(REQUEST_RETRY_MS, |turn| log.poll_request(turn)));
        assert!(log.settle(Receipt { id: FrameId(1), verdict: PublishOutcome::Confirmed }, Timestamp(0)));
        assert_eq!(log.mark().bytes, 1_000 + MESSAGE_BYTES);
    }

    #[test]
    fn repeated_failures_to_replay_leave_the_request_to_a_peer() {
        let mut log = BrokerLog::new(BOUND);
        log.grow(DUE + 1);
        for message in [1, 2] {
            log.begin(Some(message), Timestamp(0));
            assert_eq!(log.first_message(), Some(message));
            log.fail_replay(Timestamp(0));
        }
        log.begin(Some(3), Timestamp(RETRY_MS - 1));
        assert_eq!(log.first_message(), None);
        log.begin(Some(4), Timestamp(RETRY_MS));
        assert_eq!(log.first_message(), Some(4));
    }

    #[test]
    fn peer_without_a_log_makes_only_the_first_snapshot_due() {
        let mut log = BrokerLog::new(BOUND);
        log.note_peer_without_log(Timestamp(0));
        assert!(log.is_due() && log.may_be_ignored());
        log.merge(LogGrowth { snapshot: 5, bytes: 0 });
        log.note_peer_without_log(Timestamp(1));
        assert!(!log.is_due());
    }

    #[test]
    fn a_broker_without_a_log_ends_the_snapshot() {
        let mut log = BrokerLog::new(BOUND);
        log.grow(DUE + 1);
        log.begin(Some(1), Timestamp(0));
        log.end_replay();
        let piece = log.next_piece(&state(), 4_096, Timestamp(0)).expect("there is room");
        log.sent(FrameId(1), 100, piece.covers);
        assert!(!log.settle(Receipt { id: FrameId(1), verdict: PublishOutcome::Unroutable }, Timestamp(0)));
        assert_eq!((log.first_message(), log.written), (None, 0));
    }
}
