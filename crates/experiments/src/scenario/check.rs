//! Validates scenarios: the ranges of fields and the constraints between them.

use std::ops::RangeInclusive;

use super::{Campaign, ClientGroup, ClientWorkload, ExperimentScenario, LATENCY_MS};
use crate::published;

/// Maximum number of replicas in a scenario. Each needs address space and memory.
pub const REPLICAS_MAX: u32 = 20_000;
/// Maximum total address space for instance memories, in MiB (64 TiB).
const ADDRESS_MIB_MAX: u64 = 64 << 20;

/// A numeric field whose range can be checked. `value` returns `None` for an optional field that is
/// unset.
pub trait Number {
    fn value(self) -> Option<f64>;
}

macro_rules! numbers {
    ($($type:ty)*) => {$(impl Number for $type {
        fn value(self) -> Option<f64> {
            Some(self as f64)
        }
    })*};
}

numbers! { u32 u64 usize f64 }

impl<T: Number> Number for Option<T> {
    fn value(self) -> Option<f64> {
        self?.value()
    }
}

pub fn within(key: &str, value: impl Number, range: RangeInclusive<f64>) -> Result<(), String> {
    match value.value().filter(|value| !range.contains(value)) {
        Some(value) => Err(format!("{key} is {value}; it must be from {} to {}", range.start(), range.end())),
        None => Ok(()),
    }
}

fn check_name(key: &str, text: &str) -> Result<(), String> {
    let is_valid = (1..=32).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-');
    is_valid.then_some(()).ok_or_else(|| format!("{key} is {text:?}; it must be 1 to 32 characters of a-z, 0-9, -"))
}

fn check_campaign(workload: &str, campaign: &Campaign) -> Result<(), String> {
    within(&format!("does.{workload}: advertisements"), campaign.advertisements, 1.0..=1_000.0)?;
    within(&format!("does.{workload}: shown_per_replica"), campaign.shown_per_replica, 0.001..=1e9)
}

impl ExperimentScenario {
    pub(super) fn check(&self) -> Result<(), String> {
        within("the length of title", self.title.chars().count(), 1.0..=120.0)?;
        within("warmup_s", self.warmup_s, 0.0..=86_400.0)?;
        within("seconds", self.seconds, 0.001..=2_678_400.0)?;
        within("settle_s", self.settle_s, 0.0..=86_400.0)?;
        self.check_places()?;
        self.check_replica()?;
        self.check_overlays()?;
        self.check_network()?;
        self.check_broker()?;
        self.check_platform()?;
        for clients in &self.clients {
            self.check_clients(clients).map_err(|error| format!("clients {:?}: {error}", clients.name))?;
        }
        for outage in &self.outages {
            self.check_region("outages: region", &outage.region)?;
            within("outages: from_s", outage.from_s, 0.0..=self.seconds)?;
            within("outages: to_s", outage.to_s, outage.from_s..=self.seconds + self.settle_s)?;
        }
        self.measure.check_bounds("measure")?;
        self.all_published().map_err(|error| format!("published_from: {error}"))?;
        within(
            "the number of intervals (total time / measure.series_s)",
            self.total_s() / self.measure.series_s,
            0.0..=100_000.0,
        )
    }

    fn check_places(&self) -> Result<(), String> {
        within("the number of places", self.places.len(), 1.0..=64.0)?;
        for place in &self.places {
            check_name("places: region", &place.region)?;
            check_name("places: zone", &place.zone)?;
            within("places: mbit", place.mbit, 0.001..=1_000_000.0)?;
            within("places: start_s", place.start_s, 0.0..=self.total_s())?;
            within("places: spread_s", place.spread_s, 0.0..=self.total_s())?;
        }
        let replicas = self.places.iter().map(|place| u64::from(place.replicas)).sum::<u64>();
        within("the total number of replicas", replicas, 1.0..=f64::from(REPLICAS_MAX))
    }

    fn check_replica(&self) -> Result<(), String> {
        let replica = &self.replica;
        replica.check_bounds("replica")?;
        within("replica.repair_kib", replica.repair_kib, f64::from(replica.frame_kib)..=16_384.0)?;
        if replica.log_mib > 0 {
            within("replica.log_mib", replica.log_mib, 16.0..=1_048_576.0)?;
        }
        let memory_mib = self.memory_mib();
        within("replica.memory_mib", memory_mib, 1.0..=4_096.0)?;
        let all_mib = memory_mib * u64::from(self.instances());
        within(
            "the total memory in MiB (replica.memory_mib times the number of instances)",
            all_mib,
            0.0..=ADDRESS_MIB_MAX as f64,
        )
    }

    fn check_overlays(&self) -> Result<(), String> {
        for (name, overlay) in &self.overlays {
            check_name("overlays", name)?;
            within("overlays: the length of title", overlay.title.chars().count(), 1.0..=120.0)?;
            within("overlays: interval_ms", overlay.interval_ms, 10.0..=60_000.0)?;
            within("overlays: degree", overlay.degree, 2.0..=64.0)?;
            if !overlay.degree.is_multiple_of(2) {
                return Err(format!("overlays: degree is {}; it must be even", overlay.degree));
            }
            let references = overlay.published_from.iter();
            references.map(|reference| published::named(reference)).try_for_each(|figures| figures.map(drop))?;
        }
        let Some(name) = &self.overlay else { return Ok(()) };
        let Some(overlay) = self.active_overlay() else {
            return Err(format!("overlay is {name:?}, which is not defined in [overlays]"));
        };
        if overlay.topology == super::Topology::Mesh && overlay.degree >= self.replicas() {
            return Err(format!(
                "overlays: degree is {}; it must be less than the cluster size of {} replicas",
                overlay.degree,
                self.replicas()
            ));
        }
        // In a gossip topology, each replica's neighbours are fixed by name, so a replacement
        // replica with a new name would have none.
        let platform = &self.platform;
        let stay = platform.kind == super::PlatformKind::Standing && platform.life_s.or(platform.mean_life_s).is_none();
        let is_powered = self.outages.iter().all(|outage| outage.kind != super::OutageKind::Power);
        if !stay || !is_powered || self.replica.log_mib > 0 {
            return Err("an overlay needs fixed membership and no broker log: use platform.kind = \"standing\", without life_s, mean_life_s, power outages or replica.log_mib".to_owned());
        }
        Ok(())
    }

    pub fn memory_mib(&self) -> u64 {
        self.replica.memory_mib.unwrap_or(4 * self.replica.store_mib)
    }

    /// Returns the maximum number of concurrent component instances: the replicas, replacements
    /// that overlap with stopping replicas, and the helper instances that decode frames for the
    /// metrics.
    pub fn instances(&self) -> u32 {
        let grown = if self.platform.kind == super::PlatformKind::Functions { self.platform.environments } else { 0 };
        let replicas = self.replicas().max(grown);
        replicas + replicas / 8 + 64
    }

    fn check_network(&self) -> Result<(), String> {
        self.network.check_bounds("network")?;
        for pair in &self.network.pairs {
            within("network.pairs: ms", pair.ms, LATENCY_MS)?;
            pair.between.iter().try_for_each(|region| self.check_region("network.pairs: between", region))?;
        }
        Ok(())
    }

    /// Checks that `region` is the region of one of the `places` or of the broker.
    fn check_region(&self, key: &str, region: &str) -> Result<(), String> {
        let known = self.places.iter().any(|place| place.region == region);
        let known = known || self.broker.region.as_deref() == Some(region);
        known
            .then_some(())
            .ok_or_else(|| format!("{key} names {region:?}, which is not a region in [[places]] or [broker]"))
    }

    fn check_broker(&self) -> Result<(), String> {
        let broker = &self.broker;
        for (key, name) in [("broker.region", &broker.region), ("broker.zone", &broker.zone)] {
            name.as_ref().map_or(Ok(()), |name| check_name(key, name))?;
        }
        broker.check_bounds("broker")
    }

    fn check_platform(&self) -> Result<(), String> {
        let platform = &self.platform;
        platform.check_bounds("platform")?;
        if platform.life_s.is_some() && platform.mean_life_s.is_some() {
            return Err("platform.life_s and platform.mean_life_s cannot both be set".to_owned());
        }
        if platform.kind == super::PlatformKind::Functions {
            let replicas = f64::from(self.replicas());
            within("platform.environments", platform.environments, replicas..=f64::from(REPLICAS_MAX))?;
        }
        Ok(())
    }

    fn check_clients(&self, clients: &ClientGroup) -> Result<(), String> {
        check_name("name", &clients.name)?;
        within("every_ms", clients.every_ms, 0.1..=2_678_400_000.0)?;
        within("start_s", clients.start_s, -self.warmup_s..=self.seconds)?;
        within("for_s", clients.for_s, 0.0..=self.seconds - clients.start_s)?;
        if let Some(region) = &clients.region {
            self.check_region("region", region)?;
        }
        match &clients.does {
            ClientWorkload::Requests(templates) => {
                within("the number of does.requests", templates.len(), 1.0..=1_000.0)?;
                templates
                    .iter()
                    .try_for_each(|template| within("does.requests: weight", template.weight, 0.000_001..=1e9))
            }
            ClientWorkload::Advertise { advertisements, .. } => {
                within("does.advertise: advertisements", *advertisements, 1.0..=1_000.0)
            }
            ClientWorkload::TakeDown(campaign) => check_campaign("take-down", campaign),
            ClientWorkload::Contract(campaign) => check_campaign("contract", campaign),
            ClientWorkload::Stock(campaign) => check_campaign("stock", campaign),
            ClientWorkload::ChangeMap { keys, percent } => {
                within("does.change-map: keys", *keys, 1.0..=1_000_000.0)?;
                within("does.change-map: percent", *percent, 0.001..=100.0)
            }
            ClientWorkload::Retwis(retwis) => {
                within("does.retwis: users", retwis.users, 2.0..=10_000_000.0)?;
                within("does.retwis: zipf", retwis.zipf, 0.0..=10.0)?;
                within("does.retwis: follow", retwis.follow, 0.0..=100.0)?;
                within("does.retwis: post", retwis.post, 0.0..=100.0 - retwis.follow)?;
                within("does.retwis: post_bytes", retwis.post_bytes, 1.0..=60_000.0)?;
                within("does.retwis: id_bytes", retwis.id_bytes, 20.0..=1_000.0)
            }
            ClientWorkload::Fill { entries, bytes, batch } => {
                within("does.fill: entries", *entries, 1.0..=10_000_000.0)?;
                within("does.fill: bytes", *bytes, 1.0..=60_000.0)?;
                within("does.fill: batch", *batch, 1.0..=10_000.0)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::scenario::ExperimentScenario;

    const MINIMAL: &str = "title = 'x'\nseconds = 10\n[[places]]\nregion = 'eu'\nreplicas = 2\n";

    fn error_for(more: &str) -> String {
        ExperimentScenario::read(&format!("{MINIMAL}{more}")).expect_err("the scenario is invalid").to_string()
    }

    #[test]
    fn minimal_scenario_uses_defaults() {
        let scenario = ExperimentScenario::read(MINIMAL).expect("the scenario is valid");
        assert_eq!((scenario.replicas(), scenario.total_s(), scenario.memory_mib()), (2, 10.0, 256));
        assert_eq!(scenario.places[0].zone, "a");
        let again = toml::to_string(&scenario).expect("it is TOML");
        assert_eq!(ExperimentScenario::read(&again).expect("the scenario is valid"), scenario);
    }

    #[test]
    fn validation_errors_name_field_and_limit() {
        for (more, parts) in [
            ("[broker]\nloss = 1.5", &["broker.loss is 1.5", "from 0 to 1"][..]),
            ("[broker]\nlose = 0.5", &["unknown field `lose`", "line 7"]),
            ("[network]\nsame_zone_ms = 0", &["network.same_zone_ms is 0", "from 0.05"]),
            ("[replica]\nframe_kib = 2", &["replica.frame_kib is 2"]),
            ("[[places]]\nregion = 'EU'\nreplicas = 1", &["places: region is \"EU\""]),
            ("[[places]]\nregion = 'us'\nreplicas = 30000", &["30002", "to 20000"]),
            ("[[outages]]\nregion = 'us'\nkind = 'power'\nfrom_s = 1\nto_s = 2", &["\"us\"", "not a region"]),
            ("[[outages]]\nregion = 'eu'\nkind = 'power'\nfrom_s = 3\nto_s = 2", &["to_s is 2"]),
            ("[platform]\nkind = 'lambda'", &["unknown variant `lambda`", "functions"]),
            ("[platform]\nlife_s = 1\nmean_life_s = 1", &["cannot both be set"]),
            ("[platform]\nkind = 'functions'\nenvironments = 1", &["platform.environments is 1", "from 2"]),
            ("[[clients]]\nname = 'c'\nevery_ms = 10\ndoes.dance = {}", &["unknown variant `dance`"]),
            (
                "[[clients]]\nname = 'c'\nevery_ms = 0\ndoes.advertise.advertisements = 1",
                &["clients \"c\": every_ms is 0"],
            ),
            ("[measure]\nseries_s = 0.00001", &["measure.series_s"]),
            ("[overlays.m]\ntitle = 'm'\ntopology = 'ring'\ninterval_ms = 1000", &["unknown variant `ring`", "mesh"]),
            ("[overlays.m]\ntitle = 'm'\ntopology = 'mesh'\ninterval_ms = 1", &["interval_ms is 1", "from 10"]),
            ("[overlays.m]\ntitle = 'm'\ntopology = 'mesh'\ndegree = 3\ninterval_ms = 100", &["degree is 3", "even"]),
            ("[[published]]\nfigure = 'x'\nunit = 'y'", &["unknown field `unit`", "replicas"]),
        ] {
            let error = error_for(more);
            parts.iter().for_each(|part| assert!(error.contains(part), "{part:?} is missing in: {error}"));
        }
        let mesh = "[overlays.m]\ntitle = 'm'\ntopology = 'mesh'\ninterval_ms = 100";
        for (more, parts) in [
            ("overlay = 'tree'", &["overlay is \"tree\""][..]),
            ("overlay = 'm'", &["degree is 4", "2 replicas"]),
            ("overlay = 'm'\nplatform.mean_life_s = 5", &["degree is 4"]),
        ] {
            let error = ExperimentScenario::read(&format!("{more}\n{MINIMAL}{mesh}"))
                .expect_err("the scenario is invalid")
                .to_string();
            parts.iter().for_each(|part| assert!(error.contains(part), "{part:?} is missing in: {error}"));
        }
        let killed = format!("overlay = 'm'\nplatform.mean_life_s = 5\n{MINIMAL}{mesh}\ndegree = 2");
        let error =
            ExperimentScenario::read(&killed.replace("replicas = 2", "replicas = 5")).expect_err("names change");
        assert!(error.to_string().contains("needs fixed membership"), "{error}");
        let error = ExperimentScenario::read(&format!("published_from = ['lasp-ppdp17: gset']\n{MINIMAL}"))
            .expect_err("no such");
        assert!(error.to_string().contains("published_from: lasp-ppdp17 has no results for \"gset\""), "{error}");
        assert!(ExperimentScenario::read("title = 'x'").expect_err("no seconds").to_string().contains("seconds"));
    }
}
