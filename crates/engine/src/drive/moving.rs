//! Memory that goes back. A component's memory only grows, so a replica that held much and holds little moves to a fresh instance.

use std::time::Duration;

use tokio::time::Instant;

use super::End;
use super::component::Component;
use crate::contract::Effects;
use crate::lost::CallError;
use crate::runtime::Runtime;
use crate::world::SystemWorld;

/// How often a replica looks whether to move.
const LOOK_EVERY: Duration = Duration::from_secs(10);
/// A smaller memory is not worth the move.
const WORTH_BYTES: u64 = 32 << 20;
/// Of the memory at most one part in so many is in use, and at most so many bytes: clients wait while the state moves.
const USED_PART: u64 = 8;
const USED_BYTES_MAX: u64 = 32 << 20;
/// How long clients wait at most for what is under way before the move.
pub(super) const SETTLE_MAX: Duration = Duration::from_millis(200);

pub(super) struct Recycler {
    runtime: Runtime,
    looked_at: Instant,
}

impl Recycler {
    pub(super) fn new(runtime: Runtime) -> Self {
        Self { runtime, looked_at: Instant::now() }
    }

    /// Whether a fresh instance would free much memory.
    pub(super) fn is_worthwhile(&mut self, component: &mut Component) -> Result<bool, End> {
        let memory_bytes = component.instance.memory_bytes();
        if memory_bytes < WORTH_BYTES || self.looked_at.elapsed() < LOOK_EVERY || !component.driver.is_awake() {
            return Ok(false);
        }
        self.looked_at = Instant::now();
        let status = component.status()?;
        let view_bytes = status["views"]["bytes"].as_u64().unwrap_or(0);
        let used_bytes = status["store_bytes"].as_u64().map_or(u64::MAX, |bytes| bytes.saturating_add(view_bytes));
        Ok(used_bytes <= USED_BYTES_MAX.min(memory_bytes / USED_PART))
    }

    /// Replaces the instance, and returns the effects of the new one. `None` if the old one stays.
    pub(super) fn recycle(&self, component: &mut Component) -> Result<Option<Effects>, End> {
        let Some(pieces) = component.instance.pack()? else { return Ok(None) };
        // Where there is no room for another instance, this one goes on.
        let Ok(mut fresh) = self.runtime.instantiate(SystemWorld) else { return Ok(None) };
        if component.options.hold_folding && fresh.hold_folding().is_err() {
            return Ok(None);
        }
        if component.options.calls.as_ref().is_some_and(|calls| fresh.allow_calls(&calls.hosts).is_err()) {
            return Ok(None);
        }
        match fresh.unpack(&component.options.config, &pieces) {
            Ok(effects) => {
                component.instance = fresh;
                Ok(Some(effects))
            }
            Err(CallError::Refused(_) | CallError::Lost(_)) => Ok(None),
        }
    }
}
