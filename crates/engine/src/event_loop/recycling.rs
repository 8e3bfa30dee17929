//! Instance recycling. WebAssembly memory never shrinks, so a replica whose data has shrunk moves
//! to a fresh instance to release the memory.

use std::time::Duration;

use dayfly_runtime::HostRuntime;
use serde_json::Value;
use tokio::time::Instant;

use crate::contract::{Config, Convert};
use crate::instance::Instance;
use crate::options::ReplicaOptions;
use crate::runtime::Runtime;
use crate::world::SystemWorld;

/// Interval between checks for whether recycling is worthwhile.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// Instances with less memory than this are never recycled.
const MEMORY_BYTES_MIN: u64 = 32 << 20;
/// An instance is replaced only if its live data is at most `1 / USED_PART` of its memory. The data
/// must also be at most `USED_BYTES_MAX`, because clients wait while it is copied.
const USED_PART: u64 = 8;
const USED_BYTES_MAX: u64 = 32 << 20;
/// How long new requests wait for the work in progress to finish, which a new instance cannot
/// continue.
const SETTLE_MAX: Duration = Duration::from_millis(200);

pub(super) struct Recycler {
    runtime: Runtime,
    config: Config,
    has_time_limit: bool,
    checked_at: Instant,
    /// When the replica stops waiting for a chance to move.
    deadline: Option<Instant>,
}

impl Recycler {
    pub(super) fn new(runtime: &Runtime, options: &ReplicaOptions) -> Self {
        let (runtime, config, has_time_limit) = (runtime.clone(), options.config.clone(), options.stores_each_write());
        Self { runtime, config, has_time_limit, checked_at: Instant::now(), deadline: None }
    }

    /// Returns how much longer new requests may have to wait, if they do.
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.deadline.map(|deadline| deadline.saturating_duration_since(Instant::now()))
    }

    /// Takes the next step if one is due, and returns whether it has.
    pub(super) fn advance(&mut self, host: &mut HostRuntime) -> bool {
        let Some(deadline) = self.deadline else { return self.check(host) };
        let can_move = host.can_move();
        if can_move {
            self.recycle(host);
        }
        self.deadline.take_if(|_| can_move || deadline <= Instant::now()).is_some()
    }

    /// Begins a move if it would free a lot of memory. Returns whether the replica was called.
    fn check(&mut self, host: &mut HostRuntime) -> bool {
        let memory_bytes = host.replica::<Instance>().memory_bytes();
        let is_awake = |host: &HostRuntime| host.inspect().is_ready && host.inspect().driver.is_awake();
        if memory_bytes < MEMORY_BYTES_MIN || self.checked_at.elapsed() < CHECK_INTERVAL || !is_awake(host) {
            return false;
        }
        self.checked_at = Instant::now();
        let status = host.peek(&dayfly_runtime::request("GET".to_owned(), "/v1/status".to_owned(), Vec::new()));
        let status: Value = status.and_then(|it| serde_json::from_slice(&it.body).ok()).unwrap_or_default();
        let view_bytes = status["views"]["bytes"].as_u64().unwrap_or(0);
        let used_bytes = status["store_bytes"].as_u64().map_or(u64::MAX, |bytes| bytes.saturating_add(view_bytes));
        if used_bytes <= USED_BYTES_MAX.min(memory_bytes / USED_PART) {
            host.send_writes();
            self.deadline = Some(Instant::now() + SETTLE_MAX);
        }
        true
    }

    /// Moves the replica to a new instance. After any failure, it keeps the current one.
    fn recycle(&self, host: &mut HostRuntime) -> Option<()> {
        let pieces = host.replica::<Instance>().pack().ok()??;
        let mut fresh = self.runtime.instantiate(SystemWorld).ok()?;
        fresh.limit_time(self.has_time_limit);
        host.settings().prepare(&mut fresh).ok()?;
        let effects = fresh.unpack(&self.config, &pieces).ok()?;
        host.move_to(fresh, effects.convert());
        Some(())
    }
}
