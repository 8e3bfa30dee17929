//! Options for running a replica: when it is awake, when writes are acknowledged, and where
//! checkpoints are stored.

use std::sync::Arc;
use std::time::Duration;

use dayfly_amqp::session::LinkSettings;
use dayfly_common::http::confirm::{ConfirmRules, Confirmation};
pub use dayfly_driver::{Grant, Lease};
use dayfly_driver::{Policy, SETTLE_MAX};
use dayfly_runtime::native::NativeClients;
use dayfly_runtime::{DataLocation, RuntimeSettings};

use crate::archive::Objects;
use crate::bucket_broker::BucketBroker;
use crate::calls::Calls;
use crate::checkpoint::DataDirectory;
use crate::contract::{Config, Convert};

/// How long a leaving replica waits when the broker stops confirming its writes. This is below the
/// 30 s grace period after which many supervisors kill a process.
pub const LEAVE_TIMEOUT: Duration = Duration::from_secs(20);

/// The durability that a write must reach before it is acknowledged to the client.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirm {
    /// The broker has confirmed the write's frame, so the write survives a crash of this replica.
    Broker,
    /// The replica has applied the write. This is faster, but the write is lost if the replica
    /// crashes before sending it.
    Local,
    /// The broker has confirmed the write and a checkpoint contains it, so it survives the loss of
    /// all replicas.
    Stored,
}

impl Confirm {
    /// The names by which the configuration refers to the variants.
    pub const WORDS: [&str; 3] = ["broker", "local", "stored"];

    /// Parses one of the names in [`Self::WORDS`].
    pub fn of_word(word: &str) -> Option<Self> {
        let place = Self::WORDS.iter().position(|known| *known == word)?;
        Some([Self::Broker, Self::Local, Self::Stored][place])
    }
}

/// Options for starting a replica.
#[derive(Clone)]
pub struct ReplicaOptions {
    /// The component's configuration. The engine fills in `component-hash`.
    pub config: Config,
    /// The durability required before a write is acknowledged.
    pub confirm: Confirm,
    /// Replaces `confirm` if the broker has no streams for the log. With `None`, the replica does
    /// not start there.
    pub confirm_without_log: Option<Confirm>,
    /// Milliseconds to wait for the broker to confirm a write before responding with 503
    /// `unconfirmed`.
    pub confirm_ms: u64,
    /// Whether to send a write immediately if no earlier write is in flight, and batch those that
    /// arrive meanwhile. `config.burst-ms` is then the maximum batching delay instead of a fixed
    /// one.
    pub prompt: bool,
    /// When the replica is awake and for how long.
    pub lease: Lease,
    /// The data directory. It is loaded before the first wake, and saved to periodically and when
    /// the replica freezes or leaves.
    pub directory: Option<DataDirectory>,
    /// An object store in which all replicas keep their checkpoints. If set, it is used instead of
    /// `directory`.
    pub objects: Option<Arc<dyn Objects>>,
    /// Interval between checkpoints in milliseconds, which bounds the data lost in a crash if no
    /// peer has it. 0 saves only when the replica freezes or leaves.
    pub save_every_ms: u64,
    /// Whether to stop the cluster from folding while this replica is a member.
    pub hold_folding: bool,
    /// Webhook configuration for triggers, or `None` to disable webhooks.
    pub calls: Option<Calls>,
}

impl ReplicaOptions {
    /// Returns whether a directory or an object store is configured.
    pub fn stores(&self) -> bool {
        self.directory.is_some() || self.objects.is_some()
    }

    /// Returns whether every acknowledged write has a copy outside the replicas.
    pub(crate) fn stores_each_write(&self) -> bool {
        self.confirm == Confirm::Stored || (self.confirm == Confirm::Broker && self.config.log_bytes > 0)
    }

    /// Returns the settings of the host runtime, given the `link` to RabbitMQ or the `bucket` that
    /// takes its place.
    pub(crate) fn settings(
        &self,
        link: Option<LinkSettings>,
        bucket: Option<&BucketBroker>,
        is_confirm_strict: bool,
    ) -> RuntimeSettings {
        let policy = Policy {
            lease: self.lease,
            confirm: Duration::from_millis(self.confirm_ms),
            settle: SETTLE_MAX,
            prompt: self.prompt,
            save_every: Duration::from_millis(if self.stores() { self.save_every_ms } else { 0 }),
        };
        let rules = ConfirmRules {
            default: Confirmation::new(self.confirm != Confirm::Local, self.confirm == Confirm::Stored),
            can_store: self.stores(),
            is_strict: is_confirm_strict,
            is_bucket_only: bucket.is_some(),
        };
        let clients = NativeClients {
            link,
            bucket: bucket.map(ToString::to_string),
            identity: bucket.and_then(|it| it.note_read(None)),
        };
        let mut settings = RuntimeSettings::native(self.config.clone().convert(), policy, rules, clients);
        let directory = self.directory.as_ref().map(|it| DataLocation::Directory(it.path().display().to_string()));
        settings.data = self.objects.as_ref().map(|it| DataLocation::Bucket(it.to_string())).or(directory);
        settings.max_staleness = bucket.and_then(|it| it.max_staleness);
        settings.hold_folding = self.hold_folding;
        settings.trigger_hosts = self.calls.as_ref().map(|calls| calls.hosts.clone());
        settings
    }

    /// Returns options for an always-awake replica whose writes wait up to 10 s for a broker
    /// confirm.
    pub fn standing(config: Config) -> Self {
        Self {
            config,
            confirm: Confirm::Broker,
            confirm_without_log: None,
            confirm_ms: dayfly_driver::CONFIRM_MAX.as_millis() as u64,
            prompt: true,
            lease: Lease::Standing { lease_ms: 60_000 },
            directory: None,
            objects: None,
            save_every_ms: 10_000,
            hold_folding: false,
            calls: None,
        }
    }
}
