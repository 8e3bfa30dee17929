//! Tests that a node reports a peer whose clock is skewed.

use dayfly_test_support::poll::wait_for;

use super::process::{Process, broker, fresh_cluster};
use super::{Cleanup, exposition, node, usual_args};

/// Environment variable that holds the path of libfaketime, for use with `LD_PRELOAD`.
const FAKETIME: &str = "DAYFLY_TEST_FAKETIME";

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn whose_clock_is_off_is_named_in_the_log_and_counted_in_the_metrics() {
    let cluster = fresh_cluster("clocks");
    let _cleanup = Cleanup(cluster.clone());
    let a = node(&cluster, "a", &[]);
    wait_for(|| a.get("/readyz").status == 200, || a.get("/readyz").text());
    let off = || exposition::read(&a.get("/metrics").text()).get("dayfly_clocks_off{replica=\"a\"}").copied();
    assert_eq!(off(), Some(0.0));

    let library =
        std::env::var(FAKETIME).unwrap_or_else(|_| panic!("{FAKETIME} must name a file: run `cargo xtask test`"));
    let clock = [("LD_PRELOAD", &*library), ("FAKETIME", "+20"), ("FAKETIME_DONT_FAKE_MONOTONIC", "1")];
    let b = Process::start_with(&usual_args(&broker(), &cluster, "b"), &clock);
    let told = |text: &str| a.log().matches(text).count();
    wait_for(|| told("the clock of b is ") == 1, || a.log());
    // Message latency can make the measured offset slightly less than 20 s.
    assert!(told("the clock of b is 20.0 s ahead") + told("the clock of b is 19.") == 1, "{}", a.log());
    assert_eq!(off(), Some(1.0));
    assert_eq!(b.end("TERM").code, Some(0));
    wait_for(|| told("the clock of b is back in sync") == 1, || a.log());
    assert_eq!(off(), Some(0.0));
}
