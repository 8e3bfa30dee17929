//! Instance recycling: serializes a replica so that a fresh instance can continue it. This is the
//! only way to free memory, since WebAssembly memory never shrinks.

use super::Replica;
use super::node::{Node, NodeCounters};
use super::repair::AntiEntropy;
use crate::config::{Config, WRITER_MAX_MS};
use crate::dissemination::outbox::Outbox;
use crate::dissemination::snapshot::{BrokerLog, LogGrowth};
use crate::effect::{Effects, FrameId};
use crate::ids::clock::{Clock, Stamp};
use crate::ids::digest::Digest;
use crate::ids::dot::WriterId;
use crate::member::Roster;
use crate::repair::Repair;
use crate::store::{DotRange, RemovedTotals};
use crate::structures::codec::{ByteReader, ByteWriter, CodecError};
use crate::time::{Timestamp, Turn};
use crate::wire::writes::EncodedWrites;

/// The approximate size of a serialized piece, which bounds the memory needed to encode or decode
/// it.
const PIECE_BYTES: usize = 1 << 20;

impl Replica {
    /// Serializes the replica as a header, the member list and the state, for another instance to
    /// continue. Returns `None` if the replica is not awake or has unfinished work.
    pub fn pack(&self, now: Timestamp) -> Option<Vec<Vec<u8>>> {
        let is_self_contained = self.node.overlay.is_none()
            && !self.anti_entropy.has_unresolved()
            && self.log_check.is_done()
            && !self.triggers.conditions().is_imminent(now)
            && !self.node.broadcast.share_watch.is_waiting()
            && self.node.store.late_writes.dots.is_empty();
        if !self.node.is_awake
            || self.node.is_loading()
            || self.node.repair.is_partial()
            || !self.has_no_pending_work()
            || !is_self_contained
        {
            return None;
        }
        let mut members = self.node.members.current(now);
        let rosters = std::iter::from_fn(|| {
            let roster = Roster::fill(&mut members, PIECE_BYTES);
            (!roster.is_empty()).then(|| roster.as_bytes().to_vec())
        });
        let rosters: Vec<Vec<u8>> = rosters.collect();
        let state = self.node.store.walk_down(DotRange::ALL, None, PIECE_BYTES).map(|piece| piece.chunk.encode());
        let head = self.write_header(rosters.len());
        Some([head].into_iter().chain(rosters).chain(state).collect())
    }

    fn write_header(&self, rosters: usize) -> Vec<u8> {
        let mut out = ByteWriter::new();
        out.text(&self.node.name);
        out.number(self.node.incarnation);
        out.number(self.node.writer.clock.last().0);
        out.flag(self.node.writer.id.is_some());
        if let Some(id) = self.node.writer.id {
            out.wide(id.0);
            let removed = &self.node.store.removed_totals.cells;
            out.number(removed.len() as u64);
            removed.iter().for_each(|cell| out.number((*cell).into()));
        }
        out.flag(self.node.broadcast.heartbeat_at.is_some());
        out.number(self.node.broadcast.heartbeat_at.unwrap_or_default().0);
        let LogGrowth { snapshot, bytes } = self.node.log.mark();
        [self.node.outbox.last_id().0, snapshot, bytes].into_iter().for_each(|number| out.number(number));
        out.flag(self.node.log.is_kept());
        let others = [
            self.node.log.written,
            self.calls.messages,
            self.node.broadcast.link_numbers,
            self.node.awake_until.0,
            rosters as u64,
        ];
        others.into_iter().for_each(|number| out.number(number));
        let mut counts = self.node.counts;
        counts.all().into_iter().for_each(|count| out.number(*count));
        // Include the peers whose state differs from ours. Otherwise the new WebAssembly instance
        // would consider itself up to date and never repair with them.
        let suspected = self.node.repair.suspected();
        out.number(suspected.len() as u64);
        for name in suspected {
            out.text(name);
            let root = self.node.members.reported_root(name);
            out.flag(root.is_some());
            root.unwrap_or_default().0.into_iter().for_each(|half| out.number(half));
        }
        out.into_bytes()
    }

    /// Restores a replica from the pieces that `pack` returned.
    pub fn unpack(config: Config, pieces: &[Vec<u8>], turn: &mut Turn<'_>) -> Result<(Self, Effects), String> {
        let (mut replica, _) = Self::start(config, turn).map_err(|error| error.to_string())?;
        let (head, rest) = pieces.split_first().ok_or("cannot restore the replica: the packed state is empty")?;
        replica.restore(head, rest, turn).map_err(|error| error.to_string())?;
        let effects = replica.effects(turn);
        Ok((replica, effects))
    }

    fn restore(&mut self, head: &[u8], rest: &[Vec<u8>], turn: &mut Turn<'_>) -> Result<(), CodecError> {
        let mut head = ByteReader::new(head);
        self.node.name = head.text()?.to_owned();
        self.node.incarnation = head.number()?;
        // The earlier instance may have had any of its entries from a repair.
        self.node.fetched_at = Some(turn.now);
        self.node.writer.clock = Clock::after(Stamp(head.number()?));
        if head.flag()? {
            let id = WriterId(head.wide()?);
            self.node.writer.id = Some(id);
            let cells = (0..head.number()?).map(|_| head.small()).collect::<Result<_, _>>()?;
            self.node.store.removed_totals = RemovedTotals { writer: Some(id), cells };
        }
        let (has_heartbeat, heartbeat_at) = (head.flag()?, Timestamp(head.number()?));
        self.node.broadcast.heartbeat_at = has_heartbeat.then_some(heartbeat_at);
        self.node.outbox = Outbox::after(FrameId(head.number()?));
        let mark = LogGrowth { snapshot: head.number()?, bytes: head.number()? };
        self.node.log = BrokerLog::resumed(self.node.config.log_bytes, mark, head.flag()?, head.number()?);
        self.calls.messages = head.number()?;
        self.node.broadcast.link_numbers = head.number()?;
        self.node.awake_until = Timestamp(head.number()?);
        let rosters = usize::try_from(head.number()?).map_err(|_| CodecError::Truncated)?;
        for count in self.node.counts.all() {
            *count = head.number()?;
        }
        let mut suspected = Vec::new();
        for _ in 0..head.number()? {
            let (name, has_root) = (head.text()?, head.flag()?);
            let root = Digest([head.number()?, head.number()?]);
            suspected.push((name, has_root.then_some(root)));
        }
        head.end()?;
        let (rosters, state) = rest.split_at_checked(rosters).ok_or(CodecError::Truncated)?;
        for roster in rosters {
            for (name, member) in Roster::from_bytes(roster)?.iter() {
                self.node.members.observe_relayed(name, member, turn.now);
            }
        }
        for chunk in state {
            self.node.join_writes(EncodedWrites::of_chunk(chunk)?, turn);
        }
        // The previous WebAssembly instance may have accepted writer ids from peers, and no id may
        // be accepted twice. Reject all ids created so far, with a margin for clocks that are
        // ahead.
        self.node.writer.spares.forgotten_until = turn.now.plus_ms(WRITER_MAX_MS);
        self.node.apply_folds();
        self.node.repair = Repair::complete(Node::bounds(&self.node.config));
        for (name, root) in suspected {
            if let Some(member) = self.node.members.get(name) {
                let complete = member.complete;
                self.node.members.record_frame(name, complete, root, turn.now);
            }
            self.node.repair.suspect(name, turn);
        }
        // The previous WebAssembly instance may not have finished verifying that it missed no
        // frames, so verify that again.
        self.node.inbox_check.invalidate();
        self.node.is_awake = true;
        self.anti_entropy = AntiEntropy::new(true);
        Ok(())
    }
}

/// The number of statistics counters. It is derived from the struct size, so that omitting a field
/// from `NodeCounters::all` is a compile error.
const COUNTS: usize = size_of::<NodeCounters>() / size_of::<u64>();

impl NodeCounters {
    fn all(&mut self) -> [&mut u64; COUNTS] {
        [
            &mut self.dropped.broken,
            &mut self.dropped.other_cluster,
            &mut self.dropped.other_version,
            &mut self.dropped.other_key,
            &mut self.dropped.forged,
            &mut self.dropped.own,
            &mut self.sent.frames,
            &mut self.sent.bytes,
            &mut self.received.frames,
            &mut self.received.bytes,
            &mut self.repair_requests_served,
            &mut self.shares,
            &mut self.combined,
            &mut self.redone,
            &mut self.rescued,
            &mut self.inherited,
            &mut self.fired,
            &mut self.fire_failed,
            &mut self.leases_granted,
            &mut self.leases_rejected,
        ]
    }
}
