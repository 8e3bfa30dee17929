//! The handle to a running replica: a component instance and its broker connection, driven by a
//! tokio task (see `crate::drive`).

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dayfly_common::metrics::Traffic;
use dayfly_common::short::ShortSettings;
use dayfly_driver::{BootstrapFallback, SETTLE_MAX, forget_lease};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;

use crate::broker::{Attachment, Broker, BrokerError, Link, LogCreation};
use crate::checkpoint::CheckpointError;
use crate::contract::{Request, Response};
use crate::drive::{self, Counters, LoopCommand, Watched};
use crate::lost::{CallError, Lost};
pub use crate::options::LEAVE_TIMEOUT;
use crate::options::{Confirm, Grant, Lease, ReplicaOptions};
use crate::report::{Ended, Phase, Report};
use crate::runtime::Runtime;
use crate::world::World;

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
    #[error(transparent)]
    Store(#[from] CheckpointError),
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
    report: watch::Receiver<Report>,
    news: watch::Receiver<Report>,
    counters: Counters,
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

/// Creates the inbox before the first frame is published, so that it buffers the messages that peers
/// send while the replica bootstraps. Also returns whether the broker may have lost its log.
async fn first_connection(
    broker: &dyn Broker,
    attachment: &Attachment,
) -> Result<(Option<Box<dyn Link>>, bool), BrokerError> {
    let log_may_be_lost = broker.may_have_lost_log(None).await?;
    let link = if broker.bucket().is_some() { None } else { Some(broker.attach(attachment.clone()).await?) };
    Ok((link, log_may_be_lost))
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
        if short.is_some() && !matches!(options.lease, Lease::Granted { .. }) {
            return Err(StartError::Config("short invocations need `Lease::Granted`".to_owned()));
        }
        let has_bucket = broker.bucket().is_some();
        if has_bucket && (options.stores() || options.config.log_bytes > 0) {
            return Err(StartError::Config("a bucket-only replica has no checkpoint store or broker log".to_owned()));
        }
        if has_bucket && options.confirm == Confirm::Stored {
            options.confirm = Confirm::Broker;
        }
        if options.confirm == Confirm::Stored && !options.stores() {
            return Err(StartError::Config("`confirm` is `stored`, but no checkpoint store is configured".to_owned()));
        }
        let is_log_new = settle_optional_log(&*broker, &mut options).await;
        options.config.component_hash = runtime.component_hash().to_owned();
        let servers = if options.config.bootstrap_ms > 0 { broker.servers().await } else { None };
        let servers = servers.map(|count| u32::try_from(count).unwrap_or(u32::MAX));
        // A node that is always awake has time to wait for a peer that is starting too.
        let skips_peers = short.is_some() && options.config.log_bytes > 0;
        let fallback = if skips_peers { BootstrapFallback::Log } else { BootstrapFallback::None };
        options.config.bootstrap_ms = fallback.bootstrap_ms(servers, options.config.bootstrap_ms);
        let mut instance = runtime.instantiate(world).map_err(StartError::Instance)?;
        if !options.stores_each_write() {
            instance.lift_time_limit();
        }
        if options.hold_folding {
            instance.hold_folding().map_err(StartError::Instance)?;
        }
        if has_bucket {
            instance.use_bucket().map_err(StartError::Instance)?;
        }
        let failed = |error| match error {
            CallError::Refused(reason) => StartError::Config(reason),
            CallError::Lost(lost) => StartError::Instance(lost),
        };
        if let Some(calls) = &options.calls {
            instance.allow_calls(&calls.hosts).map_err(failed)?;
        }
        let started = instance.start(&options.config).map_err(failed)?;
        let attachment = Attachment { name: started.name.clone(), retention_ms: options.config.retention_ms };
        let (link, log_may_be_lost, unreachable) = match first_connection(&*broker, &attachment).await {
            Ok((link, log_may_be_lost)) => (link, log_may_be_lost || is_log_new, None),
            // The replica can serve its stored state until the broker is back.
            Err(error @ BrokerError::Unreachable(_)) if options.stores() => (None, true, Some(error)),
            Err(error) => return Err(StartError::Broker(error)),
        };
        let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
        let (name, incarnation) = (started.name, started.incarnation);
        let (runtime, effects, expects_peer) = (runtime.clone(), started.effects, servers > Some(0));
        let started_instance = drive::StartedInstance { runtime, instance, effects, log_may_be_lost, expects_peer };
        let has_store = options.stores();
        let mut drive = drive::EventLoop::new(receiver, started_instance, broker, attachment, link, options, short);
        drive.open_bucket().await.map_err(start_error)?;
        if let Some(error) = unreachable {
            drive.load_without_broker(error).await.map_err(start_error)?;
        }
        let (report, news, counters) = (drive.report(), drive.major_changes(), drive.counters());
        let task = tokio::spawn(drive.run()).abort_handle();
        Ok(Self {
            shared: Arc::new(ReplicaHandleState {
                name,
                incarnation,
                has_store,
                commands,
                report,
                news,
                counters,
                task,
            }),
        })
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
        self.shared.report.borrow().clone()
    }

    /// Returns the replica's traffic counters. This is cheap, since it does not call the component.
    pub fn traffic(&self) -> Traffic {
        *self.shared.counters.lock()
    }

    /// Returns a receiver that is notified of every status change.
    pub fn watch(&self) -> watch::Receiver<Report> {
        self.shared.report.clone()
    }

    /// Like `watch`, but does not notify when only [`Report::quiet`], [`Report::unsettled`] or
    /// [`Report::invocations`] change, which happens twice per write.
    pub fn news(&self) -> watch::Receiver<Report> {
        self.shared.news.clone()
    }

    /// Sends a request to the replica and returns its response. A frozen replica is woken, except
    /// under [`Lease::Granted`]. A write is acknowledged according to [`ReplicaOptions::confirm`].
    pub async fn invoke(&self, mut request: Request) -> Result<Response, InvokeError> {
        forget_lease(&mut request.headers);
        let (responder, response) = oneshot::channel();
        let taken = Arc::new(AtomicBool::new(false));
        let command = LoopCommand::Invoke { request, responder, taken: Arc::clone(&taken) };
        self.shared.commands.send(command).await.map_err(|_| InvokeError::NotTaken)?;
        response.await.map_err(|_| match taken.load(Ordering::SeqCst) {
            true => InvokeError::InDoubt,
            false => InvokeError::NotTaken,
        })
    }

    /// Subscribes to a read, to get a new response whenever its result changes. A frozen replica is
    /// woken as for [`Replica::invoke`]. Watches do not keep a replica awake, and end when it
    /// freezes.
    pub async fn watch_read(&self, request: Request) -> Result<Watched, InvokeError> {
        let (subscriber, watched) = oneshot::channel();
        self.shared
            .commands
            .send(LoopCommand::Watch { request, subscriber })
            .await
            .map_err(|_| InvokeError::NotTaken)?;
        watched.await.map_err(|_| InvokeError::NotTaken)
    }

    /// Saves the replica's current state, and completes once the checkpoint store has all of it. A
    /// frozen replica is woken as for [`Replica::invoke`].
    pub async fn save(&self) -> Result<(), ForcedSaveError> {
        if !self.shared.has_store {
            return Err(ForcedSaveError::NoStore);
        }
        let (outcome, requested) = oneshot::channel();
        self.shared.commands.send(LoopCommand::Save { outcome }).await.map_err(|_| ForcedSaveError::Interrupted)?;
        let saving = requested.await.map_err(|_| ForcedSaveError::Interrupted)?;
        Ok(saving.await.map_err(|_| ForcedSaveError::Interrupted)??)
    }

    /// Sends a read request for monitoring, which neither wakes the replica nor keeps it awake.
    /// Returns `None` if the replica is frozen or has stopped.
    pub async fn peek(&self, request: Request) -> Option<Response> {
        let (responder, response) = oneshot::channel();
        self.shared.commands.send(LoopCommand::Peek { request, responder }).await.ok()?;
        response.await.ok()
    }

    /// Wakes the replica or keeps it awake until `until_ms`, in milliseconds since the Unix epoch.
    /// Completes once the replica is awake, or returns `false` if it has stopped.
    pub async fn wake(&self, until_ms: u64) -> bool {
        self.command(|done| LoopCommand::Wake { until_ms, done }).await
    }

    /// Lets a replica with [`Lease::Granted`] run for the period in `grant`. Completes once the
    /// replica is awake, or returns `false` if it has stopped.
    ///
    /// A grant may extend the current period but never shortens it. If any grant has no idle
    /// timeout, the replica stays awake until that grant ends, even when idle.
    pub async fn grant(&self, grant: Grant) -> bool {
        self.command(|done| LoopCommand::Grant { grant, done }).await
    }

    /// Makes a bucket-only replica read its bucket for `period`, while it is awake.
    pub async fn keep_polling(&self, period: Duration) {
        self.command(|done| LoopCommand::KeepPolling { period, done }).await;
    }

    /// Ends a short invocation. Completes once the replica is frozen, or returns `false` if it has
    /// stopped.
    pub async fn finish_invocation(&self) -> bool {
        self.command(|done| LoopCommand::Finish { done }).await
    }

    /// Injects frames that the host received from the broker outside the replica's own connection.
    ///
    /// Returns `true` once the replica is done with them (`effects.done-with`), so that they can be
    /// acknowledged. Returns `false` if it freezes or stops first; the frames must then be
    /// delivered again, to any replica.
    pub async fn deliver(&self, bodies: Vec<Bytes>) -> bool {
        self.command(|done| LoopCommand::Deliver { bodies, done }).await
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
        self.command(|done| LoopCommand::Suspend { timeout, done }).await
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
        self.command(|done| LoopCommand::Leave { timeout, done }).await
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

    async fn command(&self, command: impl FnOnce(oneshot::Sender<()>) -> LoopCommand) -> bool {
        let (done, completed) = oneshot::channel();
        self.shared.commands.send(command(done)).await.is_ok() && completed.await.is_ok()
    }

    /// Waits up to `within` for the replica to have no pending work, and returns whether it became
    /// idle.
    pub async fn quiet(&self, within: Duration) -> bool {
        let mut report = self.watch();
        let quiet = report.wait_for(|report| report.quiet && report.unsettled == 0);
        matches!(tokio::time::timeout(within, quiet).await, Ok(Ok(_)))
    }
}

impl Drop for ReplicaHandleState {
    fn drop(&mut self) {
        self.task.abort();
    }
}
