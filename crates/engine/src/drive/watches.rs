//! Re-evaluates the reads that clients are watching. Clients with the same request share one read
//! and its response.
//!
//! Each iteration of the event loop visits only the reads that have changed, so idle watches cost
//! nothing.

use std::collections::BTreeMap;
use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_common::http::wait::WaitOptions;
use dayfly_common::watches::{ReadId, SharedReadRegistry};
use dayfly_driver::Disclosure;
use tokio::sync::mpsc;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::time::Instant;

use super::LoopExit;
use super::component::DrivenInstance;
use super::native::SaveOutcome;
use super::responses::error_response;
use super::storage::Checkpointer;
use super::subscription::{WatchPublisher, Watched};
use crate::checkpoint::CheckpointError;
use crate::contract::{Request, Response};
use crate::instance::Instance;
use crate::lost::Lost;

/// Delay before a watched read is run again after a failed attempt to save the data that its
/// response shows.
const RETRY_AFTER: Duration = Duration::from_secs(1);
const SESSION_HEADER: &str = "dayfly-after";

struct WatchedRead {
    request: Request,
    publisher: WatchPublisher,
    evaluations: u64,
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
    reads: SharedReadRegistry<SharingKey, WatchedRead, Instant>,
    /// Responses that are withheld until a checkpoint save finishes. Their reads are not run again
    /// meanwhile.
    held: BTreeMap<ReadId, HeldWatchResponse>,
    /// Channel that receives a message whenever a [`Watched`] is dropped. It is created on first
    /// use.
    unsubscribed: Option<(mpsc::UnboundedSender<ReadId>, mpsc::UnboundedReceiver<ReadId>)>,
    /// The number of state resets (`DrivenInstance::epoch`) at the time when the subscribers'
    /// read-your-writes tokens were checked. Another reset invalidates those checks.
    epoch: u64,
}

impl WatchedReads {
    pub(super) fn new() -> Self {
        Self { reads: SharedReadRegistry::new(Instant::now()), held: BTreeMap::new(), unsubscribed: None, epoch: 0 }
    }

    /// Closes all subscriptions.
    pub(super) fn clear(&mut self) {
        self.reads.select(|_| true).into_iter().for_each(|id| self.reads.remove(id));
    }

    /// Closes the subscriptions whose read-your-writes tokens were checked before the replica last
    /// discarded its state, since the replica may no longer have those writes.
    fn reset_sessions(&mut self, epoch: u64) {
        if std::mem::replace(&mut self.epoch, epoch) != epoch {
            self.reads.select(|key| key.omits_token).into_iter().for_each(|id| self.reads.remove(id));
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
            let Some((mut held, read)) = self.held.remove(&id).zip(self.reads.data(id)) else { continue };
            let retry_at = outcome.is_err().then(|| Instant::now() + RETRY_AFTER);
            if let Err(CheckpointError(reason)) = outcome {
                held.response = error_response(replica, &HostError::not_stored(Disclosure::Observation, &reason));
            }
            read.publisher.publish(read.evaluations, held.response);
            self.reads.release(id, retry_at);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    /// Returns the time at which the event loop must next call [`Self::notify`].
    pub(super) fn due(&self) -> Option<Instant> {
        self.reads.due()
    }

    /// Registers all watched reads with a new component instance that has replaced the old one.
    pub(super) fn renew(&mut self, instance: &mut Instance) -> Result<(), Lost> {
        self.reads.renew(|read| instance.watch(&read.request), Instant::now())
    }

    fn subscribe(&mut self, id: ReadId) -> Watched {
        let may_have_changed = self.reads.subscribe(id);
        let read = self.reads.data(id).expect("the caller has just found or inserted it");
        let (unsubscribe, _) = self.unsubscribed.get_or_insert_with(mpsc::unbounded_channel);
        read.publisher.subscribe(id, read.evaluations + u64::from(may_have_changed), unsubscribe.clone())
    }

    /// Frees the reads without subscribers, and schedules those that have changed.
    fn update(&mut self, DrivenInstance { instance, epoch, .. }: &mut DrivenInstance) -> Result<(), Lost> {
        self.reset_sessions(*epoch);
        while let Some(id) = self.unsubscribed.as_mut().and_then(|(_, receiver)| receiver.try_recv().ok()) {
            self.reads.unsubscribe(id);
        }
        while let Some(watch) = self.reads.pop_unused() {
            instance.unwatch(watch)?;
        }
        if self.reads.is_empty() {
            return Ok(());
        }
        self.reads.note_changes(&instance.changed()?, Instant::now());
        Ok(())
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
        if let Some(id) = self.reads.find(&key) {
            return Ok(self.subscribe(id));
        }
        // Register the watch before the first evaluation, so that no change is missed in between.
        let watch = component.instance.watch(&request)?;
        let path = request.path.clone();
        let read = WatchedRead { request, publisher: WatchPublisher::default(), evaluations: 0 };
        let id = self.reads.insert(key, &path, watch, read, Instant::now());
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
            return Ok(());
        }
        while let Some(id) = self.reads.pop_due(Instant::now()) {
            self.evaluate(component, storage, id)?;
        }
        Ok(())
    }

    /// Runs a watched read. If the response has changed, it is published, either at once or after
    /// the data that it shows has been saved.
    fn evaluate(
        &mut self,
        component: &mut DrivenInstance,
        storage: &mut Checkpointer,
        id: ReadId,
    ) -> Result<(), LoopExit> {
        let Some(request) = self.reads.data(id).map(|read| read.request.clone()) else { return Ok(()) };
        let began = Instant::now();
        let response = component.query(&request)?;
        let (cost, must_store) = (began.elapsed(), component.disclosure(&request, &response).is_some());
        // Running the read may have made the replica discard its state. If so, close the
        // subscriptions whose read-your-writes tokens were checked against the old state.
        self.reset_sessions(component.epoch);
        let Some(read) = self.reads.data(id) else { return Ok(()) };
        read.evaluations += 1;
        let has_changed = !read.publisher.has_published(&response);
        if !has_changed {
            read.publisher.confirm(read.evaluations);
        } else if must_store {
            self.held.insert(id, HeldWatchResponse { response, stored: storage.request_save(component) });
            self.reads.hold(id);
        } else {
            read.publisher.publish(read.evaluations, response);
        }
        self.reads.note_evaluated(id, began, cost, has_changed);
        Ok(())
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
    let is_stream = WaitOptions::of((method, path), headers.iter().map(|(name, value)| (&**name, &**value))).stream;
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
