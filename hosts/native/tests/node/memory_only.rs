//! Tests that `dayfly node` logs a notice at startup if it does not persist its data.

use crate::node::Cleanup;
use crate::node::process::{ServingProcess, broker, fresh_cluster};

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn the_log_says_when_data_is_in_memory_only() {
    for (args, is_memory_only) in [(&[][..], true), (&["--log-mib", "16"][..], false)] {
        let (broker, cluster) = (broker(), Cleanup(fresh_cluster("memory-only")));
        let node =
            ServingProcess::start(&[&["node", "--json", "--broker", &broker, "--cluster", &cluster.0], args].concat());
        assert_eq!(node.hello["memory_only"], is_memory_only, "{args:?}");
        let log = node.stop("INT").log;
        assert_eq!(log.contains("in memory only"), is_memory_only, "{args:?}: {log}");
    }
}
