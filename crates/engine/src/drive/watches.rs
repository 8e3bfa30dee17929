//! Re-evaluates the reads that clients are watching. Clients with the same request share one read
//! and its response.
//!
//! Each iteration of the event loop visits only the reads that have changed, so idle watches cost
//! nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use dayfly_driver::Disclosure;
use dayfly_host::http::wait::WaitOptions;
use dayfly_host::watches::{CHECK_EVERY, PACE, PollQueue, ReadId, WatchSchedule, is_poll};
use tokio::sync::mpsc;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::Instant;

use super::LoopExit;
use super::component::DrivenInstance;
use super::responses::not_stored;
use super::storage::{Checkpointer, SaveOutcome};
use super::subscription::{WatchPublisher, Watched};
use crate::checkpoint::CheckpointError;
use crate::contract::{Request, Response};
use crate::instance::Instance;
use crate::lost::Lost;

/// How often all reads are evaluated if the component does not report changes.
const POLL_EVERY: Duration = Duration::from_millis(100);
/// Delay before a watched read is run again after a failed attempt to save the data that its
/// response shows.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const SESSION_HEADER: &str = "dayfly-after";

struct WatchedRead {
    request: Request,
    key: SharingKey,
    /// The component's watch id for this read, or `None` if the component does not report changes.
    watch: Option<u64>,
    publisher: WatchPublisher,
    subscribers: u32,
    evaluations: u64,
    /// Whether the result may have changed since the last evaluation. A stale read is either
    /// scheduled for evaluation or waiting for its previous response to be saved.
    is_stale: bool,
    /// Whether the read waits in `WatchedReads::polls`.
    is_queued: bool,
    not_before: Instant,
    /// The duration of the last evaluation.
    cost: Duration,
}

/// The key under which watch requests are deduplicated: requests with equal keys share one read.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SharingKey {
    request: String,
    /// Whether the client's read-your-writes session token was left out of `request`, so that
    /// clients with different tokens can share the read. This applies to event streams once the
    /// replica has seen the writes that the token names.
    omits_token: bool,
}

/// A response that must not be published before the state that it shows is stored.
struct HeldWatchResponse {
    response: Response,
    stored: SaveOutcome,
}

pub(super) struct WatchedReads {
    reads: BTreeMap<ReadId, WatchedRead>,
    last_id: ReadId,
    by_key: BTreeMap<SharingKey, ReadId>,
    by_watch: BTreeMap<u64, ReadId>,
    schedule: WatchSchedule<Instant>,
    /// The stale polls of `/v1/watch`. `schedule` cannot predict their cost, since a poll is cheap
    /// until it has a change to report.
    polls: PollQueue<ReadId, Instant>,
    /// Responses that are withheld until a checkpoint save finishes. Their reads are not run again
    /// meanwhile.
    held: BTreeMap<ReadId, HeldWatchResponse>,
    /// Watch ids of removed reads, still to be unregistered from the component.
    unused: BTreeSet<u64>,
    /// Channel that receives a message whenever a [`Watched`] is dropped. It is created on first
    /// use.
    unsubscribed: Option<(mpsc::UnboundedSender<ReadId>, mpsc::UnboundedReceiver<ReadId>)>,
    checked_at: Instant,
    /// The number of state resets (`DrivenInstance::epoch`) at the time when the subscribers'
    /// read-your-writes tokens were checked. Another reset invalidates those checks.
    epoch: u64,
}

impl WatchedReads {
    pub(super) fn new() -> Self {
        Self {
            reads: BTreeMap::new(),
            last_id: ReadId(0),
            by_key: BTreeMap::new(),
            by_watch: BTreeMap::new(),
            schedule: WatchSchedule::default(),
            polls: PollQueue::new(Instant::now()),
            held: BTreeMap::new(),
            unused: BTreeSet::new(),
            unsubscribed: None,
            checked_at: Instant::now(),
            epoch: 0,
        }
    }

    /// Closes all subscriptions.
    pub(super) fn clear(&mut self) {
        self.select(|_| true).into_iter().for_each(|id| self.remove(id));
    }

    /// Closes the subscriptions whose read-your-writes tokens were checked before the replica last
    /// discarded its state, since the replica may no longer have those writes.
    fn reset_sessions(&mut self, epoch: u64) {
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.select(|read| read.key.omits_token).into_iter().for_each(|id| self.remove(id));
        }
    }

    /// Publishes the responses that were waiting for a checkpoint save. Publishes an error instead
    /// if the save failed.
    pub(super) fn release(&mut self, replica: &str) {
        let finished = self.held.iter_mut().filter_map(|(id, held)| match held.stored.try_recv() {
            Err(TryRecvError::Empty) => None,
            Err(TryRecvError::Closed) => Some((*id, Err(CheckpointError("the replica dropped its state".to_owned())))),
            Ok(outcome) => Some((*id, outcome)),
        });
        for (id, outcome) in finished.collect::<Vec<_>>() {
            let Some((mut held, read)) = self.held.remove(&id).zip(self.reads.get_mut(&id)) else { continue };
            if let Err(CheckpointError(reason)) = outcome {
                held.response = not_stored(replica, Disclosure::Observation, &reason);
                (read.is_stale, read.not_before) = (true, Instant::now() + RETRY_AFTER);
            }
            read.publisher.publish(read.evaluations, held.response);
            if read.is_stale {
                self.invalidate(id);
            }
        }
    }

    /// Returns the time at which the event loop must next call [`Self::notify`].
    pub(super) fn due(&self) -> Option<Instant> {
        let check = (!self.reads.is_empty()).then_some(self.checked_at + CHECK_EVERY);
        self.schedule.due().into_iter().chain(self.polls.due()).chain(check).min()
    }

    /// Registers all watched reads with a new component instance that has replaced the old one.
    pub(super) fn renew(&mut self, instance: &mut Instance) -> Result<(), Lost> {
        self.unused.clear();
        self.by_watch.clear();
        for (id, read) in &mut self.reads {
            read.watch = instance.watch(&read.request)?;
            self.by_watch.extend(read.watch.zip(Some(*id)));
        }
        self.invalidate_all();
        Ok(())
    }

    fn insert(&mut self, key: SharingKey, request: Request, watch: Option<u64>) -> ReadId {
        self.last_id.0 += 1;
        self.by_key.insert(key.clone(), self.last_id);
        self.by_watch.extend(watch.zip(Some(self.last_id)));
        let read = WatchedRead {
            request,
            key,
            watch,
            publisher: WatchPublisher::default(),
            subscribers: 0,
            evaluations: 0,
            is_stale: true,
            is_queued: false,
            not_before: Instant::now(),
            cost: Duration::ZERO,
        };
        self.reads.insert(self.last_id, read);
        self.last_id
    }

    fn subscribe(&mut self, id: ReadId) -> Watched {
        let read = self.reads.get_mut(&id).expect("the caller has just found or inserted it");
        let (unsubscribe, _) = self.unsubscribed.get_or_insert_with(mpsc::unbounded_channel);
        read.subscribers += 1;
        let may_have_changed = read.is_stale || read.watch.is_none();
        read.publisher.subscribe(id, read.evaluations + u64::from(may_have_changed), unsubscribe.clone())
    }

    fn remove(&mut self, id: ReadId) {
        let Some(read) = self.reads.remove(&id) else { return };
        self.by_key.remove(&read.key);
        self.schedule.remove(id);
        self.held.remove(&id);
        if let Some(watch) = read.watch {
            self.by_watch.remove(&watch);
            self.unused.insert(watch);
        }
    }

    /// Frees the reads without subscribers, and schedules those that have changed.
    fn update(&mut self, DrivenInstance { instance, epoch, .. }: &mut DrivenInstance) -> Result<(), Lost> {
        self.reset_sessions(*epoch);
        while let Some(id) = self.unsubscribed.as_mut().and_then(|(_, receiver)| receiver.try_recv().ok()) {
            match self.reads.get_mut(&id) {
                Some(read) if read.subscribers > 1 => read.subscribers -= 1,
                _ => self.remove(id),
            }
        }
        while let Some(watch) = self.unused.pop_first() {
            instance.unwatch(watch)?;
        }
        if self.reads.is_empty() {
            return Ok(());
        }
        match instance.changed()? {
            Some(changed) => {
                for watch in changed {
                    if let Some(id) = self.by_watch.get(&watch) {
                        self.invalidate(*id);
                    }
                }
            }
            None if self.checked_at.elapsed() >= POLL_EVERY => self.invalidate_all(),
            None => return Ok(()),
        }
        self.checked_at = Instant::now();
        Ok(())
    }

    fn invalidate(&mut self, id: ReadId) {
        let Some(read) = self.reads.get_mut(&id) else { return };
        read.is_stale = true;
        if self.held.contains_key(&id) {
            return;
        }
        if !is_poll(&read.request.path) {
            self.schedule.insert(id, read.not_before, read.cost);
        } else if !std::mem::replace(&mut read.is_queued, true) {
            self.polls.waiting.push_back(id);
        }
    }

    fn invalidate_all(&mut self) {
        self.select(|_| true).into_iter().for_each(|id| self.invalidate(id));
    }

    fn select(&self, is_wanted: impl Fn(&WatchedRead) -> bool) -> Vec<ReadId> {
        self.reads.iter().filter(|(_, read)| is_wanted(read)).map(|(id, _)| *id).collect()
    }

    /// Subscribes one more client to a read.
    pub(super) fn watch(
        &mut self,
        component: &mut DrivenInstance,
        storage: &mut Checkpointer,
        request: Request,
    ) -> Result<Watched, LoopExit> {
        let key = sharing_key(component, &request)?;
        self.update(component)?;
        if let Some(id) = self.by_key.get(&key) {
            return Ok(self.subscribe(*id));
        }
        // Register the watch before the first evaluation, so that no change is missed in between.
        let watch = component.instance.watch(&request)?;
        let id = self.insert(key, request, watch);
        let watched = self.subscribe(id);
        self.evaluate(component, storage, id)?;
        Ok(watched)
    }

    /// Reruns the watched reads whose results may have changed, until their time budget is used up.
    pub(super) fn notify(
        &mut self,
        component: &mut DrivenInstance,
        storage: &mut Checkpointer,
    ) -> Result<(), LoopExit> {
        self.update(component)?;
        if self.reads.is_empty() {
            self.polls.waiting.clear();
            return Ok(());
        }
        while let Some(id) = self.polls.pop(Instant::now()) {
            let Some(read) = self.reads.get_mut(&id) else { continue };
            read.is_queued = false;
            self.evaluate(component, storage, id)?;
        }
        let now = Instant::now();
        while let Some(id) = self.schedule.pop(now) {
            let began = Instant::now();
            let cost = self.evaluate(component, storage, id)?;
            self.schedule.charge(began, cost);
        }
        Ok(())
    }

    /// Runs a watched read and returns how long that took. If the response has changed, it is
    /// published, either at once or after the data that it shows has been saved.
    fn evaluate(
        &mut self,
        component: &mut DrivenInstance,
        storage: &mut Checkpointer,
        id: ReadId,
    ) -> Result<Duration, LoopExit> {
        let request = self.reads[&id].request.clone();
        let began = Instant::now();
        let response = component.query(&request)?;
        let (cost, must_store) = (began.elapsed(), component.disclosure(&request, &response).is_some());
        // Running the read may have made the replica discard its state. If so, close the
        // subscriptions whose read-your-writes tokens were checked against the old state.
        self.reset_sessions(component.epoch);
        let Some(read) = self.reads.get_mut(&id) else { return Ok(cost) };
        read.evaluations += 1;
        (read.is_stale, read.cost, read.not_before) = (false, cost, began);
        if read.publisher.has_published(&response) {
            read.publisher.confirm(read.evaluations);
            return Ok(cost);
        }
        read.not_before += PACE * read.subscribers;
        if must_store {
            let stored = storage.request_save(component);
            self.held.insert(id, HeldWatchResponse { response, stored });
        } else {
            read.publisher.publish(read.evaluations, response);
        }
        Ok(cost)
    }
}

/// Returns the key under which a request can share a read with other clients.
///
/// Every client has its own read-your-writes session token, which would prevent sharing. An event
/// stream no longer depends on the token once the replica has seen the writes that it names, so the
/// stream's key omits the token. Other responses return a new token derived from the client's, so
/// their keys must include it.
fn sharing_key(component: &mut DrivenInstance, request: &Request) -> Result<SharingKey, LoopExit> {
    let Request { method, path, query, headers, body } = request;
    let (tokens, others): (Vec<_>, Vec<_>) = headers.iter().cloned().partition(|(name, _)| name == SESSION_HEADER);
    let is_stream = WaitOptions::of(method, headers.iter().map(|(name, value)| (&**name, &**value))).stream;
    let omits_token = is_stream && !tokens.is_empty() && is_satisfied(component, tokens)?;
    let headers = if omits_token { &others } else { headers };
    Ok(SharingKey { request: format!("{method} {path}?{query} {headers:?} {body:?}"), omits_token })
}

/// Returns whether the replica has caught up with the session tokens in `headers`, by trying a
/// cheap read.
fn is_satisfied(component: &mut DrivenInstance, headers: Vec<(String, String)>) -> Result<bool, LoopExit> {
    let (method, path) = ("GET".to_owned(), "/v1/data/ewflag/any".to_owned());
    let response = component.query(&Request { method, path, query: String::new(), headers, body: Vec::new() })?;
    Ok(matches!(response.status, 200 | 404))
}
