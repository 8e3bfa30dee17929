//! Tests of the wake planner, using simulated targets and a virtual clock.

use std::collections::BTreeMap;

use super::*;

const fn ms(ms: u64) -> Duration {
    Duration::from_millis(ms)
}

const POLICY: WakePolicy = WakePolicy { awake: Duration::from_secs(30), overlap_min: Duration::from_secs(2) };

struct SimulatedTargets {
    rng: Rng,
    /// Maximum bootstrap time in milliseconds. Each bootstrap takes 50–100 % of this.
    bootstrap_ms: u64,
    /// A simulated replica stays awake for up to this many milliseconds less than requested.
    cut_ms: u64,
    /// One in this many wake requests fails, but never more than two in a row. Zero disables
    /// failures.
    rejected_one_in: u64,
}

#[derive(Default)]
struct PlannerRunStats {
    wakes: u64,
    rejected: u64,
    handed_over: u64,
    begun: Vec<Duration>,
}

enum SimulatedEvent {
    Responded { id: u64, awake: AwakeReport },
    Refused { id: u64 },
}

/// Simulates the planner for `duration`. Asserts that a replica with all the data is awake at all
/// times after the first response, since a successor needs one to bootstrap from.
fn run(planner: &mut Planner, world: &mut SimulatedTargets, duration: Duration) -> PlannerRunStats {
    let mut stats = PlannerRunStats::default();
    let mut now = Duration::ZERO;
    let mut events: BTreeMap<(Duration, u64), SimulatedEvent> = BTreeMap::new();
    // The time until which at least one replica with all the data is awake.
    let mut held_until = None;
    let mut rejected_in_a_row = 0;
    while now < duration {
        while let Some(first) = events.first_entry().filter(|first| first.key().0 <= now) {
            match first.remove() {
                SimulatedEvent::Responded { id, awake } => {
                    assert!(held_until.is_none_or(|until| until >= now), "no complete replica was awake at {now:?}");
                    held_until = held_until.max(Some(awake.until));
                    stats.handed_over += u64::from(planner.responded(id, now, awake));
                }
                SimulatedEvent::Refused { id } => {
                    stats.rejected += 1;
                    let again = planner.failed(id, now, None);
                    assert!(again > now && again <= now + ms(10_000));
                }
            }
            assert!(held_until.is_none_or(|until| planner.has_complete_replica(now) == (until > now)));
        }
        for wake in planner.due(now) {
            stats.wakes += 1;
            stats.begun.push(now);
            let may_reject = world.rejected_one_in > 0 && rejected_in_a_row < 2 && stats.wakes > 1;
            if may_reject && world.rng.below(world.rejected_one_in) == 0 {
                rejected_in_a_row += 1;
                events.insert((now + ms(20), wake.id), SimulatedEvent::Refused { id: wake.id });
                continue;
            }
            rejected_in_a_row = 0;
            let bootstrap = ms(world.bootstrap_ms / 2 + world.rng.below(world.bootstrap_ms / 2 + 1));
            let until = now + POLICY.awake - ms(world.rng.below(world.cut_ms + 1));
            let awake = AwakeReport { until, complete: true, bootstrap_time: Some(bootstrap / 2) };
            events.insert((now + bootstrap, wake.id), SimulatedEvent::Responded { id: wake.id, awake });
        }
        let next = events.first_key_value().map(|((at, _), _)| *at);
        let next = next.into_iter().chain(planner.next(now)).min().expect("an event is always scheduled");
        // All requests due at `now` have been sent, so the clock must advance.
        assert!(next > now, "{next:?} is not after {now:?}");
        now = next;
        assert!(
            held_until.is_none_or(|until| until > now || now >= duration),
            "no complete replica is awake at {now:?}"
        );
    }
    stats
}

fn planner(wanted: &[usize], seed: u64) -> Planner {
    let mut planner = Planner::new(POLICY, seed);
    for wanted in wanted {
        planner.add(*wanted);
    }
    planner
}

#[test]
fn a_complete_replica_is_always_awake() {
    for seed in 0..200 {
        let mut rng = Rng::new(seed);
        let wanted: Vec<usize> = (0..=rng.below(3)).map(|_| 1 + rng.below(4) as usize).collect();
        let bootstrap_ms = 2 + rng.below(5_000);
        let cut_ms = rng.below(7_000);
        let mut world = SimulatedTargets { rng, bootstrap_ms, cut_ms, rejected_one_in: 0 };
        let mut planner = planner(&wanted, seed);
        let stats = run(&mut planner, &mut world, ms(600_000));
        let chains: usize = wanted.iter().sum();
        // Every replica woken so far must have finished bootstrapping while the replica that it
        // replaces was still awake. The initial replicas are exempt, because they replace none.
        let waking = planner.waking() as u64;
        assert_eq!(stats.handed_over, stats.wakes - chains as u64 - waking, "{wanted:?} {bootstrap_ms} {cut_ms}");
        for (target, wanted) in wanted.iter().enumerate() {
            let view = planner.view(target, ms(600_000));
            assert!(view.awake >= *wanted && view.awake <= 3 * wanted, "{view:?}");
        }
    }
}

#[test]
fn failed_wakes_are_retried_in_time() {
    let mut rejected = 0;
    for seed in 0..200 {
        let mut world = SimulatedTargets { rng: Rng::new(seed), bootstrap_ms: 200, cut_ms: 0, rejected_one_in: 4 };
        rejected += run(&mut planner(&[1], seed), &mut world, ms(600_000)).rejected;
    }
    assert!(rejected > 200, "{rejected}");
}

#[test]
fn the_overlap_follows_the_longest_bootstrap_seen() {
    let mut planner = planner(&[1], 1);
    assert_eq!(planner.overlap(), ms(15_000), "the maximum applies before the first bootstrap");
    let mut now = ms(0);
    let mut wake_taking = |planner: &mut Planner, took: Duration| {
        let wake = loop {
            // Advance the clock until a wake request is due. This can take several steps, because
            // `next` also returns the times at which replicas freeze.
            if let Some(wake) = planner.due(now).pop() {
                break wake;
            }
            now = planner.next(now).expect("there is a wake");
        };
        let awake = AwakeReport { until: now + POLICY.awake, complete: true, bootstrap_time: None };
        now += took;
        planner.responded(wake.id, now, awake);
        planner.overlap()
    };
    assert_eq!(wake_taking(&mut planner, ms(100)), ms(2_000), "the configured minimum");
    assert_eq!(wake_taking(&mut planner, ms(3_000)), ms(7_000), "twice the bootstrap time plus one second");
    assert_eq!(wake_taking(&mut planner, ms(100)), ms(7_000), "the longest recent bootstrap counts");
    assert_eq!(wake_taking(&mut planner, ms(12_000)), ms(15_000), "half a period at most");
}

#[test]
fn renewals_are_spread_evenly_over_a_round() {
    for wanted in [&[2][..], &[5], &[3, 4], &[1, 1, 1, 1]] {
        let mut world = SimulatedTargets { rng: Rng::new(3), bootstrap_ms: 400, cut_ms: 0, rejected_one_in: 0 };
        let stats = run(&mut planner(wanted, 1), &mut world, ms(900_000));
        let number: usize = wanted.iter().sum();
        let wanted_gap = 28_000 / number as u128;
        let late: Vec<Duration> = stats.begun.into_iter().filter(|at| *at > ms(200_000)).collect();
        for pair in late.windows(2) {
            let gap = (pair[1] - pair[0]).as_millis();
            assert!(gap * 2 >= wanted_gap && gap <= wanted_gap * 2, "{wanted:?}: {gap} ms beside {wanted_gap} ms");
        }
        // Sending some wake requests early to space them evenly must not increase the number of
        // requests.
        let most = (700_000 / 28_000 + 1) * number;
        assert!(late.len() <= most, "{wanted:?}: {} wakes, {most} would do", late.len());
    }
}

fn respond_to_all(planner: &mut Planner, now: Duration) -> usize {
    let wakes = planner.due(now);
    for wake in &wakes {
        planner.responded(
            wake.id,
            now,
            AwakeReport { until: now + POLICY.awake, complete: true, bootstrap_time: None },
        );
    }
    wakes.len()
}

#[test]
fn replica_counts_can_change_at_runtime() {
    let mut planner = planner(&[2, 1], 1);
    assert_eq!(respond_to_all(&mut planner, ms(0)), 3);
    planner.set_wanted(0, 4);
    assert_eq!(respond_to_all(&mut planner, ms(1_000)), 2, "additional replicas are woken immediately");
    planner.set_wanted(0, 1);
    planner.set_wanted(1, 0);
    assert_eq!(planner.view(0, ms(2_000)).awake, 4, "surplus replicas stay awake until their period ends");
    let mut wakes = 0;
    for second in 2..60 {
        wakes += respond_to_all(&mut planner, ms(1_000 * second));
    }
    assert_eq!(wakes, 2, "one is renewed");
    assert_eq!((planner.view(0, ms(60_000)).awake, planner.view(1, ms(60_000)).awake), (1, 0));
    planner.set_wanted(0, 0);
    for second in 60..120 {
        assert_eq!(respond_to_all(&mut planner, ms(1_000 * second)), 0);
    }
    assert!(!planner.has_complete_replica(ms(120_000)));
    assert_eq!(planner.next(ms(120_000)), None);
}

#[test]
fn early_end_is_renewed_and_immediate_end_backs_off() {
    let mut planner = planner(&[1], 1);
    let wake = planner.due(ms(0))[0];
    planner.responded(wake.id, ms(0), AwakeReport { until: POLICY.awake, complete: true, bootstrap_time: None });
    planner.ended(wake.id, ms(10_000));
    assert!(!planner.has_complete_replica(ms(10_000)));
    let wake = planner.due(ms(10_000))[0];
    planner.responded(wake.id, ms(10_000), AwakeReport { until: ms(40_000), complete: true, bootstrap_time: None });
    planner.ended(wake.id, ms(10_001));
    assert_eq!(planner.due(ms(10_001)), []);
    let again = planner.next(ms(10_001)).expect("it is tried again");
    assert!((ms(10_251)..=ms(10_501)).contains(&again), "{again:?}");
    assert_eq!(planner.due(again).len(), 1);
}

#[test]
fn incomplete_replica_does_not_count_as_holding_data() {
    let mut planner = planner(&[1], 1);
    let wake = planner.due(ms(0))[0];
    assert!(!planner.has_complete_replica(ms(0)));
    planner.responded(wake.id, ms(15_000), AwakeReport { until: POLICY.awake, complete: false, bootstrap_time: None });
    assert!(!planner.has_complete_replica(ms(15_000)));
    assert_eq!(planner.view(0, ms(15_000)).awake, 1);
    let wake = planner.due(ms(15_000))[0];
    let handed_over =
        planner.responded(wake.id, ms(16_000), AwakeReport { until: ms(45_000), complete: true, bootstrap_time: None });
    assert!(planner.has_complete_replica(ms(16_000)) && !handed_over, "an incomplete predecessor cannot hand over");
}
