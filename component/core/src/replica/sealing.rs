//! Encrypts outgoing frames and checkpoints, and decrypts incoming ones.
//!
//! A replica that lacks a key must not conclude that the database is empty, so decryption failures
//! are tracked.

use std::borrow::Cow;

use dayfly_crypto::{ClusterKeys, NONCE_BYTES, Opened, SealDestination, UnsealError};

use super::node::Node;
use crate::effect::{Frame, Route};
use crate::time::{Timestamp, Turn};
use crate::wire::frame::FrameBody;

/// The minimum interval between heartbeats sent in reply to requests that cannot be decrypted.
const REPLY_EVERY_MS: u64 = 250;
/// How long a bootstrapping replica refrains from starting a new, empty database after it receives
/// a frame that it cannot decrypt. This is longer than the interval between its bootstrap requests.
const LOCKED_OUT_MS: u64 = 30_000;
/// The placeholder name for the sender of an undecryptable frame. It is not a valid replica name.
const UNKNOWN_SENDER: &str = "?";

/// Whether the cluster keys can decrypt the checkpoint and the broker log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum KeyState {
    /// All data read so far was encrypted with the primary (first) key.
    #[default]
    Current,
    /// Some stored data does not use the primary key, and should be saved again.
    Outdated,
    /// Stored data needs an encryption key that is not configured. Holds the error message. The
    /// host must stop the replica without saving anything.
    Missing(String),
}

/// A replica's cluster keys, and its record of decryption failures.
#[derive(Default)]
pub struct Sealing {
    keys: ClusterKeys,
    state: KeyState,
    log: LogCoverage,
    reply_at: Timestamp,
    locked_out_until: Timestamp,
}

/// Whether the decryptable messages in the broker log contain the whole database. Messages under a
/// retired key remain until the broker trims them, and are harmless if a snapshot follows.
#[derive(Clone, Copy, Default)]
enum LogCoverage {
    #[default]
    Unread,
    /// The start of the log cannot be decrypted, and no readable snapshot has been found yet. Holds
    /// the error and the first snapshot id seen in a readable frame from a bootstrapped sender. A
    /// higher id in a later frame means that a new, readable snapshot was written.
    Lacking(UnsealError, Option<u64>),
    Covered,
}

impl Sealing {
    pub fn seal_frame(&self, node: &Node, frame: Frame, turn: &mut Turn<'_>) -> Frame {
        let (destination, receiver) = match &frame.route {
            Route::Everyone => (SealDestination::Everyone, ""),
            Route::One(name) => (SealDestination::Inbox, &**name),
            Route::Anyone => (SealDestination::Anyone, ""),
            Route::Combiner => (SealDestination::Combiner, ""),
            Route::Log => (SealDestination::Log, ""),
        };
        let body = self.keys.seal(frame.body, destination, [&node.config.cluster, receiver], || nonce(turn));
        Frame { body, ..frame }
    }

    fn unseal<'b>(
        &mut self,
        node: &mut Node,
        bytes: &'b [u8],
        destinations: &[SealDestination],
    ) -> Result<Opened<'b>, UnsealError> {
        let opened = self.keys.open(bytes, destinations, [&node.config.cluster, &node.name]);
        opened.inspect_err(|unopened| match unopened {
            UnsealError::Unsealed | UnsealError::OtherKey(_) => node.counts.dropped.other_key += 1,
            UnsealError::Forged => node.counts.dropped.forged += 1,
        })
    }

    /// Decrypts data without recording a failure, because another call handles the same data.
    pub fn peek<'b>(&self, node: &Node, bytes: &'b [u8], destination: SealDestination) -> Option<Cow<'b, [u8]>> {
        self.keys.open(bytes, &[destination], [&node.config.cluster, &node.name]).ok().map(|opened| opened.bytes)
    }

    /// Decrypts a message from a broker queue, or returns `None` if that fails.
    pub fn unseal_received<'b>(&mut self, node: &mut Node, body: &'b [u8], turn: &Turn<'_>) -> Option<Cow<'b, [u8]>> {
        let unopened = match self.unseal(
            node,
            body,
            &[SealDestination::Everyone, SealDestination::Inbox, SealDestination::Anyone, SealDestination::Combiner],
        ) {
            Ok(opened) => return Some(opened.bytes),
            Err(unopened) => unopened,
        };
        // The message may take up space in the broker log even though it cannot be decrypted.
        node.log.grow(body.len());
        let may_be_request = matches!(unopened, UnsealError::Unsealed | UnsealError::OtherKey(SealDestination::Anyone));
        if !node.repair.is_complete() && unopened != UnsealError::Forged {
            self.locked_out_until = turn.now.plus_ms(LOCKED_OUT_MS);
            node.repair.note_loading(UNKNOWN_SENDER, true, self.locked_out_until);
        } else if may_be_request && self.reply_at <= turn.now {
            // Reply with a heartbeat. A bootstrapping sender with the wrong key cannot decrypt it,
            // but learns that a cluster exists and does not create an empty database.
            self.reply_at = turn.now.plus_ms(REPLY_EVERY_MS);
            node.send(Route::Everyone, FrameBody::Heartbeat, None, turn);
        }
        None
    }

    /// Returns whether this replica is bootstrapping and cannot decrypt any peer's frames. Peers
    /// would never receive its writes.
    pub fn is_locked_out(&self, node: &Node, now: Timestamp) -> bool {
        now < self.locked_out_until && !node.repair.is_complete() && node.repair.received_bytes == 0
    }

    /// Decrypts a checkpoint part or frame that the host has stored, and updates the key state.
    pub fn unseal_stored<'b>(
        &mut self,
        node: &mut Node,
        bytes: &'b [u8],
        destinations: &[SealDestination],
    ) -> Option<Cow<'b, [u8]>> {
        let opened = self.unseal(node, bytes, destinations);
        match &opened {
            Ok(opened) if opened.is_outdated && self.state == KeyState::Current => {
                self.state = KeyState::Outdated;
            }
            Ok(_) | Err(UnsealError::Forged) => {}
            Err(unopened) => self.state = missing("the stored state", *unopened),
        }
        opened.ok().map(|opened| opened.bytes)
    }

    /// Decrypts a message from the broker log, or a frame that the host has stored.
    pub fn unseal_replayed<'b>(&mut self, node: &mut Node, body: &'b [u8]) -> Option<Cow<'b, [u8]>> {
        let destinations = [SealDestination::Everyone, SealDestination::Combiner, SealDestination::Log];
        if !node.is_awake {
            return self.unseal_stored(node, body, &destinations);
        }
        let opened = self.unseal(node, body, &destinations);
        match (&opened, self.log) {
            (Ok(_) | Err(UnsealError::Forged), _) | (_, LogCoverage::Covered) => {}
            (Err(unopened), _) => self.log = LogCoverage::Lacking(*unopened, None),
        }
        opened.ok().map(|opened| opened.bytes)
    }

    /// Processes the snapshot id in a replayed frame, to determine whether the readable part of the
    /// log contains a whole snapshot.
    pub fn note_replayed(&mut self, node: &Node, snapshot: u64, is_sender_complete: bool) {
        self.log = match self.log {
            // Ignore the snapshot id if the sender is still bootstrapping, since it knows of no
            // snapshot. Also ignore it before this replica has started consuming messages, since
            // the frame then comes from the host's storage and not from the broker log.
            unchanged if !is_sender_complete || !node.is_awake => unchanged,
            LogCoverage::Lacking(why, None) => LogCoverage::Lacking(why, Some(snapshot)),
            lacking @ LogCoverage::Lacking(_, Some(first)) if snapshot <= first => lacking,
            LogCoverage::Unread | LogCoverage::Lacking(..) | LogCoverage::Covered => LogCoverage::Covered,
        };
    }

    /// At the end of a log replay, returns whether this replica has the whole database: either the
    /// log could be decrypted, or the replica had already finished bootstrapping.
    pub fn has_opened_log(&mut self, node: &Node) -> bool {
        match std::mem::take(&mut self.log) {
            LogCoverage::Lacking(why, _) if !node.repair.is_complete() => {
                self.state = missing("the broker log", why);
                false
            }
            LogCoverage::Unread | LogCoverage::Lacking(..) | LogCoverage::Covered => true,
        }
    }

    pub fn set_keys(&mut self, keys: ClusterKeys) {
        self.keys = keys;
    }

    pub fn state(&self) -> &KeyState {
        &self.state
    }

    pub fn seal_broadcast(&self, node: &Node, body: Vec<u8>, turn: &mut Turn<'_>) -> Vec<u8> {
        self.keys.seal(body, SealDestination::Everyone, [&node.config.cluster, ""], || nonce(turn))
    }

    pub fn seal_part(&self, chunk: Vec<u8>, turn: &mut Turn<'_>) -> Vec<u8> {
        self.keys.seal(chunk, SealDestination::Storage, ["", ""], || nonce(turn))
    }
}

fn missing(what: &str, why: UnsealError) -> KeyState {
    KeyState::Missing(if why == UnsealError::Unsealed {
        format!("{what} is not encrypted; add the entry `none` to cluster-keys until it has been rewritten")
    } else {
        format!("{what} is encrypted with a key that is not in cluster-keys; add that key")
    })
}

/// Draws a nonce from the host's RNG. A generator inside the instance would repeat its output in
/// cloned instances.
fn nonce(turn: &mut Turn<'_>) -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    nonce.as_chunks_mut().0.fill_with(|| (turn.chance)().to_le_bytes());
    nonce
}
