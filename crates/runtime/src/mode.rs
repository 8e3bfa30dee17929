//! The two ways in which a process runs its replica, and every point at which they differ.

use std::borrow::Cow;
use std::time::Duration;

use dayfly_amqp::session::{BrokerAddress, LinkSettings};
use dayfly_common::http::origin::OriginPolicy;
use dayfly_common::jwks::JwksStoreEntry;
use dayfly_common::settings::table;
use dayfly_driver::Driver;

use crate::clock::{random, steady};
use crate::on_demand::{self, OnDemandInstance};
use crate::replica::api::Request;
use crate::resident::{self, StartRetries};
use crate::routes::{is_monitoring, is_wake};
use crate::runtime::{HostRuntime, RuntimeDriverTypes};
use crate::settings::{ProcessModel, RuntimeSettings};
use crate::state::lifecycle::RuntimePhase;
use crate::state::saves::SaveQueue;
use crate::state::shared::SharedStore;
use crate::state::storage::Storage;

pub enum ProcessMode {
    /// The replica starts with the process, and runs until the host stops it.
    Resident(StartRetries),
    /// A request starts the replica, and it leaves when it is idle.
    OnDemand(OnDemandInstance),
}

impl RuntimeSettings {
    pub(crate) fn new_mode(&self) -> ProcessMode {
        match self.platform.process {
            ProcessModel::Continuous | ProcessModel::Invocations => ProcessMode::Resident(StartRetries::default()),
            ProcessModel::OnDemand => ProcessMode::OnDemand(OnDemandInstance::default()),
        }
    }

    pub(crate) fn new_storage(&self) -> Storage {
        let cluster = &self.shared.cluster;
        match self.platform.process {
            _ if !self.confirm_rules.can_store => Storage::None,
            ProcessModel::Continuous | ProcessModel::Invocations => {
                Storage::Directory(Box::new(SaveQueue::in_directory(cluster)))
            }
            ProcessModel::OnDemand => Storage::Shared(Box::new(SharedStore::new(cluster))),
        }
    }

    pub(crate) fn new_driver(&self) -> Driver<RuntimeDriverTypes> {
        let mut driver = match self.platform.process {
            ProcessModel::Continuous | ProcessModel::Invocations => resident::new_driver(self),
            ProcessModel::OnDemand => on_demand::new_driver(self),
        };
        if let Some(bucket) = &self.shared.bucket_only {
            driver.poll_remote_writes(bucket.max_staleness);
        }
        driver
    }

    pub(crate) fn new_name(&self) -> String {
        match (self.values.text_given(&table::NAME), self.platform.process) {
            (Some(name), _) => name.to_owned(),
            (None, ProcessModel::Continuous | ProcessModel::Invocations) => format!("{:016x}", random()),
            (None, ProcessModel::OnDemand) => format!("{}-{:016x}", self.platform.host, random()),
        }
    }

    pub(crate) fn new_link(&self, url: &str, name: String) -> Result<LinkSettings, String> {
        match self.platform.process {
            ProcessModel::Continuous | ProcessModel::Invocations => self.link(url, BrokerAddress::read_setting, name),
            ProcessModel::OnDemand => self.link(url, BrokerAddress::read, name).map(on_demand::adapt_link),
        }
    }

    pub(crate) fn default_log_level(&self) -> &'static str {
        match self.platform.process {
            ProcessModel::Continuous | ProcessModel::Invocations => "warn",
            // The platform filters the log.
            ProcessModel::OnDemand => "info",
        }
    }

    /// Returns where instances share the identity provider's keys from `url`, if they do.
    pub(crate) fn jwks_store_entry(&self, url: &str) -> Option<JwksStoreEntry> {
        match self.platform.process {
            ProcessModel::Continuous | ProcessModel::Invocations => None,
            ProcessModel::OnDemand => Some(JwksStoreEntry::new(url, self.values.secret_given(&table::CLUSTER_KEYS))),
        }
    }

    /// Returns the policy for a request to `host`, or `None` if its origin is not checked.
    pub(crate) fn origin_policy<'p>(&self, own: &'p OriginPolicy, host: Option<&str>) -> Option<Cow<'p, OriginPolicy>> {
        match self.platform.process {
            ProcessModel::Continuous | ProcessModel::Invocations => Some(Cow::Borrowed(own)),
            ProcessModel::OnDemand => own.for_application(host).map(Cow::Owned),
        }
    }
}

impl HostRuntime {
    pub(crate) fn begin(&mut self) {
        match self.mode {
            ProcessMode::Resident(_) => self.connect_after_local_keys(),
            ProcessMode::OnDemand(_) => self.lifecycle.phase = RuntimePhase::Idle,
        }
    }

    /// Takes the next step that only this mode has. Returns whether there was one.
    pub(crate) fn advance_mode(&mut self) -> bool {
        match self.mode {
            ProcessMode::Resident(_) => self.advance_start_retries(),
            ProcessMode::OnDemand(_) => self.advance_on_demand(),
        }
    }

    /// Returns when [`Self::advance_mode`] next has work.
    pub(crate) fn mode_due(&self) -> Option<Duration> {
        match &self.mode {
            ProcessMode::Resident(retries) => {
                retries.due().filter(|_| self.lifecycle.phase == RuntimePhase::Connecting)
            }
            ProcessMode::OnDemand(instance) => instance.due(self.is_unused()),
        }
    }

    pub(crate) fn fail_first_connection(&mut self, reason: String, is_transient: bool) {
        match self.mode {
            ProcessMode::Resident(_) => self.fail_resident_connection(reason, is_transient),
            ProcessMode::OnDemand(_) => self.fail_on_demand_connection(reason, is_transient),
        }
    }

    /// Starts the replica, or prepares its start, given the number of peers that can serve it.
    pub(crate) fn start_with_peers(&mut self, servers: u32) {
        match self.mode {
            ProcessMode::Resident(_) => self.start_resident(servers),
            ProcessMode::OnDemand(_) => self.start_on_demand(servers),
        }
    }

    /// Returns since when the first requests count as waiting for the bootstrap.
    pub(crate) fn first_wait_began(&self) -> Duration {
        match self.mode {
            ProcessMode::Resident(_) => steady(),
            ProcessMode::OnDemand(_) => self.lifecycle.began,
        }
    }

    /// Returns whether requests for `path` are served without waiting for the bootstrap.
    pub(crate) fn skips_bootstrap(&self, path: &str) -> bool {
        match self.mode {
            ProcessMode::Resident(_) => is_monitoring(path),
            // A status request may be the only one that its instance gets.
            ProcessMode::OnDemand(_) => is_wake(path),
        }
    }

    /// Returns whether the replica is not running only because no request needs it.
    pub(crate) fn is_awaiting_demand(&self) -> bool {
        match self.mode {
            ProcessMode::Resident(_) => false,
            ProcessMode::OnDemand(_) => self.driver.is_frozen(),
        }
    }

    pub(crate) fn serve_wake(&mut self, id: u32, request: &Request) {
        match self.mode {
            ProcessMode::Resident(_) => self.serve_wake_once(id, request),
            ProcessMode::OnDemand(_) => self.serve_wake_stream(id, request),
        }
    }

    pub(crate) fn note_finished_request(&mut self) {
        match self.mode {
            ProcessMode::Resident(_) => {}
            ProcessMode::OnDemand(_) => self.restart_idle_timer(),
        }
    }

    pub(crate) fn note_left(&mut self) {
        match self.mode {
            // The host gets the error of the shutdown.
            ProcessMode::Resident(_) => {}
            ProcessMode::OnDemand(_) => self.warn_of_unsent_writes(),
        }
    }
}
