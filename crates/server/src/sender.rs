//! Sends answers on a second thread while the first is busy with requests.
//!
//! Sending is a quarter of the work of a request. Handing over each answer would cost as much, so they are handed over in batches.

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

/// Fewer answers are sent sooner than a thread is woken.
const BATCH_MIN: usize = 8;

type Batch = Vec<Arc<Outgoing>>;

/// Clones are the same sender. It ends with the last of them.
#[derive(Clone)]
pub struct Sender {
    queue: mpsc::UnboundedSender<Arc<Outgoing>>,
    takes_writes: bool,
}

impl Sender {
    /// `takes_writes`: not if they wait for the broker. Their answers come when the first thread has little else to do, and would only be late.
    pub fn start(takes_writes: bool) -> io::Result<Self> {
        let send = |batch: Batch| batch.iter().for_each(|outgoing| outgoing.send());
        let (to_thread, batches) = sync_channel(1);
        std::thread::Builder::new().name("sender".to_owned()).spawn(move || batches.into_iter().for_each(send))?;
        let (queue, mut queued) = mpsc::unbounded_channel();
        // This task runs after those that were ready when the first answer came, so it finds their answers too.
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

/// The writing half of a socket, which its connection shares with the sender.
pub struct Outgoing {
    state: Mutex<State>,
    /// The socket did not take all from the sender, so the connection has to send the rest. Outside of the lock, which the sender
    /// holds while it sends.
    is_stuck: AtomicBool,
    answers_write: AtomicBool,
}

struct State {
    half: OwnedWriteHalf,
    /// Goes out before anything else. At most one write waits here, which bounds the memory of a client that does not read.
    unsent: Vec<u8>,
    connection: Waker,
}

impl Outgoing {
    pub fn new(half: OwnedWriteHalf) -> Self {
        let state = State { half, unsent: Vec::new(), connection: Waker::noop().clone() };
        Self { state: Mutex::new(state), is_stuck: AtomicBool::new(false), answers_write: AtomicBool::new(false) }
    }

    /// Tells what the next answer is for.
    pub fn note_request(&self, method: &Method) {
        self.answers_write.store(!method.is_safe(), Ordering::Relaxed);
    }

    /// Leaves the bytes to the sender, or without one writes them.
    pub fn poll_write(
        self: &Arc<Self>,
        cx: &mut Context<'_>,
        bytes: &[u8],
        sender: Option<&Sender>,
    ) -> Poll<io::Result<usize>> {
        let mut state = ready!(self.poll_emptied(cx))?;
        let sender = sender.filter(|sender| sender.takes_writes || !self.answers_write.load(Ordering::Relaxed));
        if sender.is_none_or(|sender| sender.queue.send(Arc::clone(self)).is_err()) {
            return Pin::new(&mut state.half).poll_write(cx, bytes);
        }
        state.unsent.extend_from_slice(bytes);
        state.connection.clone_from(cx.waker());
        Poll::Ready(Ok(bytes.len()))
    }

    /// Writes without the sender.
    pub fn poll_write_vectored(&self, cx: &mut Context<'_>, slices: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        Pin::new(&mut ready!(self.poll_emptied(cx))?.half).poll_write_vectored(cx, slices)
    }

    pub fn is_stuck(&self) -> bool {
        self.is_stuck.load(Ordering::Acquire)
    }

    pub fn poll_flush(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_emptied(cx).map_ok(drop)
    }

    pub fn poll_shutdown(&self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut ready!(self.poll_emptied(cx))?.half).poll_shutdown(cx)
    }

    /// Sends what the sender has not, without waiting for it.
    fn poll_emptied(&self, cx: &mut Context<'_>) -> Poll<io::Result<MutexGuard<'_, State>>> {
        let mut guard = self.lock();
        let State { half, unsent, .. } = &mut *guard;
        while !unsent.is_empty() {
            match ready!(Pin::new(&mut *half).poll_write(cx, unsent))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                count => drop(unsent.drain(..count)),
            }
        }
        self.is_stuck.store(false, Ordering::Release);
        Poll::Ready(Ok(guard))
    }

    /// The sender's one attempt. After an error the connection tries again, and learns of it that way.
    fn send(&self) {
        let State { half, unsent, connection } = &mut *self.lock();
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

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
