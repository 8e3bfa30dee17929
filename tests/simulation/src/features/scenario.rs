//! Runs the random workload of one seed, and many seeds in parallel.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use anyhow::{Context, Result};
use dayfly_core::cell::DataType;
use dayfly_core::http::{Request, Response};
use serde_json::Value;

use super::checks::CountingTrigger;
use super::entries::EntryTrace;
use super::faults::{ReplicaKnowledge, SavedReplica};
use super::item::{ItemChecker, ModelItem, ModelLimits, NEVER};
use super::key::ModelKey;
use super::knowledge::{EventSet, Viewpoint};
use super::renewals::{RENEWED_KEYS, RenewedKey};
use super::report::{FeatureReport, Rule};
use super::writes::{ClientRequest, Observation, RequestAttempt};
use crate::client::get_request;
use crate::cluster::SimCluster;
use crate::generate::pick;
use crate::instance::{CoreFactory, InstanceFactory};
use crate::node::{SimNodeId, SimNodePhase};
use crate::plan::SimPlan;
use crate::rng::SimRng;
use crate::run::in_parallel;

const STEPS: u64 = 120;
const KEYS: usize = 6;
/// Several times the dots that the requests of a run create.
const DOTS_MAX: u64 = 10_000;
/// Index of the key that triggers watch: a `gcounter` without TTLs or removals.
pub const LEVEL: usize = 0;

/// The simulated cluster and the reference model for one seed.
pub struct FeatureScenario<'m> {
    pub seed: u64,
    pub cluster: SimCluster<'m>,
    pub rng: SimRng,
    pub limits: ModelLimits,
    pub report: FeatureReport,
    pub keys: Vec<ModelKey>,
    /// The keys that receive `expire` requests. They are numbered after `keys`.
    pub renewed: Vec<RenewedKey>,
    pub items: Vec<ModelItem>,
    /// Index of the key that currently receives most requests, so that they conflict.
    pub focus: usize,
    pub requests: Vec<ClientRequest>,
    /// Bounded counter decrements that are on hold until their replica acquires a counter lease.
    pub held: Vec<RequestAttempt>,
    /// A recent read of each key, by key index. A removal can cite it in the `dayfly-observed`
    /// header, to remove only what that read saw.
    pub observations: BTreeMap<usize, Observation>,
    /// The last change that `/v1/watch` reported for each key.
    pub watched: BTreeMap<usize, Value>,
    pub triggers: Vec<CountingTrigger>,
    /// The model's knowledge of each replica, indexed by node id.
    pub members: Vec<ReplicaKnowledge>,
    /// The replica that keeps the data alive: the test never kills it, and keeps its faults short.
    pub anchor: SimNodeId,
    /// For each item, the events that may have reached the broker.
    pub published: Vec<EventSet>,
    pub checkpoints: Vec<SavedReplica>,
    /// Whether the cluster may still have a member that runs the version from before the upgrade.
    pub is_mixed: bool,
    /// The time at which the rolling upgrade completed, or 0 if it has not.
    pub upgraded_at: u64,
    /// Whether the broker loses frames.
    pub is_lossy: bool,
    pub entry_trace: Option<EntryTrace>,
    /// Index of the key in the first violation that concerns a specific key.
    broken_key: Option<usize>,
    /// Log lines of the run, each with the index of its key if it concerns exactly one.
    log: Vec<(Option<usize>, String)>,
    started_at: u64,
}

/// Runs the seeds in parallel on all CPU cores and merges their reports.
///
/// With `earlier`, each cluster starts with replicas of that version, runs both versions for a
/// third of the steps, and then completes the upgrade.
pub fn run_seeds(seeds: Range<u64>, earlier: Option<&dyn InstanceFactory>) -> FeatureReport {
    run_all(seeds, Variant { earlier, ..Variant::default() })
}

/// Like [`run_seeds`], with a bucket in place of the broker. In some runs the state must be copied
/// in slices.
pub fn run_copying_seeds(seeds: Range<u64>) -> FeatureReport {
    run_all(seeds, Variant { has_bucket: true, may_lose_snapshots: true, ..Variant::default() })
}

/// Like [`run_seeds`], with a home in place of the broker.
pub fn run_home_seeds(seeds: Range<u64>) -> FeatureReport {
    run_all(seeds, Variant { has_bucket: true, is_home: true, ..Variant::default() })
}

/// What a seed does not decide about its run.
#[derive(Clone, Copy, Default)]
struct Variant<'m> {
    earlier: Option<&'m dyn InstanceFactory>,
    has_bucket: bool,
    may_lose_snapshots: bool,
    is_home: bool,
}

fn run_all(seeds: Range<u64>, variant: Variant<'_>) -> FeatureReport {
    let mut total = FeatureReport::default();
    in_parallel(seeds, |seed| run_seed(seed, variant)).into_iter().for_each(|it| total.merge(it));
    total
}

/// Runs one seed. If it finds a violation on a key, runs it again to add that key's stored entries
/// to the history.
fn run_seed(seed: u64, variant: Variant<'_>) -> FeatureReport {
    let scenario = run_scenario(FeatureScenario::new(seed, variant));
    let Some(key) = scenario.broken_key else { return scenario.report };
    let traced = run_scenario(FeatureScenario {
        entry_trace: Some(EntryTrace::new(key)),
        ..FeatureScenario::new(seed, variant)
    });
    assert_eq!(traced.broken_key, Some(key), "seed {seed} is not deterministic");
    traced.report
}

fn run_scenario(mut scenario: FeatureScenario<'_>) -> FeatureScenario<'_> {
    match catch_unwind(AssertUnwindSafe(|| scenario.run())) {
        Ok(Ok(())) => {}
        Ok(Err(error)) => {
            let rule = error.downcast_ref::<NotConverged>().map_or(Rule::NoCrash, |_| Rule::Convergence);
            scenario.report_violation(rule, None, &format!("{error:#}"));
        }
        Err(_) => scenario.report_violation(Rule::NoCrash, None, "a call panicked"),
    }
    scenario
}

/// Error context for a seed whose replicas do not converge.
#[derive(Debug)]
pub struct NotConverged;

impl std::fmt::Display for NotConverged {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the replicas do not converge")
    }
}

fn draw_plan(rng: &mut SimRng) -> SimPlan {
    let mut draw = |choices: &[u64]| pick(rng, choices);
    let mut plan = SimPlan {
        folds: true,
        dots_max: Some(DOTS_MAX),
        is_broker_ordered: true,
        awake_ms: 10_000,
        loss: draw(&[0, 0, 0, 30]),
        duplication: draw(&[0, 200]),
        lateness: draw(&[0, 100]),
        late_ms: 200,
        failure: draw(&[0, 0, 30]),
        publish_ms: draw(&[0, 5]),
        confirm_ms: draw(&[2, 40]),
        batch: draw(&[1, 300]),
        ..SimPlan::fault_free()
    };
    plan.config.retention_ms = draw(&[30_000, 60_000, 60_000, plan.config.retention_ms]);
    plan.config.combine_above = draw(&[32, 32, 32, 1]) as u32;
    plan.config.burst_ms = draw(&[0, 5, 100]) as u32;
    plan.config.log_bytes = draw(&[0, 0, 0, 16 << 20]);
    plan.config.bootstrap_ms = 60_000;
    plan
}

impl<'m> FeatureScenario<'m> {
    fn new(seed: u64, Variant { earlier, has_bucket, may_lose_snapshots, is_home }: Variant<'m>) -> Self {
        let mut rng = SimRng::new(seed, "features");
        let mut plan = draw_plan(&mut rng);
        if has_bucket {
            plan.use_bucket(&mut rng);
        }
        if is_home {
            plan.use_home();
        }
        if may_lose_snapshots {
            plan.may_lose_snapshots(&mut rng);
        }
        let limits = ModelLimits { skew_ms: pick(&mut rng, &[0, 0, 400]), retention_ms: plan.config.retention_ms };
        let (mut keys, mut items) = (Vec::new(), Vec::new());
        let level = ModelKey::draw(&mut rng, LEVEL, DataType::GCounter, &mut items);
        keys.push(ModelKey { has_ttls: false, has_removals: false, ..level });
        while keys.len() < KEYS {
            let common = [DataType::PnCounter, DataType::BCounter, DataType::Map];
            let types: &[DataType] = if keys.len() == 1 { &common } else { &DataType::ALL };
            let data_type = pick(&mut rng, types);
            // Use bounded counters only in runs without frame loss. If the broker loses a confirmed
            // frame, a replica may miss a decrement and overdraw the counter.
            if data_type != DataType::BCounter || plan.loss == 0 {
                keys.push(ModelKey::draw(&mut rng, keys.len(), data_type, &mut items));
            }
        }
        let renewed = (KEYS..KEYS + RENEWED_KEYS).map(|index| RenewedKey::draw(&mut rng, index, &mut items)).collect();
        let is_lossy = plan.loss > 0;
        let cluster = SimCluster::new(seed, plan, earlier.unwrap_or(&CoreFactory));
        Self {
            seed,
            started_at: cluster.now,
            cluster,
            rng,
            limits,
            report: FeatureReport { seeds: 1, ..FeatureReport::default() },
            published: vec![EventSet::default(); items.len()],
            keys,
            renewed,
            items,
            focus: 1,
            requests: Vec::new(),
            held: Vec::new(),
            observations: BTreeMap::new(),
            watched: BTreeMap::new(),
            triggers: Vec::new(),
            members: Vec::new(),
            anchor: SimNodeId(0),
            checkpoints: Vec::new(),
            is_mixed: earlier.is_some(),
            upgraded_at: 0,
            is_lossy,
            entry_trace: None,
            broken_key: None,
            log: Vec::new(),
        }
    }

    fn run(&mut self) -> Result<()> {
        for _ in 0..3 {
            self.start_replica(None)?;
            self.advance(200)?;
        }
        self.define_views()?;
        self.converge()?;
        if self.is_mixed {
            self.cluster.factory = &CoreFactory;
            self.upgrade(SimNodeId(2))?;
        }
        for step in 0..STEPS {
            if self.is_mixed && step == STEPS / 3 {
                self.complete_upgrade()?;
            }
            self.renewal_step(step)?;
            self.step()?;
        }
        self.converge()?;
        self.raise_level()?;
        self.cluster.plan.disable_faults();
        // Wait long enough for most items to expire and be deleted, and for more writers to be
        // folded. Then check that this cleanup changed no value.
        self.advance(5_000)?;
        self.converge()?;
        let written = self.cluster.written_dots();
        self.advance(50_000)?;
        self.converge()?;
        if let Some(write) = self.cluster.write_since(&written) {
            self.report_violation(Rule::IdleClusterStopsWriting, write.key_index(), &format!("{write:?}"));
        }
        self.retry_after_folding()?;
        self.converge()?;
        self.check_triggers(self.anchor, true)
    }

    /// Sends up to two requests for the `renewed` key whose turn it is.
    fn renewal_step(&mut self, step: u64) -> Result<()> {
        // 0.3.0 keeps the shortest TTL of a batch instead of the last one.
        let mut awake = self.cluster.in_phase(SimNodePhase::Awake);
        awake.retain(|node| !self.members[node.0].is_earlier_version);
        if awake.is_empty() {
            return Ok(());
        }
        for _ in 0..pick(&mut self.rng, &[0, 0, 0, 0, 1, 1, 1, 2]) {
            let node = pick(&mut self.rng, &awake);
            self.send_renewal(node, step as usize * RENEWED_KEYS / STEPS as usize)?;
        }
        Ok(())
    }

    fn step(&mut self) -> Result<()> {
        self.end_faults(self.cluster.now)?;
        if self.rng.below(5) == 0 {
            self.focus = self.rng.below(KEYS as u64) as usize;
        }
        let awake = self.cluster.in_phase(SimNodePhase::Awake);
        if awake.is_empty() {
            return self.advance(500);
        }
        let node = pick(&mut self.rng, &awake);
        match self.rng.below(100) {
            0..50 => self.send_new_request(node)?,
            50..60 => self.retry_some_request(node)?,
            60..64 => self.read_key(node, self.focus)?,
            64..68 => self.check_all(node)?,
            68..75 => return self.advance_to_next_deadline(node),
            75..86 => self.begin_fault(node)?,
            86..89 => self.stop_replica(node)?,
            89..93 => self.add_replica()?,
            93..95 => self.save_checkpoint(node)?,
            95..97 => self.define_trigger(node)?,
            97 => self.reuse_idempotency_key(node)?,
            _ => self.converge()?,
        }
        let longest_ms = pick(&mut self.rng, &[1, 10, 300, 300, 300, 1_000, 1_000, 5_000]);
        let pause_ms = self.rng.below(longest_ms);
        self.advance(pause_ms)
    }

    /// Advances the time to around the next deadline of the `focus` key, then reads or writes the
    /// key.
    fn advance_to_next_deadline(&mut self, node: SimNodeId) -> Result<()> {
        let clock = self.clock(node);
        let events = self.keys[self.focus].items.iter().flat_map(|item| &self.items[*item].events);
        let next = events.filter_map(|event| event.deadline).filter(|at| (clock + 1..NEVER).contains(at)).min();
        let Some(deadline) = next else { return Ok(()) };
        let offset_ms = pick(&mut self.rng, &[-600, -1, 0, 0, 300, 900, 3_000]);
        self.advance((deadline - clock).saturating_add_signed(offset_ms))?;
        if self.cluster.node(node).phase != SimNodePhase::Awake {
            return Ok(());
        }
        if self.rng.below(2) == 0 { self.check_all(node) } else { self.send_new_request(node) }
    }

    pub fn clock(&self, node: SimNodeId) -> u64 {
        self.cluster.node(node).clock(self.cluster.now).0
    }

    pub fn viewpoint(&self, node: SimNodeId, item: usize) -> Viewpoint {
        Viewpoint { known: self.members[node.0].known[item], clock: self.clock(node) }
    }

    pub fn checker(&self, node: SimNodeId, item: usize) -> ItemChecker<'_> {
        self.items[item].checker(self.limits, self.viewpoint(node, item))
    }

    /// Sends a request and returns the response with its parsed JSON body (`null` if empty).
    pub fn send(&mut self, node: SimNodeId, request: &Request) -> Result<(Response, Value)> {
        // Every other replica gets keys in the query, so that a write and its retry mix both forms.
        let in_query = request.path.strip_prefix("/v1/data/").and_then(|rest| rest.split_once('/'));
        let in_query = in_query.filter(|_| node.0 % 2 == 1).map(|(data_type, key)| Request {
            path: format!("/v1/data/{data_type}"),
            query: format!("key={key}&{}", request.query).trim_end_matches('&').to_owned(),
            ..request.clone()
        });
        let response = self.cluster.query(node, in_query.as_ref().unwrap_or(request))?;
        self.notice_reset(node);
        self.trace_entries();
        if response.body.is_empty() {
            return Ok((response, Value::Null));
        }
        let body = serde_json::from_slice(&response.body).context("a response is not JSON")?;
        Ok((response, body))
    }

    pub fn get(&mut self, node: SimNodeId, path: &str, query: &str) -> Result<Value> {
        Ok(self.send(node, &Request { query: query.into(), ..get_request(path) })?.1)
    }

    /// Converts the timestamp `at` to milliseconds since the start of the run.
    pub fn elapsed(&self, at: u64) -> i64 {
        at as i64 - self.started_at as i64
    }

    pub fn note(&mut self, key: Option<usize>, text: String) {
        self.cluster.log(|| text.clone());
        self.log.push((key, format!("{:>8} {text}", self.elapsed(self.cluster.now))));
    }

    /// Records a violation, together with the log lines about its key and about faults.
    pub fn report_violation(&mut self, rule: Rule, key: Option<usize>, problem: &str) {
        let plan = &self.cluster.plan;
        let mut text = format!(
            "at {} ms, {problem}\n  {:?}, loss {}, publish failures {}, combining above {}, log {}",
            self.elapsed(self.cluster.now),
            self.limits,
            self.is_lossy,
            plan.failure,
            plan.config.combine_above,
            plan.config.log_bytes > 0,
        );
        for (_, line) in self.log.iter().filter(|(concerned, _)| concerned.is_none() || *concerned == key) {
            write!(text, "\n{line}").expect("writing to a string cannot fail");
        }
        self.broken_key = self.broken_key.or(key);
        self.cluster.log(|| format!("{rule:?} is broken: {problem}"));
        self.report.violations.entry(rule).or_default().entry(self.seed).or_insert(text);
    }
}
