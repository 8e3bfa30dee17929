//! Tests how `dayfly node` starts from a directory with a damaged file.

use std::fs;
use std::path::{Path, PathBuf};

use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::wait_for;
use serde_json::json;

use super::process::{ServingProcess, broker, fresh_cluster, run};
use super::{Cleanup, VISITS, default_args, node};
use crate::up::cluster::UpTestCluster;

const NO_LOG: &str = "--broker-log=false";
const LOG: &str = "--broker-log=true";

fn ready_node(cluster: &str, name: &str, args: &[&str]) -> ServingProcess {
    let process = node(cluster, name, args);
    wait_for(|| process.get("/readyz").status == 200, || process.log());
    process
}

fn increment(process: &ServingProcess, path: &str) {
    assert_eq!(process.send("POST", path, &json!({ "increment": 1 })).status, 200);
}

/// Stores a counter of 1, and returns its file after cutting off the last byte.
fn store_and_truncate(cluster: &str, data: &Path, log: &str) -> PathBuf {
    let writer = ready_node(cluster, "a", &["--data", data.to_str().expect("UTF-8"), log]);
    increment(&writer, VISITS);
    assert_eq!(writer.stop("TERM").code, Some(0));
    let mut paths = fs::read_dir(data).expect("it exists").map(|entry| entry.expect("it can be read").path());
    let path = paths.find(|path| path.to_string_lossy().contains("/dayfly+")).expect("it is stored");
    let bytes = fs::read(&path).expect("it can be read");
    fs::write(&path, &bytes[..bytes.len() - 1]).expect("it can be written");
    path
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn damaged_file_is_replaced_with_the_data_of_a_peer_or_the_log() {
    for log in [NO_LOG, LOG] {
        let cluster = fresh_cluster("recover");
        let (_cleanup, directory) = (Cleanup(cluster.clone()), ScratchPath::new("recover"));
        let data = directory.to_str().expect("UTF-8");
        let _peer = (log == NO_LOG).then(|| ready_node(&cluster, "b", &[log]));
        store_and_truncate(&cluster, &directory, log);
        let process = ready_node(&cluster, "a", &["--data", data, log]);
        assert_eq!(process.get(VISITS).json()["value"], 1, "{log}");
        assert_eq!(process.stop("TERM").code, Some(0));
        let alone = UpTestCluster::start(&["--cluster", &cluster, "--data", data]);
        assert_eq!(alone.get(VISITS).json()["value"], 1, "{log}");
    }
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test"]
fn empty_log_or_peer_with_other_data_does_not_make_up_for_a_damaged_file() {
    for log in [NO_LOG, LOG] {
        let (former, cluster) = (fresh_cluster("former"), fresh_cluster("lacking"));
        let (_cleanup, directory) = ([Cleanup(former.clone()), Cleanup(cluster.clone())], ScratchPath::new("lacking"));
        let stored = store_and_truncate(&former, &directory, log);
        let path = PathBuf::from(stored.to_string_lossy().replace(&former, &cluster));
        fs::rename(stored, &path).expect("it is there");
        let peer = (log == NO_LOG).then(|| ready_node(&cluster, "b", &[log]));
        peer.iter().for_each(|peer| increment(peer, "/v1/data/gcounter/other"));
        let args = ["--listen", "127.0.0.1:0", "--data", directory.to_str().expect("UTF-8"), log];
        let output = run(&[&default_args(&broker(), &cluster, "a")[..], &args].concat());
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{stderr}");
        assert!(
            stderr.lines().last().is_some_and(|it| it.contains(&format!("{} is corrupt", path.display()))),
            "{stderr}"
        );
    }
}
