//! Loads and saves checkpoints, and holds output until the state that it shows is stored.
//! `dayfly_common::storage` defines the layout and its compaction.

mod client;
mod compaction;
mod job;
mod layout;
mod loading;
mod object_client;
mod objects;
mod saves;
mod shared;
mod values;

use std::time::Duration;

use dayfly_common::storage::LoadedValues;

pub use self::compaction::ReplicaSource;
use self::object_client::ObjectClient;
use self::objects::Objects;
use self::saves::SaveQueue;
pub use self::saves::{STATE_DROPPED, SaveRequest};
use self::shared::SharedStore;
use self::values::Values;
use crate::context::{Context, Phase};
use crate::deltas::Deltas;
use crate::event::HeldOutput;
use crate::settings::DataLocation;

/// Why output cannot wait for a save.
pub const NOT_LOADED: &str = "the replica has stopped or dropped its state";

pub enum Storage {
    None,
    /// A directory or a bucket.
    Data(Box<SaveQueue>),
    Shared(Box<SharedStore>),
}

impl Storage {
    pub fn new(cx: &mut Context) -> Result<Self, String> {
        Ok(match &cx.settings.data {
            Some(DataLocation::Bucket(url)) => {
                let signer = cx.settings.native.is_none().then(|| cx.settings.locate_bucket(url)).transpose()?;
                let client = ObjectClient::new(url, signer, cx.clock.random());
                Self::Data(Box::new(SaveQueue::new(Objects::new(client), cx)))
            }
            Some(DataLocation::Directory(_)) => Self::Data(Box::new(SaveQueue::new(Values::new(cx), cx))),
            None => Self::on_demand(cx),
        })
    }

    /// Creates the storage of an instance that runs on demand, which is none for other processes.
    pub fn on_demand(cx: &mut Context) -> Self {
        cx.deltas = Deltas::default();
        match cx.settings.shares_store() {
            true => Self::Shared(Box::new(SharedStore::new(SaveQueue::new(Values::new(cx), cx)))),
            false => Self::None,
        }
    }

    fn saves(&self) -> Option<&SaveQueue> {
        match self {
            Self::None => None,
            Self::Data(saves) => Some(saves),
            Self::Shared(store) => Some(&store.saves),
        }
    }

    fn saves_mut(&mut self) -> Option<&mut SaveQueue> {
        match self {
            Self::None => None,
            Self::Data(saves) => Some(saves),
            Self::Shared(store) => Some(&mut store.saves),
        }
    }

    pub fn shared(&mut self) -> Option<&mut SharedStore> {
        match self {
            Self::Shared(store) => Some(store),
            Self::None | Self::Data(_) => None,
        }
    }

    pub fn is_enabled(&self) -> bool {
        self.saves().is_some()
    }

    pub fn is_loading(&self) -> bool {
        self.saves().is_some_and(|saves| saves.loader.announce_at().is_some())
    }

    pub fn is_loaded(&self) -> bool {
        self.saves().is_some_and(|saves| saves.loader.is_loaded())
    }

    pub fn is_saving(&self) -> bool {
        self.saves().is_some_and(|saves| !saves.is_idle())
    }

    pub fn is_compacting(&self) -> bool {
        self.saves().is_some_and(|saves| saves.layout.is_compacting())
    }

    /// Returns whether the stored state is damaged, and a bootstrap has yet to make up for it.
    pub fn is_recovering(&self) -> bool {
        self.saves().is_some_and(|saves| saves.loader.is_recovering())
    }

    /// Returns whether a write is stored before its response even if the client did not ask for
    /// that. The process may get no time to store it afterwards.
    pub fn stores_every_write(&self) -> bool {
        matches!(self, Self::Shared(_))
    }

    /// Returns whether the replica's first requests wait for a compaction.
    pub fn delays_first_requests(&self) -> bool {
        matches!(self, Self::Shared(store) if store.saves.layout.compaction.is_overdue)
    }

    pub fn blocks_driver(&self) -> bool {
        let is_catching_up = matches!(self, Self::Shared(store) if store.is_catching_up());
        is_catching_up || self.is_loading() || self.saves().is_some_and(|saves| saves.is_final)
    }

    pub fn can_run_tasks(&self, cx: &Context) -> bool {
        let is_recovery_due = self.saves().is_some_and(|saves| saves.is_recovery_due(cx));
        cx.state.phase == Phase::Running && !self.blocks_driver() && !is_recovery_due
    }

    /// Returns whether the replica is awake, has caught up with its inbox, and is not held up here.
    pub fn is_serving(&self, cx: &Context) -> bool {
        self.can_run_tasks(cx) && cx.driver.is_awake() && !cx.driver.is_waking()
    }

    pub fn request_load(&mut self, now: Duration) {
        self.saves_mut().into_iter().for_each(|saves| saves.loader.request(now));
    }

    /// Drops the result of a load. The replica has not started.
    pub fn abandon_load(&mut self) {
        self.saves_mut().into_iter().for_each(|saves| saves.loader.abandon());
    }

    /// Merges the stored state. With `pending_start`, the replica starts first, with this bootstrap
    /// timeout.
    pub fn finish_load(
        &mut self,
        cx: &mut Context,
        loaded: Result<LoadedValues, String>,
        pending_start: Option<u32>,
    ) -> Result<(), String> {
        let Some(saves) = self.saves_mut() else { return Ok(()) };
        let loaded = loaded.map_err(|reason| saves.load_error(&reason))?;
        pending_start.map_or(Ok(()), |bootstrap_ms| cx.start_replica(bootstrap_ms))?;
        saves.finish_load(cx, loaded)?;
        let bootstraps = pending_start.is_some_and(|bootstrap_ms| bootstrap_ms > 0) && cx.driver.is_linked();
        self.shared().filter(|_| bootstraps).into_iter().for_each(SharedStore::begin_catch_up);
        Ok(())
    }

    pub fn request_save(&mut self, request: SaveRequest) {
        self.saves_mut().into_iter().for_each(|saves| saves.request_save(request));
    }

    /// Makes output wait for the next save. Returns it if the state cannot be saved.
    pub fn hold(&mut self, cx: &mut Context, output: HeldOutput) -> Option<HeldOutput> {
        self.check_reset(cx);
        let Some(saves) = self.saves_mut().filter(|saves| saves.loader.is_loaded()) else { return Some(output) };
        saves.hold(output);
        None
    }

    pub fn check_reset(&mut self, cx: &mut Context) {
        self.saves_mut().into_iter().for_each(|saves| saves.check_reset(cx));
    }

    pub fn note_new_instance(&mut self) {
        self.saves_mut().into_iter().for_each(|saves| saves.layout.note_new_instance());
    }

    pub fn note_disconnected(&mut self, cx: &mut Context) {
        cx.deltas.drop_frames();
        self.shared().into_iter().for_each(|store| store.missed.note_away(cx.clock.steady()));
    }

    /// Ends the recovery, or begins or continues a load or a save. Returns whether one has
    /// finished.
    pub fn advance_saves(&mut self, cx: &mut Context) -> bool {
        let Some(saves) = self.saves_mut() else { return false };
        saves.layout.begin_pass(cx);
        saves.loader.announce(cx);
        if saves.advance_recovery(cx) {
            return true;
        }
        let was_unchanged = match self {
            Self::None => false,
            Self::Data(saves) => !saves.begin_load() && saves.begin_save(cx),
            Self::Shared(store) => store.begin_job(cx),
        };
        was_unchanged || self.saves_mut().is_some_and(|saves| saves.poll(cx))
    }

    /// Runs the jobs that only a shared store has. Returns whether one has finished.
    pub fn advance_shared(&mut self, cx: &mut Context) -> bool {
        let has_caught_up = self.shared().is_some_and(|store| store.advance_catch_up(cx));
        let is_serving = self.is_serving(cx);
        has_caught_up | self.shared().is_some_and(|store| store.advance(cx, is_serving))
    }

    /// Begins or continues a step of the compaction. Returns whether a part of it has finished.
    pub fn advance_compaction(&mut self, cx: &mut Context) -> bool {
        let may_begin = self.may_compact(cx);
        self.saves_mut().is_some_and(|saves| saves.advance_compaction(cx, may_begin))
    }

    /// Queues the commands of the store's jobs.
    pub fn send_commands(&mut self, cx: &mut Context) {
        self.saves_mut().into_iter().for_each(|saves| saves.layout.end_pass(cx));
    }

    fn may_compact(&self, cx: &Context) -> bool {
        match self {
            Self::None => false,
            // This continues during the last save.
            Self::Data(saves) => saves.is_whole(cx),
            Self::Shared(store) => self.is_serving(cx) && !store.saves.loader.is_recovering(),
        }
    }

    /// Returns the time of the next timer.
    pub fn due(&self, cx: &Context) -> Option<Duration> {
        let of_shared = if let Self::Shared(store) = self { store.due(cx, self.is_serving(cx)) } else { None };
        let saves = self.saves()?;
        let of_layout = saves.layout.due(self.may_compact(cx));
        [saves.loader.announce_at(), saves.compacting_until, of_layout, of_shared].into_iter().flatten().min()
    }

    /// Returns how much longer an instance without other work should take no new requests.
    pub fn standby_left(&self, now: Duration) -> Option<Duration> {
        if let Self::Shared(store) = self { store.turns.standby_left(now) } else { None }
    }

    pub fn is_in_compaction_step(&self) -> bool {
        matches!(self, Self::Shared(store) if store.saves.layout.compaction.is_stepping)
    }
}
