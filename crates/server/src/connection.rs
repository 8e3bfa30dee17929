//! The sockets: how many there are, how large their headers, how slow their peers may be.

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

/// The most bytes that a request's head may have: a key of 1 KiB takes 3 KiB in a path, and a context token up to 16
/// writers.
const HEAD_BYTES_MAX: usize = 32 * 1024;
/// The most bytes that a connection reads ahead, or queues for writing beyond one body.
const BUFFER_BYTES_MAX: usize = 64 * 1024;
/// The most headers.
const HEADERS_MAX: usize = 64;
/// How long a client may take to send a request's head; also how long a connection may stand idle.
const HEAD_MAX: Duration = Duration::from_secs(15);
/// How long requests under way have to end once the cluster is to end.
const GRACE: Duration = Duration::from_secs(3);
/// After an error of accepting (too many open files, say), so long until the next attempt.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// How many clients there may be.
#[derive(Clone, Copy, Debug)]
pub struct Connections {
    /// Those that are served; more wait in the system's queue until one closes.
    pub served: usize,
    /// Those that wait for a change, and for whom nothing is to be done meanwhile.
    pub waiting: usize,
    /// The memory for their large bodies and responses.
    pub buffer_bytes: usize,
}

impl Connections {
    /// As the settings say.
    pub fn of(values: &Values) -> Self {
        Self {
            served: values.number(&CONNECTIONS) as usize,
            waiting: values.number(&WATCHES) as usize,
            buffer_bytes: (values.number(&BUFFER_MIB) << 20) as usize,
        }
    }
}

/// The place of a connection among those that may be open. While its client waits for a change it takes one among those that wait.
pub struct Seat {
    room: Arc<Semaphore>,
    place: Mutex<Option<OwnedSemaphorePermit>>,
    waiting: Arc<Semaphore>,
    over: watch::Receiver<bool>,
    pub(super) budget: Arc<Budget>,
}

/// The place of a client that waits. Dropped, it leaves that, and has its connection count again.
pub struct Waiting {
    seat: Arc<Seat>,
    _place: OwnedSemaphorePermit,
}

impl Seat {
    /// Has the client wait for a change.
    pub fn wait(self: &Arc<Self>) -> Result<Waiting, Refusal> {
        let place = Arc::clone(&self.waiting).try_acquire_owned().map_err(|_| Refusal::TooManyWait)?;
        self.set(None);
        Ok(Waiting { seat: Arc::clone(self), _place: place })
    }

    fn set(&self, place: Option<OwnedSemaphorePermit>) {
        *self.place.lock().unwrap_or_else(PoisonError::into_inner) = place;
    }

    /// Whether the server is ending.
    pub fn is_over(&self) -> bool {
        *self.over.borrow()
    }

    /// Waits until the server is ending.
    pub async fn over(&self) {
        // An error means that whoever would say so is gone.
        let _ = self.over.clone().wait_for(|over| *over).await;
    }
}

impl Drop for Waiting {
    fn drop(&mut self) {
        // Where all places are taken it goes on without one: it is open anyway, and no more are accepted before others close.
        self.seat.set(Arc::clone(&self.seat.room).try_acquire_owned().ok());
    }
}

/// Serves connections until `over` becomes true. It then stops accepting new ones, and waits for
/// open connections until a grace period has passed.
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
            // An error means that whoever would say so is gone: it is over too.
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
    // Those that have not ended are cut off.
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
        // Otherwise each connection would copy a large body, and keep the buffer.
        .writev(true)
        .serve_connection(TokioIo::new(socket), service_fn(answer));
    let mut connection = pin!(connection);
    // How a connection ended is its peer's affair: it has been answered, or is gone.
    tokio::select! {
        _ = connection.as_mut() => return,
        () = seat.over() => connection.as_mut().graceful_shutdown(),
    }
    let _ = connection.await;
}
