//! The layout of a directory or a key-value store.

use std::sync::Arc;
use std::time::Duration;

use dayfly_common::storage::{BundlePart, KeyValueCheckpoints, LoadedValues};

use super::client::StoreClient;
use super::compaction::Compaction;
use super::job::{Checkpoints, Job, bundle_parts, job};
use super::layout::{CompactionProgress, Layout, Merged, SaveJob};
use crate::context::Context;
use crate::output::NativeCommand;
use crate::replica::Part;

/// A larger delta is not passed on to the other replicas of the process.
const SHARED_BYTES_MAX: usize = 256 << 10;

pub struct Values {
    client: StoreClient,
    pub checkpoints: Checkpoints,
    pub compaction: Compaction,
    /// The path of the directory, or `None` for a key-value store.
    directory: Option<String>,
    /// The chunks of the delta that is being stored, for the other replicas of a native host.
    shared_delta: Option<Vec<Vec<u8>>>,
}

impl Values {
    pub fn new(cx: &mut Context) -> Self {
        // Keys must never repeat, even if the replica restarts under the same name.
        let (client, instance) = (StoreClient::default(), format!("{:016x}", cx.clock.random()));
        let (cluster, is_shared) = (&cx.settings.config.cluster, cx.settings.shares_store());
        let open = if is_shared { KeyValueCheckpoints::new } else { KeyValueCheckpoints::in_directory };
        let checkpoints = Arc::new(open(client.clone(), cluster, &instance));
        let directory = cx.settings.directory().map(str::to_owned);
        Self {
            client,
            compaction: Compaction::new(Arc::clone(&checkpoints)),
            checkpoints,
            directory,
            shared_delta: None,
        }
    }

    /// The journal has a part for each writer. Every new instance of a shared store loads them, and
    /// each part costs it a call, so they are merged there.
    fn delta_parts(&self, cx: &mut Context, parts: Vec<Part>) -> Vec<BundlePart> {
        if parts.len() < 2 || self.directory.is_some() {
            return bundle_parts(parts);
        }
        let chunks = Vec::from_iter(parts.into_iter().map(|part| part.chunk));
        let merged = cx.replica.merge_chunks(&chunks).expect("the replica has just encoded these chunks");
        vec![BundlePart::of_merged_delta(merged)]
    }
}

impl Layout for Values {
    fn name(&self) -> &'static str {
        if self.directory.is_some() { "data" } else { "the key-value store" }
    }

    fn value_name(&self, key: &str) -> String {
        self.directory.as_ref().map_or_else(|| format!("the stored value {key}"), |path| format!("{path}/{key}"))
    }

    fn load(&mut self) -> Job<Result<LoadedValues, String>> {
        // A compaction could delete a delta that is stored after the listing, but not loaded.
        self.compaction.abandon();
        job(&self.checkpoints, async |it| it.load().await)
    }

    fn note_merged(&mut self, Merged { version, needs_resealing }: Merged, now: Duration) {
        self.checkpoints.note_version(version.unwrap_or(0));
        if needs_resealing {
            self.checkpoints.replace_all();
        }
        self.compaction.note_loaded(now);
    }

    fn preserve(&self, key: &str) {
        self.checkpoints.preserve(key);
    }

    fn note_reset(&mut self) {
        self.compaction = Compaction::new(Arc::clone(&self.checkpoints));
    }

    fn note_new_instance(&mut self) {
        self.checkpoints.note_version(0);
    }

    fn save(&mut self, cx: &mut Context) -> Option<SaveJob> {
        // After a failure, a delta would lack the changes of the failed save.
        let delta = cx.replica.take_journal().filter(|_| !cx.deltas.is_behind);
        cx.deltas.is_behind = delta.is_none();
        let Some(parts) = delta else {
            let changed = cx.replica.save(self.checkpoints.version()).into();
            return Some(job(&self.checkpoints, async |it| it.store_checkpoint(changed).await.map(|()| None)));
        };
        let (parts, is_complete) = (self.delta_parts(cx, parts), cx.driver.is_complete());
        let bytes: usize = parts.iter().map(|part| part.chunk.len()).sum();
        let is_shared = cx.settings.native.is_some() && (1..=SHARED_BYTES_MAX).contains(&bytes);
        self.shared_delta = is_shared.then(|| parts.iter().map(|part| part.chunk.clone()).collect());
        (!parts.is_empty()).then(|| job(&self.checkpoints, async move |it| it.store_delta(parts, is_complete).await))
    }

    fn note_saved(&mut self, cx: &mut Context, is_stored: bool) {
        let delta = self.shared_delta.take();
        if is_stored {
            delta.into_iter().for_each(|chunks| cx.commands.push(NativeCommand::StoredDelta(chunks)));
            self.compaction.note_saved(cx.clock.steady());
        }
    }

    fn request_compaction(&mut self, cx: &Context, is_awaited: bool) {
        self.compaction.request_check(cx.clock.steady());
        if is_awaited {
            self.checkpoints.request_audit();
            self.compaction.hurry(cx.clock.steady());
        }
    }

    fn is_compacting(&self) -> bool {
        self.compaction.is_active()
    }

    fn compact(&mut self, cx: &mut Context, may_begin: bool, is_awaited: bool) -> CompactionProgress {
        self.compaction.advance(cx, may_begin, is_awaited)
    }

    fn note_state_saved(&mut self) {
        self.compaction.commit();
    }

    fn abandon_compaction(&mut self) {
        self.compaction.abandon();
    }

    fn end_pass(&mut self, cx: &mut Context) {
        self.client.send(&mut cx.commands);
    }

    fn due(&self, may_compact: bool) -> Option<Duration> {
        self.compaction.due().filter(|_| may_compact)
    }
}
