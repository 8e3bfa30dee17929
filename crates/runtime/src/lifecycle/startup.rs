//! Takes the replica from the first connection attempt to the end of the load.
//!
//! A resident process connects at once, and retries by itself. An instance that runs on demand
//! connects for a request, and after a failure for the next one.

use std::time::Duration;

use dayfly_amqp::Refusal;
use dayfly_common::settings::table;
use dayfly_common::storage::LoadedValues;
use dayfly_driver::{Backoff, BootstrapFallback, EAGER_WAIT};

use crate::context::{Context, Phase};
use crate::failure::FailureKind;
use crate::host::Host;
use crate::link::ClusterLink;
use crate::mode;
use crate::storage::Storage;

#[derive(Default)]
pub struct Startup {
    /// When the replica began to start.
    pub began: Duration,
    /// The bootstrap timeout of a replica that starts once the checkpoint has been read.
    pending_start: Option<u32>,
    /// When a resident process makes its next connection attempt.
    retry_at: Option<Duration>,
    backoff: Backoff,
    /// When an instance's first connection attempt fails unless the broker has replied.
    reply_by: Option<Duration>,
}

impl Startup {
    pub fn new(began: Duration) -> Self {
        Self { began, ..Self::default() }
    }

    /// Makes a planned attempt at once.
    pub fn hurry(&mut self) {
        self.retry_at = self.retry_at.and(Some(Duration::ZERO));
    }

    pub fn due(&self, cx: &Context) -> Option<Duration> {
        self.retry_at.filter(|_| cx.state.phase == Phase::Connecting).or(self.reply_by)
    }

    /// Begins or ends a connection attempt if that is due, and returns whether it has.
    pub fn advance(&mut self, host: &mut Host, has_request: impl FnOnce(&Host) -> bool) -> bool {
        if host.cx.state.phase == Phase::Idle && has_request(host) {
            let now = host.cx.clock.steady();
            (host.cx.state.phase, self.began, self.reply_by) = (Phase::Connecting, now, Some(now + EAGER_WAIT));
        } else if !(host.cx.state.phase == Phase::Connecting && host.cx.clock.take_due(&mut self.retry_at)) {
            return self.give_up_silent_broker(host);
        }
        host.cx.connect();
        true
    }

    /// Ends a first connection attempt that has had no reply, and returns whether it has.
    fn give_up_silent_broker(&mut self, Host { cx, storage, .. }: &mut Host) -> bool {
        let is_silent = storage.shared().is_some_and(|store| store.missed.heard_at() < self.began);
        if !is_silent || cx.state.phase != Phase::Connecting {
            self.reply_by = None;
        }
        let (true, Some(link)) = (cx.clock.take_due(&mut self.reply_by), cx.link.remote()) else { return false };
        let address = link.settings().addresses.current().to_string();
        link.fail(Refusal::too_slow(&address, EAGER_WAIT.as_millis()), cx.clock.steady_ms());
        true
    }

    /// Begins to load the checkpoint, given the number of peers that can serve the bootstrap.
    ///
    /// The inbox exists by now, so no write is missed: earlier ones are stored, and later ones
    /// arrive there.
    pub fn note_connected(&mut self, host: &mut Host, servers: u32) {
        let cx = &mut host.cx;
        cx.state.phase = Phase::Loading;
        if servers > 0 && cx.settings.has_log() {
            cx.driver.recount_servers();
        }
        let bootstrap_ms = match cx.link {
            // Connecting to a bucket has loaded the database.
            ClusterLink::Bucket(_) => return,
            // The replica can start only once, and the next request must be able to try again.
            _ if cx.settings.is_on_demand() => {
                let bootstrap_ms = cx.settings.bootstrap_ms(servers, BootstrapFallback::SharedStore);
                return self.start_after_load(host, bootstrap_ms);
            }
            ClusterLink::Solo(_) => 0,
            ClusterLink::Remote(_) | ClusterLink::Native(_) => {
                cx.settings.bootstrap_ms(servers, BootstrapFallback::None)
            }
        };
        // The replica starts before the load, so that it can announce the load to its peers.
        match cx.start_replica(bootstrap_ms) {
            Ok(()) => host.storage.request_load(cx.clock.steady()),
            Err(reason) => cx.fail(FailureKind::Config, reason),
        }
    }

    /// Reads the checkpoint, and starts the replica only if that succeeds.
    fn start_after_load(&mut self, host: &mut Host, bootstrap_ms: u32) {
        (host.cx.state.phase, self.pending_start) = (Phase::Loading, Some(bootstrap_ms));
        host.storage.request_load(host.cx.clock.steady());
    }

    pub fn fail_connection(&mut self, host: &mut Host, reason: String, is_transient: bool) {
        if is_transient && host.storage.is_enabled() && !host.cx.state.is_leaving {
            host.note_unlinked(reason);
            self.start_after_load(host, host.cx.settings.config.bootstrap_ms);
        } else if host.cx.settings.is_on_demand() {
            abandon(host, &format!("cannot connect to the broker: {reason}"));
        } else {
            self.retry_or_stop(host, reason, is_transient);
        }
    }

    fn retry_or_stop(&mut self, host: &mut Host, reason: String, is_transient: bool) {
        let cx = &mut host.cx;
        if !is_transient || !cx.settings.values.switch(&table::RETRY_START) || cx.state.is_leaving {
            return cx.fail(if is_transient { FailureKind::Unreachable } else { FailureKind::Rejected }, reason);
        }
        cx.record_link_error(reason);
        self.retry_at = Some(cx.clock.steady() + self.backoff.pause(cx.clock.jitter()));
        host.fail_open_requests();
    }

    /// Merges the stored state, at the start or after the replica has discarded its own.
    pub fn finish_load(&mut self, host: &mut Host, loaded: Result<LoadedValues, String>) {
        let pending_start = self.pending_start.take();
        let (is_resident, cx) = (!host.cx.settings.is_on_demand(), &mut host.cx);
        let is_empty = loaded.as_ref().is_ok_and(|it| it.chunks().next().is_none() && it.broken.is_empty());
        let is_damaged = loaded.as_ref().is_ok_and(|it| !it.broken.is_empty());
        if is_resident && (is_empty || is_damaged) && pending_start.is_some() {
            // The store has nothing to serve without the broker.
            cx.state.phase = Phase::Connecting;
            host.storage.abandon_load();
            let reason = cx.link_error.clone().unwrap_or_default();
            return self.retry_or_stop(host, reason, true);
        }
        if cx.settings.directory().is_some() && !is_empty && cx.settings.has_log() {
            cx.driver.doubt_log();
        }
        let is_unread = loaded.is_err();
        match host.storage.finish_load(cx, loaded, pending_start) {
            Ok(()) => {}
            Err(reason) if !is_resident && is_unread && pending_start.is_some() => abandon(host, &reason),
            Err(reason) => cx.fail(FailureKind::Data, reason),
        }
    }
}

/// Abandons an instance's start before the replica exists. The next request tries again.
fn abandon(Host { cx, storage, open }: &mut Host, reason: &str) {
    cx.log("error", reason);
    cx.link.remote().into_iter().for_each(|link| link.abort());
    (cx.state.phase, cx.link_error) = (Phase::Idle, None);
    cx.driver = mode::new_driver(&cx.settings, &cx.clock);
    *storage = Storage::on_demand(cx);
    open.fail_all(cx, reason);
}
