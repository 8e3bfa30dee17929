//! Summarizes a replica's status: whether it is healthy, and what needs attention.

use dayfly_common::warnings::{MemoryUsage, NEARLY_FULL_PERCENT};
use serde_json::Value;

use super::text::{counted, printable};

/// More writes than this wait for the broker only if it is slow or away.
const UNCONFIRMED_MAX: u64 = 1_000;

fn number(value: &Value) -> u64 {
    value.as_u64().unwrap_or_default()
}

fn text(value: &Value) -> String {
    printable(&value.as_str().map_or_else(|| value.to_string(), str::to_owned))
}

fn usage(status: &Value) -> MemoryUsage {
    serde_json::from_value(status["usage"].clone()).unwrap_or_default()
}

/// Returns the lines of the summary. `not_ready` is the reason why the server's readiness check
/// fails, if it does.
pub fn summary(status: &Value, not_ready: Option<&str>) -> Vec<String> {
    let problems: Vec<String> = not_ready.map(printable).into_iter().chain(problems(status)).collect();
    let verdict = if problems.is_empty() { "Healthy" } else { "Needs attention" };
    let mut facts = vec![counted(number(&status["keys"]), "key"), counted(number(&status["members"]), "member")];
    facts.extend(usage(status).store_percent().map(|percent| format!("{percent} % of the store used")));
    let (name, cluster) = (text(&status["name"]), text(&status["cluster"]));
    let first = format!("{verdict}: replica {name} of cluster {cluster}, {}", facts.join(", "));
    [first].into_iter().chain(problems.into_iter().map(|it| format!("- {it}"))).collect()
}

fn problems(status: &Value) -> Vec<String> {
    let (mut all, usage, folding) = (Vec::new(), usage(status), &status["folding"]);
    if status["complete"] == false {
        all.push("it is still bootstrapping, so reads may lack data".to_owned());
    }
    if !status["unstored"].is_null() {
        all.push(format!("it cannot save its data: {}", text(&status["unstored"])));
    }
    if let Some(percent @ NEARLY_FULL_PERCENT..) = usage.store_percent() {
        all.push(format!("the store is {percent} % full, relative to store-mib: see `dayfly usage`"));
    }
    if let Some(percent @ NEARLY_FULL_PERCENT..) = usage.caller_keys_percent() {
        all.push(format!("idempotency keys fill {percent} % of their budget, idempotency-mib"));
    }
    if let count @ UNCONFIRMED_MAX.. = number(&status["unsettled"]) {
        all.push(format!("{} wait for the broker: run `dayfly doctor`", counted(count, "write")));
    }
    for peer in status["clocks_off"].as_array().into_iter().flatten() {
        all.push(format!(
            "the clock of {} is off by {} ms: synchronize it",
            text(&peer["name"]),
            text(&peer["ahead_ms"])
        ));
    }
    if folding["waits_for"] == "member" {
        all.push(format!("folding waits for {}, which has hold-folding", text(&folding["member"])));
    }
    if let count @ 1.. = number(&status["triggers"]["failed"]) {
        all.push(format!("{} failed: see `dayfly trigger list`", counted(count, "trigger")));
    }
    for (field, cause) in [
        ("other_key", "sealed with an unknown key: compare cluster-keys"),
        ("forged", "with an invalid seal: check who can publish to the broker"),
        ("other_version", "from an incompatible version: upgrade"),
        ("broken", "that could not be decoded: check who can publish to the broker"),
    ] {
        if let count @ 1.. = number(&status["dropped"][field]) {
            all.push(format!("since its start, it has dropped {} {cause}", counted(count, "frame")));
        }
    }
    all
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_problem_changes_the_verdict() {
        let healthy = json!({"name": "a", "cluster": "shop", "keys": 2, "members": 1, "complete": true,
            "usage": {"data": 79, "limit": 100}, "unsettled": 5, "dropped": {"own": 9}, "clocks_off": []});
        assert_eq!(
            summary(&healthy, None),
            ["Healthy: replica a of cluster shop, 2 keys, 1 member, 79 % of the store used"]
        );
        assert_eq!(summary(&healthy, Some("no broker"))[1], "- no broker");
        for (field, value, expected) in [
            ("complete", json!(false), "bootstrapping"),
            ("unstored", json!("disk full"), "cannot save its data: disk full"),
            ("usage", json!({"data": 70, "writers": 10, "limit": 100}), "80 % full"),
            ("usage", json!({"caller_keys": 9, "caller_keys_limit": 10}), "90 % of their budget"),
            ("unsettled", json!(2_000), "wait for the broker"),
            ("clocks_off", json!([{"name": "b", "ahead_ms": -9_000}]), "b is off by -9000 ms"),
            ("folding", json!({"waits_for": "member", "member": "b"}), "waits for b"),
            ("triggers", json!({"failed": 1}), "1 trigger failed"),
            ("dropped", json!({"other_key": 3}), "3 frames sealed"),
        ] {
            let mut status = healthy.clone();
            status[field] = value;
            let lines = summary(&status, None);
            assert!(
                lines.len() == 2 && lines[0].starts_with("Needs attention") && lines[1].contains(expected),
                "{lines:?}"
            );
        }
    }
}
