//! The handle to a running replica: a component instance and its broker connection, driven by a
//! tokio task (see `crate::event_loop`).

use std::fmt;
use std::sync::{Arc, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use dayfly_common::metrics::Traffic;
use dayfly_common::short::ShortSettings;
use dayfly_driver::SETTLE_MAX;
use dayfly_runtime::HostRuntime;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;

use crate::broker::{Attachment, Broker, BrokerError, LogCreation, Transport};
use crate::contract::{Request, Response};
use crate::event_loop::{
    ClientRequest, Control, EventLoop, LoopChannels, LoopCommand, StatusPublisher, StatusReceiver, SystemClocks,
    Watched,
};
use crate::lost::Lost;
pub use crate::options::LEAVE_TIMEOUT;
use crate::options::{Confirm, Grant, Lease, ReplicaOptions};
use crate::report::{Ended, Phase, Report};
use crate::runtime::Runtime;
use crate::world::{World, system_now_ms};

/// The reason why a request got no response.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvokeError {
    /// Nothing was applied. The replica stopped before accepting the request, is frozen and cannot
    /// be woken by requests, or froze while the request waited for exclusive access to a bounded
    /// counter.
    #[error("the replica stopped or was frozen before it accepted the request")]
    NotTaken,
    /// The replica stopped after accepting the request, so a write may or may not have been
    /// applied.
    #[error("the replica stopped while handling the request: a write may or may not have been applied")]
    InDoubt,
}

/// The reason why [`Replica::save`] failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForcedSaveError {
    /// The replica has no checkpoint store.
    #[error("no checkpoint store is configured")]
    NoStore,
    /// The replica stopped, discarded its state, or is frozen and cannot be woken by requests.
    #[error("the replica stopped before the save was complete")]
    Interrupted,
    /// The checkpoint store failed. The next save includes the same changes again.
    #[error("{0}")]
    Store(String),
}

/// The reason why a replica could not be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// The instance limit was reached, or the instance failed during startup.
    #[error("{0}")]
    Instance(Lost),
    /// The configuration is invalid. The message names the field and its bounds.
    #[error("{0}")]
    Config(String),
    /// The broker is unreachable or rejected the connection.
    #[error("{0}")]
    Broker(BrokerError),
}

/// The bootstrap timeout in milliseconds if a peer with the whole database is connected.
pub const SERVED_MS: u32 = dayfly_driver::SERVED_MS;

/// Capacity of the command queue. Senders wait while it is full.
const COMMANDS_MAX: usize = 256;

/// A handle to a running replica. Clones refer to the same replica, which is killed when the last
/// handle is dropped.
#[derive(Clone)]
pub struct Replica {
    shared: Arc<ReplicaHandleState>,
}

struct ReplicaHandleState {
    name: String,
    incarnation: u64,
    has_store: bool,
    commands: mpsc::Sender<LoopCommand>,
    status: StatusReceiver,
    task: AbortHandle,
}

impl fmt::Debug for Replica {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Replica")
            .field("name", &self.shared.name)
            .field("report", &self.report())
            .finish_non_exhaustive()
    }
}

fn check(options: &mut ReplicaOptions, has_bucket: bool, is_short: bool) -> Result<(), &'static str> {
    if has_bucket && options.confirm == Confirm::Stored {
        options.confirm = Confirm::Broker;
    }
    if is_short && !matches!(options.lease, Lease::Granted { .. }) {
        Err("short invocations need `Lease::Granted`")
    } else if has_bucket && (options.stores() || options.config.log_bytes > 0) {
        Err("a bucket-only replica has no checkpoint store or broker log")
    } else if options.confirm == Confirm::Stored && !options.stores() {
        Err("`confirm` is `stored`, but no checkpoint store is configured")
    } else {
        Ok(())
    }
}

/// Turns the log off if it is optional and the broker has no streams. Returns whether the log has
/// just been created.
async fn settle_optional_log(broker: &dyn Broker, options: &mut ReplicaOptions) -> bool {
    let Some(confirm) = options.confirm_without_log else { return false };
    // The first connection reports any error.
    let creation = broker.try_creating_log().await;
    if creation == Ok(LogCreation::Unsupported) {
        (options.confirm, options.config.log_bytes) = (confirm, 0);
    }
    creation == Ok(LogCreation::Created)
}

fn start_error(ended: Ended) -> StartError {
    match ended {
        Ended::Refused(error) => StartError::Broker(error),
        Ended::Lost(lost) => StartError::Instance(lost),
        Ended::Killed | Ended::Left => StartError::Config(ended.to_string()),
    }
}

impl Replica {
    /// Starts a replica: creates an instance, declares its inbox, and spawns a task on the current
    /// tokio runtime that loads any checkpoint and runs the replica.
    ///
    /// With [`Lease::Invoked`] the replica stays frozen until the first request; otherwise it wakes
    /// immediately. `world` must use the real clock. For virtual time, drive an [`crate::Instance`]
    /// directly.
    pub async fn start(
        runtime: &Runtime,
        broker: Arc<dyn Broker>,
        world: impl World + 'static,
        options: ReplicaOptions,
    ) -> Result<Self, StartError> {
        Self::start_with(runtime, broker, world, options, None).await
    }

    /// Like [`Replica::start`], but enables short invocations if `short` is given. Each invocation
    /// begins with [`Replica::grant`], which leaves the replica frozen if it is within its
    /// staleness bound, and ends with [`Replica::finish_invocation`].
    pub async fn start_with(
        runtime: &Runtime,
        broker: Arc<dyn Broker>,
        world: impl World + 'static,
        mut options: ReplicaOptions,
        short: Option<ShortSettings>,
    ) -> Result<Self, StartError> {
        check(&mut options, broker.bucket().is_some(), short.is_some()).map_err(|it| StartError::Config(it.into()))?;
        let is_log_new = settle_optional_log(&*broker, &mut options).await;
        options.config.component_hash = runtime.component_hash().to_owned();
        let mut instance = runtime.instantiate(world).map_err(StartError::Instance)?;
        instance.limit_time(options.stores_each_write());
        let attachment = Attachment { name: String::new(), retention_ms: options.config.retention_ms };
        let (link, transport) = broker.session(attachment).unzip();
        let mut settings = options.settings(link, broker.bucket(), runtime.is_confirm_strict);
        settings.short = short;
        let mut host = HostRuntime::new(settings, instance, SystemClocks::new()).map_err(StartError::Config)?;
        if is_log_new {
            host.control(|driver, _| driver.doubt_log());
        }
        if let (Some(_), Lease::Granted { first, .. }) = (short, options.lease) {
            host.begin_invocation(first.until_ms.saturating_sub(system_now_ms()));
        }
        Self::spawn(host, runtime, (broker, transport), &options).await
    }

    /// Spawns the event loop, and waits until it has started the replica.
    async fn spawn(
        host: HostRuntime,
        runtime: &Runtime,
        broker: (Arc<dyn Broker>, Option<Box<dyn Transport>>),
        options: &ReplicaOptions,
    ) -> Result<Self, StartError> {
        let ((commands, receiver), (started, start)) = (mpsc::channel(COMMANDS_MAX), oneshot::channel());
        let (name, reporter) = (host.name().to_owned(), StatusPublisher::default());
        let (status, channels) = (reporter.subscribe(), LoopChannels { started, commands: receiver, reporter });
        let task = tokio::spawn(EventLoop::new(host, channels, runtime, broker, options).run()).abort_handle();
        // If the caller stops waiting, dropping this kills the replica.
        let mut shared =
            ReplicaHandleState { name, incarnation: 0, has_store: options.stores(), commands, status, task };
        let Ok(started) = start.await else { return Err(start_error(Self { shared: shared.into() }.ended().await)) };
        shared.incarnation = started.map_err(StartError::Config)?;
        Ok(Self { shared: Arc::new(shared) })
    }

    /// Returns the replica's name.
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Returns the incarnation with which the replica was started.
    pub fn incarnation(&self) -> u64 {
        self.shared.incarnation
    }

    /// Returns the replica's current status.
    pub fn report(&self) -> Report {
        self.shared.status.report.borrow().clone()
    }

    /// Returns the replica's traffic counters. This is cheap, since it does not call the component.
    pub fn traffic(&self) -> Traffic {
        *self.shared.status.traffic.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns a receiver that is notified of every status change.
    pub fn watch(&self) -> watch::Receiver<Report> {
        self.shared.status.report.clone()
    }

    /// Like `watch`, but does not notify when only [`Report::quiet`], [`Report::unsettled`] or
    /// [`Report::invocations`] change, which happens twice per write.
    pub fn news(&self) -> watch::Receiver<Report> {
        self.shared.status.news.clone()
    }

    /// Sends a request to the replica and returns its response. A frozen replica is woken, except
    /// under [`Lease::Granted`]. A write is acknowledged according to [`ReplicaOptions::confirm`].
    pub async fn invoke(&self, request: Request) -> Result<Response, InvokeError> {
        let response = self.send(|responder| LoopCommand::Request(ClientRequest::Invoke(request, responder))).await;
        response.unwrap_or(Err(InvokeError::NotTaken))
    }

    /// Subscribes to a read, to get a new response whenever its result changes. A frozen replica is
    /// woken as for [`Replica::invoke`]. Watches do not keep a replica awake, and end when it
    /// freezes.
    pub async fn watch_read(&self, request: Request) -> Result<Watched, InvokeError> {
        let watched = self.send(|subscriber| LoopCommand::Request(ClientRequest::Watch(request, subscriber))).await;
        watched.ok_or(InvokeError::NotTaken)
    }

    /// Saves the replica's current state, and completes once the checkpoint store has all of it. A
    /// frozen replica is woken as for [`Replica::invoke`].
    pub async fn save(&self) -> Result<(), ForcedSaveError> {
        if !self.shared.has_store {
            return Err(ForcedSaveError::NoStore);
        }
        let response = self.send(|responder| LoopCommand::Request(ClientRequest::Save(responder))).await;
        let response = response.and_then(Result::ok).ok_or(ForcedSaveError::Interrupted)?;
        let body: Value = serde_json::from_slice(&response.body).unwrap_or_default();
        body["error"]["message"].as_str().map_or(Ok(()), |message| Err(ForcedSaveError::Store(message.to_owned())))
    }

    /// Sends a read request for monitoring, which neither wakes the replica nor keeps it awake.
    /// Returns `None` if the replica is frozen or has stopped.
    pub async fn peek(&self, request: Request) -> Option<Response> {
        self.send(|responder| LoopCommand::Peek(request, responder)).await
    }

    /// Wakes the replica or keeps it awake until `until_ms`, in milliseconds since the Unix epoch.
    /// Completes once the replica is awake, or returns `false` if it has stopped.
    pub async fn wake(&self, until_ms: u64) -> bool {
        self.control(Control::Wake(until_ms)).await
    }

    /// Lets a replica with [`Lease::Granted`] run for the period in `grant`. Completes once the
    /// replica is awake, or returns `false` if it has stopped.
    ///
    /// A grant may extend the current period but never shortens it. If any grant has no idle
    /// timeout, the replica stays awake until that grant ends, even when idle.
    pub async fn grant(&self, grant: Grant) -> bool {
        self.control(Control::Grant(grant)).await
    }

    /// Makes a bucket-only replica read its bucket for `period`, while it is awake.
    pub async fn keep_polling(&self, period: Duration) {
        self.control(Control::KeepPolling(period)).await;
    }

    /// Ends a short invocation. Completes once the replica is frozen, or returns `false` if it has
    /// stopped.
    pub async fn finish_invocation(&self) -> bool {
        self.control(Control::Finish).await
    }

    /// Injects frames that the host received from the broker outside the replica's own connection.
    ///
    /// Returns `true` once the replica is done with them (`effects.done-with`), so that they can be
    /// acknowledged. Returns `false` if it freezes or stops first; the frames must then be
    /// delivered again, to any replica.
    pub async fn deliver(&self, bodies: Vec<Bytes>) -> bool {
        self.control(Control::Deliver(bodies.into_iter().map(Vec::from).collect())).await
    }

    /// Flushes the replica's frames and freezes it, keeping its inbox. Returns `false` if the
    /// replica has stopped.
    ///
    /// An always-awake replica then stays frozen until the next request or [`Replica::wake`]. If
    /// the broker makes no progress for 2 s, the remaining writes are sent after the replica wakes.
    pub async fn suspend(&self) -> bool {
        self.suspend_within(SETTLE_MAX).await
    }

    /// Like `suspend`, but waits until all writes are confirmed or the broker has made no progress
    /// for `timeout`. Any command except [`Replica::peek`] cuts the wait short.
    pub async fn suspend_within(&self, timeout: Duration) -> bool {
        self.control(Control::Suspend(timeout)).await
    }

    /// Shuts the replica down gracefully and deletes its inbox, like [`Replica::leave_within`] with
    /// [`LEAVE_TIMEOUT`]. Returns `false` if it had already stopped.
    pub async fn leave(&self) -> bool {
        self.leave_within(LEAVE_TIMEOUT).await
    }

    /// Shuts the replica down once all its writes are confirmed or the broker has made no progress
    /// for `timeout`. [`Report::unsent_writes`] then holds the number of unconfirmed writes. A
    /// replica with nothing to send does not wait for an unreachable broker.
    pub async fn leave_within(&self, timeout: Duration) -> bool {
        self.control(Control::Leave(timeout)).await
    }

    /// Stops the replica immediately, without flushing writes or notifying peers. The broker
    /// deletes its inbox once that has been unused for `config.retention-ms`.
    pub fn kill(&self) {
        self.shared.task.abort();
    }

    /// Waits until the replica has stopped, and returns the reason.
    pub async fn ended(&self) -> Ended {
        let mut report = self.news();
        loop {
            if let Phase::Ended(ended) = &report.borrow_and_update().phase {
                return ended.clone();
            }
            if report.changed().await.is_err() {
                // The event loop is gone, so its last report is final.
                return match &report.borrow().phase {
                    Phase::Ended(ended) => ended.clone(),
                    Phase::Awake { .. } | Phase::Frozen => Ended::Killed,
                };
            }
        }
    }

    async fn control(&self, control: Control) -> bool {
        self.send(|done| LoopCommand::Control(control, done)).await.is_some()
    }

    /// Sends a command, and returns its reply unless the event loop drops it.
    async fn send<T>(&self, command: impl FnOnce(oneshot::Sender<T>) -> LoopCommand) -> Option<T> {
        let (sender, reply) = oneshot::channel();
        self.shared.commands.send(command(sender)).await.ok()?;
        reply.await.ok()
    }
}

impl Drop for ReplicaHandleState {
    fn drop(&mut self) {
        self.task.abort();
    }
}
