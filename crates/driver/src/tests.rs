//! Tests in virtual time that check which tasks and actions the driver produces for each event.

mod handover;
mod leases;
mod outage;
mod short;

use std::time::Duration;

use dayfly_amqp::Source;

use crate::{Action, BrokerOutcome, Driver, Effects, FrameId, Grant, Host, Lease, Now, PeerStatus, Policy, Task};

/// A test host that uses ids as frames and strings for all other types.
struct TestHost;

impl Host for TestHost {
    type Frame = FrameId;
    type Body = &'static str;
    type Request = &'static str;
    type Answer = &'static str;

    fn frame_id(frame: &FrameId) -> FrameId {
        *frame
    }

    fn body_bytes(body: &&'static str) -> usize {
        body.len()
    }

    fn frame_content(frame: &FrameId) -> Option<&[u8]> {
        Some(if *frame == 1 { b"frame one" } else { b"another frame" })
    }

    fn body_content<'b>(body: &'b &'static str) -> Option<&'b [u8]> {
        Some(body.as_bytes())
    }
}

/// Wall-clock time at the start of each test.
const EPOCH_MS: u64 = 1_000_000;

/// A test harness that runs each task and action immediately and records its name.
struct Rig {
    driver: Driver<TestHost>,
    now_ms: u64,
    /// The effects that the mock component returns from every call.
    effects: Effects<FrameId>,
    /// The number of unconfirmed writes that the mock component reports.
    unsent: usize,
    peers: PeerStatus,
    /// The id of the frame that the broker must confirm before the next response is sent.
    after: Option<FrameId>,
    /// Requests for which the mock component reports that they must wait for exclusive access to a
    /// bounded counter.
    awaiting_lease: Vec<&'static str>,
    /// The former and new ids of the frames that the mock component resends after a reconnection.
    resent: Vec<(FrameId, FrameId)>,
    /// The receipts that have only reported an outage. Task names do not count them.
    outage_reports: usize,
}

const POLICY: Policy = Policy {
    lease: STANDING,
    confirm: Duration::from_secs(10),
    settle: Duration::from_secs(2),
    prompt: false,
    save_every: Duration::ZERO,
};

const STANDING: Lease = Lease::Standing { lease_ms: 10_000 };

impl Rig {
    fn new(lease: Lease) -> Self {
        Self::with(Policy { lease, ..POLICY })
    }

    fn with(policy: Policy) -> Self {
        let effects = Effects {
            frames: Vec::new(),
            next_tick: None,
            serve_anyone: false,
            quiet: false,
            started_anew: false,
            replay: false,
            done_with: 0,
        };
        let now = Now { wall: Duration::from_millis(EPOCH_MS), steady: Duration::ZERO };
        Self {
            driver: Driver::new(policy, now),
            now_ms: 0,
            effects,
            unsent: 0,
            peers: PeerStatus::default(),
            after: None,
            awaiting_lease: Vec::new(),
            resent: Vec::new(),
            outage_reports: 0,
        }
    }

    /// Creates a harness whose replica is connected and started.
    fn started(lease: Lease) -> Self {
        let mut rig = Self::new(lease);
        rig.driver.linked(0, rig.now());
        rig.driver.begin(rig.now());
        rig.turn();
        rig
    }

    fn now(&self) -> Now {
        let steady = Duration::from_millis(self.now_ms);
        Now { wall: steady + Duration::from_millis(EPOCH_MS), steady }
    }

    /// Advances the clock by `ms` and runs the driver.
    fn advance(&mut self, ms: u64) -> Vec<String> {
        self.now_ms += ms;
        self.turn()
    }

    /// Runs the driver until it is idle, and returns the names of its tasks and actions.
    fn turn(&mut self) -> Vec<String> {
        let mut done = Vec::new();
        while self.driver.due(self.now()).is_some_and(|due| due <= self.now().steady) || done.is_empty() {
            let before = done.len();
            while let Some(task) = self.driver.next(self.now()) {
                self.run_actions(&mut done);
                let name = self.run_task(task);
                done.extend((name != "settle 0").then_some(name));
                self.run_actions(&mut done);
            }
            self.run_actions(&mut done);
            if done.len() == before {
                break;
            }
        }
        done
    }

    /// Runs a task and returns its name.
    fn run_task(&mut self, task: Task<TestHost>) -> String {
        let call = match task {
            Task::Wake(until_ms) => format!("wake {until_ms}"),
            Task::Tick => "tick".to_owned(),
            Task::Suspend => "suspend".to_owned(),
            Task::Leave => "leave".to_owned(),
            Task::Settle(receipts) => {
                let reports = receipts.iter().filter(|receipt| receipt.id == 0).count();
                self.outage_reports += reports;
                format!("settle {}", receipts.len() - reports)
            }
            Task::Receive(bodies) => format!("receive {}", bodies.len()),
            Task::Replay(bodies, end) => format!("replay {} {end}", bodies.len()),
            Task::SendBurst => "send burst".to_owned(),
            Task::Invoke(request) if self.awaiting_lease.contains(&request) => {
                self.driver.park(request, self.now());
                format!("park {request}")
            }
            Task::DoubtLog => return "doubt log".to_owned(),
            Task::Reconnected => return "reconnected".to_owned(),
            Task::Invoke(request) => {
                if let Some(id) = self.after.take() {
                    self.driver.respond_after(id, request, self.now());
                }
                "invoke".to_owned()
            }
            Task::CountUnsent => {
                self.driver.unsent(self.unsent, self.now());
                self.driver.peers(self.peers, self.now());
                return "count unsent".to_owned();
            }
            Task::CountServers => return "count servers".to_owned(),
            Task::Connect => return "connect".to_owned(),
            Task::Disconnect => return "disconnect".to_owned(),
            Task::Retire => return "retire".to_owned(),
            Task::ReadLog => return "read log".to_owned(),
            Task::Load => return "load".to_owned(),
            Task::Save => return "save".to_owned(),
            Task::SaveAll => {
                self.driver.saved(true, self.now());
                return "save all".to_owned();
            }
        };
        let resent = if self.driver.awaits_resends() { std::mem::take(&mut self.resent) } else { Vec::new() };
        self.effects.frames.extend(resent.iter().map(|(_, new)| *new));
        self.take();
        self.driver.follow_resends(resent);
        call
    }

    /// Passes the mock component's effects to the driver. Each frame is emitted only once.
    fn take(&mut self) {
        let effects = self.effects.clone();
        self.effects.frames.clear();
        self.driver.take(effects, self.now());
    }

    fn run_actions(&mut self, done: &mut Vec<String>) {
        while let Some(action) = self.driver.next_action() {
            done.push(match action {
                Action::ServeAnyone(serve) => format!("serve {serve}"),
                Action::Publish(frames) => format!("publish {frames:?}"),
                Action::Acknowledge(tags) => format!("acknowledge {tags:?}"),
                Action::Answer(response) => format!("answer {response}"),
                Action::Unconfirmed(response) => format!("unconfirmed {response}"),
            });
        }
    }

    /// Submits a write and checks that it is published in frame `id`.
    fn write(&mut self, request: &'static str, id: FrameId) {
        self.driver.ask(request);
        (self.after, self.effects.frames) = (Some(id), vec![id]);
        assert_eq!(self.turn(), ["invoke".to_owned(), format!("publish [{id}]")]);
    }

    fn settle(&mut self, id: FrameId, outcome: BrokerOutcome) -> Vec<String> {
        self.driver.settled([(id, outcome)], self.now());
        self.turn()
    }
}

#[test]
fn standing_replica_renews_awake_period_halfway() {
    let mut rig = Rig::new(STANDING);
    rig.driver.linked(0, rig.now());
    rig.driver.begin(rig.now());
    assert_eq!(rig.turn(), ["wake 1010000"]);
    assert_eq!(rig.driver.due(rig.now()), Some(Duration::from_secs(5)));
    assert!(rig.advance(4_999).is_empty());
    assert_eq!(rig.advance(1), ["wake 1015000"]);
    assert_eq!(rig.driver.wakes(), 1);

    // The replica also wakes if the host's first connection attempt failed.
    let mut rig = Rig::new(STANDING);
    rig.driver.begin(rig.now());
    assert_eq!(rig.turn(), ["connect", "wake 1010000"]);
}

#[test]
fn tick_fires_once_at_requested_time() {
    let mut rig = Rig::started(STANDING);
    rig.effects.next_tick = Some(EPOCH_MS + 20);
    rig.driver.look("status");
    assert_eq!(rig.turn(), ["invoke"]);
    assert!(rig.advance(19).is_empty());
    assert_eq!(rig.advance(1), ["tick"], "the component keeps requesting a tick in the past");
    assert_eq!(rig.advance(1), ["tick"]);
}

#[test]
fn response_waits_for_confirm_or_timeout() {
    let mut rig = Rig::started(STANDING);
    rig.write("one", 1);
    assert_eq!(rig.driver.unanswered(), 1);
    assert_eq!(rig.settle(1, BrokerOutcome::Confirmed), ["answer one", "settle 1"]);
    rig.write("two", 2);
    assert_eq!(rig.settle(2, BrokerOutcome::Failed), ["unconfirmed two", "settle 1"]);
    rig.write("three", 3);
    rig.advance(9_999);
    assert_eq!(rig.advance(1), ["unconfirmed three"]);
    // A confirm that arrives after the timeout produces no second response.
    assert_eq!(rig.settle(3, BrokerOutcome::Confirmed), ["settle 1"]);
    assert_eq!((rig.driver.unanswered(), rig.driver.unsettled()), (0, 0));
}

#[test]
fn writes_are_batched_while_a_frame_is_in_flight() {
    let mut rig = Rig::with(Policy { prompt: true, ..POLICY });
    rig.driver.linked(0, rig.now());
    rig.driver.begin(rig.now());
    rig.turn();
    rig.driver.ask("one");
    rig.after = Some(1);
    assert_eq!(rig.turn(), ["invoke", "send burst"]);
    rig.effects.frames = vec![1];
    assert_eq!(rig.turn(), ["send burst", "publish [1]"], "the first flush produced no frame");
    rig.driver.ask("two");
    rig.after = Some(2);
    assert_eq!(rig.turn(), ["invoke"], "the first frame is still in flight");
    rig.now_ms += 8;
    assert_eq!(rig.settle(1, BrokerOutcome::Confirmed), ["answer one", "settle 1", "send burst"]);
}

#[test]
fn batch_waits_for_recently_acknowledged_clients() {
    // Each case lists how many clients were just acknowledged, how many of them write again, and
    // whether the next batch waits in vain for the rest until it times out. 100 clients exceed
    // `CLIENTS_MAX`, so that batch does not wait at all.
    for (clients, awaited, is_late) in [(16, 16, false), (16, 8, true), (100, 1, false)] {
        let mut rig = Rig::with(Policy { prompt: true, ..POLICY });
        rig.driver.linked(0, rig.now());
        rig.driver.begin(rig.now());
        rig.turn();
        let write = |rig: &mut Rig, id| {
            rig.driver.ask("write");
            rig.after = Some(id);
            rig.turn()
        };
        (0..clients).for_each(|_| drop(write(&mut rig, 1)));
        rig.effects.frames = vec![1];
        assert_eq!(rig.turn(), ["send burst", "publish [1]"]);
        // Confirm the frame after 16 ms. The moving average weights a sample by 1/8, so the
        // driver's estimate of the confirm latency becomes 2 ms.
        rig.now_ms += 16;
        assert_eq!(rig.settle(1, BrokerOutcome::Confirmed).len(), clients + 1);
        for _ in 1..awaited {
            assert_eq!(write(&mut rig, 2), ["invoke"]);
        }
        if !is_late {
            assert_eq!(write(&mut rig, 2), ["invoke", "send burst"]);
        } else {
            assert_eq!(rig.driver.due(rig.now()), Some(rig.now().steady + Duration::from_millis(2)));
            assert_eq!(rig.advance(2), ["send burst"]);
        }
    }
}

#[test]
fn messages_are_acknowledged_after_their_effects() {
    let mut rig = Rig::started(STANDING);
    for (tag, source) in [Source::Combiner, Source::Inbox, Source::Combiner].into_iter().enumerate() {
        rig.driver.delivered(source, tag as u64, "body", rig.now());
    }
    rig.effects.frames = vec![1];
    assert_eq!(rig.turn(), ["receive 3", "publish [1]", "acknowledge [1]"]);
    rig.effects.done_with = 1;
    assert_eq!(rig.settle(1, BrokerOutcome::Confirmed), ["settle 1", "acknowledge [0]"]);
    // Inject 300 messages directly, bypassing the broker. The driver must split them into batches,
    // and respond to the host only when the component reports all 300 as processed (`done_with`).
    rig.driver.hand_in(vec!["body"; 300], "bringer", rig.now());
    assert_eq!(rig.turn(), ["receive 256", "receive 44"]);
    (rig.effects.done_with, rig.effects.next_tick) = (303, Some(0));
    rig.driver.look("status");
    assert_eq!(rig.turn()[..3], ["invoke", "answer bringer", "acknowledge [2]"]);
    rig.driver.hand_in(Vec::new(), "nothing", rig.now());
    assert_eq!(rig.advance(1), ["tick", "answer nothing"]);
}

#[test]
fn oversized_message_gets_its_own_batch() {
    let mut rig = Rig::started(STANDING);
    let long: &'static str = "x".repeat(crate::BATCH_BYTES_MAX + 1).leak();
    for body in ["short", long, "short", "short"] {
        rig.driver.delivered(Source::Inbox, 0, body, rig.now());
    }
    let done = rig.turn();
    let received: Vec<_> = done.iter().filter(|done| done.starts_with("receive")).collect();
    assert_eq!(received, ["receive 1", "receive 1", "receive 2"]);
}

#[test]
fn in_flight_frames_fail_after_reconnect() {
    let mut rig = Rig::started(STANDING);
    rig.write("one", 1);
    rig.driver.delivered(Source::Inbox, 7, "comes again", rig.now());
    rig.driver.unlinked(1.0, rig.now());
    assert!(rig.turn().is_empty());
    assert_eq!(rig.advance(100), ["connect"]);
    // Each failed attempt doubles the reconnect delay.
    rig.driver.unlinked(1.0, rig.now());
    assert!(rig.advance(199).is_empty());
    assert_eq!(rig.advance(1), ["connect"]);
    // While disconnected, let the replica announce that it stays awake for longer. No peer receives
    // that announcement, so the driver must send it again (a `wake` task) after reconnecting.
    assert_eq!(rig.advance(5_000), ["wake 1015300"]);
    rig.driver.linked(0, rig.now());
    assert_eq!(rig.turn(), ["reconnected", "settle 1", "unconfirmed one", "wake 1015300"]);
    // Any reply from the broker resets the backoff.
    rig.driver.settled([], rig.now());
    rig.driver.unlinked(0.0, rig.now());
    assert_eq!(rig.advance(50), ["connect"]);
}

const INVOKED: Lease = Lease::Invoked { awake_ms: 10_000, quiet_ms: Some(100) };

#[test]
fn woken_replica_processes_backlog_before_request() {
    let mut rig = Rig::new(INVOKED);
    rig.driver.linked(0, rig.now());
    rig.driver.begin(rig.now());
    assert_eq!(rig.turn(), ["disconnect"]);
    assert_eq!(rig.driver.due(rig.now()), None);
    rig.driver.ask("read");
    assert_eq!(rig.advance(60_000), ["connect"]);
    rig.driver.linked(2, rig.now());
    assert_eq!(rig.turn(), ["wake 1070000"]);
    assert!(rig.driver.is_waking());
    rig.driver.delivered(Source::Inbox, 0, "body", rig.now());
    assert_eq!(rig.turn(), ["receive 1", "acknowledge [0]"]);
    rig.driver.delivered(Source::Inbox, 1, "body", rig.now());
    assert_eq!(rig.turn(), ["receive 1", "acknowledge [1]", "invoke"]);
}

#[test]
fn waits_for_backlog_and_broker_time_out() {
    let mut rig = Rig::started(INVOKED);
    rig.driver.ask("read");
    assert_eq!(rig.turn(), ["connect"]);
    rig.driver.linked(2, rig.now());
    rig.turn();
    assert!(rig.advance(99).is_empty());
    assert_eq!(rig.advance(1), ["invoke"]);

    let mut rig = Rig::started(INVOKED);
    rig.driver.ask("read");
    assert_eq!(rig.turn(), ["connect"]);
    assert!(rig.advance(1_999).is_empty());
    assert_eq!(rig.advance(1), ["wake 1012000", "invoke"]);
}

/// Returns a harness whose replica was woken and is now suspending. It will publish frame 1.
fn suspended(unsent: usize) -> Rig {
    let mut rig = Rig::started(INVOKED);
    rig.driver.wake(None, rig.now());
    rig.turn();
    rig.driver.linked(0, rig.now());
    rig.turn();
    (rig.effects.frames, rig.unsent) = (vec![1], unsent);
    rig.driver.suspend(Duration::from_secs(5), rig.now());
    rig
}

#[test]
fn freeze_waits_for_writes_to_be_confirmed() {
    let mut rig = suspended(1);
    assert_eq!(rig.turn(), ["suspend", "publish [1]", "count unsent", "save all"]);
    assert!(rig.driver.is_draining() && rig.driver.awake_until_ms().is_some());
    // A message delivered during suspension is ignored; the broker redelivers it after the freeze.
    rig.driver.delivered(Source::Inbox, 0, "body", rig.now());
    assert_eq!(rig.turn(), ["count unsent"]);
    rig.unsent = 0;
    assert_eq!(rig.settle(1, BrokerOutcome::Confirmed), ["settle 1", "count unsent", "save all", "disconnect"]);
    assert_eq!((rig.driver.awake_until_ms(), rig.driver.due(rig.now())), (None, None));
}

#[test]
fn drain_times_out_without_broker_progress() {
    let mut rig = suspended(2);
    rig.turn();
    rig.advance(4_999);
    // A suspending replica gives up after 5 s without progress. Just before then, report one of its
    // two writes as confirmed, which must restart that timeout.
    rig.unsent = 1;
    rig.turn();
    assert!(!rig.advance(4_999).contains(&"disconnect".to_owned()));
    assert_eq!(rig.advance(1), ["count unsent", "save all", "disconnect"]);
    assert_eq!(rig.driver.unsent_writes(), 1);

    // If all writes are confirmed, a suspending replica waits at most 2 s (`Policy::settle`) for
    // the broker to confirm its other frames.
    let mut rig = suspended(0);
    rig.turn();
    assert!(!rig.advance(1_999).contains(&"disconnect".to_owned()));
    assert_eq!(rig.advance(1), ["count unsent", "save all", "disconnect"]);
}

#[test]
fn freeze_reconnects_only_for_unsent_writes() {
    let mut rig = suspended(1);
    rig.driver.unlinked(1.0, rig.now());
    rig.turn();
    assert_eq!(rig.advance(100)[0], "connect");
    rig.driver.linked(0, rig.now());
    assert_eq!(rig.turn(), ["reconnected", "settle 1", "suspend", "count unsent"]);
    // Request a wake while the suspending replica is still flushing writes. The replica must stop
    // flushing and disconnect after 500 ms.
    rig.driver.hurry(rig.now());
    assert!(!rig.advance(499).contains(&"disconnect".to_owned()));
    assert_eq!(rig.advance(1), ["count unsent", "save all", "disconnect"]);

    let mut rig = suspended(0);
    rig.driver.unlinked(1.0, rig.now());
    assert_eq!(rig.turn(), ["suspend", "count unsent", "save all", "disconnect"]);
}

#[test]
fn frozen_replica_tries_once_to_send_leave_message() {
    let mut rig = Rig::started(INVOKED);
    rig.driver.leave(Duration::from_secs(20), rig.now());
    assert!(rig.driver.is_leaving());
    assert_eq!(rig.turn(), ["connect", "leave", "count unsent"]);
    rig.driver.linked(0, rig.now());
    assert_eq!(rig.turn(), ["leave", "count unsent", "save all", "retire"]);

    let mut rig = Rig::started(INVOKED);
    rig.driver.leave(Duration::from_secs(20), rig.now());
    rig.turn();
    rig.driver.unlinked(1.0, rig.now());
    assert_eq!(rig.turn(), ["count unsent", "save all", "retire"]);
}

#[test]
fn pending_responses_are_released_on_freeze_and_leave() {
    let waiting = |rig: &mut Rig| {
        rig.write("one", 1);
        rig.unsent = 1;
    };
    let mut rig = Rig::started(STANDING);
    waiting(&mut rig);
    rig.driver.suspend(Duration::from_secs(1), rig.now());
    rig.turn();
    assert_eq!(rig.advance(1_000), ["count unsent", "save all", "unconfirmed one", "disconnect"]);
    // Repeat the scenario with a replica that shuts down instead of freezing. It will never resend
    // the write, so the driver must drop the client's response instead of reporting the write as
    // unconfirmed.
    let mut rig = Rig::started(STANDING);
    waiting(&mut rig);
    rig.driver.leave(Duration::from_secs(1), rig.now());
    rig.turn();
    assert_eq!(rig.advance(1_000), ["count unsent", "save all", "retire"]);
    assert_eq!(rig.driver.unanswered(), 0);
}

#[test]
fn restart_reconnects_and_reloads_before_serving() {
    let mut rig = Rig::started(INVOKED);
    rig.driver.ask("read");
    rig.turn();
    rig.driver.linked(0, rig.now());
    rig.effects.started_anew = true;
    let task = rig.driver.next(rig.now()).expect("the driver returns a wake task");
    rig.run_task(task);
    rig.effects.started_anew = false;
    assert_eq!(rig.turn(), ["disconnect", "connect"]);
    rig.driver.linked(0, rig.now());
    assert_eq!(rig.turn(), ["load", "wake 1010000", "invoke"]);
}

#[test]
fn idle_timeout_ends_period_unless_grant_has_none() {
    let grant = |until_ms, quiet_ms| Grant { until_ms: EPOCH_MS + until_ms, quiet_ms };
    let mut rig = Rig::new(Lease::Granted { first: grant(10_000, Some(50)), margin_ms: 100 });
    rig.effects.quiet = true;
    rig.driver.linked(0, rig.now());
    rig.driver.begin(rig.now());
    assert_eq!(rig.turn(), ["wake 1005000"], "a period that may end early is announced in parts");
    rig.driver.grant(grant(1_000, None), rig.now());
    assert!(rig.advance(900).is_empty(), "a grant without an idle timeout keeps the replica awake");
    rig.driver.ask("read");
    assert_eq!(rig.turn(), ["invoke"]);
    assert_eq!(rig.advance(100)[0], "suspend");
    assert!(rig.driver.is_frozen());
    // If the platform decides when the replica runs, a request does not wake a frozen replica.
    rig.driver.ask("read");
    assert_eq!(rig.driver.due(rig.now()), None);
    rig.driver.grant(grant(20_000, None), rig.now());
    assert_eq!(rig.turn(), ["connect"]);
    rig.driver.linked(0, rig.now());
    assert_eq!(rig.turn(), ["wake 1020000"]);
    assert_eq!(rig.advance(18_900)[0], "suspend");
}

#[test]
fn early_freeze_waits_for_a_slow_broker_within_the_grant() {
    for (grant_ms, timeout_ms) in [(10_000, 2_000), (1_050, 1_000)] {
        let first = Grant { until_ms: EPOCH_MS + grant_ms, quiet_ms: Some(50) };
        let mut rig = Rig::new(Lease::Granted { first, margin_ms: 100 });
        rig.effects.quiet = true;
        rig.driver.linked(0, rig.now());
        rig.driver.begin(rig.now());
        rig.turn();
        rig.effects.frames = vec![1];
        assert_eq!(rig.advance(50)[..2], ["suspend", "publish [1]"]);
        rig.advance(timeout_ms - 1);
        assert!(rig.driver.is_draining());
        rig.advance(1);
        assert!(rig.driver.is_frozen());
    }
}

#[test]
fn log_is_read_while_replay_is_requested() {
    let mut rig = Rig::started(STANDING);
    rig.effects.replay = true;
    rig.driver.look("status");
    assert_eq!(rig.turn(), ["invoke", "read log"]);
    rig.driver.log(vec!["one", "two"], false);
    assert_eq!(rig.turn(), ["replay 2 false"]);
    rig.driver.log(Vec::new(), true);
    assert_eq!(rig.turn(), ["replay 0 true", "read log"], "the component still requests a replay");
    rig.effects.replay = false;
    rig.driver.log(vec!["one"], false);
    assert_eq!(rig.turn(), ["replay 1 false"]);
    assert!(!rig.driver.is_reading_log());
}

#[test]
fn log_read_restarts_on_reconnect() {
    let mut rig = Rig::with(POLICY);
    rig.driver.linked(0, rig.now());
    rig.driver.begin(rig.now());
    rig.effects.replay = true;
    assert_eq!(rig.turn(), ["wake 1010000", "read log"]);
    rig.driver.unlinked(0.0, rig.now());
    rig.advance(50);
    assert!(!rig.driver.is_reading_log());
    rig.driver.linked(0, rig.now());
    assert_eq!(rig.turn(), ["reconnected", "tick", "read log"]);
}

#[test]
fn saves_are_periodic_and_back_off_after_failure() {
    let lease = Lease::Standing { lease_ms: 3_600_000 };
    let mut rig = Rig::with(Policy { lease, save_every: Duration::from_millis(500), ..POLICY });
    rig.driver.linked(0, rig.now());
    rig.driver.begin(rig.now());
    rig.turn();
    assert_eq!(rig.advance(500), ["save"]);
    assert!(rig.advance(5_000).is_empty(), "a save is still in progress");
    for pause_ms in [1_000, 2_000, 4_000, 8_000, 15_000, 15_000] {
        rig.driver.saved(false, rig.now());
        assert!(rig.advance(pause_ms - 1).is_empty());
        assert_eq!(rig.advance(1), ["save"]);
    }
    rig.driver.saved(true, rig.now());
    assert_eq!(rig.advance(500), ["save"]);
}

#[test]
fn stall_is_detected_from_wall_clock() {
    let rig = Rig::new(STANDING);
    let mut watch = crate::Watch::new(rig.now());
    watch.expect(Duration::from_secs(2), rig.now());
    let at = |ms| Now { wall: Duration::from_millis(EPOCH_MS + ms), ..rig.now() };
    assert_eq!(watch.gap(at(4_000)), None);
    assert_eq!(watch.gap(at(4_001)), Some(Duration::from_millis(2_001)));
}
