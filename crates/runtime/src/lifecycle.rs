//! Starts, suspends and stops the replica.

use std::time::Duration;

use dayfly_common::settings::table;
use dayfly_common::short;
use dayfly_driver::SETTLE_MAX;

use crate::clock::{millis, now, steady, steady_ms, wall_ms};
use crate::mode::ProcessMode;
use crate::replica::lifecycle;
use crate::runtime::HostRuntime;
use crate::settings::grant;
use crate::state::lifecycle::RuntimePhase;
use crate::state::storage::Storage;
use crate::wit::Command;

impl HostRuntime {
    /// Begins to load the checkpoint, given the number of peers that can serve the bootstrap.
    ///
    /// The inbox exists by now, so no write is missed: earlier ones are stored, and later ones
    /// arrive there.
    pub(crate) fn begin_loading(&mut self, servers: u32) {
        self.lifecycle.phase = RuntimePhase::Loading;
        // Connecting to a bucket has loaded the database.
        if self.link.bucket().is_none() {
            self.start_with_peers(servers);
        }
    }

    /// Reads the checkpoint, and starts the replica only if that succeeds.
    pub(crate) fn start_after_load(&mut self, bootstrap_ms: u32) {
        (self.lifecycle.phase, self.lifecycle.pending_start) = (RuntimePhase::Loading, Some(bootstrap_ms));
        self.storage.request_load();
    }

    pub(crate) fn start_replica(&mut self, bootstrap_ms: u32) -> Result<(), String> {
        let started = lifecycle::start(&self.settings.config(&self.name, bootstrap_ms))?;
        self.take(started.effects);
        Ok(())
    }

    /// Reports that an invocation has begun, and may run for this long.
    pub fn begin_invocation(&mut self, remaining_ms: u64) {
        if let ProcessMode::Resident(retries) = &mut self.mode {
            retries.hurry();
        }
        self.lifecycle.invocation_until_ms = Some(wall_ms() + remaining_ms);
        (self.lifecycle.is_finishing, self.lifecycle.suspend_timeout) = (false, None);
        if self.driver.is_short() && self.lifecycle.phase == RuntimePhase::Running && !self.lifecycle.is_leaving {
            self.driver.grant(grant(self.lifecycle.invocation_until_ms), now());
        }
    }

    /// Reports that the invocation's handler has finished.
    pub fn end_invocation(&mut self) {
        self.lifecycle.invocation_until_ms = None;
        if self.driver.is_short() {
            (self.lifecycle.is_finishing, self.lifecycle.awaits_suspension) = (true, true);
        } else {
            self.commands.push(Command::Suspended(0));
        }
    }

    /// Returns whether the platform may freeze the process at any moment.
    pub(crate) fn is_between_invocations(&self) -> bool {
        self.driver.is_short() && self.lifecycle.invocation_until_ms.is_none() && !self.driver.is_awake()
    }

    /// Lets the replica run for a request that arrives outside an invocation.
    pub(crate) fn grant_implicitly(&mut self) {
        self.driver.grant(grant(None), now());
        self.lifecycle.is_finishing = true;
    }

    /// Flushes the writes and suspends the replica.
    pub fn suspend(&mut self, timeout: Duration) {
        self.lifecycle.awaits_suspension = true;
        self.lifecycle.suspend_timeout = Some(timeout);
    }

    /// Flushes the writes and leaves the cluster.
    pub fn leave(&mut self, timeout: Duration) {
        if self.lifecycle.phase == RuntimePhase::Connecting && self.requests.open.is_empty() {
            self.stop(None);
        }
        if !std::mem::replace(&mut self.lifecycle.is_leaving, true) {
            self.lifecycle.leave_timeout = Some(timeout);
        }
    }

    /// Takes the next step of a start, suspension or shutdown. Returns whether there was one.
    pub(crate) fn advance_lifecycle(&mut self) -> bool {
        match self.lifecycle.phase {
            RuntimePhase::Loading if !self.storage.blocks_driver() => {
                self.lifecycle.phase = RuntimePhase::Running;
                if self.driver.is_short() {
                    self.driver.grant(grant(self.lifecycle.invocation_until_ms), now());
                } else {
                    self.driver.begin(now());
                }
                self.await_bootstrap(self.first_wait_began());
                self.lifecycle.start_deadline_ms = Some(steady_ms() + millis(SETTLE_MAX));
                true
            }
            RuntimePhase::Connecting if self.is_retrying_start() && self.lifecycle.awaits_suspension => {
                self.lifecycle.awaits_suspension = false;
                self.commands.push(Command::Suspended(0));
                true
            }
            RuntimePhase::Running => self.can_run_tasks() && self.advance_running(),
            RuntimePhase::Closing if !self.link.is_closing() => {
                self.lifecycle.phase = RuntimePhase::Stopped;
                self.commands.push(Command::Stopped(self.lifecycle.error.clone()));
                true
            }
            _ => false,
        }
    }

    fn advance_running(&mut self) -> bool {
        // A peer that stops after `started` must know that this replica needs its data.
        let is_announced = self.driver.is_complete() || (!self.driver.is_waking() && self.driver.unsettled() == 0);
        let cannot_wait = self.driver.is_short() || self.driver.is_unreachable(now());
        let is_due = |at: &mut u64| is_announced || cannot_wait || *at <= steady_ms();
        if self.lifecycle.start_deadline_ms.take_if(is_due).is_some() {
            self.commands.push(Command::Started);
        }
        if self.driver.is_complete() && self.lifecycle.bootstrap_time.is_none() {
            self.lifecycle.bootstrap_time = Some(steady() - self.lifecycle.began);
            self.commands.push(Command::Ready);
        }
        if self.requests.has_unserved() {
            return false;
        }
        let is_active = !self.driver.is_frozen() && !self.driver.is_draining();
        if let Some(timeout) = self.lifecycle.leave_timeout.take() {
            if self.settings.values.switch(&table::KEEP) {
                self.driver.suspend(timeout, now());
            } else {
                self.driver.hand_over(timeout, now());
            }
        } else if let Some(timeout) = self.lifecycle.suspend_timeout.filter(|_| is_active) {
            self.driver.suspend(timeout, now());
        } else if std::mem::take(&mut self.lifecycle.is_finishing) {
            self.finish_invocation();
        } else if !self.driver.is_frozen() || self.driver.due(now()).is_some() || self.link.is_closing() {
            return false;
        } else if std::mem::take(&mut self.lifecycle.awaits_suspension) {
            self.lifecycle.suspend_timeout = None;
            self.commands.push(Command::Suspended(u32::try_from(self.driver.unsent_writes()).unwrap_or(u32::MAX)));
        } else if self.lifecycle.is_leaving {
            self.stop(self.shutdown_error());
        } else {
            return false;
        }
        true
    }

    fn finish_invocation(&mut self) {
        let status = self.driver.is_awake().then(|| self.status());
        short::finish_invocation(&mut self.driver, status.as_ref(), now());
    }

    fn shutdown_error(&self) -> Option<String> {
        let unsent = self.driver.unsent_writes();
        let writes = format!("the broker did not confirm {unsent} of this replica's writes");
        match self.storage.error() {
            Some(reason) if unsent == 0 => Some(format!("the final save failed: {reason}")),
            Some(reason) => Some(format!("{writes}, and saving them failed: {reason}")),
            None if self.driver.stranded_peers() > 0 && !self.storage.is_enabled() => {
                Some("a peer had not copied this replica's data yet, and no running replica has all of it".to_owned())
            }
            None if unsent == 0 => None,
            None if self.storage.is_enabled() => Some(format!("{writes}; restart with the same data to send them")),
            None => Some(format!("{writes}, so they may be lost")),
        }
    }

    /// Stops the replica without calling it again, and finishes all requests.
    pub(crate) fn stop(&mut self, error: Option<String>) {
        if let Some(link) = self.link.remote() {
            if link.is_ready() || self.lifecycle.phase != RuntimePhase::Connecting {
                link.close(steady_ms());
            } else {
                link.abort();
            }
        }
        (self.lifecycle.phase, self.lifecycle.error) = (RuntimePhase::Closing, error);
        self.operations.clear();
        self.storage = Storage::None;
        self.end_subscriptions();
        self.fail_open_requests();
    }
}
