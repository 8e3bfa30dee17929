//! Long polls and event streams. Clients with the same request share one read, which is repeated
//! only when the replica reports that its result may have changed.
//!
//! Each client gets its first response on its own and subscribes in the same step, so it cannot
//! miss a change.

use std::rc::Rc;
use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_common::http::wait::{
    COMMENT, COMMENT_EVERY, HELD_WRITES_MAX, RETRY, STREAM_HEADERS, ends_stream, event_prefix_if_changed, is_read,
};
use dayfly_common::settings::table;
use dayfly_common::watches::ReadId;
use dayfly_driver::forget_lease;

use crate::clock::steady;
use crate::message::{PlainResponse, pairs, text};
use crate::runtime::HostRuntime;
use crate::state::output::SharedEvent;
use crate::state::requests::RequestProgress;
use crate::state::saves::HeldOutput;
use crate::wit::Command;

impl HostRuntime {
    /// Makes a request wait for a better result than `response`.
    pub(crate) fn hold_long_poll(&mut self, id: u32, response: PlainResponse, until: Duration) {
        let is_write = self.requests.open.get(&id).is_some_and(|it| !is_read(&it.request.method, &it.request.path));
        if until <= steady() || (is_write && self.requests.blocked_writes.len() >= HELD_WRITES_MAX) {
            return self.respond_once_stored(id, response);
        }
        self.reject_excess_watch(id);
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        open.progress = RequestProgress::Polling(response);
        if !is_write {
            open.read = Some(self.watches.subscribe(id, &open.request));
        } else {
            // The next attempt must ask for a new counter lease.
            forget_lease(&mut Rc::make_mut(&mut open.request).headers);
            self.requests.blocked_writes.insert(id);
        }
        self.requests.set_timer(id, Some(until));
    }

    pub(crate) fn open_stream(&mut self, id: u32, first: PlainResponse) {
        if ends_stream(first.status, &first.headers) {
            return self.respond_once_stored(id, first);
        }
        self.reject_excess_watch(id);
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        if first.status == 200 {
            // The replica has the session's writes, so the token would only prevent sharing.
            Rc::make_mut(&mut open.request).headers.retain(|(name, _)| name != "dayfly-after");
        }
        open.progress = RequestProgress::Streaming { is_paused: false };
        open.read = Some(self.watches.subscribe(id, &open.request));
        let copied = pairs(&first.headers).filter(|(name, _)| matches!(*name, "dayfly-replica" | "dayfly-complete"));
        let head = PlainResponse::new(200, RETRY).with(STREAM_HEADERS).with(copied);
        self.commands.push(Command::OpenStream(open.with_cors(head).into_wit(id)));
        self.renew_stream_timer(id);
        self.update_subscriber(id, &first);
    }

    fn reject_excess_watch(&mut self, id: u32) {
        let waiting = self.watches.subscribers + self.requests.blocked_writes.len();
        if self.settings.values.number_given(&table::WATCHES).is_some_and(|limit| waiting as u64 >= limit) {
            self.respond(id, HostError::too_many_watches("the setting watches"));
        }
    }

    /// Repeats the reads that may have changed, until their time budget is used up.
    pub(crate) fn notify_watchers(&mut self) {
        if self.watches.reads.is_empty() {
            return;
        }
        // After a pause of the process, a client whose token has expired must not get an update.
        self.expire_requests();
        self.collect_changes();
        while !self.commands.is_full()
            && let Some(read) = self.watches.reads.pop_due(steady())
        {
            self.evaluate(read);
        }
    }

    /// Repeats a read for its subscribers.
    fn evaluate(&mut self, read: ReadId) {
        let Some(request) = self.watches.reads.data(read).map(|it| Rc::clone(&it.request)) else { return };
        let began = steady();
        let (response, _) = self.invoke(&request);
        self.watches.reads.note_evaluated(read, began, steady() - began, true);
        let Some(shared) = self.watches.reads.data(read) else { return };
        shared.subscribers.clone().into_iter().for_each(|id| self.update_subscriber(id, &response));
    }

    fn update_subscriber(&mut self, id: u32, response: &PlainResponse) {
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        let PlainResponse { status, headers, body } = response;
        match &mut open.progress {
            RequestProgress::Polling(latest) if open.waits.awaits_better(*status, headers, body) => {
                *latest = response.clone()
            }
            RequestProgress::Polling(_) => self.respond_once_stored(id, response.clone()),
            RequestProgress::Streaming { .. } if ends_stream(*status, headers) => self.close_stream(id),
            RequestProgress::Streaming { is_paused: false } => {
                if let Some(prefix) = event_prefix_if_changed(*status, headers, &mut open.waits.last_event) {
                    self.emit_once_stored(HeldOutput::Event(id, SharedEvent { prefix, body: Rc::clone(body) }));
                }
            }
            _ => {}
        }
    }

    /// Pauses or resumes a stream whose client reads slowly.
    pub fn pause_stream(&mut self, id: u32, paused: bool) {
        let Some(open) = self.requests.open.get_mut(&id) else { return };
        if let (RequestProgress::Streaming { is_paused }, Some(read)) = (&mut open.progress, open.read)
            && std::mem::replace(is_paused, paused)
        {
            self.watches.reads.invalidate(read);
        }
    }

    /// Sends a stream's keep-alive comment, or ends a watch whose time is up.
    pub(crate) fn handle_watch_timer(&mut self, id: u32) {
        let Some(open) = self.requests.open.get(&id) else { return };
        if let RequestProgress::Waking { until } = open.progress {
            return self.continue_wake_stream(id, until);
        }
        let is_valid = open.waits.valid_for.is_none_or(|time| steady() < open.arrived + time);
        let (RequestProgress::Streaming { is_paused }, true) = (&open.progress, is_valid) else {
            return self.end_watch(id);
        };
        if !is_paused {
            self.commands.push(Command::WriteStream((id, text(COMMENT.to_vec()))));
        }
        self.renew_stream_timer(id);
    }

    fn renew_stream_timer(&mut self, id: u32) {
        let expiry = self.requests.open.get(&id).and_then(|open| Some(open.arrived + open.waits.valid_for?));
        self.requests.set_timer(id, Some(expiry.unwrap_or(Duration::MAX).min(steady() + COMMENT_EVERY)));
    }

    /// Ends all long polls and streams. Their clients reconnect.
    pub(crate) fn end_subscriptions(&mut self) {
        Vec::from_iter(self.requests.open.keys().copied()).into_iter().for_each(|id| self.end_watch(id));
    }

    fn end_watch(&mut self, id: u32) {
        match self.requests.open.get(&id).map(|open| &open.progress) {
            Some(RequestProgress::Polling(latest)) => self.respond_once_stored(id, latest.clone()),
            Some(RequestProgress::Streaming { .. } | RequestProgress::Waking { .. }) => self.close_stream(id),
            Some(RequestProgress::Queued | RequestProgress::Applied) | None => {}
        }
    }

    pub(crate) fn close_stream(&mut self, id: u32) {
        if self.remove_request(id).is_some() {
            self.commands.push(Command::CloseStream(id));
        }
    }

    /// Releases a request's timer and subscription.
    pub(crate) fn stop_waiting(&mut self, id: u32) {
        self.requests.set_timer(id, None);
        self.requests.blocked_writes.remove(&id);
        if let Some(read) = self.requests.open.get_mut(&id).and_then(|open| open.read.take()) {
            self.watches.unsubscribe(id, read);
        }
    }
}
