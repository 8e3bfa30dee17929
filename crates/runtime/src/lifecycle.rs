//! Runs the replica once it has loaded, and suspends or stops it when the host asks for that.

pub mod on_demand;
pub mod startup;

use std::mem::take;
use std::time::Duration;

use dayfly_common::settings::table;
use dayfly_common::short;
use dayfly_driver::SETTLE_MAX;

use crate::context::{Context, Phase};
use crate::failure::{Failure, FailureKind};
use crate::host::Host;
use crate::storage::SaveRequest;
use crate::wit::Command;

#[derive(Default)]
pub struct Lifecycle {
    /// The timeout of a `leave` that waits for earlier requests.
    leave_timeout: Option<Duration>,
    /// The timeout of an unfinished `suspend`, which is repeated if a request interrupts it.
    suspend_timeout: Option<Duration>,
    /// Whether the host waits for `suspended`.
    awaits_suspension: bool,
    /// The time until which `started` waits for the broker to confirm the replica's announcement.
    start_deadline: Option<Duration>,
}

impl Lifecycle {
    pub fn begin_invocation(&mut self, cx: &mut Context, remaining_ms: u64) {
        cx.state.invocation_until_ms = Some(cx.clock.wall_ms() + remaining_ms);
        (cx.state.is_finishing, self.suspend_timeout) = (false, None);
        if cx.driver.is_short() && cx.state.phase == Phase::Running && !cx.state.is_leaving {
            cx.grant();
        }
    }

    pub fn end_invocation(&mut self, cx: &mut Context) {
        cx.state.invocation_until_ms = None;
        if cx.driver.is_short() {
            (cx.state.is_finishing, self.awaits_suspension) = (true, true);
        } else {
            cx.commands.push(Command::Suspended(0));
        }
    }

    pub fn suspend(&mut self, timeout: Duration) {
        (self.awaits_suspension, self.suspend_timeout) = (true, Some(timeout));
    }

    pub fn leave(&mut self, Host { cx, open, .. }: &mut Host, timeout: Duration) {
        if cx.state.phase == Phase::Connecting && open.is_empty() {
            cx.stop();
        }
        if !std::mem::replace(&mut cx.state.is_leaving, true) {
            self.leave_timeout = Some(timeout);
        }
    }

    /// Takes the next step of a start, suspension or shutdown. Returns whether there was one. The
    /// start `began` at the given time, and the others wait while the replica `has_unserved`
    /// requests.
    pub fn advance(&mut self, host: &mut Host, began: Duration, has_unserved: bool) -> bool {
        let can_run_tasks = host.can_run_tasks();
        let cx = &mut host.cx;
        match cx.state.phase {
            Phase::Loading if !host.storage.blocks_driver() => self.begin_running(cx, began),
            Phase::Connecting if cx.is_retrying_start() && take(&mut self.awaits_suspension) => {
                cx.commands.push(Command::Suspended(0));
            }
            Phase::Running if can_run_tasks => {
                self.report_progress(cx, began);
                return !has_unserved && self.advance_running(host);
            }
            Phase::Closing if !cx.link.is_closing() => {
                cx.state.phase = Phase::Stopped;
                cx.commands.push(Command::Stopped(cx.state.failure.as_ref().map(Failure::to_string)));
            }
            _ => return false,
        }
        true
    }

    fn begin_running(&mut self, cx: &mut Context, began: Duration) {
        cx.state.phase = Phase::Running;
        if cx.driver.is_short() {
            cx.grant()
        } else {
            cx.driver.begin(cx.clock.now())
        }
        // The first request of an instance has been waiting since the start began.
        cx.await_bootstrap(if cx.settings.is_on_demand() { began } else { cx.clock.steady() });
        self.start_deadline = Some(cx.clock.steady() + SETTLE_MAX);
    }

    fn report_progress(&mut self, Context { driver, clock, commands, state, .. }: &mut Context, began: Duration) {
        // A peer that stops after `started` must know that this replica needs its data.
        let is_announced = driver.is_complete() || (!driver.is_waking() && driver.unsettled() == 0);
        let cannot_wait = driver.is_short() || driver.is_unreachable(clock.now());
        if self.start_deadline.take_if(|at| is_announced || cannot_wait || *at <= clock.steady()).is_some() {
            commands.push(Command::Started);
        }
        if driver.is_complete() && state.bootstrap_time.is_none() {
            state.bootstrap_time = Some(clock.steady() - began);
            commands.push(Command::Ready);
        }
    }

    fn advance_running(&mut self, host: &mut Host) -> bool {
        let (now, cx) = (host.cx.clock.now(), &mut host.cx);
        let is_active = !cx.driver.is_frozen() && !cx.driver.is_draining();
        if let Some(timeout) = self.leave_timeout.take() {
            // The process may be killed while it waits for its peers or the broker.
            host.storage.request_save(SaveRequest::Periodic);
            match cx.settings.values.switch(&table::KEEP) {
                true => cx.driver.suspend(timeout, now),
                false => cx.driver.hand_over(timeout, now),
            }
        } else if let Some(timeout) = self.suspend_timeout.filter(|_| is_active) {
            cx.driver.suspend(timeout, now);
        } else if take(&mut cx.state.is_finishing) {
            let status = cx.driver.is_awake().then(|| cx.status());
            short::finish_invocation(&mut cx.driver, status.as_ref(), now);
        } else if !cx.driver.is_frozen() || cx.driver.due(now).is_some() || cx.link.is_closing() {
            return false;
        } else if take(&mut self.awaits_suspension) {
            self.suspend_timeout = None;
            cx.commands.push(Command::Suspended(u32::try_from(cx.driver.unsent_writes()).unwrap_or(u32::MAX)));
        } else if cx.state.is_leaving {
            match shutdown_error(host) {
                Some(reason) => host.cx.fail(FailureKind::Shutdown, reason),
                None => host.cx.stop(),
            }
        } else {
            return false;
        }
        true
    }
}

fn shutdown_error(Host { cx, storage, .. }: &Host) -> Option<String> {
    let unsent = cx.driver.unsent_writes();
    let writes = format!("the broker did not confirm {unsent} of this replica's writes");
    match cx.deltas.error() {
        Some(reason) if unsent == 0 => Some(format!("the final save failed: {reason}")),
        Some(reason) => Some(format!("{writes}, and saving them failed: {reason}")),
        None if cx.driver.stranded_peers() > 0 && !storage.is_enabled() => {
            Some("a peer had not copied this replica's data yet, and no running replica has all of it".to_owned())
        }
        None if unsent == 0 => None,
        None if storage.is_enabled() => Some(format!("{writes}; restart with the same data to send them")),
        None => Some(format!("{writes}, so they may be lost")),
    }
}
