//! Handles `POST /v1/wake` for the local cluster, by choosing a replica and keeping it awake for a
//! period.

use std::sync::Arc;
use std::time::{Duration, Instant};

use dayfly_engine::world::system_now_ms;
use dayfly_engine::{Lease, Replica};
use dayfly_server::{HttpServerError, Woken};

use super::dispatch::{gone, shutting_down};
use super::platform::{LocalPlatform, LocalPlatformState};
use super::slot::ReplicaSlot;

/// Reserves a replica for one `/v1/wake` request, so that concurrent requests choose other
/// replicas. Dropping this guard before the replica is awake restores the previous reservation.
struct WakeReservation {
    platform: Arc<LocalPlatform>,
    replica: Replica,
    before: Option<Instant>,
    is_awake: bool,
}

impl Drop for WakeReservation {
    fn drop(&mut self) {
        if !self.is_awake
            && let Some(slot) = self.platform.lock().slots.get_mut(self.replica.name())
        {
            slot.kept_until = self.before;
        }
    }
}

impl LocalPlatform {
    /// Keeps a replica awake for `period`.
    ///
    /// If `name` is `None`, prefers a replica that no other call is keeping awake: the
    /// longest-frozen one, then an awake one. If there is none, starts a new replica or, at the
    /// replica limit, uses the one whose requested period ends first.
    pub async fn wake_for(self: &Arc<Self>, name: Option<&str>, period: Duration) -> Result<Woken, HttpServerError> {
        let began = Instant::now();
        let always_awake = !matches!(self.settings.options.lease, Lease::Invoked { .. });
        let (mut hold, started) = match self.choose_to_wake(name, began + period)? {
            Some(hold) => (hold, None),
            None => {
                let region = self.neediest_region(&self.lock());
                let started = self.start(region, false).await;
                let replica = started.map_err(|error| HttpServerError::NoReplica(error.to_string()))?;
                let replica = replica.ok_or_else(shutting_down)?;
                (self.hold(&mut self.lock(), &replica, began + period), Some(began))
            }
        };
        let replica = hold.replica.clone();
        if !always_awake && !replica.wake(system_now_ms() + period.as_millis() as u64).await {
            return Err(HttpServerError::NoReplica("the replica stopped before it woke up".to_owned()));
        }
        hold.is_awake = true;
        Ok(Woken { replica, started, always_awake })
    }

    fn hold(self: &Arc<Self>, state: &mut LocalPlatformState, replica: &Replica, until: Instant) -> WakeReservation {
        let before = state.slots.get_mut(replica.name()).and_then(|slot| {
            let before = slot.kept_until;
            slot.kept_until = before.max(Some(until));
            before
        });
        WakeReservation { platform: Arc::clone(self), replica: replica.clone(), before, is_awake: false }
    }

    /// Chooses a replica and reserves it until `until`. Returns `None` if a new replica should be
    /// started.
    fn choose_to_wake(
        self: &Arc<Self>,
        name: Option<&str>,
        until: Instant,
    ) -> Result<Option<WakeReservation>, HttpServerError> {
        let now = Instant::now();
        let mut state = self.lock();
        if state.closed {
            return Err(shutting_down());
        }
        let living = |slot: &&mut ReplicaSlot| slot.kill_reason.is_none();
        let slot = match name {
            Some(name) => {
                let slot = state.slots.get_mut(name).filter(living);
                slot.ok_or_else(|| gone(name))?
            }
            None => {
                if state.starting_since.is_some() {
                    return Err(HttpServerError::NoReplica(self.starting_reason().to_owned()));
                }
                state.slots.values_mut().for_each(|slot| slot.update_frozen_since(now));
                let count = state.slots.len() + state.starting.iter().sum::<usize>();
                // The initial replicas start in groups, so `count` may lack some of them.
                let has_room = state.is_started && count < self.settings.replicas_max;
                // Prefer replicas that no other wake request has reserved, longest-frozen first.
                // Among reserved replicas, prefer the one whose reservation ends first.
                let rank = |slot: &&mut ReplicaSlot| {
                    let held = slot.kept_until.filter(|until| *until > now);
                    (held, slot.frozen_since.is_none(), slot.frozen_since)
                };
                match state.slots.values_mut().filter(living).min_by_key(rank) {
                    Some(slot) if slot.kept_until.is_none_or(|until| until <= now) || !has_room => slot,
                    Some(_) | None if has_room => return Ok(None),
                    Some(_) | None => {
                        return Err(HttpServerError::NoReplica(
                            "the maximum number of replicas has been reached".to_owned(),
                        ));
                    }
                }
            }
        };
        let replica = slot.replica.clone();
        Ok(Some(self.hold(&mut state, &replica, until)))
    }
}
