//! One live instance of the component, driven by hand: each method is a call of `wit/`, and nothing happens in between.

use std::fmt;

use dayfly_amqp::Secret;
use wasmtime::component::{self, Func, TypedFunc};
use wasmtime::{Engine, Store};

use crate::calls::{Call, CallReply};
use crate::contract::{self, Config, Effects, Part, Receipt, Request, Response, Saved, Started};
use crate::guest::Guest;
use crate::keys::{Keys, Pass};
use crate::limits::{KeyLimits, Limits};
use crate::lost::{CallError, Cause, Lost};
use crate::world::World;

/// How many keys of parts one call brings into the component, whose memory never shrinks.
const KEYS_A_CALL: usize = 1_024;
const JOURNAL: &str = "dayfly:replica/journal@0.1.0";

/// The parameters of `inbox.receive`.
type Bodies<'a> = (&'a [&'a [u8]],);

/// One live instance. Calls take effect in the order made; each runs to its end on the calling thread.
///
/// After a call returned [`Lost`], every further call does, and nothing happens.
pub struct Instance {
    store: Store<Guest>,
    instance: component::Instance,
    replica: contract::Replica,
    overlay: Option<Overlay>,
    /// `bursts.send`, which earlier components lack.
    send_burst: Option<TypedFunc<(), (Effects,)>>,
    /// `changes.changed`, once it was wanted.
    changed: Option<TypedFunc<(), (Vec<u64>,)>>,
    /// `access.check`, once it has keys.
    check: Option<Func>,
    /// `calls.take`, once it may call some hosts.
    take_calls: Option<TypedFunc<(), (Vec<Call>,)>>,
    lost: Option<Lost>,
}

/// The results of `access.check`.
type Checked = (Result<Pass, Response>,);

/// The parameters of `overlay.set-neighbours`.
type Neighbours<'a> = (&'a [String], u32);

/// The functions of the interface `overlay`, which earlier components lack: so it is not among those that the binding asks for.
#[derive(Clone, Copy)]
struct Overlay {
    set_neighbours: Func,
    elements: Func,
}

impl Overlay {
    fn find(store: &mut Store<Guest>, instance: &component::Instance) -> Option<Self> {
        let mut function = |name| function(store, instance, "dayfly:replica/overlay@0.1.0", name);
        Some(Self { set_neighbours: function("set-neighbours")?, elements: function("elements")? })
    }
}

/// A function that not every component has.
fn function(store: &mut Store<Guest>, instance: &component::Instance, interface: &str, name: &str) -> Option<Func> {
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
        pre: &contract::ReplicaPre<Guest>,
        limits: Limits,
        world: Box<dyn World>,
    ) -> Result<Self, Lost> {
        let mut store = Store::new(engine, Guest::new(world, limits));
        store.limiter(|guest| guest);
        store.epoch_deadline_callback(Guest::on_deadline);
        begin_call(&mut store);
        let made = pre.instance_pre().instantiate(&mut store).and_then(|instance| {
            let replica = contract::Replica::new(&mut store, &instance)?;
            let send_burst = function(&mut store, &instance, "dayfly:replica/bursts@0.1.0", "send");
            Ok((instance, replica, send_burst.map(|send| send.typed(&store)).transpose()?))
        });
        match made {
            Ok((instance, replica, send_burst)) => Ok(Self {
                store,
                instance,
                replica,
                overlay: None,
                send_burst,
                changed: None,
                check: None,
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

    /// `lifecycle.start`. Refused configurations name field and bound, and may be mended and given again.
    pub fn start(&mut self, config: &Config) -> Result<Started, CallError> {
        self.call(|store, replica| replica.dayfly_replica_lifecycle().call_start(store, config))?
            .map_err(CallError::Refused)
    }

    /// `lifecycle.wake`: begins or prolongs an awake period, until this time in milliseconds since 1970.
    pub fn wake(&mut self, awake_until_ms: u64) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_lifecycle().call_wake(store, awake_until_ms))
    }

    /// `lifecycle.tick`.
    pub fn tick(&mut self) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_lifecycle().call_tick(store))
    }

    /// `lifecycle.suspend`.
    pub fn suspend(&mut self) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_lifecycle().call_suspend(store))
    }

    /// `lifecycle.leave`.
    pub fn leave(&mut self) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_lifecycle().call_leave(store))
    }

    /// `inbox.receive`.
    pub fn receive(&mut self, bodies: &[&[u8]]) -> Result<Effects, Lost> {
        self.call(|store, replica| {
            let receive = *replica.dayfly_replica_inbox().func_receive().func();
            // The binding that the macro makes wants each body in a vector of its own; bodies are shared between
            // inboxes. SAFETY: the binding was checked to take a list of lists of bytes, which is what `Bodies` lowers
            // to.
            let receive = unsafe { TypedFunc::<Bodies<'_>, (Effects,)>::new_unchecked(receive) };
            receive.call(store, (bodies,)).map(|(effects,)| effects)
        })
    }

    /// `outbox.settle`.
    pub fn settle(&mut self, receipts: &[Receipt]) -> Result<Effects, Lost> {
        self.call(|store, replica| replica.dayfly_replica_outbox().call_settle(store, receipts))
    }

    /// `bursts.send`; none if the component is earlier than that, and sends them in its own time.
    pub fn send_burst(&mut self) -> Result<Option<Effects>, Lost> {
        let Some(send) = self.send_burst else { return Ok(None) };
        self.call(|store, _| send.call(store, ()).map(|(effects,)| Some(effects)))
    }

    /// `moving.pack`: all that another instance needs to go on as this replica. None: not now, or the component is earlier than that.
    pub fn pack(&mut self) -> Result<Option<Vec<Vec<u8>>>, Lost> {
        let Some(pack) = self.function_of_moving("pack") else { return Ok(None) };
        self.call(|store, _| {
            let pack = pack.typed::<(), (Option<Vec<Vec<u8>>>,)>(&*store)?;
            pack.call(store, ()).map(|(pieces,)| pieces)
        })
    }

    /// `moving.unpack`: goes on as a replica that was packed, in place of [`Self::start`]. Refused are pieces of another component.
    pub fn unpack(&mut self, config: &Config, pieces: &[Vec<u8>]) -> Result<Effects, CallError> {
        let Some(unpack) = self.function_of_moving("unpack") else {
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

    /// Looked up when it is wanted, which is seldom.
    fn function_of_moving(&mut self, name: &str) -> Option<Func> {
        function(&mut self.store, &self.instance, "dayfly:replica/moving@0.1.0", name).filter(|_| self.lost.is_none())
    }

    /// `folding.hold`, before [`Self::start`] or [`Self::unpack`]. A component that is earlier than that never folds.
    pub fn hold_folding(&mut self) -> Result<(), Lost> {
        let Some(hold) = self.function_of_folding("hold") else { return Ok(()) };
        self.call(|store, _| hold.typed::<(), ()>(&*store)?.call(store, ()))
    }

    /// `folding.generation`; always 0 if the component is earlier than that.
    pub fn folding_generation(&mut self) -> Result<u64, Lost> {
        let Some(generation) = self.function_of_folding("generation") else { return Ok(0) };
        self.call(|store, _| Ok(generation.typed::<(), (u64,)>(&*store)?.call(store, ())?.0))
    }

    /// `folding.retired`: those of these keys of parts whose writers are forgotten.
    pub fn retired(&mut self, keys: &[String]) -> Result<Vec<String>, Lost> {
        let Some(ask) = self.function_of_folding("retired") else { return Ok(Vec::new()) };
        self.call(|store, _| {
            let ask = ask.typed::<(&[String],), (Vec<String>,)>(&*store)?;
            let mut retired = Vec::new();
            for keys in keys.chunks(KEYS_A_CALL) {
                retired.extend(ask.call(&mut *store, (keys,))?.0);
            }
            Ok(retired)
        })
    }

    fn function_of_folding(&mut self, name: &str) -> Option<Func> {
        function(&mut self.store, &self.instance, "dayfly:replica/folding@0.1.0", name).filter(|_| self.lost.is_none())
    }

    /// `changes.watch`; none if the component is earlier than that.
    pub fn watch(&mut self, request: &Request) -> Result<Option<u64>, Lost> {
        let Some(watch) = self.function_of_changes("watch") else { return Ok(None) };
        self.call(|store, _| {
            watch.typed::<(&Request,), (u64,)>(&*store)?.call(store, (request,)).map(|(watch,)| Some(watch))
        })
    }

    /// `changes.unwatch`.
    pub fn unwatch(&mut self, watch: u64) -> Result<(), Lost> {
        let Some(unwatch) = self.function_of_changes("unwatch") else { return Ok(()) };
        self.call(|store, _| unwatch.typed::<(u64,), ()>(&*store)?.call(store, (watch,)))
    }

    /// `changes.changed`, ascending; none if the component is earlier than that.
    pub fn changed(&mut self) -> Result<Option<Vec<u64>>, Lost> {
        let changed = match self.changed {
            Some(changed) => changed,
            None => {
                let Some(changed) = self.function_of_changes("changed") else { return Ok(None) };
                let changed = self.call(|store, _| changed.typed(store))?;
                *self.changed.insert(changed)
            }
        };
        self.call(|store, _| changed.call(store, ()).map(|(changed,)| Some(changed)))
    }

    /// Looked up when it is wanted: most replicas are never watched.
    fn function_of_changes(&mut self, name: &str) -> Option<Func> {
        function(&mut self.store, &self.instance, "dayfly:replica/changes@0.1.0", name).filter(|_| self.lost.is_none())
    }

    /// `leases.reconnected`. A component that is earlier than that has no leases.
    pub fn reconnected(&mut self) -> Result<(), Lost> {
        let reconnected = function(&mut self.store, &self.instance, "dayfly:replica/leases@0.1.0", "reconnected");
        let Some(reconnected) = reconnected else { return Ok(()) };
        self.call(|store, _| reconnected.typed::<(), ()>(&*store)?.call(store, ()))
    }

    /// `log-check.doubt`; none if the component is earlier than that.
    pub fn doubt_log(&mut self) -> Result<Option<Effects>, Lost> {
        let doubt = function(&mut self.store, &self.instance, "dayfly:replica/log-check@0.1.0", "doubt");
        let Some(doubt) = doubt else { return Ok(None) };
        self.call(|store, _| Ok(Some(doubt.typed::<(), (Effects,)>(&*store)?.call(store, ())?.0)))
    }

    /// `calls.allow`, before [`Self::start`] or [`Self::unpack`]. A component that is earlier than that calls nobody.
    pub fn allow_calls(&mut self, hosts: &str) -> Result<(), CallError> {
        let (Some(allow), Some(take)) = (self.function_of_calls("allow"), self.function_of_calls("take")) else {
            return Ok(());
        };
        self.take_calls = Some(self.call(|store, _| take.typed(store))?);
        let (outcome,): (Result<(), String>,) = self.call(|store, _| allow.typed(&*store)?.call(store, (hosts,)))?;
        outcome.map_err(CallError::Refused)
    }

    /// `calls.take`; none before [`Self::allow_calls`].
    pub fn take_calls(&mut self) -> Result<Vec<Call>, Lost> {
        let Some(take) = self.take_calls else { return Ok(Vec::new()) };
        self.call(|store, _| Ok(take.call(store, ())?.0))
    }

    /// `calls.settle`.
    pub fn settle_call(&mut self, id: u64, outcome: Result<CallReply, String>) -> Result<Effects, Lost> {
        let settle = self
            .function_of_calls("settle")
            .ok_or_else(|| unfit("this component does not support outbound calls".to_owned()))?;
        self.call(|store, _| Ok(settle.typed::<_, (Effects,)>(&*store)?.call(store, (id, outcome))?.0))
    }

    fn function_of_calls(&mut self, name: &str) -> Option<Func> {
        function(&mut self.store, &self.instance, "dayfly:replica/calls@0.1.0", name).filter(|_| self.lost.is_none())
    }

    /// `access.set-keys`. An instance that does not take them must not be used.
    pub(crate) fn set_keys(&mut self, keys: &Keys) -> Result<(), Lost> {
        let (Some(set), Some(check)) = (self.function_of_access("set-keys"), self.function_of_access("check")) else {
            return Err(unfit(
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
        outcome.map_err(unfit)
    }

    /// `idempotency.set-limits`. An instance that does not take them must not be used.
    pub(crate) fn limit_keys(&mut self, KeyLimits { window_ms, budget_bytes }: KeyLimits) -> Result<(), Lost> {
        let set = function(&mut self.store, &self.instance, "dayfly:replica/idempotency@0.1.0", "set-limits");
        let set = set.ok_or_else(|| unfit("this component has no settings for idempotency keys".to_owned()))?;
        let (outcome,): (Result<(), String>,) =
            self.call(|store, _| set.typed(&*store)?.call(store, (window_ms, budget_bytes)))?;
        outcome.map_err(unfit)
    }

    /// `access.check`.
    pub(crate) fn check(&mut self, request: &Request) -> Result<Result<Pass, Response>, Lost> {
        let check = self.check.ok_or_else(|| unfit("no token keys are set".to_owned()))?;
        // SAFETY: `set_keys` has checked this signature.
        let check = unsafe { TypedFunc::<(&Request,), Checked>::new_unchecked(check) };
        Ok(self.call(|store, _| check.call(store, (request,)))?.0)
    }

    /// Fails if a key for the stored state or the log is missing. Else whether some of it is to be sealed again.
    pub(crate) fn check_cluster_keys(&mut self) -> Result<bool, Lost> {
        let Some(ask) = self.function_of_access("needs-resealing") else { return Ok(false) };
        let (outcome,): (Result<bool, String>,) = self.call(|store, _| ask.typed(&*store)?.call(store, ()))?;
        outcome.map_err(unfit)
    }

    fn function_of_access(&mut self, name: &str) -> Option<Func> {
        function(&mut self.store, &self.instance, "dayfly:replica/access@0.1.0", name).filter(|_| self.lost.is_none())
    }

    /// `api.invoke`. Errors of the API are answers, not errors here.
    pub fn invoke(&mut self, request: &Request) -> Result<Response, Lost> {
        self.call(|store, replica| replica.dayfly_replica_api().call_invoke(store, request))
    }

    /// `checkpoint.save`.
    pub fn save(&mut self, since: u64) -> Result<Saved, Lost> {
        self.call(|store, replica| replica.dayfly_replica_checkpoint().call_save(store, since))
    }

    /// `journal.reset`, if the component has it.
    pub(crate) fn reset_journal(&mut self) -> Result<(), Lost> {
        let Some(reset) = function(&mut self.store, &self.instance, JOURNAL, "reset") else { return Ok(()) };
        self.call(|store, _| reset.typed::<(), ()>(&*store)?.call(store, ()))
    }

    /// `journal.take`. `None` if the changes are too large, or if the component has no journal.
    pub(crate) fn take_journal(&mut self) -> Result<Option<Vec<Part>>, Lost> {
        let Some(take) = function(&mut self.store, &self.instance, JOURNAL, "take") else { return Ok(None) };
        self.call(|store, _| Ok(take.typed::<(), (Option<Vec<Part>>,)>(&*store)?.call(store, ())?.0))
    }

    /// `checkpoint.load`. A refused part changed nothing; go on with the others.
    pub fn load(&mut self, part: &Part) -> Result<Effects, CallError> {
        self.call(|store, replica| replica.dayfly_replica_checkpoint().call_load(store, &part.chunk))?
            .map_err(CallError::Refused)
    }

    /// `checkpoint.replay`.
    pub fn replay(&mut self, bodies: &[&[u8]], end: bool) -> Result<Effects, Lost> {
        self.call(|store, replica| {
            let replay = *replica.dayfly_replica_checkpoint().func_replay().func();
            // SAFETY: as in `receive`; the second parameter is a bool there as well.
            let replay = unsafe { TypedFunc::<(&[&[u8]], bool), (Effects,)>::new_unchecked(replay) };
            replay.call(store, (bodies, end)).map(|(effects,)| effects)
        })
    }

    /// `overlay.set-neighbours`. Refused are neighbours and an interval that are out of bounds, and all of them by a component
    /// that is earlier than overlays.
    pub fn set_neighbours(&mut self, neighbours: &[String], interval_ms: u32) -> Result<Effects, CallError> {
        let Some(overlay) = self.overlay() else {
            let reason = "this component does not support overlay neighbours: use a newer one";
            return Err(CallError::Refused(reason.to_owned()));
        };
        self.call(|store, _| {
            let set = overlay.set_neighbours.typed::<Neighbours<'_>, (Result<Effects, String>,)>(&*store)?;
            set.call(store, (neighbours, interval_ms)).map(|(answer,)| answer)
        })?
        .map_err(CallError::Refused)
    }

    /// `overlay.elements`: how many live entries a frame brings; none, if it is no frame of the replica's cluster, or the
    /// component is earlier than overlays.
    pub fn elements(&mut self, body: &[u8]) -> Result<Option<u64>, Lost> {
        let Some(overlay) = self.overlay() else { return Ok(None) };
        self.call(|store, _| {
            let elements = overlay.elements.typed::<(&[u8],), (Option<u64>,)>(&*store)?;
            elements.call(store, (body,)).map(|(elements,)| elements)
        })
    }

    /// The functions of `overlay`, if the component has them with the signatures of `wit/overlay.wit`. Looked up when they are
    /// wanted, since most instances never are in an overlay.
    fn overlay(&mut self) -> Option<Overlay> {
        if self.overlay.is_none() && self.lost.is_none() {
            self.overlay = Overlay::find(&mut self.store, &self.instance);
        }
        self.overlay
    }

    /// How large its memory has grown, in bytes: whole pages of 64 KiB, of which the system holds those that were
    /// touched. It never shrinks.
    pub fn memory_bytes(&self) -> u64 {
        self.store.data().memory_bytes as u64
    }

    /// Why the instance is lost, if it is.
    pub fn lost(&self) -> Option<&Lost> {
        self.lost.as_ref()
    }

    fn call<T>(
        &mut self,
        call: impl FnOnce(&mut Store<Guest>, &contract::Replica) -> wasmtime::Result<T>,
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

pub(crate) fn unfit(detail: String) -> Lost {
    Lost { cause: Cause::NotStarted, detail }
}

fn begin_call(store: &mut Store<Guest>) {
    store.data_mut().begin_call();
    store.set_epoch_deadline(1);
}

/// The usual values of `wit/lifecycle.wit` for a native replica of this cluster; its name is made from randomness.
pub fn usual_config(cluster: &str) -> Config {
    Config {
        cluster: cluster.to_owned(),
        name: None,
        host: "native".to_owned(),
        region: String::new(),
        zone: String::new(),
        component_hash: String::new(),
        frame_bytes: 64 * 1024,
        retention_ms: 2 * 3600 * 1000,
        skew_ms: 2000,
        burst_ms: 5,
        repair_bytes: 256 * 1024,
        bootstrap_ms: 1000,
        store_bytes: 64 << 20,
        combine_above: 32,
        combine_ms: 100,
        log_bytes: 0,
    }
}
