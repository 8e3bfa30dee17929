//! Executes the tasks and actions that the `dayfly-driver` state machine requests.

use std::rc::Rc;

use dayfly_amqp::Route;
use dayfly_amqp::session;
use dayfly_driver::{Action, Task};
use spin_sdk::wit_bindgen::spawn;

use super::bindings::dayfly::replica::outbox::{self, Receipt, Verdict};
use super::bindings::dayfly::replica::types::{self, Effects};
use super::bindings::dayfly::replica::{checkpoint, inbox, leases, lifecycle, log_check};
use super::clock::{Poller, now, now_ms, random};
use super::host::{HostState, SpinHost};
use super::log::log_line;
use super::policy::{SHUTDOWN_TIMEOUT, SpinDriverTypes};

/// Longest sleep between two checks of the driver's timers, in milliseconds.
const WAIT_MAX_MS: u64 = 50;

/// Returns an empty set of effects.
pub fn no_effects() -> Effects {
    Effects {
        frames: Vec::new(),
        next_tick: None,
        serve_anyone: false,
        quiet: false,
        started_anew: false,
        replay: false,
        done_with: 0,
    }
}

impl SpinHost {
    /// Passes the effects that a component call returned to the `dayfly-driver` state machine, and
    /// performs the non-blocking actions that it requests in turn.
    pub fn apply_effects(&self, effects: Effects) {
        let Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with } = effects;
        let mut guard = self.state.borrow_mut();
        let state = &mut *guard;
        if let Some(replica) = state.replica.as_ref().filter(|_| serve_anyone) {
            state.bootstrap_ms.get_or_insert_with(|| now_ms().saturating_sub(replica.started_ms));
        }
        if started_anew {
            state.awaits_reload = true;
            state.fail_storing("the replica dropped its state after a long freeze".to_owned());
        }
        frames.iter().for_each(|frame| state.writes.record_sent(frame.id));
        let effects =
            dayfly_driver::Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with };
        state.driver.take(effects, now());
        state.perform_actions();
    }

    /// Runs the driver's tasks until none is left, or until one starts that must finish before any
    /// other (loading, the final save, or closing the connection).
    pub fn run_tasks(self: &Rc<Self>) {
        while let Some(task) = self.next_task() {
            let effects = match task {
                Task::Tick => lifecycle::tick(),
                Task::DoubtLog => log_check::doubt(),
                Task::Leave => lifecycle::leave(),
                Task::Wake(until_ms) => lifecycle::wake(until_ms),
                Task::Settle(receipts) => {
                    let receipts: Vec<Receipt> = receipts.into_iter().map(Receipt::from).collect();
                    let mut state = self.state.borrow_mut();
                    receipts.iter().for_each(|receipt| state.writes.record_outcome(receipt.id, receipt.verdict));
                    drop(state);
                    outbox::settle(&receipts)
                }
                Task::Receive(bodies) => {
                    self.state.borrow_mut().needs_checkpoint = true;
                    inbox::receive(&bodies)
                }
                Task::Replay(bodies, end) => checkpoint::replay(&bodies, end),
                Task::Invoke(parked) => {
                    self.invoke_parked(parked);
                    continue;
                }
                Task::Reconnected => {
                    leases::reconnected();
                    continue;
                }
                Task::CountUnsent => {
                    let unsent = usize::try_from(self.unsent_writes()).unwrap_or(usize::MAX);
                    self.state.borrow_mut().driver.unsent(unsent, now());
                    continue;
                }
                Task::Connect => {
                    let host = Rc::clone(self);
                    // `connect_to_broker` logs a failure and reports it to the driver, so the
                    // result can be dropped.
                    spawn(async move { drop(host.connect_to_broker().await) });
                    continue;
                }
                Task::Disconnect => {
                    self.state.borrow_mut().connection = None;
                    continue;
                }
                Task::ReadLog => {
                    let HostState { connection, driver, .. } = &mut *self.state.borrow_mut();
                    connection.iter_mut().for_each(|link| link.session.read_log(driver.log_cursor(), random()));
                    continue;
                }
                Task::Save => {
                    let host = Rc::clone(self);
                    spawn(async move { host.save().await });
                    continue;
                }
                task @ (Task::Load | Task::SaveAll | Task::Retire) => {
                    self.state.borrow_mut().in_exclusive_task = true;
                    spawn(run_exclusive(ExclusiveTask(Rc::clone(self)), task));
                    break;
                }
                // Neither task applies to this host. Spin never freezes an instance (`Suspend`),
                // and batched writes are sent after a fixed delay instead of on demand
                // (`SendBurst`).
                Task::Suspend | Task::SendBurst => continue,
            };
            self.apply_effects(effects);
        }
        self.spawn_calls();
        self.flush();
    }

    fn next_task(&self) -> Option<Task<SpinDriverTypes>> {
        let mut state = self.state.borrow_mut();
        if !state.is_started || state.in_exclusive_task {
            return None;
        }
        let task = state.driver.next(now());
        state.perform_actions();
        if task.is_none() && !state.driver.is_reading_log() {
            state.connection.iter_mut().for_each(|link| link.session.stop_reading_log());
        }
        task
    }

    /// Runs the driver's tasks if one of its timers has expired, and flushes output to the broker.
    pub fn tick(self: &Rc<Self>) {
        let now = now();
        let is_due = self.state.borrow().driver.due(now).is_some_and(|due| due <= now.steady);
        if is_due {
            self.run_tasks();
        } else {
            self.flush();
        }
    }

    /// Returns how long to sleep until the driver's next timer, in milliseconds. The result is
    /// capped, because another task may set an earlier timer and cannot interrupt the sleep.
    pub fn until_due_ms(&self) -> u64 {
        let now = now();
        let due = self.state.borrow().driver.due(now);
        let wait = due.map(|due| due.saturating_sub(now.steady).as_millis());
        wait.and_then(|ms| u64::try_from(ms).ok()).unwrap_or(u64::MAX).clamp(1, WAIT_MAX_MS)
    }

    async fn save(self: Rc<Self>) {
        let is_stored = self.persist().await.is_ok() && (!self.is_store_outdated() || self.try_checkpoint().await);
        self.state.borrow_mut().driver.saved(is_stored, now());
    }

    /// Deletes this replica's queue on the broker and closes the connection.
    async fn retire(self: &Rc<Self>) {
        let unsent = self.state.borrow().driver.unsent_writes();
        if unsent > 0 {
            log_line(&format!(
                "{unsent} writes are saved but have not been sent to the broker: {}",
                self.unconfirmed()
            ));
        }
        if let Some(link) = &mut self.state.borrow_mut().connection {
            link.session.delete_inbox();
            link.session.close();
        }
        self.flush();
        let (until, poller) = (now().steady + SHUTDOWN_TIMEOUT, Poller::start());
        while self.state.borrow().connection.is_some() && now().steady < until {
            poller.pause().await;
            self.flush();
        }
        self.state.borrow_mut().connection = None;
    }
}

impl HostState {
    /// Performs the driver's pending actions on the AMQP session, without writing to the socket.
    fn perform_actions(&mut self) {
        while let Some(action) = self.driver.next_action() {
            match (action, &mut self.connection) {
                (Action::ServeAnyone(serve), Some(link)) => link.session.serve_anyone(serve),
                (Action::Publish(frames), Some(link)) => {
                    link.session.set_replayed(self.driver.replayed());
                    for frame in frames {
                        let route = match &frame.route {
                            types::Route::Everyone => Route::Everyone,
                            types::Route::One(name) => Route::One(&**name),
                            types::Route::Anyone => Route::Anyone,
                            types::Route::Combiner => Route::Combiner,
                            types::Route::Log => Route::Log,
                        };
                        let (id, body, ttl_ms) = (frame.id, frame.body, frame.ttl_ms);
                        link.session.publish(session::SessionFrame { id, route, body, ttl_ms });
                    }
                }
                (Action::Acknowledge(tags), Some(link)) => link.session.acknowledge(&tags),
                (Action::ServeAnyone(_) | Action::Publish(_) | Action::Acknowledge(_), None) => {}
                (Action::Answer(never) | Action::Unconfirmed(never), _) => match never {},
            }
        }
    }
}

impl From<dayfly_driver::Receipt> for Receipt {
    fn from(receipt: dayfly_driver::Receipt) -> Self {
        let outcome = match receipt.verdict {
            dayfly_driver::BrokerOutcome::Confirmed => Verdict::Confirmed,
            dayfly_driver::BrokerOutcome::Unroutable => Verdict::Unroutable,
            dayfly_driver::BrokerOutcome::Failed => Verdict::Failed,
        };
        Self { id: receipt.id, verdict: outcome }
    }
}

/// Guard for an asynchronous driver task that must finish before any other task starts.
struct ExclusiveTask(Rc<SpinHost>);

impl Drop for ExclusiveTask {
    fn drop(&mut self) {
        self.0.state.borrow_mut().in_exclusive_task = false;
    }
}

async fn run_exclusive(guard: ExclusiveTask, task: Task<SpinDriverTypes>) {
    let host = Rc::clone(&guard.0);
    match task {
        Task::Load => host.load().await,
        Task::Retire => host.retire().await,
        _ => {
            if host.persist().await.is_err() || host.is_store_outdated() || host.replica().checkpoints.has_many_writes()
            {
                host.try_checkpoint().await;
            }
        }
    }
    drop(guard);
    host.run_tasks();
}
