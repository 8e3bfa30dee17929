//! Passes clients' requests to the component, and holds each response until its write is as durable
//! as the request requires.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use dayfly_common::driving::{Queueing, admit, catching_up, hold};
use dayfly_common::http::confirm::{BrokerWait, Confirmation};
use dayfly_driver::{Disclosure, awaits_lease};
use tokio::sync::oneshot;

use super::component::DrivenInstance;
use super::native::{ConfirmWaiter, QueuedInvocation, ResponseChannel};
use super::responses::{error_response, no_effects};
use super::storage::Checkpointer;
use super::subscription::Watched;
use super::{EventLoop, LoopExit};
use crate::contract::{Request, Response};
use crate::options::Confirm;

/// A request that the host has admitted, and that gets a single response.
struct AdmittedRequest {
    request: Request,
    responder: oneshot::Sender<Response>,
    taken: Option<Arc<AtomicBool>>,
    confirmation: Confirmation,
}

impl EventLoop {
    /// Queues a client's request.
    pub(super) fn ask(&mut self, invocation: QueuedInvocation) {
        let DrivenInstance { driver, options, clock, .. } = &mut self.component;
        let Request { method, path, headers, .. } = &invocation.request;
        // With `Confirm::Stored`, a read may wait for a save, which a frozen replica cannot run.
        if !(driver.is_short() || driver.is_polling()) || options.confirm == Confirm::Stored {
            return driver.ask(invocation);
        }
        let queueing = match invocation.reply {
            ResponseChannel::Changes(_) => Queueing::of_watch(&self.confirm_rules),
            ResponseChannel::Once(_) | ResponseChannel::Saved(_) => {
                Queueing::of(&self.confirm_rules, (method, path), headers)
            }
        };
        queueing.ask(driver, invocation, || clock.now());
    }

    /// Serves a request.
    pub(super) fn invoke(&mut self, invocation: QueuedInvocation) -> Result<(), LoopExit> {
        let Some(admitted) = self.admit_or_serve(invocation)? else { return Ok(()) };
        admitted.set_taken(true);
        let mut response = self.component.instance.invoke(&admitted.request)?;
        self.storage.complete_status(&admitted.request, &mut response);
        let effects = std::mem::replace(&mut response.effects, no_effects());
        self.component.take_after(effects, |component| admitted.complete(response, component, &mut self.storage));
        Ok(())
    }

    /// Returns the request if the component must get it, and otherwise serves or rejects it.
    fn admit_or_serve(&mut self, invocation: QueuedInvocation) -> Result<Option<AdmittedRequest>, LoopExit> {
        let QueuedInvocation { mut request, reply, taken } = invocation;
        let DrivenInstance { driver, clock, connection, .. } = &self.component;
        let route = (&*request.method, &*request.path);
        // A send fails only if the caller has dropped its receiver.
        match reply {
            ResponseChannel::Once(responder) if responder.is_closed() => {}
            ResponseChannel::Once(responder) => {
                match admit(driver, &self.confirm_rules, route, &mut request.headers, || clock.now()) {
                    Ok(confirmation) => return Ok(Some(AdmittedRequest { request, responder, taken, confirmation })),
                    Err(error) => drop(responder.send(error_response(connection.name(), &error))),
                }
            }
            ResponseChannel::Saved(outcome) => drop(outcome.send(self.storage.force_save(&self.component))),
            ResponseChannel::Changes(subscriber) => {
                let admit = || admit(driver, &self.confirm_rules, route, &mut Vec::new(), || clock.now());
                let watched = match driver.is_polling().then(admit) {
                    Some(Err(error)) => Watched::rejected(error_response(connection.name(), &error)),
                    Some(Ok(_)) | None => self.watches.watch(&mut self.component, &mut self.storage, request)?,
                };
                drop(subscriber.send(watched));
            }
        }
        Ok(None)
    }
}

impl AdmittedRequest {
    /// Sends the response, holds it, or queues the request again if it has to wait.
    fn complete(mut self, response: Response, component: &mut DrivenInstance, storage: &mut Checkpointer) {
        let clock = component.clock;
        if let Some(queueing) = catching_up(&component.driver, response.status, &response.body) {
            // The awaited write may be in the inbox.
            return queueing.ask(&mut component.driver, self.into_queued(), || clock.now());
        }
        if awaits_lease(&response.headers, &mut self.request.headers) {
            return component.driver.park(self.into_queued(), clock.now());
        }
        let Self { request, responder, taken, confirmation } = self;
        let wait = if taken.is_some() { confirmation.broker } else { BrokerWait::Never };
        let disclosure =
            confirmation.is_stored.then(|| Disclosure::of(&request.method, &request.path, response.status)).flatten();
        let reply = match disclosure {
            Some(disclosure) => storage.once_stored(component, responder, disclosure),
            None => responder,
        };
        match (response.after, wait) {
            (None, _) | (_, BrokerWait::Never) => drop(reply.send(response)),
            (Some(id), wait) => {
                hold(&mut component.driver, wait, id, ConfirmWaiter::Client { reply, response, wait }, clock.now())
            }
        }
    }

    /// Prepares a request that has not been applied for another attempt.
    fn into_queued(self) -> QueuedInvocation {
        self.set_taken(false);
        QueuedInvocation { request: self.request, reply: ResponseChannel::Once(self.responder), taken: self.taken }
    }

    fn set_taken(&self, is_taken: bool) {
        if let Some(taken) = &self.taken {
            taken.store(is_taken, Ordering::SeqCst);
        }
    }
}
