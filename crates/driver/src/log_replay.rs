//! Tracks the read of the broker log, so that a freeze or a lost connection loses no progress.

use std::collections::VecDeque;

use dayfly_amqp::{LogCursor, LogPosition};

pub(crate) struct LogReplay<B> {
    pub(crate) is_reading: bool,
    /// The batches that the component has yet to receive, each with whether it is the last, and
    /// with the cursor that follows it.
    batches: VecDeque<(Vec<B>, bool, LogCursor)>,
    /// The cursor that follows the last batch that the component received.
    pub(crate) cursor: LogCursor,
    /// Where the last complete pass ended.
    pub(crate) end: Option<LogPosition>,
    /// Whether the component is going to check the log, for which it must see all that a new
    /// replica would.
    pub(crate) is_check_due: bool,
}

impl<B> Default for LogReplay<B> {
    fn default() -> Self {
        Self {
            is_reading: false,
            batches: VecDeque::new(),
            cursor: LogCursor::default(),
            end: None,
            is_check_due: false,
        }
    }
}

impl<B> LogReplay<B> {
    /// Begins a read. The component checks the log only once it `is_complete`.
    pub(crate) fn begin(&mut self, is_complete: bool) {
        self.is_reading = true;
        if is_complete && std::mem::take(&mut self.is_check_due) {
            self.cursor = LogCursor::default();
        }
    }

    pub(crate) fn stop(&mut self) {
        self.batches.clear();
        self.is_reading = false;
    }

    pub(crate) fn push(&mut self, bodies: Vec<B>, is_last: bool, cursor: LogCursor) {
        if self.is_reading {
            self.batches.push_back((bodies, is_last, cursor));
        }
    }

    pub(crate) fn has_batches(&self) -> bool {
        !self.batches.is_empty()
    }

    /// Returns the next batch for the component, and whether it is the last.
    pub(crate) fn pop(&mut self) -> Option<(Vec<B>, bool)> {
        let (bodies, is_last, cursor) = self.batches.pop_front()?;
        self.cursor = cursor;
        if is_last {
            (self.is_reading, self.end) = (false, cursor.position());
        }
        Some((bodies, is_last))
    }
}
