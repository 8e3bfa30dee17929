//! The socket to the broker, with optional TLS.

use std::mem::take;
use std::net::IpAddr;

use dayfly_amqp::Refusal;
use dayfly_runtime::bindings::exports::dayfly::host::broker::{BrokerCommand, BrokerEvent, Endpoint, SocketFailure};
use futures_util::FutureExt;
use futures_util::future::LocalBoxFuture;
use spin_sdk::wit_bindgen::{StreamResult, StreamWriter};

use super::clock::timeout_ms;
use super::dial::{self, CONNECT_MS};
use super::socket::SocketReader;
use super::tls::Tls;
use crate::settings::BrokerAccess;

/// Size of the socket read buffer.
const READ_BYTES: usize = 64 << 10;

/// The result of an operation on the socket with this number.
pub struct SocketEvent(u64, Progress);

impl SocketEvent {
    /// Returns the local address of a socket that has just connected.
    pub fn local_address(&self) -> Option<IpAddr> {
        if let Progress::Connected(reader, _) = &self.1 { reader.local_address() } else { None }
    }
}

enum Progress {
    Connected(SocketReader, StreamWriter<u8>),
    Read(SocketReader, Vec<u8>),
    Written(StreamWriter<u8>),
    Closed,
    Failed(Refusal),
}

/// A series of sockets, of which only the latest counts.
///
/// The operations on an abandoned socket are not cancelled. They end when the broker closes it, or
/// TCP keepalive does.
pub struct BrokerConnection {
    access: BrokerAccess,
    number: u64,
    /// `HOST:PORT`, for error messages.
    address: String,
    tls: Option<Tls>,
    unsent: Vec<u8>,
    /// `None` until the socket is connected, and during a write.
    writer: Option<StreamWriter<u8>>,
    operations: Vec<LocalBoxFuture<'static, SocketEvent>>,
}

impl BrokerConnection {
    pub fn new(access: BrokerAccess) -> Self {
        let (address, unsent, operations) = Default::default();
        Self { access, number: 0, address, tls: None, unsent, writer: None, operations }
    }

    /// Performs a command of the runtime.
    pub fn perform(&mut self, command: BrokerCommand) {
        match command {
            BrokerCommand::Connect(endpoint) => self.connect(endpoint),
            BrokerCommand::Write(bytes) => match self.tls.as_mut().map(|tls| tls.exchange(&[], &bytes)) {
                None => self.unsent.extend(bytes),
                Some(Ok(_)) => {}
                Some(Err(reason)) => self.begin(async { Progress::Failed(Refusal::Unreachable(reason)) }),
            },
            BrokerCommand::Disconnect => {
                (self.number, self.tls, self.unsent, self.writer) = (self.number + 1, None, Vec::new(), None);
            }
            BrokerCommand::Call(_) | BrokerCommand::Close => unreachable!("only an AMQP library gets this command"),
        }
    }

    /// Returns the operations to start. Pass each result to [`Self::handle`].
    pub fn take_operations(&mut self) -> impl Iterator<Item = LocalBoxFuture<'static, SocketEvent>> + use<> {
        self.unsent.extend(self.tls.as_mut().map(|tls| take(&mut tls.outgoing)).unwrap_or_default());
        if let Some(mut writer) = self.writer.take_if(|_| !self.unsent.is_empty()) {
            let bytes = take(&mut self.unsent);
            self.begin(async move {
                if writer.write_all(bytes).await.is_empty() { Progress::Written(writer) } else { Progress::Closed }
            });
        }
        take(&mut self.operations).into_iter()
    }

    /// Handles the result of an operation, and returns the event to report to the runtime.
    pub fn handle(&mut self, SocketEvent(number, progress): SocketEvent) -> Result<Option<BrokerEvent>, Refusal> {
        match progress {
            _ if number != self.number => {}
            Progress::Connected(reader, writer) => {
                self.writer = Some(writer);
                // Requests wait for the first connection, so a silent broker is given up early.
                let silent = Progress::Failed(Refusal::too_slow(&self.address, CONNECT_MS.into()));
                self.begin(timeout_ms(CONNECT_MS, read(reader)).map(|read| read.unwrap_or(silent)));
            }
            Progress::Read(reader, bytes) => {
                self.begin(read(reader));
                let plain = match &mut self.tls {
                    Some(tls) => tls.exchange(&bytes, &[]).map_err(Refusal::Refused)?,
                    None => bytes,
                };
                return Ok(Some(BrokerEvent::Received(plain)));
            }
            Progress::Written(writer) => self.writer = Some(writer),
            Progress::Closed => {
                return Ok(Some(BrokerEvent::Ended((SocketFailure::Reset, "the socket was closed".to_owned()))));
            }
            Progress::Failed(reason) => return Err(reason),
        }
        Ok(None)
    }

    fn connect(&mut self, Endpoint { host, port, tls, .. }: Endpoint) {
        self.address = format!("{host}:{port}");
        match tls.then(|| Tls::new(&host, self.access.ca.as_deref())).transpose() {
            Ok(tls) => self.tls = tls,
            Err(reason) => return self.begin(async { Progress::Failed(Refusal::Refused(reason)) }),
        }
        let access = self.access.clone();
        self.begin(async move {
            let connected = dial::connect(&host, port, &access).await;
            connected.map_or_else(Progress::Failed, |(reader, writer)| Progress::Connected(reader, writer))
        });
    }

    fn begin(&mut self, operation: impl Future<Output = Progress> + 'static) {
        let number = self.number;
        self.operations.push(operation.map(move |progress| SocketEvent(number, progress)).boxed_local());
    }
}

async fn read(mut reader: SocketReader) -> Progress {
    // Another read after the end of the stream would trap.
    if reader.has_ended {
        return Progress::Closed;
    }
    let (result, bytes) = reader.bytes.read(Vec::with_capacity(READ_BYTES)).await;
    reader.has_ended = !matches!(result, StreamResult::Complete(_));
    Progress::Read(reader, bytes)
}
