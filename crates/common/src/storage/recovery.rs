//! Decides whether a replica with damaged stored state may serve.
//!
//! Such a replica loads and saves nothing, and bootstraps like a new one. A bootstrap also finishes
//! if there is no peer or broker log, or if they hold another database, so its result is checked
//! before the first response. `wit/recovery.wit` has the order of the calls.

/// How many damaged files an error names.
const NAMED_MAX: usize = 5;

/// A stored file, object or value that cannot be read, or that fails its checksum.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Damage {
    /// A sentence that names it and says what is wrong.
    pub problem: String,
    /// The key of the part that it held, if its name shows that.
    pub part_key: Option<String>,
}

impl Damage {
    /// Describes stored data that could not be read.
    pub fn unreadable(problem: String) -> Self {
        Self { problem, part_key: None }
    }

    /// Describes stored data that fails its checksum.
    pub fn corrupt(name: impl std::fmt::Display) -> Self {
        Self::unreadable(format!("{name} is corrupt: its contents have changed since it was written"))
    }

    /// Returns the warning to log when the recovery begins.
    pub fn warning(&self) -> String {
        format!("{}; trying to recover its data from a peer or the broker log", self.problem)
    }
}

/// The state of a replica whose bootstrap has just finished. See `wit/recovery.wit`.
pub trait BootstrappedState {
    /// Returns whether it has writes of the writer in a part's key, or else of any writer.
    fn has_writer(&mut self, part_key: Option<&str>) -> bool;
    /// Returns whether it has seen every write in a chunk.
    fn has_seen(&mut self, chunk: &[u8]) -> bool;
}

/// Checks that the source of the bootstrap had the stored data. The damaged data cannot be
/// compared, so a source that lacks any of the `intact` chunks is assumed to lack it too.
///
/// # Errors
/// Returns the message with which the replica must stop.
pub fn check<'c>(
    state: &mut impl BootstrappedState,
    damaged: &[Damage],
    mut intact: impl Iterator<Item = &'c [u8]>,
) -> Result<(), String> {
    let has_writers = damaged.iter().all(|damage| state.has_writer(damage.part_key.as_deref()));
    if has_writers && intact.all(|chunk| state.has_seen(chunk)) { Ok(()) } else { Err(unrecovered(damaged)) }
}

fn unrecovered(damaged: &[Damage]) -> String {
    let mut problems = Vec::from_iter(damaged.iter().take(NAMED_MAX).map(|damage| damage.problem.clone()));
    if damaged.len() > NAMED_MAX {
        problems.push(format!("{} more are damaged", damaged.len() - NAMED_MAX));
    }
    format!(
        "{}. No peer or broker log has all of the stored data. Restore a readable copy from a backup, or first start \
         a replica that has the data. To give up the damaged data, move it elsewhere and start again",
        problems.join("; ")
    )
}

/// Returns the message with which a replica stops if the component rejects a stored chunk.
pub fn rejected(name: impl std::fmt::Display, reason: &str) -> String {
    format!(
        "{name} cannot be used: {reason}. If a newer version wrote it, upgrade this replica. Otherwise restore it \
         from a backup, or move it elsewhere to give up its data"
    )
}
