//! Tracks the settled deliveries of an AMQP channel, so that one frame can acknowledge many of
//! them.

use std::collections::BTreeSet;

/// Tracks which delivery tags of a channel have been settled (acknowledged or rejected).
///
/// Tags count up from 1 across all consumers of the channel. A cumulative acknowledgement is only
/// safe if no lower tag is still being processed, possibly by another consumer. The tracker
/// therefore records settled tags, not received ones.
#[derive(Debug, Default)]
pub struct AckTracker {
    /// All tags up to and including this one are settled.
    floor: u64,
    /// Tags that were acknowledged or rejected while a lower tag is still outstanding. Each is
    /// greater than `floor + 1`.
    above: BTreeSet<u64>,
}

/// A `basic.ack` to send to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ack {
    /// The highest delivery tag that is acknowledged.
    pub tag: u64,
    /// Whether all lower tags are acknowledged too.
    pub multiple: bool,
}

impl AckTracker {
    /// Marks `tags` as settled and returns the acknowledgements to send. Tags that are already
    /// settled are ignored.
    pub fn answer(&mut self, tags: impl IntoIterator<Item = u64>) -> Vec<Ack> {
        let before = self.floor;
        let mut new: BTreeSet<u64> =
            tags.into_iter().filter(|tag| *tag > before && !self.above.contains(tag)).collect();
        self.above.extend(&new);
        while self.above.remove(&(self.floor + 1)) {
            self.floor += 1;
        }
        let mut acks = Vec::new();
        let rest = new.split_off(&(self.floor + 1));
        match new.last() {
            // The cumulative ack may cover tags that were settled earlier, which the broker allows.
            Some(last) if new.len() > 1 => acks.push(Ack { tag: *last, multiple: true }),
            Some(last) => acks.push(Ack { tag: *last, multiple: false }),
            None => {}
        }
        acks.extend(rest.into_iter().map(|tag| Ack { tag, multiple: false }));
        acks
    }
}

#[cfg(test)]
mod tests {
    use super::{Ack, AckTracker};

    fn ack(tag: u64, multiple: bool) -> Ack {
        Ack { tag, multiple }
    }

    #[test]
    fn consecutive_tags_share_one_ack() {
        let mut tracker = AckTracker::default();
        assert_eq!(tracker.answer([1, 2, 3]), [ack(3, true)]);
        assert_eq!(tracker.answer([4]), [ack(4, false)]);
        assert_eq!(tracker.answer([5, 6]), [ack(6, true)]);
    }

    #[test]
    fn cumulative_ack_never_covers_unsettled_tag() {
        let mut tracker = AckTracker::default();
        assert_eq!(tracker.answer([1, 3, 4]), [ack(1, false), ack(3, false), ack(4, false)]);
        assert_eq!(tracker.answer([6]), [ack(6, false)]);
        assert_eq!(tracker.answer([2]), [ack(2, false)]);
        // Tags 3, 4 and 6 were settled earlier. Adding 5 and 7 leaves no outstanding tag up to 7,
        // so one cumulative ack suffices.
        assert_eq!(tracker.answer([5, 7]), [ack(7, true)]);
    }

    #[test]
    fn repeated_tags_are_ignored() {
        let mut tracker = AckTracker::default();
        assert_eq!(tracker.answer([2]), [ack(2, false)]);
        assert_eq!(tracker.answer([2]), []);
        assert_eq!(tracker.answer([1]), [ack(1, false)]);
        assert_eq!(tracker.answer([1, 2]), []);
    }
}
