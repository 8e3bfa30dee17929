//! Accepts HTTP connections, and enforces limits on their number, header size and idle time.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::{Pin, pin};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dayfly_common::http::wait::HELD_WRITES_MAX;
use dayfly_common::settings::SettingValues;
use dayfly_common::settings::table::{BUFFER_MIB, CONNECTIONS, FILL_MS, WATCHES};
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::budget::Budget;
use super::socket::Socket;
use super::{HttpServer, HttpServerError, ReplicaBackend, ResponseSender, files};

/// The maximum size of a request line and headers. It leaves room for a 1 KiB key, which can take 3
/// KiB when percent-encoded, and for a read-your-writes token that lists 16 writer ids.
const HEAD_BYTES_MAX: usize = 32 * 1024;
/// The maximum size of a connection's read buffer. It also limits the bytes queued for writing, not
/// counting one response body.
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of headers in a request.
const HEADERS_MAX: usize = 64;
/// The timeout for reading a request head, which is also the idle timeout of a connection.
const HEAD_MAX: Duration = Duration::from_secs(15);
/// How long in-flight requests may take to finish during a shutdown.
const GRACE: Duration = Duration::from_secs(3);
/// A write that takes longer than this counts as waiting, like a long poll.
const SLOW_WRITE: Duration = Duration::from_millis(250);
/// The delay before retrying after `accept` fails, for example with too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The server's limits on concurrent clients and their buffers.
#[derive(Clone, Copy, Debug)]
pub struct ConnectionLimits {
    /// The maximum number of active connections. Further ones wait in the listen backlog.
    pub served: usize,
    /// The maximum number of long polls and event streams, in addition to `served`.
    pub waiting: usize,
    /// The total memory for large request bodies and responses, in bytes.
    pub buffer_bytes: usize,
    /// How long a request without `prefer: wait` waits for a bootstrapping replica.
    pub bootstrap_wait: Duration,
}

impl ConnectionLimits {
    /// Reads the limits from the settings.
    pub fn of(values: &SettingValues) -> Self {
        Self {
            served: values.number(&CONNECTIONS) as usize,
            waiting: values.number(&WATCHES) as usize,
            buffer_bytes: (values.number(&BUFFER_MIB) << 20) as usize,
            bootstrap_wait: Duration::from_millis(values.number(&FILL_MS)),
        }
    }
}

/// Tracks which limit a connection counts against: normally the limit on active connections, but
/// during a long poll or event stream the separate limit on those.
pub struct ConnectionSlot {
    connection_permits: Arc<Semaphore>,
    permit: Mutex<Option<OwnedSemaphorePermit>>,
    waiting: Arc<Semaphore>,
    pub(super) bootstrap_wait: Duration,
    /// Limits the writes that are repeated after `not_yet`.
    pub(super) held_writes: Arc<Semaphore>,
    shutdown: watch::Receiver<bool>,
    pub(super) budget: Arc<Budget>,
}

/// A permit for a long poll or event stream. Dropping it makes the connection count as active
/// again.
pub struct WatchPermit {
    slot: Arc<ConnectionSlot>,
    _permit: OwnedSemaphorePermit,
}

impl ConnectionSlot {
    /// Counts this connection against the limit on long polls and event streams instead of the
    /// limit on active connections. Fails if the former limit is reached.
    pub fn wait(self: &Arc<Self>) -> Result<WatchPermit, HttpServerError> {
        let permit = Arc::clone(&self.waiting).try_acquire_owned().map_err(|_| HttpServerError::TooManyWatches)?;
        self.set(None);
        Ok(WatchPermit { slot: Arc::clone(self), _permit: permit })
    }

    /// Awaits a write. If that is slow, as in a broker outage, the connection stops counting as
    /// active, so that reads and health checks still get one.
    pub(super) async fn await_write<T>(self: &Arc<Self>, mut write: Pin<&mut impl Future<Output = T>>) -> T {
        if let Ok(outcome) = tokio::time::timeout(SLOW_WRITE, &mut write).await {
            return outcome;
        }
        let _permit = self.wait();
        write.await
    }

    fn set(&self, permit: Option<OwnedSemaphorePermit>) {
        *self.permit.lock().unwrap_or_else(PoisonError::into_inner) = permit;
    }

    /// Returns whether the server is shutting down.
    pub fn is_shutting_down(&self) -> bool {
        *self.shutdown.borrow()
    }

    /// Waits until the server starts shutting down.
    pub async fn shutdown(&self) {
        // `wait_for` also returns if the channel's sender is dropped, which counts as a shutdown.
        let _ = self.shutdown.clone().wait_for(|shutdown| *shutdown).await;
    }
}

impl Drop for WatchPermit {
    fn drop(&mut self) {
        // The long poll or stream has ended, so count the connection as active again. If the
        // connection limit is reached, continue without a permit: this connection is already open,
        // and no new ones are accepted until others close.
        self.slot.set(Arc::clone(&self.slot.connection_permits).try_acquire_owned().ok());
    }
}

/// Serves connections until `shutdown` becomes true. It then stops accepting new ones, and waits
/// for open connections until a grace period has passed.
pub async fn serve<H: ReplicaBackend>(
    listener: TcpListener,
    server: HttpServer<H>,
    connections_max: ConnectionLimits,
    sender: Option<ResponseSender>,
    mut shutdown: watch::Receiver<bool>,
) {
    files::raise_limit();
    let connection_permits = Arc::new(Semaphore::new(connections_max.served));
    let waiting = Arc::new(Semaphore::new(connections_max.waiting));
    let held_writes = Arc::new(Semaphore::new(HELD_WRITES_MAX));
    let budget = Budget::new(connections_max.buffer_bytes);
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = accept(&listener, &connection_permits) => accepted,
            // `wait_for` also returns if the channel's sender is dropped, which counts as a
            // shutdown.
            _ = shutdown.wait_for(|shutdown| *shutdown) => break,
        };
        match accepted {
            Ok((stream, permit)) => {
                let (connection_permits, waiting, budget) =
                    (Arc::clone(&connection_permits), Arc::clone(&waiting), Arc::clone(&budget));
                let slot = ConnectionSlot {
                    connection_permits,
                    permit: Mutex::new(Some(permit)),
                    waiting,
                    bootstrap_wait: connections_max.bootstrap_wait,
                    held_writes: Arc::clone(&held_writes),
                    shutdown: shutdown.clone(),
                    budget,
                };
                let (socket, server) = (Socket::new(stream, sender.clone()), server.clone());
                connections.spawn(async move { serve_one(socket, &server, Arc::new(slot)).await });
            }
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
        while connections.try_join_next().is_some() {}
    }
    drop(listener);
    let all_end = async { while connections.join_next().await.is_some() {} };
    // Connections still open after the grace period are aborted when the set of their tasks is
    // dropped.
    let _ = tokio::time::timeout(GRACE, all_end).await;
}

async fn accept(
    listener: &TcpListener,
    connection_permits: &Arc<Semaphore>,
) -> io::Result<(TcpStream, OwnedSemaphorePermit)> {
    let permit = Arc::clone(connection_permits).acquire_owned().await.expect("it is never closed");
    let (stream, _peer): (TcpStream, SocketAddr) = listener.accept().await?;
    stream.set_nodelay(true)?;
    Ok((stream, permit))
}

async fn serve_one<H: ReplicaBackend>(socket: Socket, server: &HttpServer<H>, slot: Arc<ConnectionSlot>) {
    let outgoing = socket.outgoing();
    let handler = async |request: Request<Incoming>| {
        outgoing.note_request(request.method());
        Ok::<_, Infallible>(server.handle_request(request, &slot).await)
    };
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(server.has_idle_timeout.then_some(HEAD_MAX))
        .max_header_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        // Without vectored writes, each connection would copy large bodies into its buffer and keep
        // that memory.
        .writev(true)
        .serve_connection(TokioIo::new(socket), service_fn(handler));
    let mut connection = pin!(connection);
    // Connection errors are ignored: the client has either received its response or disconnected.
    tokio::select! {
        _ = connection.as_mut() => return,
        () = slot.shutdown() => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}
