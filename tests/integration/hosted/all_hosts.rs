//! A cluster with a replica on each host.

use anyhow::Result;
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use dayfly_tests::embedded;
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformServer, LambdaPlatformSettings};

/// One replica on each host, all with the same settings.
pub struct AllHosts {
    node: NodeProcess,
    embedded: NodeProcess,
    function: LambdaPlatformServer,
    spin: SpinApplication,
    _owners: (LambdaPlatform, SpinStateDirectory),
}

impl AllHosts {
    /// Starts the hosts with a broker and with one switch turned on.
    pub fn start(broker: &str, switch: &str) -> Result<Self> {
        let (cluster, flag, name) = (fresh_cluster("all-hosts"), format!("--{switch}"), switch.replace('-', "_"));
        let node = NodeProcess::start_at(broker, &cluster, "node", &[&flag])?;
        node.await_ready()?;
        let embedded = embedded::start(&cluster, "embedded", &["--broker", broker, &flag, "true"])?;
        embedded.await_ready()?;
        let mut variables =
            vec![("DAYFLY_BROKER".into(), broker.into()), (format!("DAYFLY_{}", name.to_uppercase()), "true".into())];
        if broker.contains(',') {
            // Each request would find the environments lingering and start another. Dozens of
            // quorum inboxes then overload a broker whose three nodes share this machine.
            variables.push(("DAYFLY_LINGER".into(), "0".into()));
        }
        let platform = LambdaPlatform::start(LambdaPlatformSettings {
            variables,
            ..LambdaPlatformSettings::for_cluster(&cluster)
        });
        let function = LambdaPlatformServer::listen(&platform, "127.0.0.1:0".parse()?)?;
        let state = SpinStateDirectory::new()?;
        let variables = [("broker", broker), ("broker_address", "127.0.0.1:*"), ("cluster", &cluster), (&name, "true")];
        let spin = SpinApplication::start_with(SpinRuntime::Emulator, &state, &variables, &[])?;
        spin.begin_linger(900)?;
        spin.await_bootstrap()?;
        Ok(Self { node, embedded, function, spin, _owners: (platform, state) })
    }

    pub fn urls(&self) -> [String; 4] {
        [self.node.url().into(), self.embedded.url().into(), self.function.url(), self.spin.url().into()]
    }
}
