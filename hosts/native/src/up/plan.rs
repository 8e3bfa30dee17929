//! Validates the settings of `dayfly up`, and derives the local cluster's configuration from them.

use std::time::Duration;

use anyhow::Result;
use dayfly_engine::{DataDirectory, Lease, Limits, ReplicaOptions, SystemWorld, World};
use dayfly_local_cluster::{KillPolicy, LocalClusterSettings, LocalKeeperPolicy, Region};

use crate::replica::{self, BrokerChoice};
use crate::settings::table::{
    AWAKE_SECONDS, CONCURRENCY, EPHEMERAL, IDLE, MAX_REPLICAS, MEAN_LIFE, REGIONS, RENEW, REPLICAS_NUMBER,
    REQUEST_BACKLOG, RETENTION, WAKE_WITHIN,
};
use crate::settings::{SettingError, SettingValues};

pub struct UpPlan {
    pub settings: LocalClusterSettings,
    /// When to wake and replace frozen replicas. `None` without `--ephemeral`, since replicas are
    /// then never frozen.
    pub policy: Option<LocalKeeperPolicy>,
    pub limits: Limits,
    pub broker: BrokerChoice,
}

/// The default time for which the cluster remembers a silent replica with `--ephemeral`. It is
/// short so that the inboxes of killed replicas expire quickly.
const EPHEMERAL_RETENTION_MS: u64 = 60_000;
const EPHEMERAL_AWAKE_S: f64 = 3.0;
/// Extra WebAssembly instances to allow for replicas that have stopped but have not been cleaned up
/// yet.
const INSTANCES_SPARE: usize = 32;
/// Minimum number of fully bootstrapped replicas to keep awake, so that new replicas can copy the
/// database from them.
const AWAKE_MIN: usize = 2;
/// With `--ephemeral`, a replica that is idle for this long is frozen ahead of schedule.
const QUIET_MS: u64 = 500;
const AWAKE_MS_RANGE: (u64, u64) = (60_000, 3_600_000);
/// Each replica periodically announces that it is still awake. The default period grows by this
/// much per replica, which bounds the cluster-wide rate of those announcements.
const AWAKE_MS_PER_REPLICA: u64 = 600;

impl UpPlan {
    pub fn of(values: &SettingValues, seed: u64) -> Result<Self> {
        let replicas = values.number(&REPLICAS_NUMBER) as usize;
        let ephemeral = values.switch(&EPHEMERAL);
        let mut options = replica::options(values)?;
        if ephemeral && values.number_given(&RETENTION).is_none() {
            options.config.retention_ms = EPHEMERAL_RETENTION_MS;
        }
        let max = values.number_given(&MAX_REPLICAS).map(|max| max as usize).filter(|_| ephemeral);
        let replicas_max = match max {
            Some(max) if max < replicas => {
                return Err(values
                    .reject(&MAX_REPLICAS, &format!("must be at least the number of replicas, {replicas}"))
                    .into());
            }
            Some(max) => max,
            None if ephemeral => 2 * replicas,
            None => replicas,
        };
        let idle = Duration::from_secs_f64(values.seconds(&IDLE));
        let mean_life = values.seconds(&MEAN_LIFE);
        let mean_life = (mean_life > 0.0).then(|| Duration::from_secs_f64(mean_life));
        let lease = if ephemeral {
            let awake_ms = (values.seconds_given(&AWAKE_SECONDS).unwrap_or(EPHEMERAL_AWAKE_S) * 1_000.0) as u64;
            if options.config.retention_ms <= awake_ms + idle.as_millis() as u64 {
                let must = "must be longer than --awake-seconds plus --idle, or live replicas would be considered gone";
                return Err(values.reject(&RETENTION, must).into());
            }
            Lease::Invoked { awake_ms, quiet_ms: Some(QUIET_MS.min(awake_ms)) }
        } else {
            let default_ms =
                (replicas as u64).saturating_mul(AWAKE_MS_PER_REPLICA).clamp(AWAKE_MS_RANGE.0, AWAKE_MS_RANGE.1);
            let lease_ms = replica::awake_period(values)?.map_or(default_ms, |lease| lease.as_millis() as u64);
            Lease::Standing { lease_ms }
        };
        let policy = LocalKeeperPolicy {
            wake_within: values.seconds_given(&WAKE_WITHIN).map_or(idle / 2, Duration::from_secs_f64),
            awake_min: AWAKE_MIN.min(replicas),
            renew_age: Duration::from_secs_f64(values.seconds(&RENEW)),
        };
        let broker = BrokerChoice::of(values)?;
        let (regions, objects) = (regions(values, replicas)?, replica::bucket(values)?);
        let directory = replica::directory(values).map(DataDirectory::open).transpose()?;
        Ok(Self {
            limits: replica::limits(values, (replicas_max + replicas_max / 2 + INSTANCES_SPARE) as u32),
            settings: LocalClusterSettings {
                options: ReplicaOptions { lease, objects, directory, ..options },
                regions,
                is_new_cluster: broker.is_in_process(),
                name_tag: if broker.is_in_process() { String::new() } else { random_name_prefix() },
                concurrency: values.number(&CONCURRENCY) as usize,
                kill_policy: ephemeral.then_some(KillPolicy { idle, mean_life }),
                replicas_max,
                queue_max: values.number(&REQUEST_BACKLOG) as usize,
                seed,
            },
            policy: ephemeral.then_some(policy),
            broker,
        })
    }
}

/// Returns a random prefix for replica names, so that processes that share a broker are unlikely to
/// pick the same names.
fn random_name_prefix() -> String {
    format!("{:06x}-", SystemWorld.random_u64() >> 40)
}

fn regions(values: &SettingValues, replicas: usize) -> Result<Vec<Region>, SettingError> {
    let names = values.list(&REGIONS);
    if let Some(twice) = names.iter().enumerate().find(|(index, name)| names[..*index].contains(name)) {
        return Err(values.reject(&REGIONS, &format!("must not name {} twice", twice.1)));
    }
    if names.len() > replicas {
        return Err(
            values.reject(&REPLICAS_NUMBER, &format!("must be at least {}, the number of regions", names.len()))
        );
    }
    let (each, left_over) = (replicas / names.len(), replicas % names.len());
    let number = |index| each + usize::from(index < left_over);
    Ok(names.iter().enumerate().map(|(index, name)| Region { name: name.clone(), number: number(index) }).collect())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::Up;
    use crate::settings::tests::values;

    fn plan(args: &[&str]) -> Result<UpPlan> {
        UpPlan::of(&values::<Up>(&[args, &["--data", ":memory:"]].concat())?, 1)
    }

    #[test]
    fn replicas_are_spread_over_the_regions() {
        let plan = plan(&["--replicas", "8", "--regions", "eu,us,ap"]).expect("valid settings");
        let numbers: Vec<_> =
            plan.settings.regions.iter().map(|region| (region.name.as_str(), region.number)).collect();
        assert_eq!(numbers, [("eu", 3), ("us", 3), ("ap", 2)]);
    }

    #[test]
    fn only_ephemeral_replicas_are_killed() {
        let standing = plan(&[]).expect("valid settings");
        assert!(standing.settings.kill_policy.is_none() && standing.policy.is_none());
        assert_eq!(standing.settings.replicas_max, 3);
        let ephemeral = plan(&["--ephemeral", "--mean-life", "0"]).expect("valid settings");
        assert_eq!(ephemeral.settings.kill_policy.expect("ephemeral replicas are mortal").mean_life, None);
        assert_eq!(ephemeral.settings.replicas_max, 6);
        assert!(ephemeral.policy.is_some());
    }

    #[test]
    fn burst_ms_selects_a_fixed_batching_delay() {
        assert!(plan(&[]).expect("valid settings").settings.options.prompt);
        let given = plan(&["--burst-ms", "5"]).expect("valid settings");
        assert!(!given.settings.options.prompt && given.settings.options.config.burst_ms == 5);
    }

    #[test]
    fn invalid_setting_combinations_are_rejected() {
        for args in [
            &["--replicas", "0"][..],
            &["--replicas", "1", "--regions", "eu,us"],
            &["--regions", "eu,eu"],
            &["--regions", "EU"],
            &["--cluster", "Not A Name"],
            &["--ephemeral", "--max-replicas", "2"],
            &["--ephemeral", "--retention", "5"],
            &["--ephemeral", "--awake-seconds", "0"],
            &["--idle", "3"],
            &["--awake-seconds", "0.5"],
            &["--frame-kib", "512"],
            &["--listen", "nowhere"],
            &["--store-mib", "4000"],
        ] {
            assert!(plan(args).is_err(), "{args:?}");
        }
    }
}
