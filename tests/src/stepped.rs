//! Runs scenarios in virtual time, on the native core or the Wasm component. This backend supports
//! every scenario step.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail, ensure};
use dayfly_conformance::backend::{Runner, TestBackend};
use dayfly_conformance::control::{ControlStep, Inject, Mangle, RouteKind, Save, ScenarioSettings, StartReplica, Thaw};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_conformance::scenario::ConformanceScenario;
use dayfly_conformance::text::Variables;
use dayfly_core::config::Config;
use dayfly_core::effect::{FrameId, PublishOutcome};
use dayfly_core::http::Response;

use crate::actor::{Actor, ActorPhase};
use crate::broker::ActorId;
use crate::instance::{CoreFactory, InstanceFactory};
use crate::rng::SimRng;
use crate::status::StatusResponse;
use crate::world::VirtualCluster;

/// The default inbox capacity in bytes.
const INBOX_BYTES: usize = 16 << 20;

/// How long the host waits for the broker to confirm or reject the last frames of a replica that is
/// being suspended.
const DRAIN_MS: u64 = 1_000;

/// How long the host waits for the broker to confirm a write before it responds with an error.
const CONFIRM_MS: u64 = 10_000;

/// The default cluster name.
pub const CLUSTER: &str = "conformance";

/// The reason why runners that call a replica directly skip the scenarios that wait.
pub const NO_HTTP_SERVER: &str = "long polls and event streams need an HTTP server";

/// Runs scenarios in virtual time, on replica instances created by the factory `M`.
pub struct SteppedRunner<M> {
    name: &'static str,
    factory: fn() -> Result<M>,
    seeds: u64,
}

impl SteppedRunner<CoreFactory> {
    /// Returns the reference runner, which tests the native core. It is fast, so it runs each
    /// scenario with many seeds.
    pub fn core() -> Self {
        Self::new("core", || Ok(CoreFactory), 20)
    }
}

impl<M: InstanceFactory + 'static> SteppedRunner<M> {
    /// Creates a runner that runs each scenario with `seeds` seeds. A scenario or
    /// `DAYFLY_TEST_SEEDS` can override that number.
    pub fn new(name: &'static str, factory: fn() -> Result<M>, seeds: u64) -> Self {
        let from_env = std::env::var("DAYFLY_TEST_SEEDS").ok().and_then(|text| text.parse().ok());
        Self { name, factory, seeds: from_env.unwrap_or(seeds) }
    }
}

impl<M: InstanceFactory + 'static> Runner for SteppedRunner<M> {
    fn name(&self) -> &'static str {
        self.name
    }

    fn skip_reason(&self, scenario: &ConformanceScenario) -> Option<String> {
        scenario.waits().then(|| NO_HTTP_SERVER.to_owned())
    }

    fn seeds(&self, scenario: &ConformanceScenario) -> u64 {
        scenario.seeds.unwrap_or(self.seeds)
    }

    fn open(&self, scenario: &ConformanceScenario, seed: u64) -> Result<Box<dyn TestBackend>> {
        Ok(Box::new(SteppedStage {
            world: VirtualCluster::new(seed),
            factory: Box::new((self.factory)()?),
            defaults: scenario.config.clone(),
            seed,
            stores: BTreeMap::new(),
        }))
    }
}

#[derive(Default)]
struct ScenarioCheckpoint {
    parts: BTreeMap<String, Vec<u8>>,
    versions: BTreeMap<ActorId, u64>,
}

struct SteppedStage {
    world: VirtualCluster,
    factory: Box<dyn InstanceFactory>,
    defaults: ScenarioSettings,
    seed: u64,
    stores: BTreeMap<String, ScenarioCheckpoint>,
}

impl SteppedStage {
    fn find(&self, label: &str, phase: ActorPhase) -> Result<ActorId> {
        let id = self.world.find(label)?;
        let found = self.world.actors[id.0].phase;
        ensure!(found == phase, "{label} is {found:?}; the scenario expects {phase:?}");
        Ok(id)
    }

    fn start(&mut self, start: &StartReplica) -> Result<()> {
        let cluster = start.cluster.as_deref().unwrap_or(CLUSTER);
        let first = !self.world.actors.iter().any(|actor| actor.config.cluster == cluster);
        let (config, inbox_bytes) = configure(start, &self.defaults, cluster, start.founder.unwrap_or(first))?;
        let number = self.world.actors.len();
        let rng = SimRng::new(self.seed, &format!("life {number} of {}", start.label));
        let started = self.factory.start(&config, self.world.clock(start.clock_ms), rng)?;
        let (instance, effects) = match (started, &start.refused) {
            (Ok(started), None) => started,
            (Err(error), Some(field)) => {
                ensure!(error.contains(field.as_str()), "refused with {error:?}, which does not name {field}");
                return Ok(());
            }
            (Ok(_), Some(field)) => bail!("started, though {field} is out of bounds"),
            (Err(error), None) => bail!("refused: {error}"),
        };
        if let Some(name) = &config.name {
            ensure!(instance.name() == *name, "the name is {:?} in place of {name:?}", instance.name());
        }
        let has_same_name = |actor: &&Actor| actor.config.cluster == cluster && actor.name == instance.name();
        let earlier = self.world.actors.iter().rposition(|actor| has_same_name(&actor));
        if let Some(earlier) = earlier {
            let earlier = self.world.with_instance(ActorId(earlier), |instance, _| instance.incarnation());
            ensure!(instance.incarnation() > earlier, "incarnation {} follows {earlier}", instance.incarnation());
        }
        let id = self.world.add_actor(&start.label, instance, config, inbox_bytes);
        self.world.actors[id.0].clock_ms = start.clock_ms;
        self.world.apply_effects(id, &effects)?;
        if let Some(store) = &start.load {
            self.load(id, store, start.load_errors)?;
        }
        self.world.wake(id, start.lease_ms).map(|_| ())
    }

    /// Loads every part of a checkpoint in random order, which must not affect the result. Expects
    /// exactly `errors` parts to be rejected.
    fn load(&mut self, id: ActorId, store: &str, errors: usize) -> Result<()> {
        let store = self.stores.get(store).with_context(|| format!("nothing was saved as {store:?}"))?;
        let mut parts: Vec<Vec<u8>> = store.parts.values().cloned().collect();
        self.world.rng.shuffle(&mut parts);
        let mut rejected = 0;
        for part in parts {
            match self.world.with_instance(id, |instance, now| instance.load(now, &part))? {
                Ok(effects) => self.world.apply_effects(id, &effects)?,
                Err(_) => rejected += 1,
            }
        }
        ensure!(rejected == errors, "{rejected} parts were refused in place of {errors}");
        Ok(())
    }

    fn thaw(&mut self, thaw: &Thaw) -> Result<()> {
        let id = self.find(&thaw.label, ActorPhase::Frozen)?;
        let lease_ms = thaw.lease_ms.or(self.world.actors[id.0].awake_period_ms);
        let effects = self.world.wake(id, lease_ms)?;
        ensure!(effects.started_anew == thaw.anew, "unexpected restart flag: {}", effects.started_anew);
        if let (true, Some(store)) = (effects.started_anew, &thaw.load) {
            self.load(id, store, 0)?;
        }
        self.world.fail_outstanding(id)
    }

    /// Suspends an actor, waits briefly for the broker to confirm or reject its last frames, and
    /// then moves it to `phase`.
    fn end_awake_period(&mut self, id: ActorId, phase: ActorPhase) -> Result<()> {
        self.world.deactivate(id, ActorPhase::Suspending);
        let until = self.world.now.plus_ms(DRAIN_MS);
        while !self.world.actors[id.0].outstanding.is_empty() && self.world.step(until, false)? {}
        self.world.deactivate(id, phase);
        Ok(())
    }

    fn save(&mut self, save: &Save) -> Result<()> {
        let id = self.world.find(&save.label)?;
        let store = self.stores.entry(save.store.clone()).or_default();
        let since = store.versions.get(&id).copied().unwrap_or(0);
        let saved = self.world.with_instance(id, |instance, now| instance.save(now, since))?;
        store.versions.insert(id, saved.version);
        let count = saved.parts.len();
        let bounds = save.parts_at_least.unwrap_or(0)..=save.parts_at_most.unwrap_or(usize::MAX);
        ensure!(bounds.contains(&count), "{count} parts have changed, not {bounds:?}");
        for part in saved.parts {
            let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
            let fits = (1..=64).contains(&part.key.len()) && part.key.bytes().all(is_allowed);
            ensure!(fits, "{:?} is not a valid part key", part.key);
            store.parts.insert(part.key, part.chunk);
        }
        Ok(())
    }

    /// Returns the frames that a replica has published, newest first, optionally filtered by route.
    fn published(&self, label: &str, route: Option<RouteKind>) -> Result<Vec<Vec<u8>>> {
        let id = self.world.find(label)?;
        let frames = self.world.actors[id.0].published.iter().rev();
        let frames = frames.filter(|(kind, _)| route.is_none_or(|route| route == *kind));
        Ok(frames.map(|(_, body)| body.clone()).collect())
    }

    fn inject(&mut self, inject: &Inject) -> Result<()> {
        let id = self.find(&inject.to, ActorPhase::Awake)?;
        let published = match &inject.from {
            Some(from) => self.published(from, inject.route)?,
            None => Vec::new(),
        };
        for body in bodies(inject, published)? {
            for _ in 0..inject.times {
                self.world.call(id, |instance, now| instance.receive(now, std::slice::from_ref(&body)))?;
            }
        }
        Ok(())
    }

    fn mangle(&mut self, mangle: &Mangle) -> Result<()> {
        let id = self.find(&mangle.to, ActorPhase::Awake)?;
        let bodies = self.published(&mangle.from, mangle.route)?;
        let body = bodies.first().context("it has published nothing of this kind")?;
        for changed in mangled(body) {
            let call = self.world.call(id, |instance, now| instance.receive(now, std::slice::from_ref(&changed)));
            call.with_context(|| format!("on {changed:02x?}"))?;
        }
        Ok(())
    }

    fn deliver(&mut self, frames: u64, to: &str, from: Option<&str>, within_ms: u64) -> Result<()> {
        let until = self.world.now.plus_ms(within_ms);
        let count = |world: &VirtualCluster| -> u64 {
            let matching = world
                .delivered_ever
                .iter()
                .filter(|((receiver, sender), _)| receiver == to && from.is_none_or(|from| from == sender));
            matching.map(|(_, frames)| frames).sum()
        };
        let target = count(&self.world) + frames;
        while count(&self.world) < target {
            let more = self.world.step(until, true)?;
            ensure!(more, "{} of {frames} frames are missing", target - count(&self.world));
        }
        Ok(())
    }

    /// Sends a request, and repeats it while a bounded counter decrement waits for its lease (an
    /// exclusive claim on part of the counter), as hosts do (`wit/leases.wit`).
    fn invoke_awaiting_lease(&mut self, id: ActorId, request: &TestRequest) -> Result<Response> {
        let until = self.world.now.plus_ms(CONFIRM_MS);
        let mut request = to_core(request);
        request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("dayfly-lease"));
        let mut response = self.world.invoke(id, &request)?;
        while let Some(lease) = response.headers.iter().find(|(name, _)| name == "dayfly-lease") {
            ensure!(self.world.step(until, false)?, "a decrement still waits for its lease after {CONFIRM_MS} ms");
            let mut again = request.clone();
            again.headers.push(lease.clone());
            response = self.world.invoke(id, &again)?;
        }
        Ok(response)
    }

    /// Waits for the publish outcome of `frame`. No outcome within [`CONFIRM_MS`] counts as a
    /// failure.
    fn publish_outcome(&mut self, id: ActorId, frame: FrameId) -> Result<PublishOutcome> {
        let until = self.world.now.plus_ms(CONFIRM_MS);
        loop {
            if let Some(outcome) = self.world.actors[id.0].outcomes.get(&frame) {
                return Ok(*outcome);
            }
            if !self.world.step(until, false)? {
                return Ok(PublishOutcome::Failed);
            }
        }
    }

    fn status(&mut self, label: &str) -> Result<StatusResponse> {
        let id = self.find(label, ActorPhase::Awake)?;
        let request = TestRequest { method: "GET".into(), path: "/v1/status".into(), ..TestRequest::default() };
        let response = self.world.invoke(id, &to_core(&request))?;
        serde_json::from_slice(&response.body).context("the status does not match docs/reference/http-api.md")
    }

    /// Returns the groups of awake replicas that are in the same cluster and can reach each other.
    fn groups(&self) -> Vec<Vec<String>> {
        let mut clusters: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for actor in self.world.actors.iter().filter(|actor| actor.phase == ActorPhase::Awake) {
            clusters.entry(&actor.config.cluster).or_default().push(actor.label.clone());
        }
        clusters.values().flat_map(|labels| self.world.broker.groups(labels)).collect()
    }

    fn converged_groups(&mut self) -> Result<Option<Vec<Vec<String>>>> {
        let groups = self.groups();
        for group in &groups {
            let mut root = None;
            for label in group {
                let status = self.status(label)?;
                if !status.is_done() || *root.get_or_insert_with(|| status.root.clone()) != status.root {
                    return Ok(None);
                }
            }
        }
        Ok(Some(groups))
    }
}

impl TestBackend for SteppedStage {
    fn act(&mut self, act: &ControlStep) -> Result<()> {
        match act {
            ControlStep::StartReplica(start) => self.start(start)?,
            ControlStep::Freeze(freeze) => {
                let id = self.find(&freeze.label, ActorPhase::Awake)?;
                if freeze.abruptly {
                    self.world.deactivate(id, ActorPhase::Frozen);
                } else {
                    self.world.call(id, |instance, now| instance.suspend(now))?;
                    self.end_awake_period(id, ActorPhase::Frozen)?;
                }
            }
            ControlStep::Thaw(thaw) => self.thaw(thaw)?,
            ControlStep::Kill(kill) => {
                let id = self.world.find(&kill.label)?;
                ensure!(self.world.actors[id.0].phase != ActorPhase::Dead, "{} is dead", kill.label);
                self.world.deactivate(id, ActorPhase::Dead);
            }
            ControlStep::Leave(leave) => {
                let id = self.find(&leave.label, ActorPhase::Awake)?;
                self.world.call(id, |instance, now| instance.leave(now))?;
                self.end_awake_period(id, ActorPhase::Dead)?;
                let actor = &self.world.actors[id.0];
                self.world.broker.delete(&actor.config.cluster, &actor.name);
            }
            ControlStep::AdvanceTime(advance) => self.world.run_until(self.world.now.plus_ms(advance.ms))?,
            ControlStep::Deliver(deliver) => {
                self.deliver(deliver.frames, &deliver.to, deliver.from.as_deref(), deliver.within_ms)?;
            }
            ControlStep::Partition(partition) => {
                for message in self.world.broker.set_partition(partition.clone()) {
                    self.world.send(message, 0);
                }
            }
            ControlStep::Heal(_) => {
                for message in self.world.broker.heal() {
                    self.world.send(message, 0);
                }
            }
            ControlStep::DeliveryFault(fault) => self.world.broker.add_fault(fault.clone()),
            ControlStep::Reorder(reorder) => {
                let id = self.world.find(&reorder.label)?;
                self.world.reorder(id);
            }
            ControlStep::SetBrokerMode(broker) => self.world.set_fault_mode(broker.mood),
            ControlStep::Inject(inject) => self.inject(inject)?,
            ControlStep::Mangle(mangle) => self.mangle(mangle)?,
            ControlStep::Save(save) => self.save(save)?,
            ControlStep::CorruptCheckpoint(spoil) => {
                let store = self.stores.get_mut(&spoil.store).context("nothing was saved")?;
                let part = store.parts.values_mut().next().context("the store is empty")?;
                part.truncate(part.len() / 2);
            }
            ControlStep::ShiftClock(clock) => {
                let id = self.world.find(&clock.label)?;
                self.world.actors[id.0].clock_ms += clock.by_ms;
            }
            ControlStep::Unbind(unbind) => {
                let id = self.world.find(&unbind.label)?;
                let actor = &self.world.actors[id.0];
                self.world.broker.delete(&actor.config.cluster, &actor.name);
            }
            ControlStep::ResetTraffic(_) => self.world.delivered.clear(),
        }
        Ok(())
    }

    fn request(&mut self, label: &str, request: &TestRequest, confirmed: bool) -> Result<TestResponse> {
        let id = self.find(label, ActorPhase::Awake)?;
        let response = self.invoke_awaiting_lease(id, request)?;
        if let (true, Some(frame)) = (confirmed, response.after)
            && self.publish_outcome(id, frame)? != PublishOutcome::Confirmed
        {
            return Ok(unconfirmed(&self.world.actors[id.0].name));
        }
        Ok(TestResponse { status: response.status, headers: response.headers, body: response.body })
    }

    fn settle(&mut self, within_ms: u64, quiet: bool) -> Result<Vec<Vec<String>>> {
        let until = self.world.now.plus_ms(within_ms);
        loop {
            if self.world.is_idle(quiet)
                && let Some(groups) = self.converged_groups()?
            {
                return Ok(groups);
            }
            if !self.world.step(until, false)? {
                let pending = self.world.describe_pending();
                let mut statuses = Vec::new();
                for label in self.awake() {
                    statuses.push(format!("{label}: {:?}", self.status(&label)?));
                }
                bail!("not settled within {within_ms} ms: {pending}; {}", statuses.join(", "));
            }
        }
    }

    fn awake(&self) -> Vec<String> {
        let awake = self.world.actors.iter().filter(|actor| actor.phase == ActorPhase::Awake);
        awake.map(|actor| actor.label.clone()).collect()
    }

    fn name_of(&self, label: &str) -> Result<Option<String>> {
        Ok(Some(self.world.actors[self.world.find(label)?.0].name.clone()))
    }

    fn labels(&self) -> Vec<String> {
        self.world.actors.iter().map(|actor| actor.label.clone()).collect()
    }

    fn is_paused_between_calls(&self) -> bool {
        true
    }

    fn traffic(&self, to: Option<&str>) -> Option<(u64, u64)> {
        let delivered = self.world.delivered.iter().filter(|(label, _)| to.is_none_or(|to| to == label.as_str()));
        Some(delivered.fold((0, 0), |sum, (_, (frames, bytes))| (sum.0 + frames, sum.1 + bytes)))
    }
}

/// Builds a replica's configuration from its start step and the scenario's defaults. Also returns
/// its inbox capacity in bytes.
pub fn configure(
    start: &StartReplica,
    defaults: &ScenarioSettings,
    cluster: &str,
    founder: bool,
) -> Result<(Config, usize)> {
    let overrides = &start.config;
    let mut config = Config::with_defaults(cluster);
    config.name = match (&start.name, start.unnamed) {
        (Some(name), _) => Some(name.string(&Variables::new())?),
        (None, true) => None,
        (None, false) => Some(start.label.clone()),
    };
    config.region.clone_from(&start.region);
    config.zone.clone_from(&start.zone);
    if founder {
        config.bootstrap_ms = 0;
    }
    macro_rules! take {
        ($($field:ident),*) => {
            $(if let Some(value) = overrides.$field.clone().or_else(|| defaults.$field.clone()) { config.$field = value; })*
        };
    }
    take!(host, component_hash, frame_bytes, retention_ms, skew_ms, burst_ms, repair_bytes, store_bytes);
    take!(combine_above, combine_ms, log_bytes);
    // The cluster's first replica skips bootstrapping, unless its start step sets `bootstrap_ms`
    // explicitly.
    if let Some(value) = overrides.bootstrap_ms.or(defaults.bootstrap_ms.filter(|_| !founder)) {
        config.bootstrap_ms = value;
    }
    let inbox_bytes = overrides.inbox_bytes.or(defaults.inbox_bytes).unwrap_or(INBOX_BYTES);
    Ok((config, inbox_bytes))
}

/// Builds a host's response to a write that the broker did not confirm (`response.after` in
/// `wit/api.wit`).
fn unconfirmed(name: &str) -> TestResponse {
    let message = "the write is applied here and will be sent again; its frame was not confirmed";
    let body = serde_json::json!({ "error": { "code": "unconfirmed", "message": message } });
    let header = |name: &str, value: &str| (name.to_owned(), value.to_owned());
    let headers = vec![header("content-type", "application/json"), header("dayfly-replica", name)];
    TestResponse { status: 503, headers, body: body.to_string().into_bytes() }
}

/// Converts a scenario request to the core's type.
pub fn to_core(request: &TestRequest) -> dayfly_core::http::Request {
    dayfly_core::http::Request {
        method: request.method.clone(),
        path: request.path.clone(),
        query: request.query.clone(),
        headers: request.headers.clone(),
        body: request.body.clone(),
    }
}

/// Converts a core request to the scenario type.
pub fn from_core(request: &dayfly_core::http::Request) -> TestRequest {
    TestRequest {
        method: request.method.clone(),
        path: request.path.clone(),
        query: request.query.clone(),
        headers: request.headers.clone(),
        body: request.body.clone(),
    }
}

/// Returns the frame bodies that an inject step delivers. `published` holds the frames of the
/// step's source replica, newest first.
pub fn bodies(inject: &Inject, published: Vec<Vec<u8>>) -> Result<Vec<Vec<u8>>> {
    let mut bodies = match &inject.bytes {
        Some(bytes) => vec![bytes.bytes(&Variables::new())?],
        None => published,
    };
    if inject.first {
        bodies.reverse();
    }
    if !inject.all {
        bodies = bodies.into_iter().skip(inject.skip).take(1).collect();
    }
    ensure!(!bodies.is_empty(), "not enough frames have been published");
    for body in &mut bodies {
        if let Some(cut) = inject.cut {
            ensure!(cut < body.len(), "the frame has only {} bytes", body.len());
            body.truncate(cut);
        }
        if let Some(at) = inject.at {
            let place = if at < 0 { body.len().checked_add_signed(at) } else { Some(at.unsigned_abs()) };
            let byte = place.and_then(|place| body.get_mut(place));
            *byte.with_context(|| format!("the frame has no byte {at}"))? ^= inject.xor;
        }
    }
    Ok(bodies)
}

/// Returns every truncation and every single-bit corruption of a frame.
pub fn mangled(body: &[u8]) -> Vec<Vec<u8>> {
    let cuts = (0..body.len()).map(|cut| body[..cut].to_vec());
    let flips = (0..body.len() * 8).map(|bit| {
        let mut changed = body.to_vec();
        changed[bit / 8] ^= 1 << (bit % 8);
        changed
    });
    cuts.chain(flips).collect()
}
