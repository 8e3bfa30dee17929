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
use wasmtime::component::TaskGroupId;
use wasmtime::{Store, StoreContextMut};
use wasmtime_wasi_http::WasiHttpView;
use wasmtime_wasi_http::handler::{
    HandlerState, Instance, Proxy, ShouldAccept, WorkerExpiration, WorkerState, WorkerStatus,
};
use wasmtime_wasi_http::p3::bindings::ServicePre;

use super::guest::{GuestState, Template};
use super::metrics::{EmulatorMetrics, count};

/// Limits on how much an instance is reused and how long it may be idle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ReusePolicy {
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

impl Default for ReusePolicy {
    /// Returns the defaults of `spin up`.
    fn default() -> Self {
        Self { idle: Duration::from_secs(1), max_requests: 128, max_concurrent: 16, drops_background_work: false }
    }
}

/// The pool of an application's running instances.
pub struct Instances {
    template: Template,
    service: ServicePre<GuestState>,
    policy: ReusePolicy,
    metrics: Arc<EmulatorMetrics>,
    live: Arc<watch::Sender<BTreeSet<u64>>>,
    next: AtomicU64,
    evictions: watch::Sender<u64>,
}

impl Instances {
    /// Creates an empty pool. Instances are started as requests arrive.
    ///
    /// # Errors
    /// Fails if the component does not export the WASI 0.3 HTTP handler.
    pub fn new(template: Template, policy: ReusePolicy, metrics: Arc<EmulatorMetrics>) -> wasmtime::Result<Self> {
        Ok(Self {
            service: ServicePre::new(template.pre().clone())?,
            template,
            policy,
            metrics,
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
        let running = self.live.borrow().clone();
        self.evictions.send_modify(|number| *number += 1);
        // `wait_for` cannot fail, because `self` owns the sender.
        let _ = self.live.subscribe().wait_for(|live| live.is_disjoint(&running)).await;
        running.len()
    }
}

impl HandlerState for Instances {
    type StoreData = GuestState;
    type WorkerExpiration = Expiration;
    type WorkerState = InstanceLifecycle;

    async fn instantiate(&self) -> wasmtime::Result<Instance<GuestState, Expiration, InstanceLifecycle>> {
        let mut store = self.template.store();
        let proxy = Proxy::P3(self.service.instantiate_async(&mut store).await?);
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        let tracker = Arc::new(ResponseTracker::default());
        let mut evictions = self.evictions.subscribe();
        count(&self.metrics.started);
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
            view: GuestState::http,
            expiration: Expiration {
                policy: self.policy,
                tracker: Arc::clone(&tracker),
                evicted: Box::pin(evicted),
                sleep: Box::pin(sleep(self.policy.idle)),
            },
            state: InstanceLifecycle {
                id,
                policy: self.policy,
                tracker,
                metrics: Arc::clone(&self.metrics),
                live: Arc::clone(&self.live),
            },
        })
    }
}

/// Tracks the in-flight responses of one instance, and why the instance was dropped.
#[derive(Debug)]
struct ResponseTracker {
    open: Mutex<OpenResponses>,
    /// The instance was dropped because it was idle or had served its last request.
    was_idle: AtomicBool,
    /// The instance was dropped by an eviction.
    was_evicted: AtomicBool,
    /// The instance failed or was evicted, so its unfinished responses are truncated.
    broken: AtomicBool,
}

#[derive(Debug)]
struct OpenResponses {
    number: usize,
    /// The total number of requests that the instance has accepted.
    accepted: usize,
    /// Wakes [`Expiration`] when a response has been sent.
    waker: Option<Waker>,
    /// The time at which the latest response finished, or the instance started.
    since: Instant,
}

impl Default for ResponseTracker {
    fn default() -> Self {
        let open = OpenResponses { number: 0, accepted: 0, waker: None, since: Instant::now() };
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
pub struct InFlightResponse(Arc<ResponseTracker>);

impl InFlightResponse {
    fn begin(tracker: &Arc<ResponseTracker>) -> Self {
        let mut open = tracker.open.lock().unwrap();
        open.number += 1;
        open.accepted += 1;
        Self(Arc::clone(tracker))
    }

    /// Returns whether the instance failed or was evicted, in which case the response is truncated.
    pub fn is_broken(&self) -> bool {
        self.0.broken.load(Ordering::Acquire)
    }
}

impl Drop for InFlightResponse {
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
pub type ResponseSlot = Arc<Mutex<Option<InFlightResponse>>>;

/// Signals the request handler when an instance should be dropped.
pub struct Expiration {
    policy: ReusePolicy,
    tracker: Arc<ResponseTracker>,
    evicted: Pin<Box<dyn Future<Output = ()> + Send + Sync>>,
    sleep: Pin<Box<Sleep>>,
}

impl Expiration {
    /// Returns the time at which the instance became idle, or `None` if it is busy.
    fn idle_since(&self, status: WorkerStatus, start: Instant) -> Option<Instant> {
        match status {
            WorkerStatus::Requests => None,
            WorkerStatus::Idle | WorkerStatus::PostReturn if self.policy.drops_background_work => {
                let open = self.tracker.open.lock().unwrap();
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
            self.tracker.was_evicted.store(true, Ordering::Relaxed);
            return Poll::Ready(());
        }
        if self.policy.drops_background_work {
            let mut open = self.tracker.open.lock().unwrap();
            if open.number == 0 && open.accepted >= self.policy.max_requests {
                self.tracker.was_idle.store(true, Ordering::Relaxed);
                return Poll::Ready(());
            }
            open.waker = Some(cx.waker().clone());
        }
        let Some(since) = self.idle_since(status, start) else { return Poll::Pending };
        let until = tokio::time::Instant::from_std(since + self.policy.idle);
        if until != self.sleep.deadline() {
            self.sleep.as_mut().reset(until);
        }
        let ended = self.sleep.as_mut().poll(cx);
        if ended.is_ready() {
            self.tracker.was_idle.store(true, Ordering::Relaxed);
        }
        ended
    }
}

/// Per-instance state that the request handler consults to admit requests and to clean up.
pub struct InstanceLifecycle {
    id: u64,
    policy: ReusePolicy,
    tracker: Arc<ResponseTracker>,
    metrics: Arc<EmulatorMetrics>,
    live: Arc<watch::Sender<BTreeSet<u64>>>,
}

impl WorkerState for InstanceLifecycle {
    type StoreData = GuestState;
    type RequestData = ResponseSlot;

    fn should_accept_request(&self, concurrent: usize, total: usize) -> ShouldAccept {
        if total >= self.policy.max_requests {
            ShouldAccept::Never
        } else if concurrent >= self.policy.max_concurrent {
            ShouldAccept::No
        } else {
            ShouldAccept::Yes
        }
    }

    fn on_request_start(
        &self,
        _store: StoreContextMut<'_, GuestState>,
        slot: ResponseSlot,
        _tasks: TaskGroupId,
    ) -> Pin<Box<dyn Future<Output = ()> + 'static + Send + Sync>> {
        count(&self.metrics.requests);
        *slot.lock().unwrap() = Some(InFlightResponse::begin(&self.tracker));
        // Requests never time out, which is the default of `spin up`.
        Box::pin(std::future::pending())
    }

    fn drop(&self, store: Store<GuestState>, result: Result<(), wasmtime::Error>) {
        let was_idle = self.tracker.was_idle.load(Ordering::Relaxed);
        let was_evicted = self.tracker.was_evicted.load(Ordering::Relaxed);
        // Set `broken` before dropping the store. Dropping it ends the response bodies, which check
        // the flag to report that they are truncated.
        let is_broken = was_evicted || (result.is_err() && !was_idle);
        self.tracker.broken.store(is_broken, Ordering::Release);
        if let Err(error) = result
            && !was_evicted
            && !was_idle
        {
            eprintln!("instance {} failed: {error:?}", self.id);
        }
        // Release the instance's resources, especially its connections, before reporting it as
        // gone.
        drop(store);
        count(&self.metrics.ended);
        self.live.send_modify(|live| {
            live.remove(&self.id);
        });
    }
}
