//! Writes responses to their sockets on a second thread while the first thread handles requests.
//!
//! The socket write is a quarter of a request's cost. Waking another thread for each response would
//! cost as much, so responses are passed over in batches.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{TrySendError, sync_channel};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker, ready};

use hyper::Method;
use tokio::io::AsyncWrite;
use tokio::net::tcp::OwnedWriteHalf;
use tokio::sync::mpsc;

/// A batch of fewer responses than this is written directly, which is faster than waking the sender
/// thread.
const BATCH_MIN: usize = 8;

type Batch = Vec<Arc<SharedWriteHalf>>;

/// A cloneable handle to the sender thread, which exits when the last handle is dropped.
#[derive(Clone)]
pub struct ResponseSender {
    queue: mpsc::UnboundedSender<Arc<SharedWriteHalf>>,
    takes_writes: bool,
}

impl ResponseSender {
    /// Starts the thread that writes responses to sockets.
    ///
    /// `takes_writes` selects whether the thread also sends responses to write requests. Pass
    /// `false` if those responses wait for the broker's confirmation. The main thread is mostly
    /// idle when confirmations arrive, so batching the responses would only add latency.
    pub fn start(takes_writes: bool) -> io::Result<Self> {
        let send = |batch: Batch| batch.iter().for_each(|outgoing| outgoing.send());
        let (to_thread, batches) = sync_channel(1);
        std::thread::Builder::new().name("sender".to_owned()).spawn(move || batches.into_iter().for_each(send))?;
        let (queue, mut queued) = mpsc::unbounded_channel();
        // This task is scheduled after all tasks that were ready when the first response was
        // queued, so it collects their responses too.
        tokio::spawn(async move {
            let mut batch = Batch::new();
            while queued.recv_many(&mut batch, usize::MAX).await > 0 {
                let batch = std::mem::take(&mut batch);
                if batch.len() < BATCH_MIN {
                    send(batch);
                } else if let Err(TrySendError::Full(batch) | TrySendError::Disconnected(batch)) =
                    to_thread.try_send(batch)
                {
                    send(batch);
                }
            }
        });
        Ok(Self { queue, takes_writes })
    }
}

/// The write half of a socket, shared between its connection task and the sender thread.
pub struct SharedWriteHalf {
    state: Mutex<WriteHalfState>,
    /// Set when the sender thread could not write all bytes, so the connection task must write the
    /// rest. The flag is outside the mutex so that it can be read while the sender thread is
    /// writing.
    is_stuck: AtomicBool,
    is_write_response: AtomicBool,
}

struct WriteHalfState {
    half: OwnedWriteHalf,
    /// Bytes to write before any others. At most one write is buffered, which bounds the memory
    /// used by a client that does not read.
    unsent: Vec<u8>,
    connection: Waker,
}

impl SharedWriteHalf {
    pub fn new(half: OwnedWriteHalf) -> Self {
        let state = WriteHalfState { half, unsent: Vec::new(), connection: Waker::noop().clone() };
        Self { state: Mutex::new(state), is_stuck: AtomicBool::new(false), is_write_response: AtomicBool::new(false) }
    }

    /// Records whether the next response belongs to a write request.
    pub fn note_request(&self, method: &Method) {
        self.is_write_response.store(!method.is_safe(), Ordering::Relaxed);
    }

    /// Queues `bytes` for the sender thread. Writes them directly if there is no such thread, or if
    /// they respond to a write request and the thread's `takes_writes` is false.
    pub fn poll_write(
        self: &Arc<Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
        sender: Option<&ResponseSender>,
    ) -> Poll<io::Result<usize>> {
        let mut state = ready!(self.poll_drained(cx))?;
        let sender = sender.filter(|sender| sender.takes_writes || !self.is_write_response.load(Ordering::Relaxed));
        if sender.is_none_or(|sender| sender.queue.send(Arc::clone(self)).is_err()) {
            return Pin::new(&mut state.half).poll_write(cx, bytes);
        }
        state.unsent.extend_from_slice(bytes);
        state.connection.clone_from(cx.waker());
        Poll::Ready(Ok(bytes.len()))
    }

    /// Writes directly to the socket, after any buffered bytes.
    pub fn poll_write_vectored(&self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        Pin::new(&mut ready!(self.poll_drained(cx))?.half).poll_write_vectored(cx, slices)
    }

    pub fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Acquire)
    }

    pub fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_drained(cx).map_ok(drop)
    }

    pub fn poll_shutdown(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut ready!(self.poll_drained(cx))?.half).poll_shutdown(cx)
    }

    /// Writes any bytes that the sender has not written yet, and returns the locked state.
    fn poll_drained(&self, cx: &mut Context<'_>) -> Poll<io::Result<MutexGuard<'_, WriteHalfState>>> {
        let mut guard = self.lock();
        let WriteHalfState { half, unsent, .. } = &mut *guard;
        while !unsent.is_empty() {
            match ready!(Pin::new(&mut *half).poll_write(cx, unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => drop(unsent.drain(..count)),
            }
        }
        self.is_stuck.store(false, Ordering::Release);
        Poll::Ready(Ok(guard))
    }

    /// Makes one non-blocking attempt to write the buffered bytes. If some remain, wakes the
    /// connection task, which retries and handles any socket error.
    fn send(&self) {
        let WriteHalfState { half, unsent, connection } = &mut *self.lock();
        if unsent.is_empty() {
            return;
        }
        let count = half.try_write(unsent).unwrap_or(0);
        unsent.drain(..count);
        if !unsent.is_empty() {
            self.is_stuck.store(true, Ordering::Release);
            connection.wake_by_ref();
        }
    }

    fn lock(&self) -> MutexGuard<'_, WriteHalfState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
