//! The runtime's interface for a native host.
//!
//! Such a host has clients for the broker, buckets and webhooks, and may run many replicas behind
//! one HTTP server. It therefore checks access tokens before it chooses a replica, and continues
//! long polls and streams when their replica freezes or stops.

use std::any::Any;
use std::time::Duration;

use dayfly_amqp::session::SessionLink;
use dayfly_bucket_log::{LogIdentity, ObjectReply};
use dayfly_common::http::wait::WaitOptions;
use dayfly_driver::{Driver, Grant, Now, forget_lease};

use crate::context::{Context, DriverTypes, Phase, Waiter};
pub use crate::failure::{Failure, FailureKind};
use crate::host::Host;
pub use crate::link::{LinkCommand, NativeLink};
use crate::message::{PlainResponse, pairs};
pub use crate::metrics::HostCounters;
pub use crate::open_requests::RequestKind;
use crate::open_requests::{OpenRequest, RequestProgress};
use crate::output::PendingOperation;
pub use crate::output::{NativeCommand, ObjectContent, ObjectFailure, Output};
use crate::replica::{Effects, Replica, Request};
use crate::runtime::{HostRuntime, finish_bucket_request};
pub use crate::settings::NativeClients;
use crate::turn::Parts;

/// The state of a runtime, for its host's decisions and reports.
pub struct Inspection<'a> {
    /// The driver, which knows whether the replica is awake, connected and complete.
    pub driver: &'a Driver<DriverTypes>,
    /// The replica's incarnation, once it has started and the first connection attempt is over.
    pub incarnation: Option<u64>,
    /// Whether the replica is frozen, or else awake and up to date, and waits for no load or save.
    pub is_ready: bool,
    /// Whether the replica has frozen or left, and waits for the broker to release its messages.
    pub is_closing: bool,
    /// Whether the host has called `leave`.
    pub is_leaving: bool,
    /// Whether the stored state is damaged, and the bootstrap has yet to make up for it.
    pub is_recovering: bool,
    /// Whether the store had the whole state when the replica last froze or left.
    pub has_stored_all: bool,
    /// The result of the latest save.
    pub last_save: Option<&'a Result<(), String>>,
    /// Why the last connection failed, until the next one is established.
    pub link_error: Option<&'a str>,
    /// Why the broker does not accept messages.
    pub blocked: Option<&'a str>,
    /// How long the replica took to start and bootstrap, once it has.
    pub bootstrap_time: Option<Duration>,
    /// Why the replica has stopped, unless it is running or has left gracefully.
    pub failure: Option<&'a Failure>,
    /// The counts for metrics.
    pub counters: &'a HostCounters,
}

impl HostRuntime {
    /// Like [`Self::poll`], without copying bodies. Returns the responses and operations in order,
    /// and when to poll again. [`Self::session`] and [`Self::link`] have the broker's commands.
    pub fn poll_native(&mut self) -> (Vec<Output>, Option<Duration>) {
        self.parts.poll()
    }

    /// Returns the present state.
    pub fn inspect(&self) -> Inspection<'_> {
        let host @ Host { cx, storage, .. } = &self.parts.host;
        let Context { driver, state, deltas, link, link_error, counters, .. } = cx;
        Inspection {
            driver,
            incarnation: state.incarnation.filter(|_| state.phase != Phase::Connecting),
            is_ready: host.can_run_tasks() && if driver.is_frozen() { !link.is_closing() } else { !driver.is_waking() },
            is_closing: driver.is_frozen() && link.is_closing(),
            is_leaving: state.is_leaving,
            is_recovering: storage.is_recovering(),
            has_stored_all: deltas.has_stored_all,
            last_save: deltas.last_save.as_ref(),
            link_error: link_error.as_deref(),
            blocked: link.blocked().or(driver.stall()).filter(|_| driver.is_linked()),
            bootstrap_time: state.bootstrap_time,
            failure: state.failure.as_ref(),
            counters,
        }
    }

    /// Returns the link to RabbitMQ if there is one, and the time on its clock.
    pub fn session(&mut self) -> Option<(&mut SessionLink, u64)> {
        let Context { link, clock, .. } = &mut self.parts.host.cx;
        Some((link.remote()?, clock.steady_ms()))
    }

    /// Returns the link to an in-process broker, if there is one.
    pub fn link(&mut self) -> Option<&mut NativeLink> {
        self.parts.host.cx.link.native()
    }

    /// Handles an authorized request. Returns its response, unless an output will carry it.
    pub fn submit(&mut self, id: u32, kind: RequestKind, mut request: Request) -> Option<PlainResponse> {
        forget_lease(&mut request.headers);
        let waits = WaitOptions::of((&request.method, &request.path), pairs(&request.headers));
        let response = (kind == RequestKind::Direct && !waits.is_fresh).then(|| self.read_now(&request)).flatten();
        if response.is_some() {
            return response;
        }
        let Parts { host, queue, .. } = &mut self.parts;
        let waits = WaitOptions { stream: waits.stream && kind == RequestKind::Subscription, ..WaitOptions::default() };
        let mut open = OpenRequest::new(&host.cx, request, waits, None);
        open.kind = kind;
        host.open.insert(&host.cx, id, open).map(|()| queue.requeue([id])).err()
    }

    /// Returns whether a request is open and has changed nothing so far.
    pub fn is_unapplied(&self, id: u32) -> bool {
        self.parts.host.open.get(id).is_some_and(|open| matches!(open.progress, RequestProgress::Queued))
    }

    /// Drops the responses of cancelled requests, so that the replica need not stay awake for them.
    pub fn forget_cancelled(&mut self) {
        let Host { cx, open, .. } = &mut self.parts.host;
        cx.driver.retain_responses(|waiter| !matches!(waiter, Waiter::Response(id, _) if open.get(*id).is_none()));
    }

    /// Runs a read for monitoring, unless the replica is frozen. It does not keep the replica
    /// awake.
    pub fn peek(&mut self, request: &Request) -> Option<PlainResponse> {
        let cx = &mut self.parts.host.cx;
        let is_awake = cx.state.phase == Phase::Running && cx.driver.awake_until_ms().is_some();
        let response = is_awake.then(|| cx.invoke(request).0);
        self.parts.dispatch();
        response
    }

    /// Passes on messages that the host has received outside the replica's connection. `notify` is
    /// called once the replica is done with them, or dropped if it freezes first.
    pub fn deliver(&mut self, bodies: Vec<Vec<u8>>, notify: impl FnOnce() + Send + 'static) {
        self.control(|driver, now| driver.hand_in(bodies, Waiter::Delivered(Box::new(notify)), now));
    }

    /// Lets the replica run for the period in `grant`, which may be an invocation.
    pub fn grant(&mut self, grant: Grant) {
        let state = &mut self.parts.host.cx.state;
        (state.invocation_until_ms, state.is_finishing) = (Some(grant.until_ms), false);
        self.control(|driver, now| driver.grant(grant, now));
    }

    /// Wakes or suspends the replica through its driver.
    pub fn control(&mut self, call: impl FnOnce(&mut Driver<DriverTypes>, Now)) {
        let Context { driver, clock, .. } = &mut self.parts.host.cx;
        call(driver, clock.now());
    }

    /// Reports the reply to [`NativeCommand::Bucket`].
    pub fn complete_bucket(&mut self, id: u32, reply: ObjectReply) {
        let cx = &mut self.parts.host.cx;
        if let Some(PendingOperation::Bucket(number)) = cx.commands.operations.remove(&id) {
            finish_bucket_request(cx, number, reply);
        }
    }

    /// Returns the latest head of the bucket's log that the replica has read.
    pub fn bucket_identity(&mut self) -> Option<LogIdentity> {
        self.parts.host.cx.link.bucket()?.link.log.identity()
    }

    /// Reports the result of [`NativeCommand::Archive`].
    pub fn complete_archive(&mut self, id: u32, result: Result<ObjectContent, ObjectFailure>) {
        if let Some(PendingOperation::Archive(slot)) = self.parts.host.cx.commands.operations.remove(&id) {
            slot.fill(result);
        }
    }

    /// Omits the changes in a chunk from the next delta, since another replica has stored it.
    pub fn note_stored_part(&mut self, chunk: &[u8]) {
        if self.parts.host.storage.is_loaded() {
            self.parts.host.cx.replica.note_stored_part(chunk);
        }
    }

    /// Returns the replica that was passed to [`Self::new`].
    ///
    /// # Panics
    /// Panics if that has another type.
    pub fn replica<R: Replica>(&mut self) -> &mut R {
        let replica: &mut dyn Any = &mut *self.parts.host.cx.replica;
        replica.downcast_mut().expect("the host knows the type of its replica")
    }

    /// Sends the writes that have been batched so far.
    pub fn send_writes(&mut self) {
        self.parts.host.cx.call(|replica| replica.send_burst());
        self.parts.dispatch();
    }

    /// Returns whether the replica can move to a new instance, which cannot take over a frame in
    /// flight, a counter lease, a webhook call or a save.
    pub fn can_move(&self) -> bool {
        let host @ Host { cx: Context { driver, commands, .. }, storage, .. } = &self.parts.host;
        let is_waiting = driver.unsettled() > 0 || driver.unanswered() > 0 || driver.is_reading_log();
        host.is_serving() && !is_waiting && commands.operations.is_empty() && !storage.is_saving()
    }

    /// Continues with a new instance, to which the replica has moved with these effects.
    pub fn move_to(&mut self, instance: impl Replica, effects: Effects) {
        let Parts { host: Host { cx, storage, .. }, watches, .. } = &mut self.parts;
        cx.replica = Box::new(instance);
        storage.note_new_instance();
        watches.reads.shared.renew(|read| cx.replica.watch(&read.request), cx.clock.steady());
        cx.take(effects);
        self.parts.dispatch();
    }
}
