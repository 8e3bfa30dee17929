//! The rules that a run can break, the situations that it should reach, and their counts.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, fs, io};

/// How many lines of a history are printed, from its end.
const PRINTED_LINES: usize = 40;

/// A guarantee that the model checks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// A write shows until it is removed or overwritten.
    WriteSurvives,
    /// A write outlives a deadline that was extended, removed or ignored (TTLs 2, 4 and 5).
    ExtensionKeepsValue,
    /// An item is absent from its deadline on, and earlier writes stay expired (TTLs 1, 2 and 6).
    AbsentAfterDeadline,
    /// No response has an `expires_at` in the past (TTLs 1).
    NoPastDeadline,
    /// A read reports the deadline that applies (TTLs 3 and 4).
    ReportedDeadline,
    /// A removed or overwritten write stays gone.
    RemovalHolds,
    /// A removed or overwritten write stays gone if it was retried (Retries 3).
    RemovalCoversRetries,
    /// A counter of which nothing is left is absent, and does not read as 0.
    EmptyCounterIsAbsent,
    /// An increment counts once (Retries 1).
    CountsOnce,
    /// A retry succeeds at a replica that has the first attempt (Retries 2).
    RetrySucceeds,
    /// A bootstrapping or disconnected replica does not reject a retry (Retries 2).
    RetryIsDeferred,
    /// A replica does not reject a retry whose first attempt is in its inbox (Retries 2).
    RetryWaitsForInbox,
    /// Idempotency keys are scoped by subject, and bound to one request within it (Retries 4).
    KeyScope,
    /// A bounded counter sells only what it has.
    NeverOversold,
    /// A value consists of writes that the replica can have received.
    ValueWasWritten,
    /// A request is rejected only for a documented reason.
    ExpectedStatus,
    /// Listings and views equal the data.
    ViewsMatchData,
    /// A trigger writes once if its condition is met, and otherwise never.
    TriggerFiresOnce,
    /// Replicas converge when the faults stop.
    Convergence,
    /// No call panics or traps.
    NoCrash,
}

/// A situation that the seeds must reach for the test to mean anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Situation {
    /// An item was read.
    Read,
    /// The model knew the fate of every write to the item that was read.
    ExactRead,
    /// A read had to show a write whose first deadline had passed.
    ReadOfExtendedWrite,
    /// A read had to omit an expired write.
    ReadOfExpiredWrite,
    /// A read had to omit a removed write that two replicas had applied.
    ReadOfRemovedRetry,
    /// An item was written within a second after its deadline.
    WriteJustAfterDeadline,
    /// A deadline was moved forward.
    TtlShortened,
    /// A deadline was removed with `null`.
    TtlCleared,
    /// A replica was away from before an extension until after the old deadline.
    ExtensionMissed,
    /// A write at a disconnected replica was retried at another.
    RetryAfterTimeout,
    /// A write was retried after it had been removed.
    RetryAfterRemoval,
    /// A write was retried after its writer had been folded.
    RetryAfterFolding,
    /// A write was retried at a bootstrapping replica.
    RetryWhileBootstrapping,
    /// A write was retried after its `expires_at`.
    RetryAfterDeadline,
    /// Two subjects used the same idempotency key.
    KeySharedBySubjects,
    /// A removal with `dayfly-observed` left a later write alone.
    ObservedRemoval,
    /// A bounded counter rejected a decrement.
    SoldOut,
    /// A view with rows was compared with the data.
    ViewCompared,
    /// A trigger wrote.
    TriggerFired,
    /// A replica started from an old checkpoint.
    RestartFromCheckpoint,
    /// A replica was frozen for longer than the retention.
    LongFreeze,
    /// After an upgrade, a read had to omit a write whose TTL was set before it. Not in `ALL`.
    ReadOfTtlFromMixedCluster,
}

impl Situation {
    /// All situations that occur without an earlier version.
    pub const ALL: [Self; 21] = [
        Self::Read,
        Self::ExactRead,
        Self::ReadOfExtendedWrite,
        Self::ReadOfExpiredWrite,
        Self::ReadOfRemovedRetry,
        Self::WriteJustAfterDeadline,
        Self::TtlShortened,
        Self::TtlCleared,
        Self::ExtensionMissed,
        Self::RetryAfterTimeout,
        Self::RetryAfterRemoval,
        Self::RetryAfterFolding,
        Self::RetryWhileBootstrapping,
        Self::RetryAfterDeadline,
        Self::KeySharedBySubjects,
        Self::ObservedRemoval,
        Self::SoldOut,
        Self::ViewCompared,
        Self::TriggerFired,
        Self::RestartFromCheckpoint,
        Self::LongFreeze,
    ];
}

/// The results of one or more seeds.
#[derive(Clone, Debug, Default)]
pub struct Report {
    /// How many seeds ran.
    pub seeds: u64,
    /// For each broken rule, the seeds that broke it and a description of the first violation.
    pub violations: BTreeMap<Rule, BTreeMap<u64, String>>,
    /// How often each situation occurred.
    pub situations: BTreeMap<Situation, u64>,
    /// Exact reads by type name. The type of a field is counted as `map` or `pair`, too.
    pub exact_reads: BTreeMap<&'static str, u64>,
}

impl Report {
    pub(super) fn count(&mut self, situation: Situation, has_occurred: bool) {
        if has_occurred {
            *self.situations.entry(situation).or_default() += 1;
        }
    }

    pub(super) fn merge(&mut self, other: Self) {
        self.seeds += other.seeds;
        for (rule, seeds) in other.violations {
            self.violations.entry(rule).or_default().extend(seeds);
        }
        for (situation, count) in other.situations {
            *self.situations.entry(situation).or_default() += count;
        }
        for (name, count) in other.exact_reads {
            *self.exact_reads.entry(name).or_default() += count;
        }
    }

    /// Replaces the directory with one that has the whole history of each violation.
    pub fn save_histories(&self, directory: &Path) -> io::Result<()> {
        if directory.exists() {
            fs::remove_dir_all(directory)?;
        }
        fs::create_dir_all(directory)?;
        for (rule, seeds) in &self.violations {
            for (seed, history) in seeds {
                fs::write(directory.join(format!("{seed}-{rule:?}.txt")), format!("{history}\n"))?;
            }
        }
        Ok(())
    }

    /// The situations that never occurred.
    pub fn missing_situations(&self) -> Vec<Situation> {
        Situation::ALL.into_iter().filter(|situation| !self.situations.contains_key(situation)).collect()
    }
}

/// Prints the end of the shortest history for each broken rule, and then the counts.
impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (rule, seeds) in &self.violations {
            let Some((seed, history)) = seeds.iter().min_by_key(|(_, history)| history.len()) else { continue };
            let lines: Vec<&str> = history.lines().collect();
            let end = lines[lines.len().saturating_sub(PRINTED_LINES).max(1)..].join("\n");
            writeln!(f, "seed {seed} breaks {rule:?}: {}\n{end}\n", lines[0])?;
        }
        writeln!(f, "situations: {:?}\nexact reads: {:?}", self.situations, self.exact_reads)?;
        for (rule, seeds) in &self.violations {
            let first: Vec<&u64> = seeds.keys().take(12).collect();
            writeln!(f, "{rule:?} is broken by {} of {} seeds, first by {first:?}", seeds.len(), self.seeds)?;
        }
        Ok(())
    }
}
