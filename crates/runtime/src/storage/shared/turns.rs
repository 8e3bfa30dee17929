//! Makes siblings take turns, so that concurrent writes gather in few instances.
//!
//! Every sibling receives each frame, and the store commits one delta at a time, so few large
//! batches are much cheaper than many small ones.

use std::mem::take;
use std::time::Duration;

/// With this many writing siblings, an instance that gets concurrent writes takes turns with them.
const CROWD: u32 = 3;
/// How long an instance collects writes in its turn.
const COLLECT_TIME: Duration = Duration::from_millis(15);
/// How long it then stands by for each writing sibling, per write after the first.
const TURN_PER_WRITE: Duration = Duration::from_millis(25);
/// The longest standby for each writing sibling.
const TURN_MAX: Duration = Duration::from_millis(60);
/// The longest ordinary standby. It must end well before an idle instance leaves, or a new one
/// would wait in vain for its response to a bootstrap request.
const STANDBY_MAX: Duration = Duration::from_millis(500);
/// How many writing instances stay. With fewer, there are moments in which none stands by, and Spin
/// then starts new ones.
const KEPT_INSTANCES: u32 = 8;
/// The standby of any further instance. Spin drops one that has been idle for a second, unless a
/// request is waiting.
const RETIREMENT: Duration = Duration::from_millis(1_100);
/// How many writes an instance serves before it retires. By default, Spin replaces it by then.
const WRITES_BEFORE_RETIREMENT: u32 = 128;

/// The local siblings that have written recently.
#[derive(Clone, Copy, Default)]
pub struct WritingSiblings {
    pub count: u32,
    /// How many of them stay in preference to this instance.
    pub with_lower_id: u32,
}

/// An instance's turns. A turn lasts until the instance has no open request.
#[derive(Default)]
pub struct WriteTurns {
    /// When the instance applies the writes that it is collecting.
    pub collects_until: Option<Duration>,
    /// The number of writes in the current turn.
    writes: u32,
    /// The number of writes in all earlier turns.
    earlier_writes: u32,
    /// When the standby after the latest turn ends, if that turn was followed by one.
    standby_until: Option<Duration>,
}

impl WriteTurns {
    /// Makes writes wait for further ones, if the instance is taking turns. It meanwhile reads what
    /// has arrived during its standby, which may be the end of its connection.
    pub fn begin_collecting(&mut self, now: Duration) {
        if self.standby_until.is_some() {
            self.collects_until.get_or_insert(now + COLLECT_TIME);
        }
    }

    pub fn count_write(&mut self) {
        self.writes = self.writes.saturating_add(1);
    }

    /// Ends a turn, and plans the standby after it. None follows a single write, or the instances
    /// that a burst leaves behind would throttle a lone client.
    pub fn end(&mut self, siblings: WritingSiblings, now: Duration) {
        let writes = take(&mut self.writes);
        self.earlier_writes = self.earlier_writes.saturating_add(writes);
        self.standby_until = if writes < 2 || siblings.count < CROWD {
            None
        } else if siblings.with_lower_id >= KEPT_INSTANCES && self.earlier_writes > WRITES_BEFORE_RETIREMENT {
            Some(now + RETIREMENT)
        } else {
            let turn = TURN_MAX.min(TURN_PER_WRITE * (writes - 1));
            Some(now + STANDBY_MAX.min(turn * siblings.count))
        };
    }

    /// Returns how much longer an instance without requests should take no new ones.
    pub fn standby_left(&self, now: Duration) -> Option<Duration> {
        self.standby_until?.checked_sub(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: Duration = Duration::from_secs(1);

    fn take_turn(turns: &mut WriteTurns, writes: u32, siblings: WritingSiblings) -> Option<Duration> {
        (0..writes).for_each(|_| turns.count_write());
        turns.end(siblings, NOW);
        turns.standby_left(NOW)
    }

    fn after_turn(writes: u32, count: u32) -> WriteTurns {
        let mut turns = WriteTurns::default();
        take_turn(&mut turns, writes, WritingSiblings { count, with_lower_id: 0 });
        turns.begin_collecting(NOW);
        turns
    }

    #[test]
    fn lone_writes_and_few_siblings_never_wait() {
        for turns in [after_turn(0, 30), after_turn(1, 30), after_turn(16, CROWD - 1)] {
            assert_eq!((turns.standby_left(NOW), turns.collects_until), (None, None));
        }
    }

    #[test]
    fn standby_grows_with_the_load_and_ends_before_the_instance_leaves() {
        let standbys = [(2, 3), (16, 3), (16, 6), (256, 1_000)].map(|(writes, siblings)| {
            let turns = after_turn(writes, siblings);
            assert!(turns.collects_until.is_some());
            assert_eq!(turns.standby_left(NOW + Duration::from_millis(600)), None);
            turns.standby_left(NOW).unwrap()
        });
        assert!(standbys.is_sorted_by(|shorter, longer| shorter < longer), "{standbys:?}");
    }

    #[test]
    fn only_a_surplus_instance_retires_and_only_if_spin_would_keep_it() {
        let attempts = |with_lower_id| {
            let (mut turns, siblings) = (WriteTurns::default(), WritingSiblings { count: 20, with_lower_id });
            Vec::from_iter((1..=10).filter(|_| take_turn(&mut turns, 16, siblings) > Some(Duration::from_secs(1))))
        };
        assert_eq!(attempts(KEPT_INSTANCES - 1), [0; 0]);
        assert_eq!(attempts(KEPT_INSTANCES), [9, 10]);
    }
}
