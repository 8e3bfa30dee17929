//! The event loop of `dayfly keep`, which keeps serverless replicas awake. Sends the wake requests
//! that the planner schedules, and handles responses, signals and commands from stdin.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use crate::pricing::{LambdaBill, MONTH_S, Prices};
use serde_json::json;

use super::environment::{KeeperEnvironment, KeeperEvent};
use super::planner::{AwakeReport, Planner, Wake, WakePolicy};
use super::reporter::KeeperReporter;
use super::response::{WakeEvent, WakeFailure, WakeFailureKind, WakeResult};
use super::status::{KeeperStatus, TargetStatus};
use super::target::{REPLICAS_MAX, TargetSpec, WakeTarget};
use crate::client::Failure;
use crate::client::text::{excerpt, printable};

const SLEEP_MAX: Duration = Duration::from_secs(3_600);
/// How often to repeat the warning that no replica with a full copy of the data is awake.
const AT_RISK_WARNING_INTERVAL: Duration = Duration::from_secs(10);

pub struct KeeperOptions {
    pub policy: WakePolicy,
    pub memory_mib: u32,
    pub prices: Prices,
    pub run_duration: Option<Duration>,
    /// RNG seed for backoff jitter.
    pub seed: u64,
}

struct TargetState {
    target: WakeTarget,
    bill: LambdaBill,
    responded: bool,
    failure: Option<WakeFailure>,
}

pub struct RemoteKeeper<E> {
    options: KeeperOptions,
    environment: E,
    planner: Planner,
    targets: Vec<TargetState>,
    /// The target index and start time of each wake request that is pending or still streaming, by
    /// request id.
    calls: BTreeMap<u64, (usize, Duration)>,
    reporter: KeeperReporter,
    shutting_down: bool,
    /// When the "data at risk" warning was last printed, or `None` if the data is not at risk.
    last_at_risk_warning: Option<Duration>,
    was_ever_complete: bool,
    warned_clock_skew: bool,
}

impl<E: KeeperEnvironment> RemoteKeeper<E> {
    pub fn new(options: KeeperOptions, environment: E, specs: Vec<TargetSpec>, reporter: KeeperReporter) -> Self {
        let planner = Planner::new(options.policy, options.seed);
        let mut keeper = Self {
            options,
            environment,
            planner,
            targets: Vec::new(),
            calls: BTreeMap::new(),
            reporter,
            shutting_down: false,
            last_at_risk_warning: None,
            was_ever_complete: false,
            warned_clock_skew: false,
        };
        for spec in specs {
            keeper.set_target(spec);
        }
        keeper
    }

    fn set_target(&mut self, spec: TargetSpec) {
        match self.targets.iter().position(|state| state.target == spec.target) {
            Some(index) => self.planner.set_wanted(index, spec.wanted),
            None => {
                self.planner.add(spec.wanted);
                self.targets.push(TargetState {
                    target: spec.target,
                    bill: LambdaBill::default(),
                    responded: false,
                    failure: None,
                });
            }
        }
    }

    /// Runs until a signal arrives or the `--for` duration elapses. Fails if no target ever
    /// responded successfully.
    pub fn keep(mut self) -> anyhow::Result<()> {
        loop {
            let now = self.environment.elapsed();
            if !self.shutting_down && self.options.run_duration.is_some_and(|run_duration| now >= run_duration) {
                self.begin_shutdown("the --for duration has elapsed")?;
            }
            for state in &mut self.targets {
                state.bill.settle(now);
            }
            if !self.shutting_down {
                for wake in self.planner.due(now) {
                    self.begin(wake, now)?;
                }
            } else if self.planner.waking() == 0 {
                break;
            }
            self.warn_if_at_risk(now)?;
            if now >= self.reporter.next() {
                let status = self.status(now);
                self.reporter.show(now, &status, false)?;
            }
            if let Some(event) = self.environment.next_event(self.pause(now)) {
                self.handle_event(event)?;
            }
        }
        self.end()
    }

    fn pause(&self, now: Duration) -> Duration {
        let plan = if self.shutting_down { None } else { self.planner.next(now) };
        let run_duration = self.options.run_duration.filter(|_| !self.shutting_down);
        let next_warning = self.last_at_risk_warning.map(|since| since + AT_RISK_WARNING_INTERVAL);
        let next = [plan, run_duration, next_warning, Some(self.reporter.next())].into_iter().flatten().min();
        next.map_or(SLEEP_MAX, |next| next.saturating_sub(now)).min(SLEEP_MAX)
    }

    fn begin(&mut self, wake: Wake, now: Duration) -> io::Result<()> {
        let state = &mut self.targets[wake.target];
        state.bill.begun(wake.id, now);
        self.calls.insert(wake.id, (wake.target, now));
        self.environment.send_wake(wake.id, &state.target)
    }

    fn handle_event(&mut self, event: KeeperEvent) -> anyhow::Result<()> {
        let now = self.environment.elapsed();
        match event {
            KeeperEvent::Outcome { id, outcome } => {
                let Some((target, begun)) = self.calls.get(&id).copied() else { return Ok(()) };
                match outcome {
                    WakeEvent::Responded(response) => self.responded(id, target, begun, now, &response)?,
                    WakeEvent::Failed(failure) => self.failed(id, target, now, failure)?,
                    WakeEvent::Ended => {
                        self.planner.ended(id, now);
                        self.targets[target].bill.ended(id, now);
                        self.calls.remove(&id);
                    }
                }
            }
            KeeperEvent::Line(line) => self.handle_command(&line)?,
            // A second signal during shutdown exits immediately.
            KeeperEvent::Signal if self.shutting_down => std::process::exit(130),
            KeeperEvent::Signal => self.begin_shutdown("received a signal")?,
        }
        Ok(())
    }

    fn responded(
        &mut self,
        id: u64,
        target: usize,
        begun: Duration,
        now: Duration,
        response: &WakeResult,
    ) -> io::Result<()> {
        let until = self.until(begun, now, response)?;
        // Do not pass the response's bootstrap duration (`filled_ms`) to the planner: a replica
        // that resumes after a freeze still reports how long its original bootstrap took.
        let handed_over =
            self.planner.responded(id, now, AwakeReport { until, complete: response.complete, bootstrap_time: None });
        let state = &mut self.targets[target];
        state.bill.responded(id, until);
        state.responded = true;
        state.failure = None;
        // A streamed request stays in `calls` until its `Ended` event arrives.
        if !response.is_streamed {
            self.calls.remove(&id);
        }
        let took_ms = (now - begun).as_millis() as u64;
        let object = json!({
            "event": "woken",
            "target": state.target.to_string(),
            "replica": response.replica,
            "complete": response.complete,
            "answered_ms": took_ms,
            "filled_ms": response.filled_ms,
            "awake_ms": until.saturating_sub(now).as_millis() as u64,
            "handed_on": handed_over,
            "root": response.root,
        });
        if response.complete {
            return self.reporter.report_event(false, None, &object);
        }
        let text = format!(
            "{} of {} had not finished bootstrapping after {:.1} s; if this keeps happening, increase --seconds",
            printable(&response.replica),
            state.target,
            took_ms as f64 / 1_000.0
        );
        self.reporter.report_event(true, Some(&text), &object)
    }

    /// Returns the time until which a replica will stay awake, relative to the start of `dayfly
    /// keep`.
    ///
    /// This is the earlier of the requested time and the time that the replica reports. A reported
    /// time in the past indicates clock skew, and is ignored with a one-time warning.
    fn until(&mut self, begun: Duration, now: Duration, response: &WakeResult) -> io::Result<Duration> {
        let requested_end = begun + self.options.policy.awake;
        let Some(reported_ms) = response.awake_until else { return Ok(requested_end) };
        let now_ms = self.environment.unix_ms();
        if reported_ms > now_ms {
            return Ok(requested_end.min(now + Duration::from_millis(reported_ms - now_ms)));
        }
        if !self.warned_clock_skew {
            self.warned_clock_skew = true;
            let text = format!(
                "{} reports that its awake period ended {:.1} s ago: its clock differs from this machine's",
                printable(&response.replica),
                (now_ms - reported_ms) as f64 / 1_000.0
            );
            self.reporter.report_event(true, Some(&text), &json!({ "event": "note", "message": text }))?;
        }
        Ok(requested_end)
    }

    fn failed(&mut self, id: u64, target: usize, now: Duration, failure: WakeFailure) -> anyhow::Result<()> {
        let again = self.planner.failed(id, now, failure.retry_after);
        self.calls.remove(&id);
        let state = &mut self.targets[target];
        if failure.kind == WakeFailureKind::Throttled {
            state.bill.throttled += 1;
        } else {
            state.bill.failed += 1;
        }
        if failure.kind.is_billed() {
            state.bill.ended(id, now)
        } else {
            state.bill.rejected(id)
        }
        let retry_ms = again.saturating_sub(now).as_millis() as u64;
        let object = json!({
            "event": "failed",
            "target": state.target.to_string(),
            "kind": failure.kind.to_string(),
            "message": failure.message,
            "retry_ms": retry_ms,
        });
        let retry =
            if self.shutting_down { String::new() } else { format!("; retrying in {:.1} s", retry_ms as f64 / 1e3) };
        let message = failure.message.clone();
        let text = format!("{}: {message}{retry}", state.target);
        state.failure = Some(failure);
        // Give up if every target has a permanent error and none has ever responded successfully.
        let is_permanently_failing = |state: &TargetState| {
            !state.responded && state.failure.as_ref().is_some_and(|t| t.kind == WakeFailureKind::Rejected)
        };
        if self.targets.iter().all(is_permanently_failing) {
            self.reporter.report_event(true, None, &object)?;
            return Err(Failure::Denied(message).into());
        }
        self.reporter.report_event(true, Some(&text), &object)?;
        Ok(())
    }

    /// Handles a `TARGET=N` command from stdin, which changes a replica count or adds a target.
    fn handle_command(&mut self, line: &str) -> io::Result<()> {
        if line.trim().is_empty() {
            return Ok(());
        }
        let spec = line.trim().parse::<TargetSpec>().and_then(|spec| {
            let index = self.targets.iter().position(|state| state.target == spec.target);
            let before = index.map_or(0, |index| self.planner.view(index, Duration::ZERO).wanted);
            if self.planner.wanted() - before + spec.wanted > REPLICAS_MAX {
                return Err(format!("the total number of replicas cannot exceed {REPLICAS_MAX}"));
            }
            Ok(spec)
        });
        match spec {
            Ok(spec) => {
                let text = format!("{}: replica count set to {}", spec.target, spec.wanted);
                let object = json!({ "event": "wanted", "target": spec.target.to_string(), "wanted": spec.wanted });
                self.set_target(spec);
                self.reporter.report_event(false, Some(&text), &object)
            }
            Err(reason) => {
                let text = format!("{}: {reason}", excerpt(line, 100));
                self.reporter.report_event(true, Some(&text), &json!({ "event": "note", "message": text }))
            }
        }
    }

    /// Warns periodically while no replica with a full copy of the data is awake, and reports when
    /// one is awake again.
    fn warn_if_at_risk(&mut self, now: Duration) -> io::Result<()> {
        let has_complete_replica = self.planner.has_complete_replica(now);
        if has_complete_replica {
            self.was_ever_complete = true;
            if self.last_at_risk_warning.take().is_some() {
                let text = "a complete replica is awake again; data that was not in a checkpoint or the broker log may \
                     have been lost";
                self.reporter.report_event(true, Some(text), &json!({ "event": "held" }))?;
            }
        } else if self.was_ever_complete
            && !self.shutting_down
            && self.last_at_risk_warning.is_none_or(|since| now >= since + AT_RISK_WARNING_INTERVAL)
        {
            self.last_at_risk_warning = Some(now);
            let text = "DATA AT RISK: no complete replica is awake. The data may still be recovered from a frozen \
                 replica that is thawed in time, or from the broker log";
            self.reporter.report_event(true, Some(text), &json!({ "event": "nobody_holds" }))?;
        }
        Ok(())
    }

    fn begin_shutdown(&mut self, why: &str) -> io::Result<()> {
        self.shutting_down = true;
        let waking = self.planner.waking();
        let waiting = || format!("; waiting for {waking} pending wake requests (Ctrl-C exits immediately)");
        let wait = if waking == 0 { String::new() } else { waiting() };
        let text = format!(
            "{why}: no more wake requests will be sent; replicas stay awake for the time already \
             requested{wait}"
        );
        self.reporter.report_event(true, Some(&text), &json!({ "event": "ending", "waking": waking }))
    }

    fn end(mut self) -> anyhow::Result<()> {
        let now = self.environment.elapsed();
        let status = self.status(now);
        self.reporter.show(now, &status, true)?;
        let awake: usize = status.rows.iter().map(|row| row.view.awake).sum();
        let text =
            format!("dayfly: stopped; {awake} replicas stay awake for up to {} s", self.options.policy.awake.as_secs());
        self.reporter.report_event(false, Some(&text), &json!({ "event": "ended", "awake": awake }))?;
        match self.targets.iter().find_map(|state| Some((state, state.failure.as_ref()?))) {
            Some((state, failure)) if !self.targets.iter().any(|state| state.responded) => {
                Err(Failure::NoResponse { url: state.target.to_string(), reason: failure.message.clone() }.into())
            }
            _ => Ok(()),
        }
    }

    /// Returns the current status of all targets, with monthly usage extrapolated from the elapsed
    /// time.
    ///
    /// All replicas are woken at once at startup, so extrapolating from the first seconds would
    /// overestimate the request rate. For that rate, the elapsed time is therefore rounded up to at
    /// least the interval at which each replica is replaced.
    fn status(&self, now: Duration) -> KeeperStatus {
        let overlap = self.planner.overlap();
        let round_s = (self.options.policy.awake - overlap).as_secs_f64();
        let elapsed_s = now.as_secs_f64();
        let row = |(index, state): (usize, &TargetState)| {
            let used = state.bill.used(now, self.options.memory_mib);
            let mut month = used.times(MONTH_S / elapsed_s.max(1.0));
            month.requests = used.requests * MONTH_S / elapsed_s.max(round_s);
            TargetStatus {
                target: state.target.to_string(),
                view: self.planner.view(index, now),
                invocations: state.bill.invocations,
                throttled: state.bill.throttled,
                failed: state.bill.failed,
                used,
                month,
                billed: state.target.is_billed(),
            }
        };
        KeeperStatus {
            second: now.as_secs(),
            rows: self.targets.iter().enumerate().map(row).collect(),
            overlap_ms: overlap.as_millis() as u64,
            has_complete_replica: self.planner.has_complete_replica(now),
            was_ever_complete: self.was_ever_complete,
            prices: self.options.prices,
        }
    }
}

#[cfg(test)]
mod tests;
