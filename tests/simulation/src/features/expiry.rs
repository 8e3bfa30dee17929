//! Models the "TTLs" section of `docs/reference/guarantees.md`: when a write must have expired, and
//! when it may have. "Rule N" refers to the numbered guarantees of that section.
//!
//! Parameters such as `ttl` and `write` are indexes into the item's events. A TTL is identified by
//! the write that set it.

use dayfly_core::cell::DataType;

use super::item::{ItemChecker, ItemEvent, NEVER};
use super::key::is_counter;
use super::knowledge::EventSet;

/// Grace period after a deadline. A TTL extension that reaches the broker within this time
/// preserves the whole value.
const GRACE_MS: u64 = 15_000;

impl ItemChecker<'_> {
    fn ttls(&self) -> EventSet {
        self.item.ttls & self.known.may
    }

    fn is_before_deadline(&self, event: usize, ttl: usize) -> bool {
        self.event(event).clock < self.item.deadline(ttl)
    }

    /// Returns whether `event` may count as made before the deadline of `ttl`. This is possible
    /// even if the clock of its replica was past the deadline, because the first replica to receive
    /// both `event` and `ttl` may have a slower clock (TTL rule 6).
    fn may_precede_deadline(&self, event: usize, ttl: usize) -> bool {
        let ItemEvent { at, seen, .. } = self.event(event);
        let is_under_ttl = |write| self.event(write).seen.may.has(ttl) && self.is_before_deadline(write, ttl);
        let under_ttl = (self.item.writes & self.known.may).filter(is_under_ttl) | EventSet::of(ttl);
        self.is_before_deadline(event, ttl) || (*at < self.item.deadline(ttl) && !seen.must.contains(under_ttl))
    }

    /// Returns whether `event` may count as made after the deadline of `ttl`. This is possible even
    /// if the clock of its replica was before the deadline: a replica with a faster clock may
    /// already have expired the value and written a new one, which `event` then saw (TTL rule 2).
    fn may_follow_deadline(&self, event: usize, ttl: usize) -> bool {
        let writes = (self.event(event).seen.may & self.item.writes) | EventSet::of(event);
        writes.any(|write| !self.is_before_deadline(write, ttl))
    }

    /// Returns whether each of the two TTLs was set before the other's deadline.
    fn overlaps(&self, first: usize, second: usize) -> bool {
        self.is_before_deadline(first, second) && self.is_before_deadline(second, first)
    }

    /// Returns whether the TTL `winner` certainly takes precedence over `loser`. The TTL that was
    /// set last wins, except in an `ivar` (a write-once register), where the first wins (TTL rule
    /// 4).
    fn outranks(&self, winner: usize, loser: usize) -> bool {
        if self.item.address.leaf == DataType::IVar {
            self.precedes(winner, loser)
        } else {
            self.precedes(loser, winner)
        }
    }

    /// Returns whether `write` may have expired, because a deadline that has passed may apply to
    /// it.
    pub fn may_be_expired(&self, write: usize) -> bool {
        // Use the latest clock of any known event: a replica whose clock is ahead may already have
        // expired the value and written again.
        let clock = self.known.may.iter().map(|event| self.event(event).clock).fold(self.clock, u64::max);
        self.ttls().any(|ttl| {
            self.item.deadline(ttl) <= clock
                && self.may_precede_deadline(write, ttl)
                && !self.is_replaced(ttl, write)
                && !self.is_deleted_before(ttl, write)
                && !self.is_ignored(ttl, write)
        })
    }

    /// Returns whether `event` arrived early enough to stop `write` from being garbage-collected
    /// after the deadline of `ttl` (TTL rule 5).
    fn rescues(&self, event: usize, ttl: usize, write: usize) -> bool {
        (self.event(event).delivered_at.min(self.clock) + self.limits.skew_ms).saturating_sub(GRACE_MS)
            <= self.item.deadline(ttl)
            || event == write
            || self.event(write).seen.must.has(event)
    }

    /// Returns whether the TTL `shorter` may have expired before any replica had received both
    /// `shorter` and the longer `ttl`. If so, `shorter` may not have replaced `ttl` (TTL rule 4).
    fn may_expire_unnoticed(&self, shorter: usize, ttl: usize) -> bool {
        let were_merged = || self.event(shorter).merged_with.contains(self.carriers(ttl, shorter));
        self.item.deadline(shorter) < self.item.deadline(ttl)
            && (!were_merged() || self.may_be_overwritten_first(shorter, ttl))
    }

    /// Returns whether the TTL `shorter` may have expired, and been garbage-collected or
    /// overwritten, before any replica had both it and `longer` (TTL rule 4).
    fn may_be_gone_first(&self, shorter: usize, longer: usize) -> bool {
        if !self.may_expire_unnoticed(shorter, longer) {
            return false;
        }
        let carriers = self.carriers(longer, shorter).iter();
        let delivered_at = carriers.map(|it| self.event(it).delivered_at).fold(0, u64::max).min(self.clock);
        let is_late = self.item.deadline(shorter) + GRACE_MS < delivered_at + self.limits.skew_ms;
        is_late || self.may_be_overwritten_first(shorter, longer)
    }

    /// Returns whether a replica may have overwritten the TTL `shorter` after its deadline, before
    /// receiving the TTL `longer`.
    fn may_be_overwritten_first(&self, shorter: usize, longer: usize) -> bool {
        !self.item.address.leaf.merges_entries()
            && (self.item.writes & self.known.may).any(|write| {
                let seen = self.event(write).seen;
                !self.is_before_deadline(write, shorter)
                    && seen.may.has(shorter)
                    && !seen.must.contains(self.carriers(longer, shorter))
            })
    }

    /// Returns whether the write `claim` to an `ivar` (a write-once register) may have expired
    /// before the write `later` was made. The TTL may be that of `claim` or of an earlier write.
    fn may_have_lost_claim(&self, claim: usize, later: usize) -> bool {
        self.item.address.leaf == DataType::IVar
            && self.attempts(claim).any(|claim| {
                self.ttls().any(|ttl| self.may_precede_deadline(claim, ttl) && !self.is_before_deadline(later, ttl))
            })
    }

    /// Returns whether the TTL `other` may have failed to replace `ttl` (TTL rule 4). For example,
    /// `other` extends `ttl`, but is itself replaced by a short TTL, `next`. If `next` expires
    /// before it reaches a replica that is still writing under `ttl`, or if the deadline of `next`
    /// is void (`may_be_ignored`), then `ttl` may still apply.
    fn may_lapse_unnoticed(&self, other: usize, ttl: usize) -> bool {
        let competitors =
            (self.ttls() - self.attempts(other)).filter(|next| next != ttl && !self.outranks(other, next));
        !self.carriers(ttl, other).is_empty()
            && competitors.any(|next| self.may_expire_unnoticed(next, ttl) || self.may_be_ignored(next))
    }

    /// Returns the writes that may keep `ttl` in force although the TTL `other` replaces it. These
    /// are the writes that may have inherited `ttl` concurrently with `other`.
    fn carriers(&self, ttl: usize, other: usize) -> EventSet {
        ((self.item.writes & self.known.may) - EventSet::of(other) - self.event(other).seen.must).filter(|write| {
            let seen = self.event(write).seen;
            (write == ttl || seen.may.has(ttl)) && !seen.must.has(other)
        })
    }

    /// Returns whether another TTL certainly replaced `ttl` for `write` before the deadline (TTL
    /// rules 4 and 5).
    fn is_replaced(&self, ttl: usize, write: usize) -> bool {
        ((self.item.ttls & self.known.must) - self.attempts(ttl)).any(|other| {
            self.overlaps(other, ttl)
                && self.outranks(other, ttl)
                && !self.may_have_lost_claim(other, ttl)
                && !self.may_expire_unnoticed(other, ttl)
                && self.attempts(other).all(|other| {
                    let is_under_other = other == write || self.event(write).seen.must.has(other);
                    let is_only_successor =
                        || self.event(other).seen.must.has(ttl) && self.carriers(ttl, other).is_empty();
                    self.known.must.has(other)
                        && self.overlaps(other, ttl)
                        && !self.may_follow_deadline(other, ttl)
                        && self.rescues(other, ttl, write)
                        && (self.item.deadline(ttl) <= self.item.deadline(other) || !self.may_be_ignored(other))
                        && (!self.may_be_removed(other) || (is_under_other && is_only_successor()))
                })
                && !self.may_lapse_unnoticed(other, ttl)
        })
    }

    /// Returns whether the deadline of `ttl` may be void. That happens if a replica that had not
    /// received `ttl` kept writing the value with a different TTL after that deadline (TTL rule 4).
    fn may_be_ignored(&self, ttl: usize) -> bool {
        (self.item.writes & self.known.may).any(|write| {
            let seen = self.event(write).seen;
            let is_in_force = |other| self.is_before_deadline(other, ttl) && self.is_before_deadline(write, other);
            !self.is_before_deadline(write, ttl) && !seen.must.has(ttl) && (self.item.ttls & seen.may).any(is_in_force)
        })
    }

    /// Returns whether a value may have escaped the deadline of `ttl`, which is a documented limit
    /// of TTLs. That happens if a value is written again without a TTL after an earlier expiry, and
    /// a replica that has not received `ttl` adds to it after the deadline.
    fn may_be_ignored_without_ttl(&self, ttl: usize) -> bool {
        let writes = self.item.writes & self.known.may;
        // Collect the write that set `ttl`, and the writes that inherited `ttl` concurrently with a
        // newer TTL. A replica that has the newer TTL but lacks these writes may act as if `ttl` no
        // longer applied.
        let replacements = self.ttls().filter(|other| self.event(other).seen.may.has(ttl));
        let under_ttl = writes.filter(|it| it == ttl || replacements.any(|other| self.carriers(ttl, other).has(it)));
        let is_new_generation = |first: usize| {
            let seen = self.event(first).seen.may & self.item.ttls;
            self.event(first).deadline.is_none() && seen.any(|old| self.may_follow_deadline(first, old))
        };
        self.item.address.leaf.merges_entries()
            && writes.any(|write| {
                let ItemEvent { seen, unexpired, .. } = self.event(write);
                let earlier = (unexpired.may & writes).filter(|it| self.is_before_deadline(it, ttl));
                !self.is_before_deadline(write, ttl)
                    && !seen.must.contains(under_ttl)
                    && earlier.any(|it| is_new_generation(it) || (!seen.must.has(ttl) && is_new_generation(write)))
            })
    }

    /// Returns whether `write` certainly outlives the deadline of `ttl`, because a replica that had
    /// not received `ttl` kept writing the value with a different TTL after that deadline (TTL rule
    /// 4).
    fn is_ignored(&self, ttl: usize, write: usize) -> bool {
        (self.item.removals & self.known.may).is_empty()
            && (self.item.writes & self.known.must).any(|later| {
                let event = self.event(later);
                let is_in_force = |other| self.is_before_deadline(other, ttl) && self.is_before_deadline(later, other);
                !self.is_before_deadline(later, ttl)
                    && !event.seen.may.has(ttl)
                    && !event.may_be_redundant
                    && self.attempts(later).len() == 1
                    && event.unexpired.must.has(write)
                    && (event.unexpired.must & self.item.ttls).any(is_in_force)
                    && self.rescues(later, ttl, write)
            })
    }

    /// Returns whether `ttl`, and all writes that it applied to, were deleted before `write` was
    /// made.
    fn is_deleted_before(&self, ttl: usize, write: usize) -> bool {
        (self.item.removals & self.event(write).seen.must).any(|removal| {
            let deleted = self.event(removal).unexpired.must;
            deleted.has(ttl)
                && self.is_first_attempt(removal)
                && ((self.item.writes & self.known.may) - deleted).all(|other| {
                    let seen = self.event(other).seen;
                    let is_spared = self.event(removal).spared.is_some_and(|spared| spared.has(other));
                    !(seen.may.has(ttl) || is_spared) || seen.must.has(removal)
                })
        })
    }

    /// Returns whether `write` had a TTL, and every deadline that anyone set for its item has
    /// passed. No race excuses such a write from expiring.
    pub fn has_outlived_every_ttl(&self, write: usize) -> bool {
        self.item.ttls.has(write) && self.ttls().all(|ttl| self.item.deadline(ttl) <= self.clock)
    }

    /// Returns whether `write` has expired under every deadline that may apply to it.
    pub fn must_be_expired(&self, write: usize) -> bool {
        if self.has_outlived_every_ttl(write) && self.known.must == self.known.may {
            return true;
        }
        // A replica that has a write also has the TTL that was sent with it. Counters are the
        // exception: each entry holds its writer's running total, so an increment can arrive inside
        // a later total, without its TTL.
        let own = if is_counter(self.item.address.leaf) { EventSet::default() } else { EventSet::of(write) };
        (self.item.ttls & (self.known.must | own)).any(|ttl| {
            self.item.deadline(ttl) <= self.clock
                && self.possible_originals(ttl).all(|it| self.is_before_deadline(write, it) && self.covers(it, write))
                && !self.may_survive_in_total(ttl, write)
                && self.with_competitors(ttl).all(|competitor| self.expires(competitor, write))
        })
    }

    /// Returns `attempt` and the earlier attempts of the same request that its replica may have
    /// received. If the replica had an earlier attempt, it ignored `attempt` as a duplicate, so
    /// `attempt` set no TTL ("Retries" guarantee 2).
    fn possible_originals(&self, attempt: usize) -> EventSet {
        (self.event(attempt).attempts & self.event(attempt).seen.may) | EventSet::of(attempt)
    }

    /// Returns whether the deadline of `ttl` applies to `write`, because both belong to the same
    /// generation, that is, one lifetime of the value between expiries (TTL rules 3 and 6).
    fn covers(&self, ttl: usize, write: usize) -> bool {
        let (setter, event) = (self.event(ttl), self.event(write));
        let shared_ttls = setter.unexpired.must & event.unexpired.must & self.item.ttls;
        let is_in_force =
            |shared| self.item.deadline(shared) != NEVER && !self.attempts(shared).any(|it| self.may_be_removed(it));
        // If `write` had already expired at the replica that set `ttl`, then `ttl` was set on a new
        // value and does not apply to `write`. This matters if the `old` deadline later turns out
        // to be void, which makes `write` visible again.
        let may_be_revived = |old| !self.is_before_deadline(ttl, old) && self.may_be_ignored(old);
        let is_continued = setter.unexpired.must.has(write) || !(setter.seen.may & self.item.ttls).any(may_be_revived);
        ttl == write
            || (setter.seen.must.has(write) && is_continued)
            || event.seen.must.has(ttl)
            || shared_ttls.any(is_in_force)
            || (self.were_merged(ttl, write)
                && self.with_competitors(ttl).all(|competitor| self.were_merged(competitor, write)))
    }

    /// Returns whether some replica had both `ttl` and `write` before the deadline, and all
    /// replicas have converged since.
    fn were_merged(&self, ttl: usize, write: usize) -> bool {
        let settled = self.item.settled & self.known.must;
        self.event(ttl).merged_with.has(write) && settled.has(ttl) && settled.has(write)
    }

    /// Returns whether the increment `write` may outlive `ttl`. That happens if its writer
    /// incremented again without knowing of the TTL, since the new running total includes `write`
    /// (TTL rule 6).
    fn may_survive_in_total(&self, ttl: usize, write: usize) -> bool {
        is_counter(self.item.address.leaf)
            && (self.item.writes & self.known.may).any(|later| {
                let event = self.event(later);
                later > write
                    && event.node == self.event(write).node
                    && event.unexpired.may.has(write)
                    && !(self.is_before_deadline(later, ttl) && self.covers(ttl, later))
            })
    }

    /// Returns whether the TTL `other` may keep a value alive past the deadline of `ttl`. That
    /// happens if a replica that had not received `ttl` set `other` on a value written before that
    /// deadline (TTL rule 4).
    fn may_continue_past(&self, other: usize, ttl: usize) -> bool {
        let event = self.event(other);
        self.is_before_deadline(ttl, other)
            && !event.seen.must.has(ttl)
            && (event.unexpired.may & self.item.writes).any(|write| self.is_before_deadline(write, ttl))
    }

    /// Returns `ttl`, the TTLs that may apply in its place, and so on transitively.
    fn with_competitors(&self, ttl: usize) -> EventSet {
        let (mut competitors, mut visited) = (EventSet::of(ttl), EventSet::default());
        while let Some(competitor) = (competitors - visited).iter().next() {
            visited |= EventSet::of(competitor);
            let may_be_ignored = self.may_be_ignored(competitor);
            competitors |= self.attempts(competitor);
            competitors |= (self.ttls() - competitors).filter(|other| {
                let lasts_longer = self.item.deadline(other) > self.item.deadline(competitor);
                let may_outlast = lasts_longer && (may_be_ignored || self.may_be_gone_first(competitor, other));
                (self.overlaps(other, competitor) || self.may_continue_past(other, competitor))
                    && (may_outlast || !self.outranks(competitor, other))
            });
        }
        competitors
    }

    /// Returns whether `write` has certainly expired, assuming that `ttl` is the TTL that applies.
    fn expires(&self, ttl: usize, write: usize) -> bool {
        let may_start_generation = self.may_follow_deadline(write, ttl) && self.event(write).seen.may.has(ttl);
        // When another writer increments a counter, the new entry inherits the TTL but does not
        // include the first writer's amount. A removal that saw only the new entry can therefore
        // delete the TTL and leave the first increment.
        let may_lose_ttl = (ttl != write || is_counter(self.item.address.leaf))
            && (self.item.removals & self.known.may).any(|removal| {
                let ItemEvent { seen, unexpired, .. } = self.event(removal);
                // A removal deletes only what its client had read. If another removal had already
                // hidden `write` from that read, this removal may delete the TTL but leave `write`.
                let may_be_unobserved = !unexpired.must.has(write)
                    && (self.item.removals - EventSet::of(removal)).any(|other| self.may_erase(other, write));
                let is_carrier = |it| it != write && self.event(it).seen.may.has(ttl);
                let may_have_ttl =
                    if ttl == write { (seen.may & self.item.writes).any(is_carrier) } else { seen.may.has(ttl) };
                // The removal of one attempt applies to the others, with their TTL (retry rule 3).
                let has_carrying_twin = |it| (self.attempts(it) - seen.may).any(is_carrier);
                let may_have_ttl =
                    may_have_ttl || (ttl != write && (seen.may & self.item.writes).any(has_carrying_twin));
                may_have_ttl && (!seen.must.has(write) || may_be_unobserved)
            });
        self.item.deadline(ttl) <= self.clock
            && !may_start_generation
            && !may_lose_ttl
            && !self.may_be_ignored_without_ttl(ttl)
    }
}
