//! Executes the tasks and actions that the `dayfly-driver` state machine requests.

use std::rc::Rc;

use dayfly_amqp::Route;
use dayfly_amqp::session;
use dayfly_driver::{Action, Task};
use spin_sdk::wit_bindgen::spawn;

use super::bindings::dayfly::replica::outbox::{self, Receipt, Verdict};
use super::bindings::dayfly::replica::types::{self, Effects};
use super::bindings::dayfly::replica::{checkpoint, inbox, leases, lifecycle, log_check};
use super::clock::{now, now_ms, pause, random};
use super::host::{Host, State};
use super::log::tell;
use super::policy::{END, Guest};

/// Longest sleep between two checks of the driver's timers, in milliseconds.
const WAIT_MAX_MS: u64 = 50;

/// Returns an empty set of effects.
pub fn nothing() -> Effects {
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

impl Host {
    /// Passes the effects of a component call to the driver and performs the resulting non-blocking
    /// actions.
    pub fn take(&self, effects: Effects) {
        let Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with } = effects;
        let mut guard = self.state.borrow_mut();
        let state = &mut *guard;
        if let Some(replica) = state.replica.as_ref().filter(|_| serve_anyone) {
            state.filled_ms.get_or_insert_with(|| now_ms().saturating_sub(replica.started_ms));
        }
        if started_anew {
            state.awaits_reload = true;
            state.fail_storing("the replica dropped its state after a long freeze".to_owned());
        }
        frames.iter().for_each(|frame| state.writes.note_frame(frame.id));
        let effects =
            dayfly_driver::Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with };
        state.driver.take(effects, now());
        state.act();
    }

    /// Runs the driver's tasks until none is left or an exclusive task has to finish first.
    pub fn carry_out(self: &Rc<Self>) {
        while let Some(task) = self.next_task() {
            let effects = match task {
                Task::Tick => lifecycle::tick(),
                Task::DoubtLog => log_check::doubt(),
                Task::Leave => lifecycle::leave(),
                Task::Wake(until_ms) => lifecycle::wake(until_ms),
                Task::Settle(receipts) => {
                    let receipts: Vec<Receipt> = receipts.into_iter().map(Receipt::from).collect();
                    let mut state = self.state.borrow_mut();
                    receipts.iter().for_each(|receipt| state.writes.note_verdict(receipt.id, receipt.verdict));
                    drop(state);
                    outbox::settle(&receipts)
                }
                Task::Receive(bodies) => {
                    self.state.borrow_mut().has_heard = true;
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
                    spawn(async move { drop(host.reach_broker().await) });
                    continue;
                }
                Task::Disconnect => {
                    self.state.borrow_mut().link = None;
                    continue;
                }
                Task::ReadLog => {
                    if let Some(link) = &mut self.state.borrow_mut().link {
                        link.session.read_log(random());
                    }
                    continue;
                }
                Task::Save => {
                    let host = Rc::clone(self);
                    spawn(async move { host.save().await });
                    continue;
                }
                task @ (Task::Load | Task::SaveAll | Task::Retire) => {
                    self.state.borrow_mut().is_on_errand = true;
                    spawn(run(Errand(Rc::clone(self)), task));
                    break;
                }
                // Spin never freezes an instance, and this host batches writes with a fixed delay.
                Task::Suspend | Task::SendBurst => continue,
            };
            self.take(effects);
        }
        self.begin_calls();
        self.flush();
    }

    fn next_task(&self) -> Option<Task<Guest>> {
        let mut state = self.state.borrow_mut();
        if !state.has_begun || state.is_on_errand {
            return None;
        }
        let task = state.driver.next(now());
        state.act();
        task
    }

    /// Runs the driver's tasks if one of its timers has expired, and flushes output to the broker.
    pub fn tick(self: &Rc<Self>) {
        let now = now();
        let is_due = self.state.borrow().driver.due(now).is_some_and(|due| due <= now.steady);
        if is_due {
            self.carry_out();
        } else {
            self.flush();
        }
    }

    /// Returns the milliseconds until the driver's next timer. The result is capped, because
    /// another task may set an earlier timer and cannot wake this one.
    pub fn until_due_ms(&self) -> u64 {
        let now = now();
        let due = self.state.borrow().driver.due(now);
        let wait = due.map(|due| due.saturating_sub(now.steady).as_millis());
        wait.and_then(|ms| u64::try_from(ms).ok()).unwrap_or(u64::MAX).clamp(1, WAIT_MAX_MS)
    }

    async fn save(self: Rc<Self>) {
        let is_stored = self.persist().await.is_ok() && (!self.is_store_outdated() || self.bundle().await);
        self.state.borrow_mut().driver.saved(is_stored, now());
    }

    /// Deletes the inbox and closes the broker connection.
    async fn retire(self: &Rc<Self>) {
        let unsent = self.state.borrow().driver.unsent_writes();
        if unsent > 0 {
            tell(&format!("{unsent} writes are saved but not sent: {}", self.unconfirmed()));
        }
        if let Some(link) = &mut self.state.borrow_mut().link {
            link.session.delete_inbox();
            link.session.close();
        }
        self.flush();
        let until = now().steady + END;
        while self.state.borrow().link.is_some() && now().steady < until {
            pause(1).await;
            self.flush();
        }
        self.state.borrow_mut().link = None;
    }
}

impl State {
    /// Performs the driver's pending actions on the AMQP session, without writing to the socket.
    fn act(&mut self) {
        while let Some(action) = self.driver.next_action() {
            match (action, &mut self.link) {
                (Action::ServeAnyone(serve), Some(link)) => link.session.serve_anyone(serve),
                (Action::Publish(frames), Some(link)) => {
                    for frame in frames {
                        let route = match &frame.route {
                            types::Route::Everyone => Route::Everyone,
                            types::Route::One(name) => Route::One(&**name),
                            types::Route::Anyone => Route::Anyone,
                            types::Route::Combiner => Route::Combiner,
                            types::Route::Log => Route::Log,
                        };
                        let (id, body, ttl_ms) = (frame.id, frame.body, frame.ttl_ms);
                        link.session.publish(session::Frame { id, route, body, ttl_ms });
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
        let verdict = match receipt.verdict {
            dayfly_driver::Verdict::Confirmed => Verdict::Confirmed,
            dayfly_driver::Verdict::Unroutable => Verdict::Unroutable,
            dayfly_driver::Verdict::Failed => Verdict::Failed,
        };
        Self { id: receipt.id, verdict }
    }
}

/// Guard for an asynchronous driver task that must finish before any other task starts.
struct Errand(Rc<Host>);

impl Drop for Errand {
    fn drop(&mut self) {
        self.0.state.borrow_mut().is_on_errand = false;
    }
}

async fn run(errand: Errand, task: Task<Guest>) {
    let host = Rc::clone(&errand.0);
    match task {
        Task::Load => host.load().await,
        Task::Retire => host.retire().await,
        _ => {
            if host.persist().await.is_err() || host.is_store_outdated() || host.replica().shelf.has_many_writes() {
                host.bundle().await;
            }
        }
    }
    drop(errand);
    host.carry_out();
}
