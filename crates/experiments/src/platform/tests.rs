//! Unit tests of the simulated platform, which check the starts, invocations and kills that it
//! emits.

use std::sync::{Arc, OnceLock};

use dayfly_engine::{Limits, Runtime, default_config};

use super::{InvocationTarget, PlatformModel, PlatformOutputs, RoutingError};
use crate::message::{ModelHostInput, ModelInvocation, ModelNodeId};
use crate::scenario::ExperimentScenario;
use crate::virtual_time::VirtualMicros;

/// One-way latency from the platform to a replica.
const LATENCY: VirtualMicros = VirtualMicros(750);

/// Creates a platform for three replicas in two regions. `settings` is appended to the scenario's
/// `[platform]` table.
fn platform(settings: &str) -> PlatformModel {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let limits = Limits { instances: 1, ..Limits::default() };
    let runtime = RUNTIME.get_or_init(|| Runtime::new(dayfly_embed::COMPONENT, limits).expect("it compiles"));
    let text = format!(
        "title = 'x'\nseconds = 1000\n\
         places = [{{ region = 'eu', replicas = 2, spread_s = 4 }}, {{ region = 'us', replicas = 1, start_s = 1 }}]\n\
         [platform]\ncold_start_ms = 100\nidle_s = 60\n{settings}"
    );
    let scenario = Arc::new(ExperimentScenario::read(&text).unwrap_or_else(|error| panic!("{error}")));
    PlatformModel::new(&scenario, default_config("c"), runtime.clone(), 1, LATENCY)
}

fn at(seconds: f64) -> VirtualMicros {
    VirtualMicros::from_s(seconds)
}

fn request() -> ModelInvocation {
    ModelInvocation { id: 0, request: None, wants_body: false, track: false }
}

/// Drains the platform's outputs and returns the replicas that were invoked.
fn invoked(outputs: &mut PlatformOutputs) -> Vec<ModelNodeId> {
    let reach = std::mem::take(&mut outputs.inputs).into_iter();
    reach.filter(|(.., input)| matches!(input, ModelHostInput::Invoke(_))).map(|(_, id, _)| id).collect()
}

/// Drains the platform's outputs and returns the replicas that are killed, with the times.
fn killed(outputs: &mut PlatformOutputs) -> Vec<(ModelNodeId, VirtualMicros)> {
    let reach = std::mem::take(&mut outputs.inputs).into_iter();
    reach.filter(|(.., input)| matches!(input, ModelHostInput::Kill)).map(|(at, id, _)| (id, at)).collect()
}

#[test]
fn slots_start_on_schedule_and_are_refilled() {
    let mut platform = platform("life_s = 30");
    assert_eq!(platform.first_starts(), [at(0.0), at(2.0), at(1.0)]);
    let mut outputs = PlatformOutputs::default();
    platform.fill(0, at(0.0), &mut outputs);
    platform.fill(0, at(0.5), &mut outputs);
    assert_eq!((outputs.started.len(), outputs.started[0].node.name()), (1, "eu-a-0"));
    let born = at(0.1) + LATENCY;
    assert_eq!(outputs.started[0].at, born);
    assert_eq!(killed(&mut outputs), [(ModelNodeId(0), born + at(30.0))]);
    assert!(platform.request(InvocationTarget::PlatformSlot(0), request(), at(1.0), &mut outputs).is_ok());
    assert_eq!(
        platform.request(InvocationTarget::PlatformSlot(1), request(), at(1.0), &mut outputs),
        Err(RoutingError::NoReplica)
    );
    let open = platform.ended(ModelNodeId(0), at(30.1), true, at(30.2), &mut outputs);
    assert_eq!((open.len(), outputs.started.len(), platform.living()), (1, 2, 1));
    let stats = platform.stats;
    assert_eq!((stats.started, stats.killed, stats.invocations, stats.no_replica), (2, 1, 1, 1));
    assert_eq!(platform.cost(at(60.0)), None);
}

#[test]
fn functions_scale_out_until_throttled() {
    let mut platform = platform("kind = 'functions'\nenvironments = 4\nramp = 2");
    let mut outputs = PlatformOutputs::default();
    (0..2).for_each(|slot| platform.fill(slot, at(0.0), &mut outputs));
    assert_eq!(
        invoked(&mut outputs),
        [ModelNodeId(0), ModelNodeId(1)],
        "they begin with an invocation of the keeper's"
    );
    // Freeze replica 0 after 1 s and replica 1 after 2 s.
    for (id, second) in [(0, 1.0), (1, 2.0)] {
        platform.complete_invocation(ModelNodeId(id), u64::from(id) + 1);
        platform.frozen(ModelNodeId(id), at(second), &mut outputs);
    }
    let send = |platform: &mut PlatformModel, outputs: &mut PlatformOutputs| {
        platform.request(InvocationTarget::Region(0), request(), at(3.0), outputs)
    };
    assert!((0..4).all(|_| send(&mut platform, &mut outputs).is_ok()), "there is room");
    let ids = invoked(&mut outputs);
    assert_eq!(ids, [1, 0, 2, 3].map(ModelNodeId), "those that are warm come first, and two were started");
    assert_eq!(send(&mut platform, &mut outputs), Err(RoutingError::Throttled));
    let stats = platform.stats;
    assert_eq!((stats.cold_starts, stats.throttled, stats.invocations), (2, 1, 6));
    let cost = platform.cost(at(4.0)).expect("functions are billed");
    // Replicas 0 and 1 ran for 1 s and 2 s before freezing, and four replicas have run for 1 s
    // since. That makes 7 s at 128 MiB, or 7/8 GB-s.
    assert_eq!((cost.requests, cost.gb_s), (6.0, 7.0 / 8.0));
}

#[test]
fn busy_environment_is_shared_when_enabled() {
    let mut platform = platform("kind = 'functions'\nshares = true");
    let mut outputs = PlatformOutputs::default();
    platform.fill(0, at(0.0), &mut outputs);
    assert!(platform.request(InvocationTarget::Region(0), request(), at(1.0), &mut outputs).is_ok());
    assert_eq!(invoked(&mut outputs), [ModelNodeId(0); 2]);
    assert!(platform.request(InvocationTarget::Region(1), request(), at(1.0), &mut outputs).is_ok());
    assert_eq!(outputs.started.len(), 2, "not across regions");
}

#[test]
fn idle_environments_are_woken_or_reclaimed() {
    let mut platform = platform("kind = 'functions'\nwake_every_s = 20");
    let mut outputs = PlatformOutputs::default();
    platform.fill(0, at(0.0), &mut outputs);
    platform.complete_invocation(ModelNodeId(0), 1);
    platform.frozen(ModelNodeId(0), at(10.0), &mut outputs);
    assert_eq!(outputs.reclaim, [(at(70.0), ModelNodeId(0), at(10.0))]);
    invoked(&mut outputs);
    platform.keep(at(29.0), &mut outputs);
    assert_eq!(invoked(&mut outputs), []);
    platform.keep(at(30.0), &mut outputs);
    assert_eq!(invoked(&mut outputs), [ModelNodeId(0)]);
    // The replica froze at 10 s, was woken, and freezes again at 41 s. The idle check scheduled for
    // the freeze at 10 s is therefore stale and must not kill it.
    platform.frozen(ModelNodeId(0), at(40.0), &mut outputs);
    platform.complete_invocation(ModelNodeId(0), 2);
    platform.frozen(ModelNodeId(0), at(41.0), &mut outputs);
    platform.reclaim(ModelNodeId(0), at(10.0), at(70.0), &mut outputs);
    assert_eq!(killed(&mut outputs), []);
    platform.reclaim(ModelNodeId(0), at(41.0), at(101.0), &mut outputs);
    assert_eq!(killed(&mut outputs), [(ModelNodeId(0), at(101.0) + LATENCY)]);
    platform.ended(ModelNodeId(0), at(101.1), true, at(101.2), &mut outputs);
    platform.keep(at(102.0), &mut outputs);
    assert_eq!((outputs.started.len(), platform.stats.reclaimed), (2, 1));
}

#[test]
fn power_outage_empties_region_until_restored() {
    let mut platform = platform("");
    let mut outputs = PlatformOutputs::default();
    (0..3).for_each(|slot| platform.fill(slot, at(0.0), &mut outputs));
    platform.power("eu", false, at(5.0), &mut outputs);
    assert_eq!(killed(&mut outputs).len(), 2);
    (0..2).for_each(|id| drop(platform.ended(ModelNodeId(id), at(5.1), true, at(5.2), &mut outputs)));
    assert_eq!(platform.living(), 1);
    platform.power("eu", true, at(9.0), &mut outputs);
    assert_eq!(platform.living(), 3);
}

#[test]
fn random_lifetimes_have_configured_mean() {
    let mut platform = platform("mean_life_s = 100");
    let mut outputs = PlatformOutputs::default();
    for id in 0..1_000 {
        platform.fill(2, at(0.0), &mut outputs);
        platform.slots[2].node = None;
        assert_eq!(outputs.started.len(), id + 1);
    }
    let lives: Vec<f64> = killed(&mut outputs).iter().map(|(_, at)| at.as_s()).collect();
    let mean = lives.iter().sum::<f64>() / 1_000.0;
    // Lifetimes are capped at three times the mean, which lowers their average to 95 % of it.
    assert!((88.0..102.0).contains(&mean) && lives.iter().all(|life| *life < 301.0), "{mean}");
}
