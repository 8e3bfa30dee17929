//! A read barrier on the inbox. A replica sends a probe to its own inbox, and once the probe comes
//! back, it has received every frame that the broker confirmed earlier.

use crate::time::Timestamp;

/// How long a probe may take to come back. A slower one does not prove that this replica is up to
/// date.
pub const PROBE_MS: u32 = 2_000;

/// A ticket for waiting until all frames that are now in the inbox have been read. The wait is over
/// when a probe that was sent after the ticket was issued comes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct BarrierMark(u64);

/// Schedules probes. Only one is in flight at a time. When it comes back, every `BarrierMark`
/// issued before it was sent has passed.
#[derive(Debug, Default)]
pub struct Barrier {
    wanted: BarrierMark,
    sent: BarrierMark,
    passed: BarrierMark,
    /// The number and send time of the probe in flight.
    probe: Option<(u64, Timestamp)>,
}

impl Barrier {
    pub fn mark(&mut self) -> BarrierMark {
        self.wanted = BarrierMark(self.sent.0 + 1);
        self.wanted
    }

    pub fn has_passed(&self, mark: BarrierMark) -> bool {
        mark <= self.passed
    }

    /// Returns when to send the next probe, or `None` if nothing is waiting for the inbox to be
    /// drained.
    pub fn due(&self) -> Option<Timestamp> {
        (self.passed < self.wanted).then(|| self.probe.map_or(Timestamp(0), |(_, at)| at.plus_ms(PROBE_MS.into())))
    }

    pub fn is_due(&self, now: Timestamp) -> bool {
        // A clock that jumps back must not postpone the probe.
        self.due().is_some_and(|at| at <= now || at.since_ms(now) > PROBE_MS.into())
    }

    pub fn note_sent(&mut self, number: u64, now: Timestamp) {
        self.sent.0 += 1;
        self.probe = Some((number, now));
    }

    /// Returns whether `number` is that of the probe in flight.
    pub fn awaits(&self, number: u64) -> bool {
        self.probe.is_some_and(|(awaited, _)| awaited == number)
    }

    /// Handles the arrival of a probe. Returns whether it is the latest probe and arrived in time.
    pub fn receive(&mut self, number: u64, now: Timestamp) -> bool {
        let is_awaited = take_if_awaited(&mut self.probe, number, now);
        if is_awaited {
            self.passed = self.sent;
        }
        is_awaited
    }
}

/// Clears `probe` and returns `true` if it has this number and was sent less than `PROBE_MS` ago.
pub fn take_if_awaited(probe: &mut Option<(u64, Timestamp)>, number: u64, now: Timestamp) -> bool {
    probe.take_if(|(awaited, at)| *awaited == number && now.since_ms(*at) < PROBE_MS.into()).is_some()
}
