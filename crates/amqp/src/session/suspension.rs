//! Keeps a session's connection open while the process is frozen.
//!
//! Closing the consuming channel cancels all consumers and requeues their unacknowledged messages
//! in one round trip. The queues are not declared again on resuming. If one is missing, the session
//! fails, and a new session declares them.

use amq_protocol::protocol::{AMQPClass, channel};

use super::consuming::AnyoneConsumer;
use super::handshake::SessionPhase;
use super::log_read::LogReadState;
use super::request::AmqpRequest;
use super::{AmqpSession, CONSUME, PUBLISH, SUCCESS};
use crate::{AckTracker, Birth, PREFETCH};

impl AmqpSession {
    /// Stops consuming. Closes the connection instead if a publish or a log read is in progress,
    /// because neither must continue after the freeze.
    pub(super) fn suspend(&mut self) {
        if self.phase != SessionPhase::Ready || self.in_flight() > 0 || self.log_read != LogReadState::Closed {
            return self.close();
        }
        self.phase = SessionPhase::Suspending;
        self.events.clear();
        let close = channel::Close { reply_code: SUCCESS, reply_text: "suspended".into(), class_id: 0, method_id: 0 };
        self.send_request(CONSUME, AmqpRequest::Suspend, AMQPClass::Channel(channel::AMQPMethod::Close(close)));
    }

    pub(super) fn on_suspended(&mut self) {
        if self.phase != SessionPhase::Suspending {
            return;
        }
        self.phase = SessionPhase::Suspended;
        self.pending_requests[super::index(CONSUME)].clear();
        (self.ack_tracker, self.last_tag) = (AckTracker::default(), 0);
        self.anyone = AnyoneConsumer::Idle { wanted: false };
        // Prepare the next channel now, while no request is waiting for it.
        self.open_channel(CONSUME);
        self.set_prefetch(CONSUME, AmqpRequest::Prefetch, PREFETCH);
        self.has_spare_channel = true;
    }

    /// Continues a suspended session as if its declarations had just been sent.
    pub(super) fn resume(&mut self, birth: Birth, now_ms: u64, deadline_ms: u64) {
        (self.options.birth, self.now_ms) = (birth, now_ms);
        self.phase = SessionPhase::Declaring { deadline_ms };
        // A library waits for each reply on a channel, and the consuming one may still be opening.
        self.declare_passive(PUBLISH, AmqpRequest::PollInbox, &self.inbox.clone());
        if self.options.bounds.log_bytes > 0 {
            self.declare_passive(PUBLISH, AmqpRequest::FindLog, &self.options.names.log.clone());
        }
    }
}
