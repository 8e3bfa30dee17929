//! Why a run ends early, and the flag that tells everybody.

use std::fmt;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::Duration;

use super::ledger::Range;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Stop {
    /// Ctrl-C, or a request to terminate.
    Interrupted,
    /// The line is bad, and those before it are done.
    BadLine { line: u64, reason: String },
    /// Lines were refused for a reason that is not theirs, or for longer than `--retry`; nothing of them was applied.
    Refused { range: Range, reason: String },
    /// Lines were sent and may have been applied.
    InDoubt { range: Range, reason: String },
    /// No connection came about for longer than `--retry`.
    Unreachable(String),
    /// The mark is beyond the end of the file; nothing was sent.
    ForeignMark { line: u64, lines: u64 },
    /// The file has bad lines, perhaps more than were told; nothing was sent.
    BadFile { more: bool },
    /// Lines were applied, and no complete replica has been found that has all that they wrote.
    Uncertain { range: Range, reason: String },
    /// The file cannot be read to its end.
    Input(String),
}

impl Stop {
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::BadFile { .. } | Self::BadLine { .. } | Self::Refused { .. } | Self::Input(_) => 1,
            Self::ForeignMark { .. } => 2,
            Self::Unreachable(_) => 3,
            Self::InDoubt { .. } | Self::Uncertain { .. } => 5,
            Self::Interrupted => 130,
        }
    }
}

impl fmt::Display for Stop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Interrupted => f.write_str("interrupted"),
            Self::BadLine { line, reason } => write!(f, "line {line}: {reason}"),
            Self::Refused { range, reason } => write!(f, "{range} rejected: {reason}"),
            Self::InDoubt { range, reason } => write!(f, "{range} sent, but the outcome is unknown: {reason}"),
            Self::Unreachable(reason) => write!(f, "the cluster is no longer reachable: {reason}"),
            Self::ForeignMark { line, lines } => write!(
                f,
                "the mark is at line {line}, but the input has only {lines} lines: the mark belongs to \
                 another file, or this file was truncated; use another key, or delete this one"
            ),
            Self::BadFile { more } => write!(
                f,
                "nothing was loaded, because the file has bad lines{}: fix them and load it again, or use \
                 --skip-bad to load the other lines",
                if *more { ", perhaps more than these" } else { "" }
            ),
            Self::Uncertain { range, reason } => write!(
                f,
                "{range} applied, but no complete replica confirmed that it has all of these writes: \
                 {reason}. Some may be lost: check the data before you load anything again"
            ),
            Self::Input(reason) => write!(f, "the input cannot be read: {reason}"),
        }
    }
}

/// A flag that is raised once, and wakes whoever pauses.
#[derive(Debug, Default)]
pub struct Flag {
    raised: Mutex<Option<Stop>>,
    changed: Condvar,
}

impl Flag {
    /// Raises the flag; the first reason stands.
    pub fn raise(&self, stop: Stop) {
        self.raised.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(stop);
        self.changed.notify_all();
    }

    pub fn reason(&self) -> Option<Stop> {
        self.raised.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    pub fn is_raised(&self) -> bool {
        self.reason().is_some()
    }

    /// Waits so long, or until the flag is raised; tells whether it is.
    pub fn pause(&self, pause: Duration) -> bool {
        let raised = self.raised.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self.changed.wait_timeout_while(raised, pause, |raised| raised.is_none());
        waited.unwrap_or_else(PoisonError::into_inner).0.is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_reason_stands_and_ends_every_pause() {
        let flag = Flag::default();
        assert!(!flag.pause(Duration::from_millis(1)));
        std::thread::scope(|scope| {
            let waiting = scope.spawn(|| flag.pause(Duration::from_secs(600)));
            flag.raise(Stop::Interrupted);
            flag.raise(Stop::Input("later".to_owned()));
            assert!(waiting.join().expect("the pause ends"));
        });
        assert_eq!(flag.reason(), Some(Stop::Interrupted));
    }
}
