//! Performs the tasks of a replica's bucket.

use dayfly_bucket_log::{LinkTask, LogFailure};
use tokio::time::{Instant, timeout_at};
use tracing::warn;

use super::component::DrivenInstance;
use crate::broker::BrokerError;
use crate::lost::CallError;
use crate::report::Ended;

impl DrivenInstance {
    /// Loads the database from the bucket, if there is one. Any failure ends the replica.
    pub(super) async fn open_bucket(&mut self) -> Result<(), Ended> {
        let Some(bucket) = &mut self.connection.bucket else { return Ok(()) };
        bucket.link.connect();
        loop {
            while let Some(result) = self.run_bucket_task(false)? {
                result.map_err(Ended::Refused)?;
            }
            if self.driver.is_linked() {
                return Ok(());
            }
            let until = self.bucket_due().unwrap_or_else(|| Instant::now() + dayfly_driver::SLEEP_MAX);
            if let Ok(event) = timeout_at(until, self.connection.next()).await {
                self.connection.handle(&mut self.driver, event).map_err(|exit| exit.0)?;
            }
        }
    }

    /// Runs the tasks that are due, and returns whether the driver needs another turn.
    pub(super) fn run_bucket_tasks(&mut self, has_watches: bool) -> Result<bool, Ended> {
        let mut has_run = false;
        while let Some(result) = self.run_bucket_task(has_watches)? {
            result.or_else(|error| self.connection.note_unlinked(&mut self.driver, error)).map_err(|exit| exit.0)?;
            has_run = true;
        }
        Ok(has_run)
    }

    pub(super) fn bucket_due(&self) -> Option<Instant> {
        self.connection.bucket.as_ref()?.link.due(&self.driver).map(|due| self.clock.at(due))
    }

    /// Runs the next task. The inner error is one from which the replica can recover.
    fn run_bucket_task(&mut self, has_watches: bool) -> Result<Option<Result<(), BrokerError>>, Ended> {
        let Some(bucket) = &mut self.connection.bucket else { return Ok(None) };
        let Some(task) = bucket.link.next(&mut self.driver, has_watches, self.clock.now()) else { return Ok(None) };
        bucket.broker.note_read(&bucket.link.log);
        let error_of = |failure| bucket.broker.error_of(failure);
        match task {
            LinkTask::Request(id, request) => bucket.send(id, request),
            LinkTask::Merge(batch) => match self.instance.merge_log(&batch) {
                Ok(effects) => self.take(effects),
                Err(CallError::Refused(reason)) => return Err(Ended::Refused(error_of(LogFailure::Fatal(reason)))),
                Err(CallError::Lost(lost)) => return Err(Ended::Lost(lost)),
            },
            LinkTask::Snapshot(kind) => {
                let (parts, effects) = self.instance.snapshot(kind).map_err(Ended::Lost)?;
                self.take(effects);
                if let Some(bucket) = &mut self.connection.bucket {
                    bucket.link.log.snapshot(parts);
                }
            }
            LinkTask::Copy(request) => {
                let (slice, effects) = self.instance.copy(&request).map_err(Ended::Lost)?;
                self.take(effects);
                if let Some(bucket) = &mut self.connection.bucket {
                    bucket.link.log.copied(slice);
                }
            }
            LinkTask::Discard => {
                let effects = self.instance.discard().map_err(Ended::Lost)?;
                self.take(effects);
            }
            LinkTask::Linked => self.connection.note_bucket_linked(&mut self.driver),
            LinkTask::Failed(failure @ LogFailure::Fatal(_)) => return Err(Ended::Refused(error_of(failure))),
            LinkTask::Failed(failure) => return Ok(Some(Err(error_of(failure)))),
            LinkTask::Warning(text) => warn!("{}: {text}", bucket.broker),
        }
        Ok(Some(Ok(())))
    }
}
