//! Passes over a log in memory, whose frames are numbers.

use proptest::prelude::*;

use super::*;
use crate::LOG_MARK;

#[derive(Default)]
struct Log {
    /// The type, id and body of each message, including those that were dropped.
    messages: Vec<(Option<String>, Option<String>, Vec<u8>)>,
    oldest: usize,
    deliveries: usize,
    hides_offsets: bool,
}

impl Log {
    fn append(&mut self, frames: std::ops::Range<u32>) {
        self.messages.extend(frames.map(|number| (None, None, number.to_be_bytes().to_vec())));
    }

    /// Appends a snapshot of everything so far: its piece and the frame that completes it.
    fn snapshot(&mut self, piece: u32) {
        let mut cursor = LogCursor::OLDEST;
        self.read(&mut cursor, usize::MAX);
        self.append(piece..piece + 2);
        self.messages.last_mut().unwrap().0 = cursor.position().map(LogPosition::to_start_type);
        self.deliveries = 0;
    }

    /// Reads at most `limit` messages. Returns the replayed frames, and whether the pass ended.
    fn read(&mut self, cursor: &mut LogCursor, limit: usize) -> (Vec<u32>, bool) {
        let mut pass = LogPass::new(*cursor, self.messages.len() as u64);
        let (mut next, mut frames) = (self.messages.len(), Vec::new());
        self.messages.push((Some(LOG_MARK.to_owned()), Some(pass.mark().to_string()), Vec::new()));
        for _ in 0..limit {
            let (kind, id, body) = &self.messages[next];
            let offset = (!self.hides_offsets).then_some(next as u64);
            let step = pass.handle(LogMessage { offset, kind: kind.as_deref(), id: id.as_deref(), body });
            (next, self.deliveries, *cursor) = (next + 1, self.deliveries + 1, pass.cursor());
            match step {
                LogStep::Skip => {}
                LogStep::Replay => frames.push(u32::from_be_bytes(body[..].try_into().unwrap())),
                LogStep::Seek(LogSeek::Offset(offset)) => next = self.oldest.max(offset as usize),
                LogStep::Seek(LogSeek::Next) => panic!("only the first consumer starts at the end"),
                LogStep::End => return (frames, true),
            }
        }
        (frames, false)
    }

    fn read_all(&mut self, cursor: &mut LogCursor) -> Vec<u32> {
        self.read(cursor, usize::MAX).0
    }
}

#[test]
fn history_before_the_latest_snapshot_costs_nothing() {
    let deliveries = [1_000, 100_000].map(|history| {
        let mut log = Log::default();
        log.append(0..history);
        log.snapshot(500_000);
        log.append(0..history);
        log.snapshot(600_000);
        log.append(600_002..600_300);
        assert_eq!(log.read_all(&mut LogCursor::default()), Vec::from_iter(600_000..600_300));
        log.deliveries
    });
    assert_eq!(deliveries[0], deliveries[1]);
    assert!(deliveries[0] < 1_000, "{deliveries:?}");
}

#[test]
fn the_search_stops_at_a_snapshot() {
    let mut log = Log::default();
    log.append(0..1_000);
    log.snapshot(1_000);
    log.append(1_002..1_200);
    assert_eq!(log.read_all(&mut LogCursor::default()), Vec::from_iter(1_000..1_200));
    assert!(log.deliveries < 270, "{}", log.deliveries);
}

#[test]
fn a_second_pass_reads_only_new_messages() {
    let (mut log, mut cursor) = (Log::default(), LogCursor::default());
    log.append(0..1_000);
    log.read_all(&mut cursor);
    log.append(1_000..1_003);
    assert_eq!(log.read_all(&mut cursor), [1_000, 1_001, 1_002]);
}

#[test]
fn a_position_in_a_deleted_log_skips_nothing() {
    for length in [10, 5_000] {
        let (mut old, mut new, mut cursor) = (Log::default(), Log::default(), LogCursor::default());
        old.append(0..1_000);
        old.read_all(&mut cursor);
        new.append(0..length);
        assert_eq!(new.read_all(&mut cursor), Vec::from_iter(0..length));
    }
}

#[test]
fn without_offsets_the_whole_log_is_read() {
    let mut log = Log::default();
    log.append(0..1_000);
    log.snapshot(1_000);
    log.hides_offsets = true;
    assert_eq!(log.read_all(&mut LogCursor::default()), Vec::from_iter(0..1_002));
}

proptest! {
    #[test]
    fn interrupted_passes_replay_each_needed_frame_once(
        (before, after) in (0..30_000_u32, 0..30_000_u32),
        has_snapshot: bool,
        dropped in 0..=100_u32,
        limit in 8_200..20_000_usize,
    ) {
        let mut log = Log::default();
        log.append(0..before);
        if has_snapshot {
            log.snapshot(before);
        } else {
            log.append(before..before + 2);
        }
        let end = before + 2 + after;
        log.append(before + 2..end);
        let oldest = before * dropped / 100;
        log.oldest = oldest as usize;
        let (mut cursor, mut frames) = (LogCursor::default(), Vec::new());
        let has_ended = (0..30).any(|_| {
            let (more, has_ended) = log.read(&mut cursor, limit);
            frames.extend(more);
            has_ended
        });
        let first = frames[0];
        prop_assert!(has_ended && frames == Vec::from_iter(first..end));
        // A short history is cheaper to read than to search.
        let (is_skipped, may_be_read) = (has_snapshot && first == before, !has_snapshot || before < 256);
        prop_assert!(is_skipped || (may_be_read && first == oldest));
    }

    #[test]
    fn any_type_is_parsed_or_ignored(offset: u64, body: Vec<u8>, rest in "[0-9a-f:é+-]{0,40}") {
        let position = LogPosition::new(offset, None, &body);
        prop_assert_eq!(LogPosition::of_start_type(&position.to_start_type()), Some(position));
        let mut log = Log::default();
        log.append(0..600);
        log.messages[599].0 = Some(format!("dayfly.log-start:{rest}"));
        prop_assert_eq!(log.read_all(&mut LogCursor::default()), Vec::from_iter(0..600));
    }
}
