//! What the tasks of an instance share, and how a request is answered.

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;

use dayfly_amqp::session::Address;
use dayfly_amqp::{Names, Refusal};
use dayfly_driver::{Disclosure, Driver};
use dayfly_host::storage::{Backlog, Shelf};

use super::answer::{Answer, check_cluster_keys, no_replica, not_stored, unconfirmed};
use super::bindings::dayfly::replica::outbox::Verdict;
use super::bindings::dayfly::replica::{api, bursts};
use super::clock::{now_ms, pause};
use super::connection::BrokerConnection;
use super::log::tell;
use super::policy::{Guest, driver};
use super::values::SpinValues;
use super::writes::{Write, Writes};
use crate::settings::{Confirm, Settings};

/// How long the store and the broker have to take a write, in milliseconds.
pub const CONFIRM_MS: u64 = 10_000;

/// An instance: a replica of its own, which is started by the first request.
#[derive(Default)]
pub struct Host {
    pub state: RefCell<State>,
    /// Read by the first request.
    pub settings: OnceCell<Settings>,
}

/// What does not change any more once the replica has been started.
pub struct Replica {
    pub name: String,
    pub settings: Settings,
    pub address: Address,
    pub names: Names,
    pub shelf: Shelf<SpinValues>,
    pub started_ms: u64,
}

/// What the tasks of an instance share.
pub struct State {
    pub driver: Driver<Guest>,
    pub replica: Option<Rc<Replica>>,
    /// The component has been started, and has what was stored.
    pub has_begun: bool,
    /// A task starts the replica.
    pub is_starting: bool,
    /// A task does what is due by time.
    pub is_tended: bool,
    /// A task does what has to be over before the driver is asked for more.
    pub is_on_errand: bool,
    /// A task stores what has changed.
    pub is_bundling: bool,
    /// How many requests are being answered or linger.
    pub active: usize,
    /// When the last of them ended.
    pub idle_since_ms: u64,
    /// How many calls of triggers are under way.
    pub calls: usize,
    /// How long it took to be complete.
    pub filled_ms: Option<u64>,
    pub writes: Writes,
    pub backlog: Backlog,
    /// Only one task stores at a time, or a later delta could outlive an earlier one.
    pub is_storing: bool,
    /// How often storing has failed, and the last reason.
    pub store_failures: (u64, String),
    /// The component has dropped its state after a long freeze and has not reloaded it yet.
    pub awaits_reload: bool,
    pub link: Option<BrokerConnection>,
    pub is_connecting: bool,
    /// The last attempt to make a link failed.
    pub is_away: bool,
    /// The broker takes no messages, which the log has been told.
    pub is_blocked: bool,
    /// The broker was away or blocked since the store was last read.
    pub had_outage: bool,
    /// How many links there were.
    pub links: u64,
    /// Why the last link ended.
    pub trouble: Option<Refusal>,
    /// Something has come from other replicas since the state was last stored.
    pub has_heard: bool,
}

impl Default for State {
    fn default() -> Self {
        Self {
            driver: driver(),
            replica: None,
            has_begun: false,
            is_starting: false,
            is_tended: false,
            is_on_errand: false,
            is_bundling: false,
            active: 0,
            idle_since_ms: 0,
            calls: 0,
            filled_ms: None,
            writes: Writes::default(),
            backlog: Backlog::default(),
            is_storing: false,
            store_failures: Default::default(),
            awaits_reload: false,
            link: None,
            is_connecting: false,
            is_away: false,
            is_blocked: false,
            had_outage: false,
            links: 0,
            trouble: None,
            has_heard: false,
        }
    }
}

impl State {
    /// Fails all tasks that wait for the store. The changes are retried later.
    pub fn fail_storing(&mut self, reason: String) {
        if reason != self.store_failures.1 {
            tell(&reason);
        }
        self.store_failures = (self.store_failures.0 + 1, reason);
    }

    /// The replica is awake, and answers.
    pub fn is_ready(&self) -> bool {
        self.driver.is_awake() && !self.driver.is_waking() && !self.is_on_errand
    }
}

impl Host {
    /// The replica; only where it has been started.
    pub fn replica(&self) -> Rc<Replica> {
        Rc::clone(self.state.borrow().replica.as_ref().expect("it has been started"))
    }

    /// Waits until something holds that other tasks, or time, bring about.
    pub async fn until(self: &Rc<Self>, holds: impl Fn(&State) -> bool) {
        self.until_within(u64::MAX, holds).await;
    }

    /// The same, so many milliseconds at most.
    pub async fn until_within(self: &Rc<Self>, ms: u64, holds: impl Fn(&State) -> bool) {
        let until_ms = now_ms().saturating_add(ms);
        while !holds(&self.state.borrow()) && now_ms() < until_ms {
            pause(1).await;
            self.tick();
        }
    }

    /// Answers a request of the HTTP API.
    pub async fn answer(self: &Rc<Self>, request: &api::Request) -> Answer {
        let _busy = Busy::new(self);
        if let Err(refused) = self.begin().await {
            return refused;
        }
        let replica = self.replica();
        // Else what the others have might be missed. Who is not complete by then answers from what it has, and says so.
        let fill_ms = (replica.started_ms + replica.settings.fill_ms).saturating_sub(now_ms());
        self.until_within(fill_ms, |state| state.driver.is_complete()).await;
        if let Err(refused) = check_cluster_keys() {
            return refused;
        }
        let Some((response, write)) = self.invoke(request).await else {
            return no_replica("the replica abandoned the request while waiting for a counter lease");
        };
        let Some(disclosure) = Disclosure::of(&request.method, &request.path, response.status) else {
            return response.into();
        };
        match self.await_durability(disclosure, write.as_deref(), replica.settings.confirm).await {
            Ok(()) => response.into(),
            Err(error) => error.with("dayfly-replica", &replica.name),
        }
    }

    /// Waits until everything that a response depends on is as durable as `confirm` demands.
    async fn await_durability(
        self: &Rc<Self>,
        disclosure: Disclosure,
        write: Option<&Write>,
        confirm: Confirm,
    ) -> Result<(), Answer> {
        if write.is_none() && !confirm.by_store() {
            return Ok(());
        }
        let until_ms = now_ms() + CONFIRM_MS;
        self.record_changes();
        if confirm == Confirm::Local {
            return Ok(());
        }
        self.send_unawaited_writes();
        if let Err(reason) = self.store_backlog().await
            && confirm.by_store()
        {
            return Err(not_stored(disclosure, &reason));
        }
        match write {
            Some(write) => self.await_frame(write, confirm, until_ms).await,
            None => Ok(()),
        }
    }

    /// Publishes the replica's own writes before a response reveals them. Running peers do not read
    /// the store, and this instance may be dropped before its write batch is due.
    fn send_unawaited_writes(&self) {
        let is_needed =
            Some(self.state.borrow()).is_some_and(|it| !it.backlog.is_empty() && !it.writes.is_batch_open());
        if is_needed {
            self.take(bursts::send());
            self.flush();
        }
    }

    /// Waits until a frame is sent, and confirmed by the broker if `confirm` demands that.
    async fn await_frame(self: &Rc<Self>, write: &Write, confirm: Confirm, until_ms: u64) -> Result<(), Answer> {
        loop {
            self.tick();
            match write.verdict.get() {
                _ if !confirm.by_broker() && (write.is_sent.get() || now_ms() >= until_ms) => return Ok(()),
                Some(Verdict::Confirmed) => return Ok(()),
                None if now_ms() < until_ms => pause(1).await,
                None | Some(Verdict::Failed | Verdict::Unroutable) => {
                    return Err(unconfirmed(&self.unconfirmed()));
                }
            }
        }
    }
}

/// A request that is being answered: it keeps the replica awake. Also a task that Spin cancels ends it.
pub struct Busy(Rc<Host>);

impl Busy {
    pub fn new(host: &Rc<Host>) -> Self {
        host.state.borrow_mut().active += 1;
        Self(Rc::clone(host))
    }
}

impl Drop for Busy {
    fn drop(&mut self) {
        let mut state = self.0.state.borrow_mut();
        state.active -= 1;
        state.idle_since_ms = now_ms();
    }
}
