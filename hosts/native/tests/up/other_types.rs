//! Tests that the commands warn when they write a name that exists with another type.

use super::cluster::UpTestCluster;
use crate::commands::binary::TemporaryFile;

const WARNING: &str = "\"flags/sale\" also exists as dwflag";
const DISABLE: &str = r#"{"type":"ewflag","key":"flags/sale","disable":true}"#;

fn cluster_with_flag() -> UpTestCluster {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    for (type_name, key) in [("ewflag", "flags/sale-2"), ("dwflag", "flags/sale")] {
        assert_eq!(cluster.run(&["update", type_name, key, "enable"]), (0, "true\n".into(), String::new()));
    }
    cluster
}

#[track_caller]
fn assert_warns(cluster: &UpTestCluster, args: &[&str]) -> String {
    let (code, stdout, stderr) = cluster.run(args);
    assert_eq!((code, stderr.matches("warning").count()), (0, 1), "{args:?}: {stderr}");
    assert!(stderr.contains(WARNING), "{args:?}: {stderr}");
    stdout
}

#[test]
fn commands_for_one_key_warn() {
    let cluster = cluster_with_flag();
    for _ in 0..2 {
        assert_eq!(assert_warns(&cluster, &["update", "ewflag", "flags/sale", "disable"]), "false\n");
    }
    assert_warns(&cluster, &["delete", "ewflag", "flags/sale"]);
    let trigger = format!(r#"{{"when":{{"type":"gcounter","key":"n","until":1}},"write":[{DISABLE}]}}"#);
    assert_warns(&cluster, &["trigger", "define", "end", &trigger]);
    assert_eq!(cluster.run(&["update", "dwflag", "flags/sale", "disable"]).2, "");
}

#[test]
fn loads_of_any_size_warn() {
    let cluster = cluster_with_flag();
    for count in [0, 1500] {
        let others = (0..count).map(|n| format!("{{\"type\":\"gcounter\",\"key\":\"flags/{n}\",\"increment\":1}}\n"));
        let file = TemporaryFile::with("other-types.jsonl", &(others.collect::<String>() + DISABLE));
        assert_warns(&cluster, &["load", file.path()]);
    }
}

#[test]
fn import_warns_unless_it_restores_both_types() {
    let cluster = cluster_with_flag();
    let file = TemporaryFile::with("other-types.export", r#"{"type":"ewflag","key":"flags/sale","value":false}"#);
    assert_warns(&cluster, &["import", "--partial", file.path()]);
    let both = TemporaryFile::with("both-types.export", &cluster.run(&["export"]).1);
    let (code, _, stderr) = cluster.run(&["import", "--quiet", both.path()]);
    assert_eq!((code, stderr.as_str()), (0, ""));
}
