//! Sealing what leaves a replica, and opening what comes in. A replica that lacks a key must not take the database for empty.

use std::borrow::Cow;

use dayfly_crypto::{ClusterKeys, NONCE_BYTES, Opened, Place, Unopened};

use super::node::Node;
use crate::effect::{Frame, Route};
use crate::time::{Timestamp, Turn};
use crate::wire::frame::Body;

/// How often a replica shows itself to newcomers that it cannot understand.
const REPLY_EVERY_MS: u64 = 250;
/// For how long after such a frame a newcomer does not found a database: longer than the pauses between its requests.
const LOCKED_OUT_MS: u64 = 30_000;
/// Stands for the unknown sender of such a frame. No replica can have this name.
const UNKNOWN_SENDER: &str = "?";

/// How the cluster keys fit the stored state and the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum KeyState {
    /// All that was read has the first key.
    #[default]
    Current,
    /// Some stored state has another one, and should be stored again.
    Outdated,
    /// A key is missing; the text says for what. The host must end the replica without storing anything.
    Missing(String),
}

/// The keys of a replica, and what they did not open.
#[derive(Default)]
pub struct Sealing {
    keys: ClusterKeys,
    state: KeyState,
    log: LogCoverage,
    reply_at: Timestamp,
    locked_out_until: Timestamp,
}

/// Whether the messages of the log that can be opened contain the database. Those of a retired key stay in the log until the broker
/// drops them, so they are no fault if a snapshot follows them.
#[derive(Clone, Copy, Default)]
enum LogCoverage {
    #[default]
    Unread,
    /// The beginning cannot be opened. With it, the latest snapshot that a complete replica knew of right after that.
    Lacking(Unopened, Option<u64>),
    Covered,
}

impl Sealing {
    pub fn seal_frame(&self, node: &Node, frame: Frame, turn: &mut Turn<'_>) -> Frame {
        let (place, receiver) = match &frame.route {
            Route::Everyone => (Place::Everyone, ""),
            Route::One(name) => (Place::Inbox, &**name),
            Route::Anyone => (Place::Anyone, ""),
            Route::Combiner => (Place::Combiner, ""),
            Route::Log => (Place::Log, ""),
        };
        let body = self.keys.seal(frame.body, place, [&node.config.cluster, receiver], || nonce(turn));
        Frame { body, ..frame }
    }

    fn unseal<'b>(&mut self, node: &mut Node, bytes: &'b [u8], places: &[Place]) -> Result<Opened<'b>, Unopened> {
        let opened = self.keys.open(bytes, places, [&node.config.cluster, &node.name]);
        opened.inspect_err(|unopened| match unopened {
            Unopened::Unsealed | Unopened::OtherKey(_) => node.counts.dropped.other_key += 1,
            Unopened::Forged => node.counts.dropped.forged += 1,
        })
    }

    /// Opens a message of a queue.
    pub fn unseal_received<'b>(&mut self, node: &mut Node, body: &'b [u8], turn: &Turn<'_>) -> Option<Cow<'b, [u8]>> {
        let unopened = match self.unseal(node, body, &[Place::Everyone, Place::Inbox, Place::Anyone, Place::Combiner]) {
            Ok(opened) => return Some(opened.bytes),
            Err(unopened) => unopened,
        };
        // It may take room in the log all the same.
        node.log.grow(body.len());
        let may_be_request = matches!(unopened, Unopened::Unsealed | Unopened::OtherKey(Place::Anyone));
        if !node.repair.is_complete() && unopened != Unopened::Forged {
            self.locked_out_until = turn.now.plus_ms(LOCKED_OUT_MS);
            node.repair.hear_loading(UNKNOWN_SENDER, true, self.locked_out_until);
        } else if may_be_request && self.reply_at <= turn.now {
            // The newcomer cannot open this either, and so learns that it is not alone.
            self.reply_at = turn.now.plus_ms(REPLY_EVERY_MS);
            node.send(Route::Everyone, Body::Beat, None, turn);
        }
        None
    }

    /// Whether this is a newcomer that understands none of the others. They would never get its writes.
    pub fn is_locked_out(&self, node: &Node, now: Timestamp) -> bool {
        now < self.locked_out_until && !node.repair.is_complete() && node.repair.received_bytes == 0
    }

    /// Opens what the host has stored: a part, or a frame of writes.
    pub fn unseal_stored<'b>(&mut self, node: &mut Node, bytes: &'b [u8], places: &[Place]) -> Option<Cow<'b, [u8]>> {
        let opened = self.unseal(node, bytes, places);
        match &opened {
            Ok(opened) if opened.is_outdated && self.state == KeyState::Current => {
                self.state = KeyState::Outdated;
            }
            Ok(_) | Err(Unopened::Forged) => {}
            Err(unopened) => self.state = missing("the stored state", *unopened),
        }
        opened.ok().map(|opened| opened.bytes)
    }

    /// Opens a message of the log, or a frame that the host has stored.
    pub fn unseal_replayed<'b>(&mut self, node: &mut Node, body: &'b [u8]) -> Option<Cow<'b, [u8]>> {
        let places = [Place::Everyone, Place::Combiner, Place::Log];
        if !node.is_awake {
            return self.unseal_stored(node, body, &places);
        }
        let opened = self.unseal(node, body, &places);
        match (&opened, self.log) {
            (Ok(_) | Err(Unopened::Forged), _) | (_, LogCoverage::Covered) => {}
            (Err(unopened), _) => self.log = LogCoverage::Lacking(*unopened, None),
        }
        opened.ok().map(|opened| opened.bytes)
    }

    /// Notes the latest snapshot that the sender of a replayed frame knew of.
    pub fn note_replayed(&mut self, node: &Node, snapshot: u64, is_sender_complete: bool) {
        self.log = match self.log {
            // A newcomer knows of no snapshot yet, and what the host has stored is not the log.
            unchanged if !is_sender_complete || !node.is_awake => unchanged,
            LogCoverage::Lacking(why, None) => LogCoverage::Lacking(why, Some(snapshot)),
            lacking @ LogCoverage::Lacking(_, Some(first)) if snapshot <= first => lacking,
            LogCoverage::Unread | LogCoverage::Lacking(..) | LogCoverage::Covered => LogCoverage::Covered,
        };
    }

    /// At the end of the log: whether this replica has the database, from there or from before.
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

    pub fn seal_part(&self, chunk: Vec<u8>, turn: &mut Turn<'_>) -> Vec<u8> {
        self.keys.seal(chunk, Place::Storage, ["", ""], || nonce(turn))
    }
}

fn missing(what: &str, why: Unopened) -> KeyState {
    KeyState::Missing(if why == Unopened::Unsealed {
        format!("{what} is not encrypted; add the entry `none` to cluster-keys until it has been rewritten")
    } else {
        format!("{what} is encrypted with a key that is not in cluster-keys; add that key")
    })
}

/// From the host each time: state in the instance would be the same in its clones.
fn nonce(turn: &mut Turn<'_>) -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    nonce.as_chunks_mut().0.fill_with(|| (turn.chance)().to_le_bytes());
    nonce
}
