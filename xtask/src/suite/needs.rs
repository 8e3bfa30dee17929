//! The services and packages that each job needs. A run of some jobs provides only those.

use self::Need::*;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Need {
    /// A RabbitMQ that no other job uses meanwhile.
    Broker,
    /// The three-node RabbitMQ, which only `--all` starts.
    BrokerNodes,
    /// The `dayfly` binary.
    Program,
    /// The component that is shipped instead of the quick one, because the job measures or
    /// packages it.
    ShippedComponent,
    /// The npm package with an embedded replica.
    Embedded,
    /// The Lambda packages and the simulated platform.
    Lambda,
    /// The Spin application and its emulator.
    Spin,
    /// Garage and SeaweedFS.
    ObjectStores,
    /// PyJWT, which signs the tokens of an identity provider.
    PyJwt,
}

/// The needs of each job, by the start of its label. The first match applies, and a job without
/// one needs nothing.
const NEEDS: [(&str, &[Need]); 35] = [
    ("broker-tests", &[Program]),
    ("clients-alerts", &[]),
    ("clients-embedded", &[Broker, Program, Embedded]),
    ("clients-memory", &[ShippedComponent, Embedded]),
    ("clients-onlynode", &[Embedded]),
    ("clients-outage", &[BrokerNodes, Program]),
    ("clients-runtimes", &[Broker, Program, Embedded]),
    ("clients-schemathesis", &[Program]),
    ("clients-vitest", &[Program, Embedded]),
    ("clients-web", &[Broker, Program, Lambda, Spin]),
    ("clients-workers", &[Broker, Program, Embedded, Lambda]),
    ("clients-", &[Broker, Program]),
    ("engine-amqp", &[Broker, BrokerNodes]),
    ("engine-instance", &[ShippedComponent]),
    ("engine-memory_limits", &[ShippedComponent]),
    ("installation", &[ShippedComponent, Program]),
    ("lints", &[ShippedComponent]),
    ("native-commands", &[Program]),
    ("native-keep", &[Program]),
    ("native-dayfly", &[]),
    ("native-", &[Broker, Program]),
    ("other-systems", &[ShippedComponent, Embedded]),
    ("packages", &[Broker, ShippedComponent, Program, Embedded, Lambda, Spin]),
    ("source-package", &[ShippedComponent]),
    ("spin-session", &[Broker]),
    ("tests-dayfly_tests", &[]),
    ("tests-keeper", &[Broker, Program, Lambda]),
    ("tests-lambda", &[Broker, Program, Lambda]),
    ("tests-rabbitmq", &[Broker, BrokerNodes, Program]),
    ("tests-restart", &[Broker, Program]),
    ("tests-sizes", &[ShippedComponent]),
    ("tests-spin", &[Broker, Program, Spin]),
    ("tests-stored", &[Broker, Program, Embedded, Spin]),
    ("tests-upgrade", &[ShippedComponent]),
    ("tests-", &[Broker, BrokerNodes, Program, Embedded, Lambda, Spin, ObjectStores, PyJwt]),
];

pub(super) fn of_job(label: &str) -> &'static [Need] {
    NEEDS.iter().find(|(prefix, _)| label.starts_with(prefix)).map_or(&[], |(_, needs)| needs)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::suite::selection::job_labels;
    use crate::workspace::Workspace;

    #[test]
    fn every_entry_applies_to_a_job() -> anyhow::Result<()> {
        let labels = job_labels(&Workspace::find()?)?;
        let entry_of = |label: &String| NEEDS.iter().position(|(prefix, _)| label.starts_with(prefix));
        let used: Vec<usize> = labels.iter().filter_map(entry_of).collect();
        for (index, (prefix, _)) in NEEDS.iter().enumerate() {
            assert!(used.contains(&index), "no job takes its needs from {prefix}");
        }
        Ok(())
    }
}
