//! Drives a soak run: starts the load and fault threads, samples resource use, periodically
//! verifies the data, and builds the report.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use super::checkpoint::{clear, compare, components, conclude, settle};
use super::client::{FIRST_GENERATION, OutcomeCounts, SoakClient};
use super::event_log::SoakEventLog;
use super::faults::{FaultGroup, FaultScheduler};
use super::finding::FindingKind;
use super::fleet::Fleet;
use super::report::{CountTable, SoakReport};
use super::sample::{ResourceSample, check_growth};
use super::settings::SoakSettings;
use super::watcher::Watcher;
use crate::rng::SimRng;

/// The polling interval of the main loop and the fault threads.
const POLL: Duration = Duration::from_millis(50);
/// The interval between progress reports.
const PROGRESS_EVERY: Duration = Duration::from_secs(10);
/// The extra delay before a client's next request if its last one was not served.
const UNAVAILABLE_PAUSE: Duration = Duration::from_millis(200);

/// The progress of a running soak test.
#[derive(Clone, Debug)]
pub struct SoakProgress {
    /// The seconds since the run began.
    pub second: u64,
    /// The number of confirmed writes.
    pub confirmed: u64,
    /// The number of writes whose outcome is unknown.
    pub in_doubt: u64,
    /// The number of faults injected.
    pub faults: u64,
    /// The number of times that the data has been verified so far.
    pub checkpoints: u64,
    /// The number of violations detected.
    pub findings: usize,
}

/// Runs the soak test until its duration has passed or `stop` is set, calling `on_progress`
/// periodically.
///
/// # Errors
/// Fails if the cluster cannot be started or reached. Violations are returned in the report
/// instead.
pub fn run(
    settings: &SoakSettings,
    stop: &AtomicBool,
    on_progress: &mut dyn FnMut(&SoakProgress),
) -> Result<SoakReport> {
    let begun = Instant::now();
    let fleet = Fleet::start(settings, SoakEventLog::new(begun))?;
    let sessions = (0..settings.clients).map(|number| Mutex::new(SoakClient::new(number, settings.seed, begun)));
    let run = SoakRun {
        settings,
        begun,
        fleet: &fleet,
        sessions: sessions.collect(),
        watchers: (0..settings.watchers).map(|_| Watcher::default()).collect(),
        faults: FaultGroup::ALL.map(|group| Mutex::new(FaultScheduler::new(group, settings))),
        is_stopping: AtomicBool::new(false),
    };
    thread::scope(|scope| {
        for session in &run.sessions {
            scope.spawn(|| run.load(session));
        }
        for faults in &run.faults {
            scope.spawn(|| run.inject_faults(faults));
        }
        for (number, watcher) in run.watchers.iter().enumerate() {
            let rng = SimRng::new(settings.seed, &format!("watcher {number}"));
            scope.spawn(|| watcher.follow(run.fleet, rng, &run.is_stopping));
        }
        let outcome = run.supervise(stop, on_progress);
        run.is_stopping.store(true, Ordering::Relaxed);
        run.watchers.iter().for_each(Watcher::interrupt);
        outcome
    })
}

struct SoakRun<'a> {
    settings: &'a SoakSettings,
    begun: Instant,
    fleet: &'a Fleet,
    /// The clients, each of which is locked during a request. Data verification takes all these
    /// locks to pause the load.
    sessions: Vec<Mutex<SoakClient>>,
    /// The clients that watch a counter through an event stream. They keep running while the data
    /// is verified.
    watchers: Vec<Watcher>,
    /// The fault schedulers, each of which is locked while it injects a fault. Data verification
    /// takes all these locks to pause fault injection.
    faults: [Mutex<FaultScheduler>; FaultGroup::ALL.len()],
    is_stopping: AtomicBool,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl SoakRun<'_> {
    fn load(&self, session: &Mutex<SoakClient>) {
        loop {
            let mut held = lock(session);
            // Check for the end of the run while holding the lock. Otherwise a client that was
            // blocked during the final verification would go on to read keys that the verification
            // deleted.
            if self.is_stopping.load(Ordering::Relaxed) {
                return;
            }
            let was_served = held.act(self.fleet);
            let pause = held.pause(self.settings.pause);
            drop(held);
            thread::sleep(if was_served { pause } else { pause + UNAVAILABLE_PAUSE });
        }
    }

    fn inject_faults(&self, faults: &Mutex<FaultScheduler>) {
        loop {
            let mut held = lock(faults);
            // Check for the end of the run while holding the lock, so that no fault is injected
            // after the final data verification.
            if self.is_stopping.load(Ordering::Relaxed) {
                return;
            }
            held.step(self.fleet);
            drop(held);
            thread::sleep(POLL);
        }
    }

    fn supervise(&self, stop: &AtomicBool, on_progress: &mut dyn FnMut(&SoakProgress)) -> Result<SoakReport> {
        let settings = self.settings;
        let mut report = SoakReport::new(settings.seed, settings.duration.as_secs());
        let mut rng = SimRng::new(settings.seed, "checkpoints");
        let mut generation = FIRST_GENERATION;
        let until = Instant::now() + settings.duration;
        let mut checkpoint = Instant::now() + settings.checkpoint_every;
        let (mut sample, mut progress) = (Instant::now(), Instant::now() + PROGRESS_EVERY);
        loop {
            let now = Instant::now();
            report.was_ended_early = now < until && stop.load(Ordering::Relaxed);
            if now >= sample {
                // Skip a sample that fails, since the broker may be down.
                report.samples.extend(ResourceSample::take(self.fleet, self.begun));
                sample = now + settings.sample_every;
            }
            if now >= progress {
                on_progress(&self.progress(&report));
                progress = now + PROGRESS_EVERY;
            }
            let is_over = now >= until && (now >= until + 2 * settings.duration || self.has_injected_awaited_faults());
            let is_last = is_over || report.was_ended_early;
            if is_last || now >= checkpoint {
                self.checkpoint(&mut report, &mut rng, &mut generation, is_last);
                checkpoint = Instant::now() + settings.checkpoint_every;
            }
            if is_last {
                break;
            }
            thread::sleep(POLL);
        }
        self.finish(&mut report);
        Ok(report)
    }

    fn has_injected_awaited_faults(&self) -> bool {
        let has_injected = |name| self.faults.iter().any(|faults| lock(faults).counts.contains_key(name));
        self.settings.awaited_faults.iter().all(has_injected)
    }

    /// Pauses load and faults, verifies all data, and starts the next test round with new key
    /// names. Errors are reported as violations.
    fn checkpoint(&self, report: &mut SoakReport, rng: &mut SimRng, generation: &mut u64, is_last: bool) {
        let mut sessions: Vec<MutexGuard<'_, SoakClient>> = self.sessions.iter().map(lock).collect();
        let mut faults = self.faults.each_ref().map(lock);
        faults.iter_mut().for_each(|faults| faults.heal_all(self.fleet));
        self.fleet.log.record("checkpoint: all faults are healed");
        // Switch to new key names, so that leftover keys from this test round are not mistaken for
        // data of the next.
        *generation += 1;
        let verified = self.verify(report, &sessions, rng, is_last);
        let begun =
            if is_last { Ok(()) } else { self.fleet.begin(*generation).and_then(|()| settle(self.fleet).map(drop)) };
        for error in [verified, begun].into_iter().filter_map(Result::err) {
            self.fleet.log.record_finding(FindingKind::Disagreement, "a checkpoint", format!("{error:#}"));
        }
        sessions.iter_mut().for_each(|session| session.begin(*generation));
        self.watchers.iter().for_each(Watcher::interrupt);
        if is_last {
            self.is_stopping.store(true, Ordering::Relaxed);
        }
    }

    fn verify(
        &self,
        report: &mut SoakReport,
        sessions: &[MutexGuard<'_, SoakClient>],
        rng: &mut SimRng,
        is_last: bool,
    ) -> Result<()> {
        settle(self.fleet)?;
        conclude(self.fleet, rng, &mut report.programs)?;
        let agreed = settle(self.fleet)?;
        let second = self.begun.elapsed().as_secs();
        let sessions: Vec<&SoakClient> = sessions.iter().map(|session| &**session).collect();
        let (compared, findings) = compare(self.fleet, &sessions, rng, &mut report.programs, second)?;
        report.findings.extend(findings);
        report.keys += compared.keys as u64;
        report.sequences += compared.sequences as u64;
        report.replicas = agreed.replicas as u64;
        report.checkpoints += 1;
        if is_last {
            report.components = components(self.fleet)?;
        }
        for behind in self.watchers.iter().filter_map(|watcher| watcher.await_last(self.fleet).err()) {
            self.fleet.log.record_finding(FindingKind::Wrong, "an event stream client", format!("{behind:#}"));
        }
        report.findings.extend(clear(self.fleet, rng, &report.programs, second)?);
        Ok(())
    }

    fn progress(&self, report: &SoakReport) -> SoakProgress {
        let mut progress = SoakProgress {
            second: self.begun.elapsed().as_secs(),
            confirmed: 0,
            in_doubt: 0,
            faults: 0,
            checkpoints: report.checkpoints,
            findings: report.findings.len(),
        };
        // Taking a client's lock waits for its current request, so the totals include that request.
        for session in &self.sessions {
            let session = lock(session);
            let ended = |outcome: &str| session.by_host.values().filter_map(|ended| ended.get(outcome)).sum::<u64>();
            progress.confirmed += ended("confirmed");
            progress.in_doubt += ended("unconfirmed") + ended("no response");
            progress.findings += session.findings.len();
        }
        progress.faults = self.faults.iter().map(|faults| lock(faults).counts.values().sum::<u64>()).sum();
        progress.findings += self.fleet.log.findings().len();
        progress
    }

    fn finish(&self, report: &mut SoakReport) {
        for session in &self.sessions {
            let session = lock(session);
            add(&mut report.writes, &session.writes);
            add(&mut report.writes_by_host, &session.by_host);
            add(&mut report.purchases, &session.purchases);
            add(&mut report.reads, &session.reads);
            report.findings.extend(session.findings.iter().cloned());
        }
        for watcher in &self.watchers {
            add(&mut report.reads, &watcher.counts());
        }
        for (group, faults) in FaultGroup::ALL.iter().zip(&self.faults) {
            add(&mut report.faults, &OutcomeCounts::from([(group.name(), lock(faults).counts.clone())]));
        }
        report.findings.extend(self.fleet.log.findings());
        report.events = self.fleet.log.events();
        for function in &self.fleet.functions {
            let bill = function.platform.stats().bill;
            // Derive the number of Lambda freezes: every invocation ends with one, unless its
            // environment died.
            let freezes = bill.requests.saturating_sub(bill.died);
            let counts = report.faults.entry(function.host.name().to_owned()).or_default();
            counts.insert("freeze by the platform".to_owned(), freezes);
            counts.insert("reclaim by the platform".to_owned(), bill.reclaimed);
        }
        report.lives = self.fleet.replicas_started();
        report.growth = check_growth(&report.samples);
        report.seconds = self.begun.elapsed().as_secs();
    }
}

fn add(table: &mut CountTable, counts: &OutcomeCounts) {
    for (row, cells) in counts {
        let row = table.entry((*row).to_owned()).or_default();
        for (column, number) in cells {
            *row.entry((*column).to_owned()).or_default() += number;
        }
    }
}
