//! The rules of `replace` that random databases do not reach.

use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, json_of};

fn set_line(key: &str, element: u32) -> String {
    json!({"type": "orset", "key": key, "value": [element]}).to_string()
}

fn elements(cluster: &mut StoreHarness, key: &str) -> Value {
    serde_json::from_str::<Value>(&cluster.text(0, &format!("/v1/data/orset/{key}"))).unwrap()["value"].take()
}

#[test]
fn key_that_comes_back_is_rejected_with_its_line() {
    let mut cluster = StoreHarness::of_two();
    let after = cluster.replace(0, &[set_line("a", 1), String::new(), set_line("b", 1)], String::new());
    let path = format!("/v1/import?replace=true&after={after}");
    let response = json_of(&cluster.post(0, &path, &json!([set_line("a", 2)]).to_string()));
    assert!(response["error"]["message"].as_str().unwrap().starts_with("line 4: to replace"), "{response}");
    assert_eq!(elements(&mut cluster, "a"), json!([1]));
}

#[test]
fn later_export_in_a_file_replaces_the_earlier_one() {
    let mut cluster = StoreHarness::of_two();
    let header = json!({"dayfly_export": 1}).to_string();
    let lines = [header.clone(), set_line("a", 1), set_line("b", 1), header, set_line("a", 2)];
    cluster.replace(0, &lines, String::new());
    assert_eq!([elements(&mut cluster, "a"), elements(&mut cluster, "b")], [json!([2]), json!([1])]);
}

#[test]
fn key_whose_exported_items_have_expired_is_kept() {
    let mut cluster = StoreHarness::of_two();
    cluster.import(0, &[set_line("a", 1)]);
    let expired = json!({"type": "orset", "key": "a", "value": [2], "expires_at": 1}).to_string();
    cluster.replace(0, &[expired], String::new());
    assert_eq!(elements(&mut cluster, "a"), json!([1]));
}
