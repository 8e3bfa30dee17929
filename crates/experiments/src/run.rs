//! The simulation's main loop. It advances the hosts, which run the replicas, and the central
//! coordinator in windows of virtual time.
//!
//! Every message between a host and the coordinator takes at least the minimum latency. Hosts can
//! therefore run independently until one latency after the coordinator's next event. A message that
//! a host sends also takes one latency to cause such an event, so a window is up to two latencies
//! long.
//!
//! Within a window, hosts run in parallel. Their outputs are then passed to the coordinator in node
//! id order, so the result does not depend on the number of threads.

use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use dayfly_engine::contract::Config;
use dayfly_engine::{Limits, Runtime};
use rayon::ThreadPoolBuilder;
use rayon::iter::{IndexedParallelIterator, IntoParallelRefMutIterator, ParallelIterator};

use super::ProgressReporter;
use super::coordinator::{ModelCoordinator, WindowOutput};
use super::message::ModelNodeId;
use super::node::{FrameElementCounter, ModelNode};
use super::progress::progress_line;
use super::scenario::ExperimentScenario;
use super::trace::RunTraceHash;
use super::virtual_time::VirtualMicros;

const PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
const CLUSTER: &str = "experiment";

pub struct CompletedRun {
    pub scenario: Arc<ExperimentScenario>,
    pub component_hash: String,
    /// All replicas, including stopped ones, indexed by node id.
    #[expect(clippy::vec_box, reason = "they are large, and passed from thread to thread")]
    pub nodes: Vec<Box<ModelNode>>,
    pub coordinator: ModelCoordinator,
    pub now: VirtualMicros,
    pub interrupted: bool,
    /// Wall-clock duration of the run.
    pub took: Duration,
    pub threads: usize,
    /// The number of time windows that the main loop simulated, and the total number of times that
    /// a host was run in them.
    pub windows: (u64, u64),
}

/// Returns the configuration shared by all replicas. The platform sets the name, region and zone.
fn config(scenario: &ExperimentScenario, component_hash: &str) -> Config {
    let replica = &scenario.replica;
    Config {
        cluster: CLUSTER.to_owned(),
        name: None,
        host: "experiment".to_owned(),
        region: String::new(),
        zone: String::new(),
        component_hash: component_hash.to_owned(),
        frame_bytes: replica.frame_kib << 10,
        retention_ms: (replica.retention_s * 1_000.0) as u64,
        skew_ms: replica.skew_ms,
        burst_ms: replica.burst_ms,
        repair_bytes: replica.repair_kib << 10,
        bootstrap_ms: replica.bootstrap_ms,
        store_bytes: replica.store_mib << 20,
        combine_above: replica.combine_above,
        combine_ms: replica.combine_ms,
        log_bytes: replica.log_mib << 20,
    }
}

struct HostScheduler {
    nodes: Vec<Option<Box<ModelNode>>>,
    /// The virtual time at which each simulated host must next run, indexed by node id. An entry in
    /// `heap` with a different time is stale.
    scheduled: Vec<VirtualMicros>,
    heap: BinaryHeap<Reverse<(VirtualMicros, ModelNodeId)>>,
}

impl HostScheduler {
    fn next(&mut self) -> Option<VirtualMicros> {
        while let Some(Reverse((at, id))) = self.heap.peek() {
            if self.scheduled[id.index()] == *at {
                return Some(*at);
            }
            self.heap.pop();
        }
        None
    }

    fn schedule(&mut self, id: ModelNodeId) {
        let node = self.nodes[id.index()].as_ref().expect("hosts are returned to the scheduler after each window");
        let next = node.next().unwrap_or(VirtualMicros::NEVER);
        if self.scheduled[id.index()] != next {
            self.scheduled[id.index()] = next;
            if next < VirtualMicros::NEVER {
                self.heap.push(Reverse((next, id)));
            }
        }
    }

    /// Removes and returns the hosts that are due to run before `end`, ordered by node id.
    #[expect(clippy::vec_box, reason = "they are large, and passed from thread to thread")]
    fn take_due(&mut self, end: VirtualMicros) -> Vec<Box<ModelNode>> {
        let mut ids = Vec::new();
        while self.next().is_some_and(|next| next < end) {
            if let Some(Reverse((_, id))) = self.heap.pop() {
                self.scheduled[id.index()] = VirtualMicros::NEVER;
                ids.push(id);
            }
        }
        ids.sort_unstable();
        ids.into_iter().filter_map(|id| self.nodes[id.index()].take()).collect()
    }
}

/// Runs a scenario with the given WebAssembly component until the scenario ends or `stop` is set.
pub fn run(
    scenario: ExperimentScenario,
    component: &[u8],
    threads: usize,
    stop: &AtomicBool,
    progress: &ProgressReporter,
) -> anyhow::Result<CompletedRun> {
    let scenario = Arc::new(scenario);
    // Disable the call timeout, because a reproducible run must not depend on real time.
    let limits = Limits { instances: scenario.instances(), memory_bytes: scenario.memory_mib() << 20, call_ms: 0 };
    let began = Instant::now();
    let runtime = Runtime::new(component, limits)?;
    let component_hash = runtime.component_hash().to_owned();
    let config = config(&scenario, &component_hash);
    let counter = FrameElementCounter::new(runtime.clone(), &config);
    let mut coordinator = ModelCoordinator::new(&scenario, config, runtime);
    let lookahead = coordinator.lookahead();
    let end = VirtualMicros::from_s(scenario.total_s());
    let mut scheduler = HostScheduler { nodes: Vec::new(), scheduled: Vec::new(), heap: BinaryHeap::new() };
    let (mut now, mut windows, mut turns) = (VirtualMicros::ZERO, 0, 0);
    let mut last_progress = began;
    let pool = ThreadPoolBuilder::new().num_threads(threads).thread_name(|number| format!("replicas-{number}"));
    // Run the whole loop on the pool's threads, so that a thread outside the pool does not have to
    // be woken after every window.
    pool.build().context("cannot start a worker thread")?.install(|| {
        while !stop.load(Ordering::Relaxed) {
            let [turn, event] = [scheduler.next(), coordinator.next()].map(|next| next.unwrap_or(VirtualMicros::NEVER));
            now = turn.min(event);
            if now >= end {
                break;
            }
            let until = (event.min(turn + lookahead) + lookahead).min(end);
            let mut due = scheduler.take_due(until);
            windows += 1;
            turns += due.len() as u64;
            due.par_iter_mut().with_max_len(1).for_each(|node| node.run_until(until, &counter));
            let mut ids = Vec::with_capacity(due.len());
            for mut node in due {
                node.take_outputs().into_iter().for_each(|output| coordinator.accept_output(node.id(), output));
                ids.push(node.id());
                let index = node.id().index();
                scheduler.nodes[index] = Some(node);
            }
            let WindowOutput { started, inputs } = coordinator.run_until((until + lookahead).min(end));
            for node in started {
                scheduler.nodes.push(Some(node));
                scheduler.scheduled.push(VirtualMicros::NEVER);
            }
            for (at, id, input) in inputs {
                assert!(
                    at >= until,
                    "{input:?} would reach {id:?} before the end of the time window that was already simulated"
                );
                scheduler.nodes[id.index()]
                    .as_mut()
                    .expect("hosts are returned to the scheduler after each window")
                    .push_input(at, input);
                ids.push(id);
            }
            ids.sort_unstable();
            ids.dedup();
            ids.into_iter().for_each(|id| scheduler.schedule(id));
            if last_progress.elapsed() >= PROGRESS_INTERVAL {
                last_progress = Instant::now();
                let replicas = coordinator.platform.living();
                let line = || progress_line(now.as_s(), end.as_s(), began.elapsed().as_secs_f64(), replicas);
                progress.update(now.0 / 1_000, line);
            }
        }
    });
    let interrupted = stop.load(Ordering::Relaxed);
    Ok(CompletedRun {
        scenario,
        component_hash,
        nodes: scheduler.nodes.into_iter().flatten().collect(),
        coordinator,
        now: if interrupted { now } else { end },
        interrupted,
        took: began.elapsed(),
        threads,
        windows: (windows, turns),
    })
}

impl CompletedRun {
    pub fn trace(&self) -> RunTraceHash {
        let mut trace = self.coordinator.trace;
        self.nodes.iter().for_each(|node| trace.add(node.trace.value()));
        let stats = self.coordinator.broker.stats();
        for flow in stats.published.iter().chain(&stats.delivered) {
            [flow.messages, flow.bytes, flow.elements].into_iter().for_each(|number| trace.add(number));
        }
        [stats.copies, stats.acknowledged, stats.lost, stats.expired, stats.dropped, stats.vanished]
            .into_iter()
            .for_each(|number| trace.add(number));
        trace
    }
}
