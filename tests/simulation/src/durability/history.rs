//! The requests that were sent to one key, and the invariants that its value must satisfy.

/// Each increment is a distinct power of this base, so a counter's digits show its increments.
pub const RADIX: u64 = 4;
/// How far a hybrid logical clock may run ahead of its wall clock.
const LOGICAL_MS: u64 = 20;

/// A rule of `docs/reference/guarantees.md`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Invariant {
    /// An acknowledged value disappears only through a later write, a deletion or its own TTL.
    ValueSurvives,
    /// A write that was never acknowledged does not remove or overwrite a later one.
    StaleWriteYields,
    /// A TTL does not apply to a value that was written after the key's deletion.
    DeletionEndsTtl,
    /// A replica that reports a complete copy has the writes from before its start.
    CompleteCopyIsWhole,
    /// Replicas that have converged report `complete`, at the latest a retention after a crash.
    CompletenessReturns,
    /// A value that was written with a TTL expires by the latest deadline that anyone set.
    ValueExpires,
    /// Once the replicas agree that a value has expired, it never returns.
    ExpiryIsFinal,
    /// A counter whose writes all have `ttl_if_none` counts no increment older than the TTL.
    WindowIsExact,
    /// Renewing a TTL does not bring back a deleted value.
    LogoutHolds,
    /// A cluster without requests stops writing, apart from folding.
    IdleClusterStopsWriting,
    /// The replicas converge when the faults stop, no call fails, and none writes without bound.
    Convergence,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Writes the value with this number.
    Write(u32),
    Expire,
    Delete,
}

/// The numbers of the values that a read shows, and the deadline that it reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reading {
    pub values: Vec<u32>,
    pub deadline: Option<u64>,
}

/// An attempt that a replica accepted, with that replica's reads just before and after it.
#[derive(Clone, Debug)]
pub struct Attempt {
    pub at: u64,
    /// The deadline that the attempt asked for, on its replica's clock.
    pub deadline: Option<u64>,
    pub before: Reading,
    pub after: Reading,
}

#[derive(Clone, Debug)]
pub struct Operation {
    pub action: Action,
    pub attempts: Vec<Attempt>,
    pub acknowledged_at: Option<u64>,
    /// When the replicas last agreed that the value had expired.
    pub expired_at: Option<u64>,
}

/// What the TTLs in a key's requests apply to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TtlScope {
    /// An item, or a whole set or map.
    Item,
    /// A counter whose writes all have `ttl_if_none`.
    Window,
}

#[derive(Clone, Debug)]
pub struct KeyHistory {
    pub operations: Vec<Operation>,
    /// Whether a write replaces the earlier values.
    pub overwrites: bool,
    pub ttl_scope: TtlScope,
    pub skew_ms: u64,
}

impl Operation {
    fn has_attempt_since(&self, time: u64) -> bool {
        self.attempts.last().is_some_and(|it| it.at >= time)
    }

    /// Returns whether its value has expired for good. A later attempt may write it again.
    fn stays_expired(&self) -> bool {
        self.expired_at.is_some_and(|at| !self.has_attempt_since(at))
    }
}

impl KeyHistory {
    /// Checks a read at `now` against the operations that were acknowledged by `since`. Returns the
    /// broken invariant and the index of the operation that shows it.
    pub fn check(&self, read: &Reading, since: u64, now: u64) -> Result<(), (Invariant, usize)> {
        for (index, operation) in self.operations.iter().enumerate() {
            let broken = match operation.action {
                Action::Write(value) if read.values.contains(&value) && self.has_outlived_ttl(operation, now) => {
                    let is_window = self.ttl_scope == TtlScope::Window;
                    Some(if is_window { Invariant::WindowIsExact } else { Invariant::ValueExpires })
                }
                Action::Write(value) if read.values.contains(&value) && operation.stays_expired() => {
                    Some(Invariant::ExpiryIsFinal)
                }
                _ if operation.acknowledged_at.is_none_or(|at| at > since) => None,
                Action::Write(value) if !read.values.contains(&value) => self.blame_loss(operation, read, now),
                Action::Write(_) => {
                    let is_deleted =
                        |at: &u64| self.has_ended(*at, operation) && !self.has_survivor(read, operation, *at);
                    read.deadline.filter(is_deleted).map(|_| Invariant::DeletionEndsTtl)
                }
                Action::Delete => self.is_undone(operation, read).then_some(Invariant::LogoutHolds),
                Action::Expire => None,
            };
            broken.map_or(Ok(()), |invariant| Err((invariant, index)))?;
        }
        Ok(())
    }

    /// Records the values that had a TTL and are missing from `read`, on which all replicas agree.
    pub fn note_expired(&mut self, read: &Reading, now: u64) {
        let mut attempts = self.operations.iter().flat_map(|it| &it.attempts);
        let depends_on_clock =
            attempts.any(|it| it.deadline.is_some_and(|at| (now..=now + self.skew_ms).contains(&at)));
        // A register also omits a value that has merely lost to the one that it shows.
        if depends_on_clock || (self.overwrites && !read.values.is_empty()) {
            return;
        }
        for operation in &mut self.operations {
            let is_missing = matches!(operation.action, Action::Write(value) if !read.values.contains(&value));
            if is_missing && operation.attempts.iter().any(|it| it.after.deadline.is_some()) {
                operation.expired_at = Some(now);
            }
        }
    }

    /// Returns whether a value that was written under `deadline` is in `read`, or has lost to
    /// `write`. A value that survives a deletion keeps its TTL, which reads may report.
    fn has_survivor(&self, read: &Reading, write: &Operation, deadline: u64) -> bool {
        let shown = read.values.iter().filter_map(|value| self.writer_of(*value));
        let deleted_at = self.deletions().flat_map(|it| &it.attempts).map(|it| it.at).max();
        shown.flat_map(|it| &it.attempts).any(|it| it.after.deadline == Some(deadline))
            || deleted_at.is_some_and(|at| self.has_lost_to_survivor(write, deadline, at))
    }

    /// Returns whether `write` had a TTL, and must have expired by `now`.
    fn has_outlived_ttl(&self, write: &Operation, now: u64) -> bool {
        let Some(last) = write.attempts.last().filter(|it| it.deadline.is_some()) else { return false };
        let deadlines = self.operations.iter().flat_map(|it| &it.attempts).filter_map(|it| match self.ttl_scope {
            TtlScope::Item => it.deadline,
            // The window can have any write's TTL, but it began no later than this write.
            TtlScope::Window => it.deadline.map(|deadline| deadline - it.at + last.at.min(it.at)),
        });
        deadlines.max().is_some_and(|latest| latest + self.skew_ms + LOGICAL_MS <= now)
    }

    fn writer_of(&self, value: u32) -> Option<&Operation> {
        self.operations.iter().find(|it| it.action == Action::Write(value))
    }

    fn deletions(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(|it| it.action == Action::Delete)
    }

    /// Returns the invariant that the absence of `write` breaks, unless a later write, a deletion
    /// or its TTL explains it.
    fn blame_loss(&self, write: &Operation, read: &Reading, now: u64) -> Option<Invariant> {
        let written_at = write.attempts[0].at;
        let on_any_clock = written_at.saturating_sub(self.skew_ms + LOGICAL_MS);
        let shown = || read.values.iter().filter_map(|value| self.writer_of(*value)).filter(|_| self.overwrites);
        let deadlines = self.operations.iter().flat_map(|it| &it.attempts).filter_map(|it| it.deadline);
        let passed: Vec<u64> = deadlines.filter(|at| (on_any_clock..=now + self.skew_ms).contains(at)).collect();
        if shown().any(|it| it.has_attempt_since(on_any_clock))
            || self.deletions().any(|it| it.has_attempt_since(written_at))
            || self.deletions().any(|it| it.has_attempt_since(on_any_clock) && self.has_deleted_successor(it, write))
            || passed.iter().any(|deadline| !self.has_ended(*deadline, write))
            || passed.iter().any(|deadline| self.has_lost_to_survivor(write, *deadline, on_any_clock))
        {
            return None;
        }
        let is_stale = |it: &Operation| it.acknowledged_at.is_none() && !it.attempts.is_empty();
        Some(if !passed.is_empty() {
            Invariant::DeletionEndsTtl
        } else if shown().chain(self.deletions()).any(is_stale) {
            Invariant::StaleWriteYields
        } else {
            Invariant::ValueSurvives
        })
    }

    /// Returns whether a concurrent write that was made `since` continued `deadline`. It survives
    /// the deletion of that TTL and keeps it, and the register values that it beats expire with it.
    fn has_lost_to_survivor(&self, write: &Operation, deadline: u64, since: u64) -> bool {
        let has_seen_write = |it: &Attempt| it.before.values.iter().any(|value| write.action == Action::Write(*value));
        let continues = |it: &Attempt| it.at >= since && it.after.deadline == Some(deadline) && !has_seen_write(it);
        let mut writes = self.operations.iter().filter(|it| matches!(it.action, Action::Write(_)));
        self.overwrites && writes.any(|it| it.attempts.iter().any(continues))
    }

    /// Returns whether `deletion` removed the value of a request that followed `write`. With two
    /// attempts of that request, the deletion can precede the overwrite within the clock skew.
    fn has_deleted_successor(&self, deletion: &Operation, write: &Operation) -> bool {
        let mut removed =
            deletion.attempts.iter().flat_map(|it| &it.before.values).filter_map(|it| self.writer_of(*it));
        self.overwrites && removed.any(|it| it.has_attempt_since(write.attempts[0].at))
    }

    /// Returns whether the key was deleted with `deadline` before `write`, no replica reported that
    /// deadline for `write`, and no other request happened to set the same one.
    fn has_ended(&self, deadline: u64, write: &Operation) -> bool {
        let has_removed = |it: &Attempt| it.before.deadline == Some(deadline) && it.after.values.is_empty();
        let is_earlier = |it: &&Operation| it.acknowledged_at.is_some_and(|at| at <= write.attempts[0].at);
        let first_attempts = || self.operations.iter().filter_map(|it| it.attempts.first());
        let is_set_since = |time: u64| first_attempts().any(|it| it.deadline == Some(deadline) && it.at > time);
        let ends_it = |it: &Operation| it.attempts.iter().all(has_removed) && !is_set_since(it.attempts[0].at);
        let is_setter =
            |it: &&Attempt| it.before.deadline.is_none() && [it.deadline, it.after.deadline] == [Some(deadline); 2];
        self.deletions().filter(is_earlier).any(ends_it)
            && first_attempts().filter(is_setter).count() < 2
            && write.attempts.iter().all(|it| it.after.deadline != Some(deadline))
    }

    /// Returns whether `read` shows a register value that `deletion` had removed. A value that
    /// was written again, by a retry, is left to the model in `features`.
    fn is_undone(&self, deletion: &Operation, read: &Reading) -> bool {
        let was_removed = |value| deletion.attempts.iter().all(|it| it.before.values.contains(value));
        let was_written_once = |value: &u32| self.writer_of(*value).is_some_and(|it| it.attempts.len() == 1);
        self.overwrites && read.values.iter().any(|value| was_removed(value) && was_written_once(value))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the history of a register. Each step is an action, its time, whether it was
    /// acknowledged, and the deadline that it sets or deletes.
    fn history(steps: &[(Action, u64, bool, Option<u64>)]) -> KeyHistory {
        let operation = |&(action, at, is_acknowledged, deadline): &(Action, u64, bool, Option<u64>)| {
            let (before, after) = (Reading { values: Vec::new(), deadline }, Reading::default());
            let attempt = Attempt { at, deadline: deadline.filter(|_| action != Action::Delete), before, after };
            Operation {
                action,
                attempts: vec![attempt],
                acknowledged_at: is_acknowledged.then_some(at),
                expired_at: None,
            }
        };
        KeyHistory {
            operations: steps.iter().map(operation).collect(),
            overwrites: true,
            ttl_scope: TtlScope::Item,
            skew_ms: 0,
        }
    }

    #[test]
    fn each_kind_of_loss_is_detected() {
        let (first, second) = (Action::Write(0), (Action::Write(1), 2_000, true, None));
        let (expiring, deletion) = ((first, 0, true, Some(5_000)), (Action::Delete, 1_000, true, Some(5_000)));
        for (steps, values, expected) in [
            (vec![(first, 0, true, None), second], vec![1], None),
            (vec![(first, 0, true, None), second], vec![], Some(Invariant::ValueSurvives)),
            (vec![(first, 0, false, None), second], vec![0], Some(Invariant::StaleWriteYields)),
            (vec![expiring, second], vec![], None),
            (vec![expiring], vec![0], Some(Invariant::ValueExpires)),
            (vec![expiring, deletion, second], vec![], Some(Invariant::DeletionEndsTtl)),
        ] {
            let outcome = history(&steps).check(&Reading { values, deadline: None }, 9_000, 9_000);
            assert_eq!(outcome.err().map(|(invariant, _)| invariant), expected, "{steps:?}");
        }
    }
}
