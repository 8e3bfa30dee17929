//! Assigns requests to replicas, with a concurrency limit per replica. The most recently used
//! replica with spare capacity is preferred.
//!
//! A request takes a ticket in the queue and later receives a permit for a replica. Both are
//! released on drop, because a request's future can be dropped at any await point when its client
//! disconnects. Waiters never search for a replica themselves: [`LocalPlatform::dispatch`]
//! recomputes the assignments whenever the state changes.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use dayfly_engine::contract::{Request, Response};
use dayfly_engine::{InvokeError, Replica, Watched};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout, timeout_at};

use super::platform::{LocalClusterSettings, LocalPlatform, LocalPlatformState, QueuedRequest, Region, ReplicaPermit};
use super::slot::ReplicaSlot;
use super::startup::STARTUP_NOTICE_DELAY;
use dayfly_server::HttpServerError;

const QUEUE_WAIT: Duration = Duration::from_secs(10);
/// How often a request in progress checks whether it only waits for a broker that is away.
const OUTAGE_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// Runs a request on the permit's replica. In a broker outage, the permit is released early, so
/// that waiting writes do not keep reads from the replica.
async fn invoke_with(permit: ReplicaPermit, request: Request) -> Result<Response, InvokeError> {
    let replica = permit.replica.clone();
    let mut response = pin!(replica.invoke(request));
    loop {
        if let Ok(response) = timeout(OUTAGE_CHECK_INTERVAL, &mut response).await {
            return response;
        }
        let report = replica.report();
        if report.unlinked.is_some() || report.blocked.is_some() || report.confirm_wait_s > 0 {
            drop(permit);
            return response.await;
        }
    }
}

/// A request's position in the dispatch queue. Dropping it removes the request from the queue.
struct QueueTicket<'a> {
    platform: &'a LocalPlatform,
    number: u64,
    receiver: oneshot::Receiver<Result<ReplicaPermit, HttpServerError>>,
}

impl Drop for QueueTicket<'_> {
    fn drop(&mut self) {
        self.platform.lock().queue.remove(&self.number);
    }
}

impl LocalPlatform {
    /// Sends a request to the named replica, or to any. It waits in the queue if all are busy.
    pub async fn invoke(self: &Arc<Self>, name: Option<&str>, request: Request) -> Result<Response, HttpServerError> {
        let deadline = Instant::now() + QUEUE_WAIT;
        loop {
            let permit = self.acquire_permit(name, deadline).await?;
            match (invoke_with(permit, request.clone()).await, name) {
                (Ok(response), _) => {
                    self.traffic.count(&request, &response);
                    return Ok(response);
                }
                (Err(InvokeError::NotTaken), Some(name)) => return Err(gone(name)),
                // The replica stopped before it accepted the request, so retry on another one.
                (Err(InvokeError::NotTaken), None) if Instant::now() < deadline => {}
                (Err(InvokeError::NotTaken), None) => {
                    return Err(HttpServerError::NoReplica(
                        "the replicas stopped before accepting the request".to_owned(),
                    ));
                }
                (Err(InvokeError::InDoubt), _) => return Err(HttpServerError::InDoubt),
            }
        }
    }

    /// Subscribes to changes in a read's result on the named replica, or on any if `name` is
    /// `None`. The subscription counts against the replica's concurrency limit only while it is
    /// being set up.
    pub async fn watch(self: &Arc<Self>, name: Option<&str>, request: Request) -> Result<Watched, HttpServerError> {
        let permit = self.acquire_permit(name, Instant::now() + QUEUE_WAIT).await?;
        let ended = |_| HttpServerError::NoReplica("the replica stopped before accepting the request".to_owned());
        permit.replica.watch_read(request).await.map_err(ended)
    }

    async fn acquire_permit(
        self: &Arc<Self>,
        name: Option<&str>,
        deadline: Instant,
    ) -> Result<ReplicaPermit, HttpServerError> {
        let mut ticket = self.enqueue(name)?;
        self.dispatch();
        if name.is_none() && self.lock().is_backlog_exceeded(ticket.number, &self.settings) {
            return Err(HttpServerError::NoReplica("all replicas are busy and the request backlog is full".to_owned()));
        }
        // The first replica may take long to load the stored state. While it is starting, shorten
        // the wait so that the client soon gets an error that explains the delay.
        let until = self.starting_since().map_or(deadline, |since| deadline.min(since + STARTUP_NOTICE_DELAY));
        match timeout_at(until, &mut ticket.receiver).await {
            Ok(Ok(granted)) => granted,
            Ok(Err(_)) => Err(name.filter(|_| !self.lock().closed).map_or_else(shutting_down, gone)),
            Err(_) => Err(HttpServerError::NoReplica(match name {
                _ if self.starting_since().is_some() => self.starting_reason().to_owned(),
                Some(name) => format!("the replica {name} is busy"),
                None => "all replicas are busy".to_owned(),
            })),
        }
    }

    fn enqueue(&self, name: Option<&str>) -> Result<QueueTicket<'_>, HttpServerError> {
        let (sender, receiver) = oneshot::channel();
        let mut state = self.lock();
        if state.closed {
            return Err(shutting_down());
        }
        if let Some(name) = name
            && state.slots.get(name).is_none_or(|slot| slot.kill_reason.is_some())
        {
            return Err(gone(name));
        }
        state.last_ticket += 1;
        let number = state.last_ticket;
        state.queue.insert(number, QueuedRequest { name: name.map(str::to_owned), sender });
        Ok(QueueTicket { platform: self, number, receiver })
    }

    /// Assigns free replicas to queued requests in FIFO order, and starts more replicas if needed.
    /// Call this after any change that may allow an assignment.
    pub(crate) fn dispatch(self: &Arc<Self>) {
        let (assigned, starts) = {
            let mut state = self.lock();
            if state.closed {
                return;
            }
            let assigned = state.assign_replicas(self.settings.concurrency);
            (assigned, self.begin_for_queue(&mut state))
        };
        for (waiter, replica) in assigned {
            // If the request was cancelled meanwhile, the send fails and the permit is dropped,
            // which frees the replica for the next request.
            drop(waiter.sender.send(Ok(ReplicaPermit { platform: Arc::clone(self), replica })));
        }
        for start in starts {
            let platform = Arc::clone(self);
            self.replicas.spawn(async move {
                // If the start fails, reject one queued request before dispatching again. The queue
                // then shrinks with each failure, so starts are not retried forever.
                if let Err(error) = start.run().await {
                    let first = platform.lock().first_for_any();
                    first.into_iter().for_each(|waiter| waiter.reject(HttpServerError::NoReplica(error.to_string())));
                    platform.dispatch();
                }
            });
        }
    }

    /// Returns the region that is furthest below its target replica count.
    pub(crate) fn neediest_region(&self, state: &LocalPlatformState) -> usize {
        let regions = self.settings.regions.iter().enumerate();
        let deficit = |(region, Region { number, .. }): (usize, &Region)| {
            let alive = state.slots.values().filter(|slot| slot.region == region).count() + state.starting[region];
            (*number as i64 - alive as i64, region)
        };
        regions.map(deficit).max().map_or(0, |(_, region)| region)
    }
}

impl LocalPlatformState {
    /// Dequeues the requests that can get a replica now, and counts them against that replica's
    /// concurrency limit.
    fn assign_replicas(&mut self, concurrency: usize) -> Vec<(QueuedRequest, Replica)> {
        let mut assigned = Vec::new();
        let mut any_is_left = true;
        let mut next = 0;
        while !self.free.is_empty()
            && let Some((number, waiter)) = self.queue.range(next..).next()
        {
            let number = *number;
            next = number + 1;
            let free_key = match &waiter.name {
                Some(name) => self.slots.get(name).map(|slot| slot.used).filter(|used| self.free.contains_key(used)),
                None if any_is_left => self.choose_replica(),
                None => None,
            };
            any_is_left &= waiter.name.is_some() || free_key.is_some();
            let Some(used) = free_key else { continue };
            let slot = self.free.get(&used).and_then(|name| self.slots.get_mut(name));
            if let (Some(slot), Some(waiter)) = (slot, self.queue.remove(&number)) {
                slot.in_flight += 1;
                assigned.push((waiter, slot.replica.clone()));
                if slot.in_flight >= concurrency {
                    self.free.remove(&used);
                }
            }
        }
        assigned
    }

    /// Chooses a replica for a request that may go to any replica, and returns its key in `free`.
    ///
    /// Prefers the most recently used complete replica, and an awake one over a frozen one. A
    /// bootstrapping replica would report existing keys as missing, so it is only chosen if no
    /// complete replica is alive.
    fn choose_replica(&self) -> Option<i64> {
        let (mut frozen, mut bootstrapping, mut bootstrapping_frozen) = (None, None, None);
        for (used, name) in self.free.iter().rev() {
            let Some(slot) = self.slots.get(name) else { continue };
            let kind = match (slot.is_complete(), slot.is_awake()) {
                (true, true) => return Some(*used),
                (true, false) => &mut frozen,
                (false, true) => &mut bootstrapping,
                (false, false) => &mut bootstrapping_frozen,
            };
            kind.get_or_insert(*used);
        }
        let is_complete = |slot: &ReplicaSlot| slot.kill_reason.is_none() && slot.is_complete();
        if frozen.is_some() || self.slots.values().any(is_complete) {
            frozen
        } else {
            bootstrapping.or(bootstrapping_frozen)
        }
    }

    /// Frees one request slot of the named replica and marks the replica as most recently used.
    /// Does nothing if the replica has stopped.
    pub(crate) fn release(&mut self, name: &str) {
        let Some(slot) = self.slots.get_mut(name).filter(|slot| slot.kill_reason.is_none() && !slot.has_ended()) else {
            return;
        };
        slot.in_flight -= 1;
        self.free.remove(&slot.used);
        self.uses += 1;
        slot.used = self.uses;
        self.free.insert(slot.used, name.to_owned());
    }

    pub(crate) fn waiting_for_any(&self) -> usize {
        self.queue.values().filter(|waiter| waiter.name.is_none()).count()
    }

    fn first_for_any(&mut self) -> Option<QueuedRequest> {
        let number = *self.queue.iter().find(|(_, waiter)| waiter.name.is_none())?.0;
        self.queue.remove(&number)
    }

    /// Returns whether request `number` is still queued and the queue is over its limit. Replicas
    /// that are still starting raise the limit by the number of requests that they will accept.
    fn is_backlog_exceeded(&self, number: u64, settings: &LocalClusterSettings) -> bool {
        self.queue.len() > settings.queue_max
            && self.queue.contains_key(&number)
            && self.waiting_for_any() > settings.queue_max + self.pending_replicas() * settings.concurrency
    }
}

pub fn gone(name: &str) -> HttpServerError {
    HttpServerError::NoReplica(format!("there is no replica named {name} in this process"))
}

pub fn shutting_down() -> HttpServerError {
    HttpServerError::NoReplica("the cluster is shutting down".to_owned())
}

#[cfg(test)]
mod tests {
    use std::pin::Pin;
    use std::task::Poll;

    use dayfly_engine::{Bus, BusConfig, Lease, Limits, ReplicaOptions, Runtime, default_config};
    use dayfly_test_support::poll::TIMEOUT;

    use super::*;
    use crate::platform::KillPolicy;

    async fn start_platform(
        concurrency: usize,
        replicas_max: usize,
        mortality: Option<KillPolicy>,
    ) -> Arc<LocalPlatform> {
        let mut options = ReplicaOptions::standing(default_config("local"));
        if mortality.is_some() {
            options.lease = Lease::Invoked { awake_ms: 1_000, quiet_ms: Some(100) };
        }
        let settings = LocalClusterSettings {
            options,
            regions: vec![Region { name: "local".to_owned(), number: 1 }],
            is_new_cluster: true,
            name_tag: String::new(),
            concurrency,
            kill_policy: mortality,
            replicas_max,
            queue_max: 100,
            seed: 1,
        };
        let runtime = Runtime::new(dayfly_embed::COMPONENT, Limits::default()).expect("it compiles");
        let broker = Arc::new(Bus::new(BusConfig::default()));
        let platform = LocalPlatform::new(runtime, broker, tokio::runtime::Handle::current(), settings);
        platform.start_cluster().await.expect("they start");
        platform
    }

    fn write() -> Request {
        Request {
            method: "POST".to_owned(),
            path: "/v1/data/gcounter/visits".to_owned(),
            query: String::new(),
            headers: Vec::new(),
            body: br#"{"increment":1}"#.to_vec(),
        }
    }

    /// Polls the future once and returns whether it completed.
    async fn is_done<T>(mut pending: Pin<&mut impl Future<Output = T>>) -> bool {
        std::future::poll_fn(|cx| Poll::Ready(pending.as_mut().poll(cx).is_ready())).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn first_replica_takes_wake_requests_while_others_start() {
        let platform = start_platform(1, 2, None).await;
        platform.lock().is_started = false;
        for _ in 0..2 {
            let woken = platform.wake_for(None, TIMEOUT).await.ok();
            assert_eq!(woken.as_ref().map(|it| it.replica.name()), Some("local-1"));
        }
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn unused_permit_passes_to_next_request() {
        let platform = start_platform(1, 1, None).await;
        let deadline = Instant::now() + TIMEOUT;
        for name in [None, Some("local-1")] {
            let permit = platform.acquire_permit(name, deadline).await.expect("no other request is queued");
            let mut second = Box::pin(platform.acquire_permit(None, deadline));
            let mut third = pin!(platform.acquire_permit(name, deadline));
            assert!(!is_done(second.as_mut()).await && !is_done(third.as_mut()).await);
            // Releasing the permit hands it to `second`. Cancel `second` before it can use the
            // permit, which must then pass on to `third`.
            drop(permit);
            drop(second);
            assert!(timeout_at(deadline, third).await.is_ok_and(|permit| permit.is_ok()));
        }
        assert!(platform.lock().queue.is_empty() && platform.lock().free.len() == 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn dropped_request_leaks_no_permit() {
        let platform = start_platform(2, 2, Some(KillPolicy { idle: TIMEOUT, mean_life: None })).await;
        for polls in 0..12 {
            for name in [None, Some("local-1")] {
                let mut pending: Vec<_> = (0..4).map(|_| Box::pin(platform.invoke(name, write()))).collect();
                for _ in 0..polls {
                    for pending in &mut pending {
                        if is_done(pending.as_mut()).await {
                            *pending = Box::pin(platform.invoke(name, write()));
                        }
                    }
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                drop(pending);
                assert!(platform.lock().queue.is_empty());
                let response = tokio::time::timeout(TIMEOUT, platform.invoke(name, write())).await;
                assert_eq!(
                    response.map(|response| response.map(|response| response.status)),
                    Ok(Ok(200)),
                    "{polls} polls"
                );
            }
        }
        // Wait for any replica that is still starting on behalf of a dropped request.
        let deadline = Instant::now() + TIMEOUT;
        while platform.lock().pending_replicas() > 0 {
            assert!(Instant::now() < deadline);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let state = platform.lock();
        assert_eq!(state.free.len(), state.slots.len());
        assert!(state.slots.values().all(|slot| slot.in_flight == 0));
    }
}
