//! The lifecycle of an instance's replica. It is started by the first request, stays awake while
//! there are requests, and shuts down gracefully before Spin drops the instance. A request that
//! arrives after the shutdown wakes it again.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dayfly_amqp::session::{BrokerAddress, BrokerAddresses};
use dayfly_amqp::{Names, Refusal, Secret};
use dayfly_common::storage::{KeyValueCheckpoints, LoadedValues, SavedParts};
use dayfly_driver::Watch;
use spin_sdk::wit_bindgen::spawn;

use super::bindings::dayfly::replica::lifecycle::{self, Config};
use super::bindings::dayfly::replica::{access, calls, checkpoint, folding, idempotency, journal};
use super::broker::describe;
use super::clock::{Poller, now, now_ms, random, sleep_ms};
use super::host::{HostState, ReplicaInfo, SpinHost};
use super::log::log_line;
use super::policy::driver;
use super::response::{SpinResponse, check_cluster_keys, no_replica};
use super::values::{SpinValues, to_storage_parts};
use crate::settings::SpinSettings;

/// How long a new replica waits for a peer to serve its bootstrap, in milliseconds, if the broker
/// has not reported whether one is connected.
const BOOTSTRAP_MS: u32 = 1_000;
/// Assumed maximum clock skew between replicas, in milliseconds.
const SKEW_MS: u64 = 2_000;
/// How long a shutdown keeps trying to send unconfirmed writes to the broker. The time is short
/// because the writes are already in the key-value store, and Spin may drop the instance at any
/// moment.
const SEND_MAX: Duration = Duration::from_secs(5);
/// How long pending triggers can keep an idle instance awake, in milliseconds: enough for a webhook
/// call and one retry.
const TRIGGERS_MAX_MS: u64 = 30_000;

impl SpinHost {
    /// Returns the settings. The first call reads them, and passes the access token keys, the
    /// encryption keys and the allowed webhook hosts to the component.
    pub async fn settings(&self) -> Result<&SpinSettings, SpinResponse> {
        if let Some(known) = self.settings.get() {
            return Ok(known);
        }
        let read = read_settings().await.map_err(|reason| no_replica(&reason))?;
        // A concurrent request may have initialised the settings during the await.
        if self.settings.get().is_none() {
            let [token_keys, cluster_keys] =
                [&read.token_keys, &read.cluster_keys].map(|it| it.as_ref().map(Secret::expose));
            access::set_keys(&read.shared.cluster, token_keys, cluster_keys).map_err(|reason| no_replica(&reason))?;
            if let Some(hosts) = &read.trigger_hosts {
                calls::allow(hosts).map_err(|reason| no_replica(&format!("the variable trigger_hosts: {reason}")))?;
            }
        }
        Ok(self.settings.get_or_init(|| read))
    }

    /// Starts or wakes the replica if necessary, and waits until it can serve requests.
    ///
    /// # Errors
    /// Returns the error response to send if no replica is available.
    pub async fn ensure_awake(self: &Rc<Self>) -> Result<(), SpinResponse> {
        self.wait_until(|state| !state.is_starting).await;
        check_cluster_keys()?;
        if self.state.borrow().replica.is_none() {
            self.start().await?;
        }
        if !std::mem::replace(&mut self.state.borrow_mut().has_timer_task, true) {
            spawn(run_timers(TimerTaskGuard(Rc::clone(self))));
        }
        // If the replica is shutting down, make the shutdown finish quickly so that the replica can
        // be woken again.
        self.state.borrow_mut().driver.hurry(now());
        self.wait_until(|state| !state.driver.is_leaving() && !state.in_exclusive_task).await;
        if self.state.borrow().driver.is_frozen() {
            self.state.borrow_mut().driver.wake(None, now());
        }
        self.run_tasks();
        self.wait_until(HostState::is_ready).await;
        // The broker must confirm writes, so connect before serving the request. Skip this if the
        // last connection attempt failed.
        let (is_connected, last_connect_failed) = {
            let state = self.state.borrow();
            (state.driver.is_linked(), state.connect_failure.is_some())
        };
        if !is_connected
            && !last_connect_failed
            && let Err(refused @ Refusal::Refused(_)) = self.connect_to_broker().await
        {
            return Err(no_replica(&describe(&refused)));
        }
        Ok(())
    }

    /// Connects to the broker and starts the replica from the stored state.
    async fn start(self: &Rc<Self>) -> Result<(), SpinResponse> {
        self.state.borrow_mut().is_starting = true;
        let starting = StartGuard(Rc::clone(self));
        let started_ms = now_ms();
        let settings = self.settings().await?.clone();
        let addresses = BrokerAddresses::read(&settings.broker, random(), BrokerAddress::read);
        let addresses = addresses.map_err(|reason| no_replica(&reason))?.into();
        let names = Names::new(&settings.shared.cluster).map_err(|reason| no_replica(&reason))?;
        let name = format!("spin-{:016x}", random());
        let values = SpinValues::open().await.map_err(|reason| no_replica(&reason))?;
        let checkpoints = KeyValueCheckpoints::new(values, &settings.shared.cluster, &name);
        {
            let mut state = self.state.borrow_mut();
            state.replica = Some(Rc::new(ReplicaInfo { name, settings, addresses, names, checkpoints, started_ms }));
            state.driver = driver();
        }

        let bootstrap_peers = match self.connect_to_broker().await {
            Ok(()) => self.state.borrow().connection.as_ref().map(|link| link.bootstrap_peers),
            Err(Refusal::Unreachable(_)) => None,
            Err(refused @ Refusal::Refused(_)) => return Err(no_replica(&describe(&refused))),
        };
        let replica = self.replica();
        // Load the stored state only after the replica's broker queue exists, so that no write is
        // missed: earlier writes are in the key-value store, and later ones arrive in the queue.
        let loaded = replica.checkpoints.load().await.map_err(|reason| no_replica(&reason))?;
        let config = config(&replica, bootstrap_peers);
        if replica.settings.shared.hold_folding {
            folding::hold();
        }
        let (window_ms, budget_bytes) = (
            replica.settings.shared.idempotency_ms,
            replica.settings.shared.idempotency_bytes.unwrap_or(replica.settings.shared.store_bytes),
        );
        idempotency::set_limits(window_ms, Some(budget_bytes)).map_err(|reason| no_replica(&reason))?;
        let started = lifecycle::start(&config).map_err(|reason| no_replica(&reason))?;
        self.apply_effects(started.effects);
        self.merge_loaded(loaded);
        journal::reset();
        check_cluster_keys()?;
        {
            let mut state = self.state.borrow_mut();
            state.is_started = true;
            state.driver.begin(now());
        }
        starting.succeeded();
        self.process_events();
        Ok(())
    }

    /// Merges state loaded from the key-value store into the component.
    fn merge_loaded(&self, loaded: LoadedValues) {
        let replica = self.replica();
        for key in &loaded.broken {
            log_line(&format!("skipped the stored value {key}, which is corrupt"));
        }
        self.load_chunks(&loaded.parts);
        // The next checkpoint stores the changes made after the state version recorded here. At
        // startup, that is the current version. A replica that is already running may have unsaved
        // changes, so it records version 0 to store everything.
        let is_started = self.state.borrow().is_started;
        replica.checkpoints.note_version(if is_started { 0 } else { checkpoint::save(u64::MAX).version });
        self.load_chunks(&loaded.deltas);
        if !loaded.writes.is_empty() {
            self.apply_effects(checkpoint::replay(&loaded.writes, false));
        }
        match access::needs_resealing() {
            Ok(false) => {}
            Ok(true) => {
                replica.checkpoints.replace_all();
                self.state.borrow_mut().needs_checkpoint = true;
            }
            Err(_) => replica.checkpoints.preserve_all(),
        }
    }

    /// Merges encoded pieces of state (chunks) into the component. Each is paired with its key in
    /// the key-value store.
    fn load_chunks(&self, chunks: &[(String, Vec<u8>)]) {
        for (key, chunk) in chunks {
            match checkpoint::load(chunk) {
                Ok(effects) => self.apply_effects(effects),
                Err(reason) => {
                    self.replica().checkpoints.preserve(key);
                    log_line(&format!("skipped part of the stored value {key}: {reason}"));
                }
            }
        }
    }

    /// Reloads the state from the key-value store. The component drops its state, and needs this
    /// reload, after a pause longer than the cluster waits for a silent replica (the `retention`
    /// setting).
    pub async fn load(&self) {
        // Store the queued changes first. The component has dropped its state, so it can get them
        // back only from the store. A failure can be ignored: it is logged, and the clients that
        // made the changes have received an error.
        let _ = self.store_backlog().await;
        let replica = self.replica();
        match replica.checkpoints.load().await {
            Ok(loaded) => self.merge_loaded(loaded),
            // A failed load is only logged, because the data can still be recovered from peers or
            // by the next instance.
            Err(reason) => {
                replica.checkpoints.note_version(0);
                log_line(&reason);
            }
        }
        self.state.borrow_mut().awaits_reload = false;
    }

    /// Rereads the key-value store after a broker outage. An instance that exited during the outage
    /// left its writes only in the store, where they would stay unseen until a new instance starts.
    fn catch_up_after_outage(self: &Rc<Self>) {
        let mut state = self.state.borrow_mut();
        let is_over = state.driver.is_linked() && !state.is_blocked && state.is_ready() && state.driver.is_complete();
        if is_over && std::mem::take(&mut state.had_outage) {
            let host = Rc::clone(self);
            spawn(async move { host.join_stored().await.unwrap_or_else(|reason| log_line(&reason)) });
        }
    }

    async fn join_stored(&self) -> Result<(), String> {
        let replica = self.replica();
        // Compaction may delete any value that was loaded through the same `KeyValueCheckpoints`.
        // Load through a temporary one, so that this instance does not delete values stored by
        // instances that are still running.
        let loaded =
            KeyValueCheckpoints::new(SpinValues::open().await?, &replica.settings.shared.cluster, &replica.name)
                .load()
                .await?;
        // Silently skip chunks that the component rejects. Every instance already logs such chunks
        // when it starts.
        let chunks = loaded.parts.iter().chain(&loaded.deltas);
        chunks.filter_map(|(_, chunk)| checkpoint::load(chunk).ok()).for_each(|effects| self.apply_effects(effects));
        self.apply_effects(checkpoint::replay(&loaded.writes, false));
        let awake_until_ms =
            Some(self.state.borrow()).filter(|it| it.is_ready()).and_then(|it| it.driver.awake_until_ms());
        if let Some(until_ms) = awake_until_ms {
            // Call `wake` again to send a heartbeat with the new state digest, which prompts peers
            // to fetch the data that was just loaded.
            self.apply_effects(lifecycle::wake(until_ms));
            self.flush();
        }
        Ok(())
    }

    /// Returns whether a checkpoint is due, because the key-value store may lack changes from peers
    /// or contains data of garbage-collected writers.
    pub fn is_store_outdated(&self) -> bool {
        self.state.borrow().needs_checkpoint || self.replica().checkpoints.has_retired(folding::retired)
    }

    /// Stores a checkpoint unless another task is already storing one. Returns `false` only if this
    /// call's attempt fails.
    pub async fn try_checkpoint(&self) -> bool {
        let is_checkpointing = self.state.borrow().is_checkpointing;
        is_checkpointing || self.checkpoint().await.inspect_err(|reason| log_line(reason)).is_ok()
    }

    /// Stores a checkpoint of the current state, which replaces the stored deltas.
    ///
    /// # Errors
    /// Fails if the store returns an error, or if the component has dropped its state and not
    /// reloaded it yet.
    pub async fn checkpoint(&self) -> Result<(), String> {
        let poller = Poller::start();
        while std::mem::replace(&mut self.state.borrow_mut().is_checkpointing, true) {
            poller.pause().await;
        }
        let _guard = CheckpointGuard(self);
        if self.state.borrow().awaits_reload {
            return Err("the replica has not yet reloaded its state after a long freeze".to_owned());
        }
        self.state.borrow_mut().needs_checkpoint = false;
        let save = |since| {
            let saved = checkpoint::save(since);
            SavedParts { version: saved.version, parts: to_storage_parts(saved.parts) }
        };
        let result = self.replica().checkpoints.bundle(save, folding::retired).await;
        self.state.borrow_mut().needs_checkpoint |= result.is_err();
        result.map(drop)
    }
}

/// Reads the settings from Spin's application variables.
async fn read_settings() -> Result<SpinSettings, String> {
    let mut values = BTreeMap::new();
    for name in crate::settings::variables() {
        match spin_sdk::variables::get(&name).await {
            Ok(value) => drop(values.insert(name, value)),
            Err(spin_sdk::variables::Error::Undefined(_)) => {}
            Err(error) => return Err(format!("the variable {name} cannot be read: {error:?}")),
        }
    }
    SpinSettings::read(|name| values.get(name).cloned())
}

/// Builds the component's configuration, given the number of peers that can serve a bootstrap
/// (`None` if unknown).
fn config(replica: &ReplicaInfo, bootstrap_peers: Option<u32>) -> Config {
    let settings = &replica.settings;
    let bootstrap_ms = match bootstrap_peers {
        // No peer can supply the database, so set the bootstrap timeout to 0, which skips the
        // bootstrap. If the broker keeps a log of past writes, use 1 ms instead, because replaying
        // that log is part of the bootstrap.
        Some(0) => u32::from(settings.shared.log_bytes > 0),
        Some(_) => dayfly_driver::SERVED_MS,
        None => BOOTSTRAP_MS,
    };
    Config {
        cluster: settings.shared.cluster.clone(),
        name: Some(replica.name.clone()),
        host: "spin".to_owned(),
        region: settings.region.clone(),
        zone: settings.zone.clone(),
        component_hash: settings.component_hash.clone(),
        frame_bytes: settings.shared.frame_bytes,
        retention_ms: settings.shared.retention_ms,
        skew_ms: SKEW_MS,
        burst_ms: settings.shared.burst_ms,
        repair_bytes: settings.shared.repair_bytes,
        bootstrap_ms,
        store_bytes: settings.shared.store_bytes,
        combine_above: settings.shared.combine_above,
        combine_ms: settings.shared.combine_ms,
        log_bytes: settings.shared.log_bytes,
    }
}

/// Background task that services timers. Shuts the replica down once the instance is idle, and then
/// exits.
async fn run_timers(guard: TimerTaskGuard) {
    let host = &guard.0;
    let mut stall_detector = Watch::new(now());
    loop {
        let wait_ms = host.until_due_ms();
        stall_detector.expect(Duration::from_millis(wait_ms), now());
        sleep_ms(wait_ms).await;
        if stall_detector.gap(now()).is_some() {
            // The instance was paused, so the broker connection may be dead. Dropping it is safe,
            // because the broker redelivers unacknowledged messages on the next connection.
            host.state.borrow_mut().drop_connection();
        }
        if let Some(link) = &mut host.state.borrow_mut().connection {
            link.session.tick(now_ms());
        }
        host.check_confirms();
        // Process session events here too: a heartbeat timeout produces no input that would wake
        // the reader task.
        host.process_events();
        host.log_blocked_state();
        host.catch_up_after_outage();
        if host.store_backlog().await.is_ok() && host.replica().checkpoints.has_many_writes() {
            host.try_checkpoint().await;
        }
        let idle_max_ms = host.replica().settings.idle_ms;
        let idle_ms = now_ms().saturating_sub(host.state.borrow().idle_since_ms);
        let is_in_use = host.state.borrow().active_requests > 0 || idle_ms < idle_max_ms;
        if is_in_use || idle_ms < idle_max_ms + TRIGGERS_MAX_MS && host.has_trigger_work() {
            continue;
        }
        let mut state = host.state.borrow_mut();
        if state.driver.is_frozen() && !state.in_exclusive_task {
            return;
        }
        if state.is_ready() {
            state.driver.leave(SEND_MAX, now());
        }
    }
}

/// Guard that marks the replica as starting. If the start fails or is cancelled, it resets the
/// state so that the next request tries again.
struct StartGuard(Rc<SpinHost>);

impl StartGuard {
    fn succeeded(self) {
        self.0.state.borrow_mut().is_starting = false;
    }
}

impl Drop for StartGuard {
    fn drop(&mut self) {
        let mut state = self.0.state.borrow_mut();
        if std::mem::take(&mut state.is_starting) {
            state.replica = None;
            state.connection = None;
        }
    }
}

/// Guard for the timer task. If the task is cancelled, the next request spawns a new one.
struct TimerTaskGuard(Rc<SpinHost>);

impl Drop for TimerTaskGuard {
    fn drop(&mut self) {
        self.0.state.borrow_mut().has_timer_task = false;
    }
}

struct CheckpointGuard<'a>(&'a SpinHost);

impl Drop for CheckpointGuard<'_> {
    fn drop(&mut self) {
        self.0.state.borrow_mut().is_checkpointing = false;
    }
}
