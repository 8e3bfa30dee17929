//! Performs the tasks of a replica's bucket, whose requests become `fetch` commands.

use dayfly_bucket_log::{
    LinkTask, LogBatch, LogFailure, ObjectOutcome, ObjectReply, S3Request, S3Response, Slice, SnapshotKind,
};

use crate::clock::{self, now, wall_ms};
use crate::credentials::Lookup;
use crate::header_block::parse_headers;
use crate::message::header;
use crate::replica::bucket;
use crate::runtime::{HostRuntime, PendingOperation};
use crate::state::lifecycle::RuntimePhase;
use crate::wit::{Command, Fetch, Outcome};

impl HostRuntime {
    /// Runs the tasks that are due, and returns whether there were any.
    pub(crate) fn advance_bucket(&mut self) -> bool {
        let mut has_run = false;
        while matches!(self.lifecycle.phase, RuntimePhase::Connecting | RuntimePhase::Running)
            && let Some(access) = self.link.bucket()
            && let Some(task) = access.link.next(&mut self.driver, self.watches.subscribers > 0, now())
        {
            has_run = true;
            match task {
                LinkTask::Request(id, request) => {
                    access.unsigned.push((id, request));
                    if access.unsigned.len() == 1 {
                        self.sign_bucket_requests(None);
                    }
                }
                LinkTask::Merge(batch) => {
                    self.merge_log(batch).unwrap_or_else(|it| self.fail_bucket(LogFailure::Fatal(it)))
                }
                LinkTask::Snapshot(kind) => {
                    let (parts, effects) = match kind {
                        SnapshotKind::Whole => bucket::snapshot(),
                        SnapshotKind::Removals => bucket::snapshot_removals(),
                    };
                    self.take(effects);
                    if let Some(access) = self.link.bucket() {
                        access.link.log.snapshot(parts);
                    }
                }
                LinkTask::Copy(request) => {
                    let (slice, effects) = bucket::copy(request.cursor.as_deref(), request.max_bytes);
                    self.take(effects);
                    if let Some(access) = self.link.bucket() {
                        access.link.log.copied(slice.map(|it| Slice { frame: it.frame, next: it.next }));
                    }
                }
                LinkTask::Discard => self.take(bucket::discard()),
                LinkTask::Linked => self.note_linked(0, 0),
                LinkTask::Failed(failure) => self.fail_bucket(failure),
                LinkTask::Warning(text) => self.log("warn", text),
            }
            clock::advance();
        }
        has_run
    }

    fn merge_log(&mut self, LogBatch { parts, frames, end }: LogBatch) -> Result<(), String> {
        // The replica starts only now, since a failed start cannot be repeated once it exists.
        if self.link.bucket().is_some_and(|access| !std::mem::replace(&mut access.has_started, true)) {
            bucket::enable();
            self.start_replica(0)?;
        }
        if !(parts.is_empty() && frames.is_empty()) {
            self.requests.retry_blocked_writes();
        }
        let end = end.map(|it| bucket::LogEnd { read_at: it.read_at, bucket_time: it.bucket_time });
        bucket::merge(&parts, &frames, end).map(|effects| self.take(effects))
    }

    fn fail_bucket(&mut self, failure: LogFailure) {
        let Some(name) = self.link.bucket().map(|access| access.location.name.clone()) else { return };
        match failure {
            LogFailure::Fatal(reason) => self.stop(Some(format!("{name}: {reason}"))),
            LogFailure::Rejected(reason) => self.note_unlinked(format!("{name}: {reason}"), false),
            LogFailure::Unreachable(reason) => self.note_unlinked(format!("{name}: {reason}"), true),
        }
    }

    /// Looks up the AWS credentials, and then sends the requests that wait for them. `outcome` is
    /// that of the lookup's previous step.
    pub(crate) fn sign_bucket_requests(&mut self, outcome: Option<Outcome>) {
        let Some(access) = self.link.bucket() else { return };
        let found = match access.role.look_up(&access.credentials, outcome, wall_ms()) {
            Lookup::Needs(command) => return self.begin_operation(PendingOperation::BucketCredentials, command),
            Lookup::Done(found) => found,
        };
        let sign = |(id, request)| (id, found.as_ref().map(|it| access.location.request(request, it, wall_ms())));
        for (number, signed) in access.unsigned.drain(..).map(sign).collect::<Vec<_>>() {
            match signed {
                Ok(S3Request { method, url, headers, body, timeout_ms, read_bytes }) => {
                    self.begin_operation(PendingOperation::Bucket(number), |id| {
                        Command::Fetch(Fetch { id, method: method.into(), url, headers, body, timeout_ms, read_bytes })
                    });
                }
                Err(reason) => self.finish_bucket_request(number, ObjectOutcome::Failed(reason.clone()).into()),
            }
        }
    }

    pub(crate) fn finish_bucket_request(&mut self, number: u64, reply: ObjectReply) {
        if let Some(access) = self.link.bucket() {
            access.link.log.complete(number, reply, now());
        }
    }

    /// Reports the response to a `fetch`, with one `name: value` per line of `headers`.
    pub fn complete_fetch(&mut self, id: u32, status: u16, headers: &str, body: Vec<u8>) {
        let headers = parse_headers(headers).unwrap_or_default();
        let [location, etag, date, retry_after] =
            ["location", "etag", "date", "retry-after"].map(|name| header(&headers, name));
        let Some(&PendingOperation::Bucket(number)) = self.operations.get(&id) else {
            return self.complete(id, Outcome::Fetched((status, location.map(str::to_owned), body)));
        };
        self.operations.remove(&id);
        self.finish_bucket_request(number, S3Response { status, etag, date, retry_after, body }.into());
    }
}
