//! What a keeper from outside asks for: some replica, awake for so long.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dayfly_engine::world::system_now_ms;
use dayfly_engine::{Lease, Replica};
use dayfly_server::{Refusal, Woken};

use super::dispatch::{ending, gone};
use super::platform::{LocalPlatform, State};
use super::slot::Slot;

/// A replica that is held for a keeper: no other such wake gets it. If the keeper leaves before it is awake, this is
/// dropped, and the replica is held for as long as it was before.
struct Hold {
    platform: Arc<LocalPlatform>,
    replica: Replica,
    before: Option<Instant>,
    is_awake: bool,
}

impl Drop for Hold {
    fn drop(&mut self) {
        if !self.is_awake
            && let Some(slot) = self.platform.lock().slots.get_mut(self.replica.name())
        {
            slot.kept_until = self.before;
        }
    }
}

impl LocalPlatform {
    /// Wakes the replica of this name for so long, or one that no such wake holds: the one that has been frozen
    /// longest; else one that is awake for another reason; else a new one; and where there is no room for that, the one
    /// that such a wake lets go first.
    pub async fn wake_for(self: &Arc<Self>, name: Option<&str>, period: Duration) -> Result<Woken, Refusal> {
        let began = Instant::now();
        let stands = !matches!(self.settings.options.lease, Lease::Invoked { .. });
        let (mut hold, started) = match self.choose_to_wake(name, began + period)? {
            Some(hold) => (hold, None),
            None => {
                let region = self.barest_region(&self.lock());
                let started = self.start(region, false).await;
                let replica = started.map_err(|error| Refusal::NoReplica(error.to_string()))?;
                let replica = replica.ok_or_else(ending)?;
                (self.hold(&mut self.lock(), &replica, began + period), Some(began))
            }
        };
        let replica = hold.replica.clone();
        if !stands && !replica.wake(system_now_ms() + period.as_millis() as u64).await {
            return Err(Refusal::NoReplica("the replica stopped before it woke up".to_owned()));
        }
        hold.is_awake = true;
        Ok(Woken { replica, started, stands })
    }

    fn hold(self: &Arc<Self>, state: &mut State, replica: &Replica, until: Instant) -> Hold {
        let before = state.slots.get_mut(replica.name()).and_then(|slot| {
            let before = slot.kept_until;
            slot.kept_until = before.max(Some(until));
            before
        });
        Hold { platform: Arc::clone(self), replica: replica.clone(), before, is_awake: false }
    }

    /// Which replica is woken, and held until then; none: a new one.
    fn choose_to_wake(self: &Arc<Self>, name: Option<&str>, until: Instant) -> Result<Option<Hold>, Refusal> {
        let now = Instant::now();
        let mut state = self.lock();
        if state.closed {
            return Err(ending());
        }
        let living = |slot: &&mut Slot| slot.verdict.is_none();
        let slot = match name {
            Some(name) => {
                let slot = state.slots.get_mut(name).filter(living);
                slot.ok_or_else(|| gone(name))?
            }
            None => {
                if !state.founded {
                    return Err(Refusal::NoReplica(self.founding_reason().to_owned()));
                }
                state.slots.values_mut().for_each(|slot| slot.look(now));
                let has_room = state.slots.len() + state.starting.iter().sum::<usize>() < self.settings.replicas_max;
                // Held ones last, by when they are let go; of the others the longest frozen first.
                let rank = |slot: &&mut Slot| {
                    let held = slot.kept_until.filter(|until| *until > now);
                    (held, slot.frozen_since.is_none(), slot.frozen_since)
                };
                match state.slots.values_mut().filter(living).min_by_key(rank) {
                    Some(slot) if slot.kept_until.is_none_or(|until| until <= now) || !has_room => slot,
                    Some(_) | None if has_room => return Ok(None),
                    Some(_) | None => {
                        return Err(Refusal::NoReplica("the maximum number of replicas has been reached".to_owned()));
                    }
                }
            }
        };
        let replica = slot.replica.clone();
        Ok(Some(self.hold(&mut state, &replica, until)))
    }
}
