//! Memory that goes back. A component's memory only grows, so a replica that held much and holds little moves to a fresh instance.

use std::time::Duration;

use tokio::time::{Instant, timeout_at};

use super::connection::next_event;
use super::{Drive, End};
use crate::lost::CallError;
use crate::world::SystemWorld;

/// How often a replica looks whether to move.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// A smaller memory is not worth the move.
const WORTH_BYTES: u64 = 32 << 20;
/// Of the memory at most one part in so many is in use, and at most so many bytes: clients wait while the state moves.
const USED_PART: u64 = 8;
const USED_BYTES_MAX: u64 = 32 << 20;
/// How long clients wait at most for what is under way before the move.
const SETTLE_MAX: Duration = Duration::from_millis(200);

impl Drive {
    /// Moves to a fresh instance if that gives back much memory. What stands in its way now may not the next time.
    pub(super) async fn move_if_worth(&mut self) -> Result<(), End> {
        let memory_bytes = self.instance.memory_bytes();
        if memory_bytes < WORTH_BYTES || self.looked_at.elapsed() < LOOK_EVERY || !self.driver.is_awake() {
            return Ok(());
        }
        self.looked_at = Instant::now();
        let status = self.status()?;
        let view_bytes = status["views"]["bytes"].as_u64().unwrap_or(0);
        let used_bytes = status["store_bytes"].as_u64().map_or(u64::MAX, |bytes| bytes.saturating_add(view_bytes));
        if used_bytes > USED_BYTES_MAX.min(memory_bytes / USED_PART) {
            return Ok(());
        }
        if let Some(effects) = self.instance.send_burst()? {
            self.take(effects);
        }
        let until = Instant::now() + SETTLE_MAX;
        while self.driver.unsettled() > 0 {
            match timeout_at(until, next_event(self.link.as_mut())).await {
                Ok(event) => self.hear(event)?,
                Err(_) => return Ok(()),
            }
            self.carry_out().await?;
        }
        // What the vault is being given is counted in the versions of this instance.
        let is_busy = self.saving.is_some() || self.reading.is_some() || self.driver.is_waking();
        // Leases and calls are known to this instance alone.
        if is_busy || self.driver.unanswered() > 0 || !self.calls.is_empty() || !self.driver.is_awake() {
            return Ok(());
        }
        let Some(pieces) = self.instance.pack()? else { return Ok(()) };
        // Where there is no room for another instance, this one goes on.
        let Ok(mut fresh) = self.runtime.instantiate(SystemWorld) else { return Ok(()) };
        if self.options.hold_folding && fresh.hold_folding().is_err() {
            return Ok(());
        }
        if self.options.calls.as_ref().is_some_and(|calls| fresh.allow_calls(&calls.hosts).is_err()) {
            return Ok(());
        }
        match fresh.unpack(&self.options.config, &pieces) {
            Ok(effects) => {
                self.instance = fresh;
                self.saved_version = 0;
                self.watches.renew(&mut self.instance)?;
                self.take(effects);
                Ok(())
            }
            Err(CallError::Refused(_) | CallError::Lost(_)) => Ok(()),
        }
    }
}
