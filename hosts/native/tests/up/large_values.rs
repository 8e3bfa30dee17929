//! Tests that the client commands print a whole value even if a write returns only its first page.

use std::process::Command;

use serde_json::{Value, json};

use super::cluster::UpTestCluster;

#[test]
fn get_and_update_print_a_set_beyond_the_response_limit() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    let mut elements: Vec<String> = (0..80).map(|number| format!("{number:02}{}", "x".repeat(60_000))).collect();
    for element in &elements {
        let add = json!([{"type": "orset", "key": "large", "add": [element]}]);
        assert_eq!(cluster.send("POST", "/v1/batch", &add).status, 200);
    }
    assert_eq!(cluster.get("/v1/data/orset/large").status, 200);
    let printed = |arguments: &[&str]| {
        let mut command = Command::new(env!("CARGO_BIN_EXE_dayfly"));
        command.args(arguments).arg("--json").env("DAYFLY_URL", format!("http://{}", cluster.address));
        let output = command.output().expect("it runs");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        serde_json::from_slice::<Value>(&output.stdout).expect("it is JSON")
    };
    assert!(printed(&["get", "orset", "large"]) == json!({"key": "large", "type": "orset", "value": elements}));
    elements.push("last".to_owned());
    assert!(printed(&["update", "orset", "large", "add", "last"])["value"] == json!(elements));

    assert_eq!(printed(&["size", "orset", "large", "--watch", "--count", "1"])["size"], 81);
    assert_eq!(printed(&["contains", "orset", "large", "last", "-1"])["contains"], json!([true, false]));
    let first = printed(&["page", "orset", "large", "--limit", "2"]);
    let next = first["next"].as_str().expect("more pages follow");
    assert!(printed(&["page", "orset", "large", "--limit", "3", "--from", next])["value"] == json!(elements[2..5]));
}
