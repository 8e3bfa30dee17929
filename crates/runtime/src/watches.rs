//! Long polls and event streams. Clients with the same request share one read, which is repeated
//! only when the replica reports that its result may have changed.
//!
//! Each client gets its first response on its own and subscribes in the same step, so it cannot
//! miss a change.

mod feed;
mod reads;

use std::sync::Arc;
use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_common::http::wait::{
    COMMENT, COMMENT_EVERY, HELD_WRITES_MAX, RETRY, STREAM_HEADERS, ends_stream, event_prefix_if_changed,
};
use dayfly_common::settings::table;
use dayfly_common::watches::ReadId;
use dayfly_driver::{Disclosure, forget_lease};

pub use self::reads::cheap_read;
use self::reads::{SubscribedRead, WatchedReads};
use crate::event::HeldOutput;
use crate::host::Host;
use crate::message::{PlainResponse, header, pairs, text};
use crate::open_requests::{OpenRequest, RequestProgress, as_replica};
use crate::output::SharedEvent;
use crate::storage::NOT_LOADED;
use crate::wit::Command;

/// The pause before a subscribed read runs again, if the state that it shows could not be saved.
const UNSTORED_PAUSE: Duration = Duration::from_secs(1);

pub struct Watches {
    pub reads: WatchedReads,
}

impl Watches {
    pub fn new(now: Duration) -> Self {
        Self { reads: WatchedReads::new(now) }
    }

    pub fn has_subscribers(&self) -> bool {
        self.reads.subscribers > 0
    }

    pub fn is_empty(&self) -> bool {
        self.reads.shared.is_empty()
    }

    pub fn due(&self) -> Option<Duration> {
        self.reads.shared.due()
    }

    /// Makes a request wait for a better result than `response`.
    pub fn hold_long_poll(&mut self, host: &mut Host, id: u32, response: PlainResponse, until: Duration) {
        let is_write = host.open.get(id).is_some_and(OpenRequest::is_write);
        if until <= host.cx.clock.steady() || (is_write && host.open.blocked_writes.len() >= HELD_WRITES_MAX) {
            return host.respond_once_stored(id, response);
        }
        self.reject_excess(host, id);
        let Some(open) = host.open.get_mut(id) else { return };
        open.progress = RequestProgress::Polling(response);
        if !is_write {
            open.read = Some(self.reads.subscribe(&mut host.cx, id, &open.request).0);
        } else {
            // The next attempt must ask for a new counter lease.
            forget_lease(&mut Arc::make_mut(&mut open.request).headers);
            host.open.blocked_writes.insert(id);
        }
        host.open.set_timer(id, Some(until));
    }

    pub fn open_stream(&mut self, host: &mut Host, id: u32, first: PlainResponse) {
        if ends_stream(first.status, &first.headers) {
            return host.respond_once_stored(id, first);
        }
        self.reject_excess(host, id);
        let Some(open) = host.open.get_mut(id) else { return };
        if first.status == 200 {
            forget_session(open);
        }
        open.progress = RequestProgress::Streaming { is_paused: false };
        open.read = Some(self.reads.subscribe(&mut host.cx, id, &open.request).0);
        let copied = pairs(&first.headers).filter(|(name, _)| matches!(*name, "dayfly-replica" | "dayfly-complete"));
        let head = PlainResponse::new(200, RETRY).with(STREAM_HEADERS).with(copied);
        host.cx.commands.push(Command::OpenStream(open.with_cors(head).into_wit(id)));
        renew_stream_timer(host, id);
        update_subscriber(host, id, &first);
    }

    /// Starts a native host's subscription. It shares even its first response.
    pub fn subscribe(&mut self, host: &mut Host, id: u32) {
        let (cx, Some(open)) = (&mut host.cx, host.open.get_mut(id)) else { return };
        // Only a stream's responses do not return a token that is derived from the client's.
        let has_token = open.waits.stream && header(&open.request.headers, "dayfly-after").is_some();
        if has_token && cx.check_session(&open.request).is_none() {
            forget_session(open);
        }
        self.reads.collect_changes(cx);
        let (read, is_stale) = self.reads.subscribe(cx, id, &open.request);
        (open.progress, open.read) = (RequestProgress::Subscribed, Some(read));
        let Some(SubscribedRead { feed, .. }) = self.reads.shared.data(read) else { return };
        let is_new = feed.is_none();
        feed.get_or_insert_default().join(id, is_stale, &mut cx.commands);
        if is_new {
            self.evaluate(host, read);
        }
    }

    fn reject_excess(&self, host: &mut Host, id: u32) {
        let waiting = self.reads.subscribers + host.open.blocked_writes.len();
        if host.cx.settings.values.number_given(&table::WATCHES).is_some_and(|limit| waiting as u64 >= limit) {
            host.respond(id, HostError::too_many_watches("the setting watches"));
        }
    }

    /// Repeats the reads that may have changed, until their time budget is used up.
    pub fn notify(&mut self, host: &mut Host) {
        let resets = host.cx.state.resets;
        self.reads.collect_changes(&mut host.cx);
        while !host.cx.commands.is_full()
            && host.cx.state.resets == resets
            && let Some(read) = self.reads.shared.pop_due(host.cx.clock.steady())
        {
            self.evaluate(host, read);
        }
    }

    /// Repeats a read for its subscribers.
    fn evaluate(&mut self, host: &mut Host, read: ReadId) {
        let Some(request) = self.reads.shared.data(read).map(|it| Arc::clone(&it.request)) else { return };
        let (began, resets) = (host.cx.clock.steady(), host.cx.state.resets);
        let (response, _) = host.cx.invoke(&request);
        let cost = host.cx.clock.advance() - began;
        // A reset ends every subscription, with the last response from before it.
        let Some(shared) = self.reads.shared.data(read).filter(|_| host.cx.state.resets == resets) else { return };
        let Some(feed) = &mut shared.feed else {
            shared.subscribers.iter().for_each(|id| update_subscriber(host, *id, &response));
            return self.reads.shared.note_evaluated(read, began, cost, true);
        };
        let is_new = feed.note_evaluated(&response, &mut host.cx.commands);
        self.reads.shared.note_evaluated(read, began, cost, is_new);
        if is_new {
            self.publish_once_stored(
                host,
                read,
                Disclosure::of(&request.method, &request.path, response.status),
                response,
            );
        }
    }

    fn publish_once_stored(
        &mut self,
        host: &mut Host,
        read: ReadId,
        disclosure: Option<Disclosure>,
        response: PlainResponse,
    ) {
        if disclosure.is_none() || !host.cx.settings.confirms_stored() {
            return self.publish(host, read, Ok(response));
        }
        self.reads.shared.hold(read);
        if host.storage.hold(&mut host.cx, HeldOutput::Update(read, response)).is_some() {
            self.publish(host, read, Err(NOT_LOADED));
        }
    }

    /// Sends a response to a read's subscriptions, or the reason why its state was not saved.
    pub fn publish(&mut self, Host { cx, .. }: &mut Host, read: ReadId, result: Result<PlainResponse, &str>) {
        self.reads.shared.release(read, result.is_err().then(|| cx.clock.steady() + UNSTORED_PAUSE));
        let response = result.unwrap_or_else(|it| as_replica(cx, HostError::not_stored(Disclosure::Observation, it)));
        if let Some(SubscribedRead { subscribers, feed: Some(feed), .. }) = self.reads.shared.data(read) {
            feed.publish(subscribers, response, &mut cx.commands);
        }
    }

    /// Pauses or resumes a stream whose client reads slowly.
    pub fn pause_stream(&mut self, host: &mut Host, id: u32, paused: bool) {
        let Some(open) = host.open.get_mut(id) else { return };
        if let (RequestProgress::Streaming { is_paused }, Some(read)) = (&mut open.progress, open.read)
            && std::mem::replace(is_paused, paused)
        {
            self.reads.shared.invalidate(read);
        }
    }
}

/// Once the replica has the session's writes, its token would only prevent sharing.
fn forget_session(open: &mut OpenRequest) {
    Arc::make_mut(&mut open.request).headers.retain(|(name, _)| name != "dayfly-after");
}

fn update_subscriber(host: &mut Host, id: u32, response: &PlainResponse) {
    let Some(open) = host.open.get_mut(id) else { return };
    let PlainResponse { status, headers, body } = response;
    match &mut open.progress {
        RequestProgress::Polling(latest) if open.waits.awaits_better(*status, headers, body) => {
            *latest = response.clone()
        }
        RequestProgress::Polling(_) => host.respond_once_stored(id, response.clone()),
        RequestProgress::Streaming { .. } if ends_stream(*status, headers) => host.close_stream(id),
        RequestProgress::Streaming { is_paused: false } => {
            if let Some(prefix) = event_prefix_if_changed(*status, headers, &mut open.waits.last_event) {
                host.send_event(id, SharedEvent { prefix, body: Arc::clone(body) });
            }
        }
        _ => {}
    }
}

/// Sends a stream's keep-alive comment, or ends a watch whose time is up.
pub fn handle_timer(host: &mut Host, id: u32) {
    let Some(open) = host.open.get(id) else { return };
    let is_valid = open.waits.valid_for.is_none_or(|time| host.cx.clock.steady() < open.arrived + time);
    let (RequestProgress::Streaming { is_paused }, true) = (&open.progress, is_valid) else {
        return end(host, id);
    };
    if !is_paused {
        host.cx.commands.push(Command::WriteStream((id, text(COMMENT.to_vec()))));
    }
    renew_stream_timer(host, id);
}

fn renew_stream_timer(host: &mut Host, id: u32) {
    let expiry = host.open.get(id).and_then(|open| Some(open.arrived + open.waits.valid_for?));
    host.open.set_timer(id, Some(expiry.unwrap_or(Duration::MAX).min(host.cx.clock.steady() + COMMENT_EVERY)));
}

/// Ends all long polls and streams. Their clients reconnect.
pub fn end_all(host: &mut Host) {
    host.open.ids().into_iter().for_each(|id| end(host, id));
}

fn end(host: &mut Host, id: u32) {
    match host.open.get(id).map(|open| &open.progress) {
        Some(RequestProgress::Polling(latest)) => host.respond_once_stored(id, latest.clone()),
        Some(RequestProgress::Streaming { .. } | RequestProgress::Waking { .. } | RequestProgress::Subscribed) => {
            host.close_stream(id)
        }
        Some(RequestProgress::Queued | RequestProgress::Applied(_)) | None => {}
    }
}
