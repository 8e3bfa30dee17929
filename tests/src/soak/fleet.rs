//! Starts and tracks the soak test's replicas, and sends requests to them. A *node* is a process
//! with one replica: `dayfly node`, or Node.js with an embedded replica.
//!
//! Three things make the data durable: the broker keeps a log of all broadcasts, each Spin
//! application's key-value store survives restarts, and the first native replica is never killed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::ops::Range;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_core::http::Request;
use serde_json::Value;

use super::canary::{self, Denial};
use super::client::FIRST_GENERATION;
use super::event_log::SoakEventLog;
use super::finding::FindingKind;
use super::functions::SoakFunction;
use super::outages::Outages;
use super::recovery::RecoveryCluster;
use super::settings::SoakSettings;
use super::shop::Shop;
use super::webhook::WebhookServer;
use super::write::SoakHost;
use super::{triggers, views};
use crate::application::{self, SpinApplication, SpinStateDirectory, broker_address};
use crate::client::RawHttpClient;
use crate::embedded;
use crate::node::{NodeProcess, broker_url, fresh_cluster};
use crate::process::program_file;
use crate::rng::SimRng;
use crate::stepped::from_core;

/// The timeout for a request to a node or a Spin application.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);
/// A replica's storage limit in MiB. The broker log's limit is eight times as large.
const STORE_MIB: &str = "16";
const LOG_MIB: &str = "128";
/// How long to wait for the broker to accept connections.
const BROKER_TIMEOUT: Duration = Duration::from_secs(60);
const BROKER_POLL: Duration = Duration::from_millis(200);

/// Identifies the replica that handled a write. Used to decide whether a write that the broker did
/// not confirm may have been lost when that replica died.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplicaIdentity {
    /// One node. A replacement process has a different identity.
    Node {
        /// The kind of host that runs the replica.
        host: SoakHost,
        /// The replica's index in the list of nodes. A replacement reuses the index.
        slot: usize,
        /// The replica's name, which is unique to this incarnation.
        name: String,
    },
    /// A Spin application, whose key-value store keeps applied writes across restarts.
    Spin {
        /// The application's index in the list of Spin applications.
        slot: usize,
    },
    /// Any environment of this host's Lambda function.
    Function(SoakHost),
}

/// The destination of a request.
#[derive(Clone, Debug)]
pub enum RequestTarget {
    /// A node or Spin application that is reached over HTTP.
    Http {
        /// The base URL of the node or application.
        url: String,
        /// The identity of the node or application.
        identity: ReplicaIdentity,
    },
    /// This host's Lambda function. The platform picks the environment.
    Function(SoakHost),
}

impl RequestTarget {
    /// Returns the kind of host that runs the target.
    pub fn host(&self) -> SoakHost {
        match self.identity() {
            ReplicaIdentity::Node { host, .. } | ReplicaIdentity::Function(host) => host,
            ReplicaIdentity::Spin { .. } => SoakHost::Spin,
        }
    }

    /// Returns the target's base URL, or `None` for a Lambda function.
    pub fn url(&self) -> Option<&str> {
        match self {
            Self::Http { url, .. } => Some(url),
            Self::Function(_) => None,
        }
    }

    /// Returns the identity of the target.
    pub fn identity(&self) -> ReplicaIdentity {
        match self {
            Self::Http { identity, .. } => identity.clone(),
            Self::Function(host) => ReplicaIdentity::Function(*host),
        }
    }
}

/// A slot for one node. When the node is killed, a new node takes the slot.
#[derive(Debug, Default)]
pub struct NodeSlot {
    /// The current node, or `None` while it is being replaced.
    pub node: Option<NodeProcess>,
    /// The time at which the node was frozen, or `None` if it is running.
    pub frozen: Option<Instant>,
    /// Whether the node was ever frozen for longer than peers wait for a silent replica (the
    /// retention), which forces it to restart.
    pub exceeded_retention: bool,
    /// Whether the disk that holds the node's data directory is full.
    pub is_disk_full: bool,
    /// The node's data directory, which is removed when another node takes the slot.
    pub directory: Option<SpinStateDirectory>,
}

/// Holds one Spin application and its successors after restarts, which all use the same key-value
/// store.
#[derive(Debug)]
pub struct SpinSlot {
    /// The running application, or `None` while it is being restarted.
    pub application: Option<SpinApplication>,
    /// Whether the Spin runtime process is frozen.
    pub is_frozen: bool,
    /// The number of instances that this Spin application started before its latest restart.
    pub former_instances: u64,
    /// Declared last, so that the directory is deleted after the application has stopped.
    state: SpinStateDirectory,
}

/// All replicas of a soak run, and the state that its threads share. Dropping it kills the
/// replicas.
pub struct Fleet {
    /// The cluster's name.
    pub cluster: String,
    /// The native nodes, followed by the embedded ones.
    nodes: Vec<Mutex<NodeSlot>>,
    /// The number of native nodes.
    natives: usize,
    spins: Vec<Mutex<SpinSlot>>,
    /// Dayfly's own Lambda function, and the function that uses the layer.
    pub functions: [SoakFunction; 2],
    natives_started: AtomicU64,
    embedded_started: AtomicU64,
    /// The value of `--combine-above`: with more awake replicas than this, one of them merges all
    /// deltas into one broadcast.
    combine_above: String,
    /// The number of the current test round, which is part of every key name. Each round ends by
    /// verifying and deleting all keys.
    generation: AtomicU64,
    /// Whether clients currently disconnect before they receive a response.
    pub clients_disconnect_early: AtomicBool,
    /// The names of the nodes that exited with code 0, and so published all their writes.
    clean_exits: Mutex<BTreeSet<String>>,
    /// Tracks broker outages.
    pub outages: Outages,
    /// A separate cluster that tests recovery from data directories. The first fault that needs it
    /// starts it.
    pub recovery: Mutex<RecoveryCluster>,
    /// The record of the clients' bounded counter decrements.
    pub shop: Shop,
    /// The only server that triggers may call.
    pub webhook: WebhookServer,
    /// The chronological log of events and findings.
    pub log: SoakEventLog,
}

impl Fleet {
    /// Starts all replicas, and waits until the first native replica and the Lambda replicas have
    /// bootstrapped.
    ///
    /// # Errors
    /// Fails if a replica does not start.
    pub fn start(settings: &SoakSettings, log: SoakEventLog) -> Result<Self> {
        ensure!(settings.natives >= 2, "at least two native replicas are needed, since the first is never killed");
        let cluster = fresh_cluster("soak");
        let retention = SoakSettings::RETENTION_S.to_string();
        let combine_above = settings.combine_above.to_string();
        let webhook = WebhookServer::listen()?;
        let trigger_hosts = webhook.address();
        let variables = [
            ("DAYFLY_COMBINE_ABOVE", combine_above.as_str()),
            ("DAYFLY_RETENTION", &retention),
            ("DAYFLY_STORE_MIB", STORE_MIB),
            ("DAYFLY_BROKER_LOG_MIB", LOG_MIB),
            ("DAYFLY_TRIGGER_HOSTS", &trigger_hosts),
        ];
        let functions = [
            SoakFunction::dedicated(&cluster, &variables, settings.functions),
            SoakFunction::with_layer(&cluster, &variables, settings.layers)?,
        ];
        let mut fleet = Self {
            cluster,
            nodes: (0..settings.natives + settings.embedded).map(|_| Mutex::default()).collect(),
            natives: settings.natives,
            spins: Vec::new(),
            functions,
            natives_started: AtomicU64::new(0),
            embedded_started: AtomicU64::new(0),
            combine_above,
            generation: AtomicU64::new(FIRST_GENERATION),
            clients_disconnect_early: AtomicBool::new(false),
            clean_exits: Mutex::default(),
            outages: Outages::default(),
            recovery: Mutex::default(),
            shop: Shop::default(),
            webhook,
            log,
        };
        for slot in fleet.node_slots() {
            fleet.start_node(slot)?;
        }
        for slot in 0..settings.applications {
            let state = SpinStateDirectory::new()?;
            let slot_of = SpinSlot { application: None, is_frozen: false, former_instances: 0, state };
            fleet.spins.push(Mutex::new(slot_of));
            fleet.start_application(slot)?;
        }
        for function in &fleet.functions {
            function.wake_all(2)?;
        }
        Ok(fleet)
    }

    /// Returns the slots of a host's nodes or Spin applications. Functions have none.
    pub fn slots(&self, host: SoakHost) -> Range<usize> {
        match host {
            SoakHost::Native => 0..self.natives,
            SoakHost::Embedded => self.natives..self.nodes.len(),
            SoakHost::Spin => 0..self.spins.len(),
            SoakHost::Lambda | SoakHost::Layer => 0..0,
        }
    }

    /// Returns the slots of all nodes, native and embedded.
    pub fn node_slots(&self) -> Range<usize> {
        0..self.nodes.len()
    }

    /// Returns the host of the node in `slot`.
    pub fn host_of(&self, slot: usize) -> SoakHost {
        if slot < self.natives { SoakHost::Native } else { SoakHost::Embedded }
    }

    /// Returns the Lambda function of `host`.
    ///
    /// # Panics
    /// Panics if `host` does not run on Lambda.
    pub fn function(&self, host: SoakHost) -> &SoakFunction {
        self.functions.iter().find(|function| function.host == host).expect("the host runs on Lambda")
    }

    /// Returns the minimum number of replicas that must report the same state before the data is
    /// verified.
    pub fn wanted(&self) -> usize {
        self.nodes.len() + self.spins.len() + self.functions.iter().map(|function| function.environments).sum::<usize>()
    }

    /// Locks and returns the state of the node at index `slot`.
    pub fn slot(&self, slot: usize) -> MutexGuard<'_, NodeSlot> {
        self.nodes[slot].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks and returns the state of the Spin application at index `slot`.
    pub fn spin(&self, slot: usize) -> MutexGuard<'_, SpinSlot> {
        self.spins[slot].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a node with a new name in the empty `slot`.
    ///
    /// # Errors
    /// Fails if the node does not start serving.
    pub fn start_node(&self, slot: usize) -> Result<()> {
        if self.host_of(slot) == SoakHost::Embedded {
            return self.launch(slot, |name, flags| embedded::start_in_process_group(&self.cluster, name, flags));
        }
        self.start_native_by(slot, Command::new(program_file()?), &[])
    }

    /// Starts a native replica with additional arguments. `command` is `dayfly` or a wrapper that
    /// execs it.
    ///
    /// # Errors
    /// Fails if the node does not start serving.
    pub fn start_native_by(&self, slot: usize, command: Command, arguments: &[&str]) -> Result<()> {
        self.launch(slot, |name, flags| {
            NodeProcess::start_in_process_group(command, &self.cluster, name, &[flags, arguments].concat())
        })
    }

    /// Fills `slot` with the node that `start` returns, given a new name and the run's settings.
    fn launch(&self, slot: usize, start: impl FnOnce(&str, &[&str]) -> Result<NodeProcess>) -> Result<()> {
        await_broker()?;
        let is_native = self.host_of(slot) == SoakHost::Native;
        let (prefix, started) = if is_native { ('n', &self.natives_started) } else { ('e', &self.embedded_started) };
        let number = started.fetch_add(1, Ordering::Relaxed);
        let name = format!("{prefix}{slot}-{number}");
        let retention = SoakSettings::RETENTION_S.to_string();
        let limits = ["--retention", &retention, "--store-mib", STORE_MIB, "--broker-log-mib", LOG_MIB];
        let of_run = ["--combine-above", &self.combine_above, "--trigger-hosts", &self.webhook.address()];
        let node = start(&name, &[&limits[..], &of_run].concat())?;
        let generation = self.generation();
        if is_native && number == 0 {
            // The first node founds the cluster after finding no peers. Wait for that before
            // writing.
            node.await_ready()?;
            self.populate(node.url(), generation)?;
        }
        let denied = canary::probe_new_replica(node.url(), canary::keys(generation));
        *self.slot(slot) = NodeSlot { node: Some(node), ..NodeSlot::default() };
        self.log.record(format!("{name} has started"));
        if let Some(Denial { names, status }) = denied? {
            let message = format!(
                "right after starting, it reported existing keys as missing: {}; status: {status}",
                names.join(", ")
            );
            self.log.record_finding(FindingKind::Denied, &name, message);
        }
        Ok(())
    }

    /// Returns the number of the current test round (generation). All keys of a round are deleted
    /// before the next begins.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Starts test round `generation` and writes its initial data. The keys of the previous round
    /// must have been deleted.
    ///
    /// # Errors
    /// Fails if the first native replica rejects the writes.
    pub fn begin(&self, generation: u64) -> Result<()> {
        self.generation.store(generation, Ordering::Relaxed);
        let first = self.slot(0);
        self.populate(first.node.as_ref().context("the first native replica is never stopped")?.url(), generation)
    }

    fn populate(&self, url: &str, generation: u64) -> Result<()> {
        canary::populate(url, generation)?;
        self.shop.open(url, generation)?;
        views::define(url, generation)?;
        triggers::define(url, generation, &self.webhook)
    }

    /// Records that a node exited with code 0, meaning that it published all its writes.
    pub fn record_clean_exit(&self, name: &str) {
        self.clean_exits.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
    }

    /// Starts a Spin application in the empty `slot`, reusing that slot's key-value store.
    ///
    /// # Errors
    /// Fails if the application does not start serving.
    pub fn start_application(&self, slot: usize) -> Result<()> {
        let broker = broker_url()?;
        let address = broker_address(&broker)?;
        let retention = SoakSettings::RETENTION_S.to_string();
        let variables = [
            ("broker", broker.as_str()),
            ("broker_address", &address),
            ("cluster", &self.cluster),
            ("combine_above", &self.combine_above),
            ("retention", &retention),
            ("store_mib", STORE_MIB),
            ("broker_log_mib", LOG_MIB),
            ("trigger_hosts", &self.webhook.address()),
            ("trigger_address", &self.webhook.address()),
        ];
        let mut guard = self.spin(slot);
        // Low request limits make Spin run several instances and recycle them often.
        let reuse_limits = ["--max-concurrent", "2", "--max-requests", "64"];
        let started =
            SpinApplication::start_with(application::SpinRuntime::Emulator, &guard.state, &variables, &reuse_limits)?;
        guard.application = Some(started);
        guard.is_frozen = false;
        Ok(())
    }

    /// Returns the number of replicas started so far, by host.
    pub fn replicas_started(&self) -> BTreeMap<String, u64> {
        let started = |host| match host {
            SoakHost::Native => self.natives_started.load(Ordering::Relaxed),
            SoakHost::Embedded => self.embedded_started.load(Ordering::Relaxed),
            SoakHost::Lambda | SoakHost::Layer => self.function(host).platform.stats().bill.cold_starts,
            SoakHost::Spin => self.instances_started(),
        };
        SoakHost::ALL.map(|host| (host.name().to_owned(), started(host))).into()
    }

    /// Picks a random available replica of `host`, or `None` if there is none.
    pub fn pick(&self, host: SoakHost, rng: &mut SimRng) -> Option<RequestTarget> {
        let targets = self.targets(host);
        (!targets.is_empty()).then(|| targets[rng.below(targets.len() as u64) as usize].clone())
    }

    /// Returns all replicas of `host` that are running and not frozen.
    pub fn targets(&self, host: SoakHost) -> Vec<RequestTarget> {
        match host {
            SoakHost::Native | SoakHost::Embedded => {
                self.slots(host).filter_map(|slot| self.node_target(slot)).collect()
            }
            SoakHost::Spin => (0..self.spins.len()).filter_map(|slot| self.spin_target(slot)).collect(),
            SoakHost::Lambda | SoakHost::Layer => vec![RequestTarget::Function(host)],
        }
    }

    /// Returns the frozen nodes and Spin applications. They accept connections, and handle the
    /// requests when they thaw.
    pub fn frozen_targets(&self) -> Vec<RequestTarget> {
        let nodes = self.nodes.iter().enumerate().filter_map(|(slot, guard)| {
            let guard = guard.try_lock().ok()?;
            let node = guard.node.as_ref().filter(|_| guard.frozen.is_some())?;
            let identity = ReplicaIdentity::Node { host: self.host_of(slot), slot, name: node.name().to_owned() };
            Some(RequestTarget::Http { url: node.url().to_owned(), identity })
        });
        let applications = self.spins.iter().enumerate().filter_map(|(slot, guard)| {
            let guard = guard.try_lock().ok()?;
            let application = guard.application.as_ref().filter(|_| guard.is_frozen)?;
            Some(RequestTarget::Http { url: application.url().to_owned(), identity: ReplicaIdentity::Spin { slot } })
        });
        nodes.chain(applications).collect()
    }

    fn node_target(&self, slot: usize) -> Option<RequestTarget> {
        // Skip this replica if its lock is held, since a fault may be in the middle of acting on
        // it.
        let guard = self.nodes[slot].try_lock().ok()?;
        let node = guard.node.as_ref().filter(|_| guard.frozen.is_none())?;
        let identity = ReplicaIdentity::Node { host: self.host_of(slot), slot, name: node.name().to_owned() };
        Some(RequestTarget::Http { url: node.url().to_owned(), identity })
    }

    fn spin_target(&self, slot: usize) -> Option<RequestTarget> {
        let guard = self.spins[slot].try_lock().ok()?;
        let application = guard.application.as_ref().filter(|_| !guard.is_frozen)?;
        Some(RequestTarget::Http { url: application.url().to_owned(), identity: ReplicaIdentity::Spin { slot } })
    }

    /// Sends a request to `target` with the default timeout.
    ///
    /// # Errors
    /// Fails if no response arrives in time.
    pub fn request(&self, target: &RequestTarget, request: &Request) -> Result<TestResponse> {
        self.request_with_timeout(REQUEST_TIMEOUT, target, request)
    }

    /// Sends a request, and closes the connection after `timeout`. Lambda requests ignore the
    /// timeout.
    ///
    /// # Errors
    /// Fails if no response arrives in time.
    pub fn request_with_timeout(
        &self,
        timeout: Duration,
        target: &RequestTarget,
        request: &Request,
    ) -> Result<TestResponse> {
        let request = from_core(request);
        match target {
            RequestTarget::Http { url, .. } => RawHttpClient::new(url)?.with_timeout(timeout).request(&request),
            RequestTarget::Function(host) => self.function(*host).platform.request(&request),
        }
    }

    /// Returns whether the writes that this replica applied are guaranteed to survive, even those
    /// that the broker did not confirm.
    pub fn is_alive(&self, identity: &ReplicaIdentity) -> bool {
        match identity {
            ReplicaIdentity::Node { slot, name, .. } => {
                let identity = self.slot(*slot);
                let is_alive =
                    !identity.exceeded_retention && identity.node.as_ref().is_some_and(|node| node.name() == name);
                is_alive || self.clean_exits.lock().unwrap_or_else(PoisonError::into_inner).contains(name)
            }
            ReplicaIdentity::Spin { .. } => true,
            ReplicaIdentity::Function(_) => false,
        }
    }

    /// Returns the status of each running node, of one instance per Spin application, and of each
    /// Lambda environment.
    ///
    /// # Errors
    /// Fails if a replica does not return its status.
    pub fn statuses(&self) -> Result<Vec<Value>> {
        let request = Request { method: "GET".into(), path: "/v1/status".into(), ..Request::default() };
        let status = |target: &RequestTarget| -> Result<Value> {
            let response = self.request(target, &request)?;
            ensure!(
                response.status == 200,
                "{target:?}: {} {}",
                response.status,
                String::from_utf8_lossy(&response.body)
            );
            response.json()
        };
        let servers = SoakHost::SERVERS.map(|host| self.targets(host)).concat();
        let mut statuses = servers.iter().map(status).collect::<Result<Vec<_>>>()?;
        for function in &self.functions {
            statuses.extend(function.statuses(|| status(&RequestTarget::Function(function.host)))?);
        }
        Ok(statuses)
    }

    /// Returns the total number of Spin instances started.
    pub fn instances_started(&self) -> u64 {
        let of = |slot| {
            let guard = self.spin(slot);
            let stats = guard.application.as_ref().and_then(|application| application.stats().ok());
            guard.former_instances + stats.map_or(0, |stats| stats["started"].as_u64().unwrap_or(0))
        };
        (0..self.spins.len()).map(of).sum()
    }
}

/// Waits until the broker accepts connections. A replica exits at once without a broker, and each
/// attempt to start one costs seconds of CPU time.
fn await_broker() -> Result<()> {
    let (address, until) = (broker_address(&broker_url()?)?, Instant::now() + BROKER_TIMEOUT);
    while TcpStream::connect(&address).is_err() && Instant::now() < until {
        thread::sleep(BROKER_POLL);
    }
    Ok(())
}
