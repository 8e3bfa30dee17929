//! The timers of a running instance that the platform may drop at any time.

use std::time::Duration;

use dayfly_common::settings::table;
use dayfly_common::short::has_urgent_work;

use crate::host::Host;
use crate::webhooks;

/// How long an idle replica keeps trying to send its writes. They are in the store already.
const SEND_MAX: Duration = Duration::from_secs(5);
/// How long unfinished work can keep an idle replica awake: enough for two webhook calls.
const WORK_MAX: Duration = Duration::from_secs(30);
/// How often an idle replica checks whether that work has finished.
const WORK_CHECK: Duration = Duration::from_millis(50);

#[derive(Default)]
pub struct OnDemandInstance {
    idle: Option<IdleTimer>,
}

#[derive(Clone, Copy)]
struct IdleTimer {
    leaves_at: Duration,
    /// When the replica leaves despite unfinished work.
    at_latest: Duration,
}

impl OnDemandInstance {
    /// `is_unused` is whether the replica is running without a request.
    pub fn due(&self, is_unused: bool) -> Option<Duration> {
        self.idle.filter(|_| is_unused).map(|idle| idle.leaves_at)
    }

    /// Begins to leave the cluster if the replica is idle, and returns whether it has.
    pub fn advance(&mut self, host: &mut Host, is_unused: bool) -> bool {
        let now = host.cx.clock.now();
        let Some(idle) = self.idle.take_if(|idle| is_unused && idle.leaves_at <= now.steady) else { return false };
        let stays = now.steady < idle.at_latest && has_unfinished_work(host);
        if stays {
            self.idle = Some(IdleTimer { leaves_at: now.steady + WORK_CHECK, ..idle });
        } else {
            host.cx.driver.leave(SEND_MAX, now);
        }
        !stays
    }

    pub fn restart_idle_timer(&mut self, Host { cx, storage, .. }: &Host) {
        let Some(idle_ms) = cx.settings.values.number_given(&table::IDLE_MS) else { return };
        // Requests that arrive during a standby reach the instance only afterwards.
        let standby = storage.standby_left(cx.clock.steady()).map_or(Duration::ZERO, |it| it + WORK_CHECK);
        let leaves_at = cx.clock.steady() + Duration::from_millis(idle_ms).max(standby);
        self.idle = Some(IdleTimer { leaves_at, at_latest: leaves_at + WORK_MAX });
    }
}

fn has_unfinished_work(Host { cx, storage, .. }: &mut Host) -> bool {
    webhooks::is_calling(cx)
        || cx.driver.is_compacting()
        || storage.is_compacting()
        || (!cx.driver.is_quiet() && has_urgent_work(&cx.status()))
}

/// An instance has no caller that could get the error of its shutdown.
pub fn warn_of_unsent_writes(Host { cx, storage, .. }: &mut Host) {
    if let unsent @ 1.. = cx.driver.unsent_writes() {
        let saved = if storage.is_enabled() { "are saved but " } else { "" };
        cx.log("warn", format!("{unsent} writes {saved}have not been sent to the broker"));
    }
}
