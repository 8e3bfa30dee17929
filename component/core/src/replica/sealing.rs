//! Sealing what leaves a replica, and opening what comes in. A replica that lacks a key must not take the database for empty.

use std::borrow::Cow;

use dayfly_crypto::{ClusterKeys, NONCE_BYTES, Opened, Place, Unopened};

use super::Replica;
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
pub(super) struct Sealing {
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

impl Replica {
    /// Has it seal and open with these keys. To be called right after its start.
    pub fn set_cluster_keys(&mut self, keys: ClusterKeys) {
        self.sealing.keys = keys;
    }

    /// How the keys fit what was loaded and replayed.
    pub fn key_state(&self) -> &KeyState {
        &self.sealing.state
    }

    pub(super) fn seal_frame(&self, frame: Frame, turn: &mut Turn<'_>) -> Frame {
        let (place, receiver) = match &frame.route {
            Route::Everyone => (Place::Everyone, ""),
            Route::One(name) => (Place::Inbox, &**name),
            Route::Anyone => (Place::Anyone, ""),
            Route::Combiner => (Place::Combiner, ""),
            Route::Log => (Place::Log, ""),
        };
        let body = self.sealing.keys.seal(frame.body, place, [&self.config.cluster, receiver], || nonce(turn));
        Frame { body, ..frame }
    }

    /// Seals a part of [`Self::save`].
    pub fn seal_part(&self, chunk: Vec<u8>, turn: &mut Turn<'_>) -> Vec<u8> {
        self.sealing.keys.seal(chunk, Place::Storage, ["", ""], || nonce(turn))
    }

    fn unseal<'b>(&mut self, bytes: &'b [u8], places: &[Place]) -> Result<Opened<'b>, Unopened> {
        let opened = self.sealing.keys.open(bytes, places, [&self.config.cluster, &self.name]);
        opened.inspect_err(|unopened| match unopened {
            Unopened::Unsealed | Unopened::OtherKey(_) => self.counts.dropped.other_key += 1,
            Unopened::Forged => self.counts.dropped.forged += 1,
        })
    }

    /// Opens a message of a queue.
    pub(super) fn unseal_received<'b>(&mut self, body: &'b [u8], turn: &Turn<'_>) -> Option<Cow<'b, [u8]>> {
        let unopened = match self.unseal(body, &[Place::Everyone, Place::Inbox, Place::Anyone, Place::Combiner]) {
            Ok(opened) => return Some(opened.bytes),
            Err(unopened) => unopened,
        };
        // It may take room in the log all the same.
        self.log.grow(body.len());
        let may_be_request = matches!(unopened, Unopened::Unsealed | Unopened::OtherKey(Place::Anyone));
        if !self.repair.is_complete() && unopened != Unopened::Forged {
            self.sealing.locked_out_until = turn.now.plus_ms(LOCKED_OUT_MS);
            self.repair.hear_loading(UNKNOWN_SENDER, true, self.sealing.locked_out_until);
        } else if may_be_request && self.sealing.reply_at <= turn.now {
            // The newcomer cannot open this either, and so learns that it is not alone.
            self.sealing.reply_at = turn.now.plus_ms(REPLY_EVERY_MS);
            self.send(Route::Everyone, Body::Beat, None, turn);
        }
        None
    }

    /// Whether this is a newcomer that understands none of the others. They would never get its writes.
    pub(super) fn is_locked_out(&self, now: Timestamp) -> bool {
        now < self.sealing.locked_out_until && !self.repair.is_complete() && self.repair.received_bytes == 0
    }

    /// Opens what the host has stored: a part, or a frame of writes.
    pub(super) fn unseal_stored<'b>(&mut self, bytes: &'b [u8], places: &[Place]) -> Option<Cow<'b, [u8]>> {
        let opened = self.unseal(bytes, places);
        match &opened {
            Ok(opened) if opened.is_outdated && self.sealing.state == KeyState::Current => {
                self.sealing.state = KeyState::Outdated;
            }
            Ok(_) | Err(Unopened::Forged) => {}
            Err(unopened) => self.sealing.state = missing("the stored state", *unopened),
        }
        opened.ok().map(|opened| opened.bytes)
    }

    /// Opens a message of the log, or a frame that the host has stored.
    pub(super) fn unseal_replayed<'b>(&mut self, body: &'b [u8]) -> Option<Cow<'b, [u8]>> {
        let places = [Place::Everyone, Place::Combiner, Place::Log];
        if !self.is_awake {
            return self.unseal_stored(body, &places);
        }
        let opened = self.unseal(body, &places);
        match (&opened, self.sealing.log) {
            (Ok(_) | Err(Unopened::Forged), _) | (_, LogCoverage::Covered) => {}
            (Err(unopened), _) => self.sealing.log = LogCoverage::Lacking(*unopened, None),
        }
        opened.ok().map(|opened| opened.bytes)
    }

    /// Notes the latest snapshot that the sender of a replayed frame knew of.
    pub(super) fn note_replayed(&mut self, snapshot: u64, is_sender_complete: bool) {
        self.sealing.log = match self.sealing.log {
            // A newcomer knows of no snapshot yet, and what the host has stored is not the log.
            unchanged if !is_sender_complete || !self.is_awake => unchanged,
            LogCoverage::Lacking(why, None) => LogCoverage::Lacking(why, Some(snapshot)),
            lacking @ LogCoverage::Lacking(_, Some(first)) if snapshot <= first => lacking,
            LogCoverage::Unread | LogCoverage::Lacking(..) | LogCoverage::Covered => LogCoverage::Covered,
        };
    }

    /// At the end of the log: whether this replica has the database, from there or from before.
    pub(super) fn has_opened_log(&mut self) -> bool {
        match std::mem::take(&mut self.sealing.log) {
            LogCoverage::Lacking(why, _) if !self.repair.is_complete() => {
                self.sealing.state = missing("the broker's log", why);
                false
            }
            LogCoverage::Unread | LogCoverage::Lacking(..) | LogCoverage::Covered => true,
        }
    }
}

fn missing(what: &str, why: Unopened) -> KeyState {
    KeyState::Missing(if why == Unopened::Unsealed {
        format!("{what} is not sealed: add none to the cluster-keys until it has been written again")
    } else {
        format!("{what} is sealed with a key that is not among the cluster-keys: add that key")
    })
}

/// From the host each time: state in the instance would be the same in its clones.
fn nonce(turn: &mut Turn<'_>) -> [u8; NONCE_BYTES] {
    let mut nonce = [0; NONCE_BYTES];
    nonce.as_chunks_mut().0.fill_with(|| (turn.chance)().to_le_bytes());
    nonce
}
