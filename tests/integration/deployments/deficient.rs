//! Checks that each `host_` scenario fails on a host that omits the duty in question. The host is a
//! minimal one around a real replica, and passes all of those scenarios if it omits nothing.

use std::collections::VecDeque;
use std::hash::{BuildHasher, RandomState};
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use dayfly_common::http::wait::{self, WaitOptions};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_core::config::Config;
use dayfly_core::effect::{Effects, PublishOutcome, Receipt};
use dayfly_core::replica::Replica;
use dayfly_core::time::{Timestamp, Turn};
use dayfly_tests::stepped::to_core;
use serde_json::Value;

use crate::deployments::{HOST_SCENARIOS, report, serve};

const POLL_INTERVAL: Duration = Duration::from_millis(20);
const LEASE: &str = "dayfly-lease";
/// The request headers that a host sets itself instead of forwarding them.
const SET_BY_HOST: [&str; 3] = [LEASE, "dayfly-broker", "dayfly-response-max"];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum HostDefect {
    None,
    DropsHeader(&'static str),
    NoStreams,
    NoResume,
    ErrorsAsEvents,
    NoLongPolls,
    HoldsOnlyGets,
    /// Ends a long poll on 503 `not_yet`.
    HoldsOnly304,
    /// Repeats a held request only when the wait runs out.
    NeverWakes,
    NoLeaseRetries,
    /// Removes `dayfly-lease` from the response instead of retrying.
    HidesPendingLeases,
    TrustsClientLeases,
}

/// A request for the replica's thread, and the channel for its response.
type ReplicaJob = (TestRequest, Sender<TestResponse>);

/// A host without a broker. Like Lambda, it ends a stream after one event.
struct MinimalHost {
    requests: Sender<ReplicaJob>,
    defect: HostDefect,
}

impl MinimalHost {
    fn start(defect: HostDefect) -> Self {
        let (requests, jobs) = mpsc::channel();
        thread::spawn(move || run_replica(&jobs));
        Self { requests, defect }
    }

    fn handle(&self, mut request: TestRequest) -> TestResponse {
        let options = WaitOptions::of(
            (&request.method, &request.path),
            request.headers.iter().map(|(name, value)| (&**name, &**value)),
        );
        request.headers.retain(|(name, _)| match self.defect {
            HostDefect::TrustsClientLeases => true,
            HostDefect::DropsHeader(dropped) if dropped == name => false,
            _ => name != LEASE,
        });
        if !options.stream || self.defect == HostDefect::NoStreams {
            return self.long_poll(&request, options.timeout.unwrap_or_default());
        }
        if let Some(id) = options.last_event.filter(|_| self.defect != HostDefect::NoResume) {
            request.headers.push(("if-none-match".into(), format!("\"{id}\"")));
        }
        let TestResponse { status, headers, body } = self.long_poll(&request, Duration::from_secs(30));
        let body = if self.defect == HostDefect::ErrorsAsEvents {
            wait::event("any", &body)
        } else if wait::ends_stream(status, &headers) {
            return TestResponse { status, headers, body };
        } else {
            wait::event_if_changed(status, &headers, &body, &mut None).unwrap_or_default()
        };
        TestResponse { status: 200, headers: vec![("content-type".into(), wait::TYPE.into())], body }
    }

    fn long_poll(&self, request: &TestRequest, timeout: Duration) -> TestResponse {
        let deadline = Instant::now() + timeout;
        loop {
            let response = self.await_lease(request.clone());
            let may_hold = match self.defect {
                HostDefect::NoLongPolls => false,
                HostDefect::HoldsOnlyGets => request.method == "GET",
                HostDefect::HoldsOnly304 => response.status == 304,
                _ => true,
            };
            if !may_hold || !wait::is_not_yet(response.status, &response.body) || Instant::now() >= deadline {
                return response;
            }
            thread::sleep(if self.defect == HostDefect::NeverWakes { timeout } else { POLL_INTERVAL });
        }
    }

    fn await_lease(&self, mut request: TestRequest) -> TestResponse {
        loop {
            let mut response = self.invoke(&request);
            response.headers.retain(|(name, _)| name != LEASE || self.defect != HostDefect::HidesPendingLeases);
            match response.header(LEASE).filter(|_| self.defect != HostDefect::NoLeaseRetries) {
                Some(lease) => request.headers.push((LEASE.into(), lease.into())),
                None => return response,
            }
            thread::sleep(POLL_INTERVAL);
        }
    }

    fn invoke(&self, request: &TestRequest) -> TestResponse {
        let (reply, response) = mpsc::channel();
        self.requests.send((request.clone(), reply)).expect("the replica is running");
        response.recv().expect("the replica responds")
    }
}

fn run_replica(jobs: &Receiver<ReplicaJob>) {
    let config = Config { bootstrap_ms: 0, burst_ms: 0, ..Config::with_defaults("deficient") };
    let (mut replica, effects) = with_turn(|turn| Replica::start(config, turn)).expect("a valid configuration");
    with_turn(|turn| {
        loop_back(&mut replica, effects, turn);
        let effects = replica.wake(turn.now.plus_ms(3_600_000), turn);
        loop_back(&mut replica, effects, turn);
    });
    for (request, reply) in jobs {
        let response = with_turn(|turn| {
            let effects = replica.tick(turn);
            loop_back(&mut replica, effects, turn);
            let response = replica.invoke(&to_core(&request), turn);
            loop_back(&mut replica, response.effects, turn);
            TestResponse { status: response.status, headers: response.headers, body: response.body }
        });
        reply.send(response).expect("the host waits for the response");
    }
}

fn with_turn<T>(call: impl FnOnce(&mut Turn<'_>) -> T) -> T {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("a time after 1970");
    call(&mut Turn { now: Timestamp(now.as_millis() as u64), chance: &mut || RandomState::new().hash_one(()) })
}

/// Confirms each frame and delivers it to its sender, as the broker of a single replica would.
fn loop_back(replica: &mut Replica, effects: Effects, turn: &mut Turn<'_>) {
    let mut frames = VecDeque::from(effects.frames);
    while let Some(frame) = frames.pop_front() {
        frames.extend(replica.settle(&[Receipt { id: frame.id, verdict: PublishOutcome::Confirmed }], turn).frames);
        frames.extend(replica.receive(&[frame.body], turn).frames);
    }
}

fn run(defect: HostDefect, filter: &str, exit_code: i32) -> Result<Value> {
    let host = MinimalHost::start(defect);
    let gateway = serve(move |request| Ok(host.handle(request)))?;
    report(&gateway.url(), &["--filter", filter, "--timeout", "60"], exit_code).with_context(|| format!("{defect:?}"))
}

fn expect_failure(defect: HostDefect, scenario: &str, reason: &str) -> Result<()> {
    let report = run(defect, scenario, 1)?;
    let found = report["scenarios"][0]["reason"].as_str().unwrap_or_default();
    ensure!(report["failed"] == 1 && found.contains(reason), "{defect:?} should cause {reason:?}: {report}");
    Ok(())
}

#[test]
fn a_host_without_defects_passes() -> Result<()> {
    let report = run(HostDefect::None, "host_", 0)?;
    ensure!(report["passed"] == HOST_SCENARIOS, "{report}");
    Ok(())
}

#[test]
fn deficient_event_streams_fail() -> Result<()> {
    expect_failure(HostDefect::NoStreams, "host_streams_changes", "instead of text/event-stream")?;
    expect_failure(HostDefect::NoResume, "host_resumes_streams", r#""value":1"#)?;
    expect_failure(HostDefect::ErrorsAsEvents, "host_reports_stream_errors", "status 200 instead of 400")
}

#[test]
fn deficient_long_polls_fail() -> Result<()> {
    expect_failure(HostDefect::NoLongPolls, "host_wakes_long_polls", "prefer = \"wait=25\"")?;
    expect_failure(HostDefect::NoLongPolls, "host_times_out_long_polls", "instead of 900ms")?;
    expect_failure(HostDefect::HoldsOnly304, "host_wakes_long_polls", "not_yet")?;
    expect_failure(HostDefect::HoldsOnlyGets, "host_holds_shared_watches", r#"{"changes":[]}"#)?;
    expect_failure(HostDefect::NeverWakes, "host_wakes_long_polls", "responded only after")
}

#[test]
fn deficient_lease_handling_fails() -> Result<()> {
    expect_failure(HostDefect::NoLeaseRetries, "host_retries_for_leases", "forwarded an internal response")?;
    expect_failure(HostDefect::HidesPendingLeases, "host_retries_for_leases", "status 503 instead of 200")?;
    expect_failure(HostDefect::TrustsClientLeases, "host_strips_the_lease_header", "no_rights")
}

#[test]
fn dropping_any_header_that_invoke_reads_fails() -> Result<()> {
    let (_, rest) = include_str!("../../../wit/api.wit").split_once("`invoke` reads:").context("no header list")?;
    let (list, _) = rest.split_once('.').context("the header list does not end")?;
    list.split('`').skip(1).step_by(2).filter(|name| !SET_BY_HOST.contains(name)).try_for_each(|name| match name {
        "accept" => expect_failure(HostDefect::DropsHeader(name), "host_streams_changes", "no_such_key"),
        _ => expect_failure(HostDefect::DropsHeader(name), "host_forwards_headers", &format!("{name} = ")),
    })
}
