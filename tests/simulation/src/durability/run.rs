//! Runs one seed: its requests, its faults and its checks.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;

use anyhow::{Context, Result, ensure};
use dayfly_core::config::Config;
use dayfly_core::effect::FrameId;
use dayfly_core::http::Request;
use serde_json::Value;

use super::clients::{Client, Drawn, Key, KeyStyle};
use super::history::{Attempt, Invariant, KeyHistory, Operation, RADIX, Reading};
use super::situation::DurabilitySituation;
use crate::client::{get_request, header};
use crate::cluster::SimCluster;
use crate::generate::pick;
use crate::instance::{CoreFactory, InstanceFactory};
use crate::node::{SimNodeId, SimNodePhase};
use crate::plan::SimPlan;
use crate::rng::SimRng;
use crate::run::in_parallel;

const STEPS: usize = 90;
/// The keys take turns, so that each has a short history and its requests conflict.
const KEYS: usize = 6;
const REPLICAS_MAX: usize = 4;
/// Several times the dots that the requests of a run create.
const DOTS_MAX: u64 = 10_000;
/// How long a host waits for a confirm before it responds with `unconfirmed`.
const CONFIRM_MS: u64 = 10_000;
/// How long a client retries a request.
const RETRY_MS: u64 = 60_000;
/// How long a host lets a replica wait for a peer that the broker reports as connected.
const SERVED_MS: u32 = 30_000;

/// The results of several seeds.
#[derive(Debug, Default)]
pub struct DurabilityReport {
    /// For each broken invariant, the seeds that broke it, with their histories.
    pub violations: BTreeMap<Invariant, BTreeMap<u64, String>>,
    /// How often each fault and each kind of response occurred.
    pub situations: BTreeMap<DurabilitySituation, u64>,
}

impl fmt::Display for DurabilityReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (invariant, seeds) in &self.violations {
            let Some((seed, history)) = seeds.iter().min_by_key(|(_, history)| history.len()) else { continue };
            let first: Vec<&u64> = seeds.keys().take(12).collect();
            writeln!(
                f,
                "{invariant:?} is broken by {} seeds, first by {first:?}\nseed {seed}: {history}",
                seeds.len()
            )?;
        }
        write!(f, "situations: {:?}", self.situations)
    }
}

/// Runs the seeds on all CPU cores, with the replicas that `factory` starts.
pub fn run_seeds(seeds: Range<u64>, factory: &dyn InstanceFactory) -> DurabilityReport {
    merged(in_parallel(seeds, |seed| Run::new(seed, factory).finish()))
}

/// Like [`run_seeds`], with a bucket in place of the broker. No replica then has to survive.
pub fn run_bucket_seeds(seeds: Range<u64>) -> DurabilityReport {
    merged(in_parallel(seeds, |seed| {
        let mut run = Run::new(seed, &CoreFactory);
        run.cluster.plan.use_bucket(&mut run.rng);
        run.cluster.plan.may_lose_snapshots(&mut run.rng);
        run.finish()
    }))
}

/// Like [`run_bucket_seeds`], with a home as the bucket.
pub fn run_home_seeds(seeds: Range<u64>) -> DurabilityReport {
    merged(in_parallel(seeds, |seed| {
        let mut run = Run::new(seed, &CoreFactory);
        run.cluster.plan.use_bucket(&mut run.rng);
        run.cluster.plan.use_home();
        run.finish()
    }))
}

/// Like [`run_seeds`], with TTLs that outlast long outages and folding.
pub fn run_seeds_with_long_ttls(seeds: Range<u64>) -> DurabilityReport {
    merged(in_parallel(seeds, |seed| {
        let mut run = Run::new(seed, &CoreFactory);
        run.keys.iter_mut().for_each(|(key, _)| key.has_long_ttls = true);
        run.finish()
    }))
}

fn merged(reports: Vec<DurabilityReport>) -> DurabilityReport {
    let mut total = DurabilityReport::default();
    for report in reports {
        report.violations.into_iter().for_each(|(it, seeds)| total.violations.entry(it).or_default().extend(seeds));
        report.situations.into_iter().for_each(|(it, count)| *total.situations.entry(it).or_default() += count);
    }
    total
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The replica is paused, but stays connected.
    Busy,
    Freeze,
    Partition,
}

/// A request that its client has not given up on.
struct Open {
    key: usize,
    operation: usize,
    drawn: Drawn,
    began: u64,
    retry_at: u64,
    /// The replica that holds the request, and the id with which its host repeats it.
    held: Option<(SimNodeId, String)>,
}

/// A response that waits for the broker.
struct Waiting {
    key: usize,
    operation: usize,
    frame: (SimNodeId, FrameId),
    until: u64,
}

struct Run<'m> {
    seed: u64,
    cluster: SimCluster<'m>,
    rng: SimRng,
    keys: Vec<(Key, KeyHistory)>,
    /// The index of the key that gets the new requests.
    focus: usize,
    clients: Vec<(Client, Option<Open>)>,
    waiting: Vec<Waiting>,
    /// The current faults, with the times at which they end.
    faults: BTreeMap<SimNodeId, (Fault, u64)>,
    /// The start times of the replicas that have not reported a complete copy yet.
    bootstrapping: BTreeMap<SimNodeId, u64>,
    /// Whether the hosts let a replica without a broker accept writes with an idempotency key.
    is_broker_optional: bool,
    skew_ms: u64,
    started_at: u64,
    /// The time until which replicas may report the writes that the latest crash lost as missing.
    incomplete_until: u64,
    log: Vec<(Option<usize>, String)>,
    report: DurabilityReport,
}

impl<'m> Run<'m> {
    fn new(seed: u64, factory: &'m dyn InstanceFactory) -> Self {
        let mut rng = SimRng::new(seed, "durability");
        let mut plan = SimPlan { folds: true, is_broker_ordered: true, awake_ms: 20_000, ..SimPlan::fault_free() };
        (plan.duplication, plan.failure) = (pick(&mut rng, &[0, 200]), pick(&mut rng, &[0, 0, 30]));
        (plan.publish_ms, plan.confirm_ms) = (pick(&mut rng, &[0, 5]), pick(&mut rng, &[2, 40]));
        if rng.below(8) > 0 {
            plan.config.retention_ms = pick(&mut rng, &[120_000, 300_000]);
        } else {
            plan.awake_ms = 300_000;
        }
        plan.config.bootstrap_ms = SERVED_MS;
        plan.dots_max = Some(DOTS_MAX);
        let skew_ms = pick(&mut rng, &[0, 400, plan.config.skew_ms]);
        let key = |index| {
            let key = Key::draw(&mut rng, index);
            let (overwrites, ttl_scope) = (key.overwrites(), key.ttl_scope());
            let history = KeyHistory { operations: Vec::new(), overwrites, ttl_scope, skew_ms };
            (key, history)
        };
        let keys = (0..KEYS).map(key).collect();
        let styles = [KeyStyle::Sequenced; 4].into_iter().chain([KeyStyle::Caller, KeyStyle::Absent]);
        let clients = styles.map(|style| (Client::new(style, &mut rng), None)).collect();
        let mut cluster = SimCluster::new(seed, plan, factory);
        cluster.confirmed = Some(BTreeMap::new());
        Self {
            seed,
            started_at: cluster.now,
            incomplete_until: 0,
            cluster,
            keys,
            focus: 0,
            clients,
            waiting: Vec::new(),
            faults: BTreeMap::new(),
            bootstrapping: BTreeMap::new(),
            is_broker_optional: rng.below(2) == 0,
            rng,
            skew_ms,
            log: Vec::new(),
            report: DurabilityReport::default(),
        }
    }

    fn finish(mut self) -> DurabilityReport {
        if let Err(error) = self.run() {
            self.report_violation(Invariant::Convergence, None, &format!("{error:#}"));
        }
        self.report
    }

    fn run(&mut self) -> Result<()> {
        for _ in 0..3 {
            self.start_replica()?;
            self.advance(500)?;
        }
        for step in 0..STEPS {
            self.focus = step * KEYS / STEPS;
            let node = pick(&mut self.rng, &self.cluster.living());
            match self.rng.below(100) {
                0..74 => self.send_from_some_client()?,
                74..88 => self.begin_fault(node)?,
                88..92 if self.cluster.plan.bucket.is_some() => self.kill_all()?,
                88..92 => self.kill(node),
                92..97 if self.cluster.living().len() < REPLICAS_MAX => self.start_replica()?,
                92..98 => {}
                98 => self.lose_all_replicas()?,
                _ => self.outlast_faults()?,
            }
            let longest_ms = pick(&mut self.rng, &[1, 10, 300, 300, 1_000, 3_000]);
            let pause_ms = self.rng.below(longest_ms);
            self.advance(pause_ms)?;
        }
        self.outlast_faults()?;
        self.stay_idle()?;
        self.crash_after_failed_publish()?;
        self.outlast_missing_writes()
    }

    /// Lets the TTLs pass without requests, and checks that the replicas write nothing meanwhile.
    fn stay_idle(&mut self) -> Result<()> {
        let written = self.cluster.written_dots();
        // Look often, so that a report can name the entry before it is collected.
        for _ in 0..10 {
            self.advance(10_000)?;
            if let Some(write) = self.cluster.write_since(&written) {
                self.report_violation(Invariant::IdleClusterStopsWriting, write.key_index(), &format!("{write:?}"));
            }
        }
        self.converge()
    }

    fn note(&mut self, key: Option<usize>, text: String) {
        self.cluster.log(|| text.clone());
        self.log.push((key, format!("{:>8} {text}", self.cluster.now - self.started_at)));
    }

    fn count(&mut self, situation: DurabilitySituation, has_occurred: bool) {
        *self.report.situations.entry(situation).or_default() += u64::from(has_occurred);
    }

    fn report_violation(&mut self, invariant: Invariant, key: Option<usize>, problem: &str) {
        let (retention_ms, elapsed) = (self.cluster.plan.config.retention_ms, self.cluster.now - self.started_at);
        let lines = self.log.iter().filter(|(it, _)| it.is_none() || *it == key).map(|(_, line)| line.as_str());
        let head = format!("at {elapsed} ms, {problem}; skew {}, retention {retention_ms}", self.skew_ms);
        let history = [head.as_str()].into_iter().chain(lines).collect::<Vec<_>>().join("\n");
        self.report.violations.entry(invariant).or_default().entry(self.seed).or_insert(history);
    }

    // Faults.

    fn start_replica(&mut self) -> Result<()> {
        let mut config = self.cluster.plan.config.clone();
        config.name = Some(format!("r{}", self.cluster.nodes.len()));
        if self.cluster.nodes.is_empty() {
            config.bootstrap_ms = 0;
        }
        let offset_ms = self.rng.below(self.skew_ms + 1) as i64;
        let node = self.cluster.start(config, offset_ms)?;
        self.note(None, format!("r{} starts, clock +{offset_ms}", node.0));
        self.bootstrapping.insert(node, self.cluster.now);
        self.cluster.wake(node, self.cluster.plan.awake_ms).map(drop)
    }

    /// Returns whether a replica other than `node` has a complete copy and is connected, or a
    /// bucket has one.
    fn has_survivor(&self, node: SimNodeId) -> bool {
        let is_connected = |it| self.faults.get(it).is_none_or(|(fault, _)| *fault == Fault::Busy);
        let is_complete = |it: &SimNodeId| self.cluster.node(*it).serve_anyone;
        self.cluster.plan.bucket.is_some()
            || self.cluster.living().iter().any(|it| *it != node && is_complete(it) && is_connected(it))
    }

    fn kill(&mut self, node: SimNodeId) {
        if self.has_survivor(node) {
            self.note(None, format!("r{} is killed", node.0));
            self.count(DurabilitySituation::Kill, true);
            self.cluster.kill(node);
            // The retention of a missing write counts from the end of its writer id's lifetime,
            // which lasts a quarter of the retention and the skew, on the writer's clock.
            let Config { retention_ms, skew_ms, .. } = self.cluster.plan.config;
            self.incomplete_until = self.cluster.now + (retention_ms + skew_ms) / 4 + self.skew_ms + retention_ms;
            self.faults.remove(&node);
            self.bootstrapping.remove(&node);
        }
    }

    /// Kills a replica after one publish has failed and a later one has succeeded, so that its
    /// peers may know of a write that they never receive. The random faults seldom cause this.
    fn crash_after_failed_publish(&mut self) -> Result<()> {
        let node = pick(&mut self.rng, &self.cluster.living());
        for (key, failure) in [("lost", 1_000), ("delivered", 0)] {
            self.cluster.plan.failure = failure;
            let get = get_request(&format!("/v1/data/gcounter/{key}"));
            self.cluster
                .query(node, &Request { method: "POST".into(), body: br#"{"increment":1}"#.to_vec(), ..get })?;
            self.advance(20)?;
        }
        self.kill(node);
        self.advance(2_000)
    }

    /// Replaces all replicas while they are writing.
    fn kill_all(&mut self) -> Result<()> {
        (0..3).try_for_each(|_| self.send_from_some_client())?;
        let ms = self.rng.below(8 * self.cluster.plan.latency_ms.end);
        self.advance(ms)?;
        self.cluster.living().into_iter().for_each(|node| self.kill(node));
        (0..3).try_for_each(|_| self.start_replica())
    }

    fn begin_fault(&mut self, node: SimNodeId) -> Result<()> {
        let fault = pick(&mut self.rng, &[Fault::Busy, Fault::Freeze, Fault::Partition, Fault::Partition]);
        let current = self.faults.get(&node).map(|(fault, _)| *fault);
        if current.is_some_and(|it| it != Fault::Partition || fault != Fault::Freeze)
            || (fault != Fault::Busy && !self.has_survivor(node))
        {
            return Ok(());
        }
        let is_long = fault != Fault::Busy && self.rng.below(if current.is_some() { 2 } else { 8 }) == 0;
        let longest_ms = if fault == Fault::Busy { 6_000 } else { pick(&mut self.rng, &[3_000, 8_000, 25_000]) };
        let ms = if is_long { self.beyond_retention_ms() } else { self.rng.below(longest_ms) };
        self.count(DurabilitySituation::LongFreezeAfterPartition, is_long && current.is_some());
        self.inject(node, fault, ms)
    }

    fn beyond_retention_ms(&mut self) -> u64 {
        let retention_ms = self.cluster.plan.config.retention_ms;
        retention_ms + self.rng.below(3 * retention_ms)
    }

    /// Freezes or cuts off one replica after another until their inboxes have expired, so that the
    /// last one alone has the latest writes. They return in any order.
    fn lose_all_replicas(&mut self) -> Result<()> {
        self.outlast_faults()?;
        self.count(DurabilitySituation::AllReplicasAway, true);
        for node in self.cluster.living() {
            for _ in 0..3 {
                self.send_from_some_client()?;
                self.advance(200)?;
            }
            let (fault, ms) = (pick(&mut self.rng, &[Fault::Freeze, Fault::Partition]), self.beyond_retention_ms());
            self.inject(node, fault, ms)?;
        }
        self.outlast_faults()
    }

    fn inject(&mut self, node: SimNodeId, fault: Fault, ms: u64) -> Result<()> {
        self.note(None, format!("r{}: {fault:?} begins", node.0));
        self.faults.insert(node, (fault, self.cluster.now + ms));
        match fault {
            Fault::Busy => self.cluster.stall(node),
            Fault::Freeze => self.cluster.freeze(node),
            Fault::Partition => {
                self.cluster.disconnect(node);
                // Some requests are in flight before the replica notices.
                return self.send_from(Some(node));
            }
        }
        Ok(())
    }

    fn end_due_faults(&mut self) -> Result<()> {
        let now = self.cluster.now;
        for (node, (fault, _)) in self.faults.extract_if(.., |_, (_, end)| *end <= now).collect::<Vec<_>>() {
            self.note(None, format!("r{}: {fault:?} ends", node.0));
            if fault != Fault::Busy {
                self.cluster.reconnect(node);
            }
            if fault != Fault::Partition {
                self.cluster.thaw(node)?;
            }
        }
        Ok(())
    }

    /// Waits for the end of all faults, with a few writes just before it, and checks the replicas.
    fn outlast_faults(&mut self) -> Result<()> {
        let last = self.faults.values().map(|(_, end)| *end).max().unwrap_or(0);
        self.advance(last.saturating_sub(self.cluster.now + 1_000))?;
        for _ in 0..4 {
            self.send_from_some_client()?;
            self.advance(250)?;
        }
        self.converge()
    }

    fn advance(&mut self, ms: u64) -> Result<()> {
        let end = self.cluster.now + ms;
        loop {
            let until = self.faults.values().map(|(_, end)| *end).fold(end, u64::min);
            while self.cluster.step(until)? {
                let is_complete = |node: &SimNodeId, _: &mut u64| self.cluster.node(*node).serve_anyone;
                for (node, started_at) in self.bootstrapping.extract_if(.., is_complete).collect::<Vec<_>>() {
                    self.check(node, started_at.saturating_sub(1), Some(Invariant::CompleteCopyIsWhole))?;
                }
            }
            self.end_due_faults()?;
            if self.cluster.now >= end {
                self.acknowledge();
                return Ok(());
            }
        }
    }

    // Requests.

    fn send_from_some_client(&mut self) -> Result<()> {
        self.send_from(None)
    }

    /// Lets a client retry its request if that is due, or send a new one if it has none.
    fn send_from(&mut self, node: Option<SimNodeId>) -> Result<()> {
        let (index, now) = (self.rng.below(self.clients.len() as u64) as usize, self.cluster.now);
        let awake = self.cluster.in_phase(SimNodePhase::Awake);
        let Some(node) = node.or_else(|| (!awake.is_empty()).then(|| pick(&mut self.rng, &awake))) else {
            return Ok(());
        };
        if let Some(open) = self.clients[index].1.take() {
            let Operation { attempts, acknowledged_at, .. } = &self.keys[open.key].1.operations[open.operation];
            let has_response = acknowledged_at.is_some() && self.rng.below(8) > 0;
            let is_exhausted = attempts.len() as u64 + 1 >= RADIX || now > open.began + RETRY_MS;
            if has_response || is_exhausted || self.clients[index].0.style == KeyStyle::Absent {
                self.count(
                    DurabilitySituation::NextSequenceNumber,
                    has_response && self.clients[index].0.style == KeyStyle::Sequenced,
                );
                let is_clean = has_response && self.keys[open.key].1.operations[open.operation].attempts.len() == 1;
                self.clients[index].0.finish(is_clean, &mut self.rng);
            } else if now < open.retry_at {
                self.clients[index].1 = Some(open);
                return Ok(());
            } else {
                let holder = open.held.as_ref().map(|(holder, _)| *holder).filter(|it| awake.contains(it));
                return self.attempt(index, open, holder.unwrap_or(node));
            }
        }
        let key = self.focus;
        let Some(drawn) = self.keys[key].0.draw_request(&mut self.rng) else { return Ok(()) };
        let operations = &mut self.keys[key].1.operations;
        operations.push(Operation {
            action: drawn.action,
            attempts: Vec::new(),
            acknowledged_at: None,
            expired_at: None,
        });
        let operation = operations.len() - 1;
        self.attempt(index, Open { key, operation, drawn, began: now, retry_at: now, held: None }, node)
    }

    fn attempt(&mut self, client: usize, mut open: Open, node: SimNodeId) -> Result<()> {
        let (key, operation, at) = (open.key, open.operation, self.cluster.now);
        let is_retry = !self.keys[key].1.operations[operation].attempts.is_empty();
        let mut headers = self.clients[client].0.headers(is_retry);
        headers.extend(self.is_broker_optional.then(|| ("dayfly-broker".into(), "optional".into())));
        let held = open.held.take().filter(|(holder, _)| *holder == node);
        headers.extend(held.map(|(_, id)| ("dayfly-lease".into(), id)));
        let before = self.read(node, key)?;
        let response = self.cluster.query(node, &Request { headers, ..open.drawn.http.clone() })?;
        open.held = header(&response, "dayfly-lease").map(|id| (node, id.to_owned()));
        self.count(DurabilitySituation::HeldRetry, is_retry && open.held.is_some());
        let after = self.read(node, key)?;
        let (body, status) = (String::from_utf8_lossy(&open.drawn.http.body), response.status);
        let deadline = after.deadline.map(|it| it - self.started_at);
        self.note(
            Some(key),
            format!("r{} #{operation} {body} -> {status} {:?} until {deadline:?}", node.0, after.values),
        );
        ensure!(matches!(status, 200 | 503), "unexpected response {}", String::from_utf8_lossy(&response.body));
        self.count(DurabilitySituation::RejectedAttempt, status == 503);
        if status == 200 {
            self.count(DurabilitySituation::AcceptedRetry, is_retry);
            let deadline = open.drawn.ttl_ms.map(|ms| self.cluster.node(node).clock(at).0 + ms);
            let sent = &mut self.keys[key].1.operations[operation];
            sent.attempts.push(Attempt { at, deadline, before, after });
            match response.after {
                Some(id) => self.waiting.push(Waiting { key, operation, frame: (node, id), until: at + CONFIRM_MS }),
                None => sent.acknowledged_at = sent.acknowledged_at.or(Some(at)),
            }
        }
        open.retry_at = at + pick(&mut self.rng, &[0, 100, 3_000]);
        self.clients[client].1 = Some(open);
        Ok(())
    }

    /// Acknowledges the attempts whose frames the broker has confirmed in time.
    fn acknowledge(&mut self) {
        for waiting in std::mem::take(&mut self.waiting) {
            let confirmed_at = self.cluster.confirmed.as_ref().and_then(|it| it.get(&waiting.frame)).copied();
            if let Some(at) = confirmed_at.filter(|at| *at <= waiting.until) {
                self.keys[waiting.key].1.operations[waiting.operation].acknowledged_at.get_or_insert(at);
                self.note(Some(waiting.key), format!("#{} is acknowledged", waiting.operation));
            } else if self.cluster.now <= waiting.until {
                self.waiting.push(waiting);
            }
        }
    }

    // Checks.

    fn get(&mut self, node: SimNodeId, request: &Request) -> Result<Value> {
        serde_json::from_slice(&self.cluster.query(node, request)?.body).context("a response is not JSON")
    }

    fn read(&mut self, node: SimNodeId, key: usize) -> Result<Reading> {
        let body = self.get(node, &self.keys[key].0.read_request())?;
        Ok(self.keys[key].0.parse(&body))
    }

    /// Checks a replica against the operations that were acknowledged by `since`. A violation is
    /// reported as `invariant`, if that is given. If not, the replicas must have converged.
    fn check(&mut self, node: SimNodeId, since: u64, invariant: Option<Invariant>) -> Result<()> {
        for key in 0..KEYS {
            let mut read = self.read(node, key)?;
            // A complete copy must have the values. Later changes to their TTLs may still be in
            // transit, so deadlines are checked after convergence.
            read.deadline.take_if(|_| invariant == Some(Invariant::CompleteCopyIsWhole));
            if let Err((broken, index)) = self.keys[key].1.check(&read, since, self.cluster.now) {
                let problem = format!("r{} reads {:?} despite #{index}", node.0, read.values);
                self.report_violation(invariant.unwrap_or(broken), Some(key), &problem);
            }
            if invariant.is_none() {
                self.keys[key].1.note_expired(&read, self.cluster.now);
            }
        }
        Ok(())
    }

    /// Waits until the replicas have agreed for as long as a corrective write may take, and checks
    /// each of them.
    fn converge(&mut self) -> Result<()> {
        let (deadline, mut agreements) = (self.cluster.now + 180_000 + 2 * self.cluster.plan.awake_ms, 0);
        while agreements < 4 {
            ensure!(self.cluster.now < deadline, "the replicas do not converge");
            self.advance(2_000)?;
            let (mut digests, mut is_settled) = (Vec::new(), self.faults.is_empty());
            for node in self.cluster.in_phase(SimNodePhase::Awake) {
                let status = self.get(node, &get_request("/v1/status"))?;
                is_settled &= self.cluster.node(node).serve_anyone && status["unsettled"] == 0;
                digests.push(status["root"].clone());
            }
            agreements = if is_settled && digests.iter().all(|it| *it == digests[0]) { agreements + 1 } else { 0 };
        }
        self.cluster.living().into_iter().try_for_each(|node| self.check(node, self.cluster.now, None))?;
        self.check_completeness()
    }

    /// Checks that every replica reports `complete`, unless a crash may have lost writes within the
    /// retention.
    fn check_completeness(&mut self) -> Result<()> {
        if self.cluster.now > self.incomplete_until
            && let Some(node) = self.incomplete_replica()?
        {
            self.report_violation(Invariant::CompletenessReturns, None, &format!("r{} is not complete", node.0));
        }
        Ok(())
    }

    /// If a replica still reports missing writes, waits until it must have given up on them.
    fn outlast_missing_writes(&mut self) -> Result<()> {
        if self.incomplete_replica()?.is_some() {
            self.count(DurabilitySituation::IncompleteAfterCrash, true);
            self.advance((self.incomplete_until + 1).saturating_sub(self.cluster.now))?;
        }
        self.check_completeness()
    }

    fn incomplete_replica(&mut self) -> Result<Option<SimNodeId>> {
        for node in self.cluster.living() {
            if self.get(node, &get_request("/v1/status"))?["complete"] != true {
                return Ok(Some(node));
            }
        }
        Ok(None)
    }
}
