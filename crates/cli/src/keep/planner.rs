//! Decides when to wake replicas. The planner performs no I/O: the caller passes in the time and
//! the results of wake requests. All times are relative to the keeper's start.
//!
//! Each wanted replica is a **chain** of awake periods. A successor is woken before its
//! predecessor's period ends, so that it finishes bootstrapping before the predecessor freezes.
//! This **overlap** is one second plus twice the longest recent bootstrap, measured from wake
//! request to response. It is at least the configured minimum and at most half an awake period. The
//! maximum applies until a bootstrap has been measured. The margin tolerates a bootstrap that is
//! twice as slow as any recent one, or one or two retries of a failed request.
//!
//! Renewals of all chains are spread evenly over a **round**, which is an awake period minus the
//! overlap. To achieve this, some replicas are woken early, but none late.

use std::collections::VecDeque;
use std::time::Duration;

use dayfly_host::Rng;

use super::pause::Pause;

const BOOTSTRAPS: usize = 32;
const MARGIN: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Policy {
    /// Length of each awake period. Must not be zero.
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
pub struct Awake {
    pub until: Duration,
    pub complete: bool,
    /// The bootstrap duration, if known. Used if it exceeds the time from wake request to response.
    pub filled: Option<Duration>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct View {
    pub wanted: usize,
    /// Number of awake replicas. During an overlap, both predecessor and successor count.
    pub awake: usize,
    pub waking: usize,
    /// Number of successors that finished bootstrapping while their predecessor was still awake.
    pub handed_on: u64,
    pub paused_until: Option<Duration>,
}

#[derive(Clone, Debug)]
pub struct Planner {
    policy: Policy,
    targets: Vec<Kept>,
    bootstraps: VecDeque<Duration>,
    chance: Rng,
    id: u64,
}

#[derive(Clone, Debug, Default)]
struct Kept {
    /// The first `wanted` chains are renewed. Any others are left to expire.
    chains: Vec<Chain>,
    wanted: usize,
    pause: Pause,
    handed_on: u64,
}

/// A sequence of overlapping awake periods that keeps one replica slot filled.
#[derive(Clone, Debug, Default)]
struct Chain {
    /// The id and start time of the wake request in flight, if any.
    flight: Option<(u64, Duration)>,
    /// Awake periods that have not been pruned as expired yet.
    periods: Vec<Period>,
}

#[derive(Clone, Copy, Debug)]
struct Period {
    id: u64,
    begun: Duration,
    until: Duration,
    complete: bool,
}

impl Chain {
    fn end(&self) -> Option<Duration> {
        self.periods.iter().map(|period| period.until).max()
    }
}

impl Planner {
    pub fn new(policy: Policy, seed: u64) -> Self {
        Self { policy, targets: Vec::new(), bootstraps: VecDeque::new(), chance: Rng::new(seed), id: 0 }
    }

    pub fn add(&mut self, wanted: usize) -> usize {
        self.targets.push(Kept::default());
        self.want(self.targets.len() - 1, wanted);
        self.targets.len() - 1
    }

    /// Sets the number of replicas to keep awake on a target. Surplus replicas are not renewed.
    pub fn want(&mut self, target: usize, wanted: usize) {
        let kept = &mut self.targets[target];
        kept.wanted = wanted;
        if kept.chains.len() < wanted {
            kept.chains.resize_with(wanted, Chain::default);
        }
    }

    pub fn overlap(&self) -> Duration {
        let most = self.policy.awake / 2;
        let seen = self.bootstraps.iter().max();
        seen.map_or(most, |longest| (*longest * 2 + MARGIN).max(self.policy.overlap_min).min(most))
    }

    pub fn due(&mut self, now: Duration) -> Vec<Wake> {
        for kept in &mut self.targets {
            for chain in &mut kept.chains {
                chain.periods.retain(|period| period.until > now);
            }
            let gone = |chain: &Chain| chain.periods.is_empty() && chain.flight.is_none();
            while kept.chains.len() > kept.wanted && kept.chains.last().is_some_and(gone) {
                kept.chains.pop();
            }
        }
        let mut wakes = Vec::new();
        for (target, chain, at) in self.schedule() {
            let kept = &mut self.targets[target];
            if at > now || kept.pause.until() > now {
                continue;
            }
            kept.pause.begun(now);
            self.id += 1;
            kept.chains[chain].flight = Some((self.id, now));
            wakes.push(Wake { id: self.id, target });
        }
        wakes
    }

    /// Returns the next time at which a wake request is due or an awake period ends, or `None` if
    /// neither is scheduled.
    pub fn next(&self, now: Duration) -> Option<Duration> {
        let wakes = self.schedule().into_iter().map(|(target, _, at)| at.max(self.targets[target].pause.until()));
        let ends = self.chains().flat_map(|chain| chain.periods.iter().map(|period| period.until));
        wakes.chain(ends.filter(|end| *end > now)).min()
    }

    /// Returns `(target, chain index, renewal time)` for each wanted chain that has no request in
    /// flight.
    fn schedule(&self) -> Vec<(usize, usize, Duration)> {
        let overlap = self.overlap();
        let round = self.policy.awake - overlap;
        let wanted = || {
            let kept = self.targets.iter().enumerate();
            kept.flat_map(|(target, kept)| (0..kept.wanted).map(move |place| (target, place, &kept.chains[place])))
        };
        let number = wanted().count() as u32;
        // The first chain's renewal is the reference point. The others are evenly offset from it.
        let pace = wanted().next().and_then(|(_, _, first)| match first.flight {
            Some((_, begun)) => Some(begun + round),
            None => first.end().map(|end| end.saturating_sub(overlap)),
        });
        let mut schedule = Vec::new();
        for (place_of_all, (target, place, chain)) in wanted().enumerate() {
            if chain.flight.is_some() {
                continue;
            }
            let Some(end) = chain.end() else {
                schedule.push((target, place, Duration::ZERO));
                continue;
            };
            let at = end.saturating_sub(overlap);
            let wished = pace.map(|pace| pace + round * place_of_all as u32 / number);
            schedule.push((
                target,
                place,
                at.saturating_sub(wished.map_or(Duration::ZERO, |wished| earlier(at, wished, round, round / number))),
            ));
        }
        schedule
    }

    fn chains(&self) -> impl Iterator<Item = &Chain> {
        self.targets.iter().flat_map(|kept| &kept.chains)
    }

    /// Records a wake response and the bootstrap time that it implies. Returns whether this was a
    /// successful handover: the replica is complete, and a complete predecessor is still awake.
    pub fn answered(&mut self, id: u64, now: Duration, awake: Awake) -> bool {
        let Some((target, place, begun)) = self.land(id) else { return false };
        let bootstrap = (now - begun).max(awake.filled.unwrap_or_default());
        if self.bootstraps.len() == BOOTSTRAPS {
            self.bootstraps.pop_front();
        }
        self.bootstraps.push_back(bootstrap);
        let kept = &mut self.targets[target];
        kept.pause.succeeded();
        let chain = &mut kept.chains[place];
        let handed_on = awake.complete && chain.periods.iter().any(|period| period.complete && period.until > now);
        chain.periods.push(Period { id, begun, until: awake.until, complete: awake.complete });
        kept.handed_on += u64::from(handed_on);
        handed_on
    }

    /// Records a failed wake request, with the target's `retry-after` value if it sent one. Returns
    /// the earliest time for a retry.
    pub fn failed(&mut self, id: u64, now: Duration, asked: Option<Duration>) -> Duration {
        let Some((target, _, begun)) = self.land(id) else { return now };
        let pause = &mut self.targets[target].pause;
        pause.failed(now, begun, asked, &mut self.chance);
        pause.until()
    }

    /// Records that an awake period has ended, possibly earlier than announced. A period shorter
    /// than a quarter of the requested length counts as a failure, so that backoff prevents a tight
    /// retry loop.
    pub fn ended(&mut self, id: u64, now: Duration) {
        let short = self.policy.awake / 4;
        for kept in &mut self.targets {
            for period in kept.chains.iter_mut().flat_map(|chain| &mut chain.periods).filter(|period| period.id == id) {
                period.until = period.until.min(now);
                if now.saturating_sub(period.begun) < short {
                    kept.pause.failed(now, period.begun, None, &mut self.chance);
                }
            }
        }
    }

    /// Marks the wake request `id` as finished, and returns its target, chain index and start time.
    fn land(&mut self, id: u64) -> Option<(usize, usize, Duration)> {
        for (target, kept) in self.targets.iter_mut().enumerate() {
            for (place, chain) in kept.chains.iter_mut().enumerate() {
                if let Some((_, begun)) = chain.flight.take_if(|(flight, _)| *flight == id) {
                    return Some((target, place, begun));
                }
            }
        }
        None
    }

    pub fn holds(&self, now: Duration) -> bool {
        self.chains().flat_map(|chain| &chain.periods).any(|period| period.complete && period.until > now)
    }

    pub fn waking(&self) -> usize {
        self.chains().filter(|chain| chain.flight.is_some()).count()
    }

    pub fn wanted(&self) -> usize {
        self.targets.iter().map(|kept| kept.wanted).sum()
    }

    pub fn view(&self, target: usize, now: Duration) -> View {
        let kept = &self.targets[target];
        let periods = kept.chains.iter().flat_map(|chain| &chain.periods);
        View {
            wanted: kept.wanted,
            awake: periods.filter(|period| period.until > now).count(),
            waking: kept.chains.iter().filter(|chain| chain.flight.is_some()).count(),
            handed_on: kept.handed_on,
            paused_until: Some(kept.pause.until()).filter(|until| *until > now),
        }
    }
}

/// Returns how far to advance a renewal due at `at`, so that it moves towards the time `ideal`
/// modulo `round`.
///
/// The shift is capped at a quarter of a round, to limit the cost of correcting timing noise. It is
/// zero if `at` is at most an eighth of `distance`, the gap between renewals, after the ideal time.
/// It is also zero up to half of `distance` before the ideal time, where a correction would cost
/// nearly a full round.
fn earlier(at: Duration, wished: Duration, round: Duration, distance: Duration) -> Duration {
    let (at, wished, round_ns) = (at.as_nanos(), wished.as_nanos(), round.as_nanos());
    // Compute `(at - ideal) mod round` without unsigned underflow.
    let beyond = (at % round_ns + round_ns - wished % round_ns) % round_ns;
    let distance = distance.as_nanos();
    if beyond <= distance / 8 || beyond >= round_ns - distance / 2 {
        return Duration::ZERO;
    }
    Duration::from_nanos(beyond.min(round_ns / 4) as u64)
}

#[cfg(test)]
mod tests;
