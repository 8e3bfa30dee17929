//! Decides when to wake replicas. The planner performs no I/O: the caller passes in the time and
//! the results of wake requests. All times are relative to the start of `dayfly keep`.
//!
//! A woken replica runs for a limited time, its **awake period**, and then freezes. Keeping one
//! replica available therefore takes a **chain** of awake periods. A successor is woken before its
//! predecessor's period ends, so that it finishes bootstrapping before the predecessor freezes.
//!
//! This **overlap** is one second plus twice the longest recent bootstrap, measured from wake
//! request to response. That tolerates a bootstrap twice as slow as any recent one, or one or two
//! retries of a failed request. The overlap is at least the configured minimum and at most half an
//! awake period. The maximum applies until a bootstrap has been measured.
//!
//! Each chain needs one wake request per **round**, which is an awake period minus the overlap. To
//! spread the requests of all chains evenly over a round, some replicas are woken early, but none
//! late.

use std::collections::VecDeque;
use std::time::Duration;

use dayfly_common::Rng;

use super::backoff::WakeBackoff;

const BOOTSTRAPS: usize = 32;
const MARGIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WakePolicy {
    /// How long a replica stays awake after each wake request. Must not be zero.
    pub awake: Duration,
    pub overlap_min: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Wake {
    /// Identifies the wake request when its result is reported to the planner.
    pub id: u64,
    pub target: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AwakeReport {
    pub until: Duration,
    pub complete: bool,
    /// How long the replica took to bootstrap, if known. The planner uses either this value or the
    /// time from wake request to response, whichever is longer.
    pub bootstrap_time: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TargetCounts {
    pub wanted: usize,
    /// Number of awake replicas. A replica and its replacement both count while both are awake.
    pub awake: usize,
    pub waking: usize,
    /// Number of replicas that finished bootstrapping while the replica that they replace was still
    /// awake.
    pub handed_over: u64,
    pub paused_until: Option<Duration>,
}

#[derive(Clone, Debug)]
pub struct Planner {
    policy: WakePolicy,
    targets: Vec<TargetPlan>,
    bootstraps: VecDeque<Duration>,
    rng: Rng,
    id: u64,
}

#[derive(Clone, Debug, Default)]
struct TargetPlan {
    /// One element per replica that should be awake. Each tracks a series of replicas, where each
    /// new replica is woken shortly before the previous one freezes. Only the first `wanted` series
    /// are continued.
    chains: Vec<PeriodChain>,
    wanted: usize,
    backoff: WakeBackoff,
    handed_over: u64,
}

/// A series of replicas, each woken shortly before the previous one freezes, so that one is always
/// awake.
#[derive(Clone, Debug, Default)]
struct PeriodChain {
    /// The id and start time of the wake request in flight, if any.
    in_flight: Option<(u64, Duration)>,
    /// The start and end times of the awake replicas in this series. `Planner::due` removes those
    /// that have ended.
    periods: Vec<Period>,
}

#[derive(Clone, Copy, Debug)]
struct Period {
    id: u64,
    begun: Duration,
    until: Duration,
    complete: bool,
}

impl PeriodChain {
    fn end(&self) -> Option<Duration> {
        self.periods.iter().map(|period| period.until).max()
    }
}

impl Planner {
    pub fn new(policy: WakePolicy, seed: u64) -> Self {
        Self { policy, targets: Vec::new(), bootstraps: VecDeque::new(), rng: Rng::new(seed), id: 0 }
    }

    pub fn add(&mut self, wanted: usize) -> usize {
        self.targets.push(TargetPlan::default());
        self.set_wanted(self.targets.len() - 1, wanted);
        self.targets.len() - 1
    }

    /// Sets the number of replicas to keep awake on a target. If more are awake, the extra replicas
    /// are not replaced when they freeze.
    pub fn set_wanted(&mut self, target: usize, wanted: usize) {
        let plan = &mut self.targets[target];
        plan.wanted = wanted;
        if plan.chains.len() < wanted {
            plan.chains.resize_with(wanted, PeriodChain::default);
        }
    }

    pub fn overlap(&self) -> Duration {
        let max_overlap = self.policy.awake / 2;
        let seen = self.bootstraps.iter().max();
        seen.map_or(max_overlap, |longest| (*longest * 2 + MARGIN).max(self.policy.overlap_min).min(max_overlap))
    }

    pub fn due(&mut self, now: Duration) -> Vec<Wake> {
        for plan in &mut self.targets {
            for chain in &mut plan.chains {
                chain.periods.retain(|period| period.until > now);
            }
            let gone = |chain: &PeriodChain| chain.periods.is_empty() && chain.in_flight.is_none();
            while plan.chains.len() > plan.wanted && plan.chains.last().is_some_and(gone) {
                plan.chains.pop();
            }
        }
        let mut wakes = Vec::new();
        for (target, chain, at) in self.schedule() {
            let plan = &mut self.targets[target];
            if at > now || plan.backoff.until() > now {
                continue;
            }
            plan.backoff.begun(now);
            self.id += 1;
            plan.chains[chain].in_flight = Some((self.id, now));
            wakes.push(Wake { id: self.id, target });
        }
        wakes
    }

    /// Returns the next time at which a wake request is due or a replica is expected to freeze, or
    /// `None` if neither is scheduled.
    pub fn next(&self, now: Duration) -> Option<Duration> {
        let wakes = self.schedule().into_iter().map(|(target, _, at)| at.max(self.targets[target].backoff.until()));
        let ends = self.chains().flat_map(|chain| chain.periods.iter().map(|period| period.until));
        wakes.chain(ends.filter(|end| *end > now)).min()
    }

    /// Returns when to wake the replacement for each wanted replica, as `(target, index in chains,
    /// time)`. Omits replacements whose wake request is already in flight.
    fn schedule(&self) -> Vec<(usize, usize, Duration)> {
        let overlap = self.overlap();
        let round = self.policy.awake - overlap;
        let wanted = || {
            let plan = self.targets.iter().enumerate();
            plan.flat_map(|(target, plan)| (0..plan.wanted).map(move |index| (target, index, &plan.chains[index])))
        };
        let number = wanted().count() as u32;
        // Spread wake requests evenly over time. The reference point `pace` is the time at which
        // the first replica's replacement must be woken. The loop below schedules the other
        // replacements at evenly spaced offsets from `pace`.
        let pace = wanted().next().and_then(|(_, _, first)| match first.in_flight {
            Some((_, begun)) => Some(begun + round),
            None => first.end().map(|end| end.saturating_sub(overlap)),
        });
        let mut schedule = Vec::new();
        for (global_index, (target, index, chain)) in wanted().enumerate() {
            if chain.in_flight.is_some() {
                continue;
            }
            let Some(end) = chain.end() else {
                schedule.push((target, index, Duration::ZERO));
                continue;
            };
            let at = end.saturating_sub(overlap);
            let ideal = pace.map(|pace| pace + round * global_index as u32 / number);
            schedule.push((
                target,
                index,
                at.saturating_sub(
                    ideal.map_or(Duration::ZERO, |ideal| renewal_shift(at, ideal, round, round / number)),
                ),
            ));
        }
        schedule
    }

    fn chains(&self) -> impl Iterator<Item = &PeriodChain> {
        self.targets.iter().flat_map(|plan| &plan.chains)
    }

    /// Records a wake response and the bootstrap time that it implies. Returns whether the data was
    /// handed over, meaning that the new replica finished bootstrapping while a predecessor with
    /// all the data was still awake.
    pub fn responded(&mut self, id: u64, now: Duration, awake: AwakeReport) -> bool {
        let Some((target, index, begun)) = self.finish_request(id) else { return false };
        let bootstrap = (now - begun).max(awake.bootstrap_time.unwrap_or_default());
        if self.bootstraps.len() == BOOTSTRAPS {
            self.bootstraps.pop_front();
        }
        self.bootstraps.push_back(bootstrap);
        let plan = &mut self.targets[target];
        plan.backoff.succeeded();
        let chain = &mut plan.chains[index];
        let handed_over = awake.complete && chain.periods.iter().any(|period| period.complete && period.until > now);
        chain.periods.push(Period { id, begun, until: awake.until, complete: awake.complete });
        plan.handed_over += u64::from(handed_over);
        handed_over
    }

    /// Records a failed wake request, with the target's `retry-after` value if it sent one. Returns
    /// the earliest time for a retry.
    pub fn failed(&mut self, id: u64, now: Duration, retry_after: Option<Duration>) -> Duration {
        let Some((target, _, begun)) = self.finish_request(id) else { return now };
        let backoff = &mut self.targets[target].backoff;
        backoff.failed(now, begun, retry_after, &mut self.rng);
        backoff.until()
    }

    /// Records that a replica has stopped running, possibly earlier than it announced. Running for
    /// less than a quarter of the requested time counts as a failure, so that backoff prevents a
    /// tight retry loop.
    pub fn ended(&mut self, id: u64, now: Duration) {
        let short = self.policy.awake / 4;
        for plan in &mut self.targets {
            for period in plan.chains.iter_mut().flat_map(|chain| &mut chain.periods).filter(|period| period.id == id) {
                period.until = period.until.min(now);
                if now.saturating_sub(period.begun) < short {
                    plan.backoff.failed(now, period.begun, None, &mut self.rng);
                }
            }
        }
    }

    /// Marks the wake request `id` as finished. Returns its target, its index in that target's
    /// `chains`, and the time at which it was sent.
    fn finish_request(&mut self, id: u64) -> Option<(usize, usize, Duration)> {
        for (target, plan) in self.targets.iter_mut().enumerate() {
            for (index, chain) in plan.chains.iter_mut().enumerate() {
                if let Some((_, begun)) = chain.in_flight.take_if(|(in_flight, _)| *in_flight == id) {
                    return Some((target, index, begun));
                }
            }
        }
        None
    }

    pub fn has_complete_replica(&self, now: Duration) -> bool {
        self.chains().flat_map(|chain| &chain.periods).any(|period| period.complete && period.until > now)
    }

    pub fn waking(&self) -> usize {
        self.chains().filter(|chain| chain.in_flight.is_some()).count()
    }

    pub fn wanted(&self) -> usize {
        self.targets.iter().map(|plan| plan.wanted).sum()
    }

    pub fn view(&self, target: usize, now: Duration) -> TargetCounts {
        let plan = &self.targets[target];
        let periods = plan.chains.iter().flat_map(|chain| &chain.periods);
        TargetCounts {
            wanted: plan.wanted,
            awake: periods.filter(|period| period.until > now).count(),
            waking: plan.chains.iter().filter(|chain| chain.in_flight.is_some()).count(),
            handed_over: plan.handed_over,
            paused_until: Some(plan.backoff.until()).filter(|until| *until > now),
        }
    }
}

/// Returns how much earlier than its due time `at` to send a wake request, in order to space
/// requests evenly. Each replica is replaced once per `round`, ideally at `ideal` plus a multiple
/// of `round`. `distance` is the ideal gap between consecutive requests.
///
/// Waking early costs billed time, so the shift is capped at `round / 4`. It is zero if `at` is at
/// most `distance / 8` after an ideal time. It is also zero if `at` is at most `distance / 2`
/// before one, since reaching the previous ideal time would take nearly a full `round`.
fn renewal_shift(at: Duration, ideal: Duration, round: Duration, distance: Duration) -> Duration {
    let (at, ideal, round_ns) = (at.as_nanos(), ideal.as_nanos(), round.as_nanos());
    // Compute `(at - ideal) mod round` without unsigned underflow.
    let beyond = (at % round_ns + round_ns - ideal % round_ns) % round_ns;
    let distance = distance.as_nanos();
    if beyond <= distance / 8 || beyond >= round_ns - distance / 2 {
        return Duration::ZERO;
    }
    Duration::from_nanos(beyond.min(round_ns / 4) as u64)
}

#[cfg(test)]
mod tests;
