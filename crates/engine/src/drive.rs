//! The drive loop: carries out for one replica what `dayfly-driver` asks for, and tells it what happens.
//!
//! While the replica is awake the loop waits for whichever comes first: a command, an event of the link, a link where
//! there is none, a piece of the log, the vault, or a time. While it is frozen only commands are looked at: no tick, no
//! delivery, no acknowledgement.

mod archived;
mod calling;
mod connection;
mod counters;
mod moving;
mod native;
mod replay;
mod stored;
mod watches;

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use dayfly_driver::{Action, Backoff, Disclosure, Driver, Policy, Task, Watch, awaits_lease};
use serde_json::Value;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until, timeout};

use self::archived::{Archived, Step, next_step};
use self::calling::{Called, next_called};
use self::connection::{Attaching, Attempt, attached, next_event};
pub(crate) use self::counters::Counters;
pub use self::counters::{Latency, Received, Sent, Traffic, Volume};
use self::native::{Asked, Clock, Native, Reply, Waiting};
use self::replay::{LogRead, Read, Reading, next_read};
use self::stored::{Saving, Storing, saved};
pub use self::watches::Watched;
use self::watches::Watches;
use crate::broker::{Attachment, Broker, Link, LinkEvent};
use crate::checkpoint::VaultError;
use crate::contract::{Effects, Receipt, Request, Response, Timestamp};
use crate::instance::Instance;
use crate::lost::Lost;
use crate::options::{Confirm, Grant, ReplicaOptions};
use crate::report::{Ended, Phase, Report};
use crate::runtime::Runtime;
use crate::world::Chance;

/// What a replica is asked to do.
pub(crate) enum Command {
    Invoke {
        request: Request,
        answer: oneshot::Sender<Response>,
        taken: Arc<AtomicBool>,
    },
    /// The same for a read whose answers are wanted as they change.
    Watch {
        request: Request,
        answers: oneshot::Sender<Watched>,
    },
    /// Answers while it is awake; a frozen replica drops it.
    Peek {
        request: Request,
        answer: oneshot::Sender<Response>,
    },
    Wake {
        until_ms: Timestamp,
        done: oneshot::Sender<()>,
    },
    Grant {
        grant: Grant,
        done: oneshot::Sender<()>,
    },
    /// Answers when the component is done with them; dropped if it is frozen before.
    Deliver {
        bodies: Vec<Bytes>,
        done: oneshot::Sender<()>,
    },
    /// Freezes it. A broker that takes none of its writes is waited for so long.
    Suspend {
        patience: Duration,
        done: oneshot::Sender<()>,
    },
    /// Has it end. A broker that takes none of its writes is waited for so long.
    Leave {
        patience: Duration,
        done: oneshot::Sender<()>,
    },
}

/// How long an end waits for the outcomes of frames that carry no writes, and then for the end of the link.
pub(crate) const SETTLE_MAX: Duration = Duration::from_secs(2);
/// How many commands are carried out before the broker is listened to again.
const COMMANDS_A_TURN: usize = 32;
/// No wait is longer: the wall clock, which the component's times refer to, may jump, and a process that was stopped
/// while it waited notices only what went beyond the wait.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// A reason to leave the loop. A broken link is mended within it.
#[derive(Debug)]
struct End(Ended);

impl From<Lost> for End {
    fn from(lost: Lost) -> Self {
        Self(Ended::Lost(lost))
    }
}

/// An instance that has been started.
pub(crate) struct Begun {
    /// Where it can move to another.
    pub(crate) runtime: Runtime,
    pub(crate) instance: Instance,
    /// What its start asked for.
    pub(crate) effects: Effects,
    /// The broker had no log for it.
    pub(crate) doubts_log: bool,
}

/// One replica, and the ways to all that it needs.
pub(crate) struct Drive {
    driver: Driver<Native>,
    clock: Clock,
    chance: Chance,
    commands: mpsc::Receiver<Command>,
    /// A command that came while an awake period ended, and wants the replica awake: it is the next to be carried out.
    next_command: Option<Command>,
    /// Who waits until the replica is awake, or frozen.
    waiting: Vec<oneshot::Sender<()>>,
    runtime: Runtime,
    instance: Instance,
    /// When it last looked whether to move to another.
    looked_at: Instant,
    broker: Arc<dyn Broker>,
    attachment: Attachment,
    /// None while it is frozen, or while the broker cannot be reached.
    link: Option<Box<dyn Link>>,
    /// The attempt to get one.
    attaching: Option<Attaching>,
    /// Why there is no link, since the last one broke or an attempt failed.
    unlinked: Option<String>,
    /// The last link broke, and did not just end with an awake period.
    broke: bool,
    options: ReplicaOptions,
    report: watch::Sender<Report>,
    /// The same but for what is under way: many follow a replica, and each write would wake them twice.
    news: watch::Sender<Report>,
    counters: Counters,
    obituary: Obituary,
    watch: Watch,
    /// How often the process was found to have been stopped, and for how many milliseconds at longest.
    gaps: (u64, u64),
    reading: Option<Reading>,
    log_read: LogRead,
    /// The log was cut to so many bytes, which is less than it is to hold.
    log_cut_at: Option<u64>,
    replay_backoff: Backoff,
    /// Before the log is read again.
    replay_pause: Duration,
    saving: Option<Saving>,
    /// What its vault has.
    saved_version: u64,
    /// How often the vault failed, or had a part that was broken.
    vault_errors: u64,
    /// What it said last.
    vault_error: Option<String>,
    /// The vault had all of its state when it last froze or left.
    stored_whole: bool,
    storing: Storing,
    /// None without an object store, and from a start anew until that is read again.
    archived: Option<Archived>,
    watches: Watches,
    /// The calls of triggers that are under way. One that ends during a freeze is settled after the thaw.
    calls: JoinSet<Called>,
}

/// What a turn of the loop is about.
enum Turn {
    /// None: nobody can give a command any more.
    Command(Option<Command>),
    Event(LinkEvent),
    Attached(Attempt),
    Read(Read),
    Saved((u64, Result<(), VaultError>)),
    Archive(Step),
    Called(Called),
    Due,
}

impl Drive {
    pub(crate) fn new(
        commands: mpsc::Receiver<Command>,
        Begun { runtime, instance, effects, doubts_log }: Begun,
        broker: Arc<dyn Broker>,
        attachment: Attachment,
        link: Box<dyn Link>,
        options: ReplicaOptions,
    ) -> Self {
        let (report, news) = (watch::Sender::new(Report::default()), watch::Sender::new(Report::default()));
        let counters = Counters::default();
        counters.attached(link.backlog(), false);
        let clock = Clock::new();
        let policy = Policy {
            lease: options.lease,
            confirm: Duration::from_millis(options.confirm_ms),
            settle: SETTLE_MAX,
            prompt: options.prompt,
            save_every: Duration::from_millis(if options.stores() { options.save_every_ms } else { 0 }),
            log_over_link: false,
            is_model: false,
        };
        let mut driver = Driver::new(policy, clock.now());
        driver.linked(0, clock.now());
        if doubts_log {
            driver.doubt_log();
        }
        let mut drive = Self {
            driver,
            clock,
            // A system without randomness starts no replica; that all come back at once would be the lesser harm.
            chance: Chance::new(getrandom::u64().unwrap_or(0)),
            commands,
            next_command: None,
            waiting: Vec::new(),
            runtime,
            instance,
            looked_at: Instant::now(),
            broker,
            attachment,
            link: Some(link),
            attaching: None,
            unlinked: None,
            broke: false,
            options,
            obituary: Obituary { reports: [report.clone(), news.clone()], ended: Ended::Killed },
            report,
            news,
            counters,
            watch: Watch::new(clock.now()),
            gaps: (0, 0),
            reading: None,
            log_read: LogRead::default(),
            log_cut_at: None,
            replay_backoff: Backoff::default(),
            replay_pause: Duration::ZERO,
            saving: None,
            saved_version: 0,
            vault_errors: 0,
            vault_error: None,
            stored_whole: false,
            storing: Storing::default(),
            archived: None,
            watches: Watches::new(),
            calls: JoinSet::new(),
        };
        drive.take(effects);
        drive
    }

    pub(crate) fn report(&self) -> watch::Receiver<Report> {
        self.report.subscribe()
    }

    pub(crate) fn news(&self) -> watch::Receiver<Report> {
        self.news.subscribe()
    }

    pub(crate) fn counters(&self) -> Counters {
        self.counters.clone()
    }

    /// Runs until the replica ends. Cancelling it anywhere is a kill.
    pub(crate) async fn run(mut self) {
        let Err(End(ended)) = self.live().await;
        // Those who wait hear that it ended: their channels close with `self`.
        self.obituary.ended = ended;
    }

    async fn live(&mut self) -> Result<std::convert::Infallible, End> {
        self.load().await?;
        self.driver.begin(self.clock.now());
        self.expect(Duration::ZERO);
        loop {
            self.carry_out().await?;
            self.tidy_if_due()?;
            self.notify_watchers()?;
            self.begin_calls()?;
            self.save_if_awaited()?;
            self.watches.release(&self.attachment.name);
            self.tell();
            if !self.driver.is_waking() && !self.driver.is_parting() {
                self.answer_waiting();
            }
            let Some(due) = self.driver.due(self.clock.now()) else {
                let command = match self.next_command.take() {
                    Some(command) => Some(command),
                    None => self.commands.recv().await,
                };
                // Time that passes while it is frozen is not unnoticed.
                self.expect(Duration::ZERO);
                self.obey(command.ok_or(End(Ended::Killed))?).await?;
                continue;
            };
            // Twice a turn: here for what the last turn took, below for what this one waits for.
            self.notice_gap().await;
            let wait_until = self.clock.at(due).min(Instant::now() + WAIT_MAX);
            let wait_until = self.watches.due().map_or(wait_until, |due| due.min(wait_until));
            self.expect(wait_until.saturating_duration_since(Instant::now()));
            let takes_commands = self.next_command.is_none() && !self.driver.is_waking();
            let turn = tokio::select! {
                command = self.commands.recv(), if takes_commands => Turn::Command(command),
                event = next_event(self.link.as_mut()) => Turn::Event(event),
                outcome = attached(self.attaching.as_mut()) => Turn::Attached(outcome),
                read = next_read(self.reading.as_mut()) => Turn::Read(read),
                saved = saved(self.saving.as_mut()) => Turn::Saved(saved),
                step = next_step(self.archived.as_mut()), if !self.driver.is_waking() => Turn::Archive(step),
                called = next_called(&mut self.calls), if !self.driver.is_waking() => Turn::Called(called),
                () = sleep_until(wait_until) => Turn::Due,
            };
            self.notice_gap().await;
            match turn {
                Turn::Command(Some(command)) => {
                    self.obey(command).await?;
                    self.obey_waiting().await?;
                    self.carry_out().await?;
                    if !self.commands.is_empty() {
                        // Where sockets share this thread, answers go out and confirmations come in before the next requests.
                        tokio::task::yield_now().await;
                    }
                    // Some commands take their time, and are bounded in it.
                    self.expect(Duration::ZERO);
                }
                Turn::Command(None) => return Err(End(Ended::Killed)),
                Turn::Event(event) => self.hear(event)?,
                Turn::Attached(outcome) => self.adopt(outcome)?,
                Turn::Read(read) => self.replay(read),
                Turn::Saved(saved) => self.note_saved(saved),
                Turn::Archive(step) => {
                    self.step(step)?;
                    self.expect(Duration::ZERO);
                }
                Turn::Called(called) => self.settle_call(called)?,
                Turn::Due => {
                    self.driver.retain_answers(Waiting::is_there);
                    self.carry_out().await?;
                    self.move_if_worth().await?;
                    self.expect(Duration::ZERO);
                }
            }
        }
    }

    /// Takes commands that wait already, without looking at anything else in between: where many clients ask at once,
    /// that costs more than the answers.
    async fn obey_waiting(&mut self) -> Result<(), End> {
        for _ in 1..COMMANDS_A_TURN {
            if !self.driver.is_awake() || self.driver.is_waking() {
                break;
            }
            let Ok(command) = self.commands.try_recv() else { break };
            self.obey(command).await?;
        }
        Ok(())
    }

    async fn obey(&mut self, command: Command) -> Result<(), End> {
        if !matches!(command, Command::Invoke { .. } | Command::Watch { .. } | Command::Peek { .. }) {
            // What was asked before comes before.
            self.carry_out().await?;
        }
        // Not read before it is needed: most commands are requests.
        let clock = self.clock;
        match command {
            Command::Peek { request, answer } => {
                self.driver.look(Asked { request, reply: Reply::Once(answer), taken: None })
            }
            // Whoever gave it hears from the dropped channel that it was not carried out.
            _ if self.driver.is_leaving() => {}
            Command::Suspend { patience, done } => {
                self.driver.suspend(patience, clock.now());
                self.waiting.push(done);
            }
            command if self.driver.is_parting() => {
                self.next_command = Some(command);
                self.driver.hurry(clock.now());
            }
            Command::Invoke { request, answer, taken } => {
                self.driver.ask(Asked { request, reply: Reply::Once(answer), taken: Some(taken) });
            }
            Command::Watch { request, answers } => {
                self.driver.ask(Asked { request, reply: Reply::Changes(answers), taken: None });
            }
            Command::Wake { until_ms, done } => {
                self.driver.wake(Some(until_ms), clock.now());
                self.waiting.push(done);
            }
            Command::Grant { grant, done } => {
                self.driver.grant(grant, clock.now());
                self.waiting.push(done);
            }
            Command::Deliver { bodies, done } => self.driver.hand_in(bodies, Waiting::Bringer(done), clock.now()),
            Command::Leave { patience, done } => {
                self.save_ahead()?;
                self.driver.leave(patience, clock.now());
                self.waiting.push(done);
            }
        }
        Ok(())
    }

    /// Carries out all that there is to do.
    async fn carry_out(&mut self) -> Result<(), End> {
        while let Some(task) = self.driver.next(self.clock.now()) {
            let has_answered = self.act();
            match task {
                Task::Wake(until_ms) => {
                    let effects = self.instance.wake(until_ms)?;
                    self.take(effects);
                    // Whoever hears the answer that comes next may look whether it is awake.
                    self.tell();
                }
                Task::Tick => {
                    let effects = self.instance.tick()?;
                    self.take(effects);
                }
                Task::Suspend => {
                    self.watches.clear();
                    self.stored_whole = false;
                    let effects = self.instance.suspend()?;
                    self.take(effects);
                }
                Task::Leave => {
                    self.watches.clear();
                    self.stored_whole = false;
                    let effects = self.instance.leave()?;
                    self.take(effects);
                }
                Task::Settle(receipts) => {
                    self.counters.settled(&receipts);
                    if has_answered && self.driver.unanswered() == 0 {
                        // Where sockets share this thread, the answers go out first. Nobody else waits for what follows.
                        tokio::task::yield_now().await;
                    }
                    let receipts: Vec<Receipt> = receipts.into_iter().map(Receipt::from).collect();
                    let effects = self.instance.settle(&receipts)?;
                    self.take(effects);
                }
                Task::Receive(bodies) => {
                    let bodies: Vec<&[u8]> = bodies.iter().map(AsRef::as_ref).collect();
                    let effects = self.instance.receive(&bodies)?;
                    self.take(effects);
                }
                Task::Replay(bodies, end) => {
                    let bodies: Vec<&[u8]> = bodies.iter().map(AsRef::as_ref).collect();
                    let effects = self.instance.replay(&bodies, end)?;
                    self.instance.check_cluster_keys()?;
                    self.take(effects);
                }
                Task::Invoke(asked) => self.invoke(asked)?,
                Task::Reconnected => self.instance.reconnected()?,
                Task::DoubtLog => {
                    if let Some(effects) = self.instance.doubt_log()? {
                        self.take(effects);
                    }
                }
                Task::SendBurst => {
                    if let Some(effects) = self.instance.send_burst()? {
                        self.take(effects);
                    }
                }
                Task::CountUnsent => {
                    let writes = self.status()?["unsettled"].as_u64().unwrap_or(0);
                    self.driver.unsent(usize::try_from(writes).unwrap_or(usize::MAX), self.clock.now());
                    self.tell();
                }
                Task::Connect => self.begin_attaching(),
                Task::Disconnect => {
                    self.attaching = None;
                    if let Some(link) = self.link.take()
                        && timeout(self.options.lease.freeze_patience(), link.detach()).await.is_err()
                    {
                        self.driver.abandoned_link();
                    }
                    self.expect(Duration::ZERO);
                }
                Task::Retire => {
                    if let Some(link) = self.link.take() {
                        let _ = timeout(SETTLE_MAX, link.retire()).await;
                    }
                    // Whoever asked may look whether all was stored and sent.
                    self.tell();
                    self.answer_waiting();
                    return Err(End(Ended::Left));
                }
                Task::ReadLog => self.read_log(),
                Task::Load => {
                    self.load().await?;
                    self.expect(Duration::ZERO);
                }
                Task::Save => {
                    self.want_tidying();
                    self.save_ahead()?;
                }
                Task::SaveAll => {
                    self.save().await?;
                    self.expect(Duration::ZERO);
                }
            }
        }
        self.act();
        if !self.driver.is_reading_log() {
            self.reading = None;
        }
        Ok(())
    }

    /// Carries out what a call asked for.
    fn take(&mut self, effects: Effects) {
        if effects.started_anew {
            self.forget_former_life();
        }
        self.driver.take(effects.into(), self.clock.now());
        self.act();
    }

    fn forget_former_life(&mut self) {
        self.forget_stored();
        self.watches.reset_sessions();
        // The ids of its calls may be given again.
        self.calls = JoinSet::new();
    }

    /// Gives whether somebody got an answer.
    fn act(&mut self) -> bool {
        let mut has_answered = false;
        while let Some(action) = self.driver.next_action() {
            has_answered |= matches!(action, Action::Answer(_));
            match (action, &mut self.link) {
                (Action::ServeAnyone(serve), Some(link)) => link.serve_anyone(serve),
                (Action::Publish(frames), Some(link)) => {
                    self.counters.sent(&frames);
                    link.publish(frames);
                }
                (Action::Acknowledge(tags), Some(link)) => link.acknowledge(&tags),
                (Action::ServeAnyone(_) | Action::Publish(_) | Action::Acknowledge(_), None) => {}
                // Who asked may be gone; so below.
                (Action::Answer(Waiting::Client { answer, response }), _) => drop(answer.send(response)),
                (Action::Answer(Waiting::Bringer(done)), _) => drop(done.send(())),
                (Action::Unconfirmed(Waiting::Client { answer, .. }), _) => drop(answer.send(self.unconfirmed())),
                (Action::Unconfirmed(Waiting::Bringer(_)), _) => {}
            }
        }
        has_answered
    }

    /// What was commanded has been carried out.
    fn answer_waiting(&mut self) {
        for done in self.waiting.drain(..) {
            // Who asked may be gone.
            let _ = done.send(());
        }
    }

    fn invoke(&mut self, Asked { mut request, reply, taken }: Asked) -> Result<(), End> {
        let answer = match reply {
            Reply::Once(answer) => answer,
            Reply::Changes(answers) => {
                let watched = self.watch(request)?;
                // Who asked may be gone.
                let _ = answers.send(watched);
                return Ok(());
            }
        };
        // Whoever asked has gone away meanwhile: nobody would hear the answer, so nothing is begun.
        if answer.is_closed() {
            return Ok(());
        }
        if let Some(taken) = &taken {
            taken.store(true, Ordering::SeqCst);
        }
        let mut response = self.instance.invoke(&request)?;
        self.complete_status(&request, &mut response);
        let effects = std::mem::replace(&mut response.effects, nothing());
        if awaits_lease(&response.headers, &mut request.headers) {
            if let Some(taken) = &taken {
                taken.store(false, Ordering::SeqCst);
            }
            self.driver.park(Asked { request, reply: Reply::Once(answer), taken }, self.clock.now());
            self.take(effects);
            return Ok(());
        }
        let confirm = if taken.is_some() { self.options.confirm } else { Confirm::Local };
        if effects.started_anew {
            self.forget_former_life();
        }
        let answer = match self.disclosure(&request, &response) {
            Some(disclosure) => self.once_stored(answer, disclosure),
            None => answer,
        };
        let now = self.clock.now();
        match response.after.filter(|_| confirm != Confirm::Local) {
            None => drop(answer.send(response)),
            Some(id) => self.driver.answer_after(id, Waiting::Client { answer, response }, now),
        }
        // Not by `take`: after a start anew this write is one of the new state.
        self.driver.take(effects.into(), now);
        self.act();
        Ok(())
    }

    /// Why a response must wait for the next save, if it must.
    fn disclosure(&self, request: &Request, response: &Response) -> Option<Disclosure> {
        if self.options.confirm != Confirm::Stored {
            return None;
        }
        Disclosure::of(&request.method, &request.path, response.status)
    }

    /// What the component tells of itself.
    fn status(&mut self) -> Result<Value, End> {
        let request = Request {
            method: "GET".to_owned(),
            path: "/v1/status".to_owned(),
            query: String::new(),
            headers: Vec::new(),
            body: Vec::new(),
        };
        let mut response = self.instance.invoke(&request)?;
        let effects = std::mem::replace(&mut response.effects, nothing());
        self.take(effects);
        Ok(serde_json::from_slice(&response.body).unwrap_or_default())
    }

    /// The answer to a write that the broker did not confirm.
    fn unconfirmed(&self) -> Response {
        let cause = match self.link.as_ref().map(|link| link.blocked()) {
            None => "the broker cannot be reached, so it did not confirm the write".to_owned(),
            Some(Some(reason)) => format!("the broker takes no messages ({reason}), so it did not confirm the write"),
            Some(None) => "the broker did not confirm the write".to_owned(),
        };
        unconfirmed(&self.attachment.name, &cause)
    }

    fn tell(&self) {
        let report = Report {
            phase: match self.driver.awake_until_ms() {
                Some(until_ms) => Phase::Awake { until_ms },
                None => Phase::Frozen,
            },
            quiet: self.driver.is_quiet(),
            unsettled: self.driver.unsettled(),
            invocations: self.driver.unanswered(),
            wakes: self.driver.wakes(),
            connected: self.link.is_some(),
            unlinked: self.unlinked.clone(),
            blocked: self.link.as_ref().and_then(|link| link.blocked()),
            complete: self.driver.is_complete(),
            freeze_gaps: self.gaps.0,
            freeze_gap_ms_max: self.gaps.1,
            vault_errors: self.vault_errors,
            vault_error: self.vault_error.clone(),
            log_cut_at: self.log_cut_at,
            unsent_writes: self.driver.unsent_writes(),
            stored_whole: self.stored_whole,
            unread: Arc::clone(&self.storing.unread),
            stored: self.storing.outcome.clone(),
        };
        let is_modified = *self.report.borrow() != report;
        if is_modified {
            self.news.send_if_modified(|told| {
                // What is under way changes twice with each write.
                (told.quiet, told.unsettled, told.invocations) = (report.quiet, report.unsettled, report.invocations);
                let is_news = *told != report;
                if is_news {
                    told.clone_from(&report);
                }
                is_news
            });
            self.report.send_replace(report);
        }
    }
}

/// Tells how a replica ended, even where its task was cancelled.
struct Obituary {
    reports: [watch::Sender<Report>; 2],
    ended: Ended,
}

impl Drop for Obituary {
    fn drop(&mut self) {
        for reports in &self.reports {
            reports.send_modify(|report| report.phase = Phase::Ended(self.ended.clone()));
        }
    }
}

/// The answer to a write that is not as safe as was asked for.
fn unconfirmed(replica: &str, cause: &str) -> Response {
    let message =
        format!("{cause}; it is applied here and will be sent again: do not repeat it unless it may count twice");
    unavailable(replica, "unconfirmed", &message)
}

/// The error that replaces a response whose state could not be stored.
fn not_stored(replica: &str, disclosure: Disclosure, reason: &str) -> Response {
    match disclosure {
        Disclosure::Acknowledgement => unconfirmed(replica, &format!("the write is not stored: {reason}")),
        Disclosure::Observation => {
            let message = format!(
                "the response depends on writes that are not stored: {reason}; nothing was applied: send it again"
            );
            let mut response = unavailable(replica, "no_replica", &message);
            response.headers.push(("retry-after".to_owned(), "1".to_owned()));
            response
        }
    }
}

/// A 503 response in the format of the HTTP API.
fn unavailable(replica: &str, code: &str, message: &str) -> Response {
    let body = dayfly_host::http::error_body(code, message);
    Response {
        status: 503,
        headers: vec![
            ("content-type".to_owned(), "application/json".to_owned()),
            ("dayfly-replica".to_owned(), replica.to_owned()),
        ],
        body: body.to_string().into_bytes(),
        after: None,
        effects: nothing(),
    }
}

fn nothing() -> Effects {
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
