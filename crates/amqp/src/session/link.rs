//! A replica's link to the broker: a series of sessions, with the timeouts for opening, checking
//! and closing them. The caller decides when to reconnect.

use std::collections::VecDeque;

use super::handshake::SessionPhase;
use super::request::AmqpRequest;
use super::writer::AmqpFrameWriter;
use super::{
    AmqpSession, BrokerAddress, BrokerAddresses, CONSUME, LinkTransport, SessionEvent, SessionFrame, SessionOptions,
    TransportCommand, TransportEvent, index,
};
use crate::{Birth, Bounds, Hints, LogCursor, LogPosition, NODE_CONNECT_MS, Names, PREFETCH, Refusal};

/// The timeout for connecting, logging in and declaring the queues.
const CONNECT_MS: u64 = 10_000;
/// The timeout for probing, resuming or closing an open connection.
const REPLY_MS: u64 = 2_000;
const HEARTBEAT_S: u16 = 20;
const FAN_OUT_REJECTED: &str = "a queue is rejecting messages, as a classic queue does if its broker node is down, \
    or a full inbox under a policy with overflow: reject-publish";

/// The settings of a [`SessionLink`].
#[derive(Clone, Debug)]
pub struct LinkSettings {
    /// The addresses of the broker's nodes, with the credentials.
    pub addresses: BrokerAddresses,
    /// The path of a PEM file with additional certificate authorities, which the host reads.
    pub ca: Option<String>,
    /// The names of the cluster's exchange and queues.
    pub names: Names,
    /// The size limits and type of the queues.
    pub bounds: Bounds,
    /// The replica's name.
    pub name: String,
    /// The time without a consumer after which the broker deletes the inbox.
    pub inbox_expires_ms: u64,
    /// Whether the inbox is a transient, classic queue that the broker deletes with the connection.
    /// An AMQP library cannot declare it.
    pub has_exclusive_inbox: bool,
    /// The advice in error messages.
    pub hints: Hints,
    /// How long a broker that has responded may then be silent until the queues are declared, if
    /// the default 10 s for the whole connection attempt are too long.
    pub setup_ms: Option<u64>,
}

impl LinkSettings {
    /// Returns the heartbeat interval to propose, in seconds. 0 accepts the broker's proposal.
    pub fn heartbeat_s(&self) -> u16 {
        self.addresses.current().heartbeat_s.unwrap_or(HEARTBEAT_S)
    }
}

/// Connects one replica to the broker, over the host's socket or AMQP library.
///
/// After every call, drain [`SessionLink::next_event`] and then [`SessionLink::take_commands`].
/// All times are milliseconds on one monotonic clock.
#[derive(Debug)]
pub struct SessionLink {
    settings: LinkSettings,
    transport: LinkTransport,
    /// `None` exactly in the state `Down`.
    session: Option<AmqpSession>,
    state: SessionLinkState,
    commands: Vec<TransportCommand>,
    /// The last events of a session that has ended or is suspended.
    events: VecDeque<SessionEvent>,
    has_inbox: bool,
    doubts_log: bool,
    is_abandoned: bool,
    /// The number of addresses left to try before a failure to connect is reported.
    untried: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionLinkState {
    Down,
    Connecting {
        since_ms: u64,
        /// When the broker last responded.
        heard_ms: Option<u64>,
    },
    /// Reusing a suspended session. If that fails, a new one is opened without reporting an error.
    Resuming,
    Up,
    Probing {
        deadline_ms: u64,
    },
    /// Closing or suspending. `next` holds a request to connect afterwards.
    Closing {
        deadline_ms: u64,
        next: Option<Birth>,
    },
    Suspended {
        since_ms: u64,
    },
}

use SessionLinkState as State;

impl SessionLink {
    /// Creates a link that is not connected.
    pub fn new(settings: LinkSettings, transport: LinkTransport) -> Self {
        Self {
            settings,
            transport,
            session: None,
            state: State::Down,
            commands: Vec::new(),
            events: VecDeque::new(),
            has_inbox: false,
            doubts_log: false,
            is_abandoned: false,
            untried: 0,
        }
    }

    /// Returns the settings.
    pub fn settings(&self) -> &LinkSettings {
        &self.settings
    }

    /// Starts connecting, or resumes a suspended connection. [`SessionEvent::Ready`] or a final
    /// event reports the result.
    pub fn connect(&mut self, birth: Birth, now_ms: u64) {
        // The broker drops a connection that has missed two heartbeats.
        let kept_ms = match self.settings.heartbeat_s() {
            0 => u64::MAX,
            seconds => u64::from(seconds) * 2_000,
        };
        self.events.clear();
        self.untried = self.settings.addresses.count() - 1;
        match (&mut self.state, &mut self.session) {
            (State::Closing { next, .. }, _) => *next = Some(birth),
            (State::Suspended { since_ms }, Some(session)) if now_ms.saturating_sub(*since_ms) < kept_ms => {
                session.resume(birth, now_ms, now_ms + REPLY_MS);
                self.state = State::Resuming;
            }
            _ => self.open(birth, now_ms),
        }
    }

    /// Processes a batch of events, which all belong to the current connection.
    pub fn handle(&mut self, events: impl IntoIterator<Item = TransportEvent>, now_ms: u64) {
        let Some(session) = &mut self.session else { return };
        for event in events {
            if let State::Connecting { heard_ms, .. } = &mut self.state {
                *heard_ms = Some(now_ms);
            }
            self.is_abandoned |= session.phase == SessionPhase::Closing && matches!(event, TransportEvent::Ended(..));
            session.on_transport(event, now_ms);
        }
        self.advance(now_ms);
    }

    /// Takes the commands that the host must perform next.
    pub fn take_commands(&mut self) -> Vec<TransportCommand> {
        if let Some(session) = &mut self.session {
            let bytes = session.outgoing();
            self.commands.extend((!bytes.is_empty()).then_some(TransportCommand::Write(bytes)));
            self.commands.extend(session.writer.take_commands());
        }
        std::mem::take(&mut self.commands)
    }

    /// Returns the next pending event, if any.
    pub fn next_event(&mut self) -> Option<SessionEvent> {
        if let Some(event) = self.events.pop_front() {
            return Some(event);
        }
        let event = self.active()?.next_event()?;
        if matches!(event, SessionEvent::Ready { .. }) {
            (self.state, self.has_inbox) = (State::Up, true);
        }
        Some(event)
    }

    /// Publishes a frame. It gets no outcome if the connection has ended.
    pub fn publish(&mut self, frame: SessionFrame<'_>) {
        if let Some(session) = self.active() {
            session.publish(frame);
        }
    }

    /// See [`AmqpSession::acknowledge`].
    pub fn acknowledge(&mut self, tags: &[u64]) {
        if let Some(session) = self.active() {
            session.acknowledge(tags);
        }
    }

    /// See [`AmqpSession::serve_anyone`].
    pub fn serve_anyone(&mut self, serve: bool) {
        if let Some(session) = self.active() {
            session.serve_anyone(serve);
        }
    }

    /// Counts the consumers of the queue `anyone` again. [`SessionEvent::Servers`] follows.
    pub fn count_servers(&mut self) {
        if let Some(session) = self.active().filter(|session| session.phase == SessionPhase::Ready) {
            session.declare_passive(CONSUME, AmqpRequest::CountServers, &session.options.names.anyone.clone());
        }
    }

    /// See [`AmqpSession::read_log`].
    pub fn read_log(&mut self, cursor: LogCursor, random: u64) {
        if let Some(session) = self.active() {
            session.read_log(cursor, random);
        }
    }

    /// See [`AmqpSession::stop_reading_log`].
    pub fn stop_reading_log(&mut self) {
        if let Some(session) = self.active() {
            session.stop_reading_log();
        }
    }

    /// See [`AmqpSession::set_replayed`].
    pub fn set_replayed(&mut self, position: Option<LogPosition>) {
        if let Some(session) = self.active() {
            session.set_replayed(position);
        }
    }

    /// Abandons a connection on which the broker confirms nothing. [`SessionEvent::Broken`]
    /// follows.
    pub fn fail_unconfirmed(&mut self, now_ms: u64) {
        self.fail(Refusal::unconfirmed(&self.settings.addresses.current().to_string()), now_ms);
    }

    /// Ends the connection or the attempt to open one, for a reason that only the host can explain.
    pub fn fail(&mut self, reason: Refusal, now_ms: u64) {
        if let Some(session) = &mut self.session {
            session.fail(reason);
            self.advance(now_ms);
        }
    }

    /// See [`AmqpSession::blocked`].
    pub fn blocked(&self) -> Option<&str> {
        self.session.as_ref()?.blocked()
    }

    /// Returns why the broker does not accept messages: it blocks publishers, or a queue rejects
    /// them.
    pub fn rejection(&self) -> Option<&str> {
        self.blocked().or(self.session.as_ref()?.outbox.is_fan_out_rejected.then_some(FAN_OUT_REJECTED))
    }

    /// See [`AmqpSession::take_warning`].
    pub fn take_warning(&mut self) -> Option<String> {
        self.session.as_mut()?.take_warning()
    }

    /// Reports the node that a host with a connection pool has chosen, for error messages.
    pub fn note_address(&mut self, address: BrokerAddress) {
        self.session.iter_mut().for_each(|session| session.options.address = address.clone());
        self.settings.addresses = address.into();
    }

    /// Returns whether the broker log or this replica's earlier inbox was found missing since the
    /// last call. The log may then lack data.
    pub fn take_log_doubt(&mut self) -> bool {
        std::mem::take(&mut self.doubts_log)
    }

    /// Returns whether, since the last call, consumers were dropped without the broker confirming
    /// it and without [`SessionEvent::Broken`] reporting it.
    pub fn take_abandoned(&mut self) -> bool {
        std::mem::take(&mut self.is_abandoned)
    }

    /// Returns whether the link is connected and consuming.
    pub fn is_ready(&self) -> bool {
        matches!(self.state, State::Up | State::Probing { .. })
    }

    /// Returns whether a [probe](Self::probe) awaits its reply.
    pub fn is_probing(&self) -> bool {
        matches!(self.state, State::Probing { .. })
    }

    /// Returns whether the link is still closing or suspending, which takes at most 2 s.
    pub fn is_closing(&self) -> bool {
        matches!(self.state, State::Closing { .. })
    }

    /// Checks the connection after the process was paused. It breaks unless the broker replies
    /// within 2 s. A blocked connection is not checked, since the broker does not read from it.
    pub fn probe(&mut self, now_ms: u64) {
        if self.is_ready()
            && let Some(session) = self.session.as_mut().filter(|session| session.blocked.is_none())
        {
            session.set_prefetch(CONSUME, AmqpRequest::Probe, PREFETCH);
            self.state = State::Probing { deadline_ms: now_ms + REPLY_MS };
        }
    }

    /// Stops consuming before a freeze, but keeps the connection for the next [`Self::connect`].
    /// The only event that follows is [`SessionEvent::Closed`].
    pub fn suspend(&mut self, now_ms: u64) {
        match &mut self.state {
            State::Closing { next, .. } => *next = None,
            State::Suspended { .. } => self.events.push_back(SessionEvent::Closed),
            _ => self.stop(AmqpSession::suspend, now_ms),
        }
    }

    /// Drops a connection that is closing or suspending, unless that has finished by this time.
    pub fn finish_closing_by(&mut self, limit_ms: u64) {
        if let State::Closing { deadline_ms, .. } = &mut self.state {
            *deadline_ms = limit_ms.min(*deadline_ms);
        }
    }

    /// Closes the connection. The only event that follows is [`SessionEvent::Closed`].
    pub fn close(&mut self, now_ms: u64) {
        self.stop(AmqpSession::close, now_ms);
    }

    /// Deletes the inbox if there is a connection, and [closes](Self::close) that connection.
    pub fn retire(&mut self, now_ms: u64) {
        if let Some(session) = &mut self.session {
            session.delete_inbox();
        }
        self.has_inbox = false;
        self.close(now_ms);
    }

    /// Drops the connection at once, without an event.
    pub fn abort(&mut self) {
        self.events.clear();
        if let Some(session) = self.disconnect() {
            self.is_abandoned |= session.phase.may_consume();
        }
    }

    /// Extends the wait for a reply by the time in which the host could neither write nor read.
    pub fn note_busy(&mut self, busy_ms: u64) {
        match &mut self.state {
            State::Probing { deadline_ms } => *deadline_ms += busy_ms,
            State::Connecting { since_ms, heard_ms } => {
                *since_ms += busy_ms;
                *heard_ms = heard_ms.map(|at_ms| at_ms + busy_ms);
            }
            State::Down | State::Resuming | State::Up | State::Closing { .. } | State::Suspended { .. } => {}
        }
    }

    /// Handles expired timers.
    pub fn tick(&mut self, now_ms: u64) {
        let is_late = self.deadline_ms().is_some_and(|deadline_ms| deadline_ms <= now_ms);
        let Some(session) = &mut self.session else { return };
        if is_late {
            let limit_ms = match self.state {
                State::Connecting { heard_ms, .. } => heard_ms.and(self.settings.setup_ms).unwrap_or(NODE_CONNECT_MS),
                _ => REPLY_MS,
            };
            session.fail(Refusal::too_slow(&session.options.address.to_string(), limit_ms.into()));
        } else if session.next_tick_ms().is_some_and(|due_ms| due_ms <= now_ms) {
            session.tick(now_ms);
        }
        session.now_ms = now_ms;
        self.advance(now_ms);
    }

    /// Returns the time by which [`Self::tick`] must be called.
    pub fn next_tick_ms(&self) -> Option<u64> {
        let session = self.session.as_ref()?;
        // The take-over poll stays overdue while its previous request awaits a reply.
        let next_ms = session.next_tick_ms().map(|due_ms| due_ms.max(session.now_ms + 1));
        next_ms.into_iter().chain(self.deadline_ms()).min()
    }

    fn deadline_ms(&self) -> Option<u64> {
        match self.state {
            State::Probing { deadline_ms } | State::Closing { deadline_ms, .. } => Some(deadline_ms),
            State::Connecting { since_ms, heard_ms } => {
                let can_fail_over = self.settings.addresses.count() > 1 && !self.session.as_ref()?.phase.has_channels();
                let setup = heard_ms.zip(self.settings.setup_ms).map(|(heard_ms, limit_ms)| heard_ms + limit_ms);
                setup.or(can_fail_over.then_some(since_ms + NODE_CONNECT_MS))
            }
            State::Down | State::Resuming | State::Up | State::Suspended { .. } => None,
        }
    }

    fn active(&mut self) -> Option<&mut AmqpSession> {
        self.session.as_mut().filter(|_| !matches!(self.state, State::Closing { .. } | State::Suspended { .. }))
    }

    fn open(&mut self, birth: Birth, now_ms: u64) {
        self.abort();
        let LinkSettings { addresses, names, bounds, name, inbox_expires_ms, hints, .. } = self.settings.clone();
        let (address, heartbeat_s, connect_ms) = (addresses.current().clone(), HEARTBEAT_S, CONNECT_MS);
        let options = SessionOptions { address, names, bounds, name, inbox_expires_ms, heartbeat_s, connect_ms, birth };
        let mut session = AmqpSession::new(options, now_ms);
        (session.hints, session.expects_inbox) = (hints, self.has_inbox);
        session.has_exclusive_inbox = self.settings.has_exclusive_inbox;
        if self.transport == LinkTransport::Library {
            session.writer = AmqpFrameWriter::for_library();
        }
        (self.session, self.state) = (Some(session), State::Connecting { since_ms: now_ms, heard_ms: None });
        self.commands.push(TransportCommand::Connect);
    }

    fn stop(&mut self, begin: fn(&mut AmqpSession), now_ms: u64) {
        self.is_abandoned |= self.events.drain(..).any(|event| event != SessionEvent::Closed);
        // The broker does not read from a blocked connection, so it would not confirm the close.
        match self.session.as_mut().filter(|session| session.phase.has_channels() && session.blocked.is_none()) {
            Some(session) => {
                begin(session);
                self.state = State::Closing { deadline_ms: now_ms + REPLY_MS, next: None };
            }
            None => {
                self.abort();
                self.events.push_back(SessionEvent::Closed);
            }
        }
    }

    /// Updates the state after the session has processed input.
    fn advance(&mut self, now_ms: u64) {
        let Some(session) = &mut self.session else { return };
        self.doubts_log |= session.take_absent_log();
        if session.is_over() {
            return self.on_session_over(now_ms);
        }
        let awaits_probe = session.pending_requests[index(CONSUME)].contains(&AmqpRequest::Probe);
        match self.state {
            State::Probing { .. } if !awaits_probe || session.blocked.is_some() => self.state = State::Up,
            State::Closing { next, .. } if session.phase == SessionPhase::Suspended => {
                self.state = State::Suspended { since_ms: now_ms };
                self.on_closed(next, now_ms);
            }
            _ => {}
        }
    }

    fn on_session_over(&mut self, now_ms: u64) {
        let state = self.state;
        let Some(session) = self.disconnect() else { return };
        let last = session.events.back();
        match state {
            State::Down | State::Suspended { .. } => {}
            State::Closing { next, .. } => {
                self.is_abandoned |= last != Some(&SessionEvent::Closed);
                self.on_closed(next, now_ms);
            }
            // The broker may still hold messages for consumers that had started. That counts as a
            // lost connection, so only an earlier failure is hidden.
            State::Resuming if session.has_spare_channel => self.open(session.options.birth, now_ms),
            State::Connecting { .. } if self.untried > 0 && last != Some(&SessionEvent::TakenOver) => {
                self.untried -= 1;
                self.settings.addresses.advance();
                self.open(session.options.birth, now_ms);
            }
            State::Connecting { .. } | State::Resuming | State::Up | State::Probing { .. } => {
                self.settings.addresses.advance();
                self.events.extend(session.events);
            }
        }
    }

    fn on_closed(&mut self, next: Option<Birth>, now_ms: u64) {
        match next {
            Some(birth) => self.connect(birth, now_ms),
            None => self.events.push_back(SessionEvent::Closed),
        }
    }

    fn disconnect(&mut self) -> Option<AmqpSession> {
        let session = self.session.take()?;
        self.state = State::Down;
        self.commands.push(TransportCommand::Disconnect);
        Some(session)
    }
}
