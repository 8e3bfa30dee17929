//! How far a replica has read the broker log, so that a later read can continue there.

/// The start of the AMQP `type` of the frame that completes a snapshot. A position follows it.
const START_PREFIX: &str = "dayfly.log-start:";
/// The number of body bytes in a fingerprint. They include a frame's sender and digest.
const FINGERPRINT_BYTES: usize = 256;

/// Identifies one message in the broker log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub(crate) offset: u64,
    /// A hash of the message. A log that was deleted and created again reuses its offsets.
    fingerprint: u64,
}

impl LogPosition {
    pub(crate) fn new(offset: u64, id: Option<&str>, body: &[u8]) -> Self {
        let bytes = id.unwrap_or_default().bytes().chain(body.iter().copied().take(FINGERPRINT_BYTES));
        // FNV-1a, because all hosts and versions must compute the same value.
        let hash = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
        Self { offset, fingerprint: bytes.fold(0xcbf2_9ce4_8422_2325, hash) }
    }

    /// Returns the AMQP `type` that makes readers start after this message.
    pub(crate) fn to_start_type(self) -> String {
        format!("{START_PREFIX}{}:{:016x}", self.offset, self.fingerprint)
    }

    pub(crate) fn of_start_type(kind: &str) -> Option<Self> {
        let (offset, fingerprint) = kind.strip_prefix(START_PREFIX)?.split_once(':')?;
        Some(Self { offset: offset.parse().ok()?, fingerprint: u64::from_str_radix(fingerprint, 16).ok()? })
    }
}

/// The progress of reading the broker log. The default starts at the latest snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogCursor {
    pub(crate) read: Option<LogPosition>,
    pub(crate) search: SnapshotSearch,
}

/// The progress of the backward search for the latest snapshot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum SnapshotSearch {
    #[default]
    Pending,
    /// No snapshot was completed at or after this offset.
    Below(u64),
    Done,
}

impl LogCursor {
    /// Starts at the oldest message, whatever snapshots follow it.
    pub const OLDEST: Self = Self { read: None, search: SnapshotSearch::Done };

    /// Returns the last message that need not be read, because it was read before or a later
    /// snapshot covers it.
    pub fn position(&self) -> Option<LogPosition> {
        self.read
    }
}
