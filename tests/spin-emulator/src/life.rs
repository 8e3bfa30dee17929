//! Decides which instance handles a request and when an instance is dropped. The rules are those of
//! Spin, which takes them from wasmtime's request handler.

use std::collections::BTreeSet;
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::{Duration, Instant};

use tokio::sync::watch;
use tokio::time::{Sleep, sleep};
use wasmtime::component::GuestTaskId;
use wasmtime::{Store, StoreContextMut};
use wasmtime_wasi_http::WasiHttpView;
use wasmtime_wasi_http::handler::{
    HandlerState, Instance, Proxy, ShouldAccept, WorkerExpiration, WorkerState, WorkerStatus,
};
use wasmtime_wasi_http::p3::bindings::ServicePre;

use super::guest::{Guest, Template};
use super::tally::{Tally, count};

/// Limits on how much an instance is reused and how long it may be idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Keeping {
    /// The idle time after which an instance is dropped.
    pub idle: Duration,
    /// The total number of requests that one instance handles. At least 1.
    pub max_requests: usize,
    /// The number of requests that one instance handles concurrently. At least 1.
    pub max_concurrent: usize,
    /// Whether background work is ignored when deciding to drop an instance, as in Spin 4.0. The
    /// instance is then dropped after its idle time, or right after its last allowed response. Spin
    /// 4.1 waits for background work to finish.
    pub drops_background_work: bool,
}

impl Default for Keeping {
    /// Returns the defaults of `spin up`.
    fn default() -> Self {
        Self { idle: Duration::from_secs(1), max_requests: 128, max_concurrent: 16, drops_background_work: false }
    }
}

/// The pool of an application's running instances.
pub struct Instances {
    template: Template,
    service: ServicePre<Guest>,
    keeping: Keeping,
    tally: Arc<Tally>,
    live: Arc<watch::Sender<BTreeSet<u64>>>,
    next: AtomicU64,
    evictions: watch::Sender<u64>,
}

impl Instances {
    /// Creates an empty pool. Instances are started as requests arrive.
    ///
    /// # Errors
    /// Fails if the component does not export the WASI 0.3 HTTP handler.
    pub fn new(template: Template, keeping: Keeping, tally: Arc<Tally>) -> wasmtime::Result<Self> {
        Ok(Self {
            service: ServicePre::new(template.pre().clone())?,
            template,
            keeping,
            tally,
            live: Arc::new(watch::Sender::default()),
            next: AtomicU64::new(0),
            evictions: watch::Sender::default(),
        })
    }

    /// Returns the number of running instances.
    pub fn live(&self) -> usize {
        self.live.borrow().len()
    }

    /// Drops all running instances immediately, waits until they are gone, and returns their
    /// number. Their pending requests fail, and streaming responses are cut off.
    pub async fn evict(&self) -> usize {
        let meant = self.live.borrow().clone();
        self.evictions.send_modify(|number| *number += 1);
        // `wait_for` cannot fail, because `self` owns the sender.
        let _ = self.live.subscribe().wait_for(|live| live.is_disjoint(&meant)).await;
        meant.len()
    }
}

impl HandlerState for Instances {
    type StoreData = Guest;
    type WorkerExpiration = Expiration;
    type WorkerState = Life;

    async fn instantiate(&self) -> wasmtime::Result<Instance<Guest, Expiration, Life>> {
        let mut store = self.template.store();
        let proxy = Proxy::P3(self.service.instantiate_async(&mut store).await?);
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let answers = Arc::new(Answers::default());
        let mut evictions = self.evictions.subscribe();
        count(&self.tally.started);
        self.live.send_modify(|live| {
            live.insert(id);
        });
        let evicted = async move {
            // A closed channel means that the emulator is shutting down, which counts as an
            // eviction.
            let _ = evictions.changed().await;
        };
        Ok(Instance {
            store,
            proxy,
            view: Guest::http,
            expiration: Expiration {
                keeping: self.keeping,
                answers: Arc::clone(&answers),
                evicted: Box::pin(evicted),
                sleep: Box::pin(sleep(self.keeping.idle)),
            },
            state: Life {
                id,
                keeping: self.keeping,
                answers,
                tally: Arc::clone(&self.tally),
                live: Arc::clone(&self.live),
            },
        })
    }
}

/// Tracks the in-flight responses of one instance, and why the instance was dropped.
#[derive(Debug)]
struct Answers {
    open: Mutex<Open>,
    /// The instance was dropped because it was idle or had served its last request.
    was_idle: AtomicBool,
    /// The instance was dropped by an eviction.
    was_evicted: AtomicBool,
    /// The instance failed or was evicted, so its unfinished responses are truncated.
    broken: AtomicBool,
}

#[derive(Debug)]
struct Open {
    number: usize,
    /// The total number of requests that the instance has accepted.
    taken: usize,
    /// Wakes [`Expiration`] when a response has been sent.
    waker: Option<Waker>,
    /// The time at which the latest response finished, or the instance started.
    since: Instant,
}

impl Default for Answers {
    fn default() -> Self {
        let open = Open { number: 0, taken: 0, waker: None, since: Instant::now() };
        Self {
            open: Mutex::new(open),
            was_idle: AtomicBool::new(false),
            was_evicted: AtomicBool::new(false),
            broken: AtomicBool::new(false),
        }
    }
}

/// A guard that counts a response as in flight, from the start of its request until it is dropped.
#[derive(Debug)]
pub struct Answering(Arc<Answers>);

impl Answering {
    fn begin(answers: &Arc<Answers>) -> Self {
        let mut open = answers.open.lock().unwrap();
        open.number += 1;
        open.taken += 1;
        Self(Arc::clone(answers))
    }

    /// Returns whether the instance failed or was evicted, in which case the response is truncated.
    pub fn is_broken(&self) -> bool {
        self.0.broken.load(Ordering::Acquire)
    }
}

impl Drop for Answering {
    fn drop(&mut self) {
        let mut open = self.0.open.lock().unwrap();
        open.number -= 1;
        open.since = Instant::now();
        if let Some(waker) = open.waker.take() {
            waker.wake();
        }
    }
}

/// Passed along with a request. The instance that accepts the request stores a guard in it, which
/// the server holds until the response is sent.
pub type Lease = Arc<Mutex<Option<Answering>>>;

/// Signals the request handler when an instance should be dropped.
pub struct Expiration {
    keeping: Keeping,
    answers: Arc<Answers>,
    evicted: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
    sleep: Pin<Box<Sleep>>,
}

impl Expiration {
    /// Returns the time at which the instance became idle, or `None` if it is busy.
    fn idle_since(&self, status: WorkerStatus, start: Instant) -> Option<Instant> {
        match status {
            WorkerStatus::Requests => None,
            WorkerStatus::Idle | WorkerStatus::PostReturn if self.keeping.drops_background_work => {
                let open = self.answers.open.lock().unwrap();
                (open.number == 0).then_some(open.since)
            }
            WorkerStatus::Idle => Some(start),
            WorkerStatus::PostReturn => None,
        }
    }
}

impl WorkerExpiration for Expiration {
    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>, status: WorkerStatus, start: Instant) -> Poll<()> {
        if self.evicted.as_mut().poll(cx).is_ready() {
            self.answers.was_evicted.store(true, Ordering::Relaxed);
            return Poll::Ready(());
        }
        if self.keeping.drops_background_work {
            let mut open = self.answers.open.lock().unwrap();
            if open.number == 0 && open.taken >= self.keeping.max_requests {
                self.answers.was_idle.store(true, Ordering::Relaxed);
                return Poll::Ready(());
            }
            open.waker = Some(cx.waker().clone());
        }
        let Some(since) = self.idle_since(status, start) else { return Poll::Pending };
        let until = tokio::time::Instant::from_std(since + self.keeping.idle);
        if until != self.sleep.deadline() {
            self.sleep.as_mut().reset(until);
        }
        let ended = self.sleep.as_mut().poll(cx);
        if ended.is_ready() {
            self.answers.was_idle.store(true, Ordering::Relaxed);
        }
        ended
    }
}

/// Per-instance state that the request handler consults to admit requests and to clean up.
pub struct Life {
    id: u64,
    keeping: Keeping,
    answers: Arc<Answers>,
    tally: Arc<Tally>,
    live: Arc<watch::Sender<BTreeSet<u64>>>,
}

impl WorkerState for Life {
    type StoreData = Guest;
    type RequestData = Lease;

    fn should_accept_request(&self, concurrent: usize, total: usize) -> ShouldAccept {
        if total >= self.keeping.max_requests {
            ShouldAccept::Never
        } else if concurrent >= self.keeping.max_concurrent {
            ShouldAccept::No
        } else {
            ShouldAccept::Yes
        }
    }

    fn on_request_start(
        &self,
        _store: StoreContextMut<'_, Guest>,
        lease: Lease,
        _task: GuestTaskId,
    ) -> Pin<Box<dyn Future<Output = ()> + 'static + Send + Sync>> {
        count(&self.tally.requests);
        *lease.lock().unwrap() = Some(Answering::begin(&self.answers));
        // Requests never time out, which is the default of `spin up`.
        Box::pin(std::future::pending())
    }

    fn drop(&self, store: Store<Guest>, result: Result<(), wasmtime::Error>) {
        let was_idle = self.answers.was_idle.load(Ordering::Relaxed);
        let was_evicted = self.answers.was_evicted.load(Ordering::Relaxed);
        // Set the flag before dropping the store, since that ends the response bodies.
        let is_broken = was_evicted || (result.is_err() && !was_idle);
        self.answers.broken.store(is_broken, Ordering::Release);
        if let Err(error) = result
            && !was_evicted
            && !was_idle
        {
            eprintln!("instance {} failed: {error:?}", self.id);
        }
        // Release the instance's resources, especially its connections, before reporting it as
        // gone.
        drop(store);
        count(&self.tally.ended);
        self.live.send_modify(|live| {
            live.remove(&self.id);
        });
    }
}
