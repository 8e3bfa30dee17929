//! Accepts HTTP connections, and enforces limits on their number, header size and idle time.

use std::convert::Infallible;
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use dayfly_host::settings::Values;
use dayfly_host::settings::table::{BUFFER_MIB, CONNECTIONS, WATCHES};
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
use super::{House, Refusal, Sender, Server, files};

/// The maximum size of a request head. A 1 KiB key can take 3 KiB when percent-encoded, and a
/// session token can list 16 writers.
const HEAD_BYTES_MAX: usize = 32 * 1024;
/// The maximum size of a connection's read buffer, and of its write queue beyond one body.
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// The maximum number of headers in a request.
const HEADERS_MAX: usize = 64;
/// The timeout for reading a request head, which is also the idle timeout of a connection.
const HEAD_MAX: Duration = Duration::from_secs(15);
/// How long in-flight requests may take to finish during a shutdown.
const GRACE: Duration = Duration::from_secs(3);
/// The delay before retrying after `accept` fails, for example with too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// The server's limits on concurrent clients and their buffers.
#[derive(Clone, Copy, Debug)]
pub struct Connections {
    /// The maximum number of active connections. Further ones wait in the listen backlog.
    pub served: usize,
    /// The maximum number of long polls and event streams, in addition to `served`.
    pub waiting: usize,
    /// The total memory for large request bodies and responses, in bytes.
    pub buffer_bytes: usize,
}

impl Connections {
    /// Reads the limits from the settings.
    pub fn of(values: &Values) -> Self {
        Self {
            served: values.number(&CONNECTIONS) as usize,
            waiting: values.number(&WATCHES) as usize,
            buffer_bytes: (values.number(&BUFFER_MIB) << 20) as usize,
        }
    }
}

/// One connection's share of the server's limits. While its client waits for a change, the
/// connection holds a watch permit instead of a connection permit.
pub struct Seat {
    room: Arc<Semaphore>,
    place: Mutex<Option<OwnedSemaphorePermit>>,
    waiting: Arc<Semaphore>,
    over: watch::Receiver<bool>,
    pub(super) budget: Arc<Budget>,
}

/// A permit for a long poll or event stream. Dropping it makes the connection count as active
/// again.
pub struct Waiting {
    seat: Arc<Seat>,
    _place: OwnedSemaphorePermit,
}

impl Seat {
    /// Exchanges the connection permit for a watch permit. Fails if the watch limit is reached.
    pub fn wait(self: &Arc<Self>) -> Result<Waiting, Refusal> {
        let place = Arc::clone(&self.waiting).try_acquire_owned().map_err(|_| Refusal::TooManyWait)?;
        self.set(None);
        Ok(Waiting { seat: Arc::clone(self), _place: place })
    }

    fn set(&self, place: Option<OwnedSemaphorePermit>) {
        *self.place.lock().unwrap_or_else(PoisonError::into_inner) = place;
    }

    /// Returns whether the server is shutting down.
    pub fn is_over(&self) -> bool {
        *self.over.borrow()
    }

    /// Waits until the server starts shutting down.
    pub async fn over(&self) {
        // A dropped sender also counts as a shutdown.
        let _ = self.over.clone().wait_for(|over| *over).await;
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        // If no connection permit is free, continue without one. The connection is already open,
        // and no new ones are accepted until others close.
        self.seat.set(Arc::clone(&self.seat.room).try_acquire_owned().ok());
    }
}

/// Serves connections until `shutdown` becomes true. It then stops accepting new ones, and waits
/// for open connections until a grace period has passed.
pub async fn serve<H: House>(
    listener: TcpListener,
    server: Server<H>,
    connections_max: Connections,
    sender: Option<Sender>,
    mut over: watch::Receiver<bool>,
) {
    files::permit_all();
    let room = Arc::new(Semaphore::new(connections_max.served));
    let waiting = Arc::new(Semaphore::new(connections_max.waiting));
    let budget = Budget::new(connections_max.buffer_bytes);
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            accepted = accept(&listener, &room) => accepted,
            // A dropped sender also counts as a shutdown.
            _ = over.wait_for(|over| *over) => break,
        };
        match accepted {
            Ok((stream, permit)) => {
                let (room, waiting, budget) = (Arc::clone(&room), Arc::clone(&waiting), Arc::clone(&budget));
                let seat = Seat { room, place: Mutex::new(Some(permit)), waiting, over: over.clone(), budget };
                let (socket, server) = (Socket::new(stream, sender.clone()), server.clone());
                connections.spawn(async move { serve_one(socket, &server, Arc::new(seat)).await });
            }
            Err(_) => sleep(ACCEPT_PAUSE).await,
        }
        while connections.try_join_next().is_some() {}
    }
    drop(listener);
    let all_end = async { while connections.join_next().await.is_some() {} };
    // Connections still open after the grace period are aborted when the set is dropped.
    let _ = tokio::time::timeout(GRACE, all_end).await;
}

async fn accept(listener: &TcpListener, room: &Arc<Semaphore>) -> io::Result<(TcpStream, OwnedSemaphorePermit)> {
    let permit = Arc::clone(room).acquire_owned().await.expect("it is never closed");
    let (stream, _peer): (TcpStream, SocketAddr) = listener.accept().await?;
    stream.set_nodelay(true)?;
    Ok((stream, permit))
}

async fn serve_one<H: House>(socket: Socket, server: &Server<H>, seat: Arc<Seat>) {
    let outgoing = socket.outgoing();
    let answer = async |request: Request<Incoming>| {
        outgoing.note_request(request.method());
        Ok::<_, Infallible>(server.answer(request, &seat).await)
    };
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEAD_MAX)
        .max_header_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .max_buf_size(BUFFER_BYTES_MAX)
        // Without vectored writes, each connection would copy large bodies into its buffer and keep
        // that memory.
        .writev(true)
        .serve_connection(TokioIo::new(socket), service_fn(answer));
    let mut connection = pin!(connection);
    // Connection errors are ignored: the client has either received its response or disconnected.
    tokio::select! {
        _ = connection.as_mut() => return,
        () = seat.over() => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}
