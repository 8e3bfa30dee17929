//! The commands that wait for `poll`, and those whose outcome the host has yet to report.
//!
//! Clients with the same response share its body until `poll`, and each `poll` copies only a
//! bounded amount, because WebAssembly memory never shrinks.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Display;
use std::sync::Arc;

use dayfly_bucket_log::{ObjectRequest, S3Request};
use dayfly_common::http::wait::EVENT_END;

use crate::cell::Slot;
use crate::message::{PlainResponse, text};
use crate::replica::Call;
use crate::wit::{Command, Fetch, Outcome};

/// One `poll` returns this many bytes of bodies, and at most one body more.
const TURN_BYTES: usize = 1 << 20;

/// A command that only a native host gets. The numbers are operation ids, except in `Update`.
pub enum NativeCommand {
    /// Send this request for the log of a bucket-only cluster.
    Bucket(u32, ObjectRequest),
    /// Send this request to the bucket with the checkpoints, once. List all pages.
    Archive(u32, ObjectRequest),
    /// Make this webhook call, and sign it if it has a region.
    Call(u32, Call),
    /// Send this response to the subscription with this request id.
    Update(u32, Arc<PlainResponse>),
    /// Pass these stored chunks on to the other replicas that use the directory.
    StoredDelta(Vec<Vec<u8>>),
}

/// What a request for a checkpoint object has returned.
#[derive(Default)]
pub struct ObjectContent {
    /// The body of the object, if it was read and exists.
    pub body: Option<Vec<u8>>,
    /// The size of each listed object.
    pub sizes: BTreeMap<String, usize>,
}

/// Why a request for a checkpoint object has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ObjectFailure {
    /// Another attempt may succeed.
    Transient(String),
    /// The request fails until the configuration is changed.
    Final(String),
}

impl ObjectFailure {
    /// Returns the message for users, given the request and the bucket that it was sent to.
    pub fn describe(self, bucket: impl Display, request: &ObjectRequest) -> String {
        let (Self::Transient(reason) | Self::Final(reason)) = self;
        let action = match request {
            ObjectRequest::List => "cannot be listed",
            ObjectRequest::Get { .. } => "cannot be read",
            ObjectRequest::Put(..) => "cannot be written",
            ObjectRequest::Delete(_) => "failed to delete an object",
        };
        format!("{bucket} {action}: {reason}")
    }
}

/// The purpose of a command whose outcome the host has yet to report.
pub enum PendingOperation {
    Store(Slot<Outcome>),
    Archive(Slot<Result<ObjectContent, ObjectFailure>>),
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
    pub body: Arc<Vec<u8>>,
}

/// Something for the host to do. The numbers are request ids.
pub enum Output {
    /// A command of `wit/runtime`.
    Command(Command),
    /// A command that only a native host gets.
    Native(NativeCommand),
    /// The response to a request.
    Response(u32, PlainResponse),
    /// The response to a request that the replica has not finished, because it has stopped or
    /// frozen. The flag is whether the request has run.
    Dropped(u32, PlainResponse, bool),
    /// An event of a stream.
    Event(u32, SharedEvent),
}

impl Output {
    fn bytes(&self) -> usize {
        match self {
            Self::Command(_) | Self::Native(_) | Self::Dropped(..) => 0,
            Self::Response(_, PlainResponse { body, .. }) | Self::Event(_, SharedEvent { body, .. }) => body.len(),
        }
    }

    pub(crate) fn into_command(self) -> Option<Command> {
        Some(match self {
            Self::Command(command) => command,
            Self::Native(_) => return None,
            Self::Response(id, response) | Self::Dropped(id, response, _) => Command::Respond(response.into_wit(id)),
            Self::Event(id, event) => {
                Command::WriteStream((id, text([&event.prefix, &event.body[..], EVENT_END].concat())))
            }
        })
    }
}

impl From<Command> for Output {
    fn from(command: Command) -> Self {
        Self::Command(command)
    }
}

impl From<NativeCommand> for Output {
    fn from(command: NativeCommand) -> Self {
        Self::Native(command)
    }
}

#[derive(Default)]
pub struct CommandQueue {
    outputs: VecDeque<Output>,
    bytes: usize,
    pub operations: BTreeMap<u32, PendingOperation>,
    last_operation: u32,
}

impl CommandQueue {
    pub fn push(&mut self, output: impl Into<Output>) {
        let output = output.into();
        self.bytes += output.bytes();
        self.outputs.push_back(output);
    }

    /// Queues a command that takes an operation id.
    pub fn begin<C: Into<Output>>(&mut self, operation: PendingOperation, command: impl FnOnce(u32) -> C) {
        self.last_operation = self.last_operation.wrapping_add(1);
        self.operations.insert(self.last_operation, operation);
        self.push(command(self.last_operation));
    }

    /// Returns whether no further request may run before the next `poll`.
    pub fn is_full(&self) -> bool {
        self.bytes >= TURN_BYTES
    }

    /// Takes the output of one `poll`.
    pub fn take_turn(&mut self) -> Vec<Output> {
        let mut outputs = Vec::new();
        let before = self.bytes;
        while before - self.bytes < TURN_BYTES
            && let Some(output) = self.outputs.pop_front()
        {
            self.bytes -= output.bytes();
            outputs.push(output);
        }
        outputs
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
