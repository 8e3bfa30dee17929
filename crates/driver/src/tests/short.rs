//! Tests of short invocations.

use super::*;
use crate::ShortPolicy;

const SUSPENDS: [&str; 3] = ["suspend", "count unsent", "disconnect"];

impl Rig {
    /// Returns a bootstrapped replica that is frozen after its first invocation.
    fn short(bound_ms: Option<u64>) -> Self {
        let first = Grant { until_ms: EPOCH_MS + 60_000, quiet_ms: Some(0) };
        let mut rig = Self::new(Lease::Granted { first, margin_ms: 250 });
        let max_staleness = bound_ms.map(Duration::from_millis);
        let policy = ShortPolicy { max_staleness, inbox_bytes: 40, retention: Duration::from_secs(7_200) };
        rig.driver.shorten(policy, rig.now());
        rig.driver.linked(0, rig.now());
        rig.driver.begin(rig.now());
        assert_eq!(rig.turn(), ["wake 1005000"]);
        assert!(rig.finish(false).is_empty(), "the bootstrap outlasts the invocation");
        rig.effects.serve_anyone = true;
        rig.take();
        assert!(rig.finish(false).contains(&"save all".to_owned()) && rig.driver.is_frozen());
        rig
    }

    /// Begins an invocation with one read.
    fn invoke_read(&mut self) -> Vec<String> {
        self.driver.grant(Grant { until_ms: EPOCH_MS + self.now_ms + 60_000, quiet_ms: Some(0) }, self.now());
        self.driver.ask_read("read", true, self.now());
        self.turn()
    }

    /// Completes the connection, and returns whether a request was served.
    fn attach(&mut self, backlog: usize) -> bool {
        self.effects.serve_anyone = true;
        self.driver.linked(backlog, self.now());
        self.turn().contains(&"invoke".to_owned())
    }

    fn finish(&mut self, has_due_triggers: bool) -> Vec<String> {
        self.effects.serve_anyone = false;
        self.driver.finish_invocation(has_due_triggers, self.now());
        self.turn()
    }

    /// Makes a read after a freeze, and returns how long the replica stays awake after it.
    /// `is_done` is whether the component then has no work left.
    fn stay_ms(&mut self, frozen_ms: u64, is_done: bool) -> u64 {
        self.advance(frozen_ms);
        self.effects.quiet = false;
        self.invoke_read();
        self.attach(0);
        let finished_ms = self.now_ms;
        self.effects.quiet = is_done;
        self.driver.finish_invocation(false, self.now());
        self.turn();
        while !self.driver.is_frozen() {
            self.advance(10);
        }
        self.now_ms - finished_ms
    }

    fn deliver_after(&mut self, ms: u64, body: &'static str) -> Vec<String> {
        self.now_ms += ms;
        self.driver.delivered(Source::Inbox, self.now_ms, body, self.now());
        self.turn()
    }
}

#[test]
fn suspends_at_once_and_saves_only_after_a_write() {
    let mut rig = Rig::short(None);
    assert_eq!(rig.invoke_read(), ["connect"]);
    assert!(rig.attach(0));
    assert_eq!(rig.finish(false), SUSPENDS);

    rig.invoke_read();
    rig.attach(0);
    rig.write("write", 1);
    assert_eq!(rig.finish(false), SUSPENDS[..2]);
    let done = rig.settle(1, BrokerOutcome::Confirmed);
    assert_eq!(done, ["answer write", "settle 1", "count unsent", "save all", "disconnect"]);
}

#[test]
fn earlier_save_that_ends_during_the_suspend_does_not_replace_the_final_one() {
    let mut rig = Rig::short(None);
    rig.invoke_read();
    rig.attach(0);
    rig.write("write", 1);
    assert_eq!(rig.finish(false), SUSPENDS[..2]);
    rig.driver.saved(true, rig.now());
    assert!(rig.settle(1, BrokerOutcome::Confirmed).contains(&"save all".to_owned()));
}

#[test]
fn reads_need_no_broker_within_the_bound() {
    let mut rig = Rig::short(Some(1_000));
    rig.advance(999);
    assert_eq!(rig.invoke_read(), ["invoke"]);
    // The bound applies to each read, not to the start of its invocation.
    rig.advance(1);
    rig.driver.ask_read("read", true, rig.now());
    assert_eq!(rig.turn(), ["connect"]);
}

#[test]
fn outage_rejects_reads_only_if_they_have_a_bound() {
    for bound_ms in [None, Some(0)] {
        let mut rig = Rig::short(bound_ms);
        rig.invoke_read();
        rig.driver.unlinked(0.0, rig.now());
        assert_eq!(rig.turn(), ["wake 1005000", "invoke"]);
        assert_eq!(rig.driver.is_too_stale(rig.now()), bound_ms.is_some());
        rig.finish(false);
        assert!(rig.driver.is_frozen());
    }
}

#[test]
fn read_waits_for_a_slow_backlog() {
    let mut rig = Rig::short(Some(0));
    rig.invoke_read();
    assert!(!rig.attach(10));
    for left in (0..10).rev() {
        assert_eq!(rig.deliver_after(200, "m").contains(&"invoke".to_owned()), left == 0);
        assert_eq!(rig.driver.is_too_stale(rig.now()), left > 0);
    }
}

#[test]
fn silence_ends_the_backlog_only_if_the_broker_confirms() {
    let mut rig = Rig::short(None);
    rig.invoke_read();
    rig.effects.frames = vec![1];
    assert!(!rig.attach(1));
    assert_eq!(rig.advance(1_000), ["serve true"]);
    rig.settle(1, BrokerOutcome::Confirmed);
    assert_eq!(rig.advance(250), ["invoke"]);
}

#[test]
fn read_waits_for_repair_after_a_possible_overflow() {
    let mut rig = Rig::short(Some(0));
    rig.invoke_read();
    rig.attach(1);
    assert!(!rig.deliver_after(1, "more than half of the inbox").contains(&"invoke".to_owned()));
    assert_eq!(rig.advance(1_000), ["serve true"]);
    rig.effects.quiet = true;
    rig.take();
    assert_eq!(rig.turn(), ["invoke"]);
    assert!(!rig.driver.is_too_stale(rig.now()));
}

#[test]
fn due_trigger_delays_the_suspend_until_the_replica_is_quiet() {
    let mut rig = Rig::short(None);
    rig.invoke_read();
    rig.attach(0);
    assert!(rig.finish(true).is_empty());
    rig.effects.serve_anyone = true;
    assert_eq!(rig.advance(2_500), ["serve true", "wake 1007500"]);
    rig.effects.quiet = true;
    rig.take();
    assert!(rig.turn().contains(&"save all".to_owned()) && rig.driver.is_frozen());
}

#[test]
fn maintenance_takes_one_slice_unless_work_is_left() {
    let mut rig = Rig::short(None);
    let stays: Vec<u64> = (0..1_000).map(|_| rig.stay_ms(1_000, true)).filter(|ms| *ms > 0).collect();
    assert_eq!(stays, [30; 4]);
}

#[test]
fn work_that_slices_do_not_finish_gets_one_long_slice_after_half_an_hour() {
    let mut rig = Rig::short(None);
    let stays: Vec<u64> = (0..2_400).map(|_| rig.stay_ms(1_000, false)).collect();
    let count = |ms: u64| stays.iter().filter(|stay| **stay == ms).count();
    assert!(stays[..2_000].iter().all(|ms| *ms <= 30));
    assert_eq!((count(2_000), count(0) + count(30)), (1, stays.len() - 1));
    assert!((64..stays.len() / 4).contains(&count(30)), "{} slices", count(30));
}

#[test]
fn read_of_the_log_is_finished_before_the_slice_begins() {
    let mut rig = Rig::short(None);
    rig.advance(1_000);
    rig.effects.replay = true;
    rig.invoke_read();
    rig.attach(0);
    rig.driver.finish_invocation(false, rig.now());
    rig.advance(700);
    (rig.effects.replay, rig.effects.quiet) = (false, false);
    rig.deliver_after(0, "frame");
    rig.advance(20);
    assert!(!rig.driver.is_frozen());
    rig.advance(10);
    assert!(rig.driver.is_frozen());
    assert_eq!([false, true, true].map(|is_done| rig.stay_ms(1_000, is_done)), [30, 30, 0]);
}

#[test]
fn invocation_that_begins_during_the_suspend_is_served() {
    let mut rig = Rig::short(None);
    rig.invoke_read();
    rig.attach(0);
    rig.effects.frames = vec![1];
    rig.finish(false);
    rig.invoke_read();
    assert_eq!(rig.settle(1, BrokerOutcome::Confirmed).last().unwrap(), "connect");
    assert!(rig.attach(0));
}

#[test]
fn stays_awake_while_a_peer_fetches_its_data() {
    let mut rig = Rig::short(None);
    rig.invoke_read();
    rig.attach(0);
    rig.driver.sharing(true, rig.now());
    assert!(rig.finish(false).is_empty());
    assert_eq!(rig.driver.due(rig.now()), Some(rig.now().steady + Duration::from_millis(50)));
    // The rig does not report `sharing` again, as if the peer had finished.
    rig.now_ms += 50;
    assert_eq!(rig.turn(), [&["count unsent"], &SUSPENDS[..]].concat());
}
