//! The callers that wait for responses, by the ids of their requests in the runtime.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dayfly_runtime::native::RequestKind;
use dayfly_runtime::{HostRuntime, PlainResponse};
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;

use super::command::{ClientRequest, Responder};
use crate::contract::Convert;
use crate::instance::Instance;
use crate::replica::InvokeError;

/// How often the requests of disconnected clients are cancelled.
const SWEEP_EVERY: Duration = Duration::from_millis(100);

type Latest = Option<Arc<PlainResponse>>;

/// A subscription to a read, which yields a new response whenever the result changes.
#[derive(Debug)]
pub struct Watched {
    latest: watch::Receiver<Latest>,
    /// Comes last, so that the event loop finds the channel closed.
    _unsubscribe: Unsubscribe,
}

impl Watched {
    /// Waits until there is a response that has not been returned yet, and returns the latest one.
    ///
    /// The first response includes all changes made before the subscription. `None` means that the
    /// replica was frozen, reset or stopped, and the caller should subscribe again.
    pub async fn next(&mut self) -> Option<Arc<PlainResponse>> {
        self.latest.changed().await.ok()?;
        self.latest.borrow_and_update().clone()
    }
}

#[derive(Debug)]
struct Unsubscribe(u32, mpsc::UnboundedSender<u32>);

impl Drop for Unsubscribe {
    fn drop(&mut self) {
        // Sending fails harmlessly if the replica has stopped.
        let _ = self.1.send(self.0);
    }
}

pub(super) struct Clients {
    last_id: u32,
    requests: BTreeMap<u32, Responder>,
    subscriptions: BTreeMap<u32, watch::Sender<Latest>>,
    unsubscribe: mpsc::UnboundedSender<u32>,
    unsubscribed: mpsc::UnboundedReceiver<u32>,
    swept_at: Instant,
}

impl Clients {
    pub(super) fn new() -> Self {
        let ((unsubscribe, unsubscribed), (requests, subscriptions)) = (mpsc::unbounded_channel(), Default::default());
        Self { last_id: 0, requests, subscriptions, unsubscribe, unsubscribed, swept_at: Instant::now() }
    }

    fn new_id(&mut self) -> u32 {
        loop {
            self.last_id = self.last_id.wrapping_add(1);
            if !self.requests.contains_key(&self.last_id) && !self.subscriptions.contains_key(&self.last_id) {
                return self.last_id;
            }
        }
    }

    pub(super) fn submit(&mut self, host: &mut HostRuntime, request: ClientRequest) {
        let id = self.new_id();
        let (kind, request) = match request {
            ClientRequest::Invoke(_, responder) if responder.is_closed() => return,
            ClientRequest::Invoke(request, responder) => {
                self.requests.insert(id, responder);
                (RequestKind::Direct, request.convert())
            }
            ClientRequest::Save(responder) => {
                self.requests.insert(id, responder);
                (RequestKind::Save, dayfly_runtime::request("POST".to_owned(), "/v1/save".to_owned(), Vec::new()))
            }
            ClientRequest::Watch(request, subscriber) => {
                let (sender, latest) = watch::channel(None);
                self.subscriptions.insert(id, sender);
                drop(subscriber.send(Watched { latest, _unsubscribe: Unsubscribe(id, self.unsubscribe.clone()) }));
                (RequestKind::Subscription, request.convert())
            }
        };
        if let Some(response) = host.submit(id, kind, request).filter(|_| host.replica::<Instance>().lost().is_none()) {
            self.respond(id, response);
        }
    }

    /// Sends the only response to a request, or the last one to a subscription.
    pub(super) fn respond(&mut self, id: u32, response: PlainResponse) {
        if let Some(responder) = self.requests.remove(&id) {
            drop(responder.send(Ok(response.into())));
        } else if let Some(subscription) = self.subscriptions.remove(&id) {
            subscription.send_replace(Some(Arc::new(response)));
        }
    }

    pub(super) fn update(&self, id: u32, response: Arc<PlainResponse>) {
        if let Some(subscription) = self.subscriptions.get(&id) {
            subscription.send_replace(Some(response));
        }
    }

    /// Ends a request or a subscription without a response.
    pub(super) fn fail(&mut self, id: u32, is_applied: bool) {
        self.subscriptions.remove(&id);
        if let Some(responder) = self.requests.remove(&id).filter(|_| is_applied) {
            drop(responder.send(Err(InvokeError::InDoubt)));
        }
    }

    pub(super) fn fail_all(&mut self, host: &HostRuntime) {
        Vec::from_iter(self.requests.keys().copied()).into_iter().for_each(|id| self.fail(id, !host.is_unapplied(id)));
    }

    /// Waits until a subscriber has left, and returns its id. This method is cancel safe.
    pub(super) async fn next_unsubscribed(&mut self) -> u32 {
        self.unsubscribed.recv().await.expect("this value has a sender")
    }

    pub(super) fn unsubscribe(&mut self, id: u32, host: &mut HostRuntime) {
        // The subscription may have ended long ago, and its id may have been reused.
        if self.subscriptions.get(&id).is_some_and(watch::Sender::is_closed) {
            self.subscriptions.remove(&id);
            host.cancel(id);
        }
    }

    /// Cancels the requests of disconnected clients, so that the replica need not stay awake.
    pub(super) fn cancel_abandoned(&mut self, host: &mut HostRuntime) {
        while let Ok(id) = self.unsubscribed.try_recv() {
            self.unsubscribe(id, host);
        }
        if self.requests.is_empty() || self.swept_at.elapsed() < SWEEP_EVERY {
            return;
        }
        self.swept_at = Instant::now();
        self.requests.extract_if(.., |_, responder| responder.is_closed()).for_each(|(id, _)| host.cancel(id));
        host.forget_cancelled();
    }
}
