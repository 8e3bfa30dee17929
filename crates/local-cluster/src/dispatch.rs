//! Assigns requests to replicas, with a concurrency limit per replica. The most recently used
//! replica with spare capacity is preferred.
//!
//! A request takes a ticket in the queue and later receives a permit for a replica. Both are
//! released on drop, because a request's future can be dropped at any await point when its client
//! disconnects. Waiters never search for a replica themselves: [`LocalPlatform::dispatch`]
//! recomputes the assignments whenever the state changes.

use std::sync::Arc;
use std::time::Duration;

use dayfly_engine::contract::{Request, Response};
use dayfly_engine::{InvokeError, Replica, Watched};
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use super::found::FOUNDING_QUIET;
use super::platform::{Asker, LocalPlatform, Region, Settings, State, Turn};
use super::slot::Slot;
use dayfly_server::Refusal;

const QUEUE_WAIT: Duration = Duration::from_secs(10);

/// A request's position in the dispatch queue. Dropping it removes the request from the queue.
struct Place<'a> {
    platform: &'a LocalPlatform,
    number: u64,
    told: oneshot::Receiver<Result<Turn, Refusal>>,
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.platform.lock().queue.remove(&self.number);
    }
}

impl LocalPlatform {
    /// Sends a request to the named replica, or to any. It waits in the queue if all are busy.
    pub async fn invoke(self: &Arc<Self>, name: Option<&str>, request: Request) -> Result<Response, Refusal> {
        let deadline = Instant::now() + QUEUE_WAIT;
        loop {
            let turn = self.turn(name, deadline).await?;
            match (turn.replica.invoke(request.clone()).await, name) {
                (Ok(response), _) => {
                    self.traffic.count(&request, &response);
                    return Ok(response);
                }
                (Err(InvokeError::NotTaken), Some(name)) => return Err(gone(name)),
                // The replica stopped before it accepted the request, so retry on another one.
                (Err(InvokeError::NotTaken), None) if Instant::now() < deadline => {}
                (Err(InvokeError::NotTaken), None) => {
                    return Err(Refusal::NoReplica("the replicas stopped before accepting the request".to_owned()));
                }
                (Err(InvokeError::InDoubt), _) => return Err(Refusal::InDoubt),
            }
        }
    }

    /// Starts a watch on the named replica, or on any. It holds a permit only during setup.
    pub async fn watch(self: &Arc<Self>, name: Option<&str>, request: Request) -> Result<Watched, Refusal> {
        let turn = self.turn(name, Instant::now() + QUEUE_WAIT).await?;
        let ended = |_| Refusal::NoReplica("the replica stopped before accepting the request".to_owned());
        turn.replica.watch_read(request).await.map_err(ended)
    }

    async fn turn(self: &Arc<Self>, name: Option<&str>, deadline: Instant) -> Result<Turn, Refusal> {
        let mut place = self.queue_up(name)?;
        self.dispatch();
        if name.is_none() && self.lock().is_too_long_for(place.number, &self.settings) {
            return Err(Refusal::NoReplica("all replicas are busy and the request backlog is full".to_owned()));
        }
        // Loading stored state can take long, so fail early while the first replica is starting.
        let until = self.founding_since().map_or(deadline, |since| deadline.min(since + FOUNDING_QUIET));
        match timeout_at(until, &mut place.told).await {
            Ok(Ok(told)) => told,
            Ok(Err(_)) => Err(name.filter(|_| !self.lock().closed).map_or_else(ending, gone)),
            Err(_) => Err(Refusal::NoReplica(match name {
                _ if self.founding_since().is_some() => self.founding_reason().to_owned(),
                Some(name) => format!("the replica {name} is busy"),
                None => "all replicas are busy".to_owned(),
            })),
        }
    }

    fn queue_up(&self, name: Option<&str>) -> Result<Place<'_>, Refusal> {
        let (tell, told) = oneshot::channel();
        let mut state = self.lock();
        if state.closed {
            return Err(ending());
        }
        if let Some(name) = name
            && state.slots.get(name).is_none_or(|slot| slot.verdict.is_some())
        {
            return Err(gone(name));
        }
        state.places += 1;
        let number = state.places;
        state.queue.insert(number, Asker { name: name.map(str::to_owned), tell });
        Ok(Place { platform: self, number, told })
    }

    /// Assigns free replicas to queued requests in FIFO order, and starts more replicas if needed.
    /// Call this after any change that may allow an assignment.
    pub(crate) fn dispatch(self: &Arc<Self>) {
        let (handed, starts) = {
            let mut state = self.lock();
            if state.closed {
                return;
            }
            let handed = state.hand_out(self.settings.concurrency);
            (handed, self.begin_for_queue(&mut state))
        };
        for (asker, replica) in handed {
            // If the waiter has just gone, the permit is dropped here and passes to the next
            // request.
            drop(asker.tell.send(Ok(Turn { platform: Arc::clone(self), replica })));
        }
        for start in starts {
            let platform = Arc::clone(self);
            self.replicas.spawn(async move {
                // Each failed start rejects one waiting request, so the retries are bounded.
                if let Err(error) = start.run().await {
                    let first = platform.lock().first_for_any();
                    first.into_iter().for_each(|asker| asker.refuse(Refusal::NoReplica(error.to_string())));
                    platform.dispatch();
                }
            });
        }
    }

    /// Returns the region that is furthest below its target replica count.
    pub(crate) fn barest_region(&self, state: &State) -> usize {
        let regions = self.settings.regions.iter().enumerate();
        let lack = |(region, Region { number, .. }): (usize, &Region)| {
            let alive = state.slots.values().filter(|slot| slot.region == region).count() + state.starting[region];
            (*number as i64 - alive as i64, region)
        };
        regions.map(lack).max().map_or(0, |(_, region)| region)
    }
}

impl State {
    /// Dequeues the requests that can get a replica now, and counts them against that replica's
    /// concurrency limit.
    fn hand_out(&mut self, concurrency: usize) -> Vec<(Asker, Replica)> {
        let mut handed = Vec::new();
        let mut any_is_left = true;
        let mut next = 0;
        while !self.free.is_empty()
            && let Some((number, asker)) = self.queue.range(next..).next()
        {
            let number = *number;
            next = number + 1;
            let place = match &asker.name {
                Some(name) => self.slots.get(name).map(|slot| slot.used).filter(|used| self.free.contains_key(used)),
                None if any_is_left => self.best(),
                None => None,
            };
            any_is_left &= asker.name.is_some() || place.is_some();
            let Some(used) = place else { continue };
            let slot = self.free.get(&used).and_then(|name| self.slots.get_mut(name));
            if let (Some(slot), Some(asker)) = (slot, self.queue.remove(&number)) {
                slot.under_way += 1;
                handed.push((asker, slot.replica.clone()));
                if slot.under_way >= concurrency {
                    self.free.remove(&used);
                }
            }
        }
        handed
    }

    /// Chooses a replica for a request that names none, and returns its key in `free`.
    ///
    /// Prefers the most recently used complete replica, and an awake one over a frozen one. A
    /// bootstrapping replica would report existing keys as missing, so it is only chosen if no
    /// complete replica is alive.
    fn best(&self) -> Option<i64> {
        let (mut frozen, mut unfilled, mut unfilled_frozen) = (None, None, None);
        for (used, name) in self.free.iter().rev() {
            let Some(slot) = self.slots.get(name) else { continue };
            let kind = match (slot.is_complete(), slot.is_awake()) {
                (true, true) => return Some(*used),
                (true, false) => &mut frozen,
                (false, true) => &mut unfilled,
                (false, false) => &mut unfilled_frozen,
            };
            kind.get_or_insert(*used);
        }
        let is_complete = |slot: &Slot| slot.verdict.is_none() && slot.is_complete();
        if frozen.is_some() || self.slots.values().any(is_complete) { frozen } else { unfilled.or(unfilled_frozen) }
    }

    /// Returns a permit and marks the replica as most recently used, unless it has stopped.
    pub(crate) fn release(&mut self, name: &str) {
        let Some(slot) = self.slots.get_mut(name).filter(|slot| slot.verdict.is_none() && !slot.has_ended()) else {
            return;
        };
        slot.under_way -= 1;
        self.free.remove(&slot.used);
        self.uses += 1;
        slot.used = self.uses;
        self.free.insert(slot.used, name.to_owned());
    }

    pub(crate) fn waiting_for_any(&self) -> usize {
        self.queue.values().filter(|asker| asker.name.is_none()).count()
    }

    fn first_for_any(&mut self) -> Option<Asker> {
        let number = *self.queue.iter().find(|(_, asker)| asker.name.is_none())?.0;
        self.queue.remove(&number)
    }

    /// Returns whether this request is still queued and the backlog exceeds its limit. Requests
    /// that the starting replicas will absorb do not count.
    fn is_too_long_for(&self, number: u64, settings: &Settings) -> bool {
        self.queue.len() > settings.queue_max
            && self.queue.contains_key(&number)
            && self.waiting_for_any() > settings.queue_max + self.coming() * settings.concurrency
    }
}

pub fn gone(name: &str) -> Refusal {
    Refusal::NoReplica(format!("there is no replica named {name} in this process"))
}

pub fn ending() -> Refusal {
    Refusal::NoReplica("the cluster is shutting down".to_owned())
}

#[cfg(test)]
mod tests {
    use std::pin::{Pin, pin};
    use std::task::Poll;

    use dayfly_engine::{Bus, BusConfig, Lease, Limits, ReplicaOptions, Runtime, usual_config};
    use dayfly_test_support::poll::TIMEOUT;

    use super::*;
    use crate::platform::Mortality;

    async fn founded(concurrency: usize, replicas_max: usize, mortality: Option<Mortality>) -> Arc<LocalPlatform> {
        let mut options = ReplicaOptions::standing(usual_config("local"));
        if mortality.is_some() {
            options.lease = Lease::Invoked { awake_ms: 1_000, quiet_ms: Some(100) };
        }
        let settings = Settings {
            options,
            regions: vec![Region { name: "local".to_owned(), number: 1 }],
            founds: true,
            name_mark: String::new(),
            concurrency,
            mortality,
            replicas_max,
            queue_max: 100,
            seed: 1,
            estate: None,
        };
        let runtime = Runtime::new(dayfly_embed::COMPONENT, Limits::default()).expect("it compiles");
        let broker = Arc::new(Bus::new(BusConfig::default()));
        let platform = LocalPlatform::new(runtime, broker, tokio::runtime::Handle::current(), settings);
        platform.found().await.expect("they start");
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
    async fn is_done<T>(mut asked: Pin<&mut impl Future<Output = T>>) -> bool {
        std::future::poll_fn(|cx| Poll::Ready(asked.as_mut().poll(cx).is_ready())).await
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_turn_that_its_request_does_not_live_to_use_goes_to_the_next() {
        let platform = founded(1, 1, None).await;
        let late = Instant::now() + TIMEOUT;
        for name in [None, Some("local-1")] {
            let turn = platform.turn(name, late).await.expect("no other request is queued");
            let mut second = Box::pin(platform.turn(None, late));
            let mut third = pin!(platform.turn(name, late));
            assert!(!is_done(second.as_mut()).await && !is_done(third.as_mut()).await);
            // The second request receives the permit, but is dropped before it is polled again.
            drop(turn);
            drop(second);
            assert!(timeout_at(late, third).await.is_ok_and(|turn| turn.is_ok()));
        }
        assert!(platform.lock().queue.is_empty() && platform.lock().free.len() == 1);
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn a_request_that_is_dropped_anywhere_keeps_nothing() {
        let platform = founded(2, 2, Some(Mortality { idle: TIMEOUT, mean_life: None })).await;
        for looks in 0..12 {
            for name in [None, Some("local-1")] {
                let mut asked: Vec<_> = (0..4).map(|_| Box::pin(platform.invoke(name, write()))).collect();
                for _ in 0..looks {
                    for asked in &mut asked {
                        if is_done(asked.as_mut()).await {
                            *asked = Box::pin(platform.invoke(name, write()));
                        }
                    }
                    tokio::time::sleep(Duration::from_millis(1)).await;
                }
                drop(asked);
                assert!(platform.lock().queue.is_empty());
                let answer = tokio::time::timeout(TIMEOUT, platform.invoke(name, write())).await;
                assert_eq!(answer.map(|answer| answer.map(|answer| answer.status)), Ok(Ok(200)), "{looks} polls");
            }
        }
        // Wait for any replica that is still starting on behalf of a dropped request.
        let late = Instant::now() + TIMEOUT;
        while platform.lock().coming() > 0 {
            assert!(Instant::now() < late);
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let state = platform.lock();
        assert_eq!(state.free.len(), state.slots.len());
        assert!(state.slots.values().all(|slot| slot.under_way == 0));
    }
}
