//! The layout of a bucket, which `dayfly_common::storage::archive` defines for all hosts.

use std::sync::Arc;
use std::time::Duration;

use dayfly_common::storage::archive::{ObjectCheckpoints, PartSink, ReplicaAccess};
use dayfly_common::storage::{BundlePart, LoadedValues, SavedParts};

use super::job::{Job, bundle_parts, job, poll_job};
use super::layout::{CompactionProgress, Layout, Merged, SaveJob};
use super::object_client::ObjectClient;
use crate::cell::Slot;
use crate::context::Context;

/// How long the requests of a load or a shutdown are repeated. There is no later attempt.
const LAST_RETRY_TIMEOUT: Duration = Duration::from_secs(20);
/// The same for another save, for which responses or a freeze may be waiting. Once one has failed,
/// the next ones make a single attempt.
const SAVE_RETRY_TIMEOUT: Duration = Duration::from_secs(5);

type Archive = Arc<ObjectCheckpoints<ObjectClient>>;
/// A call of the replica that a cleanup waits for.
type PendingCall = Slot<Box<dyn FnOnce(&mut Context) + Send>>;

pub struct Objects {
    client: ObjectClient,
    archive: Archive,
    cleanup: Option<Job<Result<(), String>>>,
    call: PendingCall,
    /// Whether the latest save has failed. No cleanup begins then.
    is_failing: bool,
}

impl Objects {
    pub fn new(client: ObjectClient) -> Self {
        let archive = Arc::new(ObjectCheckpoints::new(client.clone()));
        Self { client, archive, cleanup: None, call: PendingCall::default(), is_failing: false }
    }

    fn note_failing(&mut self, is_failing: bool) {
        self.is_failing = is_failing;
        self.client.set_retry_timeout(if is_failing { Duration::ZERO } else { SAVE_RETRY_TIMEOUT });
    }

    fn is_cleanup_due(&self) -> bool {
        self.cleanup.is_none() && !self.is_failing && self.archive.is_cleanup_due()
    }

    fn begin_cleanup(&mut self, cx: &mut Context) {
        let replica = ArchivedReplica { archive: Arc::clone(&self.archive), call: self.call.clone() };
        let cleanup = self.archive.begin_cleanup(cx.replica.folding_generation());
        self.cleanup = cleanup.map(|cleanup| job(&self.archive, async move |it| it.clean_up(cleanup, &replica).await));
    }
}

impl Layout for Objects {
    fn name(&self) -> &'static str {
        "data"
    }

    fn value_name(&self, key: &str) -> String {
        format!("{}/{key}", self.client)
    }

    fn load(&mut self) -> Job<Result<LoadedValues, String>> {
        // The former archive would skip the objects that it has already read.
        self.abandon_compaction();
        self.archive = Arc::new(ObjectCheckpoints::new(self.client.clone()));
        self.client.set_retry_timeout(LAST_RETRY_TIMEOUT);
        job(&self.archive, async |it| it.load().await)
    }

    fn note_merged(&mut self, Merged { version, needs_resealing }: Merged, _now: Duration) {
        self.archive.note_loaded(version);
        if needs_resealing {
            self.archive.replace_all();
        }
        self.note_failing(false);
    }

    fn note_reset(&mut self) {
        self.abandon_compaction();
    }

    fn note_new_instance(&mut self) {
        self.archive.note_new_instance();
    }

    fn save(&mut self, cx: &mut Context) -> Option<SaveJob> {
        let changed = SavedParts::from(cx.replica.save(self.archive.version()));
        if changed.parts.is_empty() {
            return None;
        }
        let delta = cx.replica.take_journal();
        Some(job(&self.archive, async |it| it.append(changed, delta.map(bundle_parts)).await.map(|()| None)))
    }

    fn note_saved(&mut self, _cx: &mut Context, is_stored: bool) {
        self.note_failing(!is_stored);
    }

    fn request_compaction(&mut self, cx: &Context, _is_awaited: bool) {
        self.archive.request_cleanup(cx.state.is_leaving);
    }

    fn is_compacting(&self) -> bool {
        self.cleanup.is_some() || self.is_cleanup_due()
    }

    fn compact(&mut self, cx: &mut Context, may_begin: bool, _is_awaited: bool) -> CompactionProgress {
        if may_begin && self.is_cleanup_due() {
            self.begin_cleanup(cx);
        }
        match poll_job(&mut self.cleanup) {
            Some(Err(reason)) => return CompactionProgress::Failed(reason),
            Some(Ok(())) => self.archive.unread().into_iter().for_each(|problem| cx.log("warn", problem)),
            // A frozen replica continues the cleanup when it wakes.
            None if may_begin && let Some(call) = self.call.take() => call(cx),
            None => return CompactionProgress::Waits,
        }
        CompactionProgress::Advanced
    }

    fn abandon_compaction(&mut self) {
        self.cleanup = None;
        self.call.take();
    }

    fn begin_pass(&mut self, cx: &Context) {
        self.client.set_time(cx.clock.now());
        if cx.state.is_leaving {
            self.client.set_retry_timeout(LAST_RETRY_TIMEOUT);
        }
    }

    fn end_pass(&mut self, cx: &mut Context) {
        self.client.io.send(&mut cx.commands);
    }

    fn due(&self, _may_compact: bool) -> Option<Duration> {
        self.client.wake_at()
    }
}

struct ArchivedReplica {
    archive: Archive,
    call: PendingCall,
}

impl ArchivedReplica {
    /// The job is dropped if the replica discards its state, so it never sees such a result.
    async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut Context) -> T + Send + 'static,
    ) -> Result<T, String> {
        let result = Slot::default();
        let slot = result.clone();
        self.call.fill(Box::new(move |cx| slot.fill(call(cx))));
        Ok(result.filled().await)
    }
}

impl PartSink for ArchivedReplica {
    async fn join(&self, _key: String, parts: Vec<BundlePart>) -> Result<Option<String>, String> {
        self.call(move |cx| {
            let mut join = |part: &BundlePart| cx.replica.load(&part.chunk).map(|effects| cx.take(effects)).err();
            parts.iter().fold(None, |rejection, part| join(part).or(rejection))
        })
        .await
    }
}

impl ReplicaAccess for ArchivedReplica {
    async fn retired(&self, writers: Vec<String>) -> Result<Vec<String>, String> {
        self.call(move |cx| cx.replica.retired(&writers)).await
    }

    async fn snapshot(&self) -> Result<(Vec<BundlePart>, Vec<String>), String> {
        let archive = Arc::clone(&self.archive);
        self.call(move |cx| {
            let unsaved = cx.replica.save(archive.version()).parts.into_iter().map(|part| part.key).collect();
            (bundle_parts(cx.replica.save(0).parts), unsaved)
        })
        .await
    }
}
