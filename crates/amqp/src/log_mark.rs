//! End markers that show a reader of the broker log where to stop.
//!
//! A RabbitMQ stream does not report its end offset over AMQP. A reader therefore publishes a
//! marker to the log, and reads until it finds that marker. It skips the markers of other readers.

use std::fmt;

/// The AMQP `type` of the marker message that a reader appends to the broker log to find its end.
/// The marker's `message-id` is a [`LogMark`].
pub const LOG_MARK: &str = "dayfly.log-end";

/// The body of the marker message that a reader appends to the broker log to find its end. It is
/// only meant for operators who inspect the stream.
pub const LOG_MARK_BODY: &[u8] = b"end";

/// The id of a marker message. A reader appends the marker to the broker log, and stops reading
/// when it reaches that marker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogMark {
    /// Distinguishes this marker from those of other readers.
    pub random: u64,
}

/// The kind of a message read from the broker log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Logged {
    /// A frame that was broadcast or published directly to the log.
    Message,
    /// Another reader's end marker, which is skipped.
    ForeignMark,
    /// This reader's end marker, where reading stops.
    OwnMark,
}

impl LogMark {
    /// Classifies a log message by its AMQP `type` and `message-id`.
    pub fn tell(&self, kind: Option<&str>, id: Option<&str>) -> Logged {
        match kind {
            Some(LOG_MARK) if id == Some(self.to_string().as_str()) => Logged::OwnMark,
            Some(LOG_MARK) => Logged::ForeignMark,
            Some(_) | None => Logged::Message,
        }
    }
}

impl fmt::Display for LogMark {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.random)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reader_recognizes_its_own_marker() {
        let mark = LogMark { random: 10 };
        assert_eq!(mark.to_string(), "000000000000000a");
        assert_eq!(mark.tell(Some(LOG_MARK), Some("000000000000000a")), Logged::OwnMark);
        assert_eq!(mark.tell(Some(LOG_MARK), Some("000000000000000b")), Logged::ForeignMark);
        assert_eq!(mark.tell(Some(LOG_MARK), None), Logged::ForeignMark);
        assert_eq!(mark.tell(None, Some("000000000000000a")), Logged::Message);
        assert_eq!(mark.tell(Some("other"), None), Logged::Message);
    }
}
