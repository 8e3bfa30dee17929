//! The keeper's event loop. Drives the planner in real time, sends the wake requests that it
//! schedules, and handles responses, signals and commands from stdin.

use std::collections::BTreeMap;
use std::io::{self, BufRead};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::{Duration, Instant};

use crate::pricing::{Bill, MONTH_S, Prices};
use dayfly_host::clock::system_now_ms;
use serde_json::json;

use super::answer::{Answer, Kind, Outcome, Trouble};
use super::call::Caller;
use super::planner::{Awake, Planner, Policy, Wake};
use super::reporter::Reporter;
use super::standing::{Row, Standing};
use super::target::{REPLICAS_MAX, Target, Wish};
use crate::client::Failure;
use crate::client::text::{excerpt, printable};

/// Stack size of a wake thread. Kept small because there is one thread per pending request.
const STACK_BYTES: usize = 512 * 1_024;
const SLEEP_MAX: Duration = Duration::from_secs(3_600);
/// How often to repeat the warning that no complete replica is awake.
const NOBODY_EVERY: Duration = Duration::from_secs(10);

pub enum KeeperEvent {
    Outcome { id: u64, outcome: Outcome },
    Line(String),
    Signal,
}

pub struct Orders {
    pub policy: Policy,
    pub memory_mib: u32,
    pub prices: Prices,
    pub lasts: Option<Duration>,
    /// RNG seed for backoff jitter.
    pub seed: u64,
}

struct Held {
    target: Target,
    lingers: Arc<AtomicBool>,
    bill: Bill,
    answered: bool,
    trouble: Option<Trouble>,
}

pub struct Keeper {
    orders: Orders,
    caller: Caller,
    planner: Planner,
    held: Vec<Held>,
    /// The target index and start time of each wake request that is pending or still streaming, by
    /// request id.
    calls: BTreeMap<u64, (usize, Duration)>,
    reporter: Reporter,
    began: Instant,
    ending: bool,
    /// When the "data at risk" warning was last printed, or `None` if the data is not at risk.
    nobody_since: Option<Duration>,
    ever_held: bool,
    clock_told: bool,
}

impl Keeper {
    pub fn new(orders: Orders, caller: Caller, wishes: Vec<Wish>, reporter: Reporter) -> Self {
        let planner = Planner::new(orders.policy, orders.seed);
        let mut keeper = Self {
            orders,
            caller,
            planner,
            held: Vec::new(),
            calls: BTreeMap::new(),
            reporter,
            began: Instant::now(),
            ending: false,
            nobody_since: None,
            ever_held: false,
            clock_told: false,
        };
        for wish in wishes {
            keeper.want(wish);
        }
        keeper
    }

    fn want(&mut self, wish: Wish) {
        match self.held.iter().position(|held| held.target == wish.target) {
            Some(place) => self.planner.want(place, wish.wanted),
            None => {
                self.planner.add(wish.wanted);
                self.held.push(Held {
                    target: wish.target,
                    lingers: Arc::default(),
                    bill: Bill::default(),
                    answered: false,
                    trouble: None,
                });
            }
        }
    }

    /// Runs until a signal arrives or the `--for` duration elapses. Fails if no target ever
    /// responded successfully.
    pub fn keep(mut self, tell: &Sender<KeeperEvent>, told: &Receiver<KeeperEvent>) -> anyhow::Result<()> {
        loop {
            let now = self.began.elapsed();
            if !self.ending && self.orders.lasts.is_some_and(|lasts| now >= lasts) {
                self.begin_end("the --for duration has elapsed")?;
            }
            for held in &mut self.held {
                held.bill.settle(now);
            }
            if !self.ending {
                for wake in self.planner.due(now) {
                    self.begin(wake, now, tell)?;
                }
            } else if self.planner.waking() == 0 {
                break;
            }
            self.watch(now)?;
            if now >= self.reporter.next() {
                let standing = self.standing(now);
                self.reporter.show(now, &standing, false)?;
            }
            match told.recv_timeout(self.pause(now)) {
                Ok(event) => self.hear(event)?,
                Err(RecvTimeoutError::Timeout) => {}
                Err(RecvTimeoutError::Disconnected) => unreachable!("this function has a sender"),
            }
        }
        self.end()
    }

    fn pause(&self, now: Duration) -> Duration {
        let plan = if self.ending { None } else { self.planner.next(now) };
        let lasts = self.orders.lasts.filter(|_| !self.ending);
        let nobody = self.nobody_since.map(|since| since + NOBODY_EVERY);
        let next = [plan, lasts, nobody, Some(self.reporter.next())].into_iter().flatten().min();
        next.map_or(SLEEP_MAX, |next| next.saturating_sub(now)).min(SLEEP_MAX)
    }

    fn begin(&mut self, wake: Wake, now: Duration, tell: &Sender<KeeperEvent>) -> io::Result<()> {
        let held = &mut self.held[wake.target];
        held.bill.begun(wake.id, now);
        self.calls.insert(wake.id, (wake.target, now));
        let (caller, target, lingers) = (self.caller.clone(), held.target.clone(), Arc::clone(&held.lingers));
        let tell = tell.clone();
        thread::Builder::new().name("wake".to_owned()).stack_size(STACK_BYTES).spawn(move || {
            caller.wake(&target, &lingers, |outcome| {
                // Sending fails only if the keeper has already stopped.
                let _ = tell.send(KeeperEvent::Outcome { id: wake.id, outcome });
            });
        })?;
        Ok(())
    }

    fn hear(&mut self, event: KeeperEvent) -> anyhow::Result<()> {
        let now = self.began.elapsed();
        match event {
            KeeperEvent::Outcome { id, outcome } => {
                let Some((target, begun)) = self.calls.get(&id).copied() else { return Ok(()) };
                match outcome {
                    Outcome::Answered(answer) => self.answered(id, target, begun, now, &answer)?,
                    Outcome::Failed(trouble) => self.failed(id, target, now, trouble)?,
                    Outcome::Ended => {
                        self.planner.ended(id, now);
                        self.held[target].bill.ended(id, now);
                        self.calls.remove(&id);
                    }
                }
            }
            KeeperEvent::Line(line) => self.obey(&line)?,
            // A second signal during shutdown exits immediately.
            KeeperEvent::Signal if self.ending => std::process::exit(130),
            KeeperEvent::Signal => self.begin_end("received a signal")?,
        }
        Ok(())
    }

    fn answered(&mut self, id: u64, target: usize, begun: Duration, now: Duration, answer: &Answer) -> io::Result<()> {
        let until = self.until(begun, now, answer)?;
        // Ignore the reported `filled_ms`: a thawed replica still reports the duration of its
        // original bootstrap.
        let handed_on = self.planner.answered(id, now, Awake { until, complete: answer.complete, filled: None });
        let held = &mut self.held[target];
        held.bill.answered(id, until);
        held.answered = true;
        held.trouble = None;
        if !held.lingers.load(std::sync::atomic::Ordering::Relaxed) && self.calls.contains_key(&id) {
            // Only a linger request is tracked further, until its `Ended` event arrives.
            self.calls.remove(&id);
        }
        let took_ms = (now - begun).as_millis() as u64;
        let object = json!({
            "event": "woken",
            "target": held.target.to_string(),
            "replica": answer.replica,
            "complete": answer.complete,
            "answered_ms": took_ms,
            "filled_ms": answer.filled_ms,
            "awake_ms": until.saturating_sub(now).as_millis() as u64,
            "handed_on": handed_on,
            "root": answer.root,
        });
        if answer.complete {
            return self.reporter.say(false, None, &object);
        }
        let text = format!(
            "{} of {} had not finished bootstrapping after {:.1} s; if this keeps happening, increase --seconds",
            printable(&answer.replica),
            held.target,
            took_ms as f64 / 1_000.0
        );
        self.reporter.say(true, Some(&text), &object)
    }

    /// Returns the end of a replica's awake period, relative to the keeper's start.
    ///
    /// This is the earlier of the requested end and the end that the replica reports. A reported
    /// end in the past indicates clock skew, and is ignored with a one-time warning.
    fn until(&mut self, begun: Duration, now: Duration, answer: &Answer) -> io::Result<Duration> {
        let asked = begun + self.orders.policy.awake;
        let Some(told_ms) = answer.awake_until else { return Ok(asked) };
        let now_ms = system_now_ms();
        if told_ms > now_ms {
            return Ok(asked.min(now + Duration::from_millis(told_ms - now_ms)));
        }
        if !self.clock_told {
            self.clock_told = true;
            let text = format!(
                "{} reports that its awake period ended {:.1} s ago: its clock differs from this machine's",
                printable(&answer.replica),
                (now_ms - told_ms) as f64 / 1_000.0
            );
            self.reporter.say(true, Some(&text), &json!({ "event": "note", "message": text }))?;
        }
        Ok(asked)
    }

    fn failed(&mut self, id: u64, target: usize, now: Duration, trouble: Trouble) -> anyhow::Result<()> {
        let again = self.planner.failed(id, now, trouble.retry_after);
        self.calls.remove(&id);
        let held = &mut self.held[target];
        if trouble.kind == Kind::Throttled {
            held.bill.throttled += 1;
        } else {
            held.bill.failed += 1;
        }
        if trouble.kind.is_billed() {
            held.bill.ended(id, now)
        } else {
            held.bill.refused(id)
        }
        let retry_ms = again.saturating_sub(now).as_millis() as u64;
        let object = json!({
            "event": "failed",
            "target": held.target.to_string(),
            "kind": trouble.kind.to_string(),
            "message": trouble.message,
            "retry_ms": retry_ms,
        });
        let retry = if self.ending { String::new() } else { format!("; retrying in {:.1} s", retry_ms as f64 / 1e3) };
        let message = trouble.message.clone();
        let text = format!("{}: {message}{retry}", held.target);
        held.trouble = Some(trouble);
        // Give up if every target has a permanent error and none has ever responded successfully.
        let hopeless = |held: &Held| !held.answered && held.trouble.as_ref().is_some_and(|t| t.kind == Kind::Refused);
        if self.held.iter().all(hopeless) {
            self.reporter.say(true, None, &object)?;
            return Err(Failure::Denied(message).into());
        }
        self.reporter.say(true, Some(&text), &object)?;
        Ok(())
    }

    /// Handles a `TARGET=N` command from stdin, which changes a replica count or adds a target.
    fn obey(&mut self, line: &str) -> io::Result<()> {
        if line.trim().is_empty() {
            return Ok(());
        }
        let wish = line.trim().parse::<Wish>().and_then(|wish| {
            let place = self.held.iter().position(|held| held.target == wish.target);
            let before = place.map_or(0, |place| self.planner.view(place, Duration::ZERO).wanted);
            if self.planner.wanted() - before + wish.wanted > REPLICAS_MAX {
                return Err(format!("the total number of replicas cannot exceed {REPLICAS_MAX}"));
            }
            Ok(wish)
        });
        match wish {
            Ok(wish) => {
                let text = format!("{}: replica count set to {}", wish.target, wish.wanted);
                let object = json!({ "event": "wanted", "target": wish.target.to_string(), "wanted": wish.wanted });
                self.want(wish);
                self.reporter.say(false, Some(&text), &object)
            }
            Err(reason) => {
                let text = format!("{}: {reason}", excerpt(line, 100));
                self.reporter.say(true, Some(&text), &json!({ "event": "note", "message": text }))
            }
        }
    }

    /// Warns periodically while no complete replica is awake, and reports when one is awake again.
    fn watch(&mut self, now: Duration) -> io::Result<()> {
        let holds = self.planner.holds(now);
        if holds {
            self.ever_held = true;
            if self.nobody_since.take().is_some() {
                let text = "a complete replica is awake again; data that was not in a checkpoint or the broker log may \
                     have been lost";
                self.reporter.say(true, Some(text), &json!({ "event": "held" }))?;
            }
        } else if self.ever_held && !self.ending && self.nobody_since.is_none_or(|since| now >= since + NOBODY_EVERY) {
            self.nobody_since = Some(now);
            let text = "DATA AT RISK: no complete replica is awake. The data may still be recovered from a frozen \
                 replica that is thawed in time, or from the broker log";
            self.reporter.say(true, Some(text), &json!({ "event": "nobody_holds" }))?;
        }
        Ok(())
    }

    fn begin_end(&mut self, why: &str) -> io::Result<()> {
        self.ending = true;
        let waking = self.planner.waking();
        let waiting = || format!("; waiting for {waking} pending wake requests (Ctrl-C exits immediately)");
        let wait = if waking == 0 { String::new() } else { waiting() };
        let text = format!("{why}: renewals have stopped, and replicas stay awake until their period ends{wait}");
        self.reporter.say(true, Some(&text), &json!({ "event": "ending", "waking": waking }))
    }

    fn end(mut self) -> anyhow::Result<()> {
        let now = self.began.elapsed();
        let standing = self.standing(now);
        self.reporter.show(now, &standing, true)?;
        let awake: usize = standing.rows.iter().map(|row| row.view.awake).sum();
        let text =
            format!("dayfly: stopped; {awake} replicas stay awake for up to {} s", self.orders.policy.awake.as_secs());
        self.reporter.say(false, Some(&text), &json!({ "event": "ended", "awake": awake }))?;
        match self.held.iter().find_map(|held| Some((held, held.trouble.as_ref()?))) {
            Some((held, trouble)) if !self.held.iter().any(|held| held.answered) => {
                Err(Failure::NoAnswer { url: held.target.to_string(), reason: trouble.message.clone() }.into())
            }
            _ => Ok(()),
        }
    }

    /// Returns the current status of all targets, with monthly usage extrapolated from the elapsed
    /// time. During the first renewal interval, requests are extrapolated from a full interval to
    /// avoid overestimating them.
    fn standing(&self, now: Duration) -> Standing {
        let overlap = self.planner.overlap();
        let round_s = (self.orders.policy.awake - overlap).as_secs_f64();
        let elapsed_s = now.as_secs_f64();
        let row = |(place, held): (usize, &Held)| {
            let used = held.bill.used(now, self.orders.memory_mib);
            let mut month = used.times(MONTH_S / elapsed_s.max(1.0));
            month.requests = used.requests * MONTH_S / elapsed_s.max(round_s);
            Row {
                target: held.target.to_string(),
                view: self.planner.view(place, now),
                invocations: held.bill.invocations,
                throttled: held.bill.throttled,
                failed: held.bill.failed,
                used,
                month,
                billed: held.target.is_billed(),
            }
        };
        Standing {
            second: now.as_secs(),
            rows: self.held.iter().enumerate().map(row).collect(),
            overlap_ms: overlap.as_millis() as u64,
            holds: self.planner.holds(now),
            ever_held: self.ever_held,
            prices: self.orders.prices,
        }
    }
}

pub fn listen(tell: Sender<KeeperEvent>) -> io::Result<()> {
    thread::Builder::new().name("input".to_owned()).spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            if tell.send(KeeperEvent::Line(line)).is_err() {
                return;
            }
        }
    })?;
    Ok(())
}
