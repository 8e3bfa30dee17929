//! The methods through which a host reports events to the runtime.

use std::net::IpAddr;
use std::time::Duration;

use dayfly_amqp::Refusal;
use dayfly_bucket_log::{ObjectOutcome, ObjectReply, S3Response, StoreKind};
use dayfly_common::http::HostError;
use dayfly_common::http::wait::{WaitOptions, is_not_yet};
use dayfly_common::settings::table;
use dayfly_driver::forget_lease;

use crate::access::origins::{Origins, closed_error};
use crate::clock::{Clock, ClockSource};
use crate::context::Context;
use crate::header_block::parse_headers;
use crate::message::{PlainResponse, header, pairs};
use crate::open_requests::OpenRequest;
use crate::output::{Output, PendingOperation};
use crate::paths::is_probe;
use crate::replica::{Replica, Request};
use crate::routes;
use crate::settings::RuntimeSettings;
use crate::turn::Parts;
use crate::watches::cheap_read;
use crate::wit::{self, BrokerEvent, Caller, Command, HomeRole, Outcome, Turn};

/// Runs one replica. Call [`Self::poll`] after any other method.
pub struct HostRuntime {
    pub(crate) parts: Parts,
    origins: Origins,
}

impl HostRuntime {
    /// Creates the runtime, and starts connecting to the broker unless it runs on demand. The
    /// `replica` must be new.
    pub fn new(
        settings: RuntimeSettings,
        replica: impl Replica + 'static,
        clocks: impl ClockSource + 'static,
    ) -> Result<Self, String> {
        let origins = Origins::new(&settings);
        let cx = Context::new(settings, Box::new(replica), Clock::new(Box::new(clocks)))?;
        Ok(Self { parts: Parts::new(cx)?, origins })
    }

    fn cx(&mut self) -> &mut Context {
        &mut self.parts.host.cx
    }

    /// Does the work that is due, and returns the commands to perform.
    pub fn poll(&mut self) -> Turn {
        let (outputs, timeout) = self.parts.poll();
        // These come first, because the host releases its sockets on `stopped`.
        let for_broker = self.cx().link.remote().map(|link| link.take_commands()).unwrap_or_default();
        let commands = for_broker.into_iter().map(Command::Broker);
        Turn {
            commands: commands.chain(outputs.into_iter().filter_map(Output::into_command)).collect(),
            timeout_ms: timeout.map(|time| u32::try_from(time.as_micros().div_ceil(1_000)).unwrap_or(u32::MAX)),
        }
    }

    /// Returns the replica's name.
    pub fn name(&self) -> &str {
        &self.parts.host.cx.name
    }

    /// Returns the settings.
    pub fn settings(&self) -> &RuntimeSettings {
        &self.parts.host.cx.settings
    }

    /// Logs a message, if `log-level` includes its level.
    pub fn log(&mut self, level: &str, message: impl Into<String>) {
        self.cx().log(level, message);
    }

    /// Reports that the bucket is a home, such as a Durable Object. Call this before the first
    /// `poll`.
    pub fn use_home(&mut self, role: HomeRole) {
        let Some(access) = self.cx().link.bucket() else { return };
        access.link.log.store = match role {
            HomeRole::Reader => StoreKind::RemoteHome,
            HomeRole::Owner => StoreKind::SharedHome,
            HomeRole::OnlyWriter => StoreKind::ExclusiveHome,
        };
        self.origins.trusts_host = true;
    }

    /// Returns the response to `caller` if the API is closed to it.
    pub fn closed_error(&self, caller: Caller) -> Option<HostError> {
        closed_error(self.settings(), caller)
    }

    /// Handles a request. Returns its response, unless a command will carry it.
    pub fn request(&mut self, id: u32, caller: Caller, mut request: Request) -> Option<wit::Response> {
        forget_lease(&mut request.headers);
        let waits = WaitOptions::of((&request.method, &request.path), pairs(&request.headers));
        let is_plain = caller == Caller::Trusted && !waits.stream && !waits.is_fresh;
        let response = is_plain.then(|| self.read_now(&request)).flatten();
        let response = response.or_else(|| self.queue(id, caller, request, waits).err());
        self.parts.dispatch();
        response.map(|response| response.into_wit(id))
    }

    /// Returns `None` if the read must be queued. Repeating it then is harmless.
    pub(crate) fn read_now(&mut self, request: &Request) -> Option<PlainResponse> {
        if !self.parts.queue.can_read_now(&self.parts.host, request) {
            return None;
        }
        let (response, after) = self.cx().invoke(request);
        self.parts.dispatch();
        let is_final = !self.cx().has_new_effects && after.is_none() && !is_not_yet(response.status, &response.body);
        is_final.then_some(response)
    }

    /// The error is the response to a request that is not queued.
    fn queue(
        &mut self,
        id: u32,
        caller: Caller,
        request: Request,
        mut waits: WaitOptions,
    ) -> Result<(), PlainResponse> {
        let Parts { host, queue, access, .. } = &mut self.parts;
        if let Some(seconds) = host.cx.settings.values.number_given(&table::MAX_WAIT_SECONDS) {
            waits.timeout = waits.timeout.map(|timeout| timeout.min(Duration::from_secs(seconds)));
        }
        let origin = self.origins.admit(caller, &request, &host.cx.settings)?;
        let open = OpenRequest::new(&host.cx, request, waits, origin);
        let closed = closed_error(&host.cx.settings, caller).filter(|_| !is_probe(&open.request.path));
        let immediate = || routes::immediate_response(host, &open.request, access.needs_token);
        if let Some(response) = closed.map(Into::into).or_else(immediate) {
            return Err(open.with_cors(response));
        }
        host.open.insert(&host.cx, id, open)?;
        if caller == Caller::Trusted {
            queue.enqueue(host, id)
        } else {
            access.authorize(host, queue, id)
        }
        Ok(())
    }

    /// Abandons a request or stream.
    pub fn cancel(&mut self, id: u32) {
        let Parts { host, queue, .. } = &mut self.parts;
        host.open.remove(&mut host.cx, id);
        queue.forget(id);
        self.parts.dispatch();
    }

    /// Pauses or resumes a stream whose client reads slowly.
    pub fn pause_stream(&mut self, id: u32, paused: bool) {
        self.parts.watches.pause_stream(&mut self.parts.host, id, paused);
    }

    /// Starts tracking the result of a `GET`, and returns the id under which it is reported.
    pub fn track_read(&mut self, target: String) -> u64 {
        self.parts.watches.reads.track(&mut self.parts.host.cx, target)
    }

    /// Stops tracking a read. Unknown ids are ignored.
    pub fn untrack_read(&mut self, id: u64) {
        self.parts.watches.reads.untrack(&mut self.parts.host.cx, id);
    }

    /// Returns the tracked reads that may have changed, or `None` if a read would have to wait.
    pub fn outdated_reads(&mut self) -> Option<Vec<u64>> {
        let (Parts { host, queue, watches, .. }, probe) = (&mut self.parts, cheap_read());
        let outdated = queue.can_read_now(host, &probe).then(|| watches.reads.take_outdated(&mut host.cx, &probe));
        self.parts.dispatch();
        outdated.flatten()
    }

    /// Reports the result of an operation. Unknown ids are ignored.
    pub fn complete(&mut self, id: u32, outcome: Outcome) {
        let Parts { host, queue, access, webhooks, .. } = &mut self.parts;
        let cx = &mut host.cx;
        match cx.commands.operations.remove(&id) {
            Some(PendingOperation::Store(slot)) => slot.fill(outcome),
            Some(PendingOperation::Jwks(operation)) => access.complete(host, queue, operation, outcome),
            Some(PendingOperation::Webhook(call)) => webhooks.finish(cx, call, outcome),
            Some(PendingOperation::Credentials) => webhooks.sign(cx, Some(outcome)),
            Some(PendingOperation::Bucket(number)) => {
                finish_bucket_request(cx, number, ObjectOutcome::Failed(outcome.into_error()).into());
            }
            Some(PendingOperation::BucketCredentials) if let Some(access) = cx.link.bucket() => {
                access.sign(Some(outcome), &mut cx.commands, &cx.clock);
            }
            Some(PendingOperation::BucketCredentials | PendingOperation::Archive(_)) | None => {}
        }
        self.parts.dispatch();
    }

    /// Reports the response to a `fetch`, with one `name: value` per line of `headers`.
    pub fn complete_fetch(&mut self, id: u32, status: u16, headers: &str, body: Vec<u8>) {
        let headers = parse_headers(headers).unwrap_or_default();
        let [location, etag, date, retry_after] =
            ["location", "etag", "date", "retry-after"].map(|name| header(&headers, name));
        let Some(&PendingOperation::Bucket(number)) = self.cx().commands.operations.get(&id) else {
            return self.complete(id, Outcome::Fetched((status, location.map(str::to_owned), body)));
        };
        self.cx().commands.operations.remove(&id);
        finish_bucket_request(self.cx(), number, S3Response { status, etag, date, retry_after, body }.into());
    }

    /// Reports events of the broker connection, in order.
    pub fn report(&mut self, events: Vec<BrokerEvent>) {
        let cx = &mut self.parts.host.cx;
        if let Some(store) = self.parts.host.storage.shared().filter(|_| !events.is_empty()) {
            store.missed.note_heard(cx.clock.steady());
        }
        if let Some(link) = cx.link.remote() {
            link.handle(events, cx.clock.steady_ms());
        }
    }

    /// Ends the broker connection, or the attempt to open it, for a reason that the host explains.
    pub fn fail_connection(&mut self, reason: Refusal) {
        let Context { link, clock, .. } = self.cx();
        if let Some(link) = link.remote() {
            link.fail(reason, clock.steady_ms());
        }
    }

    /// Reports the address from which the instance reaches the broker.
    pub fn note_local_address(&mut self, address: IpAddr) {
        if let Some(store) = self.parts.host.storage.shared() {
            store.siblings.local_address = address.to_string();
        }
    }

    /// Reports that an invocation has begun, and may run for this long.
    pub fn begin_invocation(&mut self, remaining_ms: u64) {
        self.parts.startup.hurry();
        self.parts.lifecycle.begin_invocation(&mut self.parts.host.cx, remaining_ms);
    }

    /// Reports that the invocation's handler has finished.
    pub fn end_invocation(&mut self) {
        self.parts.lifecycle.end_invocation(&mut self.parts.host.cx);
    }

    /// Flushes the writes and suspends the replica.
    pub fn suspend(&mut self, timeout: Duration) {
        self.parts.lifecycle.suspend(timeout);
    }

    /// Flushes the writes and leaves the cluster.
    pub fn leave(&mut self, timeout: Duration) {
        self.parts.lifecycle.leave(&mut self.parts.host, timeout);
        self.parts.dispatch();
    }

    /// Returns how long the host may stop serving this instance, to leave new requests to its
    /// siblings. Their frames then arrive together, which is much cheaper than one by one.
    pub fn standby_time(&self) -> Option<Duration> {
        let host = &self.parts.host;
        let has_work = !host.open.is_empty()
            || !host.cx.commands.operations.is_empty()
            || host.cx.driver.unsettled() > 0
            || host.storage.is_in_compaction_step();
        host.storage.standby_left(host.cx.clock.steady()).filter(|_| !has_work && host.is_serving())
    }

    /// Returns whether requests would wait for the store or fail. Waits for the broker do not
    /// count, because they have their own timeouts.
    pub fn is_stalled(&self) -> bool {
        self.parts.host.storage.is_loading() || self.parts.host.cx.has_stopped()
    }
}

pub(crate) fn finish_bucket_request(cx: &mut Context, number: u64, reply: ObjectReply) {
    if let Some(access) = cx.link.bucket() {
        access.link.log.complete(number, reply, cx.clock.now());
    }
}
