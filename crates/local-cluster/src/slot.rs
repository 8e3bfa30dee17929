//! One replica as the platform sees it.

use std::time::{Duration, Instant};

use dayfly_engine::{Phase, Replica};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Killed,
    Reclaimed,
}

pub struct Slot {
    pub replica: Replica,
    /// Its region's place in the list of regions.
    pub region: usize,
    /// Its place in the order of use: greater is later; negative: it was never used.
    pub used: i64,
    pub under_way: usize,
    pub born: Instant,
    /// When it is killed; none: never.
    pub dies_at: Option<Instant>,
    /// Since when it is frozen, as far as was looked; none while it is awake.
    pub frozen_since: Option<Instant>,
    /// Until when a keeper from outside has it awake (`POST /v1/wake`): it is not chosen for another such wake.
    pub kept_until: Option<Instant>,
    /// Whether it has loaded what was stored and been awake: before that it answers nobody.
    pub is_able: bool,
    /// Whether it had the whole database when it was last awake.
    pub complete: bool,
    /// What the platform did to it. Once there is something here it is given no more requests.
    pub verdict: Option<Verdict>,
}

impl Slot {
    pub fn new(replica: Replica, region: usize, used: i64) -> Self {
        Self {
            replica,
            region,
            used,
            under_way: 0,
            born: Instant::now(),
            dies_at: None,
            frozen_since: None,
            kept_until: None,
            is_able: false,
            complete: false,
            verdict: None,
        }
    }

    pub fn is_awake(&self) -> bool {
        matches!(self.replica.report().phase, Phase::Awake { .. })
    }

    /// Whether it has the whole database, or had when it froze.
    pub fn is_complete(&self) -> bool {
        let report = self.replica.report();
        match report.phase {
            Phase::Awake { .. } => report.complete,
            Phase::Frozen | Phase::Ended(_) => self.complete,
        }
    }

    /// Whether it has ended, and is about to be taken off the roster.
    pub fn has_ended(&self) -> bool {
        matches!(self.replica.report().phase, Phase::Ended(_))
    }

    pub fn look(&mut self, now: Instant) {
        self.frozen_since = match self.replica.report().phase {
            // While it loads what was stored nothing of it runs yet, but it is not idle.
            Phase::Frozen if self.is_able => self.frozen_since.or(Some(now)),
            Phase::Frozen | Phase::Awake { .. } | Phase::Ended(_) => None,
        };
    }

    pub fn live(&mut self, life: Option<Duration>) {
        self.dies_at = life.map(|life| Instant::now() + life);
    }
}
