//! Tests that `dayfly up` prints a notice at startup if it does not persist its data.

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use crate::up::cluster::UpTestCluster;

#[test]
fn the_startup_message_says_when_data_is_in_memory_only() {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("memory-only-{}", std::process::id()));
    let data = directory.to_str().expect("the path is UTF-8");
    // Without `--broker`, the broker log is held in this process's memory, so `--log` persists
    // nothing.
    for (args, is_memory_only) in [(&[][..], true), (&["--log"][..], true), (&["--data", data][..], false)] {
        assert_eq!(UpTestCluster::start(args).hello["memory_only"], is_memory_only, "{args:?}");
        let line = second_line(args);
        assert_eq!(line.contains("in memory only") && line.contains("--data"), is_memory_only, "{args:?}: {line}");
    }
    fs::remove_dir_all(&directory).expect("the directory can be removed");
}

/// Runs `dayfly up` and returns its second line of output, which is the in-memory notice or else
/// the first status line.
fn second_line(args: &[&str]) -> String {
    let mut up = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    up.args(["up", "--listen", "127.0.0.1:0"]).args(args).stdout(Stdio::piped());
    let mut child = up.spawn().expect("dayfly starts");
    let line = BufReader::new(child.stdout.take().expect("stdout is piped")).lines().nth(1);
    child.kill().expect("it can be killed");
    child.wait().expect("it exits");
    line.expect("it prints two lines").expect("they are text")
}
