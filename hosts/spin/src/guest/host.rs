//! What the tasks of an instance share, and how a request is answered.

use std::cell::{OnceCell, RefCell};
use std::rc::Rc;

use dayfly_amqp::{Names, Refusal};
use dayfly_driver::Driver;
use dayfly_shelf::Shelf;

use super::answer::{Answer, refusal};
use super::bindings::dayfly::replica::api;
use super::clock::{now_ms, pause};
use super::drive::{Guest, driver};
use super::life::{check_cluster_keys, no_replica};
use super::link::BrokerConnection;
use super::values::SpinValues;
use super::writes::{Outcome, Write, Writes};
use crate::session::Address;
use crate::settings::{Confirm, Settings};

/// How long the store and the broker have to take a write, in milliseconds.
const CONFIRM_MS: u64 = 10_000;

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
            return no_replica("the replica gave the request up while it waited for a lease");
        };
        match (write, replica.settings.confirm) {
            (None, _) | (_, Confirm::Local) => response.into(),
            (Some(write), confirm) => match self.await_write(&write, confirm).await {
                Ok(()) => response.into(),
                Err(refused) => refused.with("dayfly-replica", &replica.name),
            },
        }
    }

    /// Waits until a frame of writes is as safe as was asked for.
    async fn await_write(self: &Rc<Self>, write: &Write, confirm: Confirm) -> Result<(), Answer> {
        let until_ms = now_ms() + CONFIRM_MS;
        loop {
            self.store_writes().await;
            match write.outcome(confirm) {
                Outcome::Safe => return Ok(()),
                Outcome::Open if now_ms() < until_ms => {}
                Outcome::Open | Outcome::Unconfirmed => {
                    let text = format!(
                        "{}; it is applied here and will be sent again: do not repeat it unless it may count twice",
                        self.unconfirmed()
                    );
                    return Err(refusal(503, "unconfirmed", &text));
                }
                Outcome::Unstored(reason) => {
                    let text = format!(
                        "the write is applied here but not stored: {reason}; do not repeat it unless it may count twice"
                    );
                    return Err(refusal(503, "unconfirmed", &text));
                }
            }
            pause(self.until_due_ms().min(5)).await;
            self.tick();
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
