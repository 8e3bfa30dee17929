//! Tests that a node reports a peer whose clock is skewed.

use dayfly_test_support::poll::wait_for;

use super::process::{ServingProcess, broker, fresh_cluster};
use super::{Cleanup, default_args, exposition, node};

/// Environment variable that holds the path of libfaketime, for use with `LD_PRELOAD`.
const FAKETIME: &str = "DAYFLY_TEST_FAKETIME";

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn clock_skew_is_logged_and_counted_in_metrics() {
    let cluster = fresh_cluster("clocks");
    let _cleanup = Cleanup(cluster.clone());
    let a = node(&cluster, "a", &[]);
    wait_for(|| a.get("/readyz").status == 200, || a.get("/readyz").text());
    let skewed_clocks = || exposition::read(&a.get("/metrics").text()).get("dayfly_clocks_off{replica=\"a\"}").copied();
    assert_eq!(skewed_clocks(), Some(0.0));

    let library =
        std::env::var(FAKETIME).unwrap_or_else(|_| panic!("{FAKETIME} must name a file: run `cargo xtask test`"));
    let clock = [("LD_PRELOAD", &*library), ("FAKETIME", "+20"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    let b = ServingProcess::start_with(&default_args(&broker(), &cluster, "b"), &clock);
    let log_count = |text: &str| a.log().matches(text).count();
    wait_for(|| log_count("the clock of b is ") == 1, || a.log());
    // Message latency can make the measured offset slightly less than 20 s.
    assert!(log_count("the clock of b is 20.0 s ahead") + log_count("the clock of b is 19.") == 1, "{}", a.log());
    assert_eq!(skewed_clocks(), Some(1.0));
    assert_eq!(b.stop("TERM").code, Some(0));
    wait_for(|| log_count("the clock of b is back in sync") == 1, || a.log());
    assert_eq!(skewed_clocks(), Some(0.0));
}
