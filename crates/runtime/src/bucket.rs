//! Performs the tasks of a replica's bucket, or of a home such as a Durable Object.

use dayfly_bucket_log::{LinkTask, LogBatch, LogFailure, Slice, SliceRequest, SnapshotKind};

use crate::context::{Context, Phase};
use crate::event::Event;
use crate::failure::FailureKind;
use crate::replica::LogEnd;

/// Runs the next task that is due, and returns whether there was one.
pub fn run_next_task(cx: &mut Context, has_watches: bool) -> bool {
    let is_active = matches!(cx.state.phase, Phase::Connecting | Phase::Running);
    let Some(access) = cx.link.bucket().filter(|_| is_active) else { return false };
    let Some(task) = access.link.next(&mut cx.driver, has_watches, cx.clock.now()) else { return false };
    match task {
        LinkTask::Request(number, request) => access.send(number, request, &mut cx.commands, &cx.clock),
        LinkTask::Merge(batch) => merge(cx, batch).unwrap_or_else(|reason| fail(cx, LogFailure::Fatal(reason))),
        LinkTask::Snapshot(kind) => snapshot(cx, kind),
        LinkTask::Copy(request) => copy(cx, &request),
        LinkTask::Discard => cx.call(|replica| replica.discard()),
        LinkTask::Linked => cx.events.push_back(Event::Linked { backlog: 0, servers: 0 }),
        LinkTask::Failed(failure) => fail(cx, failure),
        LinkTask::Warning(text) => cx.log("warn", text),
    }
    cx.clock.advance();
    true
}

fn merge(cx: &mut Context, LogBatch { parts, frames, end }: LogBatch) -> Result<(), String> {
    // The replica starts only now, since a failed start cannot be repeated once it exists.
    if !cx.has_started() {
        cx.start_replica(0)?;
    }
    if !(parts.is_empty() && frames.is_empty()) {
        cx.events.push_back(Event::MergedLog);
    }
    let end = end.map(|it| LogEnd { read_at: it.read_at, bucket_time: it.bucket_time });
    cx.replica.merge_log(&parts, &frames, end).map(|effects| cx.take(effects))
}

fn snapshot(cx: &mut Context, kind: SnapshotKind) {
    let (parts, effects) = match kind {
        SnapshotKind::Whole => cx.replica.snapshot(),
        SnapshotKind::Removals => cx.replica.snapshot_removals(),
    };
    cx.take(effects);
    if let Some(access) = cx.link.bucket() {
        access.link.log.snapshot(parts);
    }
}

fn copy(cx: &mut Context, request: &SliceRequest) {
    let (slice, effects) = cx.replica.copy(request.cursor.as_deref(), request.max_bytes);
    cx.take(effects);
    if let Some(access) = cx.link.bucket() {
        access.link.log.copied(slice.map(|it| Slice { frame: it.frame, next: it.next }));
    }
}

fn fail(cx: &mut Context, failure: LogFailure) {
    let Some(name) = cx.link.bucket().map(|access| access.name.clone()) else { return };
    let (reason, is_transient) = match failure {
        LogFailure::Fatal(reason) => return cx.fail(FailureKind::Bucket, format!("{name}: {reason}")),
        LogFailure::Rejected(reason) => (reason, false),
        LogFailure::Unreachable(reason) => (reason, true),
    };
    cx.events.push_back(Event::Unlinked { reason: format!("{name}: {reason}"), is_transient });
}
