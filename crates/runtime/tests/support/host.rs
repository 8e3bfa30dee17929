//! Runs a lone replica with a directory. Time passes only while it has nothing to do.

use std::collections::{BTreeMap, VecDeque};
use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dayfly_common::Rng;
use dayfly_common::settings::{EMBEDDED, SettingOrigin, SettingValues};
use dayfly_engine::{Limits, Runtime, VirtualClock, VirtualWorld};
use dayfly_runtime::replica::Request;
use dayfly_runtime::wit::{Caller, Command, Response, Transport};
use dayfly_runtime::{ClockSource, CredentialSource, HostPlatform, HostRuntime, ProcessModel, RuntimeSettings};
use serde_json::Value;

use super::disk::Disk;

const START_MS: u64 = 1_800_000_000_000;
const RESPONSE_TIMEOUT_MS: u64 = 600_000;

static COMPONENT: LazyLock<Runtime> = LazyLock::new(|| {
    Runtime::new(dayfly_embed::COMPONENT, Limits { instances: 32, ..Limits::default() }).expect("it compiles")
});

struct Clocks(VirtualClock, Rng);

impl ClockSource for Clocks {
    fn steady(&self) -> Duration {
        self.wall()
    }

    fn wall(&self) -> Duration {
        Duration::from_millis(self.0.now_ms())
    }

    fn random(&mut self) -> u64 {
        self.1.next_u64()
    }
}

pub struct Host {
    pub disk: Disk,
    pub responses: BTreeMap<u32, Response>,
    /// Whether `store-*` commands are left unfinished.
    pub is_disk_stalled: bool,
    runtime: HostRuntime,
    clock: VirtualClock,
    operations: VecDeque<Command>,
    requests: u32,
}

impl Host {
    pub fn start() -> Self {
        Self::start_at(START_MS, Disk::default())
    }

    /// Returns the host that would start if this one were killed now.
    pub fn successor(&self) -> Self {
        let mut disk = self.disk.clone();
        disk.free_bytes = None;
        Self::start_at(self.now_ms() + 1_000, disk)
    }

    fn start_at(now_ms: u64, disk: Disk) -> Self {
        // Replicas that share a disk must not get the same name or writer id.
        static SEEDS: AtomicU64 = AtomicU64::new(1);
        let (clock, seed) = (VirtualClock::at_ms(now_ms), SEEDS.fetch_add(2, Ordering::Relaxed));
        let instance = COMPONENT.instantiate(VirtualWorld::new(clock.clone(), seed)).expect("a slot is free");
        let clocks = Clocks(clock.clone(), Rng::new(seed + 1));
        let runtime = HostRuntime::new(settings(), instance, clocks).expect("it starts");
        let (responses, operations) = Default::default();
        let mut host = Self { disk, responses, is_disk_stalled: false, runtime, clock, operations, requests: 0 };
        let status = host.call("GET", "/v1/keys", "");
        assert_eq!(status.status, 200, "{status:?}");
        host
    }

    pub fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Passes on a request without a poll, and returns its id.
    pub fn send(&mut self, request: Request) -> u32 {
        self.requests += 1;
        let response = self.runtime.request(self.requests, Caller::Trusted, request);
        self.responses.extend(response.map(|response| (response.id, response)));
        self.requests
    }

    pub fn post(&mut self, target: &str, body: &str) -> u32 {
        self.send(dayfly_runtime::request("POST".to_owned(), target.to_owned(), body.into()))
    }

    pub fn call(&mut self, method: &str, target: &str, body: &str) -> Response {
        let id = self.send(dayfly_runtime::request(method.to_owned(), target.to_owned(), body.into()));
        self.wait_for(id)
    }

    /// Returns the value of a key, or null if it does not exist.
    pub fn value(&mut self, target: &str) -> Value {
        let response = self.call("GET", target, "");
        assert!(matches!(response.status, 200 | 404), "{response:?}");
        serde_json::from_str::<Value>(&response.body).expect("the body is JSON")["value"].clone()
    }

    pub fn wait_for(&mut self, id: u32) -> Response {
        let deadline_ms = self.now_ms() + RESPONSE_TIMEOUT_MS;
        loop {
            if let Some(response) = self.responses.remove(&id) {
                return response;
            }
            assert!(self.now_ms() < deadline_ms, "request {id} got no response");
            self.step(deadline_ms);
        }
    }

    pub fn run_for(&mut self, ms: u64) {
        let deadline_ms = self.now_ms() + ms;
        while self.now_ms() < deadline_ms {
            self.step(deadline_ms);
        }
    }

    /// Polls once. Then finishes one operation, or waits for the timer if nothing has happened.
    pub fn step(&mut self, deadline_ms: u64) {
        let turn = self.runtime.poll();
        let is_idle = turn.commands.is_empty();
        turn.commands.into_iter().for_each(|command| self.note(command));
        if let Some(operation) = self.operations.pop_front_if(|_| !self.is_disk_stalled) {
            let (id, outcome) = self.disk.perform(operation);
            self.runtime.complete(id, outcome);
        } else if is_idle {
            let due_ms = turn.timeout_ms.map_or(deadline_ms, |ms| self.now_ms() + u64::from(ms.max(1)));
            self.clock.set_ms(due_ms.min(deadline_ms));
        }
    }

    fn note(&mut self, command: Command) {
        match command {
            Command::Respond(response) => drop(self.responses.insert(response.id, response)),
            Command::Log(_) | Command::Started | Command::Ready => {}
            operation => self.operations.push_back(operation),
        }
    }
}

fn settings() -> RuntimeSettings {
    let given = |name: &str| (name == "data").then(|| ("data".to_owned(), SettingOrigin::Variable(name.to_owned())));
    let platform = HostPlatform {
        host: "test".to_owned(),
        component_hash: COMPONENT.component_hash().to_owned(),
        process: ProcessModel::Continuous,
        transport: Transport::Socket,
        region: None,
        credentials: CredentialSource::find(|_| None),
        bucket_variables: BTreeMap::new(),
    };
    RuntimeSettings::new(SettingValues::read(EMBEDDED, given).expect("they are valid"), platform).expect("they agree")
}
