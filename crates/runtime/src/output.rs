//! The commands that wait for `poll`, and those whose outcome the host has yet to report.
//!
//! Clients with the same response share its body until `poll`, and each `poll` copies only a
//! bounded amount, because WebAssembly memory never shrinks.

use std::cell::Cell;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

use dayfly_bucket_log::S3Request;
use dayfly_common::http::wait::EVENT_END;

use crate::message::{PlainResponse, text};
use crate::wit::{Command, Fetch, Outcome};

/// One `poll` returns this many bytes of bodies, and at most one body more.
const TURN_BYTES: usize = 1 << 20;

/// Receives the outcome of a store's command.
pub type OutcomeSlot = Rc<Cell<Option<Outcome>>>;

/// The purpose of a command whose outcome the host has yet to report.
pub enum PendingOperation {
    Store(OutcomeSlot),
    Jwks(JwksOperation),
    Webhook(u64),
    /// A step of obtaining AWS credentials.
    Credentials,
    /// A request to the bucket, with its id in the log.
    Bucket(u64),
    BucketCredentials,
}

impl PendingOperation {
    pub fn is_for_call(&self) -> bool {
        matches!(self, Self::Webhook(_) | Self::Credentials)
    }
}

/// A step of obtaining the identity provider's keys.
pub enum JwksOperation {
    Read,
    StoreAttempt,
    Fetch,
    StoreResult,
}

/// A server-sent event.
pub struct SharedEvent {
    pub prefix: Vec<u8>,
    pub body: Rc<Vec<u8>>,
}

enum Queued {
    Command(Command),
    Response(u32, PlainResponse),
    Event(u32, SharedEvent),
}

impl Queued {
    fn bytes(&self) -> usize {
        match self {
            Self::Command(_) => 0,
            Self::Response(_, PlainResponse { body, .. }) | Self::Event(_, SharedEvent { body, .. }) => body.len(),
        }
    }

    fn into_command(self) -> Command {
        match self {
            Self::Command(command) => command,
            Self::Response(id, response) => Command::Respond(response.into_wit(id)),
            Self::Event(id, event) => {
                Command::WriteStream((id, text([&event.prefix, &event.body[..], EVENT_END].concat())))
            }
        }
    }
}

#[derive(Default)]
pub struct CommandQueue {
    outputs: VecDeque<Queued>,
    bytes: usize,
    pub operations: BTreeMap<u32, PendingOperation>,
    last_operation: u32,
}

impl CommandQueue {
    pub fn push(&mut self, command: Command) {
        self.add(Queued::Command(command));
    }

    /// Queues a command that takes an operation id.
    pub fn begin(&mut self, operation: PendingOperation, command: impl FnOnce(u32) -> Command) {
        self.last_operation = self.last_operation.wrapping_add(1);
        self.operations.insert(self.last_operation, operation);
        self.push(command(self.last_operation));
    }

    pub fn push_response(&mut self, id: u32, response: PlainResponse) {
        self.add(Queued::Response(id, response));
    }

    pub fn push_event(&mut self, id: u32, event: SharedEvent) {
        self.add(Queued::Event(id, event));
    }

    fn add(&mut self, output: Queued) {
        self.bytes += output.bytes();
        self.outputs.push_back(output);
    }

    /// Returns whether no further request may run before the next `poll`.
    pub fn is_full(&self) -> bool {
        self.bytes >= TURN_BYTES
    }

    /// Moves the commands of one `poll` to `commands`.
    pub fn take_turn(&mut self, commands: &mut Vec<Command>) {
        let before = self.bytes;
        while before - self.bytes < TURN_BYTES
            && let Some(output) = self.outputs.pop_front()
        {
            self.bytes -= output.bytes();
            commands.push(output.into_command());
        }
    }
}

pub fn s3_command(id: u32, S3Request { method, url, headers, body, timeout_ms, read_bytes }: S3Request) -> Command {
    Command::Fetch(Fetch { id, method: method.into(), url, headers, body, timeout_ms, read_bytes })
}

impl Outcome {
    /// Returns the error for an outcome other than the expected one.
    pub(crate) fn into_error(self) -> String {
        if let Self::Failed(reason) = self { reason } else { "the host reported the wrong kind of outcome".to_owned() }
    }
}
