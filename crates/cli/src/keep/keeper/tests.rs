//! Tests the timing of the keeper's event loop in virtual time, against a simulated platform.

use std::sync::mpsc::channel;

use serde_json::Value;

use super::*;
use crate::pricing::LambdaArchitecture;

const AWAKE: Duration = ms(5_000);
/// The time from a wake request to its response.
const BOOTSTRAP: Duration = ms(150);

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

/// A platform on which each wake request starts a replica.
#[derive(Default)]
struct SimulatedPlatform {
    now: Duration,
    /// The future events, in order of time.
    events: Vec<(Duration, KeeperEvent)>,
    /// The times at which the replicas freeze.
    freezes: Vec<Duration>,
    /// Until this time, a wake request is throttled if another replica is awake.
    throttles_until: Duration,
    /// If set, responses are streamed as by Spin, and the first stream lasts this long.
    first_stream: Option<Duration>,
}

impl SimulatedPlatform {
    fn schedule(&mut self, at: Duration, event: KeeperEvent) {
        let index = self.events.partition_point(|(other, _)| *other <= at);
        self.events.insert(index, (at, event));
    }

    fn respond(&mut self, id: u64, delay: Duration, outcome: WakeEvent) {
        self.schedule(self.now + delay, KeeperEvent::Outcome { id, outcome });
    }
}

impl KeeperEnvironment for SimulatedPlatform {
    fn elapsed(&self) -> Duration {
        self.now
    }

    fn unix_ms(&self) -> u64 {
        self.now.as_millis() as u64
    }

    fn send_wake(&mut self, id: u64, _: &WakeTarget) -> io::Result<()> {
        if self.now < self.throttles_until && self.freezes.iter().any(|at| *at > self.now) {
            self.respond(id, ms(1), WakeEvent::Failed(WakeFailure::new(WakeFailureKind::Throttled, "rate exceeded")));
            return Ok(());
        }
        let awake = self.first_stream.filter(|_| self.freezes.is_empty()).unwrap_or(AWAKE);
        self.freezes.push(self.now + awake);
        let awake_until = Some(self.unix_ms() + AWAKE.as_millis() as u64);
        let is_streamed = self.first_stream.is_some();
        let result = WakeResult {
            replica: format!("r{id}"),
            complete: true,
            awake_until,
            filled_ms: None,
            root: None,
            is_streamed,
        };
        self.respond(id, BOOTSTRAP, WakeEvent::Responded(result));
        if is_streamed {
            self.respond(id, awake, WakeEvent::Ended);
        }
        Ok(())
    }

    fn next_event(&mut self, timeout: Duration) -> Option<KeeperEvent> {
        self.now += timeout;
        self.events.first().filter(|(at, _)| *at <= self.now)?;
        let (at, event) = self.events.remove(0);
        self.now = at;
        Some(event)
    }
}

/// The JSON events that a keeper reported.
#[derive(Debug)]
struct KeeperLog(Vec<Value>);

impl KeeperLog {
    /// Runs a keeper of replicas with 512 MiB for `seconds`, with a status every second.
    fn of(platform: SimulatedPlatform, target: &str, seconds: u64) -> Self {
        let options = KeeperOptions {
            policy: WakePolicy { awake: AWAKE, overlap_min: ms(2_000) },
            memory_mib: 512,
            prices: Prices::new(LambdaArchitecture::X86, None, None),
            run_duration: Some(Duration::from_secs(seconds)),
            seed: 1,
        };
        let (sender, events) = channel();
        let record = move |event: &Value| sender.send(event.clone()).map_err(io::Error::other);
        let reporter = KeeperReporter::json(Box::new(record), ms(1_000));
        RemoteKeeper::new(options, platform, vec![target.parse().unwrap()], reporter).keep().unwrap();
        Self(events.try_iter().collect())
    }

    fn named(&self, name: &str) -> Vec<&Value> {
        self.0.iter().filter(|event| event["event"] == name).collect()
    }

    /// Returns the types of the events other than `status`, with `handover` for a `woken` event
    /// whose replica took over from another. Repetitions count once.
    fn outline(&self) -> Vec<&str> {
        let events = self.0.iter().filter(|event| event["event"] != "status");
        let mut names: Vec<&str> = events
            .map(|event| if event["handed_on"] == true { "handover" } else { event["event"].as_str().unwrap() })
            .collect();
        names.dedup();
        names
    }

    fn status_at(&self, second: u64) -> &Value {
        self.named("status").into_iter().find(|status| status["second"] == second).unwrap()
    }

    /// Returns the number of awake replicas of each target.
    fn awake_at(&self, second: u64) -> Vec<u64> {
        let targets = self.status_at(second)["targets"].as_array().unwrap();
        targets.iter().map(|target| target["awake"].as_u64().unwrap()).collect()
    }
}

#[test]
fn every_successor_overlaps_its_predecessor() {
    let log = KeeperLog::of(SimulatedPlatform::default(), "lambda:f@r=2", 59);
    assert_eq!(log.outline(), ["woken", "handover", "ending", "ended"]);
    assert!((1..59).all(|second| log.status_at(second)["held"] == true), "{log:#?}");
    assert_eq!(log.named("status").last().unwrap()["targets"][0]["handed_on"], log.named("woken").len() - 2);
}

#[test]
fn cost_includes_the_overlaps() {
    let log = KeeperLog::of(SimulatedPlatform::default(), "lambda:f@r=2", 61);
    let status = log.status_at(60);
    // Two replicas of 0.5 GB use one GB-second per second, which costs 43 USD a month. An
    // invocation of 5 s starts every 3 s, so the usage is 5/3 of that.
    let gb_s = status["targets"][0]["gb_s"].as_f64().unwrap();
    assert!((98.0..102.0).contains(&gb_s), "{status}");
    let month_usd = status["total"]["month_usd"].as_f64().unwrap();
    assert!((71.0..75.0).contains(&month_usd), "{status}");
}

#[test]
fn throttled_successor_puts_the_data_at_risk_until_it_is_woken() {
    let platform = SimulatedPlatform { throttles_until: ms(5_000), ..SimulatedPlatform::default() };
    let log = KeeperLog::of(platform, "lambda:f@r=1", 20);
    assert_eq!(log.outline(), ["woken", "failed", "nobody_holds", "woken", "held", "handover", "ending", "ended"]);
    let failures = log.named("failed");
    assert!(failures.len() >= 2 && failures.iter().all(|event| event["retry_ms"].as_u64() >= Some(250)), "{log:#?}");
    let status = log.status_at(19);
    assert_eq!((&status["targets"][0]["throttled"], &status["held"]), (&json!(failures.len()), &json!(true)));
}

#[test]
fn stream_that_ends_early_is_replaced_at_once() {
    let platform = SimulatedPlatform { first_stream: Some(ms(1_500)), ..SimulatedPlatform::default() };
    let log = KeeperLog::of(platform, "http://127.0.0.1:1=1", 20);
    assert_eq!(log.outline(), ["woken", "nobody_holds", "woken", "held", "handover", "ending", "ended"]);
    assert_eq!(log.status_at(2)["held"], true);
}

#[test]
fn replicas_follow_the_counts_on_stdin() {
    let mut platform = SimulatedPlatform::default();
    for (at_ms, line) in
        [(1_100, "lambda:f@r=3"), (1_200, "lambda:g@r=1"), (2_100, "lambda:f@r=0"), (2_100, "lambda:g@r=0")]
    {
        platform.schedule(ms(at_ms), KeeperEvent::Line(line.to_owned()));
    }
    let log = KeeperLog::of(platform, "lambda:f@r=1", 10);
    assert_eq!(log.awake_at(1), [1]);
    assert_eq!(log.awake_at(2), [3, 1]);
    // Replicas that are no longer wanted stay awake for their period, and are not replaced.
    assert_eq!(log.awake_at(6), [2, 1]);
    assert_eq!(log.awake_at(7), [0, 0]);
    assert_eq!(log.named("nobody_holds").len(), 1);
}
