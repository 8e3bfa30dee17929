//! Low-level access to one component instance. Each method calls one function in `wit/`; there is
//! no background activity, and the caller applies the effects.

mod bucket;
mod pipeline;
mod recovery;

use std::fmt;

use dayfly_amqp::Secret;
use dayfly_common::settings::{NATIVE, ProviderSettings, ReplicaSettings, SettingValues};
use wasmtime::component::{self, Func, TypedFunc};
use wasmtime::{Engine, Store};

pub(crate) use self::pipeline::WitReply;
use crate::calls::{Call, CallReply};
use crate::contract::{self, Config, Effects, Part, Receipt, Request, Response, Saved, Started};
use crate::guest::InstanceData;
use crate::keys::{Keys, Pass};
use crate::limits::{KeyLimits, Limits};
use crate::lost::{CallError, Cause, Lost};
use crate::world::World;

/// Maximum number of part keys passed per call, to bound the component's memory, which never
/// shrinks.
const KEYS_PER_CALL: usize = 1_024;
const JOURNAL: &str = "dayfly:replica/journal@0.1.0";

/// The parameters of `inbox.receive`.
type Bodies<'a> = (&'a [&'a [u8]],);

/// An instance of the replica component. Each call runs to completion on the calling thread.
///
/// Once a call has returned [`Lost`], all later calls return the same error without running.
pub struct Instance {
    store: Store<InstanceData>,
    instance: component::Instance,
    replica: contract::Replica,
    overlay: Option<OverlayExports>,
    /// The `bursts.send` export, which older components lack.
    send_burst: Option<TypedFunc<(), (Effects,)>>,
    /// The `changes.changed` export, cached on first use.
    changed: Option<TypedFunc<(), (Vec<u64>,)>>,
    /// The `pipeline.invoke` export, cached on first use.
    pipeline: Option<Func>,
    /// The `access.check` export, available once keys are set.
    check: Option<Func>,
    /// The `identity.verified` export, available once an identity provider is set.
    provider_verified: Option<TypedFunc<(), (Option<bool>,)>>,
    /// The `calls.take` export, available once webhook hosts are allowed.
    take_calls: Option<TypedFunc<(), (Vec<Call>,)>>,
    lost: Option<Lost>,
}

/// The results of `access.check`.
type Checked = (Result<Pass, Response>,);

/// The parameters of `overlay.set-neighbours`.
type Neighbours<'a> = (&'a [String], u32);

/// The exports of the `overlay` interface. Older components lack it, so it is not part of the
/// generated bindings.
#[derive(Clone, Copy)]
struct OverlayExports {
    set_neighbours: Func,
    elements: Func,
}

impl OverlayExports {
    fn find(store: &mut Store<InstanceData>, instance: &component::Instance) -> Option<Self> {
        let mut function = |name| function(store, instance, "dayfly:replica/overlay@0.1.0", name);
        Some(Self { set_neighbours: function("set-neighbours")?, elements: function("elements")? })
    }
}

/// Looks up an optional export of the component.
fn function(
    store: &mut Store<InstanceData>,
    instance: &component::Instance,
    interface: &str,
    name: &str,
) -> Option<Func> {
    let interface = instance.get_export_index(&mut *store, None, interface)?;
    let index = instance.get_export_index(&mut *store, Some(&interface), name)?;
    instance.get_func(&mut *store, index)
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
        let instantiated = pre.instance_pre().instantiate(&mut store).and_then(|instance| {
            let replica = contract::Replica::new(&mut store, &instance)?;
            let send_burst = function(&mut store, &instance, "dayfly:replica/bursts@0.1.0", "send");
            Ok((instance, replica, send_burst.map(|send| send.typed(&store)).transpose()?))
        });
        match instantiated {
            Ok((instance, replica, send_burst)) => Ok(Self {
                store,
                instance,
                replica,
                overlay: None,
                send_burst,
                changed: None,
                pipeline: None,
                check: None,
                provider_verified: None,
                take_calls: None,
                lost: None,
            }),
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

    /// Calls `bursts.send` to send the writes batched so far. Returns `None` for an older
    /// component, which sends batches on a timer.
    pub fn send_burst(&mut self) -> Result<Option<Effects>, Lost> {
        let Some(send) = self.send_burst else { return Ok(None) };
        self.call(|store, _| send.call(store, ()).map(|(effects,)| Some(effects)))
    }

    /// Calls `moving.pack` to serialize the replica for a new instance. Returns `None` if that is
    /// not possible right now, or if the component does not support it.
    pub fn pack(&mut self) -> Result<Option<Vec<Vec<u8>>>, Lost> {
        let Some(pack) = self.moving_export("pack") else { return Ok(None) };
        self.call(|store, _| {
            let pack = pack.typed::<(), (Option<Vec<Vec<u8>>>,)>(&*store)?;
            pack.call(store, ()).map(|(pieces,)| pieces)
        })
    }

    /// Calls `moving.unpack`, instead of [`Self::start`], to resume a replica that another instance
    /// serialized with `pack`. Data from a different component build is rejected.
    pub fn unpack(&mut self, config: &Config, pieces: &[Vec<u8>]) -> Result<Effects, CallError> {
        let Some(unpack) = self.moving_export("unpack") else {
            return Err(CallError::Refused(
                "this component cannot resume from the state of another instance".to_owned(),
            ));
        };
        self.call(|store, _| {
            let unpack = unpack.typed::<(&Config, &[Vec<u8>]), (Result<Effects, String>,)>(&*store)?;
            unpack.call(store, (config, pieces)).map(|(begun,)| begun)
        })?
        .map_err(CallError::Refused)
    }

    /// Looks up an export of the `moving` interface, which transfers a replica to a new instance.
    /// The export is not cached, since such transfers are rare.
    fn moving_export(&mut self, name: &str) -> Option<Func> {
        function(&mut self.store, &self.instance, "dayfly:replica/moving@0.1.0", name).filter(|_| self.lost.is_none())
    }

    /// Lets calls run for any length of time. Use this if the instance may hold the last copy of
    /// the data: whatever delays it may delay its peers too.
    pub fn lift_time_limit(&mut self) {
        self.store.data_mut().has_time_limit = false;
    }

    /// Calls `folding.hold` to prevent folding. Must precede [`Self::start`] or [`Self::unpack`].
    /// Does nothing for an older component, which never collects them.
    pub fn hold_folding(&mut self) -> Result<(), Lost> {
        let Some(hold) = self.folding_export("hold") else { return Ok(()) };
        self.call(|store, _| hold.typed::<(), ()>(&*store)?.call(store, ()))
    }

    /// Calls `folding.generation`, whose result changes when dead writers are folded. Returns 0 for
    /// a component without that feature.
    pub fn folding_generation(&mut self) -> Result<u64, Lost> {
        let Some(generation) = self.folding_export("generation") else { return Ok(0) };
        self.call(|store, _| Ok(generation.typed::<(), (u64,)>(&*store)?.call(store, ())?.0))
    }

    /// Calls `folding.retired`, which returns the checkpoint part keys in `keys` that belong to
    /// folded writers.
    pub fn retired(&mut self, keys: &[String]) -> Result<Vec<String>, Lost> {
        let Some(export) = self.folding_export("retired") else { return Ok(Vec::new()) };
        self.call(|store, _| {
            let export = export.typed::<(&[String],), (Vec<String>,)>(&*store)?;
            let mut retired = Vec::new();
            for keys in keys.chunks(KEYS_PER_CALL) {
                retired.extend(export.call(&mut *store, (keys,))?.0);
            }
            Ok(retired)
        })
    }

    fn folding_export(&mut self, name: &str) -> Option<Func> {
        function(&mut self.store, &self.instance, "dayfly:replica/folding@0.1.0", name).filter(|_| self.lost.is_none())
    }

    /// Calls `changes.watch` to register a read, and returns its watch id. Returns `None` if the
    /// component does not report changes.
    pub fn watch(&mut self, request: &Request) -> Result<Option<u64>, Lost> {
        let Some(watch) = self.changes_export("watch") else { return Ok(None) };
        self.call(|store, _| {
            watch.typed::<(&Request,), (u64,)>(&*store)?.call(store, (request,)).map(|(watch,)| Some(watch))
        })
    }

    /// Calls `changes.unwatch` to unregister a watch.
    pub fn unwatch(&mut self, watch: u64) -> Result<(), Lost> {
        let Some(unwatch) = self.changes_export("unwatch") else { return Ok(()) };
        self.call(|store, _| unwatch.typed::<(u64,), ()>(&*store)?.call(store, (watch,)))
    }

    /// Calls `changes.changed`, which returns the ids of the affected watches in ascending order.
    /// Returns `None` if the component does not report changes.
    pub fn changed(&mut self) -> Result<Option<Vec<u64>>, Lost> {
        let changed = match self.changed {
            Some(changed) => changed,
            None => {
                let Some(changed) = self.changes_export("changed") else { return Ok(None) };
                let changed = self.call(|store, _| changed.typed(store))?;
                *self.changed.insert(changed)
            }
        };
        self.call(|store, _| changed.call(store, ()).map(|(changed,)| Some(changed)))
    }

    /// Looks up an export of `changes` on demand, since most replicas are never watched.
    fn changes_export(&mut self, name: &str) -> Option<Func> {
        function(&mut self.store, &self.instance, "dayfly:replica/changes@0.1.0", name).filter(|_| self.lost.is_none())
    }

    /// Calls `leases.reconnected` to report that a lost broker connection is back. Does nothing if
    /// the component lacks this export.
    pub fn reconnected(&mut self) -> Result<(), Lost> {
        let reconnected = function(&mut self.store, &self.instance, "dayfly:replica/leases@0.1.0", "reconnected");
        let Some(reconnected) = reconnected else { return Ok(()) };
        self.call(|store, _| reconnected.typed::<(), ()>(&*store)?.call(store, ()))
    }

    /// Calls `resends.latest`. Returns no frames for a component that lacks this export.
    pub fn latest_resend(&mut self) -> Result<Vec<(u64, u64)>, Lost> {
        let latest = function(&mut self.store, &self.instance, "dayfly:replica/resends@0.1.0", "latest");
        let Some(latest) = latest else { return Ok(Vec::new()) };
        self.call(|store, _| Ok(latest.typed::<(), (Vec<(u64, u64)>,)>(&*store)?.call(store, ())?.0))
    }

    /// Calls `log-check.doubt` to report that the broker log may be incomplete. Returns `None` if
    /// the component lacks this export.
    pub fn doubt_log(&mut self) -> Result<Option<Effects>, Lost> {
        let doubt = function(&mut self.store, &self.instance, "dayfly:replica/log-check@0.1.0", "doubt");
        let Some(doubt) = doubt else { return Ok(None) };
        self.call(|store, _| Ok(Some(doubt.typed::<(), (Effects,)>(&*store)?.call(store, ())?.0)))
    }

    /// Calls `calls.allow` to set the hosts that webhooks may contact. Must precede [`Self::start`]
    /// or [`Self::unpack`]. Does nothing for a component without webhooks.
    pub fn allow_calls(&mut self, hosts: &str) -> Result<(), CallError> {
        let (Some(allow), Some(take)) = (self.calls_export("allow"), self.calls_export("take")) else {
            return Ok(());
        };
        self.take_calls = Some(self.call(|store, _| take.typed(store))?);
        let (outcome,): (Result<(), String>,) = self.call(|store, _| allow.typed(&*store)?.call(store, (hosts,)))?;
        outcome.map_err(CallError::Refused)
    }

    /// Calls `calls.take` to fetch queued webhook calls. Returns an empty list before
    /// [`Self::allow_calls`].
    pub fn take_calls(&mut self) -> Result<Vec<Call>, Lost> {
        let Some(take) = self.take_calls else { return Ok(Vec::new()) };
        self.call(|store, _| Ok(take.call(store, ())?.0))
    }

    /// Calls `calls.settle` with the result of a webhook call.
    pub fn settle_call(&mut self, id: u64, outcome: Result<CallReply, String>) -> Result<Effects, Lost> {
        let settle = self
            .calls_export("settle")
            .ok_or_else(|| not_started("this component does not support outbound calls".to_owned()))?;
        self.call(|store, _| Ok(settle.typed::<_, (Effects,)>(&*store)?.call(store, (id, outcome))?.0))
    }

    fn calls_export(&mut self, name: &str) -> Option<Func> {
        function(&mut self.store, &self.instance, "dayfly:replica/calls@0.1.0", name).filter(|_| self.lost.is_none())
    }

    /// Calls `access.set-keys`. If this fails, the instance must not be used.
    pub(crate) fn set_keys(&mut self, keys: &Keys) -> Result<(), Lost> {
        let (Some(set), Some(check)) = (self.access_export("set-keys"), self.access_export("check")) else {
            return Err(not_started(
                "this component does not support token keys or cluster keys: use a newer one".to_owned(),
            ));
        };
        let [token_keys, cluster_keys] =
            [&keys.token_keys, &keys.cluster_keys].map(|it| it.as_ref().map(Secret::expose));
        let (outcome,): (Result<(), String>,) = self.call(|store, _| {
            check.typed::<(&Request,), Checked>(&*store)?;
            set.typed(&*store)?.call(store, (&*keys.cluster, token_keys, cluster_keys))
        })?;
        self.check = Some(check);
        outcome.map_err(not_started)
    }

    /// Calls `idempotency.set-limits`. If this fails, the instance must not be used.
    pub(crate) fn limit_keys(&mut self, KeyLimits { window_ms, budget_bytes }: KeyLimits) -> Result<(), Lost> {
        let set = function(&mut self.store, &self.instance, "dayfly:replica/idempotency@0.1.0", "set-limits");
        let set = set.ok_or_else(|| not_started("this component has no settings for idempotency keys".to_owned()))?;
        let (outcome,): (Result<(), String>,) =
            self.call(|store, _| set.typed(&*store)?.call(store, (window_ms, budget_bytes)))?;
        outcome.map_err(not_started)
    }

    /// Calls `identity.set-provider`, which must follow `set_keys`. If this fails, the instance
    /// must not be used.
    pub(crate) fn set_provider(&mut self, provider: &ProviderSettings) -> Result<(), Lost> {
        let (set, verified) = (self.identity_export("set-provider")?, self.identity_export("verified")?);
        self.provider_verified = Some(self.call(|store, _| verified.typed(store))?);
        let arguments = (&*provider.issuer, &*provider.audiences, &*provider.rules, provider.claim.as_deref());
        let (outcome,): (Result<(), String>,) = self.call(|store, _| set.typed(&*store)?.call(store, arguments))?;
        outcome.map_err(not_started)
    }

    /// Calls `identity.set-jwks`. The inner error means that the key set is invalid.
    pub(crate) fn set_jwks(&mut self, json: &str) -> Result<Result<(), String>, Lost> {
        let set = self.identity_export("set-jwks")?;
        self.call(|store, _| Ok(set.typed::<_, (Result<(), String>,)>(&*store)?.call(store, (json,))?.0))
    }

    /// Calls `identity.verified`. Returns `None` if no identity provider is set.
    pub(crate) fn provider_verified(&mut self) -> Result<Option<bool>, Lost> {
        let Some(verified) = self.provider_verified else { return Ok(None) };
        self.call(|store, _| Ok(verified.call(store, ())?.0))
    }

    fn identity_export(&mut self, name: &str) -> Result<Func, Lost> {
        function(&mut self.store, &self.instance, "dayfly:replica/identity@0.1.0", name)
            .ok_or_else(|| not_started("this component does not support token-jwks: use a newer one".to_owned()))
    }

    /// Calls `access.check` to authorize a request.
    pub(crate) fn check(&mut self, request: &Request) -> Result<Result<Pass, Response>, Lost> {
        let check = self.check.ok_or_else(|| not_started("no token keys are set".to_owned()))?;
        // SAFETY: `set_keys` has checked this signature.
        let check = unsafe { TypedFunc::<(&Request,), Checked>::new_unchecked(check) };
        Ok(self.call(|store, _| check.call(store, (request,)))?.0)
    }

    /// Returns whether part of the checkpoint or broker log must be encrypted again with the
    /// current key. Fails if a cluster key needed to read them is missing.
    pub(crate) fn check_cluster_keys(&mut self) -> Result<bool, Lost> {
        let Some(export) = self.access_export("needs-resealing") else { return Ok(false) };
        let (outcome,): (Result<bool, String>,) = self.call(|store, _| export.typed(&*store)?.call(store, ()))?;
        outcome.map_err(not_started)
    }

    fn access_export(&mut self, name: &str) -> Option<Func> {
        function(&mut self.store, &self.instance, "dayfly:replica/access@0.1.0", name).filter(|_| self.lost.is_none())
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

    /// Calls `journal.reset`, if the component exports it, so that the next `take_journal` returns
    /// only changes made from now on.
    pub(crate) fn reset_journal(&mut self) -> Result<(), Lost> {
        let Some(reset) = function(&mut self.store, &self.instance, JOURNAL, "reset") else { return Ok(()) };
        self.call(|store, _| reset.typed::<(), ()>(&*store)?.call(store, ()))
    }

    /// Calls `journal.take`, which returns the changes since the previous call as deltas. Returns
    /// `None` if the changes are too large or the component has no journal.
    pub(crate) fn take_journal(&mut self) -> Result<Option<Vec<Part>>, Lost> {
        let Some(take) = function(&mut self.store, &self.instance, JOURNAL, "take") else { return Ok(None) };
        self.call(|store, _| Ok(take.typed::<(), (Option<Vec<Part>>,)>(&*store)?.call(store, ())?.0))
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
    /// broadcasting. Fails if the arguments are out of bounds, or if the component lacks this
    /// export.
    pub fn set_neighbours(&mut self, neighbours: &[String], interval_ms: u32) -> Result<Effects, CallError> {
        let Some(overlay) = self.overlay() else {
            let reason = "this component does not support overlay neighbours: use a newer one";
            return Err(CallError::Refused(reason.to_owned()));
        };
        self.call(|store, _| {
            let set = overlay.set_neighbours.typed::<Neighbours<'_>, (Result<Effects, String>,)>(&*store)?;
            set.call(store, (neighbours, interval_ms)).map(|(result,)| result)
        })?
        .map_err(CallError::Refused)
    }

    /// Calls `overlay.elements`, which counts the live entries in a frame. Returns `None` if the
    /// frame is not from this cluster or the component does not support overlays.
    pub fn elements(&mut self, body: &[u8]) -> Result<Option<u64>, Lost> {
        let Some(overlay) = self.overlay() else { return Ok(None) };
        self.call(|store, _| {
            let elements = overlay.elements.typed::<(&[u8],), (Option<u64>,)>(&*store)?;
            elements.call(store, (body,)).map(|(elements,)| elements)
        })
    }

    /// Returns the exports for gossiping with selected peers (`wit/overlay.wit`), if the component
    /// has them. They are looked up on first use, since most replicas broadcast instead.
    fn overlay(&mut self) -> Option<OverlayExports> {
        if self.overlay.is_none() && self.lost.is_none() {
            self.overlay = OverlayExports::find(&mut self.store, &self.instance);
        }
        self.overlay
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

    fn call<T>(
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
