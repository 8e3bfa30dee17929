//! Reading the inbox to its end: once a probe through the own inbox is back, all that the broker had confirmed before it has been received.

use super::Replica;
use super::incoming::Sender;
use crate::effect::Route;
use crate::time::{Timestamp, Turn};
use crate::wire::frame::Body;

/// A probe that takes longer does not show that this replica is up to date.
pub(super) const PROBE_MS: u32 = 2_000;

/// Stands for the next probe, as of some moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Mark(u64);

/// One probe is under way at a time, and serves all who asked before it was sent.
#[derive(Debug, Default)]
pub(super) struct Barrier {
    wanted: Mark,
    sent: Mark,
    passed: Mark,
    /// The number of the last probe, and when it was sent, until it is back.
    probe: Option<(u64, Timestamp)>,
}

impl Barrier {
    pub fn mark(&mut self) -> Mark {
        self.wanted = Mark(self.sent.0 + 1);
        self.wanted
    }

    pub fn has_passed(&self, mark: Mark) -> bool {
        mark <= self.passed
    }

    /// When to send a probe.
    pub fn due(&self) -> Option<Timestamp> {
        (self.passed < self.wanted).then(|| self.probe.map_or(Timestamp(0), |(_, at)| at.plus_ms(PROBE_MS.into())))
    }
}

impl Replica {
    /// Sends a probe if one is due.
    pub(super) fn tend_barrier(&mut self, turn: &mut Turn<'_>) {
        // A clock that jumps back must not put it off.
        let is_due = |at: Timestamp| at <= turn.now || at.since_ms(turn.now) > PROBE_MS.into();
        if self.barrier.due().is_some_and(is_due) {
            self.barrier.sent.0 += 1;
            self.barrier.probe = Some((self.send_probe(Route::One(self.name.clone()), turn), turn.now));
        }
    }

    /// Gives its number.
    pub(super) fn send_probe(&mut self, route: Route, turn: &mut Turn<'_>) -> u64 {
        let number = (turn.chance)();
        self.send(route, Body::Probe(number), Some(PROBE_MS), turn);
        number
    }

    pub(super) fn take_probe(&mut self, from: Sender<'_>, number: u64, turn: &mut Turn<'_>) {
        if !self.is_own(from) {
            self.take_peers_probe(from, number, turn);
        } else if take_if_awaited(&mut self.barrier.probe, number, turn.now) {
            self.barrier.passed = self.barrier.sent;
            self.inbox_check.reset_count();
        } else if take_if_awaited(&mut self.folding.probe, number, turn.now) {
            self.fold_after_probe(turn);
        }
    }
}

fn take_if_awaited(probe: &mut Option<(u64, Timestamp)>, number: u64, now: Timestamp) -> bool {
    probe.take_if(|(awaited, at)| *awaited == number && now.since_ms(*at) < PROBE_MS.into()).is_some()
}
