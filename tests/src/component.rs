//! Runs a real Wasm component in the simulation, alone or in lockstep with the native core.
//!
//! In lockstep, both get the same calls, clock and random numbers, and must return the same
//! effects. Results that hold for the core therefore also hold for the deployed component.

use std::fmt::Debug;
use std::sync::OnceLock;

use anyhow::{Result, anyhow, ensure};
use dayfly_core::config::Config;
use dayfly_core::effect::{Effects, Frame, FrameId, PublishOutcome, Receipt, Route};
use dayfly_core::http::{Request, Response};
use dayfly_core::replica::{Part, Saved};
use dayfly_core::time::Timestamp;
use dayfly_engine::contract;
use dayfly_engine::{CallError, Instance, Limits, Lost, Runtime, VirtualClock, World};

use crate::instance::{CoreFactory, InstanceFactory, SimInstance, StartResult};
use crate::rng::SimRng;
use crate::stepped::SteppedRunner;

/// Returns the compiled component. It is compiled once per process.
pub fn runtime() -> Result<Runtime> {
    static RUNTIME: OnceLock<Result<Runtime, String>> = OnceLock::new();
    let result = RUNTIME.get_or_init(|| {
        Runtime::new(dayfly_embed::COMPONENT, Limits { call_ms: 30_000, ..Limits::default() })
            .map_err(|error| error.to_string())
    });
    result.clone().map_err(|error| anyhow!(error))
}

impl SteppedRunner {
    /// Returns a runner that tests the Wasm component in virtual time.
    pub fn component() -> Self {
        Self::new("component", &LockstepFactory, 3)
    }
}

/// Creates component instances, each paired with a native core to compare against.
struct LockstepFactory;

impl InstanceFactory for LockstepFactory {
    fn start(&self, config: &Config, now: Timestamp, rng: SimRng) -> Result<StartResult> {
        let core = CoreFactory.start(config, now, rng.clone())?;
        let component = ComponentFactory(runtime()?).start(config, now, rng)?;
        let outcomes = [&component, &core].map(|started| {
            started.as_ref().map(|(instance, effects)| (instance.name(), instance.incarnation(), effects))
        });
        ensure_same("start", &outcomes[0], &outcomes[1])?;
        Ok(component.and_then(|(component, effects)| {
            Ok((Box::new(LockstepInstance { component, core: core?.0 }) as Box<dyn SimInstance>, effects))
        }))
    }
}

/// A component instance and a native core that get the same calls and must return the same results.
struct LockstepInstance {
    component: Box<dyn SimInstance>,
    core: Box<dyn SimInstance>,
}

impl LockstepInstance {
    fn both<T: PartialEq + Debug>(
        &mut self,
        name: &str,
        call: impl Fn(&mut dyn SimInstance) -> Result<T>,
    ) -> Result<T> {
        let result = call(&mut *self.component)?;
        ensure_same(name, &result, &call(&mut *self.core)?)?;
        Ok(result)
    }
}

fn ensure_same<T: PartialEq + Debug>(call: &str, component: &T, core: &T) -> Result<()> {
    ensure!(
        component == core,
        "{call}: component and core differ (is the component built from this source?)\ncomponent: {}\ncore:      {}",
        shorten(&format!("{component:?}")),
        shorten(&format!("{core:?}"))
    );
    Ok(())
}

fn shorten(text: &str) -> String {
    text.chars().take(1_000).collect()
}

impl SimInstance for LockstepInstance {
    fn name(&self) -> String {
        self.core.name()
    }

    fn incarnation(&self) -> u64 {
        self.core.incarnation()
    }

    fn wake(&mut self, now: Timestamp, awake_until: Timestamp) -> Result<Effects> {
        self.both("wake", |instance| instance.wake(now, awake_until))
    }

    fn tick(&mut self, now: Timestamp) -> Result<Effects> {
        self.both("tick", |instance| instance.tick(now))
    }

    fn suspend(&mut self, now: Timestamp) -> Result<Effects> {
        self.both("suspend", |instance| instance.suspend(now))
    }

    fn leave(&mut self, now: Timestamp) -> Result<Effects> {
        self.both("leave", |instance| instance.leave(now))
    }

    fn receive(&mut self, now: Timestamp, bodies: &[Vec<u8>]) -> Result<Effects> {
        self.both("receive", |instance| instance.receive(now, bodies))
    }

    fn settle(&mut self, now: Timestamp, receipts: &[Receipt]) -> Result<Effects> {
        self.both("settle", |instance| instance.settle(now, receipts))
    }

    fn invoke(&mut self, now: Timestamp, request: &Request) -> Result<Response> {
        self.both("invoke", |instance| instance.invoke(now, request))
    }

    fn save(&mut self, now: Timestamp, since: u64) -> Result<Saved> {
        self.both("save", |instance| instance.save(now, since))
    }

    fn load(&mut self, now: Timestamp, chunk: &[u8]) -> Result<Result<Effects, String>> {
        self.both("load", |instance| instance.load(now, chunk))
    }

    fn replay(&mut self, now: Timestamp, bodies: &[Vec<u8>], end: bool) -> Result<Effects> {
        self.both("replay", |instance| instance.replay(now, bodies, end))
    }

    fn set_neighbours(
        &mut self,
        now: Timestamp,
        names: &[String],
        interval_ms: u32,
    ) -> Result<Result<Effects, String>> {
        self.both("set_neighbours", |instance| instance.set_neighbours(now, names, interval_ms))
    }

    fn hold_folding(&mut self) -> Result<()> {
        self.both("hold_folding", |instance| instance.hold_folding())
    }
}

/// Creates instances of a Wasm component, which may be that of an earlier release.
pub struct ComponentFactory(pub Runtime);

impl InstanceFactory for ComponentFactory {
    fn start(&self, config: &Config, now: Timestamp, rng: SimRng) -> Result<StartResult> {
        let clock = VirtualClock::at_ms(now.0);
        let mut instance = self.0.instantiate(SteppedWorld { clock: clock.clone(), rng })?;
        Ok(rejection(instance.start(&from_config(config)))?.map(|started| {
            let instance = ComponentInstance { instance, clock, name: started.name, incarnation: started.incarnation };
            (Box::new(instance) as Box<dyn SimInstance>, to_effects(started.effects))
        }))
    }
}

/// Separates a trap (the outer error) from a call that the replica rejected (the inner error).
fn rejection<T>(result: Result<T, CallError>) -> Result<Result<T, String>, Lost> {
    match result {
        Ok(value) => Ok(Ok(value)),
        Err(CallError::Refused(error)) => Ok(Err(error)),
        Err(CallError::Lost(lost)) => Err(lost),
    }
}

/// The deterministic clock and RNG of one component instance.
struct SteppedWorld {
    clock: VirtualClock,
    rng: SimRng,
}

impl World for SteppedWorld {
    fn now_ms(&mut self) -> u64 {
        self.clock.now_ms()
    }

    fn random_u64(&mut self) -> u64 {
        self.rng.number()
    }
}

/// An instance of a component in virtual time.
struct ComponentInstance {
    instance: Instance,
    clock: VirtualClock,
    name: String,
    /// The incarnation at the start, plus the number of times that the replica has discarded its
    /// state. The model only detects changes, so this need not remain the real incarnation.
    incarnation: u64,
}

impl ComponentInstance {
    fn call(
        &mut self,
        now: Timestamp,
        call: impl FnOnce(&mut Instance) -> Result<contract::Effects, Lost>,
    ) -> Result<Effects> {
        self.clock.set_ms(now.0);
        let effects = call(&mut self.instance)?;
        Ok(self.convert(effects))
    }

    fn try_call(
        &mut self,
        now: Timestamp,
        call: impl FnOnce(&mut Instance) -> Result<contract::Effects, CallError>,
    ) -> Result<Result<Effects, String>> {
        self.clock.set_ms(now.0);
        Ok(rejection(call(&mut self.instance))?.map(|effects| self.convert(effects)))
    }

    fn convert(&mut self, effects: contract::Effects) -> Effects {
        self.incarnation += u64::from(effects.started_anew);
        to_effects(effects)
    }
}

fn slices(bodies: &[Vec<u8>]) -> Vec<&[u8]> {
    bodies.iter().map(Vec::as_slice).collect()
}

impl SimInstance for ComponentInstance {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn incarnation(&self) -> u64 {
        self.incarnation
    }

    fn wake(&mut self, now: Timestamp, awake_until: Timestamp) -> Result<Effects> {
        self.call(now, |instance| instance.wake(awake_until.0))
    }

    fn tick(&mut self, now: Timestamp) -> Result<Effects> {
        self.call(now, Instance::tick)
    }

    fn suspend(&mut self, now: Timestamp) -> Result<Effects> {
        self.call(now, Instance::suspend)
    }

    fn leave(&mut self, now: Timestamp) -> Result<Effects> {
        self.call(now, Instance::leave)
    }

    fn receive(&mut self, now: Timestamp, bodies: &[Vec<u8>]) -> Result<Effects> {
        self.call(now, |instance| instance.receive(&slices(bodies)))
    }

    fn settle(&mut self, now: Timestamp, receipts: &[Receipt]) -> Result<Effects> {
        let receipts: Vec<contract::Receipt> = receipts.iter().map(from_receipt).collect();
        self.call(now, |instance| instance.settle(&receipts))
    }

    fn invoke(&mut self, now: Timestamp, request: &Request) -> Result<Response> {
        self.clock.set_ms(now.0);
        let contract::Response { status, headers, body, after, effects } =
            self.instance.invoke(&from_request(request))?;
        Ok(Response { status, headers, body, after: after.map(FrameId), effects: self.convert(effects) })
    }

    fn save(&mut self, now: Timestamp, since: u64) -> Result<Saved> {
        self.clock.set_ms(now.0);
        let saved = self.instance.save(since)?;
        let parts = saved.parts.into_iter().map(|part| Part { key: part.key, chunk: part.chunk }).collect();
        Ok(Saved { version: saved.version, parts })
    }

    fn load(&mut self, now: Timestamp, chunk: &[u8]) -> Result<Result<Effects, String>> {
        let part = contract::Part { key: "any".to_owned(), chunk: chunk.to_vec() };
        self.try_call(now, |instance| instance.load(&part))
    }

    fn replay(&mut self, now: Timestamp, bodies: &[Vec<u8>], end: bool) -> Result<Effects> {
        self.call(now, |instance| instance.replay(&slices(bodies), end))
    }

    fn set_neighbours(
        &mut self,
        now: Timestamp,
        neighbours: &[String],
        interval_ms: u32,
    ) -> Result<Result<Effects, String>> {
        self.try_call(now, |instance| instance.set_neighbours(neighbours, interval_ms))
    }

    fn hold_folding(&mut self) -> Result<()> {
        Ok(self.instance.hold_folding()?)
    }

    fn reconnected(&mut self) {
        // Ignore a trap here: it also fails the next call, which reports it.
        self.instance.reconnected().ok();
    }
}

/// Converts a core configuration to the engine's type.
pub fn from_config(config: &Config) -> contract::Config {
    contract::Config {
        cluster: config.cluster.clone(),
        name: config.name.clone(),
        host: config.host.clone(),
        region: config.region.clone(),
        zone: config.zone.clone(),
        component_hash: config.component_hash.clone(),
        frame_bytes: config.frame_bytes,
        retention_ms: config.retention_ms,
        skew_ms: config.skew_ms,
        burst_ms: config.burst_ms,
        repair_bytes: config.repair_bytes,
        bootstrap_ms: config.bootstrap_ms,
        store_bytes: config.store_bytes,
        combine_above: config.combine_above,
        combine_ms: config.combine_ms,
        log_bytes: config.log_bytes,
    }
}

/// Converts a core request to the engine's type.
pub fn from_request(request: &Request) -> contract::Request {
    contract::Request {
        method: request.method.clone(),
        path: request.path.clone(),
        query: request.query.clone(),
        headers: request.headers.clone(),
        body: request.body.clone(),
    }
}

/// Converts a core receipt to the engine's type.
fn from_receipt(receipt: &Receipt) -> contract::Receipt {
    let outcome = match receipt.verdict {
        PublishOutcome::Confirmed => contract::Verdict::Confirmed,
        PublishOutcome::Unroutable => contract::Verdict::Unroutable,
        PublishOutcome::Failed => contract::Verdict::Failed,
    };
    contract::Receipt { id: receipt.id.0, verdict: outcome }
}

/// Converts the engine's effects to the core's type.
fn to_effects(effects: contract::Effects) -> Effects {
    let route = |route| match route {
        contract::Route::Everyone => Route::Everyone,
        contract::Route::One(name) => Route::One(name),
        contract::Route::Anyone => Route::Anyone,
        contract::Route::Combiner => Route::Combiner,
        contract::Route::Log => Route::Log,
    };
    let frame = |frame: contract::Frame| Frame {
        id: FrameId(frame.id),
        route: route(frame.route),
        body: frame.body.to_vec(),
        ttl_ms: frame.ttl_ms,
    };
    Effects {
        frames: effects.frames.into_iter().map(frame).collect(),
        next_tick: effects.next_tick.map(Timestamp),
        serve_anyone: effects.serve_anyone,
        quiet: effects.quiet,
        started_anew: effects.started_anew,
        replay: effects.replay,
        done_with: effects.done_with,
    }
}
