//! Manages the instance's single broker connection: connecting, the reader and writer tasks, and
//! passing session events to the driver.

use std::rc::Rc;

use dayfly_amqp::session::{Delivery, Opening, Session, SessionEvent};
use dayfly_amqp::{Birth, Bounds, Refusal};
use dayfly_host::http::durability;
use spin_sdk::wit_bindgen::{StreamResult, StreamWriter, spawn};

use super::HOST;
use super::clock::{chance, now, now_ms, pause, random, within};
use super::connection::BrokerConnection;
use super::host::{Host, State};
use super::log::tell;
use super::socket::{self, Reader};
use super::tls::Tls;

/// Timeout in milliseconds for the TCP connection, and again for the AMQP handshake.
const CONNECT_MS: u64 = 2_000;
/// Size of the socket read buffer.
const READ_BYTES: usize = 64 << 10;
/// How long the broker keeps an unused inbox, in milliseconds. Spin drops instances instead of
/// freezing them, so the inbox only has to survive a reconnect. Repair covers longer gaps.
const INBOX_MS: u64 = 60_000;
/// AMQP heartbeat interval, in seconds.
const HEARTBEAT_S: u16 = 20;

impl Host {
    /// Connects to the broker unless already connected. If another task is connecting, waits for
    /// its result first.
    pub async fn reach_broker(self: &Rc<Self>) -> Result<(), Refusal> {
        if self.state.borrow().is_connecting {
            self.until(|state| !state.is_connecting).await;
        }
        if self.state.borrow().link.as_ref().is_some_and(|link| link.is_ready) {
            return Ok(());
        }
        let connecting = Connecting::new(self);
        let connected = self.connect().await;
        drop(connecting);
        self.state.borrow_mut().is_away = connected.is_err();
        if let Err(trouble) = &connected {
            let mut state = self.state.borrow_mut();
            state.link = None;
            state.had_outage = true;
            state.driver.unlinked(chance(), now());
            tell(&trouble.to_string());
        }
        connected
    }

    async fn connect(self: &Rc<Self>) -> Result<(), Refusal> {
        let replica = self.replica();
        let (address, settings) = (&replica.address, &replica.settings);
        let tls = address.is_tls.then(|| Tls::new(&address.host, settings.broker_ca.as_deref()));
        let tls = tls.transpose().map_err(Refusal::Refused)?;
        let Some(connected) = within(CONNECT_MS, socket::connect(address)).await else {
            return Err(Refusal::too_slow(&address.to_string(), CONNECT_MS.into()));
        };
        let (reader, writer) = connected?;
        let opening = Opening {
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
            state.links += 1;
            let number = state.links;
            let session = Session::new(opening, now_ms());
            state.link =
                Some(BrokerConnection { number, session, tls, writer: Some(writer), is_ready: false, servers: 0 });
            number
        };
        spawn(read(Reading { host: Rc::clone(self), number }, reader));
        self.flush();
        loop {
            {
                let mut state = self.state.borrow_mut();
                match state.link.as_mut().filter(|link| link.number == number) {
                    Some(link) if link.is_ready => break,
                    Some(link) => link.session.tick(now_ms()),
                    None => {
                        let closed = || Refusal::Unreachable("the broker closed the connection".to_owned());
                        return Err(state.trouble.clone().unwrap_or_else(closed));
                    }
                }
            }
            self.hear();
            self.flush();
            pause(1).await;
        }
        Ok(())
    }

    /// Spawns a task to write the session's pending output, unless a writer task is already
    /// running. Callers never wait for the write, because a broker that blocks publishes also stops
    /// reading from the socket.
    pub fn flush(&self) {
        let mut state = self.state.borrow_mut();
        let Some(link) = &mut state.link else { return };
        if link.writer.is_none() {
            return;
        }
        let bytes = link.outgoing();
        if bytes.is_empty() {
            return;
        }
        let (number, writer) = (link.number, link.writer.take());
        drop(state);
        spawn(write(Writing { host: HOST.with(Rc::clone), number, writer }, bytes));
    }

    /// Logs when the broker starts or stops blocking publishes.
    pub fn note_alarm(&self) {
        let mut state = self.state.borrow_mut();
        let Some(link) = state.link.as_ref().filter(|link| link.is_ready) else { return };
        let reason = link.session.blocked().map(str::to_owned);
        state.had_outage |= reason.is_some();
        let was_blocked = std::mem::replace(&mut state.is_blocked, reason.is_some());
        match reason {
            Some(reason) if !was_blocked => {
                tell(&format!("the broker is not accepting messages, so writes cannot be confirmed: {reason}"));
            }
            None if was_blocked => tell("the broker is accepting messages again"),
            Some(_) | None => {}
        }
    }

    /// Returns the reason to report to a client whose write the broker did not confirm.
    pub fn unconfirmed(&self) -> String {
        let state = self.state.borrow();
        durability::broker_cause(state.link.as_ref().filter(|link| link.is_ready).map(|link| link.session.blocked()))
    }

    /// Passes all pending session events to the driver and runs its tasks. Messages that arrive
    /// before the component has started stay queued.
    pub fn hear(self: &Rc<Self>) {
        while self.state.borrow_mut().hear() {}
        self.carry_out();
    }
}

impl State {
    /// Passes the next session event to the driver. Returns `false` if there is none or the
    /// connection has ended.
    fn hear(&mut self) -> bool {
        let Some(link) = self.link.as_mut().filter(|link| self.has_begun || !link.is_ready) else { return false };
        if link.session.take_absent_log() {
            self.driver.doubt_log();
        }
        let trouble = match link.session.next_event() {
            None => return false,
            Some(SessionEvent::Delivered(Delivery { source, tag, body, .. })) => {
                self.driver.delivered(source, tag, body, now());
                return true;
            }
            Some(SessionEvent::Ready { servers, .. }) => {
                (link.is_ready, link.servers) = (true, servers);
                self.driver.linked(0, now());
                return true;
            }
            Some(SessionEvent::Settled(outcomes)) => {
                self.driver.settled(outcomes, now());
                return true;
            }
            Some(SessionEvent::LogBatch(bodies)) => {
                self.driver.log(bodies, false);
                return true;
            }
            Some(SessionEvent::LogEnd) => {
                self.driver.log(Vec::new(), true);
                return true;
            }
            Some(SessionEvent::Closed) => None,
            Some(SessionEvent::Broken(text)) => Some(Refusal::Unreachable(text)),
            Some(SessionEvent::Refused(text)) => Some(Refusal::Refused(text)),
            Some(SessionEvent::TakenOver) => {
                Some(Refusal::Refused("another replica with the same name took over the inbox".to_owned()))
            }
        };
        self.forget_link();
        self.trouble = trouble;
        false
    }

    /// Drops the broker connection and notifies the driver. If the handshake had not finished, the
    /// connecting task notifies it instead.
    pub fn forget_link(&mut self) {
        if self.link.take().is_some_and(|link| link.is_ready) {
            self.had_outage = true;
            self.driver.unlinked(chance(), now());
        }
    }
}

/// Guard that marks a connection attempt as in progress.
struct Connecting(Rc<Host>);

impl Connecting {
    fn new(host: &Rc<Host>) -> Self {
        let mut state = host.state.borrow_mut();
        state.is_connecting = true;
        state.trouble = None;
        drop(state);
        Self(Rc::clone(host))
    }
}

impl Drop for Connecting {
    fn drop(&mut self) {
        self.0.state.borrow_mut().is_connecting = false;
    }
}

/// Holds the socket's write half for a writer task. Cancelling the task may truncate an AMQP frame,
/// so the connection is then dropped.
struct Writing {
    host: Rc<Host>,
    number: u64,
    writer: Option<StreamWriter<u8>>,
}

impl Writing {
    /// Returns the next bytes to write. If there are none, hands the write half back to the
    /// connection.
    fn go_on(&mut self) -> Option<Vec<u8>> {
        let mut state = self.host.state.borrow_mut();
        let Some(link) = state.link.as_mut().filter(|link| link.number == self.number) else {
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

impl Drop for Writing {
    fn drop(&mut self) {
        if self.writer.is_some() {
            let mut state = self.host.state.borrow_mut();
            if state.link.as_ref().is_some_and(|link| link.number == self.number) {
                state.forget_link();
            }
        }
    }
}

async fn write(mut writing: Writing, mut bytes: Vec<u8>) {
    while let Some(writer) = &mut writing.writer {
        if !writer.write_all(bytes).await.is_empty() {
            // The write failed. Dropping the guard closes the connection.
            return;
        }
        match writing.go_on() {
            Some(more) => bytes = more,
            None => return,
        }
    }
}

/// Guard for the reader task. The connection is dropped when the task ends.
struct Reading {
    host: Rc<Host>,
    number: u64,
}

impl Reading {
    fn is_of_present_link(&self) -> bool {
        self.host.state.borrow().link.as_ref().is_some_and(|link| link.number == self.number)
    }
}

impl Drop for Reading {
    fn drop(&mut self) {
        if self.is_of_present_link() {
            self.host.state.borrow_mut().forget_link();
        }
    }
}

async fn read(reading: Reading, mut reader: Reader) {
    // Stop once the connection is dropped or replaced, even if the broker keeps the socket open.
    while reading.is_of_present_link() {
        let (read, bytes) = reader.bytes.read(Vec::with_capacity(READ_BYTES)).await;
        {
            let mut state = reading.host.state.borrow_mut();
            let Some(link) = state.link.as_mut().filter(|link| link.number == reading.number) else { return };
            match read {
                StreamResult::Complete(_) => {
                    if let Err(reason) = link.take_in(&bytes) {
                        state.forget_link();
                        state.trouble = Some(Refusal::Refused(reason));
                    }
                }
                StreamResult::Dropped | StreamResult::Cancelled => link.session.socket_ended("the socket was closed"),
            }
        }
        reading.host.hear();
        reading.host.flush();
    }
}
