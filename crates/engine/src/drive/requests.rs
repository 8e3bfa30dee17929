//! Passes clients' requests to the component, and holds each response until its write is as durable
//! as the request requires.

use std::sync::atomic::Ordering;

use dayfly_common::driving::{Queueing, admit, catching_up, hold};
use dayfly_common::http::confirm::BrokerWait;
use dayfly_driver::{Disclosure, awaits_lease};

use super::component::DrivenInstance;
use super::native::{ConfirmWaiter, QueuedInvocation, ResponseChannel};
use super::responses::{error_response, no_effects};
use super::subscription::Watched;
use super::{EventLoop, LoopExit};
use crate::contract::Request;
use crate::options::Confirm;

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

    pub(super) fn invoke(
        &mut self,
        QueuedInvocation { mut request, reply, taken }: QueuedInvocation,
    ) -> Result<(), LoopExit> {
        let responder = match reply {
            ResponseChannel::Once(responder) => responder,
            ResponseChannel::Saved(outcome) => {
                // The caller may have dropped its receiver.
                let _ = outcome.send(self.storage.request_save(&self.component));
                return Ok(());
            }
            ResponseChannel::Changes(subscriber) => {
                let DrivenInstance { driver, clock, connection, .. } = &self.component;
                let route = (&*request.method, &*request.path);
                let admit = || admit(driver, &self.confirm_rules, route, &mut Vec::new(), || clock.now());
                let watched = match driver.is_polling().then(admit) {
                    Some(Err(error)) => Watched::rejected(error_response(connection.name(), &error)),
                    Some(Ok(_)) | None => self.watches.watch(&mut self.component, &mut self.storage, request)?,
                };
                // The caller may have dropped its receiver.
                let _ = subscriber.send(watched);
                return Ok(());
            }
        };
        // Skip the request if the client has disconnected, since the response could not be
        // delivered.
        if responder.is_closed() {
            return Ok(());
        }
        let DrivenInstance { driver, clock, connection, .. } = &self.component;
        let route = (&*request.method, &*request.path);
        let confirmation = match admit(driver, &self.confirm_rules, route, &mut request.headers, || clock.now()) {
            Ok(confirmation) => confirmation,
            Err(error) => {
                drop(responder.send(error_response(connection.name(), &error)));
                return Ok(());
            }
        };
        if let Some(taken) = &taken {
            taken.store(true, Ordering::SeqCst);
        }
        let mut response = self.component.instance.invoke(&request)?;
        self.storage.complete_status(&request, &mut response);
        let effects = std::mem::replace(&mut response.effects, no_effects());
        if let Some(queueing) = catching_up(&self.component.driver, response.status, &response.body) {
            // The awaited write may be in the inbox.
            self.component.take(effects);
            let invocation = QueuedInvocation { request, reply: ResponseChannel::Once(responder), taken };
            queueing.ask(&mut self.component.driver, invocation, || self.component.clock.now());
            return Ok(());
        }
        if awaits_lease(&response.headers, &mut request.headers) {
            if let Some(taken) = &taken {
                taken.store(false, Ordering::SeqCst);
            }
            self.component.driver.park(
                QueuedInvocation { request, reply: ResponseChannel::Once(responder), taken },
                self.component.clock.now(),
            );
            self.component.take(effects);
            return Ok(());
        }
        let wait = if taken.is_some() { confirmation.broker } else { BrokerWait::Never };
        let disclosure =
            confirmation.is_stored.then(|| Disclosure::of(&request.method, &request.path, response.status)).flatten();
        self.component.take_after(effects, |component| {
            let reply = match disclosure {
                Some(disclosure) => self.storage.once_stored(component, responder, disclosure),
                None => responder,
            };
            let DrivenInstance { driver, clock, .. } = component;
            match (response.after, wait) {
                (None, _) | (_, BrokerWait::Never) => drop(reply.send(response)),
                (Some(id), wait) => {
                    hold(driver, wait, id, ConfirmWaiter::Client { reply, response, wait }, clock.now())
                }
            }
        });
        Ok(())
    }
}
