//! One pass over the broker log, from the latest snapshot or the reader's own position to the end.
//!
//! The reader first appends a marker, whose offset shows where the log ends. It then searches
//! backwards, in growing windows, for the frame that completed a recent snapshot. That frame
//! names the last message that the snapshot covers, and reading starts there.

use crate::log_cursor::SnapshotSearch;
use crate::{Argument, LogCursor, LogMark, LogPosition, Logged};

/// The name of the consumer argument, and of the message header, that holds an offset in a stream.
pub const LOG_OFFSET: &str = "x-stream-offset";

/// The range of the number of messages in a search window. An interrupted window is searched
/// again, so each must fit into a short invocation.
const WINDOW: (u64, u64) = (256, 8_192);

/// Where a consumer of the log starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogSeek {
    /// At the next message to be appended. A pass begins here, and then publishes its marker.
    Next,
    /// At this offset, or at the oldest message if that is later.
    Offset(u64),
}

impl LogSeek {
    /// Returns the consumer arguments.
    pub fn arguments(self) -> [(&'static str, Argument); 1] {
        let start = match self {
            Self::Next => Argument::Word("next"),
            Self::Offset(0) => Argument::Word("first"),
            Self::Offset(offset) => Argument::Number(offset),
        };
        [(LOG_OFFSET, start)]
    }
}

/// A message that the log's consumer received.
#[derive(Clone, Copy, Debug)]
pub struct LogMessage<'a> {
    /// The value of the header [`LOG_OFFSET`]. Without it, the whole log is read.
    pub offset: Option<u64>,
    /// The `type` property.
    pub kind: Option<&'a str>,
    /// The `message-id` property.
    pub id: Option<&'a str>,
    /// The body.
    pub body: &'a [u8],
}

/// What the reader does with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogStep {
    /// Drop it.
    Skip,
    /// Pass its body to the replica.
    Replay,
    /// Drop it, and replace the consumer with one that starts here.
    Seek(LogSeek),
    /// Drop it. The pass is complete.
    End,
}

/// The state of a pass over the broker log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogPass {
    mark: LogMark,
    cursor: LogCursor,
    phase: PassPhase,
    dropped: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PassPhase {
    /// Waiting for the marker.
    Locating,
    Searching(SearchWindow),
    /// Waiting for the message at the cursor's position.
    Resuming,
    Reading,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct SearchWindow {
    /// The offset of the marker.
    end: u64,
    low: u64,
    /// The first offset after the window.
    high: u64,
    /// Whether the message at `low` has arrived. Otherwise the log begins within the window.
    has_low: bool,
}

impl LogPass {
    /// Begins a pass. `random` distinguishes its marker from those of other readers.
    pub fn new(cursor: LogCursor, random: u64) -> Self {
        Self { mark: LogMark { random }, cursor, phase: PassPhase::Locating, dropped: 0 }
    }

    /// Returns the marker to publish once the consumer at [`LogSeek::Next`] has started.
    pub fn mark(&self) -> LogMark {
        self.mark
    }

    /// Returns where a later pass can continue, once the replica has all messages so far.
    pub fn cursor(&self) -> LogCursor {
        self.cursor
    }

    /// Returns how many of the messages that this pass needed the broker had already dropped.
    pub fn dropped(&self) -> u64 {
        self.dropped
    }

    /// Handles the next message.
    pub fn handle(&mut self, message: LogMessage<'_>) -> LogStep {
        let logged = self.mark.tell(message.kind, message.id);
        match (self.phase, message.offset) {
            (PassPhase::Locating, _) if logged != Logged::OwnMark => LogStep::Skip,
            (PassPhase::Locating, Some(end)) => {
                if self.cursor.read.is_some_and(|read| read.offset >= end) {
                    self.cursor = LogCursor::default();
                }
                self.search(end)
            }
            (PassPhase::Searching(window), Some(offset)) => self.scan(window, offset, message.kind),
            (PassPhase::Locating | PassPhase::Searching(_), None) => self.resume_at(None),
            (PassPhase::Resuming | PassPhase::Reading, offset) => {
                self.read(offset.map(|offset| LogPosition::new(offset, message.id, message.body)), logged)
            }
        }
    }

    /// Moves to the next search window, or starts reading if little remains to be skipped.
    fn search(&mut self, end: u64) -> LogStep {
        let floor = self.cursor.read.map_or(0, |read| read.offset + 1);
        let high = match self.cursor.search {
            SnapshotSearch::Pending => end,
            SnapshotSearch::Below(offset) => offset.min(end),
            SnapshotSearch::Done => floor,
        };
        if high <= floor + WINDOW.0 {
            return self.resume_at(self.cursor.read);
        }
        let low = high.saturating_sub((end - high).clamp(WINDOW.0, WINDOW.1)).max(floor);
        self.phase = PassPhase::Searching(SearchWindow { end, low, high, has_low: false });
        LogStep::Seek(LogSeek::Offset(low))
    }

    fn scan(&mut self, mut window: SearchWindow, offset: u64, kind: Option<&str>) -> LogStep {
        window.has_low |= offset == window.low;
        let start = kind.and_then(LogPosition::of_start_type).filter(|start| start.offset < offset.min(window.end));
        // A later snapshot in this window would save fewer messages than the search for it reads.
        if start.is_none() && offset + 1 < window.high {
            self.phase = PassPhase::Searching(window);
            return LogStep::Skip;
        }
        if start.is_some() || !window.has_low {
            return self.resume_at(self.cursor.read.max(start));
        }
        self.cursor.search = SnapshotSearch::Below(window.low);
        self.search(window.end)
    }

    fn resume_at(&mut self, read: Option<LogPosition>) -> LogStep {
        (self.cursor, self.phase) = (LogCursor { read, search: SnapshotSearch::Done }, PassPhase::Resuming);
        LogStep::Seek(LogSeek::Offset(read.map_or(0, |read| read.offset)))
    }

    fn read(&mut self, position: Option<LogPosition>, logged: Logged) -> LogStep {
        if let (PassPhase::Resuming, Some(first)) = (self.phase, position) {
            match self.cursor.read {
                Some(read) if first.offset < read.offset => return LogStep::Skip,
                Some(read) if first == read => {
                    self.phase = PassPhase::Reading;
                    return LogStep::Skip;
                }
                // This is another log than the one that the position refers to.
                Some(read) if first.offset == read.offset => return self.resume_at(None),
                read => self.dropped = first.offset - read.map_or(0, |read| read.offset + 1),
            }
        }
        (self.phase, self.cursor.read) = (PassPhase::Reading, position);
        match logged {
            Logged::Message => LogStep::Replay,
            Logged::ForeignMark => LogStep::Skip,
            Logged::OwnMark => {
                self.cursor.search = SnapshotSearch::Pending;
                LogStep::End
            }
        }
    }
}

#[cfg(test)]
mod tests;
