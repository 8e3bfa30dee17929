//! Starts the replica of a process that keeps it until the host stops it.

use std::time::Duration;

use dayfly_common::http::{HostError, wake};
use dayfly_common::settings::table;
use dayfly_driver::{BOOTSTRAP_MS, Backoff, BootstrapFallback, Driver, Grant};

use crate::clock::{jitter, millis, now, steady, wall_ms};
use crate::link::ClusterLink;
use crate::message::PlainResponse;
use crate::mode::ProcessMode;
use crate::replica::api::Request;
use crate::routes::PATHS;
use crate::runtime::{HostRuntime, RuntimeDriverTypes};
use crate::settings::RuntimeSettings;
use crate::state::lifecycle::RuntimePhase;
use crate::state::saves::LoadProgress;

const AWAKE_SECONDS: f64 = 60.0;

/// The attempts to open the first connection.
#[derive(Default)]
pub struct StartRetries {
    next_at: Option<Duration>,
    backoff: Backoff,
}

impl StartRetries {
    pub fn due(&self) -> Option<Duration> {
        self.next_at
    }

    /// Makes a planned attempt at once.
    pub fn hurry(&mut self) {
        self.next_at = self.next_at.and(Some(Duration::ZERO));
    }
}

pub fn new_driver(settings: &RuntimeSettings) -> Driver<RuntimeDriverTypes> {
    let mut driver = Driver::new(settings.policy(AWAKE_SECONDS), now());
    if let Some(short) = settings.short {
        driver.shorten(short.policy(), now());
    }
    driver
}

impl HostRuntime {
    /// Starts the replica before the load, so that it can announce the load to its peers.
    pub(crate) fn start_resident(&mut self, servers: u32) {
        let bootstrap_ms = match self.link {
            ClusterLink::Solo(_) => 0,
            ClusterLink::Remote(_) | ClusterLink::Bucket(_) => {
                self.settings.bootstrap_ms(servers, BootstrapFallback::None)
            }
        };
        match self.start_replica(bootstrap_ms) {
            Ok(()) => self.storage.request_load(),
            Err(reason) => self.stop(Some(reason)),
        }
    }

    pub(crate) fn fail_resident_connection(&mut self, reason: String, is_transient: bool) {
        if is_transient && self.storage.is_enabled() && !self.lifecycle.is_leaving {
            self.record_unlinked(reason);
            self.start_after_load(BOOTSTRAP_MS);
        } else {
            self.retry_or_stop(reason, is_transient);
        }
    }

    /// Goes back to connecting, because the store has nothing to serve without the broker.
    pub(crate) fn abandon_start_without_broker(&mut self) {
        (self.lifecycle.phase, self.lifecycle.pending_start) = (RuntimePhase::Connecting, None);
        self.storage.saves_mut().into_iter().for_each(|saves| saves.load = LoadProgress::Unloaded);
        self.retry_or_stop(self.link_error.clone().unwrap_or_default(), true);
    }

    fn retry_or_stop(&mut self, reason: String, is_transient: bool) {
        if !is_transient || !self.settings.values.switch(&table::RETRY_START) || self.lifecycle.is_leaving {
            return self.stop(Some(format!("cannot connect to the broker: {reason}")));
        }
        self.record_link_error(reason);
        if let ProcessMode::Resident(retries) = &mut self.mode {
            retries.next_at = Some(steady() + retries.backoff.pause(jitter()));
        }
        self.fail_open_requests();
    }

    pub(crate) fn is_retrying_start(&self) -> bool {
        self.lifecycle.phase == RuntimePhase::Connecting && self.link_error.is_some()
    }

    pub(crate) fn advance_start_retries(&mut self) -> bool {
        let (ProcessMode::Resident(retries), RuntimePhase::Connecting) = (&mut self.mode, self.lifecycle.phase) else {
            return false;
        };
        let is_due = retries.next_at.take_if(|at| *at <= steady()).is_some();
        if is_due {
            self.link.connect();
        }
        is_due
    }

    /// Serves `POST /v1/wake` with one response, because the process outlives it.
    pub(crate) fn serve_wake_once(&mut self, id: u32, request: &Request) {
        let period = match &*request.path {
            wake::PATH => wake::period(&request.body, wake::SECONDS),
            _ => Err(HostError::no_such_path(PATHS)),
        };
        let period = match period {
            Ok(period) => period,
            Err(error) => return self.respond(id, error),
        };
        self.driver.keep_polling(period, now());
        let mut until_ms = wall_ms() + millis(period);
        if self.driver.is_short() {
            // The replica cannot run beyond the invocation's deadline.
            until_ms = until_ms.min(self.driver.awake_until_ms().unwrap_or_default());
            self.driver.grant(Grant { until_ms, quiet_ms: None }, now());
        }
        let status = self.wake_status(Some(until_ms), None);
        self.respond(id, PlainResponse::json(200, &status).with([("dayfly-replica", &self.name)]));
    }
}
