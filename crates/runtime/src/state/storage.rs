//! The kinds of store, and every point at which their state differs.

use std::time::Duration;

use crate::clock::steady;
use crate::state::saves::{HeldOutput, LoadProgress, SaveQueue, SaveRequest};
use crate::state::shared::SharedStore;

pub enum Storage {
    None,
    Directory(Box<SaveQueue>),
    Shared(Box<SharedStore>),
}

impl Storage {
    pub fn saves(&self) -> Option<&SaveQueue> {
        match self {
            Self::None => None,
            Self::Directory(saves) => Some(saves),
            Self::Shared(store) => Some(&store.saves),
        }
    }

    pub fn saves_mut(&mut self) -> Option<&mut SaveQueue> {
        match self {
            Self::None => None,
            Self::Directory(saves) => Some(saves),
            Self::Shared(store) => Some(&mut store.saves),
        }
    }

    pub fn shared(&mut self) -> Option<&mut SharedStore> {
        match self {
            Self::Shared(store) => Some(store),
            Self::None | Self::Directory(_) => None,
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.saves().is_some()
    }

    pub fn is_loading(&self) -> bool {
        self.saves().is_some_and(|saves| saves.announce_at().is_some())
    }

    pub fn is_loaded(&self) -> bool {
        self.saves().is_some_and(|saves| saves.load == LoadProgress::Loaded)
    }

    /// Returns whether the stored state is damaged, and a bootstrap has yet to make up for it.
    pub fn is_recovering(&self) -> bool {
        self.saves().is_some_and(|saves| saves.recovering.is_some())
    }

    /// Returns the reason why the latest save failed.
    pub fn error(&self) -> Option<&str> {
        self.saves()?.error.as_deref()
    }

    /// Returns whether a write is stored before its response even if the client did not ask for
    /// that. The process may get no time to store it afterwards.
    pub fn stores_every_write(&self) -> bool {
        matches!(self, Self::Shared(_))
    }

    pub fn blocks_driver(&self) -> bool {
        let is_catching_up = matches!(self, Self::Shared(store) if store.catch_up.is_some());
        is_catching_up || self.is_loading() || self.saves().is_some_and(|saves| saves.is_final)
    }

    /// Returns whether the replica's first requests wait for a compaction.
    pub fn delays_first_requests(&self) -> bool {
        matches!(self, Self::Shared(store) if store.saves.compaction.is_overdue)
    }

    /// Returns the time of the next timer. Some timers run only while the replica `is_serving`.
    pub fn due(&self, is_serving: bool) -> Option<Duration> {
        match self {
            Self::None => None,
            Self::Directory(saves) => saves.announce_at(),
            Self::Shared(store) => store.due(is_serving).into_iter().chain(store.saves.announce_at()).min(),
        }
    }

    pub fn request_load(&mut self) {
        self.saves_mut().into_iter().for_each(SaveQueue::request_load);
    }

    pub fn request_save(&mut self, request: SaveRequest) {
        let Some(saves) = self.saves_mut() else { return };
        saves.held.push(HeldOutput::Save(request));
        saves.is_final |= matches!(request, SaveRequest::Final) && saves.load == LoadProgress::Loaded;
    }

    /// Returns whether writes must wait for further ones. `has_new_write` may begin such a wait.
    pub fn collects_writes(&mut self, has_new_write: impl FnOnce() -> bool) -> bool {
        let Some(store) = self.shared() else { return false };
        if has_new_write() {
            store.siblings.turns.begin_collecting(steady());
        }
        store.siblings.turns.collects_until.is_some()
    }

    pub fn note_admitted_write(&mut self) {
        self.shared().into_iter().for_each(|store| store.siblings.turns.count_write());
    }

    pub fn note_applied_write(&mut self) {
        self.shared().into_iter().for_each(SharedStore::note_write);
    }

    pub fn note_last_response(&mut self) {
        self.shared().into_iter().for_each(|store| store.siblings.end_turn());
    }

    pub fn note_broker_message(&mut self) {
        self.shared().into_iter().for_each(|store| store.missed.note_heard(steady()));
    }

    /// Drops the frames that wait for a save. The driver reports them as failed, like the frames
    /// that were in flight.
    pub fn note_disconnected(&mut self) {
        if let Some(store) = self.shared() {
            store.siblings.held_frames.clear();
            store.missed.note_away(steady());
        }
    }
}
