//! The event loop of one replica. It runs the tasks from `dayfly-driver` and reports events back to
//! the driver.
//!
//! While the replica is awake, the loop waits for a command, a broker event, a connection attempt,
//! a batch from the broker log, the checkpoint store, or a timer. While it is frozen, the loop
//! handles only commands: there are no ticks, deliveries or acknowledgements.
//!
//! The connection, log replay, storage, watches, webhooks and instance recycling each own their
//! state in a module. They borrow the [`DrivenInstance`] to call the replica.

mod bucket_connection;
mod bucket_tasks;
mod component;
mod connection;
mod counters;
mod native;
mod recycling;
mod replay;
mod reporter;
mod requests;
mod responses;
mod storage;
mod subscription;
mod watches;
mod webhooks;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use dayfly_common::driving::report_unsent;
use dayfly_common::http::confirm::{ConfirmRules, Confirmation};
use dayfly_common::short::{self, ShortSettings};
use dayfly_common::watches::{PollQueue, is_poll};
use dayfly_driver::{Driver, Policy, SETTLE_MAX, SLEEP_MAX, Task};
use futures_util::future::OptionFuture;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout, timeout_at};

use self::component::DrivenInstance;
use self::connection::{ConnectionEvent, ConnectionManager};
pub(crate) use self::counters::Counters;
use self::native::{ConfirmWaiter, DriverClock, QueuedInvocation, ResponseChannel, SaveOutcome};
use self::recycling::Recycler;
use self::replay::{LogReadResult, LogReplayer};
use self::reporter::StatusPublisher;
pub use self::responses::error_response;
use self::storage::{Checkpointer, StorageEvent};
pub use self::subscription::Watched;
use self::watches::WatchedReads;
use self::webhooks::{WebhookResult, Webhooks};
use crate::broker::{Attachment, BoxFuture, Broker, BrokerError, Link};
use crate::contract::{Effects, Receipt, Request, Response, Timestamp};
use crate::instance::Instance;
use crate::lost::Lost;
use crate::options::{Confirm, Grant, ReplicaOptions};
use crate::report::{Ended, Phase, Report};
use crate::runtime::Runtime;
use crate::world::{Rng, SystemWorld, World};

/// A message from a `Replica` handle to its event loop.
pub(crate) enum LoopCommand {
    Invoke {
        request: Request,
        responder: oneshot::Sender<Response>,
        taken: Arc<AtomicBool>,
    },
    /// Subscribes to a read, to receive a new response whenever the result changes.
    Watch {
        request: Request,
        subscriber: oneshot::Sender<Watched>,
    },
    /// Serves a request without waking the replica. A frozen replica drops the request.
    Peek {
        request: Request,
        responder: oneshot::Sender<Response>,
    },
    /// Saves the current state. The replica must have a checkpoint store.
    Save {
        outcome: oneshot::Sender<SaveOutcome>,
    },
    Wake {
        until_ms: Timestamp,
        done: oneshot::Sender<()>,
    },
    Grant {
        grant: Grant,
        done: oneshot::Sender<()>,
    },
    KeepPolling {
        period: Duration,
        done: oneshot::Sender<()>,
    },
    /// Ends a short invocation, and signals `done` once the replica is frozen.
    Finish {
        done: oneshot::Sender<()>,
    },
    /// Injects messages, and signals `done` once the component has processed them. `done` is
    /// dropped if the replica freezes first.
    Deliver {
        bodies: Vec<Bytes>,
        done: oneshot::Sender<()>,
    },
    /// Freezes the replica once its writes are confirmed, or the broker has made no progress for
    /// `timeout`.
    Suspend {
        timeout: Duration,
        done: oneshot::Sender<()>,
    },
    /// Shuts the replica down gracefully once its writes are confirmed, or the broker has made no
    /// progress for `timeout`.
    Leave {
        timeout: Duration,
        done: oneshot::Sender<()>,
    },
}

impl LoopCommand {
    fn is_poll(&self) -> bool {
        matches!(self, Self::Invoke { request, .. } | Self::Watch { request, .. } if is_poll(&request.path))
    }

    /// Returns whether this is a request whose client has disconnected.
    fn is_abandoned(&self) -> bool {
        match self {
            Self::Invoke { responder, .. } => responder.is_closed(),
            Self::Watch { subscriber, .. } => subscriber.is_closed(),
            _ => false,
        }
    }
}

/// Maximum number of commands handled before the broker is polled again.
const COMMANDS_PER_TURN: usize = 32;
/// With this many clients waiting, their throughput matters more than the latency of one response.
const FEW_CLIENTS: usize = 8;
/// How often a bootstrapping replica checks that a peer can still serve it. Each check opens
/// channels on a connection that up to a hundred replicas share.
const RECOUNT_EVERY: Duration = Duration::from_secs(1);

/// The reason for exiting the event loop. A broken connection is not one, since the loop
/// reconnects.
#[derive(Debug)]
struct LoopExit(Ended);

impl From<Lost> for LoopExit {
    fn from(lost: Lost) -> Self {
        Self(Ended::Lost(lost))
    }
}

/// A component instance on which `lifecycle.start` has been called.
pub(crate) struct StartedInstance {
    /// The runtime, used to create a replacement instance for recycling.
    pub(crate) runtime: Runtime,
    pub(crate) instance: Instance,
    /// The effects returned by `lifecycle.start`.
    pub(crate) effects: Effects,
    /// Whether the configured broker log was missing before the replica connected.
    pub(crate) log_may_be_lost: bool,
    /// Whether the broker has reported a peer that can serve the bootstrap.
    pub(crate) expects_peer: bool,
}

/// The event loop of one replica, with all the state that it owns.
pub(crate) struct EventLoop {
    component: DrivenInstance,
    confirm_rules: ConfirmRules,
    commands: mpsc::Receiver<LoopCommand>,
    /// A command that arrived while the replica was suspending, and that can only run while it is
    /// awake. It is handled before any other command.
    next_command: Option<LoopCommand>,
    /// Polls of `/v1/watch` that have arrived. Other requests overtake them.
    polls: PollQueue<LoopCommand, Instant>,
    /// Callers waiting for a wake, suspend or leave command to complete.
    waiting: Vec<oneshot::Sender<()>>,
    /// Callers waiting for the replica to freeze after a short invocation.
    finishing: Vec<oneshot::Sender<()>>,
    replay: LogReplayer,
    storage: Checkpointer,
    /// Whether the checkpoint was loaded before the loop began.
    is_loaded: bool,
    watches: WatchedReads,
    webhooks: Webhooks,
    /// The count of peers that can serve the bootstrap, while it is in progress.
    counting: Option<BoxFuture<'static, Option<usize>>>,
    recycler: Recycler,
    reporter: StatusPublisher,
    counters: Counters,
}

/// The event that ended a wait of the event loop.
enum LoopEvent {
    /// A command, or `None` if all handles to the replica were dropped.
    LoopCommand(Option<LoopCommand>),
    Connection(ConnectionEvent),
    Read(LogReadResult),
    Storage(StorageEvent),
    Called(WebhookResult),
    Counted(Option<usize>),
    PollsDue,
    Due,
}

impl EventLoop {
    pub(crate) fn new(
        commands: mpsc::Receiver<LoopCommand>,
        StartedInstance { runtime, instance, effects, log_may_be_lost, expects_peer }: StartedInstance,
        broker: Arc<dyn Broker>,
        attachment: Attachment,
        link: Option<Box<dyn Link>>,
        options: ReplicaOptions,
        short: Option<ShortSettings>,
    ) -> Self {
        let counters = Counters::default();
        let clock = DriverClock::new();
        let policy = Policy {
            lease: options.lease,
            confirm: Duration::from_millis(options.confirm_ms),
            settle: SETTLE_MAX,
            prompt: options.prompt,
            save_every: Duration::from_millis(if options.stores() { options.save_every_ms } else { 0 }),
            log_over_link: false,
        };
        let mut driver = Driver::new(policy, clock.now());
        if let Some(short) = short {
            driver.shorten(short.policy(), clock.now());
        }
        match broker.bucket() {
            Some(bucket) => driver.poll_remote_writes(bucket.max_staleness),
            None if link.is_some() => driver.linked(0, clock.now()),
            None => {}
        }
        if log_may_be_lost {
            driver.doubt_log();
        }
        if expects_peer && options.config.log_bytes > 0 {
            driver.recount_servers(RECOUNT_EVERY);
        }
        let rng = || Rng::new(SystemWorld.random_u64());
        let connection = ConnectionManager::new(Arc::clone(&broker), attachment, link, clock, rng(), counters.clone());
        let confirm_rules = ConfirmRules {
            default: Confirmation::new(options.confirm != Confirm::Local, options.confirm == Confirm::Stored),
            can_store: options.stores(),
            is_strict: runtime.is_confirm_strict,
            is_bucket_only: broker.bucket().is_some(),
        };
        let mut drive = Self {
            confirm_rules,
            component: DrivenInstance { instance, driver, connection, options, clock, epoch: 0 },
            commands,
            next_command: None,
            polls: PollQueue::new(Instant::now()),
            waiting: Vec::new(),
            finishing: Vec::new(),
            replay: LogReplayer::new(broker, rng(), counters.clone()),
            storage: Checkpointer::default(),
            is_loaded: false,
            watches: WatchedReads::new(),
            webhooks: Webhooks::default(),
            counting: None,
            recycler: Recycler::new(runtime),
            reporter: StatusPublisher::new(),
            counters,
        };
        drive.component.take(effects);
        drive
    }

    /// Loads the database of a bucket-only cluster.
    pub(crate) async fn open_bucket(&mut self) -> Result<(), Ended> {
        self.component.open_bucket().await
    }

    /// Loads the checkpoint of a replica that could not reach its broker. Fails with that `error`
    /// if the checkpoint has nothing to serve.
    pub(crate) async fn load_without_broker(&mut self, error: BrokerError) -> Result<(), Ended> {
        self.load_or_fail(error).await.map_err(|LoopExit(ended)| ended)
    }

    async fn load_or_fail(&mut self, error: BrokerError) -> Result<(), LoopExit> {
        self.storage.load(&mut self.component).await?;
        if self.component.status()?["entries"] == 0 {
            return Err(LoopExit(Ended::Refused(error)));
        }
        self.is_loaded = true;
        self.component.connection.note_unlinked(&mut self.component.driver, error)
    }

    pub(crate) fn report(&self) -> watch::Receiver<Report> {
        self.reporter.report.subscribe()
    }

    pub(crate) fn major_changes(&self) -> watch::Receiver<Report> {
        self.reporter.major_changes.subscribe()
    }

    pub(crate) fn counters(&self) -> Counters {
        self.counters.clone()
    }

    /// Runs the replica until it stops. Cancelling this future kills the replica.
    pub(crate) async fn run(mut self) {
        let Err(LoopExit(ended)) = self.run_loop().await;
        // Dropping `self` publishes this reason and closes the channels of all waiting callers.
        self.reporter.ended = ended;
    }

    async fn run_loop(&mut self) -> Result<std::convert::Infallible, LoopExit> {
        if !self.is_loaded {
            self.storage.load(&mut self.component).await?;
        }
        self.component.driver.begin(self.component.clock.now());
        self.expect_wait(Duration::ZERO);
        loop {
            self.component.connection.check_confirms(&mut self.component.driver)?;
            self.run_tasks().await?;
            self.storage.clean_up_if_due(&mut self.component)?;
            self.watches.notify(&mut self.component, &mut self.storage)?;
            self.webhooks.begin(&mut self.component, &mut self.storage)?;
            self.storage.save_if_awaited(&mut self.component)?;
            // A forced save may have found nothing to store.
            self.storage.clean_up_if_due(&mut self.component)?;
            self.watches.release(self.component.connection.name());
            self.publish_report();
            if !self.component.driver.is_waking() && !self.component.driver.is_draining() {
                self.notify_waiters();
            }
            let Some(due) = self.component.driver.due(self.component.clock.now()) else {
                self.finishing.drain(..).for_each(|done| {
                    let _ = done.send(());
                });
                let command = match self.next_command.take().or_else(|| self.polls.waiting.pop_front()) {
                    Some(command) => Some(command),
                    None => self.commands.recv().await,
                };
                // The replica was frozen deliberately, so do not let the stall detector count that
                // time as an unexpected pause of the process.
                self.expect_wait(Duration::ZERO);
                self.handle_command(command.ok_or(LoopExit(Ended::Killed))?).await?;
                continue;
            };
            // Check whether the process was paused during the work above, since a pause may have
            // killed the broker connection. The check is repeated after the wait below.
            self.component.connection.check_for_stall(&mut self.component.driver).await;
            let wait_until = self.component.clock.at(due).min(Instant::now() + SLEEP_MAX);
            let wait_until =
                self.watches.due().into_iter().chain(self.component.bucket_due()).fold(wait_until, Ord::min);
            self.expect_wait(wait_until.saturating_duration_since(Instant::now()));
            let (is_ready, epoch) = (!self.component.driver.is_waking(), self.component.epoch);
            let polls_due = self.polls.due().filter(|_| is_ready && self.next_command.is_none());
            let turn = tokio::select! {
                command = self.commands.recv(), if is_ready && self.next_command.is_none() => LoopEvent::LoopCommand(command),
                event = self.component.connection.next() => LoopEvent::Connection(event),
                read = self.replay.next() => LoopEvent::Read(read),
                event = self.storage.next(epoch, is_ready) => LoopEvent::Storage(event),
                called = self.webhooks.next(epoch), if is_ready => LoopEvent::Called(called),
                Some(servers) = OptionFuture::from(self.counting.as_mut()), if is_ready => LoopEvent::Counted(servers),
                () = async { sleep_until(polls_due.unwrap_or(wait_until)).await }, if polls_due.is_some() => LoopEvent::PollsDue,
                () = sleep_until(wait_until) => LoopEvent::Due,
            };
            self.component.connection.check_for_stall(&mut self.component.driver).await;
            match turn {
                LoopEvent::LoopCommand(Some(command)) => {
                    self.accept_command(command).await?;
                    self.handle_queued_commands().await?;
                    self.run_tasks().await?;
                    if !self.commands.is_empty() {
                        // If HTTP I/O shares this thread, let it send responses and receive
                        // confirms before more requests are handled.
                        tokio::task::yield_now().await;
                    }
                    // A command may block until its timeout expires. Reset the stall detector, so
                    // that it does not mistake that wait for a pause of the process.
                    self.expect_wait(Duration::ZERO);
                }
                LoopEvent::LoopCommand(None) => return Err(LoopExit(Ended::Killed)),
                LoopEvent::Connection(event) => self.component.connection.handle(&mut self.component.driver, event)?,
                LoopEvent::Read(read) => self.replay.handle(&mut self.component, read),
                LoopEvent::Storage(event) => {
                    self.storage.handle(&mut self.component, event)?;
                    self.expect_wait(Duration::ZERO);
                }
                LoopEvent::Called((id, outcome)) => {
                    let effects = self.component.instance.settle_call(id, outcome)?;
                    self.component.take(effects);
                }
                LoopEvent::PollsDue => {
                    self.run_polls().await?;
                    self.expect_wait(Duration::ZERO);
                }
                LoopEvent::Counted(servers) => self.note_servers(servers)?,
                LoopEvent::Due => {
                    self.component.driver.retain_responses(ConfirmWaiter::is_connected);
                    self.run_tasks().await?;
                    self.recycle_if_worthwhile().await?;
                    self.expect_wait(Duration::ZERO);
                }
            }
        }
    }

    fn note_servers(&mut self, servers: Option<usize>) -> Result<(), LoopExit> {
        self.counting = None;
        if servers == Some(0) {
            let effects = self.component.instance.end_search()?;
            self.component.take(effects);
        }
        Ok(())
    }

    /// Handles already queued commands in one batch. Under load, polling the broker and timers
    /// between commands would cost more than serving them.
    async fn handle_queued_commands(&mut self) -> Result<(), LoopExit> {
        for _ in 1..COMMANDS_PER_TURN {
            if !self.component.driver.is_awake() || self.component.driver.is_waking() {
                break;
            }
            let Ok(command) = self.commands.try_recv() else { break };
            self.accept_command(command).await?;
        }
        Ok(())
    }

    /// Queues a poll for its round, and handles any other command now.
    async fn accept_command(&mut self, command: LoopCommand) -> Result<(), LoopExit> {
        if command.is_poll() {
            self.polls.waiting.push_back(command);
            return Ok(());
        }
        if matches!(command, LoopCommand::Suspend { .. } | LoopCommand::Finish { .. } | LoopCommand::Leave { .. }) {
            // Earlier polls must not be dropped, or wake the replica again.
            while !self.component.driver.is_draining()
                && let Some(poll) = self.polls.waiting.pop_front()
            {
                self.handle_command(poll).await?;
            }
        }
        self.handle_command(command).await
    }

    /// Runs one round of the queued polls.
    async fn run_polls(&mut self) -> Result<(), LoopExit> {
        self.polls.waiting.retain(|poll| !poll.is_abandoned());
        while let Some(poll) = self.polls.pop(Instant::now()) {
            self.handle_command(poll).await?;
            self.run_tasks().await?;
            if self.next_command.is_some() || self.component.driver.is_waking() {
                self.polls.end_round(Instant::now());
                break;
            }
        }
        Ok(())
    }

    async fn handle_command(&mut self, command: LoopCommand) -> Result<(), LoopExit> {
        if !matches!(command, LoopCommand::Invoke { .. } | LoopCommand::Watch { .. } | LoopCommand::Peek { .. }) {
            // Finish earlier requests first, to preserve the order of commands.
            self.run_tasks().await?;
        }
        // Read the time only in the arms that need it, since most commands are plain requests.
        let clock = self.component.clock;
        match command {
            LoopCommand::Peek { request, responder } => self.component.driver.look(QueuedInvocation {
                request,
                reply: ResponseChannel::Once(responder),
                taken: None,
            }),
            // A replica that is shutting down ignores commands. Dropping the command closes its
            // reply channel, which signals to the caller that it was not executed.
            _ if self.component.driver.is_leaving() => {}
            LoopCommand::Suspend { timeout, done } => {
                self.component.driver.suspend(timeout, clock.now());
                self.waiting.push(done);
            }
            LoopCommand::Finish { done } => {
                let status = self.component.driver.is_awake().then(|| self.component.status()).transpose()?;
                short::finish_invocation(&mut self.component.driver, status.as_ref(), clock.now());
                self.finishing.push(done);
            }
            command if self.component.driver.is_draining() => {
                self.next_command = Some(command);
                self.component.driver.hurry(clock.now());
            }
            LoopCommand::Invoke { request, responder, taken } => {
                self.ask(QueuedInvocation { request, reply: ResponseChannel::Once(responder), taken: Some(taken) });
            }
            LoopCommand::Watch { request, subscriber } => {
                self.ask(QueuedInvocation { request, reply: ResponseChannel::Changes(subscriber), taken: None });
            }
            LoopCommand::Save { outcome } => self.component.driver.ask(QueuedInvocation::save(outcome)),
            LoopCommand::Wake { until_ms, done } => {
                self.component.driver.wake(Some(until_ms), clock.now());
                self.waiting.push(done);
            }
            LoopCommand::KeepPolling { period, done } => {
                self.component.driver.keep_polling(period, clock.now());
                // The caller may have dropped its receiver.
                let _ = done.send(());
            }
            LoopCommand::Grant { grant, done } => {
                self.finishing.retain(|done| !done.is_closed());
                self.component.driver.grant(grant, clock.now());
                if !self.finishing.is_empty() {
                    // A late request must not reopen the invocation, since no other finish would
                    // follow.
                    self.component.driver.finish_invocation(false, clock.now());
                }
                self.waiting.push(done);
            }
            LoopCommand::Deliver { bodies, done } => {
                self.component.driver.hand_in(bodies, ConfirmWaiter::Delivery(done), clock.now())
            }
            LoopCommand::Leave { timeout, done } => {
                self.storage.save_ahead(&mut self.component)?;
                self.component.driver.hand_over(timeout, clock.now());
                self.waiting.push(done);
            }
        }
        Ok(())
    }

    /// Runs the tasks of the driver and of the bucket until none are left.
    async fn run_tasks(&mut self) -> Result<(), LoopExit> {
        loop {
            self.run_driver_tasks().await?;
            if !self.component.run_bucket_tasks(!self.watches.is_empty()).map_err(LoopExit)? {
                return Ok(());
            }
        }
    }

    async fn next_task(&mut self) -> Result<Option<Task<native::Native>>, LoopExit> {
        self.storage.finish_recovery(&mut self.component).await?;
        Ok(self.component.driver.next(self.component.clock.now()))
    }

    async fn run_driver_tasks(&mut self) -> Result<(), LoopExit> {
        while let Some(task) = self.next_task().await? {
            self.run_actions().await;
            match task {
                Task::Wake(until_ms) => {
                    let effects = self.component.instance.wake(until_ms)?;
                    self.component.take(effects);
                    // Publish the status now, so that a client receiving the next response sees the
                    // replica as awake.
                    self.publish_report();
                }
                Task::Tick => {
                    let effects = self.component.instance.tick()?;
                    self.component.take(effects);
                }
                Task::Suspend => {
                    self.watches.clear();
                    self.storage.begin_draining();
                    let effects = self.component.instance.suspend()?;
                    self.component.take(effects);
                }
                Task::Leave => {
                    self.watches.clear();
                    self.storage.begin_draining();
                    let effects = self.component.instance.leave()?;
                    self.component.take(effects);
                }
                Task::Settle(receipts) => {
                    self.counters.lock().note_settled(&receipts);
                    let receipts: Vec<Receipt> = receipts.into_iter().map(Receipt::from).collect();
                    let effects = self.component.instance.settle(&receipts)?;
                    self.component.take(effects);
                    if self.component.driver.awaits_resends() {
                        self.component.driver.follow_resends(self.component.instance.latest_resend()?);
                    }
                }
                Task::Receive(bodies) => {
                    let bodies: Vec<&[u8]> = bodies.iter().map(AsRef::as_ref).collect();
                    let effects = self.component.instance.receive(&bodies)?;
                    self.component.take(effects);
                }
                Task::Replay(bodies, end) => {
                    let bodies: Vec<&[u8]> = bodies.iter().map(AsRef::as_ref).collect();
                    let effects = self.component.instance.replay(&bodies, end)?;
                    self.component.instance.check_cluster_keys()?;
                    self.component.take(effects);
                }
                Task::Invoke(pending) => self.invoke(pending)?,
                Task::Reconnected => self.component.instance.reconnected()?,
                Task::DoubtLog => {
                    let effects = self.component.instance.doubt_log()?;
                    self.component.take(effects);
                }
                Task::SendBurst => {
                    let effects = self.component.instance.send_burst()?;
                    self.component.take(effects);
                }
                Task::CountUnsent => {
                    let status = self.component.status()?;
                    report_unsent(&mut self.component.driver, &status, self.component.clock.now());
                    self.publish_report();
                }
                Task::CountServers => {
                    _ = self.counting.get_or_insert_with(|| self.component.connection.count_servers())
                }
                Task::Connect => self.component.connection.begin_attaching(),
                Task::Disconnect => {
                    self.counting = None;
                    let limit = self.component.driver.freeze_timeout(self.component.clock.now());
                    if let Some(link) = self.component.connection.take_link()
                        && timeout(limit, link.detach()).await.is_err()
                    {
                        self.component.driver.abandoned_link();
                    }
                    self.expect_wait(Duration::ZERO);
                }
                Task::Retire => {
                    if let Some(link) = self.component.connection.take_link() {
                        let _ = timeout(SETTLE_MAX, link.retire()).await;
                    }
                    // Publish the final status first, so that the caller of `leave` can check that
                    // all writes were stored and sent.
                    self.publish_report();
                    self.notify_waiters();
                    return Err(LoopExit(Ended::Left));
                }
                Task::ReadLog => self.replay.start(self.component.driver.log_cursor()),
                Task::Load => {
                    self.storage.load(&mut self.component).await?;
                    self.expect_wait(Duration::ZERO);
                }
                Task::Save => {
                    self.storage.save_periodically(&mut self.component)?;
                }
                Task::SaveAll => {
                    self.storage.save(&mut self.component).await?;
                    self.expect_wait(Duration::ZERO);
                }
            }
        }
        self.run_actions().await;
        if !self.component.driver.is_reading_log() {
            self.replay.stop();
        }
        Ok(())
    }

    /// Performs the driver's actions. HTTP I/O on the same thread may then send their responses, so
    /// that those clients need not wait for the next call of the component.
    async fn run_actions(&mut self) {
        if self.component.run_actions() && self.component.driver.unanswered() < FEW_CLIENTS {
            tokio::task::yield_now().await;
        }
    }

    /// Notifies the callers whose wake, suspend or leave command has completed.
    fn notify_waiters(&mut self) {
        for done in self.waiting.drain(..) {
            // The caller may have dropped its receiver.
            let _ = done.send(());
        }
    }

    /// Moves the replica to a fresh instance if that frees a lot of memory and nothing is in
    /// flight.
    async fn recycle_if_worthwhile(&mut self) -> Result<(), LoopExit> {
        if !self.recycler.is_worthwhile(&mut self.component)? {
            return Ok(());
        }
        let effects = self.component.instance.send_burst()?;
        self.component.take(effects);
        let until = Instant::now() + recycling::SETTLE_MAX;
        while self.component.driver.unsettled() > 0 {
            match timeout_at(until, self.component.connection.next()).await {
                Ok(event) => self.component.connection.handle(&mut self.component.driver, event)?,
                Err(_) => return Ok(()),
            }
            self.run_tasks().await?;
        }
        // Do not replace the instance during a checkpoint save. The save tracks its progress by
        // state version numbers, which are valid only in the current instance.
        let is_busy = self.storage.is_saving() || self.replay.is_reading() || self.component.driver.is_waking();
        // Also keep the instance while requests or webhook calls are pending. A request may hold an
        // exclusive claim on a bounded counter, and neither that claim nor a running webhook call
        // can be transferred to a new instance.
        if is_busy
            || self.component.driver.unanswered() > 0
            || !self.webhooks.is_idle(self.component.epoch)
            || !self.component.driver.is_awake()
        {
            return Ok(());
        }
        if let Some(effects) = self.recycler.recycle(&mut self.component)? {
            self.storage.note_new_instance(self.component.epoch);
            self.watches.renew(&mut self.component.instance)?;
            self.component.take(effects);
        }
        Ok(())
    }

    /// Keeps the stall detector from mistaking a wait of up to `within` for a pause of the process.
    fn expect_wait(&mut self, within: Duration) {
        self.component.connection.expect_wait(within);
    }

    fn publish_report(&self) {
        let mut report = Report {
            phase: match self.component.driver.awake_until_ms() {
                Some(until_ms) => Phase::Awake { until_ms },
                None => Phase::Frozen,
            },
            quiet: self.component.driver.is_quiet(),
            unsettled: self.component.driver.unsettled(),
            invocations: self.component.driver.unanswered(),
            wakes: self.component.driver.wakes(),
            complete: self.component.driver.is_complete(),
            log_cut_at: self.replay.cut_at(),
            unsent_writes: self.component.driver.unsent_writes(),
            stranded_peers: self.component.driver.stranded_peers(),
            ..Report::default()
        };
        self.storage.describe(&mut report);
        self.component.connection.describe(&self.component.driver, &mut report);
        self.reporter.publish(report);
    }
}
