//! How a replica is run: when it is awake, when its writes are answered, and where its state is kept.

use std::sync::Arc;
use std::time::Duration;

pub use dayfly_driver::{Grant, Lease};

use crate::archive::Objects;
use crate::calls::Calls;
use crate::checkpoint::Vault;
use crate::contract::Config;

/// How long a replica that leaves waits for a broker that takes none of its writes: less than the 30 s after which many a
/// supervisor kills.
pub const LEAVE_PATIENCE: Duration = Duration::from_secs(20);

/// When a write is answered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirm {
    /// When the broker has confirmed its frame: it survives this replica's death.
    Broker,
    /// When the replica has applied it: faster, and lost if the replica dies before its frame was sent.
    Local,
    /// When the broker has confirmed it, and the vault or the object store has it: it survives the death of all replicas.
    Stored,
}

impl Confirm {
    /// How settings call them.
    pub const WORDS: [&str; 3] = ["broker", "local", "stored"];

    /// The one that a word of [`Self::WORDS`] names.
    pub fn of_word(word: &str) -> Option<Self> {
        let place = Self::WORDS.iter().position(|known| *known == word)?;
        Some([Self::Broker, Self::Local, Self::Stored][place])
    }
}

/// How a replica is run.
#[derive(Clone)]
pub struct ReplicaOptions {
    /// Its configuration; `component-hash` is filled in.
    pub config: Config,
    /// When a write is answered.
    pub confirm: Confirm,
    /// How long the broker has to confirm a write before the answer is 503 `unconfirmed`, in milliseconds.
    pub confirm_ms: u64,
    /// Send a write that somebody waits for as soon as nobody waits for an earlier one, and gather what comes meanwhile into
    /// the next frame, in place of gathering for `config.burst-ms`: that is only the most that a write waits then.
    pub prompt: bool,
    /// How long it is awake.
    pub lease: Lease,
    /// Where its state is stored: read before it first wakes, written now and then while it is awake, when it is frozen
    /// and when it leaves.
    pub vault: Option<Arc<dyn Vault>>,
    /// The same in an object store that replicas share, in place of a vault.
    pub objects: Option<Arc<dyn Objects>>,
    /// How often the vault is brought up to date while it is awake, in milliseconds: what a kill costs at most, if
    /// nobody else has it. 0: only when it is frozen or leaves.
    pub save_every_ms: u64,
    /// Keeps the cluster from folding while this replica is a member.
    pub hold_folding: bool,
    /// None: its triggers call nobody.
    pub calls: Option<Calls>,
}

impl ReplicaOptions {
    /// Whether its state is stored anywhere.
    pub fn stores(&self) -> bool {
        self.vault.is_some() || self.objects.is_some()
    }

    /// A standing replica with this configuration, confirmed by the broker within 10 s.
    pub fn standing(config: Config) -> Self {
        Self {
            config,
            confirm: Confirm::Broker,
            confirm_ms: 10_000,
            prompt: true,
            lease: Lease::Standing { lease_ms: 60_000 },
            vault: None,
            objects: None,
            save_every_ms: 10_000,
            hold_folding: false,
            calls: None,
        }
    }
}
