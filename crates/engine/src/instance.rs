//! Low-level access to one component instance. Each method calls one function in `wit/`; there is
//! no background activity, and the caller applies the effects.

mod calls;

use std::fmt;

use dayfly_amqp::Secret;
use dayfly_common::settings::{NATIVE, ReplicaSettings, SettingValues};
use wasmtime::component::TypedFunc;
use wasmtime::{Engine, Store};

use crate::contract::{self, Config, Effects, Part, Pass, Receipt, Request, Response, Saved, Started};
use crate::guest::InstanceData;
use crate::keys::Keys;
use crate::limits::{KeyLimits, Limits};
use crate::lost::{CallError, Cause, Lost};
use crate::world::World;

/// The parameters of `inbox.receive`.
type Bodies<'a> = (&'a [&'a [u8]],);

/// An instance of the replica component. Each call runs to completion on the calling thread.
///
/// Once a call has returned [`Lost`], all later calls return the same error without running.
pub struct Instance {
    store: Store<InstanceData>,
    replica: contract::Replica,
    lost: Option<Lost>,
}

impl fmt::Debug for Instance {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Instance").field("lost", &self.lost).finish_non_exhaustive()
    }
}

impl Instance {
    pub(crate) fn new(
        engine: &Engine,
        pre: &contract::ReplicaPre<InstanceData>,
        limits: Limits,
        world: Box<dyn World>,
    ) -> Result<Self, Lost> {
        let mut store = Store::new(engine, InstanceData::new(world, limits));
        // A snapshot returns the whole store in one call.
        store.set_hostcall_fuel(store.hostcall_fuel().max(usize::try_from(limits.memory_bytes).unwrap_or(usize::MAX)));
        store.limiter(|guest| guest);
        store.epoch_deadline_callback(InstanceData::on_deadline);
        begin_call(&mut store);
        match pre.instantiate(&mut store) {
            Ok(replica) => Ok(Self { store, replica, lost: None }),
            Err(error) => {
                let mut lost = store.data().diagnose(&error);
                if lost.cause == Cause::Trapped {
                    lost.cause = Cause::NotStarted;
                }
                Err(lost)
            }
        }
    }

    /// Calls `lifecycle.start`. If the configuration is rejected, the error names the field and its
    /// bounds, and the call may be retried with a corrected one.
    pub fn start(&mut self, config: &Config) -> Result<Started, CallError> {
        self.call(|store, replica| replica.dayfly_replica_lifecycle().call_start(store, config))?
            .map_err(CallError::Refused)
    }

    /// Calls `lifecycle.wake` to wake the replica or keep it awake until the given time, in
    /// milliseconds since the Unix epoch.
    pub fn wake(&mut self, awake_until_ms: u64) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_lifecycle().call_wake(store, awake_until_ms))
    }

    /// Calls `lifecycle.tick` to run the replica's timers.
    pub fn tick(&mut self) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_lifecycle().call_tick(store))
    }

    /// Calls `lifecycle.suspend` to prepare the replica for a freeze.
    pub fn suspend(&mut self) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_lifecycle().call_suspend(store))
    }

    /// Calls `lifecycle.leave` to announce that the replica is leaving the cluster.
    pub fn leave(&mut self) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_lifecycle().call_leave(store))
    }

    /// Calls `inbox.receive` with the bodies of incoming broker messages.
    pub fn receive(&mut self, bodies: &[&[u8]]) -> Result<Effects, Lost> {
        self.call(|store, replica| {
            let receive = *replica.dayfly_replica_inbox().func_receive().func();
            // The generated binding needs an owned vector per body, which would copy bodies shared
            // between inboxes.
            // SAFETY: the binding was type-checked to take `list<list<u8>>`, which `Bodies` lowers
            // to.
            let receive = unsafe { TypedFunc::<Bodies<'_>, (Effects,)>::new_unchecked(receive) };
            receive.call(store, (bodies,)).map(|(effects,)| effects)
        })
    }

    /// Calls `outbox.settle` with the publish outcomes of frames.
    pub fn settle(&mut self, receipts: &[Receipt]) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_outbox().call_settle(store, receipts))
    }

    /// Calls `bursts.send` to send the writes batched so far.
    pub fn send_burst(&mut self) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_bursts().call_send(store))
    }

    /// Calls `moving.pack` to serialize the replica for a new instance. Returns `None` if that is
    /// not possible right now.
    pub fn pack(&mut self) -> Result<Option<Vec<Vec<u8>>>, Lost> {
        self.call(|store, replica| replica.dayfly_replica_moving().call_pack(store))
    }

    /// Calls `moving.unpack`, instead of [`Self::start`], to resume a replica that another instance
    /// serialized with `pack`. Data from a different component build is rejected.
    pub fn unpack(&mut self, config: &Config, pieces: &[Vec<u8>]) -> Result<Effects, CallError> {
        self.call(|store, replica| replica.dayfly_replica_moving().call_unpack(store, config, pieces))?
            .map_err(CallError::Refused)
    }

    /// Sets whether a call that runs for too long is stopped. It must not be if the instance may
    /// hold the last copy of the data: whatever delays it may delay its peers too.
    pub(crate) fn limit_time(&mut self, has_time_limit: bool) {
        self.store.data_mut().has_time_limit = has_time_limit;
    }

    /// Calls `folding.hold` to prevent folding. Must precede [`Self::start`] or [`Self::unpack`].
    pub fn hold_folding(&mut self) -> Result<(), Lost> {
        self.call(|store, replica| replica.dayfly_replica_folding().call_hold(store))
    }

    /// Calls `leases.reconnected` to report that a lost broker connection is back.
    pub fn reconnected(&mut self) -> Result<(), Lost> {
        self.call(|store, replica| replica.dayfly_replica_leases().call_reconnected(store))
    }

    /// Calls `calls.allow` to set the hosts that webhooks may contact. Must precede [`Self::start`]
    /// or [`Self::unpack`].
    pub fn allow_calls(&mut self, hosts: &str) -> Result<(), CallError> {
        self.call(|store, replica| replica.dayfly_replica_calls().call_allow(store, hosts))?.map_err(CallError::Refused)
    }

    /// Calls `access.set-keys`. If this fails, the instance must not be used.
    pub(crate) fn set_keys(&mut self, keys: &Keys) -> Result<(), Lost> {
        let [token_keys, cluster_keys] =
            [&keys.token_keys, &keys.cluster_keys].map(|it| it.as_ref().map(Secret::expose));
        self.call(|store, replica| {
            replica.dayfly_replica_access().call_set_keys(store, &keys.cluster, token_keys, cluster_keys)
        })?
        .map_err(not_started)
    }

    /// Calls `idempotency.set-limits`. If this fails, the instance must not be used.
    pub(crate) fn limit_keys(&mut self, KeyLimits { window_ms, budget_bytes }: KeyLimits) -> Result<(), Lost> {
        self.call(|store, replica| {
            replica.dayfly_replica_idempotency().call_set_limits(store, window_ms, budget_bytes)
        })?
        .map_err(not_started)
    }

    /// Calls `access.check` to authorize a request.
    pub(crate) fn check(&mut self, request: &Request) -> Result<Result<Pass, Response>, Lost> {
        self.call(|store, replica| replica.dayfly_replica_access().call_check(store, request))
    }

    /// Calls `api.invoke` with an HTTP request. API errors are returned as `Ok` responses with an
    /// error status.
    pub fn invoke(&mut self, request: &Request) -> Result<Response, Lost> {
        self.call(|store, replica| replica.dayfly_replica_api().call_invoke(store, request))
    }

    /// Calls `checkpoint.save`, which returns the parts changed since version `since`.
    pub fn save(&mut self, since: u64) -> Result<Saved, Lost> {
        self.call(|store, replica| replica.dayfly_replica_checkpoint().call_save(store, since))
    }

    /// Calls `checkpoint.load` with one part. A rejected part changes nothing, so the caller can
    /// continue with the others.
    pub fn load(&mut self, part: &Part) -> Result<Effects, CallError> {
        self.call(|store, replica| replica.dayfly_replica_checkpoint().call_load(store, &part.chunk))?
            .map_err(CallError::Refused)
    }

    /// Calls `checkpoint.replay` with messages from the broker log. `end` marks the last batch.
    pub fn replay(&mut self, bodies: &[&[u8]], end: bool) -> Result<Effects, Lost> {
        self.call(|store, replica| {
            let replay = *replica.dayfly_replica_checkpoint().func_replay().func();
            // SAFETY: the binding was type-checked to take `list<list<u8>>` and `bool`, which these
            // parameters lower to.
            let replay = unsafe { TypedFunc::<(&[&[u8]], bool), (Effects,)>::new_unchecked(replay) };
            replay.call(store, (bodies, end)).map(|(effects,)| effects)
        })
    }

    /// Calls `overlay.set-neighbours` to make the replica gossip with these peers instead of
    /// broadcasting. Fails if the arguments are out of bounds.
    pub fn set_neighbours(&mut self, neighbours: &[String], interval_ms: u32) -> Result<Effects, CallError> {
        self.call(|store, replica| {
            replica.dayfly_replica_overlay().call_set_neighbours(store, neighbours, interval_ms)
        })?
        .map_err(CallError::Refused)
    }

    /// Calls `overlay.elements`, which counts the live entries in a frame. Returns `None` if the
    /// frame is not from this cluster.
    pub fn elements(&mut self, body: &[u8]) -> Result<Option<u64>, Lost> {
        self.call(|store, replica| replica.dayfly_replica_overlay().call_elements(store, body))
    }

    /// Returns the size of the instance's linear memory in bytes. It grows in 64 KiB pages and
    /// never shrinks. Only pages that were touched are resident.
    pub fn memory_bytes(&self) -> u64 {
        self.store.data().memory_bytes as u64
    }

    /// Returns the error that made the instance unusable, if any.
    pub fn lost(&self) -> Option<&Lost> {
        self.lost.as_ref()
    }

    /// Runs methods of the host runtime's `Replica` trait, which do not report a trap themselves.
    pub(crate) fn checked<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> Result<T, Lost> {
        let result = run(self);
        self.lost.clone().map_or(Ok(result), Err)
    }

    /// Calls any function of the contract, within the instance's limits.
    pub fn call<T>(
        &mut self,
        call: impl FnOnce(&mut Store<InstanceData>, &contract::Replica) -> wasmtime::Result<T>,
    ) -> Result<T, Lost> {
        if let Some(lost) = &self.lost {
            return Err(lost.clone());
        }
        begin_call(&mut self.store);
        call(&mut self.store, &self.replica).map_err(|error| {
            let lost = self.store.data().diagnose(&error);
            self.lost = Some(lost.clone());
            lost
        })
    }
}

pub(crate) fn not_started(detail: String) -> Lost {
    Lost { cause: Cause::NotStarted, detail }
}

fn begin_call(store: &mut Store<InstanceData>) {
    store.data_mut().begin_call();
    store.set_epoch_deadline(1);
}

/// Returns the configuration of a native replica of `cluster`, with the defaults of the settings
/// table. The replica gets a random name.
pub fn default_config(cluster: &str) -> Config {
    let defaults = SettingValues::read(NATIVE, |_| None).and_then(|values| ReplicaSettings::new(&values));
    let defaults = defaults.expect("the defaults of the settings table are valid");
    Config {
        cluster: cluster.to_owned(),
        name: None,
        host: "native".to_owned(),
        region: String::new(),
        zone: String::new(),
        component_hash: String::new(),
        frame_bytes: defaults.frame_bytes,
        retention_ms: defaults.retention_ms,
        skew_ms: dayfly_driver::SKEW_MS,
        burst_ms: defaults.burst_ms,
        repair_bytes: defaults.repair_bytes,
        bootstrap_ms: dayfly_driver::BOOTSTRAP_MS,
        store_bytes: defaults.store_bytes,
        combine_above: defaults.combine_above,
        combine_ms: defaults.combine_ms,
        log_bytes: defaults.durability.log_bytes,
    }
}
