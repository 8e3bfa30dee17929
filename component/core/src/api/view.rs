//! Serializable bodies of the `/v1/members` and `/v1/status` responses. The fields are documented
//! in `docs/reference/http-api.md`.

use serde::Serialize;

use crate::store::StoreUsage;
use crate::views::ViewsStatus;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct MemberView<'a> {
    pub name: &'a str,
    pub state: &'static str,
    pub host: &'a str,
    pub region: &'a str,
    pub zone: &'a str,
    pub awake_until: u64,
    pub incarnation: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub agrees: Option<bool>,
}

/// The measured clock skew between a peer and this replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct ClockView<'a> {
    pub name: &'a str,
    /// How far the peer's clock is ahead of the local one, in milliseconds. Negative if it is
    /// behind.
    pub ahead_ms: i64,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct StatusView<'a> {
    pub name: &'a str,
    pub cluster: &'a str,
    pub root: String,
    pub entries: u64,
    pub writers: u64,
    pub members: u64,
    pub complete: bool,
    pub incarnation: u64,
    pub host: &'a str,
    pub region: &'a str,
    pub zone: &'a str,
    pub component: &'a str,
    pub version: &'a str,
    pub awake_until: u64,
    pub now: u64,
    pub keys: u64,
    /// Estimated memory usage of the store, in bytes.
    pub store_bytes: u64,
    /// Whether the store has almost or entirely run out of room for new items.
    pub full: bool,
    /// The same for the budget of caller-chosen idempotency keys.
    pub caller_keys_full: bool,
    pub usage: UsageView,
    pub unsettled: u64,
    pub redone: u64,
    pub repair: RepairView,
    /// Peers whose clock skew exceeds the `skew-ms` setting.
    pub clocks_off: Vec<ClockView<'a>>,
    pub dropped: DroppedView,
    pub combining: CombiningView,
    pub log: LogView,
    pub folding: FoldingView<'a>,
    pub views: ViewsStatus,
    pub triggers: TriggersView,
    pub leases: LeasesView,
    pub sent: TrafficView,
    pub received: TrafficView,
}

/// Breakdown of the replica's memory usage, and the configured limits, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct UsageView {
    #[serde(flatten)]
    pub store: StoreUsage,
    pub views: usize,
    pub limit: u64,
    pub caller_keys_limit: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct RepairView {
    pub sessions: u64,
    pub pending_ranges: u64,
    /// During bootstrap, the number of entries that the source peers have reported. This estimates
    /// the final value of `entries`.
    pub expected_entries: u64,
    pub received_bytes: u64,
    pub asked: u64,
    pub answered: u64,
    /// The running peers that do not have the whole database yet.
    pub bootstrapping_peers: u64,
    pub complete_peers: u64,
    /// Whether a running peer may be about to fetch data that only this replica has.
    pub sharing: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct CombiningView {
    pub active: bool,
    pub shares: u64,
    pub sent: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LogView {
    pub bound_bytes: u64,
    pub new_bytes: u64,
    pub snapshot: u64,
    pub written: u64,
    pub replaying: bool,
    pub checking: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct FoldingView<'a> {
    pub folded: u64,
    pub until: u64,
    pub waits_for: Option<&'static str>,
    pub member: Option<&'a str>,
    pub entries: u64,
    pub offline: u64,
    pub rescued: u64,
    pub inherited: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TriggersView {
    pub waiting: usize,
    pub due: usize,
    pub unchecked: usize,
    pub fired: u64,
    pub failed: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct LeasesView {
    pub open: usize,
    pub granted: u64,
    pub refused: u64,
}

/// Counts of dropped incoming frames, by reason.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct DroppedView {
    pub broken: u64,
    pub other_cluster: u64,
    pub other_version: u64,
    pub other_key: u64,
    pub forged: u64,
    pub own: u64,
}

/// Frames and bytes transferred in one direction since this replica started.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
pub struct TrafficView {
    pub frames: u64,
    pub bytes: u64,
}
