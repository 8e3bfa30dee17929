//! Cluster membership: a replicated map from replica names to records, in which the greatest record
//! wins.
//!
//! There is no failure detector. Instead, each replica announces the time until which it will keep
//! running (its *awake period*).

pub(crate) mod clocks;
mod directory;
mod updates;

use std::collections::BTreeMap;

use crate::ids::digest::Digest;
use crate::time::Timestamp;
use crate::wire::formats::Formats;
pub use crate::wire::record::{Member, MemberRecord};
pub use crate::wire::roster::Roster;
pub use directory::MEMBERS_MAX;
use directory::{HEAD_BYTES, MemberDirectory};
pub(crate) use updates::MemberUpdates;

/// The longest time for which a member can announce that it will keep running. The limit ensures
/// that a member with a wrong clock still expires.
pub const AWAKE_PERIOD_MAX_MS: u64 = 3_600_000;

/// Generates a replica name from 55 random bits.
pub fn name_from(random: u64) -> String {
    // Each character encodes 5 bits. The name is short enough to be stored inline in the member
    // table.
    let digit = |at| char::from_digit((random >> (5 * at)) as u32 % 32, 32).expect("the digit is below 32");
    (0..HEAD_BYTES).map(digit).collect()
}

/// The liveness of a member, derived from its record and the current time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MemberPresence {
    /// The time until which the member announced that it would keep running has not passed.
    Awake,
    /// The time until which the member announced that it would run has passed, so it may be frozen
    /// or dead. It stays a member for `retention_ms`.
    Dormant,
    /// The member has shut down gracefully. A member that merely stays silent for `retention_ms` is
    /// removed from the table instead.
    Gone,
}

/// Tracks a member's reported state digests and whether it responds to repair requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct PeerSyncState {
    /// The latest state digest received from the member.
    reported: Option<Digest>,
    /// The member's latest digest whose state is known to be included in the local state.
    included: Option<Digest>,
    /// Whether the member sent its latest digest as the combiner.
    is_combiner: bool,
    /// Whether the member failed to respond to a request and has sent nothing since.
    is_unresponsive: bool,
    /// Whether any frame with a digest showed that the member had finished bootstrapping.
    was_complete: bool,
    /// When the member's latest digest was received.
    heard_at: Timestamp,
    /// The end of the last gap longer than `HEARD_MS` in the member's frames, or 0 if there was
    /// none.
    steady_since: Timestamp,
    contact: PeerContact,
    /// Whether the member stores its writes where the local replica does.
    is_sibling: bool,
}

/// The progress of the first comparison with one incarnation of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PeerContact {
    /// Whether either replica has compared its state with the other's.
    pub is_compared: bool,
    /// Whether the member has shown that it has more data.
    pub has_shown_more: bool,
    /// Whether to fetch that data once the member has finished bootstrapping.
    pub is_fetch_due: bool,
}

/// The membership table, which includes the local replica.
#[derive(Clone, Debug)]
pub struct Members {
    table: MemberDirectory,
    /// The digests and repair status of each member that has sent a digest, by name. Few members
    /// send one when a single replica relays all deltas.
    sync_states: BTreeMap<String, PeerSyncState>,
    retention_ms: u64,
    skew_ms: u64,
    expire_at: Timestamp,
    /// The earliest `awake_until` of any member in the table, used to skip needless expiry scans.
    least_awake_until: Timestamp,
    /// The number of records that were dropped because the table was full.
    pub dropped: u64,
    /// Whether a peer has sent its list of members.
    pub has_list: bool,
    /// How many times this replica has requested the member list outside a repair session.
    pub list_requests: u8,
}

/// A member whose digest arrived within this time counts as awake even if its `awake_until` has
/// passed, because its clock may be behind ours.
const HEARD_MS: u64 = 5_000;
/// The interval at which expired records are purged. Until then they are only hidden.
const EXPIRE_EVERY_MS: u64 = 10_000;

impl Members {
    /// Creates an empty table.
    pub fn new(retention_ms: u64, skew_ms: u64) -> Self {
        Self {
            table: MemberDirectory::default(),
            sync_states: BTreeMap::new(),
            has_list: false,
            list_requests: 0,
            retention_ms,
            skew_ms,
            expire_at: Timestamp(0),
            least_awake_until: Timestamp(u64::MAX),
            dropped: 0,
        }
    }

    /// Merges a record that the member sent about itself, and returns whether the record was newer.
    /// Expired records are ignored, so stale gossip cannot revive a member.
    pub fn observe(&mut self, record: &MemberRecord, now: Timestamp) -> bool {
        self.join(&record.name, record.member(false), false, now)
    }

    /// Merges a record that another member relayed, and returns whether the record was newer.
    pub fn observe_relayed(&mut self, name: &str, member: Member<'_>, now: Timestamp) -> bool {
        self.join(name, member, true, now)
    }

    /// Merges a record into the table, and returns whether it was newer. `reports_complete` is true
    /// if the record states whether the member has finished bootstrapping.
    ///
    /// This dominates the cost of bootstrap in a large cluster, so the table is searched only once.
    fn join(&mut self, name: &str, member: Member<'_>, reports_complete: bool, now: Timestamp) -> bool {
        let awake_until = member.awake_until.min(now.plus_ms(AWAKE_PERIOD_MAX_MS + self.skew_ms));
        let member = Member { awake_until, ..member };
        let is_expired = self.is_expired(awake_until, now);
        if !is_expired {
            self.least_awake_until = self.least_awake_until.min(awake_until);
        }
        match self.table.find(name) {
            Ok(at) => {
                let known = self.table.at(at);
                let is_newer = !is_expired && member.order() > known.order();
                // The `complete` flag in a relayed record is trusted only if the member has not
                // sent this replica a digest directly. The closure defers that lookup until the
                // flag would change.
                let has_reported = || self.sync_states.get(name).is_some_and(|source| source.reported.is_some());
                let is_believed = reports_complete && member.complete != known.complete && !has_reported();
                let complete = if is_believed { member.complete } else { known.complete };
                if is_newer {
                    if member.incarnation != known.incarnation
                        && let Some(source) = self.sync_states.get_mut(name)
                    {
                        source.contact = PeerContact::default();
                    }
                    self.table.set(at, Member { complete, ..member });
                } else {
                    self.table.set_complete(at, complete);
                }
                is_newer
            }
            Err(at) if !is_expired && self.table.len() < MEMBERS_MAX => {
                self.table.insert(at, name, member);
                true
            }
            Err(_) => {
                self.dropped += u64::from(!is_expired);
                false
            }
        }
    }

    /// Records a frame from a member: whether the member has finished bootstrapping, and its state
    /// digest if the frame has an up-to-date one.
    pub fn record_frame(&mut self, name: &str, complete: bool, root: Option<Digest>, now: Timestamp) {
        if let Ok(at) = self.table.find(name) {
            self.table.set_complete(at, complete);
        }
        self.update_sync_state(name, |source| PeerSyncState {
            reported: root.or(source.reported),
            is_combiner: source.is_combiner && root.is_none(),
            is_unresponsive: false,
            was_complete: source.was_complete || complete && root.is_some(),
            heard_at: if root.is_some() { now } else { source.heard_at },
            steady_since: match source.heard_at {
                Timestamp(0) => source.steady_since,
                last if now.since_ms(last) <= HEARD_MS => source.steady_since,
                _ => now,
            },
            ..source
        });
    }

    /// Returns whether the member's frames have arrived without a long gap during the last
    /// `for_ms`, so that none can have been delayed for that long. Also true for a member that has
    /// sent no digest yet.
    pub fn is_heard_steadily(&self, name: &str, for_ms: u64, now: Timestamp) -> bool {
        self.sync_states.get(name).is_none_or(|source| {
            let is_present = source.heard_at == Timestamp(0) || now.since_ms(source.heard_at) <= HEARD_MS;
            is_present && now.since_ms(source.steady_since) >= for_ms
        })
    }

    /// Returns when the member's latest digest was received.
    pub fn heard_at(&self, name: &str) -> Option<Timestamp> {
        self.sync_states.get(name).map(|source| source.heard_at)
    }

    /// Records that the local state includes the state that the member had at digest `root`.
    pub fn include(&mut self, name: &str, root: Digest) {
        // Also store the digest as the latest reported one. A member whose writes are relayed by
        // the combiner may never send another digest directly.
        self.update_sync_state(name, |source| PeerSyncState { reported: Some(root), included: Some(root), ..source });
    }

    /// Records that the member sent its latest digest as the combiner.
    ///
    /// The combiner does not compare digests, so it learns that it lacks writes only from repair
    /// requests. It must therefore get a request even if it is merely behind this replica. Clearing
    /// `included` ensures that.
    pub fn mark_combiner(&mut self, name: &str) {
        self.update_sync_state(name, |source| PeerSyncState { included: None, is_combiner: true, ..source });
    }

    /// Returns the member's latest digest, or `None` if it has sent none or is unresponsive.
    pub fn reported_root(&self, name: &str) -> Option<Digest> {
        self.sync_states.get(name).filter(|source| !source.is_unresponsive).and_then(|source| source.reported)
    }

    /// Marks a member as unresponsive. It gets no repair requests until it sends another frame.
    pub fn mark_unresponsive(&mut self, name: &str) {
        self.update_sync_state(name, |source| PeerSyncState { is_unresponsive: true, ..source });
    }

    /// Updates a member's sync state. Does nothing if the member is not in the table.
    fn update_sync_state(&mut self, name: &str, change: impl FnOnce(PeerSyncState) -> PeerSyncState) {
        if let Some(source) = self.sync_states.get_mut(name) {
            *source = change(*source);
            return;
        }
        let source = change(PeerSyncState::default());
        if source != PeerSyncState::default() && self.table.get(name).is_some() {
            self.sync_states.insert(name.to_owned(), source);
        }
    }

    /// Records that a member stores its writes where the local replica does, and drops its digest.
    pub fn mark_sibling(&mut self, name: &str) {
        self.update_sync_state(name, |source| PeerSyncState { is_sibling: true, reported: None, ..source });
    }

    /// Returns whether a member stores its writes where the local replica does.
    pub fn is_sibling(&self, name: &str) -> bool {
        self.sync_states.get(name).is_some_and(|source| source.is_sibling)
    }

    /// Returns the progress of the first comparison with a member.
    pub fn contact(&self, name: &str) -> PeerContact {
        self.sync_states.get(name).map(|source| source.contact).unwrap_or_default()
    }

    /// Records progress of the first comparison with a member.
    pub fn update_contact(&mut self, name: &str, change: impl FnOnce(&mut PeerContact)) {
        self.update_sync_state(name, |mut source| {
            change(&mut source.contact);
            source
        });
    }

    /// Returns whether the state has matched a running, complete member's, ignoring `except`.
    pub fn has_matched_peer(&self, except: &str, now: Timestamp) -> bool {
        let is_running = |member: Member<'_>| member.complete && self.presence(member, now) == MemberPresence::Awake;
        let mut matched = self.sync_states.iter().filter(|(name, source)| *name != except && source.included.is_some());
        matched.any(|(name, _)| self.get(name).is_some_and(is_running))
    }

    /// Returns whether the member sent its latest digest as the combiner.
    pub fn is_combiner(&self, name: &str) -> bool {
        self.sync_states.get(name).is_some_and(|source| source.is_combiner)
    }

    /// Returns the member's latest digest whose state the local state is known to include.
    pub fn included(&self, name: &str) -> Option<Digest> {
        self.sync_states.get(name)?.included
    }

    /// Records which members this replica has caught up with, and calls `with` with each new one's
    /// name. `is_here` tests whether the local state includes the state with a given digest. The
    /// combiner is skipped: see [`Self::mark_combiner`].
    pub fn include_where(&mut self, is_here: impl Fn(Digest) -> bool, mut with: impl FnMut(&str)) {
        for (name, source) in &mut self.sync_states {
            let PeerSyncState { reported, included, is_combiner, .. } = *source;
            if !is_combiner && reported.is_some_and(|root| included != reported && is_here(root)) {
                source.included = reported;
                with(name);
            }
        }
    }

    /// Discards all reported digests. Members that still differ will send theirs again.
    pub fn forget_roots(&mut self) {
        self.sync_states.retain(|_, source| {
            source.reported = None;
            source.heard_at = Timestamp(0);
            *source != PeerSyncState::default()
        });
    }

    /// Returns the awake peers that may have writes missing from the state with digest `own_root`,
    /// ordered by name. Bootstrapping peers are returned only if `include_incomplete` is set.
    pub fn divergent_peers<'a>(
        &'a self,
        own: &'a str,
        own_root: Digest,
        include_incomplete: bool,
        now: Timestamp,
    ) -> impl Iterator<Item = (&'a str, Member<'a>)> + 'a {
        let is_divergent = move |source: &PeerSyncState| {
            let PeerSyncState { reported, included, is_unresponsive, .. } = *source;
            !is_unresponsive && reported.is_some_and(|root| root != own_root && included != reported)
        };
        let sync_states = self.sync_states.iter().filter(move |(name, source)| *name != own && is_divergent(source));
        let is_eligible = move |member: Member<'_>, source: &PeerSyncState| {
            let is_awake = match self.presence(member, now) {
                MemberPresence::Awake => true,
                MemberPresence::Dormant => now.since_ms(source.heard_at) < HEARD_MS,
                MemberPresence::Gone => false,
            };
            // A frame from before the member's bootstrap can arrive last, and clear `complete`.
            is_awake && (include_incomplete || member.complete || source.was_complete)
        };
        sync_states.filter_map(move |(name, source)| {
            let member = self.get(name).filter(|member| is_eligible(*member, source))?;
            Some((&**name, member))
        })
    }

    /// Removes a member whose inbox no longer exists. The record of a member that left gracefully
    /// is kept, or stale gossip could revive it.
    pub fn forget(&mut self, name: &str) {
        if self.table.get(name).is_some_and(|member| !member.left) {
            self.table.remove(name);
            self.sync_states.remove(name);
        }
    }

    /// Purges expired records, at most once per `EXPIRE_EVERY_MS`.
    pub fn expire(&mut self, now: Timestamp) {
        let is_pause = now < self.expire_at && self.expire_at <= now.plus_ms(EXPIRE_EVERY_MS);
        if is_pause || !self.is_expired(self.least_awake_until, now) {
            return;
        }
        self.expire_at = now.plus_ms(EXPIRE_EVERY_MS);
        let (retention_ms, skew_ms) = (self.retention_ms, self.skew_ms);
        self.table.retain(|member| !expired(member.awake_until, now, retention_ms, skew_ms));
        self.sync_states.retain(|name, _| self.table.get(name).is_some());
        let leases = self.table.iter().map(|(_, member)| member.awake_until);
        self.least_awake_until = leases.min().unwrap_or(Timestamp(u64::MAX));
    }

    fn is_expired(&self, awake_until: Timestamp, now: Timestamp) -> bool {
        expired(awake_until, now, self.retention_ms, self.skew_ms)
    }

    /// Returns whether the member is running, dormant, or shut down at `now`.
    pub fn presence(&self, member: Member<'_>, now: Timestamp) -> MemberPresence {
        if member.left {
            MemberPresence::Gone
        } else if now <= member.awake_until.plus_ms(self.skew_ms) {
            MemberPresence::Awake
        } else {
            MemberPresence::Dormant
        }
    }

    /// Looks up a member by name.
    pub fn get(&self, name: &str) -> Option<Member<'_>> {
        self.table.get(name)
    }

    /// Returns the unexpired members, ordered by name.
    pub fn current(&self, now: Timestamp) -> impl Iterator<Item = (&str, Member<'_>)> + '_ {
        self.table.iter().filter(move |(_, member)| !self.is_expired(member.awake_until, now))
    }

    /// Returns the name of the oldest awake member whose format is below `formats`, if any.
    pub fn running_member_below(&self, formats: Formats, now: Timestamp) -> Option<&str> {
        let is_below = |host: &str| Formats::of_host(host).1 < formats;
        let awake = self.with_host(is_below, now).filter(|(_, it)| self.presence(*it, now) == MemberPresence::Awake);
        awake.min_by_key(|(_, it)| it.incarnation).map(|(name, _)| name)
    }

    /// Returns the name of a member, if any, that has disabled folding.
    pub fn member_blocking_folding(&self, now: Timestamp) -> Option<&str> {
        self.with_host(Formats::holds_folding, now).next().map(|(name, _)| name)
    }

    /// Iterates over the current members whose host string `matches`.
    fn with_host(
        &self,
        matches: impl Fn(&str) -> bool + Copy,
        now: Timestamp,
    ) -> impl Iterator<Item = (&str, Member<'_>)> {
        // Many members have the same host string, so test the few distinct ones before a scan.
        let members = self.table.hosts().any(matches).then(|| self.current(now));
        members.into_iter().flatten().filter(move |(_, member)| !member.left && matches(member.host))
    }

    /// Returns the number of members in the table.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Returns whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.table.len() == 0
    }

    /// Returns the running members other than `own`, ordered by name.
    pub fn awake_peers<'a>(&'a self, own: &'a str, now: Timestamp) -> impl Iterator<Item = (&'a str, Member<'a>)> + 'a {
        // Expired records need no separate filter, since they never count as running.
        let is_awake = move |member| self.presence(member, now) == MemberPresence::Awake;
        self.table.iter().filter(move |(name, member)| is_awake(*member) && *name != own)
    }
}

fn expired(awake_until: Timestamp, now: Timestamp, retention_ms: u64, skew_ms: u64) -> bool {
    awake_until.plus_ms(retention_ms + skew_ms) < now
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use proptest::prelude::*;

    use super::*;
    use crate::config::is_name;

    const NOW: Timestamp = Timestamp(1_795_000_000_000);

    fn record(name: &str, incarnation: u64, left: bool, awake_until: Timestamp) -> MemberRecord {
        let [host, region, zone] = ["native", "eu", "a"].map(Rc::from);
        MemberRecord { name: name.to_owned(), incarnation, left, awake_until, host, region, zone }
    }

    proptest! {
        /// The greatest record wins, for any 64-bit incarnation and any order of arrival.
        #[test]
        fn greatest_record_wins_in_any_order(reported in prop::collection::vec(
            (prop_oneof![0..3_u64, any::<u64>(), u64::MAX - 2..=u64::MAX], any::<bool>(), 0..3_u64), 1..9,
        )) {
            let mut members = Members::new(7_200_000, 2_000);
            for (incarnation, left, lease_ms) in &reported {
                members.observe(&record("a", *incarnation, *left, NOW.plus_ms(*lease_ms)), NOW);
            }
            let (incarnation, left, lease_ms) = reported.into_iter().max().expect("the list is not empty");
            let greatest = record("a", incarnation, left, NOW.plus_ms(lease_ms));
            prop_assert_eq!(members.get("a").map(|member| member.record("a")), Some(greatest));
        }
    }

    #[test]
    fn generated_name_encodes_55_random_bits() {
        assert_eq!([0, 1, u64::MAX].map(name_from), ["00000000000", "10000000000", "vvvvvvvvvvv"]);
        let names: std::collections::BTreeSet<String> = (0..55).map(|bit| name_from(1 << bit)).collect();
        assert!(names.len() == 55 && names.iter().all(is_name));
    }

    #[test]
    fn gap_in_frames_resets_steady_period() {
        let mut members = Members::new(7_200_000, 2_000);
        let is_steady = |members: &Members, at: u64| members.is_heard_steadily("a", 15_000, NOW.plus_ms(at));
        assert!(is_steady(&members, 0), "an unknown member has no backlog");
        members.observe(&record("a", 1, false, NOW.plus_ms(60_000)), NOW);
        for at in (0..20_000).step_by(2_000) {
            members.record_frame("a", true, Some(Digest([at, 1])), NOW.plus_ms(at));
            assert!(is_steady(&members, at));
        }
        assert!(!is_steady(&members, 40_000));
        members.record_frame("a", true, Some(Digest::default()), NOW.plus_ms(40_000));
        assert!(!is_steady(&members, 40_001), "a backlog may still be arriving");
    }

    #[test]
    fn expired_member_is_hidden_and_not_readded() {
        let mut members = Members::new(7_200_000, 2_000);
        assert!(members.observe(&record("a", 1, false, NOW), NOW));
        let last = NOW.plus_ms(7_202_000);
        assert_eq!(members.current(last).count(), 1);
        assert_eq!(members.current(last.plus_ms(1)).count(), 0);
        members.expire(last.plus_ms(1));
        assert!(members.is_empty());
        assert!(!members.observe(&record("a", 1, false, NOW), last.plus_ms(1)));
        assert!(members.is_empty());
    }

    #[test]
    fn older_member_is_reported_while_it_runs() {
        let mut members = Members::new(7_200_000, 2_000);
        let reported = |name: &str, host: &str| MemberRecord { host: host.into(), ..record(name, 1, false, NOW) };
        members.observe(&reported("a", "native+7"), NOW);
        assert_eq!(members.running_member_below(Formats::PREVIOUS, NOW), None);
        members.observe(&reported("b", "lambda"), NOW);
        assert_eq!(members.running_member_below(Formats::PREVIOUS, NOW), Some("b"));
        assert_eq!(members.running_member_below(Formats::PREVIOUS, NOW.plus_ms(60_000)), None, "it is dormant");
        members.observe(&MemberRecord { left: true, ..reported("b", "lambda") }, NOW);
        assert_eq!(members.running_member_below(Formats::PREVIOUS, NOW), None, "it has left");
    }

    #[test]
    fn a_delayed_frame_from_a_bootstrap_does_not_prevent_repair() {
        let mut members = Members::new(7_200_000, 2_000);
        members.observe(&record("b", 1, false, NOW), NOW);
        let divergent = [false, true, false].map(|complete| {
            members.record_frame("b", complete, Some(Digest([2, 2])), NOW);
            members.divergent_peers("a", Digest([1, 1]), false, NOW).count()
        });
        assert_eq!(divergent, [0, 1, 1]);
    }

    #[test]
    fn divergent_peers_have_a_different_digest() {
        let [own, other] = [Digest([1, 1]), Digest([2, 2])];
        let mut members = Members::new(7_200_000, 2_000);
        for name in ["e", "d", "c", "b", "a"] {
            members.observe(&record(name, 1, name == "e", NOW), NOW);
            members.record_frame(name, true, Some(if name == "b" { own } else { other }), NOW);
        }
        members.record_frame("unknown", true, Some(other), NOW);
        let divergent = |members: &Members| -> Vec<String> {
            members.divergent_peers("a", own, true, NOW).map(|(name, _)| name.to_owned()).collect()
        };
        assert_eq!(divergent(&members), ["c", "d"], "excludes itself, equal digests and members that left");

        members.mark_unresponsive("c");
        assert_eq!(divergent(&members), ["d"]);
        members.record_frame("c", true, None, NOW);
        members.mark_combiner("d");
        members.include_where(|root| root == other, |_| ());
        assert_eq!(divergent(&members), ["d"], "a combiner still needs a request");

        members.forget("d");
        members.observe(&record("d", 1, false, NOW), NOW);
        assert!(divergent(&members).is_empty() && !members.is_combiner("d"), "the sync state was removed");
        assert!(members.awake_peers("a", NOW).map(|(name, _)| name).eq(["b", "c", "d"]));
    }
}
