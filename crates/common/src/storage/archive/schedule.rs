//! Decides when a replica cleans up its archive, and whether it lists the objects for that.

/// Listing the store costs as much as an upload, so a cleanup lists it only after this many bytes
/// of changes, or after `UNLISTED_ROUNDS_MAX` cleanups.
const UNLISTED_BYTES_MAX: usize = 64 << 10;
const UNLISTED_ROUNDS_MAX: u32 = 60;
/// Number of saves after which a cleanup runs even if none was requested.
const SAVES_PER_CLEANUP_MAX: u32 = 32;

/// The extent of a cleanup.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cleanup {
    /// Deletes the objects that this replica has superseded.
    Own,
    /// Lists the store, deletes all superseded objects, and compacts the others if that is due.
    All,
}

#[derive(Debug, Default)]
pub(super) struct CleanupSchedule {
    /// Whether the last listing found nothing left to delete or compact.
    pub(super) is_clean: bool,
    is_requested: bool,
    /// Number of saves since the last cleanup began.
    saves: u32,
    /// Bytes of changes appended since the last listing.
    added_bytes: usize,
    /// Number of cleanups since the first save after the last listing.
    unlisted_rounds: u32,
    /// `folding.generation` at the last listing. It changes when dead writers are collected.
    generation: u64,
}

impl CleanupSchedule {
    pub(super) fn note_save(&mut self, bytes: usize) {
        self.saves += 1;
        self.added_bytes += bytes;
    }

    pub(super) fn request(&mut self, is_thorough: bool) {
        self.is_requested = true;
        self.is_clean &= !(is_thorough && self.added_bytes > 0);
    }

    pub(super) fn is_due(&self) -> bool {
        self.is_requested || self.saves >= SAVES_PER_CLEANUP_MAX
    }

    pub(super) fn begin(&mut self, generation: u64) -> Option<Cleanup> {
        self.is_requested = false;
        let has_saved = std::mem::take(&mut self.saves) > 0;
        self.unlisted_rounds += u32::from(has_saved || self.unlisted_rounds > 0);
        let must_list = !self.is_clean
            || self.generation != generation
            || self.unlisted_rounds >= UNLISTED_ROUNDS_MAX
            || self.added_bytes >= UNLISTED_BYTES_MAX;
        if !must_list {
            return has_saved.then_some(Cleanup::Own);
        }
        *self = Self { is_clean: true, generation, ..Self::default() };
        Some(Cleanup::All)
    }
}
