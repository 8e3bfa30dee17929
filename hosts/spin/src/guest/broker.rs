//! Manages the instance's single broker connection: connecting, the reader and writer tasks, and
//! passing session events to the driver.

use std::rc::Rc;

use dayfly_amqp::session::{AmqpSession, SessionDelivery, SessionEvent, SessionOptions};
use dayfly_amqp::{Birth, Bounds, Refusal};
use dayfly_common::http::durability;
use spin_sdk::wit_bindgen::{StreamResult, StreamWriter, spawn};

use super::HOST;
use super::clock::{Poller, now, now_ms, random, random_fraction};
use super::connection::BrokerConnection;
use super::dial::{self, CONNECT_MS};
use super::host::{HostState, SpinHost};
use super::log::log_line;
use super::socket::SocketReader;
use super::tls::Tls;

/// Size of the socket read buffer.
const READ_BYTES: usize = 64 << 10;
/// How long the broker keeps a replica's unused inbox queue, in milliseconds. Spin drops instances
/// instead of freezing them, so the inbox only has to survive a reconnect. Anti-entropy recovers
/// messages lost in longer gaps.
const INBOX_MS: u64 = 60_000;
/// AMQP heartbeat interval, in seconds.
const HEARTBEAT_S: u16 = 20;

impl SpinHost {
    /// Connects to the broker unless already connected. If another task is connecting, waits for
    /// its result first.
    pub async fn connect_to_broker(self: &Rc<Self>) -> Result<(), Refusal> {
        if self.state.borrow().is_connecting {
            self.wait_until(|state| !state.is_connecting).await;
        }
        if self.state.borrow().connection.as_ref().is_some_and(|link| link.is_ready) {
            return Ok(());
        }
        let connecting = ConnectGuard::new(self);
        let connected = self.connect_to_any_node().await;
        drop(connecting);
        self.state.borrow_mut().connect_failure = connected.as_ref().err().map(describe);
        if let Err(error) = &connected {
            let mut state = self.state.borrow_mut();
            state.connection = None;
            state.had_outage = true;
            state.driver.unlinked(random_fraction(), now());
            log_line(&describe(error));
        }
        connected
    }

    /// Tries each of the broker's addresses once, until one accepts.
    async fn connect_to_any_node(self: &Rc<Self>) -> Result<(), Refusal> {
        let replica = self.replica();
        let mut untried = replica.addresses.borrow().count();
        loop {
            let Err(error) = self.connect().await else { return Ok(()) };
            replica.addresses.borrow_mut().advance();
            untried -= 1;
            if untried == 0 {
                return Err(error);
            }
        }
    }

    /// Drops the connection if the broker has confirmed nothing for too long.
    pub fn check_confirms(&self) {
        let mut state = self.state.borrow_mut();
        let has_alarm = state.connection.as_ref().is_some_and(|link| link.session.blocked().is_some());
        if state.driver.check_confirms(has_alarm, now()) {
            log_line(Refusal::unconfirmed("the broker").reason());
            state.drop_connection();
        }
    }

    async fn connect(self: &Rc<Self>) -> Result<(), Refusal> {
        let replica = self.replica();
        let (address, settings) = (&replica.addresses.borrow().current().clone(), &replica.settings);
        let tls = address.is_tls.then(|| Tls::new(&address.host, settings.broker_ca.as_deref()));
        let tls = tls.transpose().map_err(Refusal::Refused)?;
        let (reader, writer) = dial::connect(address, settings).await?;
        let opening = SessionOptions {
            address: address.clone(),
            names: replica.names.clone(),
            bounds: Bounds {
                inbox_bytes: settings.shared.inbox_bytes,
                log_bytes: settings.shared.log_bytes,
                queue_type: settings.shared.queue_type,
                ..Bounds::default()
            },
            name: replica.name.clone(),
            inbox_expires_ms: settings.shared.retention_ms.min(INBOX_MS),
            heartbeat_s: HEARTBEAT_S,
            connect_ms: CONNECT_MS,
            birth: Birth { ms: now_ms(), random: random() },
        };
        let number = {
            let mut state = self.state.borrow_mut();
            state.connection_count += 1;
            let number = state.connection_count;
            let session = AmqpSession::new(opening, now_ms());
            state.connection = Some(BrokerConnection {
                number,
                session,
                tls,
                writer: Some(writer),
                is_ready: false,
                bootstrap_peers: 0,
            });
            number
        };
        spawn(read(ReaderGuard { host: Rc::clone(self), number }, reader));
        self.flush();
        let poller = Poller::start();
        loop {
            {
                let mut state = self.state.borrow_mut();
                match state.connection.as_mut().filter(|link| link.number == number) {
                    Some(link) if link.is_ready => break,
                    Some(link) => link.session.tick(now_ms()),
                    None => {
                        let closed = || Refusal::Unreachable("the broker closed the connection".to_owned());
                        return Err(state.connection_error.clone().unwrap_or_else(closed));
                    }
                }
            }
            self.process_events();
            self.flush();
            poller.pause().await;
        }
        Ok(())
    }

    /// Spawns a task to write the session's pending output, unless a writer task is already
    /// running. Callers never wait for the write, because a broker that blocks publishes also stops
    /// reading from the socket.
    pub fn flush(&self) {
        let mut state = self.state.borrow_mut();
        let Some(link) = &mut state.connection else { return };
        if link.writer.is_none() {
            return;
        }
        let bytes = link.outgoing();
        if bytes.is_empty() {
            return;
        }
        let (number, writer) = (link.number, link.writer.take());
        drop(state);
        spawn(write(WriterGuard { host: HOST.with(Rc::clone), number, writer }, bytes));
    }

    /// Logs when the broker starts or stops blocking publishes.
    pub fn log_blocked_state(&self) {
        let mut state = self.state.borrow_mut();
        let Some(link) = state.connection.as_ref().filter(|link| link.is_ready) else { return };
        let reason = link.session.blocked().map(str::to_owned);
        state.had_outage |= reason.is_some();
        let was_blocked = std::mem::replace(&mut state.is_blocked, reason.is_some());
        match reason {
            Some(reason) if !was_blocked => {
                log_line(&format!("the broker is not accepting messages, so writes cannot be confirmed: {reason}"));
            }
            None if was_blocked => log_line("the broker is accepting messages again"),
            Some(_) | None => {}
        }
    }

    /// Returns the reason to report to a client whose write the broker did not confirm.
    pub fn unconfirmed(&self) -> String {
        let state = self.state.borrow();
        match (state.connection.as_ref().filter(|link| link.is_ready), &state.connect_failure) {
            (None, Some(failure)) => format!("the broker did not confirm the write ({failure})"),
            (link, _) => durability::broker_cause(link.map(|link| link.session.blocked())),
        }
    }

    /// Passes all pending AMQP session events to `dayfly-driver`, and runs the tasks that it
    /// requests. Messages that arrive before the component has started stay queued.
    pub fn process_events(self: &Rc<Self>) {
        while self.state.borrow_mut().process_events() {}
        self.run_tasks();
    }
}

impl HostState {
    /// Passes the next session event to the driver. Returns `false` if there is none or the
    /// connection has ended.
    fn process_events(&mut self) -> bool {
        let Some(link) = self.connection.as_mut().filter(|link| self.is_started || !link.is_ready) else {
            return false;
        };
        if let Some(warning) = link.session.take_federation_warning() {
            super::log::log_line(warning);
        }
        if link.session.take_absent_log() {
            self.driver.doubt_log();
        }
        let error = match link.session.next_event() {
            None => return false,
            Some(SessionEvent::Delivered(SessionDelivery { source, tag, body, .. })) => {
                self.driver.delivered(source, tag, body, now());
                return true;
            }
            Some(SessionEvent::Ready { servers, .. }) => {
                (link.is_ready, link.bootstrap_peers) = (true, servers);
                self.driver.linked(0, now());
                return true;
            }
            Some(SessionEvent::Settled(outcomes)) => {
                self.driver.settled(outcomes, now());
                return true;
            }
            Some(SessionEvent::LogBatch(bodies, cursor)) => {
                self.driver.log_at(bodies, false, cursor);
                return true;
            }
            Some(SessionEvent::LogEnd(cursor)) => {
                self.driver.log_at(Vec::new(), true, cursor);
                return true;
            }
            Some(SessionEvent::Closed) => None,
            Some(SessionEvent::Broken(text)) => Some(Refusal::Unreachable(text)),
            Some(SessionEvent::Refused(text)) => Some(Refusal::Refused(text)),
            Some(SessionEvent::TakenOver) => {
                Some(Refusal::Refused("another replica with the same name took over the inbox".to_owned()))
            }
        };
        self.drop_connection();
        self.connection_error = error;
        false
    }

    /// Drops the broker connection and notifies the driver. If the handshake had not finished,
    /// `connect_to_broker` notifies the driver instead.
    pub fn drop_connection(&mut self) {
        if self.connection.take().is_some_and(|link| link.is_ready) {
            self.had_outage = true;
            self.replica.iter().for_each(|replica| replica.addresses.borrow_mut().advance());
            self.driver.unlinked(random_fraction(), now());
        }
    }
}

/// Describes a failed connection attempt. A permanent failure may come from Spin or from a
/// variable, so it is not attributed to the broker.
pub fn describe(failure: &Refusal) -> String {
    match failure {
        Refusal::Refused(reason) => format!("cannot connect to the broker: {reason}"),
        Refusal::Unreachable(_) => failure.to_string(),
    }
}

/// Guard that marks a connection attempt as in progress.
struct ConnectGuard(Rc<SpinHost>);

impl ConnectGuard {
    fn new(host: &Rc<SpinHost>) -> Self {
        let mut state = host.state.borrow_mut();
        state.is_connecting = true;
        state.connection_error = None;
        drop(state);
        Self(Rc::clone(host))
    }
}

impl Drop for ConnectGuard {
    fn drop(&mut self) {
        self.0.state.borrow_mut().is_connecting = false;
    }
}

/// Holds the socket's write half for a writer task. If the task is cancelled, the guard drops the
/// connection, because an AMQP frame may have been only partly written.
struct WriterGuard {
    host: Rc<SpinHost>,
    number: u64,
    writer: Option<StreamWriter<u8>>,
}

impl WriterGuard {
    /// Returns the next bytes to write. If there are none, hands the write half back to the
    /// connection.
    fn next_bytes(&mut self) -> Option<Vec<u8>> {
        let mut state = self.host.state.borrow_mut();
        let Some(link) = state.connection.as_mut().filter(|link| link.number == self.number) else {
            // The connection has been closed or replaced, so drop its write half too.
            self.writer = None;
            return None;
        };
        let bytes = link.outgoing();
        if bytes.is_empty() {
            link.writer = self.writer.take();
            return None;
        }
        Some(bytes)
    }
}

impl Drop for WriterGuard {
    fn drop(&mut self) {
        if self.writer.is_some() {
            let mut state = self.host.state.borrow_mut();
            if state.connection.as_ref().is_some_and(|link| link.number == self.number) {
                state.drop_connection();
            }
        }
    }
}

async fn write(mut writing: WriterGuard, mut bytes: Vec<u8>) {
    while let Some(writer) = &mut writing.writer {
        if !writer.write_all(bytes).await.is_empty() {
            // The write failed. Dropping the guard closes the connection.
            return;
        }
        match writing.next_bytes() {
            Some(more) => bytes = more,
            None => return,
        }
    }
}

/// Guard for the reader task. The connection is dropped when the task ends.
struct ReaderGuard {
    host: Rc<SpinHost>,
    number: u64,
}

impl ReaderGuard {
    fn is_current_connection(&self) -> bool {
        self.host.state.borrow().connection.as_ref().is_some_and(|link| link.number == self.number)
    }
}

impl Drop for ReaderGuard {
    fn drop(&mut self) {
        if self.is_current_connection() {
            self.host.state.borrow_mut().drop_connection();
        }
    }
}

async fn read(reading: ReaderGuard, mut reader: SocketReader) {
    // Stop once the connection is dropped or replaced, even if the broker keeps the socket open.
    // Also stop at the end of the stream, where another read would trap. A replica that is still
    // starting does not process session events, so the connection may not be dropped by then.
    let mut is_open = true;
    while is_open && reading.is_current_connection() {
        let (read, bytes) = reader.bytes.read(Vec::with_capacity(READ_BYTES)).await;
        is_open = matches!(read, StreamResult::Complete(_));
        {
            let mut state = reading.host.state.borrow_mut();
            let Some(link) = state.connection.as_mut().filter(|link| link.number == reading.number) else { return };
            match read {
                StreamResult::Complete(_) => {
                    if let Err(reason) = link.receive(&bytes) {
                        state.drop_connection();
                        state.connection_error = Some(Refusal::Refused(reason));
                    }
                }
                StreamResult::Dropped | StreamResult::Cancelled => link.session.socket_ended("the socket was closed"),
            }
        }
        reading.host.process_events();
        reading.host.flush();
    }
}
