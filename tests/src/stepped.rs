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
use dayfly_simulation::call::StartRejected;
use dayfly_simulation::cluster::SimCluster;
use dayfly_simulation::node::{SimNodeId, SimNodePhase};

use crate::instance::{CoreFactory, InstanceFactory};
use crate::network::{ReplicaId, ScenarioNetwork};
use crate::status::StatusResponse;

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

/// Runs scenarios in virtual time.
pub struct SteppedRunner {
    name: &'static str,
    factory: &'static dyn InstanceFactory,
    seeds: u64,
}

impl SteppedRunner {
    /// Returns the reference runner, which tests the native core. It is fast, so it runs each
    /// scenario with many seeds.
    pub fn core() -> Self {
        Self::new("core", &CoreFactory, 20)
    }

    /// Creates a runner that runs each scenario with `seeds` seeds. A scenario or
    /// `DAYFLY_TEST_SEEDS` can override that number.
    pub fn new(name: &'static str, factory: &'static dyn InstanceFactory, seeds: u64) -> Self {
        let from_env = std::env::var("DAYFLY_TEST_SEEDS").ok().and_then(|text| text.parse().ok());
        Self { name, factory, seeds: from_env.unwrap_or(seeds) }
    }
}

impl Runner for SteppedRunner {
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
            network: ScenarioNetwork::new(seed, self.factory),
            defaults: scenario.config.clone(),
            awake_periods: BTreeMap::new(),
            stores: BTreeMap::new(),
        }))
    }
}

#[derive(Default)]
struct ScenarioCheckpoint {
    parts: BTreeMap<String, Vec<u8>>,
    versions: BTreeMap<ReplicaId, u64>,
}

struct SteppedStage {
    network: ScenarioNetwork,
    defaults: ScenarioSettings,
    /// The latest awake period of each replica, or `None` if it is renewed automatically.
    awake_periods: BTreeMap<ReplicaId, Option<u64>>,
    stores: BTreeMap<String, ScenarioCheckpoint>,
}

impl SteppedStage {
    fn find(&self, label: &str, phase: SimNodePhase) -> Result<ReplicaId> {
        let id = self.network.find(label)?;
        let found = self.network.node(id).phase;
        ensure!(found == phase, "{label} is {found:?}; the scenario expects {phase:?}");
        Ok(id)
    }

    fn start(&mut self, start: &StartReplica) -> Result<()> {
        let cluster = start.cluster.as_deref().unwrap_or(CLUSTER);
        let ids = self.network.labels.iter().map(|(id, _)| *id);
        let peers: Vec<ReplicaId> = ids.filter(|id| self.network.node(*id).config.cluster == cluster).collect();
        let (config, inbox_bytes) =
            configure(start, &self.defaults, cluster, start.founder.unwrap_or(peers.is_empty()))?;
        let id = match (self.network.start(&start.label, config, inbox_bytes, start.clock_ms), &start.refused) {
            (started, None) => started?,
            (Err(error), Some(field)) => {
                let StartRejected(error) = error.downcast()?;
                ensure!(error.contains(field.as_str()), "refused with {error:?}, which does not name {field}");
                return Ok(());
            }
            (Ok(_), Some(field)) => bail!("started, though {field} is out of bounds"),
        };
        let node = self.network.node(id);
        if let Some(name) = &node.config.name {
            ensure!(node.name == *name, "the name is {:?} in place of {name:?}", node.name);
        }
        if let Some(earlier) = peers.iter().map(|id| self.network.node(*id)).rfind(|peer| peer.name == node.name) {
            let [earlier, incarnation] = [earlier, node].map(|node| node.instance.incarnation());
            ensure!(incarnation > earlier, "incarnation {incarnation} follows {earlier}");
        }
        if let Some(store) = &start.load {
            self.load(id, store, start.load_errors)?;
        }
        self.awake_periods.insert(id, start.lease_ms);
        self.network.wake(id, start.lease_ms).map(drop)
    }

    /// Loads every part of a checkpoint in random order, which must not affect the result. Expects
    /// exactly `errors` parts to be rejected.
    fn load(&mut self, id: ReplicaId, store: &str, errors: usize) -> Result<()> {
        let store = self.stores.get(store).with_context(|| format!("nothing was saved as {store:?}"))?;
        let mut parts: Vec<Vec<u8>> = store.parts.values().cloned().collect();
        self.network.act(id, |cluster, node| {
            cluster.rng.shuffle(&mut parts);
            let mut rejected = 0;
            for part in parts {
                match cluster.call(node, "load", |instance, now| instance.load(now, &part))? {
                    Ok(effects) => cluster.apply_effects(node, &effects)?,
                    Err(_) => rejected += 1,
                }
            }
            ensure!(rejected == errors, "{rejected} parts were refused in place of {errors}");
            Ok(())
        })
    }

    fn thaw(&mut self, thaw: &Thaw) -> Result<()> {
        let id = self.find(&thaw.label, SimNodePhase::Frozen)?;
        let awake_ms = self.awake_periods.entry(id).or_default();
        *awake_ms = thaw.lease_ms.or(*awake_ms);
        let effects = self.network.wake(id, *awake_ms)?;
        ensure!(effects.started_anew == thaw.anew, "unexpected restart flag: {}", effects.started_anew);
        if let (true, Some(store)) = (effects.started_anew, &thaw.load) {
            self.load(id, store, 0)?;
        }
        if self.network.node(id).outstanding.is_empty() {
            return Ok(());
        }
        self.network.act(id, SimCluster::fail_outstanding)
    }

    /// Waits briefly for the broker to confirm or reject the last frames of a replica.
    fn drain(&mut self, id: ReplicaId) -> Result<()> {
        let until = self.network.now() + DRAIN_MS;
        while !self.network.node(id).outstanding.is_empty() && self.network.step(until, false)? {}
        Ok(())
    }

    /// Changes the state of a replica's host or broker, without calling the replica.
    fn change(&mut self, id: ReplicaId, change: impl FnOnce(&mut SimCluster<'static>, SimNodeId)) -> Result<()> {
        self.network.act(id, |cluster, node| {
            change(cluster, node);
            Ok(())
        })
    }

    fn delete_inbox(&mut self, id: ReplicaId) -> Result<()> {
        self.change(id, |cluster, node| cluster.broker.delete(&cluster.nodes[node.0].name, cluster.time()))
    }

    fn invoke(&mut self, id: ReplicaId, request: &dayfly_core::http::Request) -> Result<Response> {
        self.network.act(id, |cluster, node| cluster.query(node, request))
    }

    fn save(&mut self, save: &Save) -> Result<()> {
        let id = self.network.find(&save.label)?;
        let store = self.stores.entry(save.store.clone()).or_default();
        let since = store.versions.get(&id).copied().unwrap_or(0);
        let saved = self.network.act(id, |cluster, node| cluster.call(node, "save", |it, now| it.save(now, since)))?;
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

    fn published(&self, label: &str, route: Option<RouteKind>) -> Result<Vec<Vec<u8>>> {
        Ok(self.network.published(self.network.find(label)?, route))
    }

    fn inject(&mut self, inject: &Inject) -> Result<()> {
        let id = self.find(&inject.to, SimNodePhase::Awake)?;
        let published = match &inject.from {
            Some(from) => self.published(from, inject.route)?,
            None => Vec::new(),
        };
        for body in bodies(inject, published)? {
            for _ in 0..inject.times {
                self.network.act(id, |cluster, node| cluster.receive(node, std::slice::from_ref(&body)))?;
            }
        }
        Ok(())
    }

    fn mangle(&mut self, mangle: &Mangle) -> Result<()> {
        let id = self.find(&mangle.to, SimNodePhase::Awake)?;
        let bodies = self.published(&mangle.from, mangle.route)?;
        let body = bodies.first().context("it has published nothing of this kind")?;
        for changed in mangled(body) {
            let call = self.network.act(id, |cluster, node| cluster.receive(node, std::slice::from_ref(&changed)));
            call.with_context(|| format!("on {changed:02x?}"))?;
        }
        Ok(())
    }

    fn deliver(&mut self, frames: u64, to: &str, from: Option<&str>, within_ms: u64) -> Result<()> {
        let until = self.network.now() + within_ms;
        let count = |network: &ScenarioNetwork| -> u64 {
            let matching = network
                .delivered_ever
                .iter()
                .filter(|((receiver, sender), _)| receiver == to && from.is_none_or(|from| from == sender));
            matching.map(|(_, frames)| frames).sum()
        };
        let target = count(&self.network) + frames;
        while count(&self.network) < target {
            let more = self.network.step(until, true)?;
            ensure!(more, "{} of {frames} frames are missing", target - count(&self.network));
        }
        Ok(())
    }

    /// Sends a request, and repeats it while a bounded counter decrement waits for its lease, as
    /// hosts do (`wit/leases.wit`).
    fn invoke_awaiting_lease(&mut self, id: ReplicaId, request: &TestRequest) -> Result<Response> {
        let until = self.network.now() + CONFIRM_MS;
        let mut request = to_core(request);
        request.headers.retain(|(name, _)| !name.eq_ignore_ascii_case("dayfly-lease"));
        let mut response = self.invoke(id, &request)?;
        while let Some(lease) = response.headers.iter().find(|(name, _)| name == "dayfly-lease") {
            ensure!(self.network.step(until, false)?, "a decrement still waits for its lease after {CONFIRM_MS} ms");
            let mut again = request.clone();
            again.headers.push(lease.clone());
            response = self.invoke(id, &again)?;
        }
        Ok(response)
    }

    /// Waits for the publish outcome of `frame`. No outcome within [`CONFIRM_MS`] counts as a
    /// failure.
    fn publish_outcome(&mut self, id: ReplicaId, frame: FrameId) -> Result<PublishOutcome> {
        let until = self.network.now() + CONFIRM_MS;
        loop {
            if let Some(outcome) = self.network.node(id).contract.outcome(frame) {
                return Ok(outcome);
            }
            if !self.network.step(until, false)? {
                return Ok(PublishOutcome::Failed);
            }
        }
    }

    fn status(&mut self, label: &str) -> Result<StatusResponse> {
        let id = self.find(label, SimNodePhase::Awake)?;
        let request = TestRequest { method: "GET".into(), path: "/v1/status".into(), ..TestRequest::default() };
        let response = self.invoke(id, &to_core(&request))?;
        serde_json::from_slice(&response.body).context("the status does not match docs/reference/http-api.md")
    }

    /// Returns the groups of awake replicas that are in the same cluster and can reach each other.
    fn groups(&self) -> Vec<Vec<String>> {
        let mut clusters: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for (node, label) in self.network.awake() {
            clusters.entry(&node.config.cluster).or_default().push(label.clone());
        }
        clusters.values().flat_map(|labels| self.network.rules.groups(labels)).collect()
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
                let id = self.find(&freeze.label, SimNodePhase::Awake)?;
                if !freeze.abruptly {
                    self.network.act(id, SimCluster::suspend)?;
                    self.drain(id)?;
                }
                self.change(id, SimCluster::freeze)?;
            }
            ControlStep::Thaw(thaw) => self.thaw(thaw)?,
            ControlStep::Kill(kill) => {
                let id = self.network.find(&kill.label)?;
                ensure!(self.network.node(id).is_alive(), "{} is dead", kill.label);
                self.change(id, SimCluster::kill)?;
            }
            ControlStep::Leave(leave) => {
                let id = self.find(&leave.label, SimNodePhase::Awake)?;
                self.network.act(id, SimCluster::leave)?;
                self.drain(id)?;
                self.change(id, SimCluster::kill)?;
                self.delete_inbox(id)?;
            }
            ControlStep::AdvanceTime(advance) => self.network.run_until(self.network.now() + advance.ms)?,
            ControlStep::Deliver(deliver) => {
                self.deliver(deliver.frames, &deliver.to, deliver.from.as_deref(), deliver.within_ms)?;
            }
            ControlStep::Partition(partition) => {
                self.network.rules.partition = Some(partition.clone());
                self.network.release_held();
            }
            ControlStep::Heal(_) => {
                self.network.rules.heal();
                self.network.release_held();
            }
            ControlStep::DeliveryFault(fault) => self.network.rules.add_fault(fault.clone()),
            ControlStep::Reorder(reorder) => self.network.reorder(self.network.find(&reorder.label)?),
            ControlStep::SetBrokerMode(broker) => self.network.set_fault_mode(broker.mood),
            ControlStep::Inject(inject) => self.inject(inject)?,
            ControlStep::Mangle(mangle) => self.mangle(mangle)?,
            ControlStep::Save(save) => self.save(save)?,
            ControlStep::CorruptCheckpoint(spoil) => {
                let store = self.stores.get_mut(&spoil.store).context("nothing was saved")?;
                let part = store.parts.values_mut().next().context("the store is empty")?;
                part.truncate(part.len() / 2);
            }
            ControlStep::ShiftClock(clock) => self.change(self.network.find(&clock.label)?, |cluster, node| {
                cluster.nodes[node.0].offset_ms += clock.by_ms;
                cluster.schedule_tick(node);
            })?,
            ControlStep::Unbind(unbind) => self.delete_inbox(self.network.find(&unbind.label)?)?,
            ControlStep::ResetTraffic(_) => self.network.delivered.clear(),
        }
        Ok(())
    }

    fn request(&mut self, label: &str, request: &TestRequest, confirmed: bool) -> Result<TestResponse> {
        let id = self.find(label, SimNodePhase::Awake)?;
        let response = self.invoke_awaiting_lease(id, request)?;
        if let (true, Some(frame)) = (confirmed, response.after)
            && self.publish_outcome(id, frame)? != PublishOutcome::Confirmed
        {
            return Ok(unconfirmed(&self.network.node(id).name));
        }
        Ok(TestResponse { status: response.status, headers: response.headers, body: response.body })
    }

    fn settle(&mut self, within_ms: u64, quiet: bool) -> Result<Vec<Vec<String>>> {
        let until = self.network.now() + within_ms;
        loop {
            if self.network.is_idle(quiet)
                && let Some(groups) = self.converged_groups()?
            {
                return Ok(groups);
            }
            if !self.network.step(until, false)? {
                let pending = self.network.describe_pending();
                let mut statuses = Vec::new();
                for label in self.awake() {
                    statuses.push(format!("{label}: {:?}", self.status(&label)?));
                }
                bail!("not settled within {within_ms} ms: {pending}; {}", statuses.join(", "));
            }
        }
    }

    fn awake(&self) -> Vec<String> {
        self.network.awake().map(|(_, label)| label.clone()).collect()
    }

    fn name_of(&self, label: &str) -> Result<Option<String>> {
        Ok(Some(self.network.node(self.network.find(label)?).name.clone()))
    }

    fn labels(&self) -> Vec<String> {
        self.network.labels.iter().map(|(_, label)| label.clone()).collect()
    }

    fn is_paused_between_calls(&self) -> bool {
        true
    }

    fn traffic(&self, to: Option<&str>) -> Option<(u64, u64)> {
        let delivered = self.network.delivered.iter().filter(|(label, _)| to.is_none_or(|to| to == label.as_str()));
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
