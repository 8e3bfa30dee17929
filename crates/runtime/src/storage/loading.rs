//! Merges stored values into the replica. Damaged ones are replaced with the result of a bootstrap,
//! by the rule in `dayfly_common::storage::recovery`.

use std::time::Duration;
use std::vec;

use dayfly_common::storage::LoadedValues;
use dayfly_common::storage::recovery::{self, BootstrappedState};

use super::layout::{Layout, Merged};
use crate::context::Context;
use crate::replica::Replica;

/// How often the replica may announce that it is still loading.
const ANNOUNCE_EVERY: Duration = Duration::from_millis(200);
/// A resident process merges a load in slices of this length, to serve its other work between them.
const MERGE_SLICE: Duration = Duration::from_millis(100);

/// Whether the replica's state includes the stored state. A save before that could delete data.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum LoadProgress {
    #[default]
    Unloaded,
    Loading {
        announce_at: Duration,
    },
    Loaded,
}

/// What remains to be merged of a load.
struct Unmerged {
    /// The chunks with their keys.
    chunks: vec::IntoIter<(String, Vec<u8>)>,
    writes: Vec<Vec<u8>>,
}

#[derive(Default)]
pub struct Loader {
    unmerged: Option<Unmerged>,
    progress: LoadProgress,
    /// The values of a load that found damage. They stay unloaded until the bootstrap has finished.
    recovering: Option<LoadedValues>,
}

impl Loader {
    pub fn request(&mut self, now: Duration) {
        self.progress = LoadProgress::Loading { announce_at: now + ANNOUNCE_EVERY };
    }

    pub fn abandon(&mut self) {
        self.progress = LoadProgress::Unloaded;
    }

    /// Forgets what was loaded into a state that the replica has discarded.
    pub fn note_reset(&mut self) {
        (self.recovering, self.unmerged) = (None, None);
        if self.is_loaded() {
            self.abandon();
        }
    }

    pub fn is_loaded(&self) -> bool {
        self.progress == LoadProgress::Loaded
    }

    pub fn is_merging(&self) -> bool {
        self.unmerged.is_some()
    }

    /// Returns whether the stored state is damaged, and a bootstrap has yet to make up for it.
    pub fn is_recovering(&self) -> bool {
        self.recovering.is_some()
    }

    /// Returns the time of the next announcement, while a load is pending.
    pub fn announce_at(&self) -> Option<Duration> {
        match self.progress {
            LoadProgress::Loading { announce_at } => Some(announce_at),
            LoadProgress::Unloaded | LoadProgress::Loaded => None,
        }
    }

    pub fn announce(&mut self, cx: &mut Context) {
        if self.announce_at().is_some_and(|at| at <= cx.clock.steady()) {
            self.request(cx.clock.steady());
            if cx.has_started() {
                cx.call(|replica| replica.replay(&[], false));
            }
        }
    }

    /// Begins to merge the values of a load, or sets them aside if some are damaged.
    pub fn finish(
        &mut self,
        cx: &mut Context,
        layout: &mut (impl Layout + ?Sized),
        loaded: LoadedValues,
    ) -> Result<(), String> {
        if loaded.broken.is_empty() {
            return self.merge(cx, layout, loaded);
        }
        loaded.damage(|key| layout.value_name(key)).iter().for_each(|damage| cx.log("warn", damage.warning()));
        (self.progress, self.recovering) = (LoadProgress::Unloaded, Some(loaded));
        Ok(())
    }

    /// Merges the intact values, if the finished bootstrap has made up for the others.
    pub fn recover(&mut self, cx: &mut Context, layout: &mut (impl Layout + ?Sized)) -> Result<(), String> {
        let Some(loaded) = self.recovering.take() else { return Ok(()) };
        let damage = loaded.damage(|key| layout.value_name(key));
        recovery::check(&mut ReplicaState(&mut *cx.replica), &damage, loaded.chunks())?;
        self.merge(cx, layout, loaded)
    }

    fn merge(
        &mut self,
        cx: &mut Context,
        layout: &mut (impl Layout + ?Sized),
        loaded: LoadedValues,
    ) -> Result<(), String> {
        let LoadedValues { mut parts, deltas, writes, .. } = loaded;
        parts.extend(deltas);
        self.unmerged = Some(Unmerged { chunks: parts.into_iter(), writes });
        self.request(cx.clock.steady());
        self.continue_merge(cx, layout)
    }

    /// Merges the next slice of a load, if there is one.
    pub fn continue_merge(&mut self, cx: &mut Context, layout: &mut (impl Layout + ?Sized)) -> Result<(), String> {
        let Some(Unmerged { mut chunks, writes }) = self.unmerged.take() else { return Ok(()) };
        let until = (!cx.settings.is_on_demand()).then(|| cx.clock.steady() + MERGE_SLICE);
        while let Some((key, chunk)) = chunks.next() {
            load_chunk(cx, &chunk, || layout.value_name(&key))?;
            if until.is_some_and(|until| cx.clock.advance() >= until) {
                self.unmerged = Some(Unmerged { chunks, writes });
                return Ok(());
            }
        }
        cx.clock.advance();
        if !writes.is_empty() {
            cx.call(|replica| replica.replay(&writes, false));
        }
        // A replica that is already running may have unsaved changes, so it saves everything.
        let version = (cx.driver.wakes() == 0).then(|| cx.replica.save(u64::MAX).version);
        if version.is_some() {
            cx.replica.reset_journal();
        }
        layout.note_merged(Merged { version, needs_resealing: cx.replica.needs_resealing()? }, cx.clock.steady());
        self.progress = LoadProgress::Loaded;
        Ok(())
    }

    /// Joins what other instances have stored, such as writes that they could not publish.
    pub fn merge_reread(&mut self, cx: &mut Context, layout: &(impl Layout + ?Sized), loaded: LoadedValues) {
        if let Some(unloaded) = &mut self.recovering {
            return unloaded.extend(loaded);
        }
        let LoadedValues { parts, deltas, writes, .. } = loaded;
        if parts.is_empty() && deltas.is_empty() && writes.is_empty() {
            return;
        }
        for (key, chunk) in parts.iter().chain(&deltas) {
            cx.replica.note_stored_part(chunk);
            match cx.replica.load(chunk) {
                Ok(effects) => cx.take(effects),
                Err(_) => layout.preserve(key),
            }
        }
        cx.call(|replica| replica.replay(&writes, false));
        if cx.driver.is_awake() {
            // The heartbeat has the new state digest, which prompts peers to fetch those writes.
            cx.driver.wake(cx.driver.awake_until_ms(), cx.clock.now());
        }
    }
}

fn load_chunk(cx: &mut Context, chunk: &[u8], name: impl FnOnce() -> String) -> Result<(), String> {
    match cx.replica.load(chunk) {
        Ok(effects) => cx.take(effects),
        Err(reason) => {
            // A missing cluster key is the clearer error.
            cx.replica.needs_resealing()?;
            return Err(recovery::rejected(name(), &reason));
        }
    }
    Ok(())
}

struct ReplicaState<'a>(&'a mut dyn Replica);

impl BootstrappedState for ReplicaState<'_> {
    fn has_writer(&mut self, part_key: Option<&str>) -> bool {
        self.0.has_writer(part_key)
    }

    fn has_seen(&mut self, chunk: &[u8]) -> bool {
        self.0.has_seen(chunk)
    }
}
