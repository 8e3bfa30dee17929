//! Runs the simulation of all features (`tests/simulation/src/features.rs`) through a rolling
//! upgrade from an earlier component. It uses a tenth of `DAYFLY_SEEDS` seeds, starting at
//! `DAYFLY_FIRST_SEED`.

use std::env;
use std::path::Path;

use anyhow::{Result, ensure};
use dayfly_core::config::Config;
use dayfly_core::effect::{Effects, FrameId, Receipt};
use dayfly_core::http::{Request, Response};
use dayfly_core::replica::{Part, Saved};
use dayfly_core::time::Timestamp;
use dayfly_engine::{Instance, Runtime, VirtualClock, contract};
use dayfly_tests::component::{SteppedWorld, from_config, from_receipt, from_request, to_effects};
use dayfly_tests::instance::{CoreFactory, InstanceFactory, SimInstance, StartResult};
use dayfly_tests::rng::SimRng;
use dayfly_tests::simulation::client::get_request;
use dayfly_tests::simulation::cluster::SimCluster;
use dayfly_tests::simulation::features::{Situation, run_seeds};
use dayfly_tests::simulation::plan::SimPlan;

use crate::cluster::Side;
use crate::earlier::EarlierComponent;

/// Runs random clusters that are upgraded from `earlier`, and checks them against the model.
pub fn all_features(earlier: &EarlierComponent) -> Result<()> {
    let number = |variable: &str, default: u64| env::var(variable).map_or(Ok(default), |text| text.parse());
    let (first, count) = (number("DAYFLY_FIRST_SEED", 0)?, number("DAYFLY_SEEDS", 200)?.div_ceil(10));
    let report = run_seeds(first..first + count, Some(&EarlierReplicaFactory(earlier.runtime(Side::Earlier)?)));
    let histories = Path::new(env!("CARGO_TARGET_TMPDIR")).join("features-upgraded");
    report.save_histories(&histories)?;
    ensure!(report.violations.is_empty(), "{report}");
    let was_tested = report.situations.contains_key(&Situation::ReadOfTtlFromMixedCluster);
    ensure!(count < 20 || was_tested, "no TTL outlasted an upgrade: {report}");
    Ok(())
}

/// Checks that a replica still writes TTLs in a format that the earlier version can read, even
/// after being disconnected for so long that it has forgotten the other members.
pub fn long_outage(earlier: &EarlierComponent) -> Result<()> {
    let factory = EarlierReplicaFactory(earlier.runtime(Side::Earlier)?);
    let mut plan = SimPlan { folds: true, is_broker_ordered: true, awake_ms: 10_000, ..SimPlan::fault_free() };
    plan.config.retention_ms = 30_000;
    let config = plan.config.clone();
    let mut cluster = SimCluster::new(0, plan, &factory);
    let older = cluster.start(Config { bootstrap_ms: 0, ..config.clone() }, 0)?;
    cluster.wake(older, 10_000)?;
    cluster.factory = &CoreFactory;
    let newer = cluster.start(config, 0)?;
    cluster.wake(newer, 10_000)?;
    cluster.run_for(3_000)?;

    cluster.disconnect(newer);
    cluster.run_for(60_000)?;
    let path = "/v1/data/gcounter/k";
    let body = br#"{"increment":1,"expires_in":600}"#.to_vec();
    cluster.query(newer, &Request { method: "POST".into(), body, ..get_request(path) })?;
    cluster.reconnect(newer);
    cluster.run_for(20_000)?;
    let response = cluster.query(older, &get_request(path))?;
    ensure!(response.status == 200, "the older replica responds with {}", String::from_utf8_lossy(&response.body));
    Ok(())
}

struct EarlierReplicaFactory(Runtime);

impl InstanceFactory for EarlierReplicaFactory {
    fn start(&self, config: &Config, now: Timestamp, rng: SimRng) -> Result<StartResult> {
        let clock = VirtualClock::at_ms(now.0);
        let mut instance = self.0.instantiate(SteppedWorld { clock: clock.clone(), rng })?;
        let started = instance.start(&from_config(config))?;
        let replica = EarlierReplica { instance, clock, name: started.name, incarnation: started.incarnation };
        Ok(Ok((Box::new(replica), to_effects(started.effects))))
    }
}

/// An instance of the earlier component in virtual time.
struct EarlierReplica {
    instance: Instance,
    clock: VirtualClock,
    name: String,
    /// A counter that changes when the replica discards its state. The model only detects changes,
    /// so this need not be the replica's real incarnation number.
    incarnation: u64,
}

impl EarlierReplica {
    fn call<E>(
        &mut self,
        now: Timestamp,
        call: impl FnOnce(&mut Instance) -> Result<contract::Effects, E>,
    ) -> Result<Effects>
    where
        anyhow::Error: From<E>,
    {
        self.clock.set_ms(now.0);
        let effects = call(&mut self.instance)?;
        Ok(self.convert(effects))
    }

    fn convert(&mut self, effects: contract::Effects) -> Effects {
        self.incarnation += u64::from(effects.started_anew);
        to_effects(effects)
    }
}

fn slices(bodies: &[Vec<u8>]) -> Vec<&[u8]> {
    bodies.iter().map(Vec::as_slice).collect()
}

impl SimInstance for EarlierReplica {
    fn name(&self) -> String {
        self.name.clone()
    }

    fn incarnation(&self) -> u64 {
        self.incarnation
    }

    fn wake(&mut self, now: Timestamp, awake_until: Timestamp) -> Result<Effects> {
        self.call(now, |instance| instance.wake(awake_until.0))
    }

    fn tick(&mut self, now: Timestamp) -> Result<Effects> {
        self.call(now, Instance::tick)
    }

    fn suspend(&mut self, now: Timestamp) -> Result<Effects> {
        self.call(now, Instance::suspend)
    }

    fn leave(&mut self, now: Timestamp) -> Result<Effects> {
        self.call(now, Instance::leave)
    }

    fn receive(&mut self, now: Timestamp, bodies: &[Vec<u8>]) -> Result<Effects> {
        self.call(now, |instance| instance.receive(&slices(bodies)))
    }

    fn settle(&mut self, now: Timestamp, receipts: &[Receipt]) -> Result<Effects> {
        let receipts: Vec<contract::Receipt> = receipts.iter().map(from_receipt).collect();
        self.call(now, |instance| instance.settle(&receipts))
    }

    fn invoke(&mut self, now: Timestamp, request: &Request) -> Result<Response> {
        self.clock.set_ms(now.0);
        let contract::Response { status, headers, body, after, effects } =
            self.instance.invoke(&from_request(request))?;
        Ok(Response { status, headers, body, after: after.map(FrameId), effects: self.convert(effects) })
    }

    fn save(&mut self, now: Timestamp, since: u64) -> Result<Saved> {
        self.clock.set_ms(now.0);
        let saved = self.instance.save(since)?;
        let parts = saved.parts.into_iter().map(|part| Part { key: part.key, chunk: part.chunk }).collect();
        Ok(Saved { version: saved.version, parts })
    }

    fn load(&mut self, now: Timestamp, chunk: &[u8]) -> Result<Result<Effects, String>> {
        let part = contract::Part { key: "any".to_owned(), chunk: chunk.to_vec() };
        self.call(now, |instance| instance.load(&part)).map(Ok)
    }

    fn replay(&mut self, now: Timestamp, bodies: &[Vec<u8>], end: bool) -> Result<Effects> {
        self.call(now, |instance| instance.replay(&slices(bodies), end))
    }

    fn set_neighbours(
        &mut self,
        now: Timestamp,
        neighbours: &[String],
        interval_ms: u32,
    ) -> Result<Result<Effects, String>> {
        self.call(now, |instance| instance.set_neighbours(neighbours, interval_ms)).map(Ok)
    }

    fn hold_folding(&mut self) -> Result<()> {
        Ok(self.instance.hold_folding()?)
    }

    fn reconnected(&mut self) {
        // Ignore a trap here: it also fails the next call, which reports it.
        self.instance.reconnected().ok();
    }
}
