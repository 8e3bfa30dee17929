//! The link of a host that has a client for the broker.

use std::collections::VecDeque;
use std::time::Duration;

use dayfly_amqp::session::SessionEvent;
use dayfly_amqp::{LogCursor, LogPosition};

use crate::replica::Frame;

/// An operation on the broker connection. Without a connection, most do nothing.
pub enum LinkCommand {
    /// Connect. Report `Ready`, or why that has failed.
    Connect,
    /// Close the connection within this time, and keep the inbox.
    Disconnect(Duration),
    /// Close the connection, and delete the inbox.
    Retire,
    /// Drop the connection, on which the broker confirms nothing. Report `Broken`.
    Abandon,
    /// Check the connection after a pause of the process. Report `Broken` if it is dead.
    Probe,
    /// Publish these frames, given where the last complete pass over the broker log has ended.
    Publish(Vec<Frame>, Option<LogPosition>),
    /// Acknowledge the deliveries with these tags.
    Acknowledge(Vec<u64>),
    /// Start or stop consuming the queue `anyone`.
    ServeAnyone(bool),
    /// Count the consumers of the queue `anyone`, and report `Servers`.
    CountServers,
    /// Read the broker log from this cursor, also across reconnections. `None` ends the read.
    ReadLog(Option<LogCursor>),
}

/// What the host has learned from the broker.
#[derive(Default)]
pub struct NativeLink {
    /// The events that the runtime has yet to handle.
    pub events: VecDeque<SessionEvent>,
    /// The broker's reason for not accepting messages.
    pub blocked: Option<String>,
    /// Whether the broker has announced that it reads nothing from publishers.
    pub has_alarm: bool,
    /// Set this if the broker log or the replica's earlier inbox was missing.
    pub doubts_log: bool,
    /// Set this if the broker did not confirm that a connection was closed.
    pub is_abandoned: bool,
    pub(crate) commands: Vec<LinkCommand>,
    pub(super) replayed: Option<LogPosition>,
    is_reading_log: bool,
}

impl NativeLink {
    pub(super) fn publish(&mut self, frame: Frame) {
        match self.commands.last_mut() {
            Some(LinkCommand::Publish(frames, replayed)) if *replayed == self.replayed => frames.push(frame),
            _ => self.commands.push(LinkCommand::Publish(vec![frame], self.replayed)),
        }
    }

    pub(super) fn close(&mut self, command: LinkCommand) {
        self.events.clear();
        self.commands.push(command);
    }

    pub(super) fn read_log(&mut self, cursor: Option<LogCursor>) {
        if std::mem::replace(&mut self.is_reading_log, cursor.is_some()) || cursor.is_some() {
            self.events.retain(|event| !matches!(event, SessionEvent::LogBatch(..) | SessionEvent::LogEnd(_)));
            self.commands.push(LinkCommand::ReadLog(cursor));
        }
    }
}
