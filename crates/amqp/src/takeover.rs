//! Inbox takeover: when two connections consume the same inbox, the newer connection wins.
//!
//! A connection uses its creation time as its consumer priority. The broker therefore delivers to
//! the newest consumer as long as its prefetch window ([`crate::PREFETCH`]) has room, even if a
//! dead connection has not timed out yet. Messages that overflow to the dead consumer are
//! redelivered once its connection closes.
//!
//! A connection that finds another consumer on its inbox publishes a [`TAKE_OVER`] message to that
//! inbox, and waits up to [`TAKE_OVER_MAX`] for the older consumer to leave. Which one is newer
//! depends on wall clocks: if the two connections were created within the clock skew of each other,
//! the newer one may lose.

use std::fmt;
use std::time::Duration;

/// The AMQP `type` of the message that asks an older consumer to release an inbox.
///
/// Its `message-id` is the sender's [`Birth`], and a receiver that was created earlier must
/// disconnect. It is published directly to the inbox, and is neither mandatory nor persistent.
pub const TAKE_OVER: &str = "dayfly.take-over";

/// The body of the message that asks an older connection to stop consuming an inbox. It is only
/// meant for operators who inspect the queue.
pub const TAKE_OVER_BODY: &[u8] = b"take-over";

/// The TTL of the message that asks an older connection to stop consuming an inbox, in
/// milliseconds.
pub const TAKE_OVER_TTL_MS: u64 = 60_000;

/// How long a new connection waits for the previous consumer, which may be frozen, to release the
/// inbox.
pub const TAKE_OVER_MAX: Duration = Duration::from_secs(1);

/// The creation time of a broker connection, with a random tie-breaker. Newer values compare
/// greater.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Birth {
    /// Milliseconds since the Unix epoch.
    pub ms: u64,
    /// Breaks ties between connections created in the same millisecond.
    pub random: u64,
}

impl Birth {
    /// Parses the [`fmt::Display`] form. Returns `None` if the text is malformed.
    pub fn read(text: &str) -> Option<Self> {
        let (ms, random) = text.split_once('-')?;
        Some(Self { ms: ms.parse().ok()?, random: random.parse().ok()? })
    }

    /// Returns whether this connection must stop consuming its inbox, because another connection
    /// has asked it to and is newer. `id` is the `message-id` of that request, which holds the
    /// sender's creation time.
    pub fn must_yield_to(&self, id: Option<&str>) -> bool {
        id.and_then(Self::read).is_some_and(|other| other > *self)
    }
}

impl fmt::Display for Birth {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.ms, self.random)
    }
}

#[cfg(test)]
mod tests {
    use super::Birth;

    #[test]
    fn birth_round_trips_through_text() {
        let birth = Birth { ms: 17, random: u64::MAX };
        assert_eq!(Birth::read(&birth.to_string()), Some(birth));
        for text in ["", "17", "17-", "-1", "17-x", "17-1-1"] {
            assert_eq!(Birth::read(text), None, "{text}");
        }
    }

    #[test]
    fn older_connection_yields() {
        let birth = Birth { ms: 17, random: 5 };
        assert!(birth.must_yield_to(Some("17-6")) && birth.must_yield_to(Some("18-0")));
        assert!(!birth.must_yield_to(Some("17-5")) && !birth.must_yield_to(Some("16-9")));
        assert!(!birth.must_yield_to(Some("later")) && !birth.must_yield_to(None));
    }
}
