//! Starts and tracks the soak test's replicas on all three hosts, and sends requests to them.
//!
//! Three things make the data durable: the broker log is on, each Spin application's key-value
//! store survives restarts, and the first native replica is never killed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpStream;
use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::Answer;
use dayfly_core::http::Request;
use serde_json::Value;

use super::archive::Archive;
use super::callee::Callee;
use super::cases::{self, Cases};
use super::client::FIRST_GENERATION;
use super::diary::Diary;
use super::finding::Kind;
use super::outages::Outages;
use super::settings::Settings;
use super::shop::Shop;
use super::stock::{self, Denial};
use super::timeline::Timeline;
use super::write::Host;
use super::{triggers, views};
use crate::application::{self, Application, StateFolder, broker_address};
use crate::chance::Chance;
use crate::client::Client;
use crate::node::{Node, broker_url, fresh_cluster};
use crate::platform::{self, Platform};
use crate::process::program_file;
use crate::stepped::from_core;

/// The timeout for a request to a node or a Spin application.
pub const PATIENCE: Duration = Duration::from_secs(4);
/// A replica's storage limit in MiB. The broker log's limit is eight times as large.
const STORE_MIB: &str = "16";
const LOG_MIB: &str = "128";
/// The seconds for which a function lingers after a response. This is a fixed time, because under
/// load the function never becomes idle.
const LINGER: &str = "0.2";
/// The age at which a Lambda environment is reclaimed.
const RECLAIM: Duration = Duration::from_secs(45);
/// The maximum number of rounds for collecting the status of every Lambda environment. Retries are
/// needed because an environment may be reclaimed between being woken and being queried.
const STATUS_ROUNDS: usize = 4;
/// How long to wait for the broker to accept connections.
const BROKER_PATIENCE: Duration = Duration::from_secs(60);
const BROKER_POLL: Duration = Duration::from_millis(200);

/// Identifies the replica that handled a write, precisely enough to decide whether an unconfirmed
/// write can have died with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Place {
    /// One incarnation of a native replica.
    Native {
        /// The index of the replica's slot.
        slot: usize,
        /// The replica's name, which is unique to this incarnation.
        name: String,
    },
    /// A Spin application, whose key-value store keeps applied writes across restarts.
    Spin {
        /// The index of the application's slot.
        slot: usize,
    },
    /// Any environment of the Lambda function.
    Lambda,
}

/// The destination of a request.
#[derive(Clone, Debug)]
pub enum Target {
    /// A node or Spin application that is reached over HTTP.
    Http {
        /// The base URL of the node or application.
        url: String,
        /// The identity of the node or application.
        place: Place,
    },
    /// The Lambda function. The platform picks the environment.
    Function,
}

impl Target {
    /// Returns the kind of host that runs the target.
    pub fn host(&self) -> Host {
        match self.place() {
            Place::Native { .. } => Host::Native,
            Place::Spin { .. } => Host::Spin,
            Place::Lambda => Host::Lambda,
        }
    }

    /// Returns the target's base URL, or `None` for the Lambda function.
    pub fn url(&self) -> Option<&str> {
        match self {
            Self::Http { url, .. } => Some(url),
            Self::Function => None,
        }
    }

    /// Returns the identity of the target.
    pub fn place(&self) -> Place {
        match self {
            Self::Http { place, .. } => place.clone(),
            Self::Function => Place::Lambda,
        }
    }
}

/// A slot for one native replica. When its node is killed, a new node takes the slot.
#[derive(Debug, Default)]
pub struct NativeSlot {
    /// The current node, or `None` while it is being replaced.
    pub node: Option<Node>,
    /// The time at which the node was frozen, or `None` if it is running.
    pub frozen: Option<Instant>,
    /// Whether the node was ever frozen for longer than the retention, which forces it to restart.
    pub overslept: bool,
    /// Whether the disk that holds the node's data directory is full.
    pub is_disk_full: bool,
    /// The node's data directory, which is removed when another node takes the slot.
    pub directory: Option<StateFolder>,
}

/// A slot for one Spin application, whose key-value store survives restarts.
#[derive(Debug)]
pub struct SpinSlot {
    /// The running application, or `None` while it is being restarted.
    pub application: Option<Application>,
    /// Whether the Spin runtime process is frozen.
    pub is_frozen: bool,
    /// The number of instances that earlier runtime processes in this slot started.
    pub former_instances: u64,
    /// Declared last, so that the directory is deleted after the application has stopped.
    state: StateFolder,
}

/// All replicas of a soak run, and the state that its threads share. Dropping it kills the
/// replicas.
pub struct Fleet {
    /// The cluster's name.
    pub cluster: String,
    natives: Vec<Mutex<NativeSlot>>,
    spins: Vec<Mutex<SpinSlot>>,
    /// The emulated Lambda platform that runs the functions.
    pub functions: Platform,
    wanted_functions: usize,
    native_lives: AtomicU64,
    /// The value of `--combine-above`: the number of awake replicas above which a combiner is used.
    combine_above: String,
    /// The current generation of keys, which increases at each checkpoint.
    generation: AtomicU64,
    /// Whether clients currently disconnect before they receive a response.
    pub are_clients_in_a_hurry: AtomicBool,
    /// The names of the native replicas that exited with code 0, and so published all their writes.
    ended_well: Mutex<BTreeSet<String>>,
    /// Tracks broker outages.
    pub outages: Outages,
    /// The second cluster, which is started by the first fault that needs it.
    pub archive: Mutex<Archive>,
    /// The purchases from bounded counters.
    pub shop: Shop,
    /// The results of the scripts that combine TTLs, retries and deletion.
    pub cases: Cases,
    /// The intervals in which replicas were down or had a wrong clock.
    pub timeline: Timeline,
    /// The only server that triggers may call.
    pub callee: Callee,
    /// The chronological log of events and findings.
    pub diary: Diary,
}

impl Fleet {
    /// Starts all replicas, and waits for the first node and the functions to bootstrap.
    ///
    /// # Errors
    /// Fails if a replica does not start.
    pub fn start(settings: &Settings, diary: Diary) -> Result<Self> {
        ensure!(settings.natives >= 2, "at least two native replicas are needed, since the first is never killed");
        let cluster = fresh_cluster("soak");
        let retention = Settings::RETENTION_S.to_string();
        let combine_above = settings.combine_above.to_string();
        let callee = Callee::listen()?;
        let trigger_hosts = callee.address();
        let variables = [
            ("DAYFLY_COMBINE_ABOVE", combine_above.as_str()),
            ("DAYFLY_RETENTION", &retention),
            ("DAYFLY_STORE_MIB", STORE_MIB),
            ("DAYFLY_LOG_MIB", LOG_MIB),
            ("DAYFLY_LINGER", LINGER),
            ("DAYFLY_TRIGGER_HOSTS", &trigger_hosts),
        ];
        let functions = Platform::start(platform::Settings {
            variables: variables.map(|(name, value)| (name.to_owned(), value.to_owned())).to_vec(),
            concurrency: settings.functions,
            reclaim_after: Some(RECLAIM),
            ..platform::Settings::of(&cluster)
        });
        let mut fleet = Self {
            cluster,
            natives: (0..settings.natives).map(|_| Mutex::default()).collect(),
            spins: Vec::new(),
            functions,
            wanted_functions: settings.functions,
            native_lives: AtomicU64::new(0),
            combine_above,
            generation: AtomicU64::new(FIRST_GENERATION),
            are_clients_in_a_hurry: AtomicBool::new(false),
            ended_well: Mutex::default(),
            outages: Outages::default(),
            archive: Mutex::default(),
            shop: Shop::default(),
            cases: Cases::default(),
            timeline: Timeline::default(),
            callee,
            diary,
        };
        for slot in 0..settings.natives {
            fleet.start_native(slot)?;
        }
        for slot in 0..settings.applications {
            let state = StateFolder::new()?;
            let slot_of = SpinSlot { application: None, is_frozen: false, former_instances: 0, state };
            fleet.spins.push(Mutex::new(slot_of));
            fleet.start_application(slot)?;
        }
        fleet.functions.wake_at_once(settings.functions, 2)?;
        fleet.functions.await_idle()?;
        Ok(fleet)
    }

    /// Returns the number of native replica slots and of Spin application slots.
    pub fn sizes(&self) -> (usize, usize) {
        (self.natives.len(), self.spins.len())
    }

    /// Returns the target number of concurrent Lambda environments.
    pub fn wanted_functions(&self) -> usize {
        self.wanted_functions
    }

    /// Returns the minimum number of replicas that must converge at a checkpoint.
    pub fn wanted(&self) -> usize {
        self.natives.len() + self.spins.len() + self.wanted_functions
    }

    /// Locks and returns a native replica's slot.
    pub fn native(&self, slot: usize) -> MutexGuard<'_, NativeSlot> {
        self.natives[slot].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Locks and returns a Spin application's slot.
    pub fn spin(&self, slot: usize) -> MutexGuard<'_, SpinSlot> {
        self.spins[slot].lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a native replica with a new name in the empty `slot`.
    ///
    /// # Errors
    /// Fails if the node does not start serving.
    pub fn start_native(&self, slot: usize) -> Result<()> {
        self.start_native_by(slot, Command::new(program_file()?), &[])
    }

    /// Starts a native replica with additional arguments. `command` is `dayfly` or a wrapper that
    /// execs it.
    ///
    /// # Errors
    /// Fails if the node does not start serving.
    pub fn start_native_by(&self, slot: usize, command: Command, arguments: &[&str]) -> Result<()> {
        await_broker()?;
        let life = self.native_lives.fetch_add(1, Ordering::Relaxed);
        let name = format!("n{slot}-{life}");
        let retention = Settings::RETENTION_S.to_string();
        let usual = ["--retention", &retention, "--store-mib", STORE_MIB, "--log-mib", LOG_MIB];
        let of_run = ["--combine-above", &self.combine_above, "--trigger-hosts", &self.callee.address()];
        let arguments = [&usual[..], &of_run, arguments].concat();
        let node = Node::start_apart(command, &self.cluster, &name, &arguments)?;
        let generation = self.generation();
        if life == 0 {
            // The first node founds the cluster after finding no peers. Wait for that before
            // writing.
            node.await_ready()?;
            self.lay(node.url(), generation)?;
        }
        let denied = stock::ask_newcomer(node.url(), stock::keys(generation));
        *self.native(slot) = NativeSlot { node: Some(node), ..NativeSlot::default() };
        self.diary.tell(format!("{name} has started"));
        if let Some(Denial { names, status }) = denied? {
            let told = format!(
                "right after starting, it reported existing keys as missing: {}; status: {status}",
                names.join(", ")
            );
            self.diary.found(Kind::Denied, &name, told);
        }
        Ok(())
    }

    /// Returns the current generation. All keys of a generation are deleted before the next begins.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Relaxed)
    }

    /// Starts a new generation and writes its initial data. The previous one must have been
    /// deleted.
    ///
    /// # Errors
    /// Fails if the first native replica rejects the writes.
    pub fn begin(&self, generation: u64) -> Result<()> {
        self.generation.store(generation, Ordering::Relaxed);
        let first = self.native(0);
        self.lay(first.node.as_ref().context("the first native replica is never stopped")?.url(), generation)
    }

    fn lay(&self, url: &str, generation: u64) -> Result<()> {
        stock::lay(url, generation)?;
        self.shop.open(url, generation)?;
        views::define(url, generation)?;
        cases::define_view(url, generation)?;
        triggers::define(url, generation, &self.callee)
    }

    /// Records that a native replica exited with code 0, meaning that it published all its writes.
    pub fn has_ended_well(&self, name: &str) {
        self.ended_well.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned());
    }

    /// Starts a Spin application in the empty `slot`, reusing that slot's key-value store.
    ///
    /// # Errors
    /// Fails if the application does not start serving.
    pub fn start_application(&self, slot: usize) -> Result<()> {
        let broker = broker_url()?;
        let address = broker_address(&broker)?;
        let retention = Settings::RETENTION_S.to_string();
        let variables = [
            ("broker", broker.as_str()),
            ("broker_address", &address),
            ("cluster", &self.cluster),
            ("combine_above", &self.combine_above),
            ("retention", &retention),
            ("store_mib", STORE_MIB),
            ("log_mib", LOG_MIB),
            ("trigger_hosts", &self.callee.address()),
            ("trigger_address", &self.callee.address()),
        ];
        let mut place = self.spin(slot);
        // Low request limits make Spin run several instances and recycle them often.
        let keeping = ["--max-concurrent", "2", "--max-requests", "64"];
        let started = Application::start_with(application::Platform::Ours, &place.state, &variables, &keeping)?;
        place.application = Some(started);
        place.is_frozen = false;
        Ok(())
    }

    /// Returns the number of replicas started so far, by host.
    pub fn lives_begun(&self) -> BTreeMap<String, u64> {
        BTreeMap::from([
            ("native".to_owned(), self.native_lives.load(Ordering::Relaxed)),
            ("lambda".to_owned(), self.functions.standing().bill.cold_starts),
            ("spin".to_owned(), self.instances_started()),
        ])
    }

    /// Picks a random available replica of `host`, or `None` if there is none.
    pub fn pick(&self, host: Host, chance: &mut Chance) -> Option<Target> {
        let targets = self.targets(host);
        (!targets.is_empty()).then(|| targets[chance.below(targets.len() as u64) as usize].clone())
    }

    /// Returns all replicas of `host` that are running and not frozen.
    pub fn targets(&self, host: Host) -> Vec<Target> {
        match host {
            Host::Native => (0..self.natives.len()).filter_map(|slot| self.native_target(slot)).collect(),
            Host::Spin => (0..self.spins.len()).filter_map(|slot| self.spin_target(slot)).collect(),
            Host::Lambda => vec![Target::Function],
        }
    }

    /// Returns the frozen nodes and Spin applications. They accept connections, and handle the
    /// requests when they thaw.
    pub fn frozen_targets(&self) -> Vec<Target> {
        let nodes = self.natives.iter().enumerate().filter_map(|(slot, place)| {
            let place = place.try_lock().ok()?;
            let node = place.node.as_ref().filter(|_| place.frozen.is_some())?;
            let name = node.name().to_owned();
            Some(Target::Http { url: node.url().to_owned(), place: Place::Native { slot, name } })
        });
        let applications = self.spins.iter().enumerate().filter_map(|(slot, place)| {
            let place = place.try_lock().ok()?;
            let application = place.application.as_ref().filter(|_| place.is_frozen)?;
            Some(Target::Http { url: application.url().to_owned(), place: Place::Spin { slot } })
        });
        nodes.chain(applications).collect()
    }

    fn native_target(&self, slot: usize) -> Option<Target> {
        // Skip a locked slot, since a fault may be acting on it.
        let place = self.natives[slot].try_lock().ok()?;
        let node = place.node.as_ref().filter(|_| place.frozen.is_none())?;
        let name = node.name().to_owned();
        Some(Target::Http { url: node.url().to_owned(), place: Place::Native { slot, name } })
    }

    fn spin_target(&self, slot: usize) -> Option<Target> {
        let place = self.spins[slot].try_lock().ok()?;
        let application = place.application.as_ref().filter(|_| !place.is_frozen)?;
        Some(Target::Http { url: application.url().to_owned(), place: Place::Spin { slot } })
    }

    /// Sends a request to `target` with the default timeout.
    ///
    /// # Errors
    /// Fails if no response arrives in time.
    pub fn ask(&self, target: &Target, request: &Request) -> Result<Answer> {
        self.ask_within(PATIENCE, target, request)
    }

    /// Sends a request, and closes the connection after `timeout`. Lambda requests ignore the
    /// timeout.
    ///
    /// # Errors
    /// Fails if no response arrives in time.
    pub fn ask_within(&self, patience: Duration, target: &Target, request: &Request) -> Result<Answer> {
        let request = from_core(request);
        match target {
            Target::Http { url, .. } => Client::new(url)?.within(patience).ask(&request),
            Target::Function => self.functions.ask(&request),
        }
    }

    /// Returns whether an unconfirmed write that this replica applied must have survived.
    pub fn lives(&self, place: &Place) -> bool {
        match place {
            Place::Native { slot, name } => {
                let place = self.native(*slot);
                let lives = !place.overslept && place.node.as_ref().is_some_and(|node| node.name() == name);
                lives || self.ended_well.lock().unwrap_or_else(PoisonError::into_inner).contains(name)
            }
            Place::Spin { .. } => true,
            Place::Lambda => false,
        }
    }

    /// Returns the status of each running node, of one instance per Spin application, and of each
    /// Lambda environment.
    ///
    /// # Errors
    /// Fails if a replica does not return its status.
    pub fn statuses(&self) -> Result<Vec<Value>> {
        let request = Request { method: "GET".into(), path: "/v1/status".into(), ..Request::default() };
        let status = |target: &Target| -> Result<Value> {
            let answer = self.ask(target, &request)?;
            ensure!(answer.status == 200, "{target:?}: {} {}", answer.status, String::from_utf8_lossy(&answer.body));
            answer.json()
        };
        let of_http = [Host::Native, Host::Spin].map(|host| self.targets(host)).concat();
        let mut statuses = of_http.iter().map(status).collect::<Result<Vec<_>>>()?;
        let mut seen = BTreeSet::new();
        for _ in 0..STATUS_ROUNDS {
            // Wake all environments at once to replace reclaimed ones, which sequential requests
            // would not do.
            self.functions.await_idle()?;
            self.functions.wake_at_once(self.wanted_functions, 1)?;
            // Each request goes to the least recently used environment, so this loop visits them
            // all.
            for _ in 0..self.wanted_functions {
                self.functions.await_idle()?;
                let told = status(&Target::Function)?;
                if seen.len() < self.wanted_functions
                    && seen.insert(told["name"].as_str().context("no name")?.to_owned())
                {
                    statuses.push(told);
                }
            }
            if seen.len() == self.wanted_functions {
                break;
            }
        }
        Ok(statuses)
    }

    /// Returns the total number of Spin instances started.
    pub fn instances_started(&self) -> u64 {
        let of = |slot| {
            let place = self.spin(slot);
            let stats = place.application.as_ref().and_then(|application| application.stats().ok());
            place.former_instances + stats.map_or(0, |stats| stats["started"].as_u64().unwrap_or(0))
        };
        (0..self.spins.len()).map(of).sum()
    }
}

/// Waits until the broker accepts connections. A replica exits at once without a broker, and each
/// attempt to start one costs seconds of CPU time.
fn await_broker() -> Result<()> {
    let (address, until) = (broker_address(&broker_url()?)?, Instant::now() + BROKER_PATIENCE);
    while TcpStream::connect(&address).is_err() && Instant::now() < until {
        thread::sleep(BROKER_POLL);
    }
    Ok(())
}
