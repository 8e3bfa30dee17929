//! Builds the responses to `/v1/status` and `/v1/members`.

use super::Replica;
use super::node::broadcast::BroadcastMode;
use super::repair::compare;
use crate::api::{
    ApiResponse, ClockView, CombiningView, LeasesView, LogView, MemberView, MembersPage, RepairView, StatusView,
    TriggersView, UsageView,
};
use crate::member::MemberPresence;
use crate::time::{Timestamp, Turn};
use crate::wire::formats::Formats;

impl Replica {
    pub(super) fn status(&self, turn: &Turn<'_>) -> StatusView<'_> {
        let (counts, (waiting, due)) = (&self.node.counts, self.triggers.conditions().counts());
        // A replica that has only read cannot have made a trigger due.
        let unchecked = self.node.writer.id.map_or(0, |_| self.triggers.conditions().unchecked_count(&self.views));
        let awake_peers = || self.node.members.awake_peers(&self.node.name, turn.now);
        let peers = |complete| awake_peers().filter(|(_, member)| member.complete == complete).count() as u64;
        let caller_keys_limit = self.node.writer.key_retention.budget_bytes;
        StatusView {
            name: &self.node.name,
            cluster: &self.node.config.cluster,
            root: self.node.store.root().to_string(),
            entries: self.node.store.entry_count() as u64,
            keys: self.node.store.visible_key_count() as u64,
            writers: self.node.store.writer_count() as u64,
            members: self.node.members.len() as u64,
            complete: self.node.repair.is_complete() && !self.node.lacks_writes(turn.now),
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
            caller_keys_full: self.node.store.caller_key_bytes() >= caller_keys_limit - caller_keys_limit / 100,
            usage: UsageView {
                store: self.node.store.usage(),
                views: self.views.total_bytes(),
                limit: self.node.config.store_bytes,
                caller_keys_limit,
            },
            unsettled: self.node.outbox.unsettled_writes() as u64,
            redone: counts.redone,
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
                sharing: self.node.sharing.is_active() || self.node.loading.checkpoint.is_some(),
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
            triggers: TriggersView { waiting, due, unchecked, fired: counts.fired, failed: counts.fire_failed },
            leases: LeasesView {
                open: self.claims.len(),
                granted: counts.leases_granted,
                refused: counts.leases_rejected,
            },
            sent: counts.sent,
            received: counts.received,
        }
    }

    pub(super) fn list_members(&self, page: &MembersPage, now: Timestamp) -> ApiResponse {
        let views = self.node.members.current(now).map(|(name, member)| MemberView {
            name,
            state: match self.node.members.presence(member, now) {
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
        ApiResponse::members(views, page)
    }
}
