//! Runs conformance scenarios on the real component, driven by the engine over its in-process bus
//! in real time. Scenarios that need a virtual clock or frame-by-frame delivery are skipped.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use dayfly_conformance::backend::{Runner, TestBackend};
use dayfly_conformance::control::{ControlStep, RouteKind, ScenarioBrokerMode, ScenarioSettings, StartReplica};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_conformance::scenario::ConformanceScenario;
use dayfly_conformance::step::ScenarioStep;
use dayfly_engine::{Lease, Phase, Replica, ReplicaOptions, SystemWorld};
use tokio::runtime::Runtime as Tokio;

use crate::component::{from_config, from_request, runtime};
use crate::faults::FaultRules;
use crate::gate::FaultInjectingBus;
use crate::status::StatusResponse;
use crate::stepped::{CLUSTER, NO_HTTP_SERVER, bodies, configure, mangled, to_core};

/// Scenarios that advance the clock by more than this many milliseconds are not run in real time.
const REAL_MS_MAX: u64 = 6_000;

/// The interval at which state digests are compared while waiting for convergence.
const POLL: Duration = Duration::from_millis(10);

/// The request timeout. A slower response fails the scenario.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);

/// Runs scenarios on in-process replicas that the engine drives.
pub struct NativeRunner;

impl Runner for NativeRunner {
    fn name(&self) -> &'static str {
        "native"
    }

    fn skip_reason(&self, scenario: &ConformanceScenario) -> Option<String> {
        let reason = scenario.steps.iter().find_map(|line| refuses(&line.step));
        let reason = reason.or_else(|| scenario.waits().then_some(NO_HTTP_SERVER));
        let reason = reason.or_else(|| {
            writes_unconfirmed(scenario).then_some("this host acknowledges a write only after the broker confirms it")
        });
        reason.map(str::to_owned).or_else(|| too_slow(scenario))
    }

    fn seeds(&self, _scenario: &ConformanceScenario) -> u64 {
        1
    }

    fn open(&self, scenario: &ConformanceScenario, _seed: u64) -> Result<Box<dyn TestBackend>> {
        let defaults = scenario.config.clone();
        Ok(Box::new(NativeStage { defaults, gates: BTreeMap::new(), replicas: Vec::new() }))
    }
}

/// Returns a reason to skip the scenario if it would take too long in real time.
pub fn too_slow(scenario: &ConformanceScenario) -> Option<String> {
    let advances = scenario.steps.iter().map(|line| match &line.step {
        ScenarioStep::Control(act) => match &**act {
            ControlStep::AdvanceTime(advance) => advance.ms,
            _ => 0,
        },
        ScenarioStep::CheckResponse(_)
        | ScenarioStep::Settle(_)
        | ScenarioStep::CheckMembers(_)
        | ScenarioStep::CheckDigests(_)
        | ScenarioStep::CheckTraffic(_) => 0,
    });
    let ms: u64 = advances.sum();
    // Leave the scenario's duration out of the skip reason, so that the test summary groups all
    // overlong scenarios together.
    let limit = REAL_MS_MAX / 1000;
    (ms > REAL_MS_MAX).then(|| format!("it lets more than {limit} s pass, and this runner has no virtual clock"))
}

/// Returns whether a scenario expects a write to succeed while the broker does not confirm it.
fn writes_unconfirmed(scenario: &ConformanceScenario) -> bool {
    let mut fault_mode = ScenarioBrokerMode::Fine;
    scenario.steps.iter().any(|line| match &line.step {
        ScenarioStep::CheckResponse(ask) => {
            fault_mode != ScenarioBrokerMode::Fine && ask.method != "GET" && !ask.confirmed
        }
        ScenarioStep::Control(act) => {
            if let ControlStep::SetBrokerMode(broker) = &**act {
                fault_mode = broker.mood;
            }
            false
        }
        ScenarioStep::Settle(_)
        | ScenarioStep::CheckMembers(_)
        | ScenarioStep::CheckDigests(_)
        | ScenarioStep::CheckTraffic(_) => false,
    })
}

/// Returns the reason why this runner cannot execute `step`, or `None` if it can.
fn refuses(step: &ScenarioStep) -> Option<&'static str> {
    let act = match step {
        ScenarioStep::Control(act) => act,
        ScenarioStep::CheckResponse(_)
        | ScenarioStep::Settle(_)
        | ScenarioStep::CheckMembers(_)
        | ScenarioStep::CheckDigests(_) => return None,
        ScenarioStep::CheckTraffic(_) => return Some("traffic between real replicas cannot be counted exactly"),
    };
    match &**act {
        ControlStep::StartReplica(start) if start.clock_ms != 0 => Some("replicas share the real clock"),
        ControlStep::StartReplica(start) if start.load.is_some() => {
            Some("loading individual checkpoint parts needs a virtual-time runner")
        }
        ControlStep::StartReplica(start) if start.config.component_hash.is_some() => {
            Some("the engine reports the component's real hash")
        }
        ControlStep::Freeze(freeze) if freeze.abruptly => Some("the drive loop never freezes without notice"),
        ControlStep::Thaw(thaw) if thaw.load.is_some() => {
            Some("loading individual checkpoint parts needs a virtual-time runner")
        }
        ControlStep::SetBrokerMode(broker)
            if !matches!(broker.mood, ScenarioBrokerMode::Fine | ScenarioBrokerMode::Refusing) =>
        {
            Some("the drive loop waits for a broker that does not respond")
        }
        ControlStep::StartReplica(_)
        | ControlStep::Freeze(_)
        | ControlStep::Thaw(_)
        | ControlStep::Kill(_)
        | ControlStep::Leave(_)
        | ControlStep::AdvanceTime(_)
        | ControlStep::Partition(_)
        | ControlStep::Heal(_)
        | ControlStep::DeliveryFault(_)
        | ControlStep::SetBrokerMode(_)
        | ControlStep::Inject(_)
        | ControlStep::Mangle(_) => None,
        ControlStep::Deliver(_) | ControlStep::Reorder(_) => Some("real replicas cannot be stepped frame by frame"),
        ControlStep::Unbind(_) => Some("the bus cannot delete the inbox of a running replica"),
        ControlStep::Save(_) | ControlStep::CorruptCheckpoint(_) => {
            Some("accessing individual checkpoint parts needs a virtual-time runner")
        }
        ControlStep::ShiftClock(_) => Some("replicas share the real clock"),
        ControlStep::ResetTraffic(_) => Some("traffic between real replicas cannot be counted exactly"),
    }
}

fn tokio() -> Result<&'static Tokio> {
    static TOKIO: OnceLock<Result<Tokio, String>> = OnceLock::new();
    let result = TOKIO.get_or_init(|| {
        tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(|error| error.to_string())
    });
    result.as_ref().map_err(|error| anyhow!("no runtime: {error}"))
}

struct NativeScenarioReplica {
    label: String,
    cluster: String,
    name: String,
    replica: Replica,
    awake: bool,
    /// The replica's incarnation at the time of its latest freeze.
    incarnation_at_freeze: u64,
}

struct NativeStage {
    defaults: ScenarioSettings,
    gates: BTreeMap<String, FaultInjectingBus>,
    replicas: Vec<NativeScenarioReplica>,
}

impl NativeStage {
    fn find(&mut self, label: &str) -> Result<&mut NativeScenarioReplica> {
        let entry = self.replicas.iter_mut().rev().find(|entry| entry.label == label);
        entry.with_context(|| format!("no replica has been started as {label:?}"))
    }

    fn start(&mut self, start: &StartReplica) -> Result<()> {
        let cluster = start.cluster.as_deref().unwrap_or(CLUSTER);
        let first = !self.replicas.iter().any(|entry| entry.cluster == cluster);
        let (config, inbox_bytes) = configure(start, &self.defaults, cluster, start.founder.unwrap_or(first))?;
        let log_bytes = usize::try_from(config.log_bytes)?;
        let gate = self
            .gates
            .entry(cluster.to_owned())
            .or_insert_with(|| FaultInjectingBus::new(cluster, inbox_bytes, log_bytes));
        let gate = gate.clone();
        if let Some(name) = &config.name {
            gate.name(name, &start.label);
        }
        let mut options = ReplicaOptions::standing(from_config(&config));
        if let Some(lease_ms) = start.lease_ms {
            options.lease = Lease::Standing { lease_ms };
        }
        let started = tokio()?.block_on(Replica::start(&runtime()?, Arc::new(gate.clone()), SystemWorld, options));
        let replica = match (started, &start.refused) {
            (Ok(replica), None) => replica,
            (Err(error), Some(field)) => {
                let error = error.to_string();
                ensure!(error.contains(field.as_str()), "refused with {error:?}, which does not name {field}");
                return Ok(());
            }
            (Ok(_), Some(field)) => bail!("started, though {field} is out of bounds"),
            (Err(error), None) => return Err(error.into()),
        };
        let name = replica.name().to_owned();
        gate.name(&name, &start.label);
        let (label, cluster) = (start.label.clone(), cluster.to_owned());
        self.replicas.push(NativeScenarioReplica {
            label,
            cluster,
            name,
            replica,
            awake: true,
            incarnation_at_freeze: 0,
        });
        Ok(())
    }

    fn status(&mut self, label: &str) -> Result<StatusResponse> {
        let request = TestRequest { method: "GET".into(), path: "/v1/status".into(), ..TestRequest::default() };
        let response = self.request(label, &request, false)?;
        serde_json::from_slice(&response.body).context("the status does not match docs/reference/http-api.md")
    }

    fn gate(&self, label: &str) -> Result<&FaultInjectingBus> {
        let entry = self.replicas.iter().rev().find(|entry| entry.label == label).context("not started")?;
        self.gates.get(&entry.cluster).context("a cluster has a gate")
    }

    /// Returns the frames that a replica has published, newest first, optionally filtered by route.
    fn published(&mut self, label: &str, route: Option<RouteKind>) -> Result<Vec<Vec<u8>>> {
        let entry = self.find(label)?;
        let (name, incarnation) = (entry.name.clone(), entry.replica.incarnation());
        let frames = self.gate(label)?.published(&name, incarnation).into_iter().rev();
        Ok(frames.filter(|frame| route.is_none_or(|route| route == frame.route)).map(|frame| frame.body).collect())
    }

    /// Applies `change` to the fault rules of every cluster.
    fn update_rules(&self, change: impl Fn(&mut FaultRules)) {
        self.gates.values().for_each(|gate| gate.with_rules(&change));
    }

    /// Injects frames into a replica's inbox, and waits until the replica has processed them.
    fn inject(&mut self, label: &str, bodies: Vec<Vec<u8>>) -> Result<()> {
        let name = self.find(label)?.name.clone();
        let gate = self.gate(label)?.clone();
        bodies.into_iter().for_each(|body| gate.inject(&name, body));
        let until = Instant::now() + REQUEST_TIMEOUT;
        while !gate.is_taken(&name) {
            ensure!(Instant::now() < until, "{label} did not consume the injected frames");
            std::thread::sleep(Duration::from_millis(1));
        }
        // The host passes frames and requests to the replica one call at a time, so a response to
        // this request proves that the replica has processed the frames.
        self.status(label).map(|_| ())
    }

    fn groups(&self) -> Vec<Vec<String>> {
        let mut clusters: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for entry in self.replicas.iter().filter(|entry| entry.awake) {
            clusters.entry(&entry.cluster).or_default().push(entry.label.clone());
        }
        let divide = |(cluster, labels): (&str, Vec<String>)| match self.gates.get(cluster) {
            Some(gate) => gate.with_rules(|rules| rules.groups(&labels)),
            None => vec![labels],
        };
        clusters.into_iter().flat_map(divide).collect()
    }
}

impl TestBackend for NativeStage {
    fn act(&mut self, act: &ControlStep) -> Result<()> {
        match act {
            ControlStep::StartReplica(start) => self.start(start)?,
            ControlStep::Freeze(freeze) => {
                let incarnation_at_freeze = self.status(&freeze.label)?.incarnation;
                let entry = self.find(&freeze.label)?;
                entry.incarnation_at_freeze = incarnation_at_freeze;
                ensure!(tokio()?.block_on(entry.replica.suspend()), "{} has ended", freeze.label);
                ensure!(entry.replica.report().phase == Phase::Frozen, "{} is not frozen", freeze.label);
                entry.awake = false;
            }
            ControlStep::Thaw(thaw) => {
                let entry = self.find(&thaw.label)?;
                let until_ms = dayfly_engine::world::system_now_ms() + 60_000;
                ensure!(tokio()?.block_on(entry.replica.wake(until_ms)), "{} has ended", thaw.label);
                entry.awake = true;
                let incarnation_at_freeze = entry.incarnation_at_freeze;
                let has_restarted = self.status(&thaw.label)?.incarnation > incarnation_at_freeze;
                ensure!(has_restarted == thaw.anew, "unexpected value for `restarted`: {has_restarted}");
            }
            ControlStep::Kill(kill) => {
                let entry = self.find(&kill.label)?;
                entry.replica.kill();
                entry.awake = false;
                tokio()?.block_on(entry.replica.ended());
            }
            ControlStep::Leave(leave) => {
                let entry = self.find(&leave.label)?;
                ensure!(tokio()?.block_on(entry.replica.leave()), "{} had ended", leave.label);
                entry.awake = false;
            }
            ControlStep::AdvanceTime(advance) => std::thread::sleep(Duration::from_millis(advance.ms)),
            ControlStep::Partition(partition) => self.gates.values().for_each(|gate| gate.set_partition(partition)),
            ControlStep::Heal(_) => self.gates.values().for_each(FaultInjectingBus::heal),
            ControlStep::DeliveryFault(fault) => self.update_rules(|rules| rules.add_fault(fault.clone())),
            ControlStep::SetBrokerMode(broker) => self.update_rules(|rules| rules.fault_mode = broker.mood),
            ControlStep::Inject(inject) => {
                let published = match &inject.from {
                    Some(from) => self.published(from, inject.route)?,
                    None => Vec::new(),
                };
                let bodies = bodies(inject, published)?;
                let repeated = bodies.into_iter().flat_map(|body| std::iter::repeat_n(body, inject.times)).collect();
                self.inject(&inject.to, repeated)?;
            }
            ControlStep::Mangle(mangle) => {
                let published = self.published(&mangle.from, mangle.route)?;
                let body = published.first().context("it has published nothing of this kind")?;
                self.inject(&mangle.to, mangled(body))?;
            }
            _ => bail!("this runner does not support the action: {act:?}"),
        }
        Ok(())
    }

    fn request(&mut self, label: &str, request: &TestRequest, _confirmed: bool) -> Result<TestResponse> {
        let entry = self.find(label)?;
        ensure!(entry.awake, "{label} is not awake");
        let replica = entry.replica.clone();
        let pending =
            async { tokio::time::timeout(REQUEST_TIMEOUT, replica.invoke(from_request(&to_core(request)))).await };
        let response =
            tokio()?.block_on(pending).with_context(|| format!("no response within {REQUEST_TIMEOUT:?}"))??;
        Ok(TestResponse { status: response.status, headers: response.headers, body: response.body })
    }

    fn settle(&mut self, within_ms: u64, quiet: bool) -> Result<Vec<Vec<String>>> {
        let until = Instant::now() + Duration::from_millis(within_ms);
        loop {
            let groups = self.groups();
            // Equal state digests are not enough, since an inbox may still hold a peer's leave
            // message. Check that the inboxes are empty before requesting the statuses. A replica
            // processes dequeued frames before it responds, so its status then reflects all of
            // them.
            let drained = |entry: &NativeScenarioReplica| {
                !entry.awake || self.gates.get(&entry.cluster).is_none_or(|gate| gate.is_drained(&entry.name))
            };
            let mut settled = self.replicas.iter().all(drained);
            let mut all_statuses = Vec::new();
            for group in &groups {
                let statuses: Vec<_> = group.iter().map(|label| self.status(label)).collect::<Result<_>>()?;
                settled &= statuses.iter().all(|status| status.is_done() && status.root == statuses[0].root);
                all_statuses.extend(statuses);
            }
            let is_quiet = |entry: &NativeScenarioReplica| !entry.awake || entry.replica.report().quiet;
            if settled && (!quiet || self.replicas.iter().all(is_quiet)) {
                return Ok(groups);
            }
            ensure!(Instant::now() < until, "not settled within {within_ms} ms: {all_statuses:?}");
            std::thread::sleep(POLL);
        }
    }

    fn awake(&self) -> Vec<String> {
        self.replicas.iter().filter(|entry| entry.awake).map(|entry| entry.label.clone()).collect()
    }

    fn name_of(&self, label: &str) -> Result<Option<String>> {
        let entry = self.replicas.iter().rev().find(|entry| entry.label == label);
        Ok(Some(entry.with_context(|| format!("no replica has been started as {label:?}"))?.name.clone()))
    }

    fn labels(&self) -> Vec<String> {
        self.replicas.iter().map(|entry| entry.label.clone()).collect()
    }

    fn close(self: Box<Self>) -> Result<()> {
        for entry in &self.replicas {
            let ended = entry.replica.report().phase;
            ensure!(!matches!(ended, Phase::Ended(dayfly_engine::Ended::Lost(_))), "{}: {ended:?}", entry.label);
            entry.replica.kill();
        }
        Ok(())
    }
}
