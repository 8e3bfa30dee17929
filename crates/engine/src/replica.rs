//! A replica that runs: an instance with its link to the broker, driven by a task of its own (see `crate::drive`).

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dayfly_driver::forget_lease;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::AbortHandle;

use crate::broker::{Attachment, Broker, BrokerError};
use crate::contract::{Request, Response};
use crate::drive::{self, Command, Counters, Traffic, Watched};
use crate::lost::{CallError, Lost};
pub use crate::options::LEAVE_PATIENCE;
use crate::options::{Confirm, Grant, Lease, ReplicaOptions};
use crate::report::{Ended, Phase, Report};
use crate::runtime::Runtime;
use crate::world::World;

/// Why an invocation has no answer.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvokeError {
    /// The replica ended before it took the request, or is frozen and not to be woken by it, or its awake period ended while the
    /// request waited for a lease: nothing was applied.
    #[error("the replica stopped or was frozen before it accepted the request")]
    NotTaken,
    /// The replica ended after it took the request: a write may or may not have been applied.
    #[error("the replica stopped while handling the request: a write may or may not have been applied")]
    InDoubt,
}

/// Why a replica could not be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// There is no room for another instance, or it was lost at once.
    #[error("{0}")]
    Instance(Lost),
    /// The configuration is out of bounds; the text names field and bound.
    #[error("{0}")]
    Config(String),
    /// There is no broker, or it refused.
    #[error("{0}")]
    Broker(BrokerError),
}

/// How long a replica that is kept awake waits for the database where somebody has it, in milliseconds: a busy machine may keep that
/// one from answering for seconds, and then silence does not say that there is no database.
pub const SERVED_MS: u32 = 30_000;

/// How many commands wait for a replica at most; who sends one more waits.
const COMMANDS_MAX: usize = 256;

/// A running replica. Clones are the same one. When the last is dropped, it is killed.
#[derive(Clone)]
pub struct Replica {
    shared: Arc<Shared>,
}

struct Shared {
    name: String,
    incarnation: u64,
    commands: mpsc::Sender<Command>,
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

impl Replica {
    /// Makes an instance, starts it, declares its inbox, loads stored state, and drives it by a task of the calling
    /// tokio runtime. With [`Lease::Invoked`] it stays frozen until it is invoked; otherwise it wakes at once. The world
    /// has to show
    /// the real time; for a virtual one, step an [`crate::Instance`] by hand.
    pub async fn start(
        runtime: &Runtime,
        broker: Arc<dyn Broker>,
        world: impl World + 'static,
        mut options: ReplicaOptions,
    ) -> Result<Self, StartError> {
        if options.confirm == Confirm::Stored && !options.stores() {
            return Err(StartError::Config("`confirm` is `stored`, but no checkpoint store is configured".to_owned()));
        }
        options.config.component_hash = runtime.component_hash().to_owned();
        let stays = !matches!(options.lease, Lease::Granted { .. });
        let would_search_briefly = stays && (1..SERVED_MS).contains(&options.config.bootstrap_ms);
        if would_search_briefly && broker.servers().await.is_some_and(|servers| servers > 0) {
            options.config.bootstrap_ms = SERVED_MS;
        }
        let mut instance = runtime.instantiate(world).map_err(StartError::Instance)?;
        if options.hold_folding {
            instance.hold_folding().map_err(StartError::Instance)?;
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
        let doubts_log = broker.may_have_lost_log(None).await.map_err(StartError::Broker)?;
        // Declared before the first frame is published, and consumed from then on: what comes while it is filled waits.
        let link = broker.attach(attachment.clone()).await.map_err(StartError::Broker)?;
        let (commands, receiver) = mpsc::channel(COMMANDS_MAX);
        let (name, incarnation) = (started.name, started.incarnation);
        let begun = drive::Begun { runtime: runtime.clone(), instance, effects: started.effects, doubts_log };
        let drive = drive::Drive::new(receiver, begun, broker, attachment, link, options);
        let (report, news, counters) = (drive.report(), drive.news(), drive.counters());
        let task = tokio::spawn(drive.run()).abort_handle();
        Ok(Self { shared: Arc::new(Shared { name, incarnation, commands, report, news, counters, task }) })
    }

    /// Its name.
    pub fn name(&self) -> &str {
        &self.shared.name
    }

    /// Its incarnation when it was started.
    pub fn incarnation(&self) -> u64 {
        self.shared.incarnation
    }

    /// What can be told of it now.
    pub fn report(&self) -> Report {
        self.shared.report.borrow().clone()
    }

    /// What it has sent and received up to now. Cheap: it does not call the replica.
    pub fn traffic(&self) -> Traffic {
        self.shared.counters.read()
    }

    /// To wait for changes of the report.
    pub fn watch(&self) -> watch::Receiver<Report> {
        self.shared.report.clone()
    }

    /// The same, but for changes of what is under way alone ([`Report::quiet`], [`Report::unsettled`] and
    /// [`Report::invocations`]): to follow a replica without being woken twice by each write.
    pub fn news(&self) -> watch::Receiver<Report> {
        self.shared.news.clone()
    }

    /// Has it answer a request; a frozen one is woken for it, unless its lease is [`Lease::Granted`]. A write is answered
    /// as [`ReplicaOptions::confirm`] says.
    pub async fn invoke(&self, mut request: Request) -> Result<Response, InvokeError> {
        forget_lease(&mut request.headers);
        let (answer, answered) = oneshot::channel();
        let taken = Arc::new(AtomicBool::new(false));
        let command = Command::Invoke { request, answer, taken: Arc::clone(&taken) };
        self.shared.commands.send(command).await.map_err(|_| InvokeError::NotTaken)?;
        answered.await.map_err(|_| match taken.load(Ordering::SeqCst) {
            true => InvokeError::InDoubt,
            false => InvokeError::NotTaken,
        })
    }

    /// Has it answer a read whenever the answer changes; a frozen replica is woken for it, as by [`Replica::invoke`]. Watches keep no
    /// replica awake, and end when it freezes.
    pub async fn watch_read(&self, request: Request) -> Result<Watched, InvokeError> {
        let (answers, watched) = oneshot::channel();
        self.shared.commands.send(Command::Watch { request, answers }).await.map_err(|_| InvokeError::NotTaken)?;
        watched.await.map_err(|_| InvokeError::NotTaken)
    }

    /// Has it answer a reading request if it is awake, without keeping it awake: for those who watch. `None` if it is
    /// frozen or has ended.
    pub async fn peek(&self, request: Request) -> Option<Response> {
        let (answer, answered) = oneshot::channel();
        self.shared.commands.send(Command::Peek { request, answer }).await.ok()?;
        answered.await.ok()
    }

    /// Wakes it, or keeps it awake, until this time in milliseconds since 1970; it has been carried out when this
    /// returns. `false` if the replica has ended.
    pub async fn wake(&self, until_ms: u64) -> bool {
        self.command(|done| Command::Wake { until_ms, done }).await
    }

    /// Has a replica with [`Lease::Granted`] be awake for this period; it has been woken when this returns. A period that
    /// lasts is prolonged, never shortened, and not ended by quiet before the end of one that was granted without.
    /// `false` if the replica has ended.
    pub async fn grant(&self, grant: Grant) -> bool {
        self.command(|done| Command::Grant { grant, done }).await
    }

    /// Hands in bodies of frames that a host took from the broker by itself, in place of the replica's link. Returns when
    /// the replica is done with them (`effects.done-with`), so that the broker may forget them. `false` if it is frozen,
    /// or was before that, or has ended: they are to be handed in again, to whichever replica.
    pub async fn deliver(&self, bodies: Vec<Bytes>) -> bool {
        self.command(|done| Command::Deliver { bodies, done }).await
    }

    /// Freezes it: its frames are settled, its inbox stays. A standing replica wakes only with the next invocation or
    /// [`Replica::wake`]. What a broker that is away does not take within 2 s goes out after the thaw. `false` if the replica
    /// has ended.
    pub async fn suspend(&self) -> bool {
        self.suspend_within(drive::SETTLE_MAX).await
    }

    /// The same, with another patience: the freeze waits for the broker until all writes are sent, or the broker has taken
    /// none for so long. Any command but [`Replica::peek`] ends the wait.
    pub async fn suspend_within(&self, patience: Duration) -> bool {
        self.command(|done| Command::Suspend { patience, done }).await
    }

    /// Lets it say farewell and end, with its inbox. The broker is waited for as [`Replica::leave_within`] does, with
    /// [`LEAVE_PATIENCE`]. `false` if it had ended before.
    pub async fn leave(&self) -> bool {
        self.leave_within(LEAVE_PATIENCE).await
    }

    /// The same, with another patience: it ends once all writes that it has accepted are sent, or the broker has taken none
    /// for so long; [`Report::unsent_writes`] tells how many were not. One that has nothing to send does not wait for a
    /// broker that is away.
    pub async fn leave_within(&self, patience: Duration) -> bool {
        self.command(|done| Command::Leave { patience, done }).await
    }

    /// Ends it without notice, wherever it is: what it was doing is not done. Its inbox stays until the retention.
    pub fn kill(&self) {
        self.shared.task.abort();
    }

    /// Waits until it has ended, and tells how.
    pub async fn ended(&self) -> Ended {
        let mut report = self.news();
        loop {
            if let Phase::Ended(ended) = &report.borrow_and_update().phase {
                return ended.clone();
            }
            if report.changed().await.is_err() {
                // The task is gone; what it said last is what it leaves.
                return match &report.borrow().phase {
                    Phase::Ended(ended) => ended.clone(),
                    Phase::Awake { .. } | Phase::Frozen => Ended::Killed,
                };
            }
        }
    }

    async fn command(&self, command: impl FnOnce(oneshot::Sender<()>) -> Command) -> bool {
        let (done, carried_out) = oneshot::channel();
        self.shared.commands.send(command(done)).await.is_ok() && carried_out.await.is_ok()
    }

    /// Waits until it has nothing left to do, or this long; whether it had.
    pub async fn quiet(&self, within: Duration) -> bool {
        let mut report = self.watch();
        let quiet = report.wait_for(|report| report.quiet && report.unsettled == 0);
        matches!(tokio::time::timeout(within, quiet).await, Ok(Ok(_)))
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        self.task.abort();
    }
}
