//! Measures the share of their lifetime that replicas spend frozen.

use crate::virtual_time::VirtualMicros;

/// The percentage of their lifetime that replicas spent frozen.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Frozen {
    pub percent: f64,
    /// The lowest and highest frozen percentage among replicas that both started and stopped during
    /// measurement, or `None` if there were no such replicas.
    pub of_whole_lives: Option<(f64, f64)>,
}

#[derive(Clone, Copy, Debug)]
pub struct ReplicaLifetime {
    begun: VirtualMicros,
    slept: VirtualMicros,
    /// The time at which the replica was frozen, or `None` if it is awake.
    pub idle_since: Option<VirtualMicros>,
}

impl ReplicaLifetime {
    pub fn new(begun: VirtualMicros) -> Self {
        Self { begun, slept: VirtualMicros::ZERO, idle_since: None }
    }

    /// Marks the replica as awake and returns whether it was frozen.
    pub fn wake(&mut self, now: VirtualMicros) -> bool {
        let since = self.idle_since.take();
        since.into_iter().for_each(|since| self.slept = self.slept + (now - since));
        since.is_some()
    }

    /// Returns the replica's age and its total frozen time.
    fn times(&self, now: VirtualMicros) -> (VirtualMicros, VirtualMicros) {
        let idle = self.idle_since.map_or(VirtualMicros::ZERO, |since| now - since);
        (now - self.begun, self.slept + idle)
    }
}

#[derive(Clone, Debug, Default)]
pub struct FrozenTimeTracker {
    ended: (VirtualMicros, VirtualMicros),
    /// The time at which measurement began. `before` holds the totals up to then.
    since: VirtualMicros,
    before: (VirtualMicros, VirtualMicros),
    of_whole_lives: Option<(f64, f64)>,
}

fn percent((lived, slept): (VirtualMicros, VirtualMicros)) -> f64 {
    if lived == VirtualMicros::ZERO { 0.0 } else { (slept.0 as f64 / lived.0 as f64 * 1e5).round() / 1e3 }
}

impl FrozenTimeTracker {
    pub fn begin<'a>(&mut self, living: impl Iterator<Item = &'a ReplicaLifetime>, now: VirtualMicros) {
        *self = Self { since: now, before: self.sum(living, now), ended: self.ended, of_whole_lives: None };
    }

    pub fn end(&mut self, life: &ReplicaLifetime, at: VirtualMicros) {
        let times = life.times(at);
        self.ended = (self.ended.0 + times.0, self.ended.1 + times.1);
        if life.begun >= self.since {
            let share = percent(times);
            let (least, most) = self.of_whole_lives.unwrap_or((share, share));
            self.of_whole_lives = Some((least.min(share), most.max(share)));
        }
    }

    pub fn frozen<'a>(&self, living: impl Iterator<Item = &'a ReplicaLifetime>, now: VirtualMicros) -> Frozen {
        let (lived, slept) = self.sum(living, now);
        let counted = (lived - self.before.0, slept - self.before.1);
        Frozen { percent: percent(counted), of_whole_lives: self.of_whole_lives }
    }

    fn sum<'a>(
        &self,
        living: impl Iterator<Item = &'a ReplicaLifetime>,
        now: VirtualMicros,
    ) -> (VirtualMicros, VirtualMicros) {
        living.map(|life| life.times(now)).fold(self.ended, |sum, times| (sum.0 + times.0, sum.1 + times.1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_time_during_warmup_is_excluded() {
        let at = VirtualMicros::from_s;
        let mut tracker = FrozenTimeTracker::default();
        let mut old = ReplicaLifetime::new(at(0.0));
        old.idle_since = Some(at(2.0));
        tracker.begin([&old].into_iter(), at(10.0));
        assert_eq!(tracker.frozen([&old].into_iter(), at(10.0)), Frozen { percent: 0.0, of_whole_lives: None });
        // The replica is frozen for 5 s of the first 10 measured seconds.
        assert!(old.wake(at(15.0)) && !old.wake(at(16.0)));
        assert_eq!(tracker.frozen([&old].into_iter(), at(20.0)).percent, 50.0);
        // Add `young`, which lives from 20 s to 60 s and is frozen for 30 of those 40 s. `old`
        // stays awake meanwhile.
        let mut young = ReplicaLifetime::new(at(20.0));
        young.idle_since = Some(at(20.0));
        young.wake(at(30.0));
        young.idle_since = Some(at(40.0));
        tracker.end(&young, at(60.0));
        let frozen = tracker.frozen([&old].into_iter(), at(60.0));
        // `old` was frozen for 5 of 50 measured seconds and `young` for 30 of 40, so 35 of 90 in
        // total. Only `young` started during measurement, so its 75 % is both minimum and maximum.
        assert_eq!((frozen.percent, frozen.of_whole_lives), (38.889, Some((75.0, 75.0))));
        tracker.end(&old, at(60.0));
        assert_eq!(tracker.frozen([].into_iter(), at(60.0)), frozen);
    }
}
