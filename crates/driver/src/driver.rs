//! The driver's state, and the methods through which a host reports events and effects. [`turn`]
//! derives the host's tasks from this state.

mod due;
mod handover;
mod maintenance;
mod outage;
mod polling;
mod resends;
mod servers;
mod short;
mod store;
mod turn;

use std::collections::VecDeque;
use std::time::Duration;

use dayfly_amqp::{LogCursor, LogPosition, Source};

use self::handover::Handover;
pub use self::handover::PeerStatus;
pub use self::outage::{BEST_EFFORT_WAIT, EAGER_WAIT};
pub use self::polling::Recency;
use self::polling::{PollingState, QueuedRequest};
use self::servers::Recount;
pub use self::short::ShortPolicy;
use self::short::ShortState;
pub use self::store::{StoreCondition, Throttling};
use crate::backoff::Backoff;
use crate::confirm_watch::ConfirmWatch;
use crate::drain::DrainProgress;
use crate::frames::{Fingerprint, Frames, PublishedFrame};
use crate::group_commit::GroupCommit;
use crate::host::{BrokerOutcome, Effects, FrameId, Host, Now, Receipt, Timestamp};
use crate::log_replay::LogReplay;
use crate::messages::IncomingMessages;
use crate::parked::ParkedRequests;
use crate::policy::{Grant, Lease, Policy, SETTLE_MAX};
use crate::rejection_watch::RejectionWatch;
use crate::responses::PendingResponses;
use crate::saves::Saves;
use crate::task::Action;

/// Maximum time that a replica spends on its inbox backlog before it serves the first request after
/// a freeze.
const CATCH_UP_MAX: Duration = Duration::from_millis(500);
/// Catching up on the inbox backlog stops if the broker delivers nothing for this long.
const CATCH_UP_PAUSE_MAX: Duration = Duration::from_millis(100);
/// How long a waking or restarted replica waits for a broker connection before it serves reads
/// without one.
const BROKER_WAIT: Duration = Duration::from_secs(2);
/// Minimum interval between ticks, in case the component keeps requesting an immediate tick.
const TICK_MIN: Duration = Duration::from_millis(1);

/// The lifecycle phase of a replica.
#[derive(Debug)]
enum DriverPhase {
    /// The replica is suspended and does no work.
    Frozen,
    /// The replica waits for a broker connection before it wakes. `until` is the time until which
    /// it will then stay awake, or `None` for the duration that the policy sets.
    Waking { until: Option<Duration>, timeout: Duration },
    /// The replica processes messages, ticks and requests.
    Awake,
    /// The replica is flushing its writes before it freezes or leaves.
    Draining(DrainProgress),
    /// The replica has left the cluster.
    Gone,
}

/// The state of the broker connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ConnectionPhase {
    /// Disconnected. Holds the time of the next connection attempt.
    Down(Duration),
    /// A connection attempt is in progress.
    Connecting,
    Up,
}

/// Progress through the inbox backlog after connecting. Requests are delayed until the backlog is
/// processed, so that their responses include the writes that were queued.
#[derive(Debug)]
struct CatchUp {
    /// Number of backlog messages not yet received.
    remaining: usize,
    /// Deadline for processing the whole backlog.
    until: Duration,
    /// Time at which catching up stops unless another message arrives.
    idle_deadline: Duration,
    /// Whether requests also wait for the broker's next publish outcome.
    awaits_outcome: bool,
}

/// The state machine that decides what a host does next for one replica.
///
/// See the [crate documentation](crate) for the event loop that a host runs around it.
///
/// # Examples
///
/// ```
/// use std::time::Duration;
///
/// use dayfly_driver::{Driver, FrameId, Host, Lease, Now, Policy, Task};
///
/// struct MyHost;
///
/// impl Host for MyHost {
///     type Frame = (FrameId, Vec<u8>);
///     type Body = Vec<u8>;
///     type Request = String;
///     type Answer = String;
///
///     fn frame_id(frame: &Self::Frame) -> FrameId {
///         frame.0
///     }
///
///     fn body_bytes(body: &Self::Body) -> usize {
///         body.len()
///     }
/// }
///
/// let policy = Policy {
///     lease: Lease::Standing { lease_ms: 10_000 },
///     confirm: Duration::from_secs(10),
///     settle: Duration::from_secs(2),
///     prompt: true,
///     save_every: Duration::ZERO,
/// };
/// let now = Now { wall: Duration::from_secs(1_000), steady: Duration::ZERO };
/// let mut driver = Driver::<MyHost>::new(policy, now);
///
/// // The host has connected to the broker and found an empty inbox.
/// driver.linked(0, now);
/// driver.begin(now);
///
/// // The only task is to call `lifecycle.wake` with the end of the awake period.
/// assert!(matches!(driver.next(now), Some(Task::Wake(1_010_000))));
/// assert!(driver.next(now).is_none());
///
/// // The period must be renewed when half of it has passed.
/// assert_eq!(driver.due(now), Some(Duration::from_secs(5)));
/// ```
pub struct Driver<H: Host> {
    policy: Policy,
    phase: DriverPhase,
    link: ConnectionPhase,
    /// Whether the host has a connection or connection attempt that the driver has not yet closed.
    is_attached: bool,
    /// Whether the connection is down because it failed, and not because the driver closed it.
    is_cut_off: bool,
    /// Whether the latest publish outcome was a rejection.
    was_rejected: bool,
    /// Whether a lost broker connection still has to be reported to the component.
    has_lost_link: bool,
    /// Whether the component still has to be notified that the broker log may have lost data.
    log_may_be_lost: bool,
    backoff: Backoff,
    /// See [`Driver::reconnect_eagerly`].
    is_eager: bool,
    /// Set from the loss of a working connection until the first attempt to replace it has ended.
    /// Holds the time after which that attempt counts as failed.
    reconnect_deadline: Option<Duration>,
    /// Whether the component has been notified of the present outage.
    has_reported_outage: bool,
    /// The awaited frames that were lost with their connection, and may just have been resent.
    lost_frames: Vec<FrameId>,
    /// Index of the next step to run in `STEPS`.
    step: usize,
    actions: VecDeque<Action<H>>,

    // Values that the component returned from its most recent call.
    next_tick: Option<Duration>,
    serves_anyone: bool,
    is_quiet: bool,
    wants_log: bool,
    /// Whether the component has restarted with empty state and the host has yet to reconnect.
    has_restarted: bool,

    /// Whether the next effects come from a call to `lifecycle.tick`.
    is_ticking: bool,
    /// Earliest time of the next tick, on the monotonic clock.
    tick_after: Duration,
    /// Wall-clock time until which the replica has announced that it stays awake, or `None` while
    /// frozen.
    awake_until: Option<Duration>,
    /// Wall-clock time until which the replica could have run, if it froze by itself.
    granted_until: Duration,
    /// Whether the broker was disconnected at the last call to the component's `wake`. If so, peers
    /// have not been notified of how long this replica stays awake.
    is_unannounced: bool,
    /// Requested new value for `awake_until`, not yet passed to the component.
    extend_until: Option<Duration>,
    /// Wall-clock time at which to announce the next part of the awake period.
    renew_at: Option<Duration>,
    /// Idle time after which the replica freezes early, even if the platform has granted it more
    /// time.
    idle_timeout: Option<Duration>,
    /// Wall-clock time until which the replica stays awake even if it is idle.
    held_until: Duration,
    /// Time of the most recent request or incoming message.
    idle_since: Duration,
    /// After the component restarts with empty state, reloading its checkpoint waits for a broker
    /// connection. This is the deadline for that wait.
    reload_deadline: Option<Duration>,
    /// Whether that reload has begun, and the replica's frames have not been settled since.
    is_reloading: bool,
    catch_up: Option<CatchUp>,
    wakes: u64,
    /// Number of writes that the broker had not confirmed at the last count.
    unsent: usize,
    /// Whether a trigger's webhook call is in progress.
    is_calling: bool,
    /// The state of short invocations, if they are enabled.
    short: Option<Box<ShortState>>,
    /// Set if remote writes must be fetched, because no broker delivers them.
    polling: Option<PollingState>,
    /// Set while the replica serves bootstrapping peers before it leaves.
    handover: Option<Handover>,
    recount: Option<Recount>,
    stranded_peers: u64,
    waiting_max: usize,

    frames: Frames,
    confirm_watch: ConfirmWatch,
    rejection_watch: RejectionWatch,
    responses: PendingResponses<H::Answer>,
    group_commit: GroupCommit,
    saves: Saves,
    // Inputs that have not been passed to the component yet.
    receipts: Vec<Receipt>,
    messages: IncomingMessages<H>,
    log: LogReplay<H::Body>,
    requests: VecDeque<QueuedRequest<H::Request>>,
    passive_requests: VecDeque<H::Request>,
    parked: ParkedRequests<H::Request>,
}

impl<H: Host> Driver<H> {
    /// Creates a disconnected driver for a replica that is about to start.
    pub fn new(policy: Policy, now: Now) -> Self {
        Self {
            policy,
            phase: DriverPhase::Frozen,
            link: ConnectionPhase::Down(now.steady),
            is_attached: false,
            is_cut_off: false,
            was_rejected: false,
            has_lost_link: false,
            log_may_be_lost: false,
            backoff: Backoff::default(),
            is_eager: false,
            reconnect_deadline: None,
            has_reported_outage: false,
            lost_frames: Vec::new(),
            step: 0,
            actions: VecDeque::new(),
            next_tick: None,
            serves_anyone: false,
            is_quiet: false,
            wants_log: false,
            has_restarted: false,
            is_ticking: false,
            tick_after: Duration::ZERO,
            awake_until: None,
            granted_until: Duration::ZERO,
            is_unannounced: false,
            extend_until: None,
            renew_at: None,
            idle_timeout: None,
            held_until: Duration::ZERO,
            idle_since: now.steady,
            reload_deadline: None,
            is_reloading: false,
            catch_up: None,
            wakes: 0,
            unsent: 0,
            is_calling: false,
            short: None,
            polling: None,
            handover: None,
            recount: None,
            stranded_peers: 0,
            waiting_max: outage::WAITING_MAX,
            frames: Frames::default(),
            confirm_watch: ConfirmWatch::new(now.steady),
            rejection_watch: RejectionWatch::default(),
            responses: PendingResponses::default(),
            group_commit: GroupCommit::default(),
            saves: Saves::new(policy.save_every, now.steady),
            receipts: Vec::new(),
            messages: IncomingMessages::default(),
            log: LogReplay::default(),
            requests: VecDeque::new(),
            passive_requests: VecDeque::new(),
            parked: ParkedRequests::default(),
        }
    }

    /// Starts the replica's lifecycle. `Policy::lease` determines whether the replica wakes now or
    /// at its first request.
    ///
    /// Call this after starting the component, loading any checkpoint and trying to connect to the
    /// broker. If that attempt failed, the replica wakes without waiting for a connection.
    pub fn begin(&mut self, now: Now) {
        match self.policy.lease {
            Lease::Standing { .. } => self.wake(None, now),
            Lease::Invoked { .. } => {}
            Lease::Granted { first, .. } => self.grant(first, now),
        }
        if let DriverPhase::Waking { timeout, .. } = &mut self.phase {
            *timeout = now.steady;
        }
    }

    // Effects of component calls.

    /// Processes the effects of a component call. The host must pass the effects of every call
    /// here.
    pub fn take(&mut self, effects: Effects<H::Frame>, now: Now) {
        self.next_tick = effects.next_tick.map(Duration::from_millis);
        // If these effects came from a tick, wait at least `TICK_MIN` before the next tick. Without
        // that delay, a component that always requests an immediate tick would cause a busy loop.
        let ticked = std::mem::take(&mut self.is_ticking);
        self.tick_after = if ticked { now.steady + TICK_MIN } else { Duration::ZERO };
        self.is_quiet = effects.quiet;
        self.wants_log = effects.replay;
        if let Some(short) = &mut self.short {
            short.note_effects(effects.started_anew, now);
        }
        if effects.started_anew {
            self.has_restarted = true;
            self.polling.iter_mut().for_each(PollingState::note_reset);
            self.log = LogReplay::default();
            // The component restarted with empty state before it forwarded the pending broker
            // messages. Drop the messages without acknowledging them, so that the broker requeues
            // them when the connection closes.
            self.messages.clear();
        }
        let done = self.messages.note_done(effects.done_with);
        while let Some(response) = self.messages.pop_response() {
            self.actions.push_back(Action::Answer(response));
        }
        let served = std::mem::replace(&mut self.serves_anyone, effects.serve_anyone);
        let is_linked = self.is_linked();
        for frame in &effects.frames {
            let published =
                || PublishedFrame { at: now.steady, fingerprint: H::frame_content(frame).map(Fingerprint::of) };
            self.frames.add(H::frame_id(frame), is_linked.then(published));
        }
        // Nothing can be published or acknowledged while disconnected. The frames recorded above
        // are reported to the component as failed after reconnecting.
        if !is_linked {
            return;
        }
        if effects.serve_anyone != served && !self.is_short() {
            self.actions.push_back(Action::ServeAnyone(effects.serve_anyone));
        }
        if !effects.frames.is_empty() {
            self.actions.push_back(Action::Publish(effects.frames));
        }
        // Acknowledge incoming messages only after publishing the outgoing frames, which may
        // include responses to them. The broker then keeps a peer's request until our response has
        // been sent.
        if !done.is_empty() {
            self.actions.push_back(Action::Acknowledge(done));
        }
    }

    /// Returns the next pending action, which the host can perform without blocking.
    pub fn next_action(&mut self) -> Option<Action<H>> {
        self.actions.pop_front()
    }

    // Broker events.

    /// Reports that the broker connection is established. `backlog` is the number of inbox messages
    /// to process before serving requests.
    pub fn linked(&mut self, backlog: usize, now: Now) {
        (self.link, self.is_cut_off, self.was_rejected) = (ConnectionPhase::Up, false, false);
        (self.is_attached, self.reconnect_deadline) = (true, None);
        self.renew_wanted_poll();
        let until = now.steady + CATCH_UP_MAX;
        self.catch_up = (backlog > 0).then_some(CatchUp {
            remaining: backlog,
            until,
            idle_deadline: now.steady + CATCH_UP_PAUSE_MAX,
            awaits_outcome: false,
        });
        if let Some(short) = &mut self.short {
            // A staleness bound needs stricter tracking of the backlog.
            self.catch_up = None;
            short.note_linked(self.polling.is_none().then_some(backlog), now);
        } else if self.serves_anyone {
            self.actions.push_back(Action::ServeAnyone(true));
        }
        if let DriverPhase::Draining(drain) = &mut self.phase {
            // The connection came back while the replica was flushing its writes to freeze or
            // leave. Clear the flags so that the component's `suspend` or `leave` is called again.
            // That call immediately resends the failed frames and notifies peers that the replica
            // is freezing or leaving.
            (drain.is_notified, drain.needs_leave_message) = (false, false);
        }
    }

    /// Reports that the connection was lost or that a connection attempt failed. `jitter` is a
    /// random number between 0 and 1, used for the reconnect delay.
    pub fn unlinked(&mut self, jitter: f64, now: Now) {
        let was_working = self.is_linked() && self.polling.is_none() && !self.has_outage(now);
        self.reconnect_deadline = was_working.then_some(now.steady + outage::RECONNECT_WAIT);
        self.has_lost_link |= self.is_linked();
        self.is_cut_off = true;
        let delay = self.backoff.pause(jitter).min(if self.is_eager { outage::EAGER_PAUSE } else { Duration::MAX });
        self.forget_link(now.steady + delay);
        if let DriverPhase::Waking { timeout, .. } = &mut self.phase
            && (self.short.is_some() || self.is_eager)
        {
            // During an outage, waiting for further attempts would delay every invocation.
            *timeout = now.steady;
        }
        self.log.stop();
        if let DriverPhase::Draining(drain) = &mut self.phase {
            drain.needs_leave_message = false;
        }
    }

    /// Reports that the host dropped a connection without the broker confirming the close. The
    /// broker may still consider messages to be delivered to that connection, and so not redeliver
    /// them yet.
    pub fn abandoned_link(&mut self) {
        self.has_lost_link = true;
    }

    /// Reports that the broker log may lack data that the replica has. This is the case if the log
    /// or the replica's previous inbox was missing on connect, or if the state was loaded from a
    /// checkpoint directory.
    pub fn doubt_log(&mut self) {
        self.log_may_be_lost = true;
        if let Some(short) = &mut self.short {
            short.note_urgent_work();
        }
    }

    /// Drops per-connection state. The broker redelivers unprocessed messages, and frames in flight
    /// have an unknown outcome.
    fn forget_link(&mut self, retry_at: Duration) {
        self.link = ConnectionPhase::Down(retry_at);
        self.frames.unlink();
        self.messages.unlink();
        self.catch_up = None;
    }

    /// Resets the reconnect delay, unless a read of the broker log may still end the connection.
    fn note_working_link(&mut self) {
        if !self.wants_log {
            self.backoff.reset();
        }
    }

    /// Reports the broker's publish outcomes for frames.
    pub fn settled(&mut self, outcomes: impl IntoIterator<Item = (FrameId, BrokerOutcome)>, now: Now) {
        self.note_working_link();
        for receipt in outcomes.into_iter().filter_map(|(id, outcome)| self.frames.settle(id, outcome, now.steady)) {
            self.confirm_watch = ConfirmWatch::new(now.steady);
            self.rejection_watch.note(receipt.verdict, now.steady);
            self.was_rejected = receipt.verdict == BrokerOutcome::Failed && self.polling.is_none();
            self.receipts.push(receipt);
            self.catch_up.iter_mut().for_each(|catch_up| catch_up.awaits_outcome = false);
        }
    }

    /// Returns whether the replica accepts broker messages. Messages that arrive while it is
    /// suspending are ignored; the broker redelivers them after the freeze or to another replica.
    pub fn takes_messages(&self) -> bool {
        matches!(self.phase, DriverPhase::Awake | DriverPhase::Waking { .. })
    }

    /// Reports a message delivered from a queue. `tag` is the delivery tag used to acknowledge it.
    pub fn delivered(&mut self, source: Source, tag: u64, body: H::Body, now: Now) {
        self.note_working_link();
        self.note_echo(&body, now);
        if self.takes_messages() {
            self.messages.deliver(source, tag, body);
            self.idle_since = now.steady;
            if let Some(catch_up) = &mut self.catch_up {
                catch_up.idle_deadline = now.steady + CATCH_UP_PAUSE_MAX;
            }
        }
    }

    /// Passes the next messages read from the broker log. `end` marks the last batch.
    pub fn log(&mut self, bodies: Vec<H::Body>, end: bool) {
        self.log_at(bodies, end, LogCursor::default());
    }

    /// Like [`Driver::log`], with the cursor at which a read continues after these messages.
    pub fn log_at(&mut self, bodies: Vec<H::Body>, end: bool, cursor: LogCursor) {
        self.log.push(bodies, end, cursor);
    }

    /// Returns where to start reading the broker log.
    pub fn log_cursor(&self) -> LogCursor {
        self.log.cursor
    }

    /// Returns where the last complete pass over the broker log ended. The host needs it to publish
    /// the frame that completes a snapshot.
    pub fn replayed(&self) -> Option<LogPosition> {
        self.log.end
    }

    // Requests and lifecycle commands.

    /// Queues a client request, which is served once the replica is awake.
    ///
    /// The request normally wakes a frozen replica. However, if the platform decides when the
    /// replica runs (`Lease::Granted`), a frozen replica drops the request, except during a
    /// [short invocation](Driver::shorten).
    pub fn ask(&mut self, request: H::Request) {
        self.ask_write(request, Recency::Latest);
    }

    /// Like [`Driver::ask_with`], for a request that writes.
    pub fn ask_write(&mut self, request: H::Request, recency: Recency) {
        if let Some(short) = &mut self.short {
            short.note_write();
        }
        self.enqueue(QueuedRequest::new(request, recency, true));
    }

    /// Like [`Driver::ask`], for a request that needs the given recency of a
    /// [polling](Driver::poll_remote_writes) replica.
    pub fn ask_with(&mut self, request: H::Request, recency: Recency) {
        self.enqueue(QueuedRequest::new(request, recency, false));
    }

    fn enqueue(&mut self, request: QueuedRequest<H::Request>) {
        if !self.is_frozen() || self.policy.lease.span().is_some() || self.is_invoked() {
            self.requests.push_back(request);
        }
    }

    /// Queues a request that does not keep the replica awake any longer, and is served without
    /// waiting for the messages queued in the inbox. A frozen replica drops the request.
    pub fn look(&mut self, request: H::Request) {
        if self.awake_until.is_some() {
            self.passive_requests.push_back(request);
        }
    }

    /// Holds a response until the broker confirms frame `id`.
    pub fn respond_after(&mut self, id: FrameId, response: H::Answer, now: Now) {
        self.responses.add(id, now.steady + self.policy.confirm, None, response);
        self.group_commit.note_write();
    }

    /// Sets aside a bounded counter decrement that [must wait](crate::awaits_lease) until this
    /// replica has exclusive access to the counter. The request is retried whenever the component's
    /// state may have changed.
    ///
    /// It is dropped when the replica begins to freeze, or after 10 s. The host then reports to the
    /// client that nothing was applied.
    pub fn park(&mut self, request: H::Request, now: Now) {
        if self.is_awake() {
            self.parked.add(request, now.steady);
        }
    }

    /// Sets whether a trigger's webhook call is in progress. Like a client request, a pending call
    /// keeps the replica from freezing.
    pub fn calling(&mut self, is_calling: bool) {
        self.is_calling = is_calling;
    }

    /// Drops the pending responses for which `is_wanted` returns `false`, such as those of
    /// disconnected clients.
    pub fn retain_responses(&mut self, is_wanted: impl FnMut(&H::Answer) -> bool) {
        self.responses.retain(is_wanted);
    }

    /// Queues messages that reached the host by another path than the driver's broker connection.
    /// Once the component has processed them, `response` is emitted as an `Action::Answer`. A
    /// frozen replica drops the messages.
    pub fn hand_in(&mut self, bodies: Vec<H::Body>, response: H::Answer, now: Now) {
        if self.awake_until.is_some() {
            self.idle_since = now.steady;
            self.messages.inject(bodies, response);
        }
    }

    /// Wakes the replica, or keeps it awake, until `until_ms`. With `None`, it stays awake for the
    /// duration that the policy sets.
    pub fn wake(&mut self, until_ms: Option<Timestamp>, now: Now) {
        let until = until_ms.map(Duration::from_millis);
        match &self.phase {
            DriverPhase::Frozen | DriverPhase::Gone => {
                if let ConnectionPhase::Down(_) = self.link {
                    self.link = ConnectionPhase::Down(now.steady);
                    self.backoff = Backoff::default();
                }
                let wait = if self.is_eager { EAGER_WAIT } else { BROKER_WAIT };
                self.phase = DriverPhase::Waking { until, timeout: now.steady + wait };
            }
            DriverPhase::Waking { .. } | DriverPhase::Awake | DriverPhase::Draining(_) => {
                self.extend_until = until.or_else(|| Some(now.wall + self.policy.lease.span()?));
            }
        }
    }

    /// Keeps the replica awake for the run time that the hosting platform has granted. This can
    /// only postpone the freeze, never bring it forward, because peers already expect the replica
    /// to stay awake until the time that it last announced.
    pub fn grant(&mut self, grant: Grant, now: Now) {
        let until = Duration::from_millis(grant.until_ms);
        if let Some(short) = &mut self.short {
            short.open(until);
        }
        match grant.quiet_ms {
            Some(_) if self.is_frozen() && self.is_fresh(now) => return,
            Some(_) if self.is_short() => {}
            None => self.held_until = self.held_until.max(until),
            Some(quiet_ms) => self.idle_timeout = Some(Duration::from_millis(quiet_ms)),
        }
        if self.awake_until.is_none_or(|awake_until| awake_until < until) {
            self.wake(Some(grant.until_ms), now);
        }
        // The platform grants time because an invocation is about to arrive. Restart the idle
        // timer, so that the replica is still awake when the invocation arrives.
        self.idle_since = now.steady;
    }

    /// Begins to freeze the replica. The flush of its writes is abandoned if the broker makes no
    /// progress for `timeout`.
    pub fn suspend(&mut self, timeout: Duration, now: Now) {
        self.finish_invocation(false, now);
        match &mut self.phase {
            DriverPhase::Draining(drain) => drain.timeout = drain.timeout.max(timeout),
            DriverPhase::Waking { .. } | DriverPhase::Awake => self.begin_drain(false, timeout, now),
            DriverPhase::Frozen | DriverPhase::Gone => {}
        }
    }

    /// Begins a graceful shutdown: the replica, whether awake or frozen, announces that it is
    /// leaving the cluster.
    pub fn leave(&mut self, timeout: Duration, now: Now) {
        self.begin_drain(true, timeout, now);
    }

    fn begin_drain(&mut self, leaves: bool, timeout: Duration, now: Now) {
        let was_complete = self.awake_until.is_some() && self.serves_anyone;
        let drain = DrainProgress::new(leaves, timeout, self.policy.settle, self.is_linked(), was_complete);
        (self.phase, self.handover) = (DriverPhase::Draining(drain), None);
        // Drop the bounded counter decrements that are waiting for exclusive access, because the
        // component abandons its claims on those counters when it is suspended.
        self.parked = ParkedRequests::default();
        if !self.is_linked() {
            // Reconnect immediately, because the current backoff delay may be long.
            (self.backoff, self.link) = (Backoff::urgent(), ConnectionPhase::Down(now.steady));
        }
    }

    /// Shortens the flush of unconfirmed writes that precedes a freeze, because the replica needs
    /// to wake again. Does nothing if no flush is in progress.
    pub fn hurry(&mut self, now: Now) {
        let is_linked = self.is_linked();
        if let DriverPhase::Draining(drain) = &mut self.phase {
            drain.request_wake(is_linked, now.steady);
        }
    }

    /// Reports the number of writes that the broker has not confirmed yet.
    pub fn unsent(&mut self, count: usize, now: Now) {
        self.unsent = count;
        if let DriverPhase::Draining(drain) = &mut self.phase {
            drain.count(count, now.steady);
        }
    }

    /// Reports that a checkpoint save has finished, and whether it succeeded.
    pub fn saved(&mut self, is_stored: bool, now: Now) {
        self.saves.end(is_stored, now.steady);
        // A periodic save can also end during the drain, but may lack the latest writes.
        if let (DriverPhase::Draining(drain), Some(short)) = (&self.phase, &mut self.short)
            && drain.has_final_checkpoint
        {
            // Queued requests run after this save, and may write.
            short.note_final_save(is_stored && self.requests.is_empty());
        }
    }

    // Status accessors.

    /// Returns the time until which the replica has announced that it stays awake, or `None` if it
    /// is frozen.
    pub fn awake_until_ms(&self) -> Option<Timestamp> {
        self.awake_until.map(millis)
    }

    /// Returns how long a freeze waits for the broker. One that begins early can use the rest of
    /// its period, because giving up costs an inbox check after the next wake.
    pub fn freeze_timeout(&self, now: Now) -> Duration {
        self.granted_until.saturating_sub(now.wall).clamp(self.policy.lease.freeze_patience(), SETTLE_MAX)
    }

    /// Returns whether the replica is frozen or has left the cluster.
    pub fn is_frozen(&self) -> bool {
        matches!(self.phase, DriverPhase::Frozen | DriverPhase::Gone)
    }

    /// Returns whether the replica is processing messages, ticks and requests.
    pub fn is_awake(&self) -> bool {
        matches!(self.phase, DriverPhase::Awake)
    }

    /// Returns whether the replica is flushing its writes before it freezes or leaves.
    pub fn is_draining(&self) -> bool {
        matches!(self.phase, DriverPhase::Draining(_)) || self.handover.is_some()
    }

    /// Returns whether the replica is flushing its writes before it leaves the cluster.
    pub fn is_leaving(&self) -> bool {
        matches!(&self.phase, DriverPhase::Draining(drain) if drain.leaves) || self.handover.is_some()
    }

    /// Returns whether the host should continue reading the broker log.
    pub fn is_reading_log(&self) -> bool {
        self.log.is_reading
    }

    /// Returns whether the replica is waking up and not yet ready to serve requests.
    pub fn is_waking(&self) -> bool {
        matches!(self.phase, DriverPhase::Waking { .. })
            || self.has_restarted
            || self.reload_deadline.is_some()
            || self.catch_up.is_some()
            || self.extend_until.is_some()
    }

    /// Returns whether the replica is awake and has finished bootstrapping. While it flushes its
    /// writes to freeze or leave, returns whether it had finished bootstrapping when the flush
    /// began.
    pub fn is_complete(&self) -> bool {
        let was_complete = matches!(&self.phase, DriverPhase::Draining(drain) if drain.was_complete);
        self.awake_until.is_some() && (self.serves_anyone || was_complete)
    }

    /// Returns whether the component reported that it has no pending work.
    pub fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    /// Returns whether the broker connection is established.
    pub fn is_linked(&self) -> bool {
        self.link == ConnectionPhase::Up
    }

    /// Returns the number of frames whose publish outcome the component has not received yet.
    pub fn unsettled(&self) -> usize {
        self.frames.len() + self.receipts.len()
    }

    /// Returns the number of requests still waiting for a response.
    pub fn unanswered(&self) -> usize {
        self.responses.len() + self.messages.waiting() + self.parked.len()
    }

    /// Returns the number of writes that were still unconfirmed when the replica last froze or
    /// left. The count is updated while the replica flushes its writes.
    pub fn unsent_writes(&self) -> usize {
        self.unsent
    }

    /// Returns how many times the replica has woken up.
    pub fn wakes(&self) -> u64 {
        self.wakes
    }
}

fn millis(time: Duration) -> Timestamp {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
