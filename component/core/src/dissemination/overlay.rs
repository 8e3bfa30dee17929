//! Overlay dissemination: each replica sends only to its configured neighbours, once per interval.
//!
//! Writes are forwarded along a spanning tree ([`tree`]). New writes, local or received, are sent
//! on every tree link except the one they arrived on, so no replica gets them twice. The other
//! links carry only periodic announcements of the tree position and state digest, and replace tree
//! links that fail. This follows epidemic broadcast trees (Leitão, Pereira, Rodrigues, SRDS 2007),
//! except that the tree is agreed on rather than discovered from duplicates.
//!
//! Digests never match while writes are in flight. Losses are therefore detected by gaps in a
//! link's frame numbers, and digests are compared only once they stop changing. A replica that is
//! missing writes runs a normal repair with that neighbour.

mod link;
mod tree;

use std::collections::BTreeMap;

use crate::config::is_name;
use crate::ids::digest::Digest;
use crate::ids::dot::WriterId;
use crate::ids::intervals::{DotSet, Intervals};
use crate::member::{MemberRecord, MemberUpdates};
use crate::store::Store;
use crate::time::Timestamp;
use crate::wire::chunk::{CHUNK_BYTES, Chunk, ChunkPart, INTERVAL_BYTES, PART_BYTES, entry_wire_bytes};
use crate::wire::compact::WriterPrefix;
use crate::wire::frame::{self, TreePosition};

pub use link::LinkBatch;
use link::NeighbourState;
use tree::SpanningTree;

/// The maximum number of neighbours of a replica.
pub const NEIGHBOURS_MAX: usize = 64;
/// The minimum send interval, in milliseconds.
pub const INTERVAL_MIN_MS: u32 = 10;
/// The maximum send interval, in milliseconds.
pub const INTERVAL_MAX_MS: u32 = 60_000;

// The following durations are measured in send intervals.
/// The idle time after which a replica announces its tree position on a link. The tree root
/// advances its heartbeat at the same rate.
const ANNOUNCE_AFTER: u64 = 8;
/// How many send intervals after its last frame with writes a link sends an announcement of its
/// tree position and state digest.
const CLOSE_AFTER: u64 = 2;
/// The silence after which a neighbour is removed from the tree.
const SILENT_AFTER: u64 = 20;
/// How long two different digests must stay unchanged before a repair starts.
const STABLE_AFTER: u64 = 16;
/// A repair starts despite ongoing writes if the digest of the parent in the tree has matched no
/// recent local digest for this many send intervals.
const AGREE_WITHIN: u64 = 128;
/// For how many send intervals the latest heartbeat number of each spanning tree root is
/// remembered.
const REMEMBER_ROOTS_FOR: u64 = 64;
/// A change to the spanning tree is announced within `1 / FAST_ANNOUNCE_DIVISOR` of a send
/// interval.
const FAST_ANNOUNCE_DIVISOR: u64 = 8;

/// The error for an invalid overlay configuration. The previous neighbours stay in effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OverlayError(String);

impl OverlayError {
    /// Returns the error for setting neighbours on a replica that uses the broker log.
    pub fn incompatible_with_log() -> Self {
        Self(
            "neighbours cannot be set on a replica with a broker log, because frames sent to \
            neighbours bypass the log; log-bytes must be 0"
                .into(),
        )
    }
}

pub struct OverlayState {
    interval_ms: u64,
    /// The random offset of the send time within an interval, so that replicas do not all send at
    /// once.
    phase_ms: u64,
    links: BTreeMap<String, NeighbourState>,
    tree: SpanningTree,
    /// When to next send on the tree links, or `None` if nothing is queued.
    sync_at: Option<Timestamp>,
    /// Whether a local write is waiting to be sent at `sync_at`.
    has_local_write: bool,
    /// The highest frame number used so far, including on links that have been removed.
    numbers: u64,
    /// The known writers by id prefix. The value is `None` if several writers share the prefix.
    prefixes: BTreeMap<WriterPrefix, Option<WriterId>>,
}

/// Validates a list of neighbours and a send interval. The interval is ignored if the list is
/// empty.
pub fn check(own: &str, neighbours: &[String], interval_ms: u32) -> Result<(), OverlayError> {
    let reject = |reason: String| Err(OverlayError(reason));
    if neighbours.len() > NEIGHBOURS_MAX {
        return reject(format!("neighbours must be at most {NEIGHBOURS_MAX}, not {}", neighbours.len()));
    }
    if let Some(name) = neighbours.iter().find(|name| !is_name(name)) {
        return reject(format!(
            "neighbours must be names of 1 to 64 characters of a-z, 0-9, '-', '_', '.', not {name:?}"
        ));
    }
    if neighbours.iter().any(|name| name == own) {
        return reject(format!("neighbours must not include the replica itself, {own:?}"));
    }
    if let Some((at, name)) = neighbours.iter().enumerate().find(|(at, name)| neighbours[..*at].contains(name)) {
        return reject(format!("neighbours must be unique; {name:?} is repeated at position {at}"));
    }
    if !neighbours.is_empty() && !(INTERVAL_MIN_MS..=INTERVAL_MAX_MS).contains(&interval_ms) {
        return reject(format!("interval-ms must be {INTERVAL_MIN_MS} to {INTERVAL_MAX_MS}, not {interval_ms}"));
    }
    Ok(())
}

impl OverlayState {
    /// Creates an overlay. If this replica had an overlay before, `numbers` is its
    /// [`Self::numbers`], and otherwise 0. Frame numbering continues from there, so that neighbours
    /// do not mistake new frames for old ones.
    pub fn new(own: &str, neighbours: &[String], interval_ms: u32, numbers: u64, random: u64, now: Timestamp) -> Self {
        let interval_ms = u64::from(interval_ms);
        let mut overlay = Self {
            interval_ms,
            phase_ms: random % interval_ms,
            links: BTreeMap::new(),
            tree: SpanningTree::new(own.to_owned(), now),
            sync_at: None,
            has_local_write: false,
            numbers,
            prefixes: BTreeMap::new(),
        };
        overlay.set(neighbours, interval_ms as u32, now);
        overlay
    }

    /// Replaces the set of neighbours, keeping the link state of those that remain.
    pub fn set(&mut self, neighbours: &[String], interval_ms: u32, now: Timestamp) {
        self.interval_ms = interval_ms.into();
        self.phase_ms %= self.interval_ms;
        self.numbers = self.numbers();
        self.links.retain(|name, _| neighbours.contains(name));
        for name in neighbours {
            self.links.entry(name.clone()).or_insert_with(|| NeighbourState::new(self.numbers, now));
        }
    }

    /// Returns the highest frame number used on any link so far.
    pub fn numbers(&self) -> u64 {
        self.links.values().map(NeighbourState::number).max().unwrap_or(0).max(self.numbers)
    }

    pub fn reset(&mut self, own: &str, now: Timestamp) {
        let neighbours: Vec<String> = self.links.keys().cloned().collect();
        self.set(&[], self.interval_ms as u32, now);
        self.tree = SpanningTree::new(own.to_owned(), now);
        self.sync_at = None;
        self.has_local_write = false;
        self.prefixes.clear();
        self.set(&neighbours, self.interval_ms as u32, now);
    }

    /// Detects from an overdue deadline that the process was paused, and extends the neighbours'
    /// timeouts so that they do not count as silent.
    pub fn detect_pause(&mut self, now: Timestamp) {
        let late_ms = self.due().map_or(0, |due| now.since_ms(due));
        if late_ms > 2 * self.interval_ms {
            self.links.values_mut().for_each(|link| link.resume_after_pause(late_ms, now));
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.links.contains_key(name)
    }

    /// Returns the name of the root of this replica's spanning tree.
    pub fn root(&self) -> String {
        self.tree.position_for("").root
    }

    /// Schedules an immediate announcement of the tree position to all neighbours.
    pub fn announce_to_all(&mut self, now: Timestamp) {
        self.links.values_mut().for_each(|link| link.announce_at = now);
    }

    /// Updates the link state from a neighbour's frame, without joining its writes. Returns whether
    /// an earlier frame may have been lost.
    pub fn handle_frame(
        &mut self,
        sender: &MemberRecord,
        complete: bool,
        root: Digest,
        frame: &frame::OverlayDelta,
        now: Timestamp,
    ) -> bool {
        let announce_by = now.plus_ms(self.interval_ms / FAST_ANNOUNCE_DIVISOR);
        let position = self.tree.position_for(&sender.name);
        let Some(link) = self.links.get_mut(&sender.name) else { return false };
        let (is_new_incarnation, is_gap) = link.handle_frame(sender.incarnation, complete, root, frame, now);
        let position_differs = frame.position.as_ref().is_some_and(|theirs| theirs.root != position.root);
        if is_new_incarnation || (position_differs && link.announced.as_ref() != Some(&position)) {
            link.announce_at = link.announce_at.min(announce_by);
        }
        is_gap
    }

    /// Handles the loss of a neighbour's inbox. The neighbour counts as gone until it sends another
    /// frame.
    pub fn lose(&mut self, name: &str) {
        if let Some(link) = self.links.get_mut(name) {
            link.forget();
        }
    }

    /// Returns whether a neighbour has finished bootstrapping, and its latest state digest.
    pub fn reported_state(&self, name: &str) -> Option<(bool, Digest)> {
        let link = self.links.get(name)?;
        Some((link.complete, link.root?))
    }

    /// Recomputes the tree position from the neighbours that are not silent and satisfy `is_awake`.
    /// Returns the neighbours whose links have just joined the tree.
    pub fn update_tree(&mut self, now: Timestamp, is_awake: impl Fn(&str) -> bool) -> Vec<String> {
        let silent_ms = SILENT_AFTER * self.interval_ms;
        for (name, link) in &mut self.links {
            link.clamp_future_times(now, ANNOUNCE_AFTER * self.interval_ms);
            if link.is_silent(now, silent_ms) || !is_awake(name) {
                link.position = None;
            }
        }
        let positions = self.links.iter().filter_map(|(name, link)| Some((name.as_str(), link.position.as_ref()?)));
        self.tree.choose(positions, ANNOUNCE_AFTER * self.interval_ms, REMEMBER_ROOTS_FOR * self.interval_ms, now);
        let announce_by = now.plus_ms(self.interval_ms / FAST_ANNOUNCE_DIVISOR);
        let mut grafted = Vec::new();
        for (name, link) in &mut self.links {
            let position = self.tree.position_for(name);
            let is_branch = link.position.as_ref().is_some_and(|theirs| theirs.is_child || position.is_child);
            if is_branch && !link.is_branch {
                grafted.push(name.clone());
            }
            link.set_branch(is_branch);
            if link.announced.as_ref().is_none_or(|announced| position_differs(announced, &position)) {
                link.announce_at = link.announce_at.min(announce_by);
            }
        }
        if !self.has_local_write && self.links.values().all(NeighbourState::is_queue_empty) {
            self.sync_at = None;
        }
        self.sync_at = self.sync_at.map(|at| at.min(now.plus_ms(self.interval_ms)));
        grafted
    }

    /// Returns the neighbours that need a repair because their digest differs from ours and neither
    /// is changing. The parent in the tree is also returned if the digests keep changing but have
    /// not matched for `AGREE_WITHIN` send intervals.
    pub fn differing(&mut self, own: Digest, is_past: impl Fn(Digest) -> bool, now: Timestamp) -> Vec<String> {
        let (stable_ms, max_ms) = (STABLE_AFTER * self.interval_ms, AGREE_WITHIN * self.interval_ms);
        let parent = self.tree.parent().map(str::to_owned);
        let mut differing = Vec::new();
        for (name, link) in self.links.iter_mut().filter(|(_, link)| link.position.is_some()) {
            let max_ms = if parent.as_ref() == Some(name) { max_ms } else { u64::MAX };
            if link.differs(own, &is_past, (stable_ms, max_ms), now) {
                differing.push(name.clone());
            }
        }
        differing
    }

    /// Returns whether the local state includes the states of all neighbours, according to their
    /// latest digests.
    pub fn agrees(&self) -> bool {
        self.links.values().all(|link| link.position.is_none() || link.differs_since.is_none())
    }

    /// Returns when [`Self::update_tree`], [`Self::differing`] or [`Self::take`] next has work to
    /// do.
    pub fn due(&self) -> Option<Timestamp> {
        let (silent_ms, stable_ms) = (SILENT_AFTER * self.interval_ms, STABLE_AFTER * self.interval_ms);
        let links = self.links.values().map(|link| link.due(silent_ms, stable_ms));
        links.chain(self.sync_at).min()
    }

    // --- Queued writes and member records ---

    pub fn is_idle(&self) -> bool {
        self.sync_at.is_none()
    }

    /// Returns whether another `weight` bytes would overflow the next frame to any neighbour.
    pub fn is_full_for(&self, weight: usize, fill_bytes: usize) -> bool {
        self.links.values().any(|link| link.weight > 0 && link.weight + weight > fill_bytes)
    }

    /// Queues writes for every tree link except the one that they arrived on.
    pub fn queue_writes(&mut self, chunk: &Chunk, from: Option<&str>, now: Timestamp) {
        if chunk.is_empty() {
            return;
        }
        let weight = weight(chunk);
        let others = self.links.iter_mut().filter(|(name, link)| link.is_branch && Some(name.as_str()) != from);
        for (_, link) in others {
            link.queued.join(chunk);
            link.weight += weight;
            self.sync_at = self.sync_at.or(Some(next_turn(now, self.interval_ms, self.phase_ms)));
        }
    }

    pub fn schedule_local_write(&mut self, now: Timestamp) {
        self.has_local_write = true;
        self.sync_at = self.sync_at.or(Some(next_turn(now, self.interval_ms, self.phase_ms)));
    }

    /// Skips a frame number on each tree link after a repair has brought new writes. The neighbours
    /// see a gap and fetch the writes with their own repair. Forwarding the writes instead would be
    /// unsafe, since one piece of a repair response can remove an entry whose replacement is in
    /// another piece.
    pub fn skip(&mut self, now: Timestamp) {
        let announce_by = now.plus_ms(self.interval_ms / FAST_ANNOUNCE_DIVISOR);
        for link in self.links.values_mut() {
            if link.is_branch {
                link.skip();
            }
            link.announce_at = link.announce_at.min(announce_by);
        }
    }

    /// Queues a member's record for every tree link, except those to its sender and to the member
    /// itself.
    pub fn queue_member(&mut self, name: &str, from: Option<&str>, now: Timestamp) {
        let others = self
            .links
            .iter_mut()
            .filter(|(other, link)| link.is_branch && Some(other.as_str()) != from && *other != name);
        for (_, link) in others {
            link.member_updates.add(name);
            self.sync_at = self.sync_at.or(Some(next_turn(now, self.interval_ms, self.phase_ms)));
        }
    }

    /// Queues the records of all members for a neighbour whose link has joined the tree.
    pub fn queue_all_members(&mut self, to: &str, now: Timestamp) {
        let Some(link) = self.links.get_mut(to) else { return };
        link.member_updates = MemberUpdates::All;
        self.sync_at = self.sync_at.or(Some(next_turn(now, self.interval_ms, self.phase_ms)));
    }

    /// Returns when to next send on the tree links.
    pub fn turn_at(&self) -> Option<Timestamp> {
        self.sync_at
    }

    /// Removes and returns the queued writes and member records of each link.
    pub fn take(&mut self) -> Vec<LinkBatch> {
        self.sync_at = None;
        self.has_local_write = false;
        let full = self.links.iter_mut().filter(|(_, link)| !link.is_queue_empty());
        full.map(|(name, link)| link.take(name)).collect()
    }

    /// Returns the neighbours that are due an announcement of the tree position.
    pub fn announcements_due(&self, now: Timestamp) -> Vec<String> {
        self.links.iter().filter(|(_, link)| link.announce_at <= now).map(|(name, _)| name.clone()).collect()
    }

    /// Returns the number for the next frame to a neighbour, and the tree position to include in
    /// it, if any.
    pub fn number(&mut self, to: &str, has_writes: bool, now: Timestamp) -> (u64, Option<TreePosition>) {
        let position = self.tree.position_for(to);
        let after_ms = self.interval_ms * if has_writes { CLOSE_AFTER } else { ANNOUNCE_AFTER };
        let Some(link) = self.links.get_mut(to) else { return (0, Some(position)) };
        link.announce_at = now.plus_ms(after_ms);
        (link.next_number(has_writes), link.position_to_announce(position, has_writes))
    }

    // --- Abbreviated writer ids ---

    /// Records that a neighbour knows these writers, because their writes were sent over its link.
    pub fn knows(&mut self, name: &str, writers: impl Iterator<Item = WriterId>) {
        if let Some(link) = self.links.get_mut(name) {
            link.known_writers.extend(writers);
        }
    }

    /// Returns whether the id prefix is enough for a neighbour to identify `writer`.
    pub fn is_prefix_enough(&mut self, name: &str, writer: WriterId, store: &Store) -> bool {
        self.links.get(name).is_some_and(|link| link.known_writers.contains(&writer))
            && self.find(WriterPrefix::of(writer), store) == Some(writer)
    }

    pub fn find(&mut self, prefix: WriterPrefix, store: &Store) -> Option<WriterId> {
        if !self.prefixes.contains_key(&prefix) {
            // Rebuild the map from id prefixes to writers only if `prefix` is missing. That is
            // rare, because new writers are rare.
            self.prefixes.clear();
            for (writer, _) in store.context() {
                let known = self.prefixes.entry(WriterPrefix::of(writer)).or_insert(Some(writer));
                *known = known.filter(|known| *known == writer);
            }
        }
        self.prefixes.get(&prefix).copied().flatten()
    }
}

/// Returns the end of the current send interval.
fn next_turn(now: Timestamp, interval_ms: u64, phase_ms: u64) -> Timestamp {
    let past_ms = (now.0 + interval_ms - phase_ms) % interval_ms;
    now.plus_ms(interval_ms - past_ms)
}

/// Returns whether two tree positions differ in anything other than the heartbeat.
fn position_differs(one: &TreePosition, other: &TreePosition) -> bool {
    (&one.root, one.distance, one.is_child) != (&other.root, other.distance, other.is_child)
}

/// Returns the part of `chunk` to forward. `store` must not have joined the chunk yet.
///
/// Normally this is only the writes that are new to `store`. A chunk with removals is forwarded
/// whole. Otherwise a replacement that this replica already got by repair would be filtered out,
/// and neighbours would receive only the removal.
///
/// The result is built from `chunk`, because the store may hold further removals whose replacements
/// were never sent.
pub fn part_to_forward(store: &Store, chunk: &Chunk) -> Chunk {
    let (mut new_dots, mut known) = (DotSet::default(), DotSet::default());
    for part in &chunk.parts {
        let unseen = store.seen(part.writer).map_or_else(|| part.context.clone(), |seen| part.context.subtract(&seen));
        known.extend_writer(part.writer, &part.context.subtract(&unseen));
        new_dots.extend_writer(part.writer, &unseen);
    }
    if known.is_empty() {
        return chunk.clone();
    }
    let is_live = |part: &ChunkPart, seq: u64| part.entries.binary_search_by(|entry| entry.seq.cmp(&seq)).is_ok();
    let has_removals = chunk.parts.iter().any(|part| {
        let unseen = new_dots.of(part.writer).into_iter().flat_map(Intervals::iter);
        unseen.flat_map(|(low, high)| low..=high).any(|seq| !is_live(part, seq))
    });
    let removes = |part: &ChunkPart| {
        let received = chunk.parts.binary_search_by(|other| other.writer.cmp(&part.writer)).map(|at| &chunk.parts[at]);
        part.entries.iter().any(|entry| received.is_ok_and(|received| !is_live(received, entry.seq)))
    };
    if has_removals || store.extract(&known).parts.iter().any(removes) {
        return chunk.clone();
    }
    let mut received = Store::new();
    received.join(chunk);
    received.extract(&new_dots)
}

/// Returns an upper bound on the encoded size of a chunk, whether or not its writer ids are
/// abbreviated.
pub fn weight(chunk: &Chunk) -> usize {
    let mut used = vec![false; chunk.cells.len()];
    let mut weight = CHUNK_BYTES;
    for part in &chunk.parts {
        weight += PART_BYTES + part.context.interval_count() * INTERVAL_BYTES;
        for entry in &part.entries {
            let is_first = !std::mem::replace(&mut used[entry.cell as usize], true);
            let cell = is_first.then(|| &chunk.cells[entry.cell as usize]);
            weight += entry_wire_bytes(cell, entry.payload.len());
        }
    }
    weight
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::Write;
    use crate::values::cell::{Cell, DataType};

    fn put(store: &mut Store, writer: u128, element: &[u8]) -> Chunk {
        let mut write = Write::begin(store, WriterId(writer), usize::MAX);
        write.replace(&Cell::of_key("k", DataType::OrSet), element).expect("there is room");
        let dots = write.commit();
        store.extract(&dots)
    }

    fn join(mut of: Store, with: &Chunk) -> Store {
        of.join(with);
        of
    }

    #[test]
    fn only_new_writes_are_forwarded() {
        let mut source = Store::new();
        let (first, second) = (put(&mut source, 1, b"a"), put(&mut source, 2, b"b"));
        let both = source.extract(&source.describe(crate::store::DotRange::ALL).seen);
        let knows_one = join(Store::new(), &first);
        assert_eq!(part_to_forward(&knows_one, &both), second);
        assert_eq!(part_to_forward(&Store::new(), &both), both);
        assert!(part_to_forward(&join(knows_one, &second), &both).is_empty());
    }

    #[test]
    fn removal_is_forwarded_with_its_known_replacement() {
        let mut source = Store::new();
        let before = put(&mut source, 1, b"a");
        let after = put(&mut source, 2, b"a");
        assert_eq!((after.parts.len(), after.entry_count()), (2, 1), "the delta covers the replaced entry");
        // Simulate a repair that has delivered the new entry but has not yet removed the entry that
        // it replaces.
        let mut state = join(Store::new(), &before);
        let mut removals = DotSet::default();
        state.join_piece(&after, &mut removals);
        assert!(!removals.is_empty());
        assert_eq!(part_to_forward(&state, &after), after);
    }

    #[test]
    fn the_end_of_an_interval_is_within_it() {
        for now in [0, 1, 99, 100, 12_345_678] {
            for phase_ms in [0, 1, 42, 99] {
                let next = next_turn(Timestamp(now), 100, phase_ms);
                assert!(
                    (1..=100).contains(&next.since_ms(Timestamp(now))) && next.0 % 100 == phase_ms,
                    "{now} {next:?}"
                );
            }
        }
    }
}
