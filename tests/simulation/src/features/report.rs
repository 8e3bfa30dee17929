//! The results of a features run: violated guarantees, and coverage counts for the situations that
//! the seeds should reach.

use std::collections::BTreeMap;
use std::path::Path;
use std::{fmt, fs, io};

/// Number of trailing lines printed from the history of a violation.
const PRINTED_LINES: usize = 40;

/// A guarantee that the model checks. Section names and numbers in the variants' descriptions refer
/// to `docs/reference/guarantees.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Rule {
    /// A write stays visible until it is removed or overwritten.
    WriteSurvives,
    /// A write stays visible past a deadline that was extended, was removed, or is void because of
    /// concurrent writes (TTL guarantees 2, 4 and 5).
    ExtensionKeepsValue,
    /// An item is absent from its deadline on, and expired writes never reappear (TTL guarantees 1,
    /// 2 and 6).
    AbsentAfterDeadline,
    /// Once the replicas agree that a value has expired, it never returns.
    ExpiryIsFinal,
    /// No response has an `expires_at` in the past (TTL guarantee 1).
    NoPastDeadline,
    /// A read reports the deadline of the current value (TTL guarantees 3 and 4).
    ReportedDeadline,
    /// Without concurrency, `expire` and `ttl_if_none` behave as in a sequential store.
    SequentialTtls,
    /// A removed or overwritten write never reappears.
    RemovalHolds,
    /// A removed or overwritten write does not reappear through a retry (retry guarantee 3).
    RemovalCoversRetries,
    /// A counter with no remaining increments is absent, rather than reading as 0.
    EmptyCounterIsAbsent,
    /// A retried increment counts only once (retry guarantee 1).
    CountsOnce,
    /// A retry succeeds at a replica that has the first attempt (retry guarantee 2).
    RetrySucceeds,
    /// A bootstrapping or disconnected replica does not reject a retry (retry guarantee 2).
    RetryIsDeferred,
    /// A replica does not reject a retry whose first attempt is in its inbox (retry guarantee 2).
    RetryWaitsForInbox,
    /// Each token subject has separate idempotency keys, and a key cannot be reused for a different
    /// request (retry guarantee 4).
    KeyScope,
    /// A bounded counter never accepts decrements that exceed its balance.
    NeverOversold,
    /// A value contains only writes that the replica may have received.
    ValueWasWritten,
    /// A request is rejected only for a documented reason.
    ExpectedStatus,
    /// Key listings, views and watches match the stored values.
    ViewsMatchData,
    /// Importing an export, once or twice, reproduces the values and TTLs.
    ExportRestores,
    /// Sizes, membership tests, pages and rankings match the whole values.
    PartsMatchValue,
    /// A trigger writes once if its condition is met, and otherwise never.
    TriggerFiresOnce,
    /// Replicas converge when the faults stop.
    Convergence,
    /// A cluster without requests stops writing, apart from folding.
    IdleClusterStopsWriting,
    /// No call panics or traps, and no replica writes without bound.
    NoCrash,
}

/// A coverage target. The test fails unless some seed reaches each of these situations.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Situation {
    /// An item was read.
    Read,
    /// An item was read, and the model knew for each of its writes whether it must be visible.
    ExactRead,
    /// A read had to include a write whose original deadline had passed, for example because its
    /// TTL was extended or removed.
    ReadOfExtendedWrite,
    /// A read had to omit an expired write.
    ReadOfExpiredWrite,
    /// A write was applied at two replicas because of a retry, and then removed. A read had to omit
    /// it.
    ReadOfRemovedRetry,
    /// An item was written within a second after its deadline.
    WriteJustAfterDeadline,
    /// A deadline was moved to an earlier time.
    TtlShortened,
    /// A request removed a TTL by setting it to `null`.
    TtlCleared,
    /// A replica missed a TTL extension, and was frozen or disconnected until after the old
    /// deadline.
    ExtensionMissed,
    /// A write at a disconnected replica was retried at another replica.
    RetryAfterTimeout,
    /// A write was retried after it had been removed.
    RetryAfterRemoval,
    /// A write was retried after the writer id of its first attempt had been garbage-collected.
    RetryAfterFolding,
    /// A write was retried at a bootstrapping replica.
    RetryWhileBootstrapping,
    /// A write was retried after its `expires_at`.
    RetryAfterDeadline,
    /// Two users (subjects of access tokens) sent the same idempotency key.
    KeySharedBySubjects,
    /// A removal that was limited to the data seen by an earlier read (`dayfly-observed`) left in
    /// place a write that the read had not seen.
    ObservedRemoval,
    /// A bounded counter rejected a decrement.
    SoldOut,
    /// A non-empty view was compared with the stored values.
    ViewCompared,
    /// An export with TTLs was imported into a new cluster.
    ExportWithTtls,
    /// A set or map was read in several pages.
    CollectionPaged,
    /// A trigger fired and performed its write.
    TriggerFired,
    /// A replica started from an old checkpoint.
    RestartFromCheckpoint,
    /// A replica was frozen for longer than the cluster waits for a silent replica.
    LongFreeze,
    /// A read of a key that receives `expire` requests had to include a write.
    RenewedKeyRead,
    /// A read of such a key had to omit a deleted write.
    RenewedKeyDeleted,
    /// A read of such a key had to omit an expired write.
    RenewedKeyExpired,
    /// A key that was deleted and created again had to be unaffected by its earlier TTL.
    RecreatedAfterExpire,
    /// A key was compared with a sequential store.
    SequentialRenewals,
    /// The model knew which of several concurrent TTLs had to apply.
    ConcurrentRenewals,
    /// An `expire` was retried at a replica that may have lacked the first attempt.
    ExpireRetried,
    /// After an upgrade, a read had to omit an expired write whose TTL was set before the upgrade.
    /// Not part of `ALL`, since it needs two versions.
    ReadOfTtlFromMixedCluster,
}

impl Situation {
    /// All situations that can occur in a single-version cluster.
    pub const ALL: [Self; 30] = [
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
        Self::ExportWithTtls,
        Self::CollectionPaged,
        Self::TriggerFired,
        Self::RestartFromCheckpoint,
        Self::LongFreeze,
        Self::RenewedKeyRead,
        Self::RenewedKeyDeleted,
        Self::RenewedKeyExpired,
        Self::RecreatedAfterExpire,
        Self::SequentialRenewals,
        Self::ConcurrentRenewals,
        Self::ExpireRetried,
    ];
}

/// The results of one or more seeds.
#[derive(Clone, Debug, Default)]
pub struct FeatureReport {
    /// Number of seeds that ran.
    pub seeds: u64,
    /// For each violated rule, the seeds that violated it and a description of each seed's first
    /// violation.
    pub violations: BTreeMap<Rule, BTreeMap<u64, String>>,
    /// Number of occurrences of each situation.
    pub situations: BTreeMap<Situation, u64>,
    /// Number of reads for which the model knew exactly which writes must be visible, by type name.
    /// A read of a field counts for both the field's type and the enclosing `map` or `pair`.
    pub exact_reads: BTreeMap<&'static str, u64>,
}

impl FeatureReport {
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

    /// Recreates `directory` with one file per violation, which holds its full history.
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
}

/// Prints the end of the shortest history for each violated rule, followed by the counts.
impl fmt::Display for FeatureReport {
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
