//! Starts the replica of an instance that runs on demand, and makes it leave when it is idle.

mod wake;

use std::time::Duration;

use dayfly_amqp::Refusal;
use dayfly_amqp::session::{HINTS, LinkSettings};
use dayfly_common::http::HostError;
use dayfly_common::settings::table;
use dayfly_common::short::has_urgent_work;
use dayfly_driver::{BOOTSTRAP_MS, BootstrapFallback, Driver, EAGER_WAIT, Policy, SETTLE_MAX};

use crate::clock::{now, steady, steady_ms};
use crate::mode::ProcessMode;
use crate::replica::shared_store;
use crate::runtime::{HostRuntime, PendingOperation, RuntimeDriverTypes};
use crate::settings::RuntimeSettings;
use crate::state::lifecycle::RuntimePhase;

/// Peers count a dropped instance as awake until this period ends.
const AWAKE_SECONDS: f64 = 3.0;
/// How many writes may wait for a broker that is away. Spin passes an instance 16 requests at a
/// time, and the rest must stay free for reads.
const WAITING_MAX: usize = 8;
/// How long the first request waits for each step of the handshake.
const SETUP_MS: u64 = 2_000;
/// How long an idle replica keeps trying to send its writes. They are in the store already.
const SEND_MAX: Duration = Duration::from_secs(5);
/// How long unfinished work can keep an idle replica awake: enough for two webhook calls.
const WORK_MAX: Duration = Duration::from_secs(30);
/// How often an idle replica checks whether that work has finished.
const WORK_CHECK: Duration = Duration::from_millis(50);
/// How often a bootstrapping replica checks that a peer can still serve it.
const RECOUNT_EVERY: Duration = Duration::from_millis(200);

#[derive(Default)]
pub struct OnDemandInstance {
    /// When the first connection attempt fails unless the broker has replied.
    reply_by: Option<Duration>,
    idle: Option<IdleTimer>,
    /// When a bootstrapping replica next counts the peers that can serve it.
    recount_at: Option<Duration>,
}

#[derive(Clone, Copy)]
struct IdleTimer {
    leaves_at: Duration,
    /// When the replica leaves despite unfinished work.
    at_latest: Duration,
}

impl OnDemandInstance {
    pub fn due(&self, is_unused: bool) -> Option<Duration> {
        let leaves_at = self.idle.filter(|_| is_unused).map(|idle| idle.leaves_at);
        [self.reply_by, leaves_at, self.recount_at].into_iter().flatten().min()
    }
}

pub fn new_driver(settings: &RuntimeSettings) -> Driver<RuntimeDriverTypes> {
    // An instance has little time to leave, and its write batches end with its deltas.
    let policy = Policy { settle: SETTLE_MAX / 4, prompt: false, ..settings.policy(AWAKE_SECONDS) };
    let mut driver = Driver::new(policy, now());
    driver.limit_waiting(WAITING_MAX);
    driver.reconnect_eagerly();
    driver
}

pub fn adapt_link(link: LinkSettings) -> LinkSettings {
    LinkSettings {
        // Spin drops instances without notice, and each abandoned inbox would slow every write.
        has_exclusive_inbox: true,
        hints: HINTS,
        setup_ms: Some(SETUP_MS),
        ..link
    }
}

impl HostRuntime {
    pub(crate) fn advance_on_demand(&mut self) -> bool {
        self.recount_servers();
        self.connect_for_request() || self.give_up_silent_broker() || self.leave_if_idle()
    }

    fn connect_for_request(&mut self) -> bool {
        let is_due = self.lifecycle.phase == RuntimePhase::Idle
            && self.requests.arrived.iter().any(|id| self.requests.open.contains_key(id));
        if is_due {
            (self.lifecycle.phase, self.lifecycle.began) = (RuntimePhase::Connecting, steady());
            self.link.connect();
            if let ProcessMode::OnDemand(instance) = &mut self.mode {
                instance.reply_by = Some(steady() + EAGER_WAIT);
            }
        }
        is_due
    }

    /// Ends a first connection attempt that has had no reply, and returns whether it has.
    fn give_up_silent_broker(&mut self) -> bool {
        let ProcessMode::OnDemand(instance) = &mut self.mode else { return false };
        let is_silent = self.storage.shared().is_some_and(|store| store.missed.heard_at() < self.lifecycle.began);
        if !is_silent || self.lifecycle.phase != RuntimePhase::Connecting {
            instance.reply_by = None;
        }
        let (Some(_), Some(link)) = (instance.reply_by.take_if(|at| *at <= steady()), self.link.remote()) else {
            return false;
        };
        let address = link.settings().addresses.current().to_string();
        link.fail(Refusal::too_slow(&address, EAGER_WAIT.as_millis()), steady_ms());
        true
    }

    /// Starts the replica only after the load. It can start only once, and the next request must be
    /// able to try again.
    pub(crate) fn start_on_demand(&mut self, servers: u32) {
        self.start_after_load(self.settings.bootstrap_ms(servers, BootstrapFallback::SharedStore));
    }

    pub(crate) fn fail_on_demand_connection(&mut self, reason: String, is_transient: bool) {
        if is_transient && self.storage.is_enabled() && !self.lifecycle.is_leaving {
            self.record_unlinked(reason);
            self.start_after_load(BOOTSTRAP_MS);
        } else {
            self.abandon_start(&format!("cannot connect to the broker: {reason}"));
        }
    }

    /// Abandons a start before the replica exists. The next request tries again.
    pub(crate) fn abandon_start(&mut self, reason: &str) {
        self.log("error", reason);
        self.link.remote().into_iter().for_each(|link| link.abort());
        (self.lifecycle.phase, self.link_error) = (RuntimePhase::Idle, None);
        self.driver = self.settings.new_driver();
        self.storage = self.settings.new_storage();
        while let Some((&id, _)) = self.requests.open.first_key_value() {
            self.respond(id, HostError::no_replica(reason));
        }
    }

    /// Counts the peers that can serve the bootstrap again, since Spin drops them without notice.
    fn recount_servers(&mut self) {
        let is_bootstrapping = self.is_serving() && self.driver.is_linked() && !self.driver.is_complete();
        let ProcessMode::OnDemand(OnDemandInstance { recount_at, .. }) = &mut self.mode else { return };
        if !(is_bootstrapping && self.storage.is_enabled()) {
            *recount_at = None;
        } else if *recount_at.get_or_insert_with(|| steady() + RECOUNT_EVERY) <= steady() {
            *recount_at = Some(steady() + RECOUNT_EVERY);
            self.link.remote().into_iter().for_each(|link| link.count_servers());
        }
    }

    pub(crate) fn note_servers(&mut self, count: u32) {
        if count == 0 && self.is_serving() {
            self.take(shared_store::end_search());
        }
    }

    pub(crate) fn restart_idle_timer(&mut self) {
        let ProcessMode::OnDemand(instance) = &mut self.mode else { return };
        let Some(idle_ms) = self.settings.values.number_given(&table::IDLE_MS) else { return };
        // Requests that arrive during a standby reach the instance only afterwards.
        let standby = self.storage.shared().and_then(|store| store.siblings.turns.standby_left(steady()));
        let leaves_at =
            steady() + Duration::from_millis(idle_ms).max(standby.map_or(Duration::ZERO, |it| it + WORK_CHECK));
        instance.idle = Some(IdleTimer { leaves_at, at_latest: leaves_at + WORK_MAX });
    }

    /// Returns whether the replica is running without a request.
    pub(crate) fn is_unused(&self) -> bool {
        self.requests.open.is_empty() && !self.requests.has_unserved() && self.is_serving()
    }

    /// Begins to leave the cluster if the replica is idle, and returns whether it has.
    fn leave_if_idle(&mut self) -> bool {
        let is_unused = self.is_unused();
        let ProcessMode::OnDemand(instance) = &mut self.mode else { return false };
        let Some(idle) = instance.idle.take_if(|idle| is_unused && idle.leaves_at <= steady()) else { return false };
        let stays = steady() < idle.at_latest && self.has_unfinished_work();
        if !stays {
            self.driver.leave(SEND_MAX, now());
        } else if let ProcessMode::OnDemand(instance) = &mut self.mode {
            instance.idle = Some(IdleTimer { leaves_at: steady() + WORK_CHECK, ..idle });
        }
        !stays
    }

    fn has_unfinished_work(&mut self) -> bool {
        self.operations.values().any(PendingOperation::is_for_call)
            || self.driver.is_compacting()
            || self.storage.saves().is_some_and(|saves| saves.compaction.is_active())
            || (!self.driver.is_quiet() && has_urgent_work(&self.status()))
    }

    pub(crate) fn warn_of_unsent_writes(&mut self) {
        if let unsent @ 1.. = self.driver.unsent_writes() {
            let saved = if self.storage.is_enabled() { "are saved but " } else { "" };
            self.log("warn", format!("{unsent} writes {saved}have not been sent to the broker"));
        }
    }

    /// Returns whether requests would wait for the store or fail. Waits for the broker do not
    /// count, because they have their own timeouts.
    pub fn is_stalled(&self) -> bool {
        self.storage.is_loading() || self.lifecycle.phase > RuntimePhase::Running
    }
}
